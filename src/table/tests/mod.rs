//! Tests that parse complete, realistic spreadsheets.

mod books;
mod formatting;
mod trackers;

use domicile_api::rights_targets::{IdentifierRequirements, System};
use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::rules::PrivacyRequestKind;
use jiff::civil::date;

use crate::dates::Received;
use crate::requests::Request;
use crate::rows::Fate;
use crate::settings::{DateOrder, Digits, Facts, RowAction, Settings};
use crate::{Understood, results, understand};

fn facts() -> Facts {
    Facts {
        identifiers: vec!["customerId".to_owned(), "email".to_owned()],
        regimes: vec![Regime::UsCaCcpa, Regime::EuGdpr],
        needs: vec![(
            "accounts".to_owned(),
            IdentifierRequirements::all_of(["customerId".to_owned()]),
        )],
        days_ago_max: 90,
        now: "2026-12-24T10:00:00Z".parse().unwrap(),
    }
}

fn read_with(bytes: impl AsRef<[u8]>, settings: &Settings) -> Understood {
    understand(bytes.as_ref(), settings, &facts()).unwrap_or_else(|e| panic!("{e}"))
}

fn read(bytes: impl AsRef<[u8]>) -> Understood {
    read_with(bytes, &Settings::default())
}

/// Returns the number of each row, with its request or the reason why it is not submitted.
fn said(understood: &Understood) -> Vec<(u32, String)> {
    let short = |fate: &Fate| match fate {
        Fate::File(request) => request_said(request),
        Fate::SameAs(row, _) => format!("same as {row}"),
        Fate::Not(column, why) => format!("{column:?}: {why}"),
        Fate::Passed(why) => (*why).to_owned(),
    };
    understood
        .rows
        .iter()
        .map(|(row, fate)| (*row, short(fate)))
        .collect()
}

fn request_said(request: &Request) -> String {
    let who = request
        .identifiers
        .iter()
        .flat_map(|(name, values)| values.iter().map(move |v| format!(" {name}={v}")));
    let Received::On(day) = request.received else {
        panic!("expected a date without a time")
    };
    format!("{} {day}{}", request.kind, who.collect::<String>())
}

#[test]
fn either_alternative_identifier_is_enough() {
    let system = serde_json::json!({"type": "PostgreSQL", "erase": [
        {"table": "customer", "where": {"id": "customerId"}},
        {"table": "customer", "where": {"email": "email"}},
    ]});
    let system: System<()> = serde_json::from_value(system).unwrap();
    let facts = Facts {
        needs: vec![("accounts".to_owned(), system.requirements())],
        ..facts()
    };
    let submitted = |text: &str| {
        let table = understand(text.as_bytes(), &Settings::default(), &facts).unwrap();
        assert_eq!(doubts(&table), Vec::<String>::new());
        Vec::from_iter(said(&table).into_iter().map(|(_, request)| request))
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
fn doubts(understood: &Understood) -> Vec<String> {
    let choices = understood.doubts.iter().map(|d| {
        let all: Vec<String> = d
            .settled_by
            .iter()
            .map(|c| format!("{} {}", c.setting, c.value))
            .collect();
        all.join(", ")
    });
    choices.collect()
}

const PLAIN: &str = "\
customerId,email,request,received
4711,ada@example.com,deletion,2026-12-03
4712,bob@example.org,access,2026-12-14
";

fn expected(rows: [u32; 2]) -> Vec<(u32, String)> {
    let texts = [
        "deletion 2026-12-03 customerId=4711 email=ada@example.com",
        "access 2026-12-14 customerId=4712 email=bob@example.org",
    ];
    rows.into_iter().zip(texts.map(str::to_owned)).collect()
}

#[test]
fn a_plain_table_leaves_no_doubt() {
    let understood = read(PLAIN);
    assert_eq!(said(&understood), expected([2, 3]));
    assert_eq!(doubts(&understood), Vec::<String>::new());
}

#[test]
fn a_table_with_all_that_people_add_says_the_same() {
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
    let understood = read(text);
    let mut rows = expected([5, 8]);
    rows.insert(1, (7, "repeated header row".to_owned()));
    let found = said(&understood);
    assert_eq!(found[..3], rows);
    assert_eq!(found[3], (9, "same as 5".to_owned()));
    assert!(
        found[4].1.contains("the request type is missing"),
        "{found:?}"
    );
    assert_eq!(doubts(&understood), Vec::<String>::new());
}

#[test]
fn nothing_is_guessed() {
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
            "customerId,request,received\n1,please,2026-12-01\n".to_owned(),
            "kind deletion, kind access, kind correction, kind opt-out",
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
        let found = doubts(&read(&text));
        assert!(found.iter().any(|d| d == expected), "{text}: {found:?}");
    }
    let latin = b"customerId,request,received\nM\xfcller,deletion,2026-12-01\n";
    assert_eq!(doubts(&read(latin)), ["encoding windows-1252"]);
}

#[test]
fn a_person_settles_what_is_in_doubt() {
    let text = "who;wann;was\n815;03/04/2026;weg damit\n4711;03/04/2026;weg damit\n";
    let settings = Settings {
        columns: [("who", "customerId"), ("B", "received"), ("was", "kind")]
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
            .to_vec(),
        kinds: vec![("Weg damit".to_owned(), PrivacyRequestKind::Deletion)],
        dates: Some(DateOrder::DayFirst),
        digits: vec![("customerId".to_owned(), Digits::Exactly(5))],
        ..Settings::default()
    };
    let facts = Facts {
        now: "2026-04-05T00:00:00Z".parse().unwrap(),
        ..facts()
    };
    let understood =
        understand(text.as_bytes(), &settings, &facts).unwrap_or_else(|e| panic!("{e}"));
    assert_eq!(doubts(&understood), Vec::<String>::new());
    assert_eq!(
        said(&understood),
        [
            (2, "deletion 2026-04-03 customerId=00815".to_owned()),
            (3, "deletion 2026-04-03 customerId=04711".to_owned())
        ]
    );
    let wrong = Settings {
        columns: vec![("whom".to_owned(), "email".to_owned())],
        ..Settings::default()
    };
    let why = understand(text.as_bytes(), &wrong, &facts)
        .err()
        .unwrap()
        .to_string();
    assert!(
        why.contains("column \"whom\" was not found; available columns: A (who)"),
        "{why}"
    );
}

#[test]
fn rows_that_can_not_be_filed_say_why_and_keep_no_other_out() {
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
    let understood = read(text);
    assert_eq!(doubts(&understood), Vec::<String>::new());
    let found = said(&understood);
    for (row, why) in [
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
        assert!(found[row].1.contains(why), "{:?}", found[row]);
    }
    assert!(
        !found
            .iter()
            .take(6)
            .any(|(_, said)| said.contains("4711") || said.contains("a@b"))
    );
}

#[test]
fn the_same_row_has_the_same_key_wherever_it_stands() {
    let keys = |text: &str| -> Vec<String> {
        let rows = read(text).rows.into_iter();
        rows.filter_map(|(_, fate)| match fate {
            Fate::File(request) => Some(request.key()),
            _ => None,
        })
        .collect()
    };
    let one = keys(PLAIN);
    let other = keys(
        "E-Mail;Kundennummer;Anliegen;Eingang\nbob@example.org;4712;Auskunft;14.12.2026\nada@example.com;4711;Löschung;3.12.2026\n",
    );
    assert_eq!(one, [other[1].clone(), other[0].clone()]);
    // The same request on another day is a new request.
    let later = keys(&PLAIN.replace("12-03", "12-04"));
    assert_ne!(one[0], later[0]);
    assert_eq!(one[1], later[1]);
}

#[test]
fn a_day_is_that_day_under_every_law() {
    let understood = read(PLAIN);
    let Fate::File(request) = &understood.rows[0].1 else {
        panic!("expected a request")
    };
    let facts = facts();
    let body = request.body("operator", &facts.regimes, facts.now);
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
        request.body("operator", &facts.regimes, early)["receivedAt"],
        "2026-12-03T09:00:00Z"
    );
}

