//! Tests for the spreadsheet import: flags, preview, submission and results file.

use std::cell::RefCell;

use clap::Parser as _;
use domicile_rules::deadlines::PrivacyRequestKind;
use domicile_spreadsheet::ParsedSpreadsheet;
use serde_json::{Value, json};

use super::submission::{GatewayResponse, SubmitOptions};
use super::*;

#[derive(clap::Parser)]
struct TestCli {
    #[command(flatten)]
    args: ImportArgs,
}

fn parse_args(flags: &[&str]) -> Result<ImportArgs, clap::Error> {
    let argv = ["file", "--workflow", "consumers"].iter().chain(flags);
    TestCli::try_parse_from(argv).map(|argv| argv.args)
}

fn sample_context() -> WorkflowContext {
    WorkflowContext {
        identifiers: vec!["customerId".to_owned(), "email".to_owned()],
        scheme: IdentifierScheme::default(),
        regimes: Vec::new(),
        requirements: Vec::new(),
        max_age_days: 90,
        now: "2026-12-24T10:00:00Z".parse().unwrap(),
    }
}

fn parse_csv(text: &str, flags: &[&str]) -> ParsedSpreadsheet {
    let settings = parse_args(flags).unwrap().settings();
    parse_spreadsheet(text.as_bytes(), &settings, &sample_context())
        .unwrap_or_else(|e| panic!("{e}"))
}

#[test]
fn preview_lists_ambiguities_without_personal_data() {
    let text = "Kundennr;E-Mail;Notiz;Anfrage;Eingang\n4711;ada@example.com;Erbin;Löschung;03/04/2026\n4712;bob;;Auskunft;03/04/2026\n";
    let output = preview::render("people.csv", &parse_csv(text, &[]), true);
    let expected = "\
people.csv: UTF-8, separated by \";\"
  2 rows below the header in row 1

  A (Kundennr)                     customerId
  B (E-Mail)                       email
  C (Notiz)                        not used
  D (Anfrage)                      request type
  E (Eingang)                      date of receipt

  to submit       nothing
  invalid         2
    row 3, column B (E-Mail): the value is not a valid email address
    row 2, column E (Eingang): the date is ambiguous: the day or the month could come first

  Ambiguities to resolve:
  - the dates in column E are ambiguous, for example in row 2. Does the day or the month come first?
      add one of: --dates day-first, --dates month-first
";
    assert_eq!(output, expected);
    let resolved = preview::render(
        "people.csv",
        &parse_csv(
            text,
            &[
                "--received",
                "2026-12-01",
                "--column",
                "E=",
                "--column",
                "C=",
            ],
        ),
        false,
    );
    assert!(
        resolved.contains("to submit       1 deletion\n"),
        "{resolved}"
    );
    assert!(!resolved.contains("Ambiguities"), "{resolved}");
    assert!(
        !resolved.contains("4711") && !resolved.contains("ada@"),
        "{resolved}"
    );
}

#[test]
fn preview_shows_sample_values_and_row_selection_flags() {
    let text = "Customer ID,Request,Received,Status\n815,SAR,2026-12-14,In progress\n816,SAR,2026-12-14,Rejected\n";
    let render = |options: &[&str]| preview::render("people.csv", &parse_csv(text, options), true);
    let undecided = render(&[]);
    for options in [
        "--rows 'D:In progress=skip', --rows 'D:In progress=submit'",
        "--rows D:Rejected=skip, --rows D:Rejected=submit",
    ] {
        assert!(undecided.contains(options), "{undecided}");
    }
    let decided = render(&[
        "--rows=D:In progress=submit",
        "--rows=D:Rejected=skip",
        "--digits=customerId=5",
    ]);
    let samples = "as they will be submitted:\n    row 2: access, customerId \"00815\", received 2026-12-14\n";
    assert!(decided.ends_with(samples), "{decided}");
    let labels = preview::render_labels(&parse_csv(text, &[]), &Default::default());
    assert_eq!(labels, "\n  Request types:\n    \"SAR\": access\n");
}

