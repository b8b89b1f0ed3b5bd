//! Tests imports from request trackers: statuses, headings, column suggestions, messages and
//! samples.

use domicile_rules::deadlines::rules::PrivacyRequestKind;

use super::{offered_choices, test_workflow};
use crate::grid::MAX_ROWS;
use crate::results::{RowOutcome, outcomes_by_row};
use crate::settings::{ImportSettings, WorkflowContext};
use crate::{ParsedSpreadsheet, SpreadsheetError, parse_spreadsheet};

const DELETION: (&str, &str) = ("kind", "deletion");
const RECEIVED: (&str, &str) = ("received", "2026-12-01");

fn try_parse(
    text: &str,
    identifier: &str,
    choices: &[(&str, &str)],
) -> Result<ParsedSpreadsheet, SpreadsheetError> {
    let workflow = WorkflowContext {
        identifiers: vec![identifier.to_owned()],
        requirements: Vec::new(),
        ..test_workflow()
    };
    let mut settings = ImportSettings::default();
    for (setting, value) in choices {
        settings.apply(setting, value).unwrap();
    }
    parse_spreadsheet(text.as_bytes(), &settings, &workflow)
}

fn parse(text: &str, choices: &[(&str, &str)]) -> ParsedSpreadsheet {
    try_parse(text, "email", choices).unwrap()
}

/// Asserts that there are no ambiguities, and returns the numbers of the rows to submit.
fn submitted_rows(table: &ParsedSpreadsheet) -> Vec<u32> {
    assert_eq!(table.ambiguities, []);
    table.requests().iter().map(|(row, _)| *row).collect()
}

/// Returns the keys of the row groups that need a decision.
fn undecided_groups(table: &ParsedSpreadsheet) -> Vec<&str> {
    let choices = table
        .ambiguities
        .iter()
        .flat_map(|ambiguity| &ambiguity.choices);
    choices
        .filter_map(|choice| choice.value.strip_suffix("=submit"))
        .collect()
}

const TRACKER: &str = "\
Email,Request Type,Date Received,Status
st1@example.com,Delete,2026-12-01,Completed
st2@example.com,Delete,2026-12-02,Rejected
st3@example.com,Delete,2026-12-13,Withdrawn
st4@example.com,Delete,2026-12-14,Awaiting verification
st5@example.com,Delete,2026-12-14,
st6@example.com,Delete,2026-12-14, REJECTED
";

#[test]
fn each_status_needs_a_decision() {
    assert_eq!(
        undecided_groups(&parse(TRACKER, &[])),
        [
            "D:Completed",
            "D:Rejected",
            "D:Withdrawn",
            "D:Awaiting verification",
            "D:(empty)"
        ]
    );
    let choices = [("rows", "D:(empty)=submit"), ("rows", "D:*=skip")];
    assert_eq!(submitted_rows(&parse(TRACKER, &choices)), [6]);
    let choices = [("rows", "D:*=submit"), ("rows", "d:rejected=skip")];
    assert_eq!(submitted_rows(&parse(TRACKER, &choices)), [2, 4, 5, 6]);
}

#[test]
fn wildcard_does_not_submit_misspelled_status() {
    let table = parse(
        TRACKER,
        &[("rows", "D:*=submit"), ("rows", "D:Rejcted=skip")],
    );
    assert!(
        table.ambiguities[0]
            .message
            .contains("rows marked \"Rejcted\" in column D, but there are no such rows")
    );
}

#[test]
fn uniform_status_needs_a_decision_unless_open() {
    let table = |status: &str| {
        parse(
            &format!("Email,Stage\na@b.example,{status}\n"),
            &[DELETION, RECEIVED],
        )
    };
    assert_eq!(undecided_groups(&table("Rejected")), ["B:Rejected"]);
    assert_eq!(undecided_groups(&table("✗")), ["B:✗"]);
    assert_eq!(submitted_rows(&table("Open")), [2]);
}

const NOTES: &str = "\
Email,Request,Notes,Handled by
a@b.example,Delete,,Al
b@b.example,Delete,changed her mind - do not action,Bo
c@b.example,Delete,ID check failed,Al
d@b.example,Delete,cancelled,Al
e@b.example,Delete,litigation pending - keep,Al
f@b.example,Access,by phone,Al
";

