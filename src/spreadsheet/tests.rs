//! Tests that parse complete, realistic spreadsheets.

mod formatting;
mod purposes;
mod trackers;
mod workbooks;

use domicile_api::rights_targets::{IdentifierRequirements, System};
use domicile_api::rights_workflow::Regime;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_rules::deadlines::rules::PrivacyRequestKind;
use jiff::civil::date;

use crate::dates::ReceiptTime;
use crate::requests::ImportedRequest;
use crate::rows::RowDisposition;
use crate::settings::{
    DateOrder, DigitCount, ImportSettings, LabelSetting, RowAction, WorkflowContext,
};
use crate::{ParsedSpreadsheet, parse_spreadsheet, results};

fn test_workflow() -> WorkflowContext {
    WorkflowContext {
        identifiers: vec!["customerId".to_owned(), "email".to_owned()],
        scheme: IdentifierScheme::default(),
        regimes: vec![Regime::UsCaCcpa, Regime::EuGdpr],
        requirements: vec![(
            "accounts".to_owned(),
            IdentifierRequirements::all_of(["customerId".to_owned()]),
        )],
        max_age_days: 90,
        now: "2026-12-24T10:00:00Z".parse().unwrap(),
    }
}

fn parse_with(bytes: impl AsRef<[u8]>, settings: &ImportSettings) -> ParsedSpreadsheet {
    parse_spreadsheet(bytes.as_ref(), settings, &test_workflow()).unwrap_or_else(|e| panic!("{e}"))
}

fn parse(bytes: impl AsRef<[u8]>) -> ParsedSpreadsheet {
    parse_with(bytes, &ImportSettings::default())
}

/// Returns the number of each row, with its request or the reason why it is not submitted.
fn row_summaries(spreadsheet: &ParsedSpreadsheet) -> Vec<(u32, String)> {
    let summarize = |disposition: &RowDisposition| match disposition {
        RowDisposition::Submit(request) => format_request(request),
        RowDisposition::Duplicate(row, _) => format!("same as {row}"),
        RowDisposition::Invalid(column, reason) => format!("{column:?}: {reason}"),
        RowDisposition::Skipped(reason) => (*reason).to_owned(),
    };
    spreadsheet
        .rows
        .iter()
        .map(|(row, disposition)| (*row, summarize(disposition)))
        .collect()
}

fn format_request(request: &ImportedRequest) -> String {
    let identifiers = request
        .identifiers
        .iter()
        .flat_map(|(name, values)| values.iter().map(move |v| format!(" {name}={v}")));
    let ReceiptTime::Date(day) = request.received else {
        panic!("expected a date without a time")
    };
    format!("{} {day}{}", request.kind, identifiers.collect::<String>())
}

#[test]
fn accepts_either_alternative_identifier() {
    let system = serde_json::json!({"type": "PostgreSQL", "erase": [
        {"table": "customer", "where": {"id": "customerId"}},
        {"table": "customer", "where": {"email": "email"}},
    ]});
    let system: System<()> = serde_json::from_value(system).unwrap();
    let workflow = WorkflowContext {
        requirements: vec![("accounts".to_owned(), system.requirements())],
        ..test_workflow()
    };
    let submitted = |text: &str| {
        let spreadsheet =
            parse_spreadsheet(text.as_bytes(), &ImportSettings::default(), &workflow).unwrap();
        assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
        Vec::from_iter(
            row_summaries(&spreadsheet)
                .into_iter()
                .map(|(_, request)| request),
        )
    };
    assert_eq!(
        submitted("email,kind,received\na@example.com,deletion,2026-12-20\n"),
        ["deletion 2026-12-20 email=a@example.com"]
    );
    assert_eq!(
        submitted(
            "customerId,email,kind,received\nc-1,,deletion,2026-12-20\n,b@example.com,deletion,2026-12-20\n"
        ),
        [
            "deletion 2026-12-20 customerId=c-1",
            "deletion 2026-12-20 email=b@example.com"
        ]
    );
}

/// Returns the choices that each ambiguity offers, as text.
fn offered_choices(spreadsheet: &ParsedSpreadsheet) -> Vec<String> {
    let choices = spreadsheet.ambiguities.iter().map(|d| {
        let formatted: Vec<String> = d
            .choices
            .iter()
            .map(|c| format!("{} {}", c.setting, c.value))
            .collect();
        formatted.join(", ")
    });
    choices.collect()
}

