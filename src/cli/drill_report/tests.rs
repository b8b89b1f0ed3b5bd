//! Tests for rendering, exporting and verifying drill reports.

use super::*;
use crate::cli::attest::tests::{key_of_seed, squeeze};
use crate::cli::attest::{Verify, verify as verify_file};
use domicile_api::drill_record::DrillRecord;
use domicile_rules::drill::reports::PAYLOAD_TYPE;
use serde_json::{Value, json};

/// Returns 100 samples at 200 commits per second, with an outage of 3.5 s that starts at second 40.
fn seconds() -> Value {
    let second = |n: u32| match n {
        40 => json!([10, 4, 190]),
        41 | 42 => json!([0, 0, 200]),
        43 => json!([120, 3400, 80]),
        n => json!([200, 3 + n % 4, 0]),
    };
    (0..100).map(second).collect()
}

fn failover(second: &str) -> Value {
    let at = |after: &str| format!("2026-12-01T03:04:{after}Z");
    json!({
        "term": 7, "primary": second, "previousPrimary": "consumers-1", "reason": "PrimarySilent",
        "detectedAt": at("13.000000"), "fencedAt": at("13.020000"), "electedAt": at("13.100000"),
        "promotedAt": at("13.300000"), "routedAt": at("13.350000"),
    })
}

/// Returns the record of a passed drill, with `overrides` merged in.
fn record(changes: &Value) -> DrillRecord {
    let mut record = json!({
        "namespace": "records", "drill": "monthly", "store": "consumers", "storeUid": "u-1",
        "number": 0, "run": "drill-3f9a1c2e", "purpose": "Continuity plan 4.2, approved as CHG-1207",
        "fault": { "type": "PodKilled" }, "load": { "commitsPerSecond": 200 }, "expect": { "writesAgainSeconds": 10 },
        "verdict": "Passed", "reasons": ["consumers-3 became primary"], "version": "0.1.0", "expected": "consumers-2 or consumers-3 takes over",
        "dueAt": "2026-12-01T03:00:00.000000Z", "endedAt": "2026-12-01T03:06:00.000000Z",
        "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:10.000000Z",
        "measured": { "gapMillis": 3412, "acknowledged": 19_330, "lost": 0, "doubled": 0, "unanswered": 670, "late": 3,
                      "medianMicros": 2140, "primary": "consumers-3" },
        "failover": failover("consumers-3"),
        "secondsFrom": "2026-12-01T03:03:30.000000Z", "seconds": seconds(),
        "copies": [
            { "instance": "consumers-1", "region": "us-west", "zone": "us-west-2a", "ready": true },
            { "instance": "consumers-2", "region": "us-west", "zone": "us-west-2b", "ready": true },
            { "instance": "consumers-3", "region": "us-east", "zone": "us-east-1a", "ready": true },
        ],
    });
    json_patch::merge(&mut record, changes);
    serde_json::from_value(record).unwrap()
}

/// A signed report chain, as the operator stores it in the ConfigMap.
struct Kept {
    envelopes: Vec<Envelope>,
    keys: BTreeMap<String, PublicKey>,
}

impl Kept {
    fn of(changes: &[Value]) -> Self {
        let key = key_of_seed(1);
        let (mut envelopes, mut previous) = (Vec::new(), None);
        for (number, changes) in (1..).zip(changes) {
            let record = DrillRecord {
                number,
                previous,
                ..record(changes)
            };
            let envelope = key.sign_as(PAYLOAD_TYPE, &record).unwrap();
            previous = Some(envelope.payload_digest(PAYLOAD_TYPE).unwrap());
            envelopes.push(envelope);
        }
        let keys = [(key.public_key().id(), key.public_key())].into();
        Self { envelopes, keys }
    }

    fn answer(&self, number: Option<u64>, out: Option<&Path>) -> Result<String, String> {
        let out = out.map(|path| (path, form(path).unwrap()));
        let map = "monthly-reports";
        answer(map, &self.envelopes, &self.keys, number, out).map_err(|e| format!("{e:#}"))
    }

