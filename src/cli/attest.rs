//! Two commands for residency attestations:
//!
//! - `kubectl domicile attest STORE` shows or exports the attestations of a store.
//! - `kubectl domicile verify FILE` verifies an export offline.
//!
//! An attestation states where the data of a store (a replicated PostgreSQL cluster) was observed,
//! and whether the residency policy permits those locations. The operator signs each attestation
//! and appends it to the store's hash chain. The child module `json` builds the JSON output.
//!
//! `attest` reads only one ConfigMap, so it works while the operator is down and after the store is
//! deleted. `verify` reads only local files. It also accepts the reports of failover drills (chaos
//! tests) and the audit logs of privacy requests. Both commands verify an entry before they present
//! it as valid.

mod json;
mod store_wide;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};

use super::output::{OutputArgs, OutputFormat, json_text, print_text};
use super::text_table::format_table;
use super::{ClusterArgs, audit_log, drill_report, errors};
use domicile_api::names;
use domicile_operator::common::envelopes::StoredEnvelopes;
use domicile_rules::residency::attestation::chain::{
    self, AttestationExport, ChainError, TrustAnchors, VerifiedAttestation,
};
use domicile_rules::residency::attestation::signing::PublicKey;
use domicile_rules::residency::attestation::store_wide::{StoreSummary, summarize_store};
use domicile_rules::residency::attestation::{AttestedFinding, ResidencyVerdict, StatementBody};

/// The command line of `attest`.
#[derive(Debug, clap::Args)]
pub struct AttestCommand {
    /// Name of the PrivacyDataStore. Also works after the store is deleted.
    store: String,
    #[command(flatten)]
    args: AttestArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl AttestCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&attest(client, &namespace, &self.store, self.args).await?)
    }
}

/// Options of `attest`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "attest-options")]
pub struct AttestArgs {
    /// List all retained attestations instead of showing the latest one.
    #[arg(long)]
    pub all: bool,
    /// Output format (`text` or `json`), or the name of a file. A file receives the signed attestation chain and its public keys as
    /// JSON, for use with `verify`.
    #[arg(short, long, value_name = "FORMAT|FILE")]
    pub output: Option<PathBuf>,
}

impl AttestArgs {
    /// Splits `--output` into the format to print and the file to export to.
    fn destination(&self) -> anyhow::Result<(OutputFormat, Option<&Path>)> {
        match self.output.as_deref() {
            None => Ok((OutputFormat::Text, None)),
            Some(name) if name.as_os_str() == "text" => Ok((OutputFormat::Text, None)),
            Some(name) if name.as_os_str() == "json" => Ok((OutputFormat::Json, None)),
            Some(_) if self.all => bail!(
                "--all cannot be used with an export file, which always contains all retained attestations"
            ),
            Some(file) => Ok((OutputFormat::Text, Some(file))),
        }
    }
}

/// The command line of `verify`.
#[derive(Debug, clap::Args)]
pub struct VerifyCommand {
    #[command(flatten)]
    args: VerifyArgs,
    #[command(flatten)]
    output: OutputArgs,
}

impl VerifyCommand {
    pub(crate) fn execute(&self) -> anyhow::Result<()> {
        print_text(&verify_with_format(&self.args, self.output.format)?)
    }
}

/// Options of `verify`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "verify-options")]
pub struct VerifyArgs {
    /// File to verify: the output of `attest -o` or `drill-report --out`, or an audit log from `requests --audit-log` or the desk.
    pub file: PathBuf,
    /// Trusted public key of the operator, as a PEM file or a key ID (64 hex digits). Can be repeated. For a multi-cluster
    /// store, pass the key of every cluster's operator.
    #[arg(long = "key", value_name = "PEM|ID")]
    pub keys: Vec<String>,
    /// Expected hash of the last entry in the file. For an audit log, this can be the hash of any entry that must be present. Without
    /// this flag, entries removed from the end of the file cannot be detected.
    #[arg(long, value_name = "HASH")]
    pub head: Option<String>,
    /// Hash of the last entry in the previous export. The file to verify must contain that entry or start directly after it.
    #[arg(long, value_name = "HASH")]
    pub since: Option<String>,
}

