//! Tests for the spreadsheet import: flags, preview, submission and results file.

use std::cell::RefCell;

use clap::Parser as _;
use domicile_table::ParsedSpreadsheet;
use serde_json::{Value, json};

use super::filing::{Answer, Terms};
use super::*;

#[derive(clap::Parser)]
struct Line {
    #[command(flatten)]
    args: FileArgs,
}

fn args(more: &[&str]) -> Result<FileArgs, clap::Error> {
    let line = ["file", "--workflow", "consumers"].iter().chain(more);
    Line::try_parse_from(line).map(|line| line.args)
}

fn facts() -> WorkflowContext {
    WorkflowContext {
        identifiers: vec!["customerId".to_owned(), "email".to_owned()],
        regimes: Vec::new(),
        requirements: Vec::new(),
        max_age_days: 90,
        now: "2026-12-24T10:00:00Z".parse().unwrap(),
    }
}

fn understood(text: &str, more: &[&str]) -> ParsedSpreadsheet {
    let settings = args(more).unwrap().settings();
    parse_spreadsheet(text.as_bytes(), &settings, &facts()).unwrap_or_else(|e| panic!("{e}"))
}

#[test]
fn a_preview_says_what_is_in_doubt_and_nothing_of_a_person() {
    let text = "Kundennr;E-Mail;Notiz;Anfrage;Eingang\n4711;ada@example.com;Erbin;Löschung;03/04/2026\n4712;bob;;Auskunft;03/04/2026\n";
    let shown = preview::render("people.csv", &understood(text, &[]), true);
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
    assert_eq!(shown, expected);
    let settled = preview::render(
        "people.csv",
        &understood(text, &["--received", "2026-12-01", "--column", "E="]),
        false,
    );
    assert!(
        settled.contains("to submit       1 deletion\n"),
        "{settled}"
    );
    assert!(!settled.contains("Ambiguities"), "{settled}");
    assert!(
        !settled.contains("4711") && !settled.contains("ada@"),
        "{settled}"
    );
}

#[test]
fn the_preview_shows_submitted_values_and_the_options_that_select_rows() {
    let text = "Customer ID,Request,Received,Status\n815,SAR,2026-12-14,In progress\n816,SAR,2026-12-14,Rejected\n";
    let render = |options: &[&str]| preview::render("people.csv", &understood(text, options), true);
    let undecided = render(&[]);
    for options in [
        "--rows 'D:In progress=leave-out', --rows 'D:In progress=file'",
        "--rows D:Rejected=leave-out, --rows D:Rejected=file",
    ] {
        assert!(undecided.contains(options), "{undecided}");
    }
    let decided = render(&[
        "--rows=D:In progress=file",
        "--rows=D:Rejected=leave-out",
        "--digits=customerId=5",
    ]);
    let samples = "as they will be submitted:\n    row 2: access, customerId \"00815\", received 2026-12-14\n";
    assert!(decided.ends_with(samples), "{decided}");
}

#[test]
fn an_oversized_file_is_reported_with_its_size() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(69 << 20).unwrap();
    let error = read(file.path()).unwrap_err().to_string();
    assert!(
        error.contains("(69 MiB) exceeds the limit of 64 MiB"),
        "{error}"
    );
}