const SIMPLE_CSV: &str = "\
customerId,email,request,received
4711,ada@example.com,deletion,2026-12-03
4712,bob@example.org,access,2026-12-14
";

fn expected_rows(rows: [u32; 2]) -> Vec<(u32, String)> {
    let texts = [
        "deletion 2026-12-03 customerId=4711 email=ada@example.com",
        "access 2026-12-14 customerId=4712 email=bob@example.org",
    ];
    rows.into_iter().zip(texts.map(str::to_owned)).collect()
}

#[test]
fn parses_simple_csv_without_ambiguities() {
    let spreadsheet = parse(SIMPLE_CSV);
    assert_eq!(row_summaries(&spreadsheet), expected_rows([2, 3]));
    assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
}

#[test]
fn handles_titles_repeated_headers_duplicates_and_totals() {
    let text = "\
Löschliste Dezember;;;;;
Exportiert am 24.12.2026;;;;;

;Kunden-Nr.;E-Mail-Adresse;Bemerkung;Art der Anfrage;Eingang
;4711;ada@example.com;\"ruft\nan\";Löschung;03.12.2026
;;;;;
;Kunden-Nr.;E-Mail-Adresse;Bemerkung;Art der Anfrage;Eingang
;4712;bob@example.org ;;Auskunft;14.12.2026
;4711;ada@example.com;nochmal;löschen;03.12.26
Summe;2;;;;
";
    let spreadsheet = parse(text);
    let mut rows = expected_rows([5, 8]);
    rows.insert(1, (7, "repeated header row".to_owned()));
    let actual = row_summaries(&spreadsheet);
    assert_eq!(actual[..3], rows);
    assert_eq!(actual[3], (9, "same as 5".to_owned()));
    assert!(
        actual[4].1.contains("the request type is missing"),
        "{actual:?}"
    );
    assert_eq!(
        offered_choices(&spreadsheet),
        ["rows D:*=skip, rows D:*=submit"]
    );
}

#[test]
fn reports_ambiguities_instead_of_guessing() {
    let row = "4711,ada@example.com,deletion,03/04/2026\n";
    for (text, expected) in [
        // The date is ambiguous, and no other date in the column resolves it.
        (
            format!("customerId,email,request,received\n{row}"),
            "dates day-first, dates month-first",
        ),
        // Two columns match the same identifier.
        (
            format!("customerId,E-Mail,E-Mail,request\n{row}"),
            "column B=email, column C=email",
        ),
        (
            "customerId,request,received\n1,x,2026-12-01\n".to_owned(),
            "kind x=access, kind x=correction, kind x=opt-out, kind x=deletion, kind x=skip",
        ),
        (
            "customerId,received\n1,2026-12-01\n".to_owned(),
            "kind deletion, kind access, kind correction, kind opt-out",
        ),
        (
            "customerId,request\n1,deletion\n".to_owned(),
            "received YYYY-MM-DD",
        ),
        (
            "email,request,received\na@b.example,deletion,2026-12-01\n".to_owned(),
            "",
        ),
        (
            "who,request,received\na@b.example,deletion,2026-12-01\n".to_owned(),
            "column A=email",
        ),
        ("a@b.example\nb@b.example\n".to_owned(), "column A=email"),
        (
            "customerId,request,received\n00815,deletion,2026-12-01\n4711,deletion,2026-12-01\n"
                .to_owned(),
            "digits customerId=5, digits customerId=any",
        ),
    ] {
        let actual = offered_choices(&parse(&text));
        assert!(actual.iter().any(|d| d == expected), "{text}: {actual:?}");
    }
    let latin = b"customerId,request,received\nM\xfcller,deletion,2026-12-01\n";
    assert_eq!(offered_choices(&parse(latin)), ["encoding windows-1252"]);
}

