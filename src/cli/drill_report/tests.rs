//! Tests for rendering, exporting and verifying drill reports.

use super::*;
use crate::attest::tests::{key_from_seed, normalize_whitespace};
use crate::attest::{VerifyArgs, verify as verify_file};
use domicile_api::drill_record::DrillRecord;
use domicile_rules::drill::reports::PAYLOAD_TYPE;
use serde_json::{Value, json};

/// Returns 100 samples at 200 commits per second, with an outage of 3.5 s that starts at second 40.
fn sample_seconds() -> Value {
    let second = |n: u32| match n {
        40 => json!([10, 4, 190]),
        41 | 42 => json!([0, 0, 200]),
        43 => json!([120, 3400, 80]),
        n => json!([200, 3 + n % 4, 0]),
    };
    (0..100).map(second).collect()
}

fn sample_failover(new_primary: &str) -> Value {
    let at = |after: &str| format!("2026-12-01T03:04:{after}Z");
    json!({
        "term": 7, "primary": new_primary, "previousPrimary": "consumers-1", "reason": "PrimarySilent",
        "detectedAt": at("13.000000"), "fencedAt": at("13.020000"), "electedAt": at("13.100000"),
        "promotedAt": at("13.300000"), "routedAt": at("13.350000"),
    })
}

/// Returns the record of a passed drill, with `overrides` merged in.
fn sample_record(overrides: &Value) -> DrillRecord {
    let mut record = json!({
        "namespace": "records", "drill": "monthly", "store": "consumers", "storeUid": "u-1",
        "number": 0, "run": "drill-3f9a1c2e", "purpose": "Continuity plan 4.2, approved as CHG-1207",
        "fault": { "type": "PodKilled" }, "load": { "commitsPerSecond": 200 }, "expect": { "writesAgainSeconds": 10 },
        "verdict": "Passed", "reasons": ["consumers-3 became primary"], "version": "0.1.0", "expected": "consumers-2 or consumers-3 takes over",
        "dueAt": "2026-12-01T03:00:00.000000Z", "endedAt": "2026-12-01T03:06:00.000000Z",
        "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:10.000000Z",
        "measured": { "gapMillis": 3412, "acknowledged": 19_330, "lost": 0, "doubled": 0, "unanswered": 670, "late": 3,
                      "medianMicros": 2140, "primary": "consumers-3" },
        "failover": sample_failover("consumers-3"),
        "secondsFrom": "2026-12-01T03:03:30.000000Z", "seconds": sample_seconds(),
        "copies": [
            { "instance": "consumers-1", "region": "us-west", "zone": "us-west-2a", "ready": true },
            { "instance": "consumers-2", "region": "us-west", "zone": "us-west-2b", "ready": true },
            { "instance": "consumers-3", "region": "us-east", "zone": "us-east-1a", "ready": true },
        ],
    });
    json_patch::merge(&mut record, overrides);
    serde_json::from_value(record).unwrap()
}

/// A signed report chain, as the operator stores it in the ConfigMap.
struct StoredReports {
    envelopes: Vec<Envelope>,
    keys: BTreeMap<String, PublicKey>,
}

impl StoredReports {
    fn new(overrides: &[Value]) -> Self {
        let key = key_from_seed(1);
        let (mut envelopes, mut previous) = (Vec::new(), None);
        for (number, overrides) in (1..).zip(overrides) {
            let record = DrillRecord {
                number,
                previous,
                ..sample_record(overrides)
            };
            let envelope = key.sign_as(PAYLOAD_TYPE, &record).unwrap();
            previous = Some(envelope.payload_digest(PAYLOAD_TYPE).unwrap());
            envelopes.push(envelope);
        }
        let keys = [(key.public_key().id(), key.public_key())].into();
        Self { envelopes, keys }
    }

