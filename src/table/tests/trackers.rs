//! Tests imports from request trackers: statuses, headings, column suggestions, messages and
//! samples.

use domicile_rules::deadlines::rules::PrivacyRequestKind;

use super::{doubts, facts};
use crate::grid::ROWS_MAX;
use crate::results::{Outcome, of_all_rows};
use crate::settings::{Facts, Settings};
use crate::{NoTable, Understood, understand};

const DELETION: (&str, &str) = ("kind", "deletion");
const RECEIVED: (&str, &str) = ("received", "2026-12-01");

fn try_read(text: &str, identifier: &str, choices: &[(&str, &str)]) -> Result<Understood, NoTable> {
    let facts = Facts {
        identifiers: vec![identifier.to_owned()],
        needs: Vec::new(),
        ..facts()
    };
    let mut settings = Settings::default();
    for (setting, value) in choices {
        settings.choose(setting, value).unwrap();
    }
    understand(text.as_bytes(), &settings, &facts)
}

fn read(text: &str, choices: &[(&str, &str)]) -> Understood {
    try_read(text, "email", choices).unwrap()
}

/// Asserts that there are no ambiguities, and returns the numbers of the rows to submit.
fn submitted(table: &Understood) -> Vec<u32> {
    assert_eq!(table.doubts, []);
    table.requests().iter().map(|(row, _)| *row).collect()
}

/// Returns the keys of the row groups that need a decision.
fn undecided(table: &Understood) -> Vec<&str> {
    let choices = table.doubts.iter().flat_map(|doubt| &doubt.settled_by);
    choices
        .filter_map(|choice| choice.value.strip_suffix("=file"))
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
        undecided(&read(TRACKER, &[])),
        [
            "D:Completed",
            "D:Rejected",
            "D:Withdrawn",
            "D:Awaiting verification",
            "D:(empty)"
        ]
    );
    let choices = [("rows", "D:(empty)=file"), ("rows", "D:*=leave-out")];
    assert_eq!(submitted(&read(TRACKER, &choices)), [6]);
    let choices = [("rows", "D:*=file"), ("rows", "d:rejected=leave-out")];
    assert_eq!(submitted(&read(TRACKER, &choices)), [2, 4, 5, 6]);
}

#[test]
fn a_misspelled_status_is_not_submitted_by_the_wildcard() {
    let table = read(
        TRACKER,
        &[("rows", "D:*=file"), ("rows", "D:Rejcted=leave-out")],
    );
    assert!(
        table.doubts[0]
            .what
            .contains("rows marked \"Rejcted\" in column D, but there are no such rows")
    );
}

#[test]
fn a_uniform_status_needs_a_decision_unless_it_is_open() {
    let table = |status: &str| {
        read(
            &format!("Email,Stage\na@b.example,{status}\n"),
            &[DELETION, RECEIVED],
        )
    };
    assert_eq!(undecided(&table("Rejected")), ["B:Rejected"]);
    assert_eq!(undecided(&table("✗")), ["B:✗"]);
    assert_eq!(submitted(&table("Open")), [2]);
}

#[test]
fn stop_phrases_count_in_any_column_but_the_message() {
    let text = "\
Email,Request,State,Message
a@b.example,Deletion (withdrawn),CA,
b@b.example,Deletion,On legal hold since May,
c@b.example,Deletion,VA,I have withdrawn my consent
";
    assert_eq!(
        undecided(&read(text, &[RECEIVED])),
        ["B:withdrawn", "C:legal hold"]
    );
    let choices = [
        RECEIVED,
        ("rows", "B:*=leave-out"),
        ("rows", "C:*=leave-out"),
    ];
    assert_eq!(submitted(&read(text, &choices)), [4]);
}

#[test]
fn a_row_with_status_values_is_not_taken_for_the_header() {
    let text = "Email,Identity,Step\na@b.example,,\nb@b.example,Verified,Rejected\nc@b.example,,\n";
    assert_eq!(
        undecided(&read(text, &[DELETION, RECEIVED])),
        ["C:rejected"]
    );
    let headerless = "a@b.example,\nb@b.example,Rejected\nc@b.example,\n";
    let choices = [
        DELETION,
        RECEIVED,
        ("column", "A=email"),
        ("rows", "B:rejected=leave-out"),
    ];
    assert_eq!(submitted(&read(headerless, &choices)), [1, 3]);
}

