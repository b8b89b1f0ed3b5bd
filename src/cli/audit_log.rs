//! Verifies an exported audit log for `kubectl domicile verify`. The audit log is the hash-chained
//! record of what users did with privacy requests. A signed checkpoint in the export covers the
//! entries up to a given number.
//!
//! The file is read line by line, because an audit log grows for years.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::attest::{key_origin, render_caveats};
use super::output::OutputFormat;
use domicile_rules::audit_log::export::{FORMAT, MULTI_CLUSTER_FORMAT};
use domicile_rules::audit_log::verify::{AuditLogVerifier, SignedCheckpoint, VerifiedAuditLog};
use domicile_rules::residency::attestation::chain::{ChainError, TrustAnchors};

/// Returns whether the start of the file identifies it as an audit log.
pub(super) fn is_audit_log(file: &Path) -> std::io::Result<bool> {
    let mut prefix = Vec::new();
    File::open(file)?.take(100).read_to_end(&mut prefix)?;
    let prefix = String::from_utf8_lossy(&prefix);
    Ok(prefix.contains(FORMAT) || prefix.contains(MULTI_CLUSTER_FORMAT))
}

/// Verifies an audit log and renders the result. Fails at the first check that does not pass.
/// `anchors` holds the keys and hashes that the user supplied with `--key`, `--head` and `--since`.
pub(super) fn verify(
    file: &Path,
    anchors: &TrustAnchors,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let verified = verify_entries(file, anchors, Timestamp::now());
    let verified =
        verified.with_context(|| format!("verification of {} FAILED", file.display()))?;
    Ok(format.render(
        || render_verification(file, &verified, anchors) + &render_caveats(anchors),
        || to_json(file, &verified, anchors),
    ))
}

fn verify_entries(
    file: &Path,
    anchors: &TrustAnchors,
    now: Timestamp,
) -> anyhow::Result<VerifiedAuditLog> {
    let mut lines = BufReader::new(File::open(file)?).lines();
    let header = lines.next().transpose()?;
    let mut verifier = AuditLogVerifier::from_header(&header.unwrap_or_default(), anchors)?;
    for line in lines {
        verifier.push_line(&line.map_err(|_| {
            ChainError::File("the file contains a line that is not valid UTF-8".into())
        })?)?;
    }
    Ok(verifier.finish(now)?)
}

/// Renders the result of a successful verification, including the key and hash that it relies on.
fn render_verification(file: &Path, verified: &VerifiedAuditLog, anchors: &TrustAnchors) -> String {
    let mut out = String::new();
    let signed = &verified.checkpoint;
    let _ = writeln!(
        out,
        "{}: verified the audit log of workflow {}/{}",
        file.display(),
        signed.namespace,
        signed.workflow
    );
    let (first, last) = verified.time_range;
    let _ = writeln!(
        out,
        "  entries   1 to {}, {first} to {last}",
        verified.entries
    );
    if verified.purged > 0 {
        let _ = writeln!(
            out,
            "  expired   the contents of {} entries were deleted (retention: {} months)",
            verified.purged, signed.retention_months
        );
    }
    let _ = writeln!(
        out,
        "  signed    up to entry {}, at {}{}",
        signed.number,
        signed.signed_at,
        match verified.entries.saturating_sub(signed.number) {
            0 => String::new(),
            newer => format!(
                "; {newer} newer entries are not signed yet, so changes to them cannot be detected"
            ),
        }
    );
    let (_, origin) = key_origin(!anchors.keys.is_empty(), true);
    for key in key_ids(verified) {
        let _ = writeln!(out, "  key       {key}: {origin}");
    }
    for SignedCheckpoint { checkpoint, key_id } in &verified.signers {
        if let Some(cluster) = &checkpoint.cluster {
            let _ = writeln!(
                out,
                "  cluster   {}: signed up to entry {} (hash {}) with key {key_id}",
                cluster.escape_debug(),
                checkpoint.number,
                checkpoint.hash
            );
        }
    }
    for loss in verified.losses() {
        let _ = writeln!(
            out,
            "  lost      entry {} (signed at {}) is missing or changed; the audit log resumed after entry {}",
            loss.number, loss.signed_at, loss.resumed_at
        );
    }
    let _ = writeln!(
        out,
        "  head      {} (hash of entry {})",
        signed.hash, signed.number
    );
    out
}

fn key_ids(verified: &VerifiedAuditLog) -> BTreeSet<&str> {
    verified.signers.iter().map(|s| s.key_id.as_str()).collect()
}

fn to_json(file: &Path, verified: &VerifiedAuditLog, anchors: &TrustAnchors) -> Value {
    let signed = &verified.checkpoint;
    let describe_signer = |SignedCheckpoint { checkpoint, key_id }: &SignedCheckpoint| {
        json!({
            "cluster": checkpoint.cluster,
            "key": key_id,
            "signedEntries": checkpoint.number,
            "head": checkpoint.hash,
        })
    };
    let signers: Vec<Value> = verified.signers.iter().map(describe_signer).collect();
    let losses = verified.losses().into_iter();
    let losses = losses.map(|loss| json!({ "entry": loss.number, "signedAt": loss.signed_at, "continuedFrom": loss.resumed_at }));
    let losses: Vec<Value> = losses.collect();
    let (first, last) = verified.time_range;
    json!({
        "file": file.to_string_lossy(),
        "kind": "auditLog",
        "verified": true,
        "namespace": signed.namespace,
        "workflow": signed.workflow,
        "entries": verified.entries,
        "firstEntryAt": first,
        "lastEntryAt": last,
        "expiredEntries": verified.purged,
        "retentionMonths": signed.retention_months,
        "signedEntries": signed.number,
        "signedAt": signed.signed_at,
        "keys": key_ids(verified),
        "signers": signers,
        "keysTrusted": !anchors.keys.is_empty(),
        "losses": losses,
        "head": signed.hash,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_audit_log_from_first_release() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/record-0.1.0.jsonl");
        let anchors = TrustAnchors::default();
        assert!(is_audit_log(Path::new(file)).unwrap());
        let now = "2026-12-24T12:00:00Z".parse().unwrap();
        let verified = verify_entries(Path::new(file), &anchors, now).unwrap();
        let document = to_json(Path::new("r"), &verified, &anchors);
        assert_eq!(
            (&document["kind"], &document["workflow"]),
            (&json!("auditLog"), &json!("w"))
        );
        assert_eq!(
            (&document["signedEntries"], &document["keysTrusted"]),
            (&json!(2), &json!(false))
        );
        assert!(
            document["signedAt"]
                .as_str()
                .unwrap()
                .parse::<Timestamp>()
                .is_ok()
        );
        let output = render_verification(Path::new("r"), &verified, &anchors);
        assert!(
            output.starts_with("r: verified the audit log of workflow records/w\n"),
            "{output}"
        );
        assert!(
            output.contains("  signed    up to entry 2, at 2026-12-24T"),
            "{output}"
        );
    }
}