#[test]
fn every_note_is_shown_and_needs_a_decision() {
    let read = |answers: &[(&str, &str)]| parse(NOTES, &[&[RECEIVED], answers].concat());
    let table = read(&[]);
    assert_eq!(undecided_groups(&table), ["C:*", "D:*"]);
    assert_eq!(
        table.ambiguities[0].values,
        [
            "row 3: \"changed her mind - do not action\"",
            "row 4: \"ID check failed\"",
            "row 5: \"cancelled\"",
            "row 6: \"litigation pending - keep\"",
            "row 7: \"by phone\""
        ]
    );
    let staff = ("rows", "D:*=submit");
    // An answer for one note does not decide the others.
    let table = read(&[staff, ("rows", "C:cancelled=skip")]);
    assert_eq!(undecided_groups(&table), ["C:*"]);
    assert_eq!(table.ambiguities[0].values.len(), 4);
    let skip = ("rows", "C:*=skip");
    assert_eq!(submitted_rows(&read(&[staff, skip])), [2]);
    let table = read(&[staff, skip, ("rows", "C:By phone=submit")]);
    assert_eq!(submitted_rows(&table), [7, 2]);
    assert_eq!(submitted_rows(&read(&[staff, ("column", "C=")])).len(), 6);
    // No other answer submits the rows that a partial or misspelled value was meant to skip.
    for rest in [("column", "C="), ("rows", "C:*=submit")] {
        let table = read(&[staff, rest, ("rows", "C:litigation=skip")]);
        assert_eq!(table.ambiguities.len(), 1);
    }
}

#[test]
fn large_column_is_one_question_that_shows_its_outlier() {
    let mut values: Vec<String> = (0..500).map(|n| format!("T-{n}")).collect();
    values[321] += " but wait for legal";
    let table = parse_with_column("Ticket", &values.join("|"));
    assert_eq!(undecided_groups(&table), ["B:*"]);
    let shown = &table.ambiguities[0].values;
    assert_eq!(
        shown[4..],
        [
            "row 323: \"T-321 but wait for legal\"",
            "other values, see the file: 495"
        ]
    );
}

#[test]
fn message_needs_a_decision_only_for_a_deletion() {
    let text =
        "Email,Request,Message\na@b.example,Delete,only my photos\nb@b.example,Correction,Lind\n";
    assert_eq!(undecided_groups(&parse(text, &[RECEIVED])), ["C:*"]);
    let table = parse(text, &[RECEIVED, ("rows", "C:*=skip")]);
    assert_eq!(submitted_rows(&table), [3]);
}

#[test]
fn remark_next_to_a_date_needs_a_decision() {
    for date in [
        "2026-12-01 wait",
        "01.12.2026 (wait)",
        "2026-12-01 10:00 wait",
        "1 Dec 2026 wait",
    ] {
        let table = parse(
            &format!("Email,Received\na@b.example,{date}\n"),
            &[DELETION],
        );
        assert_eq!(undecided_groups(&table), ["B:*"], "{date}");
    }
}

#[test]
fn row_with_status_values_is_not_mistaken_for_header() {
    let text = "Email,Identity,Step\na@b.example,,\nb@b.example,Verified,Rejected\nc@b.example,,\n";
    assert_eq!(
        undecided_groups(&parse(text, &[DELETION, RECEIVED])),
        ["B:*", "C:*"]
    );
    let headerless = "a@b.example,\nb@b.example,Rejected\nc@b.example,\n";
    let choices = [
        DELETION,
        RECEIVED,
        ("column", "A=email"),
        ("rows", "B:rejected=skip"),
    ];
    assert_eq!(submitted_rows(&parse(headerless, &choices)), [1, 3]);
}

#[test]
fn remark_next_to_an_identifier_needs_a_decision() {
    for (identifier, plain, remark) in [
        (
            "email",
            "hidden@b.example",
            "Ada <a@b.example> (ask Bo first)",
        ),
        ("customerId", "4711", "4712 (ask Bo first)"),
    ] {
        let text = format!("{identifier},Request\n{plain},Delete\n{remark},Delete\n");
        let read = |choices: &[(&str, &str)]| try_parse(&text, identifier, choices).unwrap();
        assert_eq!(undecided_groups(&read(&[RECEIVED])), ["A:*"]);
        assert_eq!(
            submitted_rows(&read(&[RECEIVED, ("rows", "A:*=skip")])),
            [2]
        );
    }
}

#[test]
fn asterisk_status_is_not_a_wildcard() {
    let text = "Email,Status\na@b.example,*\nb@b.example,Rejected\n";
    assert_eq!(
        undecided_groups(&parse(text, &[DELETION, RECEIVED])),
        ["B:(asterisk)", "B:Rejected"]
    );
}