    fn run(&self, number: Option<u64>, out: Option<&Path>) -> Result<String, String> {
        let out = out.map(|path| (path, parse_output_format(path).unwrap()));
        let config_map_name = "monthly-reports";
        render_or_export(config_map_name, &self.envelopes, &self.keys, number, out)
            .map_err(|e| format!("{e:#}"))
    }

    /// Exports to a temporary file with this name and returns its contents.
    fn export(&self, name: &str, number: Option<u64>) -> String {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        self.run(number, Some(&path)).unwrap();
        std::fs::read_to_string(path).unwrap()
    }
}

/// Replaces hashes and the key ID with placeholders, because any change to a record changes its
/// hash.
fn mask_hashes(text: &str, stored: &StoredReports) -> String {
    let mut text = text.replace(&key_from_seed(1).public_key().id(), "KEY");
    for (n, envelope) in (1..).zip(&stored.envelopes) {
        text = text.replace(
            &envelope.payload_digest(PAYLOAD_TYPE).unwrap(),
            &format!("HASH{n}"),
        );
    }
    text
}

/// Returns three reports: a passed run in November, a skipped run, and a passed run in December.
fn three_reports() -> StoredReports {
    let november = json!({
        "dueAt": "2026-11-01T03:00:00.000000Z", "brokenAt": "2026-11-01T03:04:10.000000Z",
        "measured": { "gapMillis": 3500, "primary": "consumers-2" }, "failover": null,
    });
    let skipped = json!({
        "dueAt": "2026-11-15T03:00:00.000000Z", "endedAt": "2026-11-15T03:15:00.000000Z",
        "verdict": "Skipped", "reasons": ["consumers-2 is not ready"],
        "run": null, "broken": null, "brokenAt": null, "measured": null, "failover": null, "seconds": [], "secondsFrom": null,
    });
    StoredReports::new(&[november, skipped, json!({})])
}

/// Returns the visible text of a page, without markup, style sheet and embedded record.
fn visible_text(page: &str) -> Vec<String> {
    let remove_between = |text: &str, start: &str, end: &str| {
        let (before, rest) = text.split_once(start).unwrap();
        format!("{before}{}", rest.split_once(end).unwrap().1)
    };
    let page = remove_between(
        &remove_between(page, "<style>", "</style>"),
        "<pre id=\"record\">",
        "</pre>",
    );
    let tag = regex::Regex::new("<[^>]*>").unwrap();
    let text = tag.replace_all(&page, " ");
    normalize_whitespace(&text)
        .into_iter()
        .filter(|l| !l.is_empty())
        .collect()
}

#[test]
fn synthetic_requests_add_objectives() {
    let requests = json!({
        "accepted": 600, "open": 0, "lost": 0, "doubled": 0, "left": 0, "repeated": 3, "slowestMillis": 900, "doneSeconds": 95,
    });
    let spike = json!({ "requests": 600, "withinSeconds": 60 });
    let with_requests = json!({ "requests": requests, "workflow": "consumers", "spike": spike });
    let stored = StoredReports::new(&[json!({}), with_requests]);
    let output = stored.run(None, None).unwrap();
    assert!(
        !output.contains("PREVIOUS RUN"),
        "a run without synthetic requests is not comparable: {output}"
    );
    for part in [
        "in a run with 600 synthetic erasure requests",
        "accepted request is lost",
        "0 of 600",
        "synthetic data subjects are erased within 30 min",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }
}

#[test]
fn renders_text_report() {
    let stored = three_reports();
    let output = stored.run(None, None).unwrap();
    let expected = include_str!("../testdata/drill-report.txt");
    assert_eq!(mask_hashes(&output, &stored), expected);
}

