//! Tests that PostgreSQL rules match differently formatted values of an identifier, and never match
//! another data subject.
//!
//! The driver logs the tests' own statements, and the suite fails if the logs contain an
//! identifier. Identifiers that appear verbatim in a statement are therefore too short for that
//! check.

use domicile::api::rights_targets::{Comparison, ComparisonMode, TableErasure};
use domicile::connectors::{Connector, FailureReason};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;

use super::postgres::{PostgresFixture, postgres_with_schema, row_counts, rule};
use super::suite::{TargetFixture, assert_absent, erase, erase_ok, identifiers};
use crate::servers::wait_until;

fn subject_with_id(value: &str) -> Identifiers {
    identifiers(&[("id", value)])
}

/// Builds a rule for the column `id` with the given comparison mode.
fn comparison_rule(table: &str, mode: ComparisonMode, country_code: Option<&str>) -> TableErasure {
    TableErasure {
        compare: vec![Comparison {
            column: "id".into(),
            like: mode,
            country_code: country_code.map(str::to_owned),
        }],
        ..rule(table, "id", "id", &[])
    }
}

/// Erases `identifier` and returns the names in the deleted rows. Restores the table afterwards.
async fn erased_names(
    fixture: &PostgresFixture,
    connector: &dyn Connector,
    identifier: &str,
) -> Vec<String> {
    let before = fixture.dump_contents().await;
    let subjects = [subject_with_id(identifier)];
    let evidence = erase_ok(connector, &subjects).await;
    assert_absent(connector, &subjects, &evidence).await;
    let after = fixture.dump_contents().await;
    let deleted: Vec<String> = before.difference(&after).cloned().collect();
    assert_eq!(
        evidence[0].found(),
        Some(!deleted.is_empty()),
        "{identifier}"
    );
    fixture
        .server
        .execute("DELETE FROM people; INSERT INTO people SELECT * FROM everybody")
        .await;
    deleted
        .iter()
        .map(|line| line.split("\"name\":\"").nth(1).unwrap())
        .map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect()
}