#[test]
fn rows_below_a_heading_need_a_decision() {
    let text = "Email,Received\ntt1@example.com,2026-12-14\n\nDO NOT DELETE - legal hold\ntt3@example.com,2026-12-14\n";
    assert_eq!(undecided_groups(&parse(text, &[DELETION])), ["below:4"]);
    let table = parse(text, &[DELETION, ("rows", "below:4=skip")]);
    assert_eq!(submitted_rows(&table), [2]);
    assert_eq!(table.summary().invalid_count(), 0);
    assert_eq!(
        submitted_rows(&parse(text, &[DELETION, ("rows", "below:4=submit")])),
        [2, 5]
    );
}

#[test]
fn rows_below_a_heading_of_several_cells_need_a_decision() {
    for (identifier, first_id, second_id) in [
        ("email", "a@b.example", "b@b.example"),
        ("customerId", "4711", "4712"),
    ] {
        for heading in ["Completed,November", "Completed,November,12"] {
            let text = format!(
                "{identifier},Received,Notes\n{first_id},2026-12-14\n{heading}\n{second_id},2026-12-14\n"
            );
            let read = |choices: &[(&str, &str)]| try_parse(&text, identifier, choices).unwrap();
            assert_eq!(undecided_groups(&read(&[DELETION])), ["below:3"], "{text}");
            let table = read(&[DELETION, ("rows", "below:3=skip")]);
            assert_eq!(submitted_rows(&table), [2]);
            // The row may also be an incomplete request.
            assert_eq!(table.summary().invalid_count(), 1);
        }
    }
}

#[test]
fn incomplete_request_does_not_end_a_section() {
    let text = "Email,First,Last\na@b.example,Ada,Lovelace\nLegal hold\n,Grace,Hopper\nb@b.example,Alan,Turing\n";
    let choices = [
        DELETION,
        RECEIVED,
        ("rows", "below:3=skip"),
        ("rows", "below:*=submit"),
        ("column", "First="),
        ("column", "Last="),
    ];
    assert_eq!(submitted_rows(&parse(text, &choices)), [2]);
}

#[test]
fn heading_is_not_mistaken_for_customer_number() {
    let text = "Customer ID\n4711\nDE 123 456\nKeep these accounts\n4712\n\nLater\n4713\n";
    let read = |choices: &[(&str, &str)]| try_parse(text, "customerId", choices).unwrap();
    assert_eq!(
        undecided_groups(&read(&[DELETION, RECEIVED])),
        ["below:4", "below:7"]
    );
    assert_eq!(
        submitted_rows(&read(&[DELETION, RECEIVED, ("rows", "below:*=submit")])),
        [2, 3, 5, 8]
    );
    let names = try_parse(
        "Name\nAda Lovelace\nGrace Hopper\n",
        "name",
        &[DELETION, RECEIVED],
    );
    assert_eq!(submitted_rows(&names.unwrap()), [2, 3]);
}

#[test]
fn never_uses_or_suggests_agent_email_address() {
    let table = |header: &str| {
        parse(
            &format!("{header}\nagent@example.com,ag1@example.com\n"),
            &[DELETION, RECEIVED],
        )
    };
    let recognized = table("Agent email,Consumer email");
    assert_eq!(undecided_groups(&recognized), ["A:*"]);
    assert_eq!(
        recognized.samples()[0].text,
        "deletion, email \"ag1@example.com\", received 2026-12-01"
    );
    assert_eq!(
        offered_choices(&table("Agent email,On behalf of")),
        ["column B=email"]
    );
    for header in ["From,On behalf of", "Email,Consumer email"] {
        assert_eq!(
            offered_choices(&table(header)),
            ["column A=email, column B=email"]
        );
    }
}

#[test]
fn row_and_ticket_numbers_are_not_suggested_as_customer_numbers() {
    let text = "No.,Ticket,Member,Opened\n1,901,4711,2026-12-01\n2,902,4712,2026-12-02\n";
    let table = try_parse(text, "customerId", &[DELETION, RECEIVED]).unwrap();
    assert_eq!(offered_choices(&table), ["column C=customerId"]);
}

#[test]
fn suggests_date_column_but_not_current_date() {
    let text = "Email,Request Type,Date Created,Due Date,Zip\not1@example.com,Data Deletion,12/14/2026 03:04 PM,12/20/2026,60601\n";
    assert_eq!(
        offered_choices(&parse(text, &[])),
        ["column C=received, received YYYY-MM-DD"]
    );
    let table = parse(
        text,
        &[("column", "C=received"), ("column", "D="), ("column", "E=")],
    );
    assert_eq!(submitted_rows(&table), [2]);
    assert!(table.samples()[0].text.ends_with("received 2026-12-14"));
}