    /// Exports to a temporary file with this name and returns its contents.
    fn written(&self, name: &str, number: Option<u64>) -> String {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        self.answer(number, Some(&path)).unwrap();
        std::fs::read_to_string(path).unwrap()
    }
}

/// Replaces hashes and the key ID with placeholders, because any change to a record changes its
/// hash.
fn named(text: &str, kept: &Kept) -> String {
    let mut text = text.replace(&key_of_seed(1).public_key().id(), "KEY");
    for (n, envelope) in (1..).zip(&kept.envelopes) {
        text = text.replace(
            &envelope.payload_digest(PAYLOAD_TYPE).unwrap(),
            &format!("HASH{n}"),
        );
    }
    text
}

/// Returns three reports: a passed run in November, a skipped run, and a passed run in December.
fn three() -> Kept {
    let november = json!({
        "dueAt": "2026-11-01T03:00:00.000000Z", "brokenAt": "2026-11-01T03:04:10.000000Z",
        "measured": { "gapMillis": 3500, "primary": "consumers-2" }, "failover": null,
    });
    let skipped = json!({
        "dueAt": "2026-11-15T03:00:00.000000Z", "endedAt": "2026-11-15T03:15:00.000000Z",
        "verdict": "Skipped", "reasons": ["consumers-2 is not ready"],
        "run": null, "broken": null, "brokenAt": null, "measured": null, "failover": null, "seconds": [], "secondsFrom": null,
    });
    Kept::of(&[november, skipped, json!({})])
}

/// Returns the visible text of a page, without markup, style sheet and embedded record.
fn read(page: &str) -> Vec<String> {
    let cut = |text: &str, begin: &str, end: &str| {
        let (before, rest) = text.split_once(begin).unwrap();
        format!("{before}{}", rest.split_once(end).unwrap().1)
    };
    let page = cut(
        &cut(page, "<style>", "</style>"),
        "<pre id=\"record\">",
        "</pre>",
    );
    let tag = regex::Regex::new("<[^>]*>").unwrap();
    let text = tag.replace_all(&page, " ");
    squeeze(&text)
        .into_iter()
        .filter(|l| !l.is_empty())
        .collect()
}