#[test]
fn preview_asks_about_an_unknown_label() {
    let text =
        "Customer ID,Request,Received\n815,Delete,2026-12-14\n816,Cancel deletion,2026-12-14\n";
    let output = preview::render("people.csv", &parse_csv(text, &[]), false);
    assert!(output.contains("--kind 'Cancel deletion=skip'"), "{output}");
    let answered = parse_csv(text, &["--kind", "Cancel deletion=skip"]);
    assert_eq!(
        (answered.ambiguities.len(), answered.requests().len()),
        (0, 1)
    );
}

#[test]
fn preview_shows_notes_only_with_the_samples() {
    let text = "Customer ID,Request,Received,Notes\n815,Delete,2026-12-14,\n816,Delete,2026-12-14,ID check failed\n";
    let parsed = parse_csv(text, &[]);
    let output = preview::render("people.csv", &parsed, true);
    assert!(
        output.ends_with(
            "--rows 'D:*=skip', --rows 'D:*=submit'\n        row 3: \"ID check failed\"\n"
        ),
        "{output}"
    );
    for unattended in [
        preview::render("people.csv", &parsed, false),
        json::document("people.csv", &parsed, None).to_string(),
    ] {
        assert!(
            unattended.contains("from row 3") && !unattended.contains("ID check"),
            "{unattended}"
        );
    }
}

#[test]
fn oversized_file_is_reported_with_its_size() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(69 << 20).unwrap();
    let error = read_spreadsheet(file.path()).unwrap_err().to_string();
    assert!(
        error.contains("(69 MiB) exceeds the limit of 64 MiB"),
        "{error}"
    );
}