#[test]
fn a_column_named_with_a_stop_phrase_is_a_status() {
    for name in ["Cancelled", "Do not delete", "Date withdrawn"] {
        let text = format!("Email,{name}\na@b.example,\nb@b.example,x\n");
        assert_eq!(
            undecided(&read(&text, &[DELETION, RECEIVED])),
            ["B:(empty)", "B:x"],
            "{name}"
        );
    }
}

#[test]
fn a_stop_phrase_next_to_an_address_needs_a_decision() {
    let text = "Email\nhidden@b.example\nAda <a@b.example> (withdrawn)\n";
    assert_eq!(
        undecided(&read(text, &[DELETION, RECEIVED])),
        ["A:withdrawn"]
    );
    let choices = [DELETION, RECEIVED, ("rows", "A:withdrawn=leave-out")];
    assert_eq!(submitted(&read(text, &choices)), [2]);
}

#[test]
fn the_status_asterisk_does_not_decide_other_statuses() {
    let text = "Email,Status\na@b.example,*\nb@b.example,Rejected\n";
    assert_eq!(
        undecided(&read(text, &[DELETION, RECEIVED])),
        ["B:(asterisk)", "B:Rejected"]
    );
}

#[test]
fn rows_below_a_heading_need_a_decision() {
    let text = "Email,Received\ntt1@example.com,2026-12-14\n\nDO NOT DELETE - legal hold\ntt3@example.com,2026-12-14\n";
    assert_eq!(undecided(&read(text, &[DELETION])), ["below:4"]);
    let table = read(text, &[DELETION, ("rows", "below:4=leave-out")]);
    assert_eq!(submitted(&table), [2]);
    assert_eq!(table.summary().not_filed(), 0);
    assert_eq!(
        submitted(&read(text, &[DELETION, ("rows", "below:4=file")])),
        [2, 5]
    );
}

#[test]
fn rows_below_a_heading_of_several_cells_need_a_decision() {
    for (identifier, one, other) in [
        ("email", "a@b.example", "b@b.example"),
        ("customerId", "4711", "4712"),
    ] {
        for heading in ["Completed,November", "Completed,November,12"] {
            let text = format!(
                "{identifier},Received,Notes\n{one},2026-12-14\n{heading}\n{other},2026-12-14\n"
            );
            let read = |choices: &[(&str, &str)]| try_read(&text, identifier, choices).unwrap();
            assert_eq!(undecided(&read(&[DELETION])), ["below:3"], "{text}");
            let table = read(&[DELETION, ("rows", "below:3=leave-out")]);
            assert_eq!(submitted(&table), [2]);
            // The row may also be an incomplete request.
            assert_eq!(table.summary().not_filed(), 1);
        }
    }
}

#[test]
fn an_incomplete_request_does_not_end_a_section() {
    let text = "Email,First,Last\na@b.example,Ada,Lovelace\nLegal hold\n,Grace,Hopper\nb@b.example,Alan,Turing\n";
    let choices = [
        DELETION,
        RECEIVED,
        ("rows", "below:3=leave-out"),
        ("rows", "below:*=file"),
    ];
    assert_eq!(submitted(&read(text, &choices)), [2]);
}

#[test]
fn a_heading_is_not_taken_for_a_customer_number() {
    let text = "Customer ID\n4711\nDE 123 456\nKeep these accounts\n4712\n\nLater\n4713\n";
    let read = |choices: &[(&str, &str)]| try_read(text, "customerId", choices).unwrap();
    assert_eq!(
        undecided(&read(&[DELETION, RECEIVED])),
        ["below:4", "below:7"]
    );
    assert_eq!(
        submitted(&read(&[DELETION, RECEIVED, ("rows", "below:*=file")])),
        [2, 3, 5, 8]
    );
    let names = try_read(
        "Name\nAda Lovelace\nGrace Hopper\n",
        "name",
        &[DELETION, RECEIVED],
    );
    assert_eq!(submitted(&names.unwrap()), [2, 3]);
}

#[test]
fn the_address_of_an_agent_is_never_used_or_suggested() {
    let table = |header: &str| {
        read(
            &format!("{header}\nagent@example.com,ag1@example.com\n"),
            &[DELETION, RECEIVED],
        )
    };
    let recognized = table("Agent email,Consumer email");
    assert_eq!(submitted(&recognized), [2]);
    assert_eq!(
        recognized.samples()[0].text,
        "deletion, email \"ag1@example.com\", received 2026-12-01"
    );
    assert_eq!(
        doubts(&table("Agent email,On behalf of")),
        ["column B=email"]
    );
    for header in ["From,On behalf of", "Email,Consumer email"] {
        assert_eq!(doubts(&table(header)), ["column A=email, column B=email"]);
    }
}