#[test]
fn results_are_the_table_with_three_columns_more() {
    let text = "Liste;;\n\ncustomerId;Notiz;Eingang\n4711;=1+1;03.12.2026\n4712;\"a;\"\"b\"\"\";04.12.2026\n";
    let settings = Settings {
        kind: Some(PrivacyRequestKind::Deletion),
        ..Settings::default()
    };
    let understood = read_with(text, &settings);
    let outcome = results::Outcome {
        reference: "id-1".to_owned(),
        result: "filed".to_owned(),
        reason: String::new(),
    };
    let outcomes = [(4, outcome)].into();
    let written = results::write(&understood.grid, understood.header, ';', &outcomes).unwrap();
    let expected = "\u{feff}Liste;;;;;\n;;;;;\ncustomerId;Notiz;Eingang;reference;result;reason\n\
        4711;'=1+1;03.12.2026;id-1;filed;\n4712;\"a;\"\"b\"\"\";04.12.2026;;;\n";
    assert_eq!(String::from_utf8(written.clone()).unwrap(), expected);
    // The results file can be imported again without gaining more columns.
    let again = read_with(&written, &settings);
    assert_eq!(said(&again), said(&understood));
    assert_eq!(
        results::write(&again.grid, again.header, ';', &outcomes).unwrap(),
        written
    );
}

#[test]
fn hidden_rows_are_asked_about() {
    let hidden = books::xlsx(&books::Sheet {
        rows: "<row r=\"1\"><c r=\"A1\" t=\"inlineStr\"><is><t>customerId</t></is></c></row><row r=\"2\"><c r=\"A2\"><v>4711</v></c></row>\
            <row r=\"3\" hidden=\"1\"><c r=\"A3\"><v>4712</v></c></row>".to_owned(),
        ..books::Sheet::default()
    });
    let mut settings = Settings {
        kind: Some(PrivacyRequestKind::Deletion),
        received: Some(date(2026, 12, 1)),
        ..Settings::default()
    };
    assert_eq!(
        doubts(&read_with(&hidden, &settings)),
        ["hidden-rows file, hidden-rows leave-out"]
    );
    settings.hidden = Some(RowAction::LeaveOut);
    let understood = read_with(&hidden, &settings);
    assert_eq!(doubts(&understood), Vec::<String>::new());
    assert_eq!(said(&understood)[1], (3, "hidden".to_owned()));
}