#[test]
fn renders_html_report() {
    let stored = three_reports();
    let page = stored.export("page.html", None);
    let expected = "\
Passed: drill monthly of consumers
Passed
When the primary pod was killed, store consumers accepted writes again after 3.4 s (RTO) and lost no acknowledged commit (RPO 0).
Continuity plan 4.2, approved as CHG-1207
1 Dec 2026, 03:04 UTC · records/consumers · report 3 of drill monthly
Objectives and results
Objective Result Previous run, 1 Nov 2026
consumers-2 or consumers-3 takes over consumers-3 consumers-2
RTO: writes resume within 10 s after 3.4 s after 3.5 s
RPO: no acknowledged commit is lost 0 of 19,330 0 of 19,330
no commit is duplicated 0 0
all instances are ready again 3 of 3 3 of 3
Failover timeline
0.00 s the primary pod was killed
3.00 s loss of the primary was detected
3.02 s the former primary was fenced
3.10 s consumers-3 was elected
3.30 s consumers-3 was promoted
3.35 s Service consumers-rw was updated
";
    let output = visible_text(&page);
    let expected: Vec<&str> = expected.lines().collect();
    assert_eq!(output.get(..expected.len()).unwrap(), expected);
    for heading in [
        "Throughput and latency",
        "Instances at the end of the run",
        "Reviewed by on",
        "Follow-up actions",
        "Signed record",
    ] {
        assert!(
            output.iter().any(|l| l == heading),
            "{heading}: {output:#?}"
        );
    }
    assert_eq!(page.matches("<path class=\"flow\"").count(), 1);
}

#[test]
fn html_has_no_scripts_or_external_resources() {
    let page = three_reports().export("page.html", None);
    assert!(page.contains("default-src 'none'"));
    for forbidden in [
        "<script", "<link", "<img", "src=", "href=", "url(", "@import", "http:", "https:",
    ] {
        assert!(!page.contains(forbidden), "{forbidden}");
    }
}

#[test]
fn escapes_user_input_in_html_and_text() {
    let malicious =
        "</title><script>alert('x')</script><pre id=\"record\">{}</pre>\u{1b}[2J\u{202e}&";
    let stored = StoredReports::new(&[
        json!({ "purpose": malicious, "reasons": [malicious, malicious], "verdict": "Failed", "expected": malicious }),
    ]);
    let page = stored.export("page.html", None);
    assert!(
        !page.contains("<script") && !page.contains('\u{1b}'),
        "{page}"
    );
    assert_eq!(page.matches("<pre").count(), 1);
    assert_eq!(page.matches("</title>").count(), 1);
    assert!(page.contains("<bdi>&lt;/title&gt;&lt;script&gt;alert(&#39;x&#39;)"));
    verify_text("page.html", &page).unwrap();
    let output = stored.run(None, None).unwrap();
    assert!(!output.contains(['\u{1b}', '\u{202e}']), "{output:?}");
}

/// Runs `verify` on a file with this name and contents.
fn verify_text(name: &str, text: &str) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(name);
    std::fs::write(&file, text).unwrap();
    let args = VerifyArgs {
        file: file.clone(),
        ..VerifyArgs::default()
    };
    let result = verify_file(&args).map_err(|e| format!("{e:#}"));
    let mask_path = |text: String| text.replace(&file.display().to_string(), "FILE");
    result.map(mask_path).map_err(mask_path)
}

#[test]
fn verifies_html_and_json_exports_offline() {
    let stored = three_reports();
    let html_summary = verify_text("page.html", &stored.export("page.html", None)).unwrap();
    let expected = "\
FILE: verified reports 1 to 3 of drill records/monthly
  verdicts  2 Passed, 1 Skipped
  key       KEY: read from the file
  head      HASH3 (hash of the last report)
  previous  none (the chain starts with report 1)
";
    let output = mask_hashes(&html_summary, &stored);
    assert!(output.starts_with(expected), "{output}");
    assert!(output.contains("then pass it with --key"), "{output}");
    assert_eq!(
        verify_text("all.json", &stored.export("all.json", None)).unwrap(),
        html_summary
    );
    let single_summary = verify_text("one.json", &stored.export("one.json", Some(2))).unwrap();
    let expected = "\
FILE: verified report 2 of drill records/monthly
  verdicts  1 Skipped
  key       KEY: read from the file
  head      HASH2 (hash of the last report)
  previous  HASH1 (hash of report 1)
";
    assert!(
        mask_hashes(&single_summary, &stored).starts_with(expected),
        "{single_summary}"
    );
}

