//! Conformance tests for `withhold` and `disclose`.

use domicile::connectors::FailureReason;
use domicile::requests::model::Severity;
use domicile::requests::workflow_file::Target;

use super::{ExportItem, TEST_LIMITS, TargetFixture, export, export_ok, test_subject};

/// The text of a seeded secret. A long secret repeats it.
pub const SECRET: &str = "s3cr3t-pw_";

/// Returns a JSON document whose field `pin` holds the secret.
pub fn secret_document(repeats: usize) -> String {
    format!(
        r#"{{"pin": "{}", "theme": "dark"}}"#,
        SECRET.repeat(repeats)
    )
}

/// Returns the target with these `withhold` entries. Those that start with `!` go into `disclose`.
pub fn with_withhold(mut target: Target, entries: &[&str]) -> Target {
    for entry in entries {
        match entry.strip_prefix('!') {
            Some(entry) => target.disclose.push(entry.to_owned()),
            None => target.withhold.push((*entry).to_owned()),
        }
    }
    target
}

/// Returns whether a record has the secret in a field `pin`, even in JSON that is stored as text.
fn has_pin(item: &ExportItem) -> bool {
    let ExportItem::Record(_, record) = item else {
        return false;
    };
    let text = record.to_string().replace(['\\', ' '], "");
    text.contains(&format!(r#""pin":"{SECRET}"#))
}

fn has_secret(item: &ExportItem) -> bool {
    match item {
        ExportItem::Record(_, record) => record.to_string().contains(SECRET),
        ExportItem::File(_, bytes) => String::from_utf8_lossy(bytes).contains(SECRET),
    }
}

/// A seeded secret is in no export, whether it is a value in a record or long enough to become a
/// file.
pub async fn withheld_values_are_not_exported<F: TargetFixture>() {
    if !F::SUPPORTS_EXPORT {
        return;
    }
    let fixture = F::new().await;
    let connect = |entries: &[&str]| fixture.connector_with(entries, TEST_LIMITS);
    for (subject, repeats) in [
        (test_subject(1), 1),
        (test_subject(2), F::LONG_VALUE_BYTES / SECRET.len()),
    ] {
        fixture.seed(&subject).await;
        let entries = fixture.seed_secret(&subject, repeats).await;
        let disclosed: Vec<String> = entries.iter().map(|entry| format!("!{entry}")).collect();
        let disclosed: Vec<&str> = disclosed.iter().map(String::as_str).collect();
        let (_, unfiltered) = export_ok(&*connect(&disclosed), &subject).await;
        assert!(
            unfiltered.iter().any(has_secret),
            "the secret was not seeded"
        );

        if repeats == 1 && entries != ["*"] {
            let (evidence, by_default) = export_ok(&*connect(&[]), &subject).await;
            assert!(unfiltered.iter().any(has_pin), "{unfiltered:?}");
            assert!(!by_default.iter().any(has_pin), "{by_default:?}");
            let omitted = evidence["withheld"].to_string();
            assert!(omitted.contains(".pin"), "{evidence:?}");
        }

        let (evidence, items) =
            export_ok(&*connect(&[entries, &disclosed].concat()), &subject).await;
        assert!(
            !items.iter().any(has_secret),
            "a secret of {repeats} repeats is exported"
        );
        for entry in entries {
            assert!(
                evidence["withheld"][entry].is_u64(),
                "{entry}: {evidence:?}"
            );
        }
        if entries != ["*"] {
            let count_records = |all: &[ExportItem]| {
                all.iter()
                    .filter(|p| matches!(p, ExportItem::Record(..)))
                    .count()
            };
            assert_eq!(count_records(&items), count_records(&unfiltered));
            assert!(
                format!("{items:?}").contains("withheld"),
                "no record marks the field"
            );
        }

        let (evidence, items) = export_ok(&*connect(&["*"]), &subject).await;
        assert_eq!((evidence.found(), items.len()), (Some(true), 0));
        assert!(evidence["withheld"]["*"].as_u64() > Some(1), "{evidence:?}");
    }

    let misspelled = connect(&["nowhere.pin"]);
    let (result, items) = export(&*misspelled, &test_subject(1), usize::MAX).await;
    let failure = result.unwrap_err();
    assert_eq!((failure.reason, items.len()), (FailureReason::Missing, 0));
    assert!(failure.detail.contains("nowhere.pin"), "{failure}");
    let finding = misspelled.check().await.unwrap().remove(0);
    assert_eq!(
        (finding.severity, finding.detail),
        (Severity::Blocking, failure.detail)
    );
}