#[test]
fn suggests_request_type_column_instead_of_single_type() {
    let text = "Email,Nature\na@b.example,Deletion\nb@b.example,Access\n";
    assert_eq!(
        offered_choices(&parse(text, &[RECEIVED])),
        ["column B=kind"]
    );
}

#[test]
fn each_unknown_label_is_a_question() {
    let labels = [
        "Cancel deletion",
        "Delete credit card",
        "Delete phone number",
        "Stop deletion",
    ];
    let mut text = "Email,Request\na@b.example,Delete\n".to_owned();
    text.extend(
        labels
            .iter()
            .zip(1..)
            .map(|(label, n)| format!("{n}@b.example,{label}\n")),
    );
    // A deletion for all rows does not answer them.
    for choices in [&[RECEIVED][..], &[RECEIVED, DELETION]] {
        let table = parse(&text, choices);
        let asked = table
            .ambiguities
            .iter()
            .map(|question| &*question.choices[0].value);
        assert_eq!(
            asked.collect::<Vec<_>>(),
            labels.map(|label| format!("{label}=access"))
        );
        assert_eq!(table.requests().len(), 1);
    }
    let answers = [
        RECEIVED,
        ("kind", "Cancel deletion=skip"),
        ("kind", "Stop deletion=skip"),
        ("kind", "Delete credit card=correction"),
        ("kind", "Delete phone number=correction"),
    ];
    let table = parse(&text, &answers);
    assert_eq!(submitted_rows(&table), [2, 4, 5]);
    let summary = table.summary();
    assert_eq!(
        (
            summary.requests_by_type["deletion"],
            summary.skipped,
            summary.invalid_count()
        ),
        (1, 2, 0)
    );
}

#[test]
fn free_text_is_neither_submitted_nor_quoted() {
    let text = format!(
        "Email,Request\na@b.example,Delete a@b.example\nb@b.example,Delete {}\n",
        "it ".repeat(30)
    );
    let table = parse(&text, &[RECEIVED]);
    assert_eq!(
        (submitted_rows(&table), table.summary().invalid_count()),
        (vec![], 2)
    );
}

#[test]
fn deletion_for_all_rows_does_not_override_the_request_type_column() {
    let kinds = |choices: &[(&str, &str)]| -> Vec<String> {
        let table = parse("Email,Request\na@b.example,Access\nb@b.example,\n", choices);
        let requests = table.requests().into_iter();
        requests
            .map(|(_, request)| request.kind.to_string())
            .collect()
    };
    assert_eq!(kinds(&[RECEIVED, DELETION]), ["access", "deletion"]);
    assert_eq!(
        kinds(&[RECEIVED, DELETION, ("column", "B=")]),
        ["deletion"; 2]
    );
    assert_eq!(
        kinds(&[RECEIVED, ("kind", "correction")]),
        ["correction"; 2]
    );
}

#[test]
fn flag_columns_need_a_decision_before_all_rows_are_deleted() {
    let text = "Customer No.,E-Mail,Delete?,Copy?\n31,u31@mail.example,no,yes\n32,u32@mail.example,yes,no\n";
    let read = |text: &str, answers: &[(&str, &str)]| {
        try_parse(
            text,
            "customerId",
            &[&[DELETION, RECEIVED, ("column", "B=")], answers].concat(),
        )
        .unwrap()
    };
    let (one_row, _) = text.split_once("32,").unwrap();
    for text in [one_row, text] {
        assert_eq!(
            offered_choices(&read(text, &[])),
            ["column C=status, column C=", "column D=status, column D="]
        );
    }
    let mut answers = vec![("column", "C=status"), ("column", "Copy?=")];
    assert_eq!(undecided_groups(&read(text, &answers)), ["C:no", "C:yes"]);
    answers.extend([("rows", "C:no=skip"), ("rows", "C:yes=submit")]);
    assert_eq!(submitted_rows(&read(text, &answers)), [3]);
}

/// Parses a list of deletions with a second column. `values` are separated by `|`.
fn parse_with_column(name: &str, values: &str) -> ParsedSpreadsheet {
    let rows = values.split('|').enumerate();
    let rows: Vec<String> = rows
        .map(|(n, value)| format!("u{n}@b.example,{value}"))
        .collect();
    parse(
        &format!("Email,{name}\n{}\n", rows.join("\n")),
        &[DELETION, RECEIVED],
    )
}