#[test]
fn parses_flags_into_settings() {
    let flags = [
        "--kind",
        "Suppression=deletion",
        "--kind",
        "access",
        "--digits",
        "customerId=8",
        "--column",
        "a=b=email",
    ];
    let settings = parse_args(&flags).unwrap().settings();
    assert_eq!(settings.kind, Some(PrivacyRequestKind::Access));
    assert_eq!(
        settings.kind_labels,
        [settings::LabelSetting {
            label: "Suppression".to_owned(),
            kind: Some(PrivacyRequestKind::Deletion)
        }]
    );
    assert_eq!(
        settings.digits,
        [("customerId".to_owned(), DigitCount::Exactly(8))]
    );
    assert_eq!(settings.columns, [("a=b".to_owned(), "email".to_owned())]);
    for invalid in [
        ["--kind", "erase"],
        ["--digits", "customerId=0"],
        ["--column", "email"],
        ["--dates", "iso"],
    ] {
        assert!(parse_args(&invalid).is_err(), "{invalid:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_unavailable_gateway_with_same_idempotency_key() {
    let spreadsheet = parse_csv(
        "customerId\n1\n2\n1\n",
        &["--kind", "deletion", "--received", "2026-12-01"],
    );
    let requests = spreadsheet.requests();
    let options = SubmitOptions {
        channel: "operator",
        laws: &[],
    };
    let sent_keys = RefCell::new(Vec::<Value>::new());
    let mock_gateway = async |body: &Value| {
        sent_keys
            .borrow_mut()
            .push(body["requests"][0]["idempotencyKey"].clone());
        let response = |status, retry_after, body| GatewayResponse {
            status,
            retry_after,
            body,
        };
        Ok(match sent_keys.borrow().len() {
            1 => anyhow::bail!("failed to reach the gateway"),
            2 => response(503, Some(7), json!({"detail": "the ledger is unreachable"})),
            _ => response(
                200,
                None,
                json!({"results": [{"status": 201, "id": "id-1"}, {"status": 422, "problem": {"detail": "why"}}]}),
            ),
        })
    };
    let report =
        submission::submit_all(&requests, &options, mock_gateway, &CancellationToken::new()).await;
    assert_eq!(report.stopped, None);
    let outcomes = results::outcomes_by_row(&spreadsheet, &report.outcomes, "not sent");
    let rows: Vec<[&str; 3]> = outcomes
        .values()
        .map(|o| [o.reference.as_str(), &o.result, &o.reason])
        .collect();
    assert_eq!(
        rows,
        [
            ["id-1", "filed", ""],
            ["", "not filed", "why"],
            ["id-1", "same as row 2", ""]
        ]
    );
    let keys = sent_keys.into_inner();
    assert!(
        keys.len() == 3 && keys.iter().all(|key| *key == keys[0]),
        "{keys:?}"
    );
    assert_eq!(
        json::document(
            "people.csv",
            &spreadsheet,
            Some((&report, Path::new("results.csv")))
        )["result"],
        json!({
            "submitted": 1, "awaitingApproval": 0, "alreadySubmitted": 0, "notSubmitted": 1, "resultsFile": "results.csv", "error": null,
        })
    );
    let (text, all_submitted) =
        preview::render_summary(&spreadsheet, &report, Path::new("results.csv"));
    assert_eq!(
        (text.trim(), all_submitted),
        (
            "1 submitted, 1 not submitted. See results.csv for the result of each row",
            false
        )
    );
}

#[tokio::test(start_paused = true)]
async fn rejection_stops_import_and_marks_unsent_rows() {
    let spreadsheet = parse_csv(
        "customerId\n1\n",
        &["--kind", "deletion", "--received", "2026-12-01"],
    );
    let requests = spreadsheet.requests();
    let options = SubmitOptions {
        channel: "operator",
        laws: &[],
    };
    let reject = async |_: &Value| {
        Ok::<_, anyhow::Error>(GatewayResponse {
            status: 403,
            retry_after: None,
            body: json!({"detail": "permission denied"}),
        })
    };
    let report =
        submission::submit_all(&requests, &options, reject, &CancellationToken::new()).await;
    assert_eq!(
        report.stopped.as_deref(),
        Some("the gateway rejected the request (403): permission denied")
    );
    let outcomes = results::outcomes_by_row(&spreadsheet, &report.outcomes, "not sent");
    assert_eq!(outcomes[&2].reason, "not sent");
}

#[test]
fn results_never_overwrite_unrelated_file() {
    let dir = tempfile::tempdir().unwrap();
    let spreadsheet = dir.path().join("people.csv");
    let results_path = resolve_results_path(&spreadsheet, None).unwrap();
    assert!(results_path.ends_with("people.csv.results.csv"));
    write_private_file(&results_path, b"\xef\xbb\xbfa;reference;result;reason\n").unwrap();
    assert_eq!(
        resolve_results_path(&spreadsheet, None).unwrap(),
        results_path
    );
    write_private_file(&results_path, b"a;b\n").unwrap();
    assert!(resolve_results_path(&spreadsheet, None).is_err());
}

#[test]
fn results_are_private_even_if_temp_file_exists() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let results_path = dir.path().join("results.csv");
    let temp_path = dir.path().join("results.csv.new");
    std::fs::write(&temp_path, "left over from an earlier run").unwrap();
    std::fs::set_permissions(&temp_path, std::fs::Permissions::from_mode(0o644)).unwrap();
    write_private_file(&results_path, b"a;b\n").unwrap();
    let mode = std::fs::metadata(&results_path)
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(std::fs::read(&results_path).unwrap(), b"a;b\n");
    assert!(!temp_path.exists());
}

#[test]
fn json_preview_has_counts_and_options_but_no_identifiers() {
    let text = "Kundennr;E-Mail;Anfrage;Eingang\n4711;ada@example.com;Löschung;03/04/2026\n4712;bob;Auskunft;03/04/2026\n";
    let ambiguous = json::document("people.csv", &parse_csv(text, &[]), None);
    assert_eq!(
        ambiguous["ambiguities"][0]["options"][0],
        json!({"flag": "--dates", "value": "day-first"})
    );
    let resolved = parse_csv(text, &["--received", "2026-12-01", "--column", "D="]);
    let resolved = json::document("people.csv", &resolved, None);
    assert_eq!(resolved["toSubmit"], json!({"deletion": 1}));
    assert_eq!(resolved["invalid"][0]["rows"], json!([3]));
    assert_eq!(
        resolved["columns"][1],
        json!({"column": "B (E-Mail)", "field": "identifier", "identifier": "email"})
    );
    for document in [ambiguous, resolved] {
        assert!(document["result"].is_null());
        assert!(
            ["4711", "ada@", "bob"]
                .iter()
                .all(|value| !document.to_string().contains(value)),
            "{document}"
        );
    }
}