#[test]
fn settings_resolve_ambiguities() {
    let text = "who;wann;was\n815;03/04/2026;weg damit\n4711;03/04/2026;weg damit\n";
    let settings = ImportSettings {
        columns: [("who", "customerId"), ("B", "received"), ("was", "kind")]
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
            .to_vec(),
        kind_labels: vec![LabelSetting {
            label: "Weg damit".to_owned(),
            kind: Some(PrivacyRequestKind::Deletion),
        }],
        date_order: Some(DateOrder::DayFirst),
        digits: vec![("customerId".to_owned(), DigitCount::Exactly(5))],
        ..ImportSettings::default()
    };
    let workflow = WorkflowContext {
        now: "2026-04-05T00:00:00Z".parse().unwrap(),
        ..test_workflow()
    };
    let spreadsheet =
        parse_spreadsheet(text.as_bytes(), &settings, &workflow).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
    assert_eq!(
        row_summaries(&spreadsheet),
        [
            (2, "deletion 2026-04-03 customerId=00815".to_owned()),
            (3, "deletion 2026-04-03 customerId=04711".to_owned())
        ]
    );
    let invalid_settings = ImportSettings {
        columns: vec![("whom".to_owned(), "email".to_owned())],
        ..ImportSettings::default()
    };
    let error = parse_spreadsheet(text.as_bytes(), &invalid_settings, &workflow)
        .err()
        .unwrap()
        .to_string();
    assert!(
        error.contains("column \"whom\" was not found; available columns: A (who)"),
        "{error}"
    );
}

#[test]
fn invalid_rows_report_errors_without_blocking_other_rows() {
    let text = "\
customerId,email,request,received
1.23E+15,a@b.example,deletion,2026-12-01
4711,nobody,deletion,2026-12-01
4711,,deletion,2026-12-41
4711,,deletion,2027-12-01
4711,,deletion,2026-01-01
,a@b.example,deletion,2026-12-01
,a@b.example,opt-out,2026-12-01
4711,,deletion,2026-12-01
";
    let spreadsheet = parse(text);
    assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
    let actual = row_summaries(&spreadsheet);
    for (row, expected) in [
        "first digits",
        "not a valid email address",
        "the date is not valid",
        "in the future",
        "more than 90 days ago",
        "customerId is missing",
        "opt-out 2026",
        "deletion 2026",
    ]
    .iter()
    .enumerate()
    {
        assert!(actual[row].1.contains(expected), "{:?}", actual[row]);
    }
    assert!(
        !actual
            .iter()
            .take(6)
            .any(|(_, summary)| summary.contains("4711") || summary.contains("a@b"))
    );
}

#[test]
fn idempotency_key_is_independent_of_layout_and_language() {
    let keys = |text: &str| -> Vec<String> {
        let rows = parse(text).rows.into_iter();
        rows.filter_map(|(_, disposition)| match disposition {
            RowDisposition::Submit(request) => Some(request.idempotency_key()),
            _ => None,
        })
        .collect()
    };
    let original = keys(SIMPLE_CSV);
    let reordered = keys(
        "E-Mail;Kundennummer;Anliegen;Eingang\nbob@example.org;4712;Auskunft;14.12.2026\nada@example.com;4711;Löschung;3.12.2026\n",
    );
    assert_eq!(original, [reordered[1].clone(), reordered[0].clone()]);
    // The same request on another day is a new request.
    let later = keys(&SIMPLE_CSV.replace("12-03", "12-04"));
    assert_ne!(original[0], later[0]);
    assert_eq!(original[1], later[1]);
}

#[test]
fn access_requests_are_submitted_before_deletions() {
    let spreadsheet =
        parse("customerId,Request,Received\n1,Deletion; Access,2026-12-03\n2,Access,2026-12-03\n");
    let requests = spreadsheet.requests().into_iter();
    let order: Vec<_> = requests
        .map(|(row, request)| format!("{row} {}", request.kind))
        .collect();
    assert_eq!(order, ["2 access", "3 access", "2 deletion"]);
}