#[test]
fn invented_people_have_rows_of_their_own() {
    let requests = json!({
        "accepted": 600, "open": 0, "lost": 0, "doubled": 0, "left": 0, "repeated": 3, "slowestMillis": 900, "doneSeconds": 95,
    });
    let spike = json!({ "requests": 600, "withinSeconds": 60 });
    let asked = json!({ "requests": requests, "workflow": "consumers", "spike": spike });
    let kept = Kept::of(&[json!({}), asked]);
    let said = kept.answer(None, None).unwrap();
    assert!(
        !said.contains("PREVIOUS RUN"),
        "a run without synthetic requests is not comparable: {said}"
    );
    for part in [
        "in a run with 600 synthetic erasure requests",
        "accepted request is lost",
        "0 of 600",
        "synthetic data subjects are erased within 30 min",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
fn a_report_in_a_terminal() {
    let kept = three();
    let said = kept.answer(None, None).unwrap();
    let expected = include_str!("../testdata/drill-report.txt");
    assert_eq!(named(&said, &kept), expected);
}

#[test]
fn a_page_says_the_same() {
    let kept = three();
    let page = kept.written("page.html", None);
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
    let said = read(&page);
    let expected: Vec<&str> = expected.lines().collect();
    assert_eq!(said.get(..expected.len()).unwrap(), expected);
    for needed in [
        "Throughput and latency",
        "Instances at the end of the run",
        "Reviewed by on",
        "Follow-up actions",
        "Signed record",
    ] {
        assert!(said.iter().any(|l| l == needed), "{needed}: {said:#?}");
    }
    assert_eq!(page.matches("<path class=\"flow\"").count(), 1);
}

#[test]
fn a_page_loads_nothing_and_runs_nothing() {
    let page = three().written("page.html", None);
    assert!(page.contains("default-src 'none'"));
    for never in [
        "<script", "<link", "<img", "src=", "href=", "url(", "@import", "http:", "https:",
    ] {
        assert!(!page.contains(never), "{never}");
    }
}

#[test]
fn what_people_wrote_stays_text_everywhere() {
    let evil = "</title><script>alert('x')</script><pre id=\"record\">{}</pre>\u{1b}[2J\u{202e}&";
    let kept = Kept::of(&[
        json!({ "purpose": evil, "reasons": [evil, evil], "verdict": "Failed", "expected": evil }),
    ]);
    let page = kept.written("page.html", None);
    assert!(
        !page.contains("<script") && !page.contains('\u{1b}'),
        "{page}"
    );
    assert_eq!(page.matches("<pre").count(), 1);
    assert_eq!(page.matches("</title>").count(), 1);
    assert!(page.contains("<bdi>&lt;/title&gt;&lt;script&gt;alert(&#39;x&#39;)"));
    check_text("page.html", &page).unwrap();
    let said = kept.answer(None, None).unwrap();
    assert!(!said.contains(['\u{1b}', '\u{202e}']), "{said:?}");
}

/// Runs `verify` on a file with this name and contents.
fn check_text(name: &str, text: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join(name);
    std::fs::write(&file, text).unwrap();
    let args = Verify {
        file: file.clone(),
        ..Verify::default()
    };
    let said = verify_file(&args).map_err(|e| format!("{e:#}"));
    let plain = |text: String| text.replace(&file.display().to_string(), "FILE");
    said.map(plain).map_err(plain)
}

#[test]
fn a_page_and_a_file_of_all_reports_are_checked_offline() {
    let kept = three();
    let of_page = check_text("page.html", &kept.written("page.html", None)).unwrap();
    let expected = "\
FILE: verified reports 1 to 3 of drill records/monthly
  verdicts  2 Passed, 1 Skipped
  key       KEY: read from the file
  head      HASH3 (hash of the last report)
  previous  none (the chain starts with report 1)
";
    let said = named(&of_page, &kept);
    assert!(said.starts_with(expected), "{said}");
    assert!(said.contains("then pass it with --key"), "{said}");
    assert_eq!(
        check_text("all.json", &kept.written("all.json", None)).unwrap(),
        of_page
    );
    let one = check_text("one.json", &kept.written("one.json", Some(2))).unwrap();
    let expected = "\
FILE: verified report 2 of drill records/monthly
  verdicts  1 Skipped
  key       KEY: read from the file
  head      HASH2 (hash of the last report)
  previous  HASH1 (hash of report 1)
";
    assert!(named(&one, &kept).starts_with(expected), "{one}");
}

#[test]
fn a_changed_page_is_found_out() {
    let kept = three();
    let page = kept.written("page.html", None);
    let refused = |from: &str, to: &str| {
        assert!(page.contains(from), "{from}");
        check_text("page.html", &page.replacen(from, to, 1)).unwrap_err()
    };
    let said = refused("after 3.4 s", "after 0.4 s");
    assert!(
        said.contains("verification of FILE FAILED: the page does not match its signed record"),
        "{said}"
    );
    assert!(
        said.contains(
            "states: PASSED  When the primary pod was killed, store consumers accepted writes again after 3.4 s"
        ),
        "{said}"
    );
    // Simulate a page from another version, which may render differently.
    let elder = page.replacen(page::MAKER, "domicile 0.0.1 (layout 2)", 1);
    assert!(check_text("page.html", &elder).is_ok());
    let said = check_text(
        "page.html",
        &elder.replacen("after 3.4 s", "after 0.4 s", 1),
    )
    .unwrap_err();
    assert!(said.contains("generated by another version"), "{said}");
    let payload = &kept.envelopes[2].payload;
    let said = refused(&payload[100..140], &payload[101..141]);
    assert!(said.contains("entry 3 of the file"), "{said}");
    assert!(refused("id=\"record\"", "id=\"other\"").contains("its signed record was removed"));
}

#[test]
fn a_hole_in_a_file_is_found() {
    let kept = three();
    let mut file: ReportFile = serde_json::from_str(&kept.written("all.json", None)).unwrap();
    file.reports.remove(1);
    let said = check_text("all.json", &serde_json::to_string(&file).unwrap()).unwrap_err();
    assert!(
        said.contains("expected report 2 after report 1: reports are missing"),
        "{said}"
    );
}

#[test]
fn what_is_not_there_is_said() {
    let kept = three();
    let said = kept.answer(Some(4), None).unwrap_err();
    assert_eq!(said, "report 4 not found: the retained reports are 1 to 3");
    assert!(
        form(Path::new("report.pdf"))
            .unwrap_err()
            .to_string()
            .contains(".html")
    );
    let mut changed = three();
    changed.envelopes.swap(0, 1);
    let said = changed.answer(None, None).unwrap_err();
    assert!(
        said.contains("ConfigMap monthly-reports failed verification"),
        "{said}"
    );
}

#[test]
fn only_what_was_measured_alike_is_last_time() {
    let other = json!({ "load": { "commitsPerSecond": 20 } });
    let page = Kept::of(&[other, json!({})]).written("page.html", None);
    assert!(!page.contains("Previous run"));
    // Without a baseline, the page embeds only its own report.
    assert!(
        check_text("page.html", &page)
            .unwrap()
            .starts_with("FILE: verified report 2 of")
    );
}

#[test]
fn what_was_not_compared_is_not_called_whole() {
    let stopped = json!({
        "verdict": "Stopped", "reasons": ["no commit came through for 30 s"],
        "measured": { "gapMillis": 30_000, "primary": null }, "failover": null,
    });
    let kept = Kept::of(&[stopped]);
    let said = kept.answer(None, None).unwrap();
    assert!(
        said.starts_with(
            "STOPPED  The drill was stopped early: no commit came through for 30 s.\n"
        ),
        "{said}"
    );
    let said = squeeze(&said);
    assert!(
        said.contains(&"? RPO: no acknowledged commit is lost not measured".to_owned()),
        "{said:#?}"
    );
    assert!(
        said.contains(&"FAIL RTO: writes resume within 10 s after 30 s".to_owned()),
        "{said:#?}"
    );
}

#[test]
fn a_skipped_run_shows_why_and_no_figures() {
    let said = three().answer(Some(2), None).unwrap();
    assert!(
        said.starts_with("SKIPPED  The drill was skipped because its preconditions were not met: consumers-2 is not ready.\n"),
        "{said}"
    );
    assert!(!said.contains("OBJECTIVE"), "{said}");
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
        check_text("page.html", page).unwrap();
        for (from, to) in [
            ("<h1>", "<h1>Not: "),
            ("What we change", "Follow-up actions"),
            (page::LAYOUT_1_GENERATOR, page::MAKER),
        ] {
            let error = check_text("page.html", &page.replacen(from, to, 1)).unwrap_err();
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
    let page = three().written("page.html", None);
    let relabeled = page.replacen(" (layout 2)", "", 1);
    assert!(check_text("page.html", &page).is_ok());
    assert!(check_text("page.html", &relabeled).is_err());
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
    let kept = three();
    let reports = |number| {
        let text = kept.answer(number, Some(Path::new("json"))).unwrap();
        let document: Value = serde_json::from_str(&text).unwrap();
        document["reports"].as_array().unwrap().clone()
    };
    let all = reports(None);
    assert_eq!(all.len(), 3);
    assert_eq!(all[2]["record"]["measured"]["gapMillis"], 3412);
    assert_eq!(all[2]["record"]["previous"], all[1]["hash"]);
    assert_eq!(reports(Some(2)), all[1..2]);
    assert_eq!(
        kept.answer(None, Some(Path::new("text"))),
        kept.answer(None, None)
    );
}

#[test]
fn the_result_of_verification_is_available_as_json() {
    let page = three().written("page.html", None);
    let (file, known) = (Path::new("page.html"), TrustAnchors::default());
    let result = verify_json(file, &page, &known).unwrap();
    assert_eq!(result["drill"], "monthly");
    assert_eq!(result["keysTrusted"], false);
    assert_eq!(result["reports"][1]["verdict"], "Skipped");
    assert_eq!(result["head"], result["reports"][2]["hash"]);
    assert!(
        verify_json(
            file,
            &page.replacen("after 3.4 s", "after 0.4 s", 1),
            &known
        )
        .is_err()
    );
}