/// Starts a fixture whose table `people` has the given `(id, name)` entries, plus a copy from which
/// to restore the table.
async fn people_fixture(id_type: &str, entries: &[(&str, &str)]) -> PostgresFixture {
    let rows: Vec<String> = entries
        .iter()
        .map(|(id, name)| format!("('{id}', '{name}')"))
        .collect();
    postgres_with_schema(&format!(
        "CREATE TABLE people (id {id_type}, name text); INSERT INTO people VALUES {}; \
         CREATE MATERIALIZED VIEW everybody AS SELECT * FROM people",
        rows.join(", ")
    ))
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_matches_across_whitespace_and_unicode_normalization() {
    let fixture = people_fixture(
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
    let connector = fixture.connector_for_rules(vec![rule("people", "id", "id", &[])]);
    for (identifier, expected) in [
        ("a@x.y", vec!["Ada"]),
        (" a@x.y\u{a0}", vec!["Ada"]),
        ("zoe\u{308}@x.y", vec!["Zoe"]),
        ("no\u{eb}l@x.y ", vec!["Noel"]),
        ("A@x.y", vec!["Ada"]),
        ("ZO\u{cb}@x.y", vec!["Zoe"]),
        // A leading zero is significant in a text column.
        ("012", vec!["Twelve"]),
        ("12", vec!["Dozen"]),
    ] {
        assert_eq!(
            erased_names(&fixture, &*connector, identifier).await,
            expected,
            "{identifier:?}"
        );
    }
    let exact =
        fixture.connector_for_rules(vec![comparison_rule("people", ComparisonMode::Exact, None)]);
    assert_eq!(erased_names(&fixture, &*exact, "12 ").await, [""; 0]);
    assert_eq!(erased_names(&fixture, &*exact, "12").await, ["Dozen"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_case_comparison_ignores_case() {
    // Case folding follows the column's collation, not the database's.
    let fixture = people_fixture(
        "varchar(60) COLLATE \"und-x-icu\"",
        &[
            ("Ada@Example.com", "Ada"),
            (" ada@example.org", "Other Ada"),
            ("ZO\u{cb}@example.com", "Zoe"),
        ],
    )
    .await;
    let connector = fixture.connector_for_rules(vec![comparison_rule(
        "people",
        ComparisonMode::AnyCase,
        None,
    )]);
    for (identifier, expected) in [
        ("ada@example.com", vec!["Ada"]),
        (" ADA@EXAMPLE.ORG ", vec!["Other Ada"]),
        ("zoe\u{308}@example.com", vec!["Zoe"]),
        ("da@ex", vec![]),
    ] {
        assert_eq!(
            erased_names(&fixture, &*connector, identifier).await,
            expected,
            "{identifier:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn code_and_telephone_comparisons_ignore_formatting() {
    let fixture = people_fixture(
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
    let code =
        fixture.connector_for_rules(vec![comparison_rule("people", ComparisonMode::Code, None)]);
    for (identifier, expected) in [
        ("AB12345", vec!["Contract"]),
        ("ab 12-345", vec!["Contract"]),
        ("- -", vec![]),
    ] {
        assert_eq!(
            erased_names(&fixture, &*code, identifier).await,
            expected,
            "{identifier:?}"
        );
    }
    let german = fixture.connector_for_rules(vec![comparison_rule(
        "people",
        ComparisonMode::Telephone,
        Some("49"),
    )]);
    for (identifier, expected) in [
        ("0151 2345678", vec!["Ann"]),
        ("+491512345678", vec!["Ann"]),
        ("+49 151 2345679", vec!["Bob"]),
        ("0151-2345680", vec!["Cy"]),
        ("+43-151-2345678", vec!["Austrian"]),
        ("no number", vec![]),
    ] {
        assert_eq!(
            erased_names(&fixture, &*german, identifier).await,
            expected,
            "{identifier:?}"
        );
    }
    // Without a country code, the national prefix 0151 is ambiguous.
    let no_country = fixture.connector_for_rules(vec![comparison_rule(
        "people",
        ComparisonMode::Telephone,
        None,
    )]);
    assert_eq!(
        erased_names(&fixture, &*no_country, "0151 2345678").await,
        [""; 0]
    );
    assert_eq!(
        erased_names(&fixture, &*no_country, "0049 151 2345678").await,
        ["Ann"]
    );
}

/// A stored value always matches the identical text, in every comparison mode.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn identical_text_matches_in_every_comparison_mode() {
    for (mode, texts) in [
        (
            ComparisonMode::AnyCase,
            ["a@x.y\u{a0}", "\u{feff}b@x.y", " c@x.y"],
        ),
        (
            ComparisonMode::Code,
            ["AB\u{2011}12", "CD\u{a0}12", "ef - 12"],
        ),
        (
            ComparisonMode::Telephone,
            ["0151 2345678", "49 (0)151 2345679", "+49 (0)151 234"],
        ),
    ] {
        // Insert the values reversed, because the driver logs this statement.
        let reversed = texts.map(|text| text.chars().rev().collect::<String>());
        let names = ["Ada", "Bob", "Cyd"];
        let rows = reversed.iter().map(String::as_str).zip(names);
        let fixture = people_fixture("text", &rows.collect::<Vec<_>>()).await;
        fixture
            .server
            .execute("UPDATE people SET id = reverse(id); REFRESH MATERIALIZED VIEW everybody")
            .await;
        let connector =
            fixture.connector_for_rules(vec![comparison_rule("people", mode, Some("49"))]);
        for (text, name) in texts.into_iter().zip(names) {
            assert_eq!(
                erased_names(&fixture, &*connector, text).await,
                [name],
                "{text:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn telephone_number_without_trunk_prefix_does_not_match() {
    let fixture = people_fixture(
        "text",
        &[("41912345678", "Swiss"), ("5541912345678", "Ana")],
    )
    .await;
    let brazil = fixture.connector_for_rules(vec![comparison_rule(
        "people",
        ComparisonMode::Telephone,
        Some("55"),
    )]);
    assert_eq!(
        erased_names(&fixture, &*brazil, "+55 41 91234-5678").await,
        ["Ana"]
    );
    for ty in ["bigint", "numeric"] {
        let fixture = people_fixture(ty, &[("491512345678", "Ann"), ("1512345679", "Bob")]).await;
        let connector = fixture.connector_for_rules(vec![comparison_rule(
            "people",
            ComparisonMode::Telephone,
            Some("49"),
        )]);
        assert_eq!(
            erased_names(&fixture, &*connector, "0151 2345678").await,
            ["Ann"]
        );
        assert_eq!(
            erased_names(&fixture, &*connector, "+49 (0)151 2345679").await,
            [""; 0]
        );
        assert_eq!(
            erased_names(&fixture, &*connector, "0151 2345670").await,
            [""; 0]
        );
        let connector = fixture.connector_for_rules(vec![comparison_rule(
            "people",
            ComparisonMode::Code,
            None,
        )]);
        assert_eq!(
            erased_names(&fixture, &*connector, "1512-345 679").await,
            ["Bob"]
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_case_comparison_trims_citext_column() {
    let fixture = postgres_with_schema(
        "CREATE EXTENSION IF NOT EXISTS citext; CREATE TABLE people (id citext, name text); \
         INSERT INTO people VALUES (' Ada@X.y ', 'Ada'), ('bob@x.y', 'Bob')",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![comparison_rule(
        "people",
        ComparisonMode::AnyCase,
        None,
    )]);
    let evidence = erase_ok(&*connector, &[subject_with_id("ada@x.Y")]).await;
    assert_eq!(row_counts(&evidence[0]), ["people 1"]);
    assert_eq!(
        fixture.server.query_value("SELECT name FROM people").await,
        "Bob"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_invalid_for_column_type_matches_nothing() {
    let fixture = postgres_with_schema(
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
    let c = fixture.connector_for_rules(tables.iter().map(|t| rule(t, "id", "id", &[])).collect());
    let before = fixture.dump_contents().await;
    // None of these values matches a row.
    for identifier in [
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
        let evidence = erase_ok(&*c, &[subject_with_id(identifier)]).await;
        assert_eq!(row_counts(&evidence[0]), [""; 0], "{identifier:?}");
        assert_eq!(evidence[0].found(), Some(false));
        assert_eq!(fixture.dump_contents().await, before, "{identifier:?}");
        let cannot_hold = evidence[0].get("cannotHold").and_then(|c| c.as_array());
        let reports_ints = cannot_hold.is_some_and(|c| c.iter().any(|t| t == "ints"));
        assert_eq!(reports_ints, identifier != "120", "{identifier:?}");
        assert_absent(&*c, &[subject_with_id(identifier)], &evidence).await;
    }
    // In one batch, each subject is credited with its own rows.
    let subjects = [
        subject_with_id("{550E8400E29B41D4A716446655440000}"),
        subject_with_id(" aB "),
        subject_with_id("+012"),
        subject_with_id("012"),
        subject_with_id("00"),
    ];
    let evidence = erase_ok(&*c, &subjects).await;
    assert_eq!(row_counts(&evidence[0]), ["uuids 1"]);
    assert_eq!(row_counts(&evidence[1]), ["cases 1"]);
    let numbers = ["domains 1", "ints 1", "numbers 1", "smalls 1"];
    let combined: Vec<_> = [row_counts(&evidence[2]), row_counts(&evidence[3])].concat();
    let mut combined: Vec<&str> = combined.iter().map(String::as_str).collect();
    combined.sort_unstable();
    // Two spellings of the same number: one of the subjects is credited with the numeric rows, and
    // only the second matches the text row.
    assert_eq!(combined, [&numbers[..], &["texts 1"]].concat());
    assert_eq!(row_counts(&evidence[4]), numbers);
    let twelve = erase_ok(&*c, &[subject_with_id("12")]).await;
    assert_eq!(
        row_counts(&twelve[0]),
        ["cases 1", "padded 1", "shorts 1", "texts 1"]
    );
    assert_absent(&*c, &subjects, &evidence).await;
    assert_eq!(
        fixture.dump_contents().await.len(),
        1,
        "{:?}",
        fixture.dump_contents().await
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn matches_multiple_values_per_identifier() {
    let fixture = postgres_with_schema(
        "CREATE TABLE mail (tenant int, id text); \
         INSERT INTO mail VALUES (1, 'a@hom'), (1, 'a@wrk'), (2, 'a@wrk'), (3, 'a@hom'), (1, 'bob')",
    )
    .await;
    let mut composite_rule = rule("mail", "id", "id", &[]);
    composite_rule
        .columns
        .insert("tenant".into(), "tenant".into());
    let connector = fixture.connector_for_rules(vec![composite_rule]);
    let ada = identifiers(&[
        ("id", "a@hom"),
        ("id", " a@wrk"),
        ("tenant", "1"),
        ("tenant", "2"),
    ]);
    let subjects = [ada];
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(row_counts(&evidence[0]), ["mail 3"]);
    assert_absent(&*connector, &subjects, &evidence).await;
    assert_eq!(
        fixture
            .server
            .query_value("SELECT count(*) FROM mail")
            .await,
        "2"
    );
    // Exceed the limit on combinations of values.
    let too_many = (0..11).flat_map(|n| [("id", n.to_string()), ("tenant", n.to_string())]);
    let results = erase(&*connector, &[too_many.collect(), subject_with_id("x")])
        .await
        .unwrap();
    let failure = results[0].as_ref().unwrap_err();
    assert_eq!(failure.reason, FailureReason::Identifier);
    assert!(failure.detail.contains("121 combinations"), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_subject_in_batch_is_reported_found_twice() {
    let fixture =
        postgres_with_schema("CREATE TABLE mail (id text); INSERT INTO mail VALUES ('ada')").await;
    let connector = fixture.connector_for_rules(vec![rule("mail", "id", "id", &[])]);
    let found_flags = |batch_evidence: &[Evidence]| {
        batch_evidence
            .iter()
            .map(Evidence::found)
            .collect::<Vec<_>>()
    };
    let evidence = erase_ok(
        &*connector,
        &[
            subject_with_id("ada"),
            subject_with_id("ada"),
            subject_with_id("bob"),
        ],
    )
    .await;
    assert_eq!(
        found_flags(&evidence),
        [Some(true), Some(true), Some(false)]
    );
    let evidence = erase_ok(&*connector, &[subject_with_id("ada")]).await;
    assert_eq!(found_flags(&evidence), [Some(false)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_expression_index_for_comparison() {
    let fixture = postgres_with_schema(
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
    let connector = fixture.connector_for_rules(vec![
        comparison_rule("people", ComparisonMode::AnyCase, None),
        phone,
    ]);
    let subjects: Vec<_> = (1..=8)
        .map(|n| {
            identifiers(&[
                ("id", &format!("person{n}@example.com")),
                ("phone", &format!("+49 151 {}", 1_000_100 + n)),
            ])
        })
        .collect();
    let wait_for_other_sessions_to_exit = async || {
        let session_count_sql =
            "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'";
        wait_until("no other session is connected", async || {
            fixture.server.query_value(session_count_sql).await == "1"
        })
        .await;
    };
    let seq_scans_sql = "SELECT seq_scan FROM pg_stat_user_tables WHERE relname = 'people'";
    wait_for_other_sessions_to_exit().await;
    let before = fixture.server.query_value(seq_scans_sql).await;
    let evidence = erase_ok(&*connector, &subjects).await;
    assert!(evidence.iter().all(|e| row_counts(e) == ["people 2"]));
    assert_absent(&*connector, &subjects, &evidence).await;
    drop(connector);
    wait_for_other_sessions_to_exit().await;
    assert_eq!(
        fixture.server.query_value(seq_scans_sql).await,
        before,
        "the table was scanned sequentially"
    );
}

/// Running the suggested `CREATE INDEX` statements resolves the findings.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suggests_create_index_statement_for_missing_index() {
    let fixture = postgres_with_schema(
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
    let connector = fixture.connector_for_rules(vec![
        comparison_rule("people", ComparisonMode::AnyCase, None),
        code,
        visit,
        rule("few", "id", "id", &[]),
    ]);
    let suggested_statements = async || -> Vec<String> {
        let findings = connector.check().await.unwrap();
        let details = findings.iter().map(|f| f.detail.as_str());
        let details = details.filter_map(|details| details.split_once("CREATE INDEX"));
        details
            .map(|(_, rest)| format!("CREATE INDEX{rest}"))
            .collect()
    };
    let missing = suggested_statements().await;
    assert_eq!(
        missing,
        [
            "CREATE INDEX CONCURRENTLY ON \"public\".\"people\" (lower(btrim(\"id\")))",
            "CREATE INDEX CONCURRENTLY ON \"public\".\"people\" (lower(translate(\"code\", ' -', '')))",
            "CREATE INDEX ON \"public\".\"visit\" (\"person\")",
        ]
    );
    for statement in missing {
        fixture.server.execute(&statement).await;
    }
    assert_eq!(suggested_statements().await, [""; 0]);
}

/// After an upgrade of the collation library, an index scan may miss existing rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_index_with_outdated_collation_version() {
    let fixture = postgres_with_schema(
        "CREATE TABLE people (id text COLLATE \"und-x-icu\" PRIMARY KEY); INSERT INTO people VALUES ('eva'); \
         CREATE TABLE visits (id int, person text COLLATE \"C\"); \
         UPDATE pg_collation SET collversion = 'older' WHERE collname = 'und-x-icu'",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("people", "id", "id", &[])]);
    let failure = erase(&*connector, &[subject_with_id("eva")])
        .await
        .unwrap_err();
    assert_eq!(failure.reason, FailureReason::Refused);
    let remedy = "ALTER COLLATION pg_catalog.\"und-x-icu\" REFRESH VERSION";
    assert!(failure.detail.ends_with(remedy), "{failure}");
    erase_ok(
        &*fixture.connector_for_rules(vec![rule("visits", "person", "id", &[])]),
        &[subject_with_id("eva")],
    )
    .await;
    fixture
        .server
        .execute(&format!("REINDEX TABLE people; {remedy}"))
        .await;
    let evidence = erase_ok(&*connector, &[subject_with_id("eva")]).await;
    assert_eq!(row_counts(&evidence[0]), ["people 1"]);
}
