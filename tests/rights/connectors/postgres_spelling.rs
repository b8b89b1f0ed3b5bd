//! Tests that PostgreSQL rules match differently formatted values of an identifier, and never match
//! another data subject.
//!
//! The driver logs the tests' own statements, and the suite fails if the logs contain an
//! identifier. Identifiers that appear verbatim in a statement are therefore too short for that
//! check.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::{Connector, FailureReason};
use domicile::ledger::model::{Evidence, Identifiers};

use super::postgres::{Postgres, rule, taken, world};
use super::suite::{World, erase, erased, identifiers, proven};
use crate::servers::until;

fn id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Builds a rule for the column `id` with the given comparison mode.
fn alike(table: &str, like: ComparisonMode, country: Option<&str>) -> TableErasure {
    TableErasure {
        compare: vec![Comparison {
            column: "id".into(),
            like,
            country_code: country.map(str::to_owned),
        }],
        ..rule(table, "id", "id", &[])
    }
}

/// Erases `identifier` and returns the names in the deleted rows. Restores the table afterwards.
async fn finds(w: &Postgres, c: &dyn Connector, identifier: &str) -> Vec<String> {
    let before = w.everything().await;
    let people = [id(identifier)];
    let evidence = erased(c, &people).await;
    proven(c, &people, &evidence).await;
    let after = w.everything().await;
    let gone: Vec<String> = before.difference(&after).cloned().collect();
    assert_eq!(evidence[0].found(), Some(!gone.is_empty()), "{identifier}");
    w.server
        .sql("DELETE FROM people; INSERT INTO people SELECT * FROM everybody")
        .await;
    gone.iter()
        .map(|line| line.split("\"name\":\"").nth(1).unwrap())
        .map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect()
}

