//! Tests the purposes of imported opt-outs.

use serde_json::json;

use super::{offered_choices, parse_with, test_workflow};
use crate::ParsedSpreadsheet;
use crate::purposes::join_purposes;
use crate::settings::ImportSettings;

/// Parses one row per label, all for the same data subject and day.
fn parse_labels(labels: &[&str], answers: &[&str]) -> ParsedSpreadsheet {
    let mut settings = ImportSettings::default();
    for label in ["Opt out of research", "Opt out of marketing, not sale"] {
        settings.apply("kind", &format!("{label}=opt-out")).unwrap();
    }
    for answer in answers {
        settings.apply("purposes", answer).unwrap();
    }
    let mut text = "customerId,request,received\n".to_owned();
    text.extend(
        labels
            .iter()
            .map(|label| format!("4711,\"{label}\",2026-12-01\n")),
    );
    parse_with(text, &settings)
}

fn previewed_purposes(sheet: &ParsedSpreadsheet) -> Vec<String> {
    sheet
        .summary()
        .opt_outs
        .into_keys()
        .map(join_purposes)
        .collect()
}

#[test]
fn takes_the_purposes_that_the_cell_names() {
    for (label, expected) in [
        ("Opt out of marketing", "marketing"),
        ("Werbewiderspruch", "marketing"),
        ("Unsubscribe", "marketing"),
        ("Stop marketing", "marketing"),
        ("Objection to processing", "processing"),
        ("Opt-out", "sale,advertising"),
        (
            "Do Not Sell or Share My Personal Information",
            "sale,advertising",
        ),
        ("Do not sell; Delete", "sale,advertising"),
        (
            "Opt out of sale and profiling",
            "sale,advertising,profiling",
        ),
    ] {
        let sheet = parse_labels(&[label], &[]);
        assert_eq!(sheet.ambiguities, [], "{label}");
        assert_eq!(previewed_purposes(&sheet), [expected], "{label}");
        assert!(sheet.samples().last().unwrap().text.contains(expected));
    }
}

#[test]
fn asks_once_per_unclear_label_and_accepts_each_answer() {
    for label in [
        "Objection",
        "Opt out of research",
        "Opt out of marketing, not sale",
        "Object to processing for marketing",
        "Do not sell; Objection",
    ] {
        let sheet = parse_labels(&[label, &label.to_uppercase()], &[]);
        assert!(sheet.requests().is_empty(), "{label}");
        assert_eq!(offered_choices(&sheet).len(), 1, "{label}");
        for choice in &sheet.ambiguities[0].choices {
            let answered = parse_labels(&[label], &[&choice.value]);
            assert_eq!(answered.ambiguities, []);
            let purposes = previewed_purposes(&answered).concat();
            assert_eq!(format!("{label}={purposes}"), choice.value);
            assert!(!label.contains("sell") || purposes.contains("sale"));
        }
    }
}

#[test]
fn default_setting_does_not_replace_named_purposes() {
    let sheet = parse_labels(&["Objection", "Do not sell"], &["marketing"]);
    assert_eq!(
        previewed_purposes(&sheet),
        ["sale,advertising", "marketing"]
    );
}

#[test]
fn only_the_default_purposes_repeat_an_import_of_an_earlier_release() {
    let released_key = "table-7c067feac5949d2334e06c30c98a1a763d764f4e0f9b7d5c52e47d358c7984af";
    let sheet = parse_labels(&["Do not sell", "Opt-out", "Opt out of marketing"], &[]);
    let submitted = sheet.requests().into_iter().map(|(row, request)| {
        let body = request.to_gateway_body("operator", &[], test_workflow().now);
        (
            row,
            request.idempotency_key() == released_key,
            body.get("purposes").cloned(),
        )
    });
    assert_eq!(
        Vec::from_iter(submitted),
        [(2, true, None), (4, false, Some(json!(["marketing"])))]
    );
}