#[test]
fn rows_that_differ_only_in_the_spelling_of_an_address_are_one_request() {
    let text = "customerId,email,request,received\n\
        a1,Ana@Mail.example,deletion,2026-12-03\na1,ana@mail.example,deletion,2026-12-03\nA1,ana@mail.example,deletion,2026-12-03\n";
    let spreadsheet = parse(text);
    assert_eq!(row_summaries(&spreadsheet)[1], (3, "same as 2".to_owned()));
    let requests = spreadsheet.requests();
    assert_eq!(requests.len(), 2, "other identifiers may be case-sensitive");
    // The key of earlier releases, so that an interrupted import resumes after an upgrade.
    assert_eq!(
        requests[0].1.idempotency_key(),
        "table-718ed6475f5560a3f9d13f5a82cc12768b5efe7fef5cca0d3ec12dbcf31f4437"
    );

    let system = serde_json::json!({"type": "PostgreSQL", "erase": [
        {"table": "customer", "where": {"email": "email"}, "compare": [{"column": "email", "like": "Exact"}]},
    ]});
    let workflow = WorkflowContext {
        scheme: IdentifierScheme::from_rules(None, [&serde_json::from_value(system).unwrap()]),
        ..test_workflow()
    };
    let exact = parse_spreadsheet(text.as_bytes(), &ImportSettings::default(), &workflow).unwrap();
    assert_eq!(exact.requests().len(), 3);
}

#[test]
fn receipt_timestamp_falls_on_same_date_under_every_law() {
    let spreadsheet = parse(SIMPLE_CSV);
    let RowDisposition::Submit(request) = &spreadsheet.rows[0].1 else {
        panic!("expected a request")
    };
    let workflow = test_workflow();
    let body = request.to_gateway_body("operator", &workflow.regimes, workflow.now);
    // The end of the day in the French Antilles (the GDPR's time zone here), which is earlier than
    // in California.
    assert_eq!(body["receivedAt"], "2026-12-04T03:59:59Z");
    assert_eq!(
        body["identifiers"]["customerId"],
        serde_json::json!(["4711"])
    );
    assert_eq!(body.get("regimes"), None);
    let early = "2026-12-03T09:00:00Z".parse().unwrap();
    assert_eq!(
        request.to_gateway_body("operator", &workflow.regimes, early)["receivedAt"],
        "2026-12-03T09:00:00Z"
    );
}

#[test]
fn results_file_appends_three_columns() {
    let text = "Liste;;\n\ncustomerId;Notiz;Eingang\n4711;=1+1;03.12.2026\n4712;\"a;\"\"b\"\"\";04.12.2026\n";
    let settings = ImportSettings {
        kind: Some(PrivacyRequestKind::Deletion),
        ..ImportSettings::default()
    };
    let spreadsheet = parse_with(text, &settings);
    let outcome = results::RowOutcome {
        reference: "id-1".to_owned(),
        result: "filed".to_owned(),
        reason: String::new(),
    };
    let outcomes = [(4, outcome)].into();
    let written =
        results::write_results(&spreadsheet.grid, spreadsheet.header, ';', &outcomes).unwrap();
    let expected = "\u{feff}Liste;;;;;\n;;;;;\ncustomerId;Notiz;Eingang;reference;result;reason\n\
        4711;'=1+1;03.12.2026;id-1;filed;\n4712;\"a;\"\"b\"\"\";04.12.2026;;;\n";
    assert_eq!(String::from_utf8(written.clone()).unwrap(), expected);
    // The results file can be imported again without gaining more columns.
    let reimported = parse_with(&written, &settings);
    assert_eq!(row_summaries(&reimported), row_summaries(&spreadsheet));
    assert_eq!(
        results::write_results(&reimported.grid, reimported.header, ';', &outcomes).unwrap(),
        written
    );
}

#[test]
fn hidden_rows_need_a_decision() {
    let hidden = workbooks::xlsx(&workbooks::SheetXml {
        rows: "<row r=\"1\"><c r=\"A1\" t=\"inlineStr\"><is><t>customerId</t></is></c></row><row r=\"2\"><c r=\"A2\"><v>4711</v></c></row>\
            <row r=\"3\" hidden=\"1\"><c r=\"A3\"><v>4712</v></c></row>".to_owned(),
        ..workbooks::SheetXml::default()
    });
    let mut settings = ImportSettings {
        kind: Some(PrivacyRequestKind::Deletion),
        received: Some(date(2026, 12, 1)),
        ..ImportSettings::default()
    };
    assert_eq!(
        offered_choices(&parse_with(&hidden, &settings)),
        ["hidden-rows submit, hidden-rows skip"]
    );
    settings.hidden_rows = Some(RowAction::Skip);
    let spreadsheet = parse_with(&hidden, &settings);
    assert_eq!(offered_choices(&spreadsheet), Vec::<String>::new());
    assert_eq!(row_summaries(&spreadsheet)[1], (3, "hidden".to_owned()));
}