/// Renders the latest attestation or the list of all attestations, or exports the chain to a file.
///
/// Fails if the chain does not verify. An export is written even then, so that it can serve as
/// evidence.
pub async fn attest(
    client: Client,
    namespace: &str,
    store: &str,
    args: AttestArgs,
) -> anyhow::Result<String> {
    let (format, file) = args.destination()?;
    let name = names::attestations(store);
    let config_maps: Api<ConfigMap> = Api::namespaced(client, namespace);
    let config_map = errors::get_optional(&config_maps, &name).await?;
    let Some(config_map) = config_map else {
        bail!(
            "ConfigMap {name} not found in namespace {namespace}: store {store} does not exist or has no attestation yet. Check the \
             Attested condition with `kubectl domicile status {store}`"
        );
    };
    let export = StoredEnvelopes::from_config_map(&config_map)
        .export_attestations(Timestamp::now())
        .with_context(|| format!("failed to parse the attestations in ConfigMap {name}"))?;
    let verified = verify_entries(&export, &TrustAnchors::default());
    if let Some(file) = file {
        let text = serde_json::to_string_pretty(&export)?;
        std::fs::write(file, text + "\n")
            .with_context(|| format!("failed to write {}", file.display()))?;
        let (verified, summary) = verified.with_context(|| {
            format!(
                "wrote {}, but its attestations failed verification",
                file.display()
            )
        })?;
        let local = render_verification(file, &verified, &TrustAnchors::default());
        return Ok(store_wide::add_to_text(summary.as_ref(), local));
    }
    let (verified, summary) = verified.with_context(|| {
        format!("the attestations in ConfigMap {name} failed verification (use `-o FILE` to export them unchanged as evidence)")
    })?;
    Ok(if args.all {
        format.render(|| render_list(&verified), || json::list(&verified))
    } else {
        format.render(
            || store_wide::add_to_text(summary.as_ref(), render_latest(&verified)),
            || store_wide::add_to_json(summary.as_ref(), json::latest(&verified)),
        )
    })
}

/// Verifies an exported file offline and returns a text summary. The error names the invalid entry
/// and the cause.
pub fn verify(args: &VerifyArgs) -> anyhow::Result<String> {
    verify_with_format(args, OutputFormat::Text)
}

/// Like [`verify`], in the given output format.
pub fn verify_with_format(args: &VerifyArgs, format: OutputFormat) -> anyhow::Result<String> {
    let anchors = TrustAnchors {
        keys: args
            .keys
            .iter()
            .map(|k| resolve_key_id(k))
            .collect::<Result<_, _>>()?,
        head: args
            .head
            .as_deref()
            .map(|h| parse_hash("--head", h))
            .transpose()?,
        since: args
            .since
            .as_deref()
            .map(|h| parse_hash("--since", h))
            .transpose()?,
    };
    let read_context = || format!("failed to read {}", args.file.display());
    if audit_log::is_audit_log(&args.file).with_context(read_context)? {
        return audit_log::verify(&args.file, &anchors, format);
    }
    let text = std::fs::read_to_string(&args.file).with_context(read_context)?;
    if drill_report::is_drill_report(&text) {
        return Ok(match format {
            OutputFormat::Text => {
                drill_report::verify(&args.file, &text, &anchors)? + &render_caveats(&anchors)
            }
            OutputFormat::Json => {
                json_text(&drill_report::verify_json(&args.file, &text, &anchors)?)
            }
        });
    }
    let (verified, summary) = verify_export(&text, &anchors)
        .with_context(|| format!("verification of {} FAILED", args.file.display()))?;
    Ok(format.render(
        || {
            store_wide::add_to_text(
                summary.as_ref(),
                render_verification(&args.file, &verified, &anchors),
            )
        },
        || {
            store_wide::add_to_json(
                summary.as_ref(),
                json::verification(&args.file, &verified, &anchors),
            )
        },
    ))
}