#[test]
fn column_whose_empty_cells_may_mean_no_is_offered_as_a_status() {
    for (name, values) in [
        ("Extra", "1|0"),
        ("Extra", "✓|"),
        ("", "|x"),
        ("Törlés?", "igen|"),
        ("Löschen", "später"),
    ] {
        assert_eq!(
            offered_choices(&parse_with_column(name, values)),
            ["column B=status, column B="],
            "{name}: {values}"
        );
    }
    assert_eq!(
        offered_choices(&parse_with_column("Delete?", "|")),
        ["column B="]
    );
}

#[test]
fn unused_column_needs_a_decision_unless_it_is_empty() {
    for (name, values) in [
        ("Extra", "No"),
        ("Extra", "keep|purge|purge"),
        ("Name", "Ada|Bob (deceased)"),
        ("Date withdrawn", "2026-12-05|"),
        ("", "|see mail from legal"),
    ] {
        let table = parse_with_column(name, values);
        assert_eq!(undecided_groups(&table), ["B:*"], "{name}: {values}");
    }
    assert_eq!(parse_with_column("Notes", "||").ambiguities, []);
}

#[test]
fn message_is_submitted_and_survives_deduplication() {
    let row = "cm1@example.com,correction,2026-12-14";
    let message = |table: &ParsedSpreadsheet| {
        assert_eq!(submitted_rows(table), [2]);
        table.requests()[0]
            .1
            .to_gateway_body("operator", &[], test_workflow().now)["message"]
            .clone()
    };
    let text = format!("Email,Request,Received,Message\n{row},My surname is Lind not Lund\n");
    assert_eq!(message(&parse(&text, &[])), "My surname is Lind not Lund");
    let renamed = text.replace("Message", "Text") + &format!("{row},I have moved\n");
    let table = parse(&renamed, &[("column", "D=message")]);
    assert_eq!(
        message(&table),
        "My surname is Lind not Lund\n\nI have moved"
    );
    // Rows that an earlier release submitted without their message are not submitted again.
    assert_eq!(
        table.requests()[0].1.idempotency_key(),
        parse(&renamed, &[]).requests()[0].1.idempotency_key()
    );

    let long = parse(&format!("{text}{row},{}\n", "x".repeat(4001)), &[]);
    assert!(
        long.summary().invalid[0]
            .reason
            .contains("exceeds 4000 characters")
    );
}

#[test]
fn row_with_two_request_types_yields_two_requests() {
    let table = parse(
        "Email,Request\na@b.example,Access; Deletion\na@b.example,SAR\n",
        &[RECEIVED],
    );
    assert_eq!((submitted_rows(&table), table.row_count()), (vec![2, 2], 2));
    let submitted_as = |reference: &str| RowOutcome {
        reference: reference.to_owned(),
        result: "filed".to_owned(),
        reason: String::new(),
    };
    let sent = [
        ((2, PrivacyRequestKind::Deletion), submitted_as("id-1")),
        ((2, PrivacyRequestKind::Access), submitted_as("id-2")),
    ];
    let outcomes = outcomes_by_row(&table, &sent.into(), "");
    assert_eq!(outcomes[&2], submitted_as("id-1; id-2"));
    assert_eq!(
        [&outcomes[&3].reference, &outcomes[&3].result],
        ["id-2", "same as row 2"]
    );
}

#[test]
fn samples_include_a_value_that_differs_from_the_first_rows() {
    let text = "Customer ID\nC-11\nC-12\nC-13\nC-14\nC-15\nC-16\n17\n";
    let table = try_parse(text, "customerId", &[DELETION, RECEIVED]).unwrap();
    let rows: Vec<u32> = table.samples().iter().map(|sample| sample.row).collect();
    assert_eq!(rows, [2, 3, 4, 5, 8]);
}

#[test]
fn row_limit_excludes_header() {
    // Rows without an identifier are the cheapest to read.
    let table = |rows: usize| {
        try_parse(
            &format!("Title\nEmail\n{}", "-\n".repeat(rows)),
            "email",
            &[DELETION, RECEIVED],
        )
    };
    assert_eq!(table(MAX_ROWS).unwrap().row_count(), MAX_ROWS);
    assert!(
        table(MAX_ROWS + 1)
            .err()
            .unwrap()
            .to_string()
            .contains("exceeds the limit of 100000 rows")
    );
}