#[test]
fn rejects_tampered_html() {
    let stored = three_reports();
    let page = stored.export("page.html", None);
    let tamper_error = |from: &str, to: &str| {
        assert!(page.contains(from), "{from}");
        verify_text("page.html", &page.replacen(from, to, 1)).unwrap_err()
    };
    let output = tamper_error("after 3.4 s", "after 0.4 s");
    assert!(
        output.contains("verification of FILE FAILED: the page does not match its signed record"),
        "{output}"
    );
    assert!(
        output.contains(
            "states: PASSED  When the primary pod was killed, store consumers accepted writes again after 3.4 s"
        ),
        "{output}"
    );
    // Simulate a page from another version, which may render differently.
    let older_page = page.replacen(html::CURRENT_GENERATOR, "domicile 0.0.1 (layout 2)", 1);
    assert!(verify_text("page.html", &older_page).is_ok());
    let output = verify_text(
        "page.html",
        &older_page.replacen("after 3.4 s", "after 0.4 s", 1),
    )
    .unwrap_err();
    assert!(output.contains("generated by another version"), "{output}");
    let payload = &stored.envelopes[2].payload;
    let output = tamper_error(&payload[100..140], &payload[101..141]);
    assert!(output.contains("entry 3 of the file"), "{output}");
    assert!(
        tamper_error("id=\"record\"", "id=\"other\"").contains("its signed record was removed")
    );
}

#[test]
fn rejects_export_with_missing_report() {
    let stored = three_reports();
    let mut file: ReportFile = serde_json::from_str(&stored.export("all.json", None)).unwrap();
    file.reports.remove(1);
    let output = verify_text("all.json", &serde_json::to_string(&file).unwrap()).unwrap_err();
    assert!(
        output.contains("expected report 2 after report 1: reports are missing"),
        "{output}"
    );
}

#[test]
fn rejects_unknown_number_bad_format_and_broken_chain() {
    let stored = three_reports();
    let output = stored.run(Some(4), None).unwrap_err();
    assert_eq!(
        output,
        "report 4 not found: the retained reports are 1 to 3"
    );
    assert!(
        parse_output_format(Path::new("report.pdf"))
            .unwrap_err()
            .to_string()
            .contains(".html")
    );
    let mut reordered = three_reports();
    reordered.envelopes.swap(0, 1);
    let output = reordered.run(None, None).unwrap_err();
    assert!(
        output.contains("ConfigMap monthly-reports failed verification"),
        "{output}"
    );
}

#[test]
fn baseline_requires_identical_settings() {
    let different_load = json!({ "load": { "commitsPerSecond": 20 } });
    let page = StoredReports::new(&[different_load, json!({})]).export("page.html", None);
    assert!(!page.contains("Previous run"));
    // Without a baseline, the page embeds only its own report.
    assert!(
        verify_text("page.html", &page)
            .unwrap()
            .starts_with("FILE: verified report 2 of")
    );
}

#[test]
fn unchecked_objective_is_reported_as_not_measured() {
    let stopped = json!({
        "verdict": "Stopped", "reasons": ["no commit came through for 30 s"],
        "measured": { "gapMillis": 30_000, "primary": null }, "failover": null,
    });
    let stored = StoredReports::new(&[stopped]);
    let output = stored.run(None, None).unwrap();
    assert!(
        output.starts_with(
            "STOPPED  The drill was stopped early: no commit came through for 30 s.\n"
        ),
        "{output}"
    );
    let output = normalize_whitespace(&output);
    assert!(
        output.contains(&"? RPO: no acknowledged commit is lost not measured".to_owned()),
        "{output:#?}"
    );
    assert!(
        output.contains(&"FAIL RTO: writes resume within 10 s after 30 s".to_owned()),
        "{output:#?}"
    );
}