/// Parses an attestation export and verifies its chain. `anchors` holds the keys and hashes that
/// the user supplied with `--key`, `--head` and `--since`.
fn verify_export(
    text: &str,
    anchors: &TrustAnchors,
) -> anyhow::Result<(Vec<VerifiedAttestation>, Option<StoreSummary>)> {
    let export: AttestationExport = serde_json::from_str(text).map_err(|e| {
        ChainError::File(format!(
            "the file is not an export of attestations, drill reports or an audit log, or it was modified: {e}"
        ))
    })?;
    Ok(verify_entries(&export, anchors)?)
}

/// Verifies the chain and, for a multi-cluster store, the entries of the other clusters.
fn verify_entries(
    export: &AttestationExport,
    anchors: &TrustAnchors,
) -> Result<(Vec<VerifiedAttestation>, Option<StoreSummary>), ChainError> {
    let verified = chain::verify_chain(export, anchors)?;
    let summary = match verified.last() {
        Some(last) => summarize_store(export, last, anchors)?,
        None => None,
    };
    Ok((verified, summary))
}

fn is_hash(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

fn parse_hash(flag: &str, text: &str) -> anyhow::Result<String> {
    ensure!(
        is_hash(text),
        "{flag} requires a hash of 64 hex digits, as printed by `verify`"
    );
    Ok(text.to_ascii_lowercase())
}

/// Resolves a `--key` argument, which is a key ID or the path of a PEM file, to a key ID.
fn resolve_key_id(key_arg: &str) -> anyhow::Result<String> {
    if is_hash(key_arg) {
        return Ok(key_arg.to_ascii_lowercase());
    }
    let text = std::fs::read_to_string(key_arg).with_context(|| {
        format!("failed to read {key_arg} (--key requires a PEM file or a key ID of 64 hex digits)")
    })?;
    let key = PublicKey::from_pem(&text).with_context(|| key_arg.to_owned())?;
    Ok(key.id())
}

/// Renders the result of a successful verification, including the keys and hashes that it relies
/// on.
fn render_verification(
    file: &Path,
    verified: &[VerifiedAttestation],
    anchors: &TrustAnchors,
) -> String {
    let mut out = String::new();
    let (Some(first), Some(last)) = (verified.first(), verified.last()) else {
        return out;
    };
    let count = |v: ResidencyVerdict| verified.iter().filter(|c| c.content.verdict == v).count();
    let store = &last.statement.store;
    // Writing to a String can't fail.
    let _ = writeln!(
        out,
        "{}: verified {} of store {}/{}",
        file.display(),
        format_attestation_count(verified.len()),
        store.namespace,
        store.name,
    );
    let _ = writeln!(
        out,
        "  entries   {} to {}, {} to {}",
        first.statement.sequence,
        last.statement.sequence,
        first.statement.observed_at,
        last.statement.observed_at
    );
    let _ = writeln!(
        out,
        "  verdicts  {} within policy, {} unknown, {} outside policy",
        count(ResidencyVerdict::Within),
        count(ResidencyVerdict::Unknown),
        count(ResidencyVerdict::Outside)
    );
    for (key, (from, to)) in signed_ranges(verified) {
        let (_, origin) = key_origin(anchors.keys.contains(key), first.key_id == key);
        let range = if from == to {
            format!("entry {from}")
        } else {
            format!("entries {from} to {to}")
        };
        let _ = writeln!(out, "  key       {key} signed {range}: {origin}");
    }
    let _ = writeln!(
        out,
        "  head      {} (hash of the last entry{})",
        last.hash,
        match &anchors.head {
            Some(_) => "; matches --head",
            None => "",
        }
    );
    match &first.statement.previous {
        Some(previous) => {
            let _ = writeln!(
                out,
                "  previous  {previous} (hash of the entry that precedes this file)"
            );
        }
        None => {
            let _ = writeln!(out, "  previous  none (the first entry starts the chain)");
        }
    }
    out.push_str(&render_notes(verified));
    out.push_str(&render_caveats(anchors));
    out
}

/// Returns the reason why a signing key is accepted, as (JSON value, display text). `trusted` is
/// whether the user passed the key with `--key`, and `is_first` whether it signed the first entry
/// of the file.
pub(super) fn key_origin(trusted: bool, is_first: bool) -> (&'static str, &'static str) {
    match (trusted, is_first) {
        (true, _) => ("flag", "trusted through --key"),
        (false, true) => ("file", "read from the file"),
        (false, false) => (
            "rotation",
            "introduced by an entry signed with the previous key",
        ),
    }
}

/// Renders the warnings about what cannot be proven without `--key` and `--head`.
pub(super) fn render_caveats(anchors: &TrustAnchors) -> String {
    let mut out = String::new();
    if anchors.keys.is_empty() {
        let _ = writeln!(
            out,
            "\nThe public key was read from the file itself, so this does not prove that the operator signed the file. Compare the key ID\n\
             with the one in ConfigMap {} in the operator's namespace, then pass it with --key.",
            names::ATTESTATION_KEYS
        );
    }
    if anchors.head.is_none() {
        let _ = writeln!(
            out,
            "\nEntries removed from the end cannot be detected from the file alone. Compare the head hash with the one in the operator's\n\
             logs, or pass that hash with --head. When you verify the next export, pass this head hash with --since."
        );
    }
    out
}

fn format_attestation_count(count: usize) -> String {
    match count {
        1 => "1 attestation".to_owned(),
        n => format!("{n} attestations"),
    }
}

/// Returns each signing key with the first and last sequence number that it signed, in chain order.
fn signed_ranges(verified: &[VerifiedAttestation]) -> Vec<(&str, (u64, u64))> {
    let mut order: Vec<&str> = Vec::new();
    let mut ranges: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for entry in verified {
        let sequence = entry.statement.sequence;
        if !ranges.contains_key(entry.key_id.as_str()) {
            order.push(&entry.key_id);
        }
        let range = ranges.entry(&entry.key_id).or_insert((sequence, sequence));
        range.1 = sequence;
    }
    order
        .into_iter()
        .filter_map(|key| Some((key, *ranges.get(key)?)))
        .collect()
}

/// Renders the notes that entries carry about their position in the chain.
fn render_notes(verified: &[VerifiedAttestation]) -> String {
    let mut out = String::new();
    for entry in verified {
        if let Some(note) = &entry.statement.note {
            let _ = writeln!(
                out,
                "  note      entry {}: {note}",
                entry.statement.sequence
            );
        }
    }
    out
}

/// Renders a table with one row per attestation.
fn render_list(verified: &[VerifiedAttestation]) -> String {
    let mut rows =
        vec![["ENTRY", "OBSERVED", "VERDICT", "FINDINGS", "HASH", "NOTE"].map(str::to_owned)];
    for entry in verified {
        let statement = &entry.statement;
        let findings_summary = match &statement.content {
            StatementBody::Full(_) => {
                format!("{} data copies and channels", entry.content.findings.len())
            }
            StatementBody::Same(full) => format!("same as entry {}", full.sequence),
        };
        rows.push([
            statement.sequence.to_string(),
            statement.observed_at.to_string(),
            entry.content.verdict.to_string(),
            findings_summary,
            entry.hash.clone(),
            statement.note.clone().unwrap_or_default(),
        ]);
    }
    format_table(&rows)
}

/// Renders the latest attestation in detail.
fn render_latest(verified: &[VerifiedAttestation]) -> String {
    let mut out = String::new();
    let (Some(first), Some(last)) = (verified.first(), verified.last()) else {
        return out;
    };
    let VerifiedAttestation {
        statement, content, ..
    } = last;
    let _ = writeln!(
        out,
        "{}/{}  entry {}, observed {}",
        statement.store.namespace, statement.store.name, statement.sequence, statement.observed_at
    );
    let _ = writeln!(out, "  verdict  {}", describe_verdict(content.verdict));
    match (&content.policy, &content.not_applied) {
        (Some(policy), _) => {
            let citation = if policy.citation.is_empty() {
                String::new()
            } else {
                format!(": {}", policy.citation)
            };
            let _ = writeln!(
                out,
                "  policy   {}, generation {} (basis {}{citation})",
                policy.name, policy.generation, policy.basis
            );
            for permit in &policy.permits {
                let _ = writeln!(
                    out,
                    "           {} in {}",
                    permit.data,
                    permit.regions.join(", ")
                );
            }
        }
        (None, reason) => {
            let _ = writeln!(
                out,
                "  policy   none applies: {}",
                reason.as_deref().unwrap_or("-")
            );
        }
    }
    let _ = writeln!(
        out,
        "  signed   with key {} by {} ({})",
        last.key_id, statement.operator, statement.program
    );
    let _ = writeln!(
        out,
        "  retained entries {} to {}; the hash of the last entry is {}",
        first.statement.sequence, statement.sequence, last.hash
    );
    if content.deleting {
        let _ = writeln!(
            out,
            "  store    was being deleted; the listed volumes were retained, and a new store may have reused them"
        );
    }
    if let Some(record) = &content.restored {
        let _ = writeln!(
            out,
            "  restored from backup {} of {} up to LSN {}; {} erasures replayed from the erasure journal, {} data subjects erased again, \
             {} still found by the final check",
            record.backup, record.store, record.lsn, record.listed, record.erased, record.left
        );
        if let Some(warning) = record.skipped_rules_warning() {
            let _ = writeln!(out, "  warning  {warning}");
        }
    }
    if let Some(note) = &statement.note {
        let _ = writeln!(out, "  note     {note}");
    }
    out.push('\n');
    out.push_str(&render_findings(&content.findings));
    out.push('\n');
    let mut rows = vec![["NOT OBSERVED", "REASON"].map(str::to_owned)];
    // List data that should have been observed before data that is out of scope.
    let (unexpected, out_of_scope): (Vec<_>, Vec<_>) =
        content.unobserved.iter().partition(|u| !u.out_of_scope);
    for unobserved in unexpected.into_iter().chain(out_of_scope) {
        let subject = unobserved.subject.as_deref();
        rows.push([
            subject.map_or_else(
                || unobserved.kind.to_string(),
                |subject| format!("{} of {subject}", unobserved.kind),
            ),
            unobserved.reason.clone(),
        ]);
    }
    out.push_str(&format_table(&rows));
    out
}

fn describe_verdict(verdict: ResidencyVerdict) -> &'static str {
    match verdict {
        ResidencyVerdict::Within => {
            "within policy: all observed data is in locations that the residency policy permits"
        }
        ResidencyVerdict::Unknown => {
            "unknown: some data locations could not be observed or evaluated"
        }
        ResidencyVerdict::Outside => {
            "OUTSIDE policy: some data is in a location that the residency policy does not permit"
        }
    }
}

fn render_findings(findings: &[AttestedFinding]) -> String {
    let mut rows = vec![
        [
            "KIND", "NAME", "REGION", "ZONE", "NODE", "VERDICT", "EVIDENCE",
        ]
        .map(str::to_owned),
    ];
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    for finding in findings {
        let evidence: Vec<String> = finding.observed.iter().map(ToString::to_string).collect();
        rows.push([
            finding.kind.to_string(),
            finding.name.clone(),
            or_dash(&finding.place.region),
            or_dash(&finding.place.zone),
            or_dash(&finding.place.node),
            finding.verdict.to_string(),
            evidence.join("; "),
        ]);
    }
    let mut out = format_table(&rows);
    // Print each reason once: a replication channel shares the reason of the data copy that it
    // leads to.
    let mut printed_reasons = BTreeSet::new();
    for finding in findings {
        if let Some(reason) = &finding.reason
            && printed_reasons.insert(reason)
        {
            let _ = writeln!(out, "  {} {}: {reason}", finding.kind, finding.name);
        }
    }
    out
}

#[cfg(test)]
pub(super) mod tests;