#[test]
fn options_say_what_a_person_has_decided() {
    let all = [
        "--kind",
        "Suppression=deletion",
        "--kind",
        "access",
        "--digits",
        "customerId=8",
        "--column",
        "a=b=email",
    ];
    let settings = args(&all).unwrap().settings();
    assert_eq!(settings.kind, Some(PrivacyRequestKind::Access));
    assert_eq!(settings.kind_labels, [("Suppression".to_owned(), PrivacyRequestKind::Deletion)]);
    assert_eq!(
        settings.digits,
        [("customerId".to_owned(), DigitCount::Exactly(8))]
    );
    assert_eq!(settings.columns, [("a=b".to_owned(), "email".to_owned())]);
    for wrong in [
        ["--kind", "erase"],
        ["--digits", "customerId=0"],
        ["--column", "email"],
        ["--dates", "iso"],
    ] {
        assert!(args(&wrong).is_err(), "{wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_is_away_for_a_while_is_asked_again() {
    let table = understood(
        "customerId\n1\n2\n1\n",
        &["--kind", "deletion", "--received", "2026-12-01"],
    );
    let requests = table.requests();
    let terms = Terms {
        channel: "operator",
        laws: &[],
    };
    let asked = RefCell::new(Vec::<Value>::new());
    let answers = async |body: &Value| {
        asked
            .borrow_mut()
            .push(body["requests"][0]["idempotencyKey"].clone());
        let of = |status, retry_after, body| Answer {
            status,
            retry_after,
            body,
        };
        Ok(match asked.borrow().len() {
            1 => anyhow::bail!("the gateway doesn't answer"),
            2 => of(503, Some(7), json!({"detail": "the ledger is away"})),
            _ => of(
                200,
                None,
                json!({"results": [{"status": 201, "id": "id-1"}, {"status": 422, "problem": {"detail": "why"}}]}),
            ),
        })
    };
    let filed = filing::file(&requests, &terms, answers, &CancellationToken::new()).await;
    assert_eq!(filed.stopped, None);
    let outcomes = results::outcomes_by_row(&table, &filed.outcomes, "not sent");
    let said: Vec<[&str; 3]> = outcomes
        .values()
        .map(|o| [o.reference.as_str(), &o.result, &o.reason])
        .collect();
    assert_eq!(
        said,
        [
            ["id-1", "filed", ""],
            ["", "not filed", "why"],
            ["id-1", "same as row 2", ""]
        ]
    );
    let keys = asked.into_inner();
    assert!(
        keys.len() == 3 && keys.iter().all(|key| *key == keys[0]),
        "{keys:?}"
    );
    assert_eq!(
        json::document(
            "people.csv",
            &table,
            Some((&filed, Path::new("results.csv")))
        )["result"],
        json!({
            "submitted": 1, "awaitingApproval": 0, "alreadySubmitted": 0, "notSubmitted": 1, "resultsFile": "results.csv", "error": null,
        })
    );
    let (text, all) = preview::ended(&table, &filed, Path::new("results.csv"));
    assert_eq!(
        (text.trim(), all),
        (
            "1 submitted, 1 not submitted. See results.csv for the result of each row",
            false
        )
    );
}

#[tokio::test(start_paused = true)]
async fn a_refusal_ends_a_run_and_says_which_rows_are_left() {
    let table = understood(
        "customerId\n1\n",
        &["--kind", "deletion", "--received", "2026-12-01"],
    );
    let requests = table.requests();
    let terms = Terms {
        channel: "operator",
        laws: &[],
    };
    let refuse = async |_: &Value| {
        Ok::<_, anyhow::Error>(Answer {
            status: 403,
            retry_after: None,
            body: json!({"detail": "no right"}),
        })
    };
    let filed = filing::file(&requests, &terms, refuse, &CancellationToken::new()).await;
    assert_eq!(
        filed.stopped.as_deref(),
        Some("the gateway rejected the request (403): no right")
    );
    let outcomes = results::outcomes_by_row(&table, &filed.outcomes, "not sent");
    assert_eq!(outcomes[&2].reason, "not sent");
}

#[test]
fn results_never_go_over_another_file() {
    let folder = tempfile::tempdir().unwrap();
    let table = folder.path().join("people.csv");
    let place = results_file(&table, None).unwrap();
    assert!(place.ends_with("people.csv.results.csv"));
    write(&place, b"\xef\xbb\xbfa;reference;result;reason\n").unwrap();
    assert_eq!(results_file(&table, None).unwrap(), place);
    write(&place, b"a;b\n").unwrap();
    assert!(results_file(&table, None).is_err());
}

#[test]
fn the_json_preview_has_counts_and_options_but_no_identifiers() {
    let text = "Kundennr;E-Mail;Anfrage;Eingang\n4711;ada@example.com;Löschung;03/04/2026\n4712;bob;Auskunft;03/04/2026\n";
    let ambiguous = json::document("people.csv", &understood(text, &[]), None);
    assert_eq!(
        ambiguous["ambiguities"][0]["options"][0],
        json!({"flag": "--dates", "value": "day-first"})
    );
    let resolved = understood(text, &["--received", "2026-12-01", "--column", "D="]);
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