#[test]
fn skipped_run_shows_reason_and_no_objectives() {
    let output = three_reports().run(Some(2), None).unwrap();
    assert!(
        output.starts_with("SKIPPED  The drill was skipped because its preconditions were not met: consumers-2 is not ready.\n"),
        "{output}"
    );
    assert!(!output.contains("OBJECTIVE"), "{output}");
}

/// Pages written by the last release with layout 1. Together they cover every verdict, fault and text of that layout.
const LAYOUT_1_PAGES: [&str; 7] = [
    include_str!("../../../tests/manifests/released/19dc5ed/drill-report.html"),
    include_str!("testdata/layout-1/passed.html"),
    include_str!("testdata/layout-1/failed.html"),
    include_str!("testdata/layout-1/failed-before-fault.html"),
    include_str!("testdata/layout-1/stopped.html"),
    include_str!("testdata/layout-1/unclear.html"),
    include_str!("testdata/layout-1/skipped.html"),
];

#[test]
fn layout_1_pages_verify_unless_modified() {
    for page in LAYOUT_1_PAGES {
        verify_text("page.html", page).unwrap();
        for (from, to) in [
            ("<h1>", "<h1>Not: "),
            ("What we change", "Follow-up actions"),
            (html::LAYOUT_1_GENERATOR, html::CURRENT_GENERATOR),
        ] {
            let error = verify_text("page.html", &page.replacen(from, to, 1)).unwrap_err();
            assert!(
                error.contains("does not match its signed record"),
                "{error}"
            );
        }
    }
}

/// Also writes the page to the file named by `DOMICILE_DRILL_REPORT_PAGE`, for the screenshot in the manual.
#[test]
fn new_pages_are_marked_with_their_layout() {
    let page = three_reports().export("page.html", None);
    let relabeled = page.replacen(" (layout 2)", "", 1);
    assert!(verify_text("page.html", &page).is_ok());
    assert!(verify_text("page.html", &relabeled).is_err());
    if let Some(path) = std::env::var_os("DOMICILE_DRILL_REPORT_PAGE") {
        std::fs::write(path, page).unwrap();
    }
}

#[test]
fn placeholders_in_values_are_not_expanded() {
    let values = [("a", "{b}".to_owned()), ("b", "2".to_owned())];
    assert_eq!(wording::fill("{a}, {b}.", &values), "{b}, 2.");
}

#[test]
fn reports_are_printed_as_json() {
    let stored = three_reports();
    let reports = |number| {
        let text = stored.run(number, Some(Path::new("json"))).unwrap();
        let document: Value = serde_json::from_str(&text).unwrap();
        document["reports"].as_array().unwrap().clone()
    };
    let all = reports(None);
    assert_eq!(all.len(), 3);
    assert_eq!(all[2]["record"]["measured"]["gapMillis"], 3412);
    assert_eq!(all[2]["record"]["previous"], all[1]["hash"]);
    assert_eq!(reports(Some(2)), all[1..2]);
    assert_eq!(
        stored.run(None, Some(Path::new("text"))),
        stored.run(None, None)
    );
}

#[test]
fn renders_verification_result_as_json() {
    let page = three_reports().export("page.html", None);
    let (file, anchors) = (Path::new("page.html"), TrustAnchors::default());
    let result = verify_json(file, &page, &anchors).unwrap();
    assert_eq!(result["drill"], "monthly");
    assert_eq!(result["keysTrusted"], false);
    assert_eq!(result["reports"][1]["verdict"], "Skipped");
    assert_eq!(result["head"], result["reports"][2]["hash"]);
    assert!(
        verify_json(
            file,
            &page.replacen("after 3.4 s", "after 0.4 s", 1),
            &anchors
        )
        .is_err()
    );
}