#[test]
fn row_and_ticket_numbers_are_not_suggested_as_customer_numbers() {
    let text = "No.,Ticket,Member,Opened\n1,901,4711,2026-12-01\n2,902,4712,2026-12-02\n";
    let table = try_read(text, "customerId", &[DELETION, RECEIVED]).unwrap();
    assert_eq!(doubts(&table), ["column C=customerId"]);
}

#[test]
fn a_date_column_is_suggested_and_today_is_not() {
    let text = "Email,Request Type,Date Created,Due Date,Zip\not1@example.com,Data Deletion,12/14/2026 03:04 PM,12/20/2026,60601\n";
    assert_eq!(
        doubts(&read(text, &[])),
        ["column C=received, received YYYY-MM-DD"]
    );
    let table = read(text, &[("column", "C=received")]);
    assert_eq!(submitted(&table), [2]);
    assert!(table.samples()[0].text.ends_with("received 2026-12-14"));
}

#[test]
fn a_column_of_request_types_is_suggested_instead_of_one_type_for_all() {
    let text = "Email,Nature\na@b.example,Deletion\nb@b.example,Access\n";
    assert_eq!(doubts(&read(text, &[RECEIVED])), ["column B=kind"]);
}

#[test]
fn the_message_is_submitted_and_survives_deduplication() {
    let row = "cm1@example.com,correction,2026-12-14";
    let message = |table: &Understood| {
        assert_eq!(submitted(table), [2]);
        table.requests()[0].1.body("operator", &[], facts().now)["message"].clone()
    };
    let text = format!("Email,Request,Received,Message\n{row},My surname is Lind not Lund\n");
    assert_eq!(message(&read(&text, &[])), "My surname is Lind not Lund");
    let renamed = text.replace("Message", "Text") + &format!("{row},I have moved\n");
    let table = read(&renamed, &[("column", "D=message")]);
    assert_eq!(
        message(&table),
        "My surname is Lind not Lund\n\nI have moved"
    );
    // Rows that an earlier release submitted without their message are not submitted again.
    assert_eq!(
        table.requests()[0].1.key(),
        read(&renamed, &[]).requests()[0].1.key()
    );

    let long = read(&format!("{text}{row},{}\n", "x".repeat(4001)), &[]);
    assert!(
        long.summary().refused[0]
            .why
            .contains("exceeds 4000 characters")
    );
}

#[test]
fn a_row_with_two_request_types_is_two_requests() {
    let table = read(
        "Email,Request\na@b.example,Access; Deletion\na@b.example,SAR\n",
        &[RECEIVED],
    );
    assert_eq!((submitted(&table), table.row_count()), (vec![2, 2], 2));
    let filed = |reference: &str| Outcome {
        reference: reference.to_owned(),
        result: "filed".to_owned(),
        reason: String::new(),
    };
    let sent = [
        ((2, PrivacyRequestKind::Deletion), filed("id-1")),
        ((2, PrivacyRequestKind::Access), filed("id-2")),
    ];
    let outcomes = of_all_rows(&table, &sent.into(), "");
    assert_eq!(outcomes[&2], filed("id-1; id-2"));
    assert_eq!(
        [&outcomes[&3].reference, &outcomes[&3].result],
        ["id-2", "same as row 2"]
    );
}

#[test]
fn samples_include_a_value_that_differs_from_the_first_rows() {
    let text = "Customer ID\nC-11\nC-12\nC-13\nC-14\nC-15\nC-16\n17\n";
    let table = try_read(text, "customerId", &[DELETION, RECEIVED]).unwrap();
    let rows: Vec<u32> = table.samples().iter().map(|sample| sample.row).collect();
    assert_eq!(rows, [2, 3, 4, 5, 8]);
}

#[test]
fn the_row_limit_does_not_count_the_header() {
    // Rows without an identifier are the cheapest to read.
    let table = |rows: usize| {
        try_read(
            &format!("Title\nEmail\n{}", "-\n".repeat(rows)),
            "email",
            &[DELETION, RECEIVED],
        )
    };
    assert_eq!(table(ROWS_MAX).unwrap().row_count(), ROWS_MAX);
    assert!(
        table(ROWS_MAX + 1)
            .err()
            .unwrap()
            .to_string()
            .contains("exceeds the limit of 100000 rows")
    );
}
