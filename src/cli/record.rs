//! Verifies an exported audit log for `kubectl domicile verify`.
//!
//! The file is read line by line, because an audit log grows for years.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;

use anyhow::Context as _;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::attest::{key_origin, limits};
use super::output::OutputFormat;
use domicile_rules::record::check::{AuditLogVerifier, VerifiedAuditLog};
use domicile_rules::record::file::FORMAT;
use domicile_rules::residency::attestation::chain::{ChainError, TrustAnchors};

/// Returns whether the start of the file identifies it as an audit log.
pub(super) fn is_one(file: &Path) -> std::io::Result<bool> {
    let mut begin = Vec::new();
    File::open(file)?.take(100).read_to_end(&mut begin)?;
    Ok(String::from_utf8_lossy(&begin).contains(FORMAT))
}

/// Verifies an audit log and renders the result. Fails at the first check that does not pass.
pub(super) fn verify(
    file: &Path,
    known: &TrustAnchors,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let checked = check(file, known, Timestamp::now());
    let checked = checked.with_context(|| format!("verification of {} FAILED", file.display()))?;
    Ok(format.render(
        || summary(file, &checked, known) + &limits(known),
        || to_json(file, &checked, known),
    ))
}

fn check(file: &Path, known: &TrustAnchors, now: Timestamp) -> anyhow::Result<VerifiedAuditLog> {
    let mut lines = BufReader::new(File::open(file)?).lines();
    let first = lines.next().transpose()?;
    let mut check = AuditLogVerifier::from_header(&first.unwrap_or_default(), known)?;
    for line in lines {
        check.push_line(&line.map_err(|_| {
            ChainError::File("the file contains a line that is not valid UTF-8".into())
        })?)?;
    }
    Ok(check.finish(now)?)
}

/// Renders the result of a successful verification, including the key and hash that it relies on.
fn summary(file: &Path, checked: &VerifiedAuditLog, known: &TrustAnchors) -> String {
    let mut out = String::new();
    let signed = &checked.checkpoint;
    let _ = writeln!(
        out,
        "{}: verified the audit log of workflow {}/{}",
        file.display(),
        signed.namespace,
        signed.workflow
    );
    let (first, last) = checked.time_range;
    let _ = writeln!(
        out,
        "  entries   1 to {}, {first} to {last}",
        checked.entries
    );
    if checked.purged > 0 {
        let _ = writeln!(
            out,
            "  expired   the contents of {} entries were deleted (retention: {} months)",
            checked.purged, signed.retention_months
        );
    }
    let _ = writeln!(
        out,
        "  signed    up to entry {}, at {}{}",
        signed.number,
        signed.signed_at,
        match checked.entries.saturating_sub(signed.number) {
            0 => String::new(),
            newer => format!(
                "; {newer} newer entries are not signed yet, so changes to them cannot be detected"
            ),
        }
    );
    let (_, how) = key_origin(!known.keys.is_empty(), true);
    let _ = writeln!(out, "  key       {}: {how}", checked.key_id);
    for loss in &signed.losses {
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

fn to_json(file: &Path, checked: &VerifiedAuditLog, known: &TrustAnchors) -> Value {
    let signed = &checked.checkpoint;
    let losses = signed.losses.iter();
    let losses = losses.map(|loss| json!({ "entry": loss.number, "signedAt": loss.signed_at, "continuedFrom": loss.resumed_at }));
    let losses: Vec<Value> = losses.collect();
    let (first, last) = checked.time_range;
    json!({
        "file": file.to_string_lossy(),
        "kind": "auditLog",
        "verified": true,
        "namespace": signed.namespace,
        "workflow": signed.workflow,
        "entries": checked.entries,
        "firstEntryAt": first,
        "lastEntryAt": last,
        "expiredEntries": checked.purged,
        "retentionMonths": signed.retention_months,
        "signedEntries": signed.number,
        "signedAt": signed.signed_at,
        "keys": [checked.key_id],
        "keysTrusted": !known.keys.is_empty(),
        "losses": losses,
        "head": signed.hash,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_this_release_holds_for_good() {
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/src/cli/testdata/record-0.1.0.jsonl"
        );
        let known = TrustAnchors::default();
        assert!(is_one(Path::new(file)).unwrap());
        let now = "2026-12-24T12:00:00Z".parse().unwrap();
        let checked = check(Path::new(file), &known, now).unwrap();
        let document = to_json(Path::new("r"), &checked, &known);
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
        let said = summary(Path::new("r"), &checked, &known);
        assert!(
            said.starts_with("r: verified the audit log of workflow records/w\n"),
            "{said}"
        );
        assert!(
            said.contains("  signed    up to entry 2, at 2026-12-24T"),
            "{said}"
        );
    }
}