/// Starts a fixture whose table `people` has the given `(id, name)` entries, plus a copy from which
/// to restore the table.
async fn people(ty: &str, everybody: &[(&str, &str)]) -> Postgres {
    let rows: Vec<String> = everybody
        .iter()
        .map(|(id, name)| format!("('{id}', '{name}')"))
        .collect();
    world(&format!(
        "CREATE TABLE people (id {ty}, name text); INSERT INTO people VALUES {}; \
         CREATE MATERIALIZED VIEW everybody AS SELECT * FROM people",
        rows.join(", ")
    ))
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_text_is_found_in_every_form() {
    let w = people(
        "text",
        &[
            ("a@x.y", "Ada"),
            ("zo\u{eb}@x.y", "Zoe"),
            ("noe\u{308}l@x.y", "Noel"),
            ("012", "Twelve"),
            ("12", "Dozen"),
        ],
    )
    .await;
    let c = w.by(vec![rule("people", "id", "id", &[])]);
    for (identifier, who) in [
        ("a@x.y", vec!["Ada"]),
        (" a@x.y\u{a0}", vec!["Ada"]),
        ("zoe\u{308}@x.y", vec!["Zoe"]),
        ("no\u{eb}l@x.y ", vec!["Noel"]),
        ("A@x.y", vec![]),
        // A leading zero is significant in a text column.
        ("012", vec!["Twelve"]),
        ("12", vec!["Dozen"]),
    ] {
        assert_eq!(finds(&w, &*c, identifier).await, who, "{identifier:?}");
    }
    let exact = w.by(vec![alike("people", ComparisonMode::Exact, None)]);
    assert_eq!(finds(&w, &*exact, "12 ").await, [""; 0]);
    assert_eq!(finds(&w, &*exact, "12").await, ["Dozen"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn letters_are_the_same_in_either_case() {
    // Case folding follows the column's collation, not the database's.
    let w = people(
        "varchar(60) COLLATE \"und-x-icu\"",
        &[
            ("Ada@Example.com", "Ada"),
            (" ada@example.org", "Other Ada"),
            ("ZO\u{cb}@example.com", "Zoe"),
        ],
    )
    .await;
    let c = w.by(vec![alike("people", ComparisonMode::AnyCase, None)]);
    for (identifier, who) in [
        ("ada@example.com", vec!["Ada"]),
        (" ADA@EXAMPLE.ORG ", vec!["Other Ada"]),
        ("zoe\u{308}@example.com", vec!["Zoe"]),
        ("da@ex", vec![]),
    ] {
        assert_eq!(finds(&w, &*c, identifier).await, who, "{identifier:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn codes_and_telephone_numbers_are_read_without_ornaments() {
    let w = people(
        "text",
        &[
            ("ab-123 45", "Contract"),
            ("+49 (0)151 2345678", "Ann"),
            ("0151/234 56 79", "Bob"),
            ("004915123456-80", "Cy"),
            ("+43 151 2345678", "Austrian"),
            ("2345678", "Neighbour"),
            ("n/a", "Nobody"),
            ("", "Empty"),
        ],
    )
    .await;
    let code = w.by(vec![alike("people", ComparisonMode::Code, None)]);
    for (identifier, who) in [
        ("AB12345", vec!["Contract"]),
        ("ab 12-345", vec!["Contract"]),
        ("- -", vec![]),
    ] {
        assert_eq!(finds(&w, &*code, identifier).await, who, "{identifier:?}");
    }
    let german = w.by(vec![alike("people", ComparisonMode::Telephone, Some("49"))]);
    for (identifier, who) in [
        ("0151 2345678", vec!["Ann"]),
        ("+491512345678", vec!["Ann"]),
        ("+49 151 2345679", vec!["Bob"]),
        ("0151-2345680", vec!["Cy"]),
        ("+43-151-2345678", vec!["Austrian"]),
        ("no number", vec![]),
    ] {
        assert_eq!(finds(&w, &*german, identifier).await, who, "{identifier:?}");
    }
    // Without a country code, the national prefix 0151 is ambiguous.
    let anywhere = w.by(vec![alike("people", ComparisonMode::Telephone, None)]);
    assert_eq!(finds(&w, &*anywhere, "0151 2345678").await, [""; 0]);
    assert_eq!(finds(&w, &*anywhere, "0049 151 2345678").await, ["Ann"]);
}

/// A stored value always matches the identical text, in every comparison mode.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_text_is_always_itself() {
    for (like, texts) in [
        (
            ComparisonMode::AnyCase,
            ["a@x.y\u{a0}", "\u{feff}b@x.y", " c@x.y"],
        ),
        (ComparisonMode::Code, ["AB\u{2011}12", "CD\u{a0}12", "ef - 12"]),
        (
            ComparisonMode::Telephone,
            ["0151 2345678", "49 (0)151 2345679", "+49 (0)151 234"],
        ),
    ] {
        // Insert the values reversed, because the driver logs this statement.
        let backwards = texts.map(|text| text.chars().rev().collect::<String>());
        let names = ["Ada", "Bob", "Cyd"];
        let rows = backwards.iter().map(String::as_str).zip(names);
        let w = people("text", &rows.collect::<Vec<_>>()).await;
        w.server
            .sql("UPDATE people SET id = reverse(id); REFRESH MATERIALIZED VIEW everybody")
            .await;
        let c = w.by(vec![alike("people", like, Some("49"))]);
        for (text, name) in texts.into_iter().zip(names) {
            assert_eq!(finds(&w, &*c, text).await, [name], "{text:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_telephone_number_without_its_zero_is_somebody_elses() {
    let w = people(
        "text",
        &[("41912345678", "Swiss"), ("5541912345678", "Ana")],
    )
    .await;
    let brazil = w.by(vec![alike("people", ComparisonMode::Telephone, Some("55"))]);
    assert_eq!(finds(&w, &*brazil, "+55 41 91234-5678").await, ["Ana"]);
    for ty in ["bigint", "numeric"] {
        let w = people(ty, &[("491512345678", "Ann"), ("1512345679", "Bob")]).await;
        let c = w.by(vec![alike("people", ComparisonMode::Telephone, Some("49"))]);
        assert_eq!(finds(&w, &*c, "0151 2345678").await, ["Ann"]);
        assert_eq!(finds(&w, &*c, "+49 (0)151 2345679").await, [""; 0]);
        assert_eq!(finds(&w, &*c, "0151 2345670").await, [""; 0]);
        let c = w.by(vec![alike("people", ComparisonMode::Code, None)]);
        assert_eq!(finds(&w, &*c, "1512-345 679").await, ["Bob"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spaces_in_a_citext_column_dont_count_in_any_case() {
    let w = world(
        "CREATE EXTENSION IF NOT EXISTS citext; CREATE TABLE people (id citext, name text); \
         INSERT INTO people VALUES (' Ada@X.y ', 'Ada'), ('bob@x.y', 'Bob')",
    )
    .await;
    let c = w.by(vec![alike("people", ComparisonMode::AnyCase, None)]);
    let evidence = erased(&*c, &[id("ada@x.Y")]).await;
    assert_eq!(taken(&evidence[0]), ["people 1"]);
    assert_eq!(w.server.value("SELECT name FROM people").await, "Bob");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_is_of_the_columns_type_or_matches_nothing() {
    let w = world(
        "CREATE EXTENSION IF NOT EXISTS citext; CREATE DOMAIN number AS integer; \
         CREATE TABLE ints (id int); INSERT INTO ints VALUES (12), (0); \
         CREATE TABLE smalls (id smallint); INSERT INTO smalls VALUES (12), (0); \
         CREATE TABLE numbers (id numeric); INSERT INTO numbers VALUES (12), (0); \
         CREATE TABLE domains (id number); INSERT INTO domains VALUES (12), (0); \
         CREATE TABLE uuids (id uuid); INSERT INTO uuids VALUES ('550e8400-e29b-41d4-a716-446655440000'); \
         CREATE TABLE texts (id text COLLATE \"C\"); INSERT INTO texts VALUES ('12'), ('012'), ('Ab'); \
         CREATE TABLE shorts (id varchar(2)); INSERT INTO shorts VALUES ('12'); \
         CREATE TABLE padded (id char(5)); INSERT INTO padded VALUES ('12'); \
         CREATE TABLE cases (id citext); INSERT INTO cases VALUES ('12'), ('Ab')",
    )
    .await;
    let tables = [
        "ints", "smalls", "numbers", "domains", "uuids", "texts", "shorts", "padded", "cases",
    ];
    let c = w.by(tables.iter().map(|t| rule(t, "id", "id", &[])).collect());
    let before = w.everything().await;
    // None of these values matches a row.
    for nobody in [
        "120",
        "99999999999999999999999999",
        "1\x002",
        "12\0",
        "12.50",
        "1e1",
        "a b",
        "'12'",
        "550E8400-E29B-41D4-A716-44665544000",
    ] {
        let evidence = erased(&*c, &[id(nobody)]).await;
        assert_eq!(taken(&evidence[0]), [""; 0], "{nobody:?}");
        assert_eq!(evidence[0].found(), Some(false));
        assert_eq!(w.everything().await, before, "{nobody:?}");
        let cant = evidence[0].0.get("cannotHold").and_then(|c| c.as_array());
        let says = cant.is_some_and(|c| c.iter().any(|t| t == "ints"));
        assert_eq!(says, nobody != "120", "{nobody:?}");
        proven(&*c, &[id(nobody)], &evidence).await;
    }
    // In one batch, each subject is credited with its own rows.
    let people = [
        id("{550E8400E29B41D4A716446655440000}"),
        id(" aB "),
        id("+012"),
        id("012"),
        id("00"),
    ];
    let evidence = erased(&*c, &people).await;
    assert_eq!(taken(&evidence[0]), ["uuids 1"]);
    assert_eq!(taken(&evidence[1]), ["cases 1"]);
    let numbers = ["domains 1", "ints 1", "numbers 1", "smalls 1"];
    let both: Vec<_> = [taken(&evidence[2]), taken(&evidence[3])].concat();
    let mut both: Vec<&str> = both.iter().map(String::as_str).collect();
    both.sort_unstable();
    // Two spellings of the same number: one of the subjects is credited with the numeric rows, and
    // only the second matches the text row.
    assert_eq!(both, [&numbers[..], &["texts 1"]].concat());
    assert_eq!(taken(&evidence[4]), numbers);
    let twelve = erased(&*c, &[id("12")]).await;
    assert_eq!(
        taken(&twelve[0]),
        ["cases 1", "padded 1", "shorts 1", "texts 1"]
    );
    proven(&*c, &people, &evidence).await;
    assert_eq!(w.everything().await.len(), 1, "{:?}", w.everything().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_may_have_several_addresses() {
    let w = world(
        "CREATE TABLE mail (tenant int, id text); \
         INSERT INTO mail VALUES (1, 'a@hom'), (1, 'a@wrk'), (2, 'a@wrk'), (3, 'a@hom'), (1, 'bob')",
    )
    .await;
    let mut both = rule("mail", "id", "id", &[]);
    both.columns.insert("tenant".into(), "tenant".into());
    let c = w.by(vec![both]);
    let ada = identifiers(&[
        ("id", "a@hom"),
        ("id", " a@wrk"),
        ("tenant", "1"),
        ("tenant", "2"),
    ]);
    let people = [ada];
    let evidence = erased(&*c, &people).await;
    assert_eq!(taken(&evidence[0]), ["mail 3"]);
    proven(&*c, &people, &evidence).await;
    assert_eq!(w.server.value("SELECT count(*) FROM mail").await, "2");
    // Exceed the limit on combinations of values.
    let many = (0..11).flat_map(|n| [("id", n.to_string()), ("tenant", n.to_string())]);
    let answers = erase(&*c, &[many.collect(), id("x")]).await.unwrap();
    let failure = answers[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Identifier);
    assert!(failure.detail.contains("121 combinations"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_asks_twice_is_found_twice() {
    let w = world("CREATE TABLE mail (id text); INSERT INTO mail VALUES ('ada')").await;
    let c = w.by(vec![rule("mail", "id", "id", &[])]);
    let found = |all: &[Evidence]| all.iter().map(Evidence::found).collect::<Vec<_>>();
    let evidence = erased(&*c, &[id("ada"), id("ada"), id("bob")]).await;
    assert_eq!(found(&evidence), [Some(true), Some(true), Some(false)]);
    let evidence = erased(&*c, &[id("ada")]).await;
    assert_eq!(found(&evidence), [Some(false)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_on_what_is_compared_is_used() {
    let w = world(
        "CREATE TABLE people (id text, phone text); \
         INSERT INTO people SELECT 'Person' || n || '@Example.com', '0151 ' || 1000000 + n FROM generate_series(1, 100000) AS n; \
         CREATE INDEX ON people (lower(btrim(\"id\"))); \
         CREATE INDEX ON people (regexp_replace(\"phone\", '[(]0[)]|[^0-9+]', '', 'g')); ANALYZE people",
    )
    .await;
    let phone = TableErasure {
        table: "people".into(),
        columns: [("phone".to_owned(), "phone".to_owned())].into(),
        compare: vec![Comparison {
            column: "phone".into(),
            like: ComparisonMode::Telephone,
            country_code: Some("49".into()),
        }],
        ..TableErasure::default()
    };
    let c = w.by(vec![alike("people", ComparisonMode::AnyCase, None), phone]);
    let people: Vec<_> = (1..=8)
        .map(|n| {
            identifiers(&[
                ("id", &format!("person{n}@example.com")),
                ("phone", &format!("+49 151 {}", 1_000_100 + n)),
            ])
        })
        .collect();
    let alone = async || {
        let others = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        until("no other session is connected", async || {
            w.server.value(others).await == "1"
        })
        .await;
    };
    let scans = "SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 'people'";
    alone().await;
    let before = w.server.value(scans).await;
    let evidence = erased(&*c, &people).await;
    assert!(evidence.iter().all(|e| taken(e) == ["people 2"]));
    proven(&*c, &people, &evidence).await;
    drop(c);
    alone().await;
    assert_eq!(
        w.server.value(scans).await,
        before,
        "the table was scanned sequentially"
    );
}

/// Running the suggested `CREATE INDEX` statements resolves the findings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_index_is_said_as_it_is_to_be_made() {
    let w = world(
        "CREATE TABLE people (id varchar(40), code text, \"No\" int); \
         CREATE TABLE visit (person int, at date) PARTITION BY RANGE (at); \
         CREATE TABLE visit_1 PARTITION OF visit FOR VALUES FROM ('2000-01-01') TO ('2050-01-01'); \
         CREATE TABLE few (id text); CREATE UNIQUE INDEX ON people (\"No\"); \
         INSERT INTO people SELECT 'P' || n, 'C-' || n, n FROM generate_series(1, 12000) AS n; \
         INSERT INTO visit SELECT n, '2020-01-01' FROM generate_series(1, 12000) AS n; ANALYZE; \
         ALTER TABLE people ADD PRIMARY KEY (\"No\")",
    )
    .await;
    let visit = TableErasure {
        table: "visit".into(),
        follow: [("person".to_owned(), "people".to_owned())].into(),
        ..TableErasure::default()
    };
    let code = TableErasure {
        table: "people".into(),
        columns: [("code".to_owned(), "id".to_owned())].into(),
        compare: vec![Comparison {
            column: "code".into(),
            like: ComparisonMode::Code,
            country_code: None,
        }],
        ..TableErasure::default()
    };
    let c = w.by(vec![
        alike("people", ComparisonMode::AnyCase, None),
        code,
        visit,
        rule("few", "id", "id", &[]),
    ]);
    let statements = async || -> Vec<String> {
        let findings = c.check().await.unwrap();
        let words = findings.iter().map(|f| f.detail.as_str());
        let words = words.filter_map(|words| words.split_once("CREATE INDEX"));
        words.map(|(_, on)| format!("CREATE INDEX{on}")).collect()
    };
    let missing = statements().await;
    assert_eq!(
        missing,
        [
            "CREATE INDEX CONCURRENTLY ON \"public\".\"people\" (lower(btrim(\"id\")))",
            "CREATE INDEX CONCURRENTLY ON \"public\".\"people\" (lower(translate(\"code\", ' -', '')))",
            "CREATE INDEX ON \"public\".\"visit\" (\"person\")",
        ]
    );
    for statement in missing {
        w.server.sql(&statement).await;
    }
    assert_eq!(statements().await, [""; 0]);
}

/// After an upgrade of the collation library, an index scan may miss existing rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_may_miss_somebody_is_no_proof() {
    let w = world(
        "CREATE TABLE people (id text COLLATE \"und-x-icu\" PRIMARY KEY); INSERT INTO people VALUES ('eva'); \
         CREATE TABLE visits (id int, person text COLLATE \"C\"); \
         UPDATE pg_collation SET collversion = 'older' WHERE collname = 'und-x-icu'",
    )
    .await;
    let c = w.by(vec![rule("people", "id", "id", &[])]);
    let failure = erase(&*c, &[id("eva")]).await.unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let cure = "ALTER COLLATION pg_catalog.\"und-x-icu\" REFRESH VERSION";
    assert!(failure.detail.ends_with(cure), "{failure}");
    erased(
        &*w.by(vec![rule("visits", "person", "id", &[])]),
        &[id("eva")],
    )
    .await;
    w.server.sql(&format!("REINDEX TABLE people; {cure}")).await;
    let evidence = erased(&*c, &[id("eva")]).await;
    assert_eq!(taken(&evidence[0]), ["people 1"]);
}
