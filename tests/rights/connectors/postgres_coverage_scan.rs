//! Tests the PostgreSQL coverage scan, which reports before any erasure what the rules do not cover
//! and what would make an erasure fail.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, Presence};
use domicile::requests::model::{Finding, Severity};
use serde_json::json;

use super::postgres::{PostgresFixture, rule};
use super::suite::{erase, erase_ok, identifiers, probe};

const QUOTED_WORKER_ROLE: &str = "\"rights-w-worker\"";

/// Starts a fixture with the given schema. The worker may erase from all tables that the schema
/// creates in `public`.
async fn postgres_with_grants(schema: &str) -> PostgresFixture {
    let fixture = PostgresFixture::empty().await;
    fixture
        .server
        .execute(&format!(
            "{schema}; GRANT SELECT, DELETE, UPDATE ON ALL TABLES IN SCHEMA public TO {QUOTED_WORKER_ROLE}"
        ))
        .await;
    fixture
}

async fn run_check(connector: &dyn Connector) -> Vec<Finding> {
    connector.check().await.expect("the rule check succeeds")
}

fn details_with_severity(severity: Severity, findings: &[Finding]) -> Vec<&str> {
    let matching = findings.iter().filter(|f| f.severity == severity);
    matching.map(|f| f.detail.as_str()).collect()
}

/// A schema and rules with which erasures fail. The scan must report the cause, and the remedy must
/// fix it.
struct Misconfiguration {
    schema: &'static str,
    rules: Vec<TableErasure>,
    /// Text that the finding must contain.
    finding_text: &'static str,
    /// Text that the erasure's error must contain.
    failure_text: &'static str,
    /// The SQL that fixes the problem. If `None`, the finding contains the statement.
    remedy_sql: Option<&'static str>,
}

fn misconfigurations() -> Vec<Misconfiguration> {
    let people_rule = || rule("people", "id", "id", &[]);
    vec![
        Misconfiguration {
            schema: "CREATE TABLE \"Order\" (id text); INSERT INTO \"Order\" VALUES ('7'); \
                     CREATE PUBLICATION changes FOR TABLE \"Order\"",
            rules: vec![rule("Order", "id", "id", &[])],
            finding_text: "Order, which is in publication changes and has no replica identity",
            failure_text: "of Order, which is in publication",
            remedy_sql: None,
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text, at date) PARTITION BY RANGE (at); \
                     CREATE TABLE old PARTITION OF people FOR VALUES FROM ('2000-01-01') TO ('2050-01-01'); \
                     INSERT INTO people VALUES ('7', '2020-01-01'); \
                     CREATE PUBLICATION changes FOR ALL TABLES",
            rules: vec![people_rule()],
            finding_text: "of old, which is in publication changes",
            failure_text: "of old, which is in publication",
            remedy_sql: None,
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE loans (id int, person text REFERENCES people); INSERT INTO loans VALUES (1, '7')",
            rules: vec![people_rule()],
            finding_text: "foreign key loans_person_fkey blocks the erasure from people of data subjects who have rows in loans: \
                    add a rule for loans",
            failure_text: "loans",
            remedy_sql: Some("ALTER TABLE loans DROP CONSTRAINT loans_person_fkey"),
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE loans (id int PRIMARY KEY, person text REFERENCES people ON DELETE CASCADE); \
                     CREATE TABLE fees (loan int REFERENCES loans); \
                     INSERT INTO loans VALUES (1, '7'); INSERT INTO fees VALUES (1)",
            rules: vec![people_rule()],
            finding_text: "add rules for loans and fees. If no column of fees holds an identifier, use follow: {loan: loans}",
            failure_text: "fees",
            remedy_sql: Some("ALTER TABLE fees DROP CONSTRAINT fees_loan_fkey"),
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE bills (person text REFERENCES people, name text); INSERT INTO bills VALUES ('7', 'x')",
            rules: vec![people_rule(), rule("bills", "person", "id", &["name"])],
            finding_text: "add person to clearColumns",
            failure_text: "bills",
            remedy_sql: Some("ALTER TABLE bills DROP CONSTRAINT bills_person_fkey"),
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE SCHEMA audit; CREATE TABLE audit.log (was jsonb); \
                     CREATE FUNCTION keep(old people) RETURNS void LANGUAGE plpgsql AS \
                       'begin insert into audit.log values (to_jsonb(old)); end'; \
                     CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin perform keep(old); return old; end'; \
                     CREATE TRIGGER note AFTER DELETE ON people FOR EACH ROW EXECUTE FUNCTION note()",
            rules: vec![people_rule()],
            finding_text: "trigger note on people writes to audit.log, but the worker's role lacks the privilege",
            failure_text: "writes to audit.log",
            remedy_sql: None,
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE SCHEMA held; CREATE TABLE held.back (id text); \
                     CREATE FUNCTION ask() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin if exists (select from held.back where id = old.id) then raise ''no''; end if; return old; end'; \
                     CREATE TRIGGER ask BEFORE DELETE ON people FOR EACH ROW EXECUTE FUNCTION ask()",
            rules: vec![people_rule()],
            finding_text: "trigger ask on people reads held.back, but the worker's role lacks the privilege",
            failure_text: "reads held.back",
            remedy_sql: None,
        },
        Misconfiguration {
            schema: "CREATE SCHEMA app; CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE TABLE app.counts (n int); \
                     GRANT USAGE ON SCHEMA app TO PUBLIC; GRANT ALL ON app.counts TO PUBLIC; \
                     CREATE FUNCTION app.count() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin update counts set n = n - 1; return old; end'; \
                     CREATE TRIGGER count AFTER DELETE ON people FOR EACH ROW EXECUTE FUNCTION app.count()",
            rules: vec![people_rule()],
            finding_text: "updates app.counts, which is not in the search_path of the worker's role",
            failure_text: "updates app.counts",
            remedy_sql: None,
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE TABLE log (id text); \
                     CREATE RULE note AS ON DELETE TO people DO ALSO INSERT INTO log VALUES (old.id)",
            rules: vec![people_rule()],
            finding_text: "rewrite rule note ON DELETE",
            failure_text: "rewrite rule note",
            remedy_sql: Some("DROP RULE note ON people"),
        },
        Misconfiguration {
            schema: "CREATE DOMAIN full_name AS text NOT NULL; CREATE TABLE people (id text, name full_name); \
                     INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            finding_text: "people.name does not allow NULL",
            failure_text: "people.name does not allow NULL",
            remedy_sql: Some("ALTER DOMAIN full_name DROP NOT NULL"),
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text, name text CHECK (name IS NOT NULL)); INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            finding_text: "people.name does not allow NULL",
            failure_text: "people_name_check",
            remedy_sql: Some("ALTER TABLE people DROP CONSTRAINT people_name_check"),
        },
        Misconfiguration {
            schema: "CREATE TABLE people (id text, name text NOT NULL); INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            finding_text: "people.name is NOT NULL",
            failure_text: "people.name is NOT NULL",
            remedy_sql: Some("ALTER TABLE people ALTER name DROP NOT NULL"),
        },
        Misconfiguration {
            schema: "CREATE EXTENSION lo; CREATE TABLE people (id text, photo lo); INSERT INTO people VALUES ('7', lo_create(0)); \
                     CREATE TRIGGER photo BEFORE UPDATE OR DELETE ON people FOR EACH ROW EXECUTE FUNCTION lo_manage(photo)",
            rules: vec![people_rule()],
            finding_text: "trigger photo on people removes large objects",
            failure_text: "trigger photo on people",
            remedy_sql: None,
        },
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn predicts_erasure_failures_and_suggests_working_remedies() {
    let fixture = PostgresFixture::empty().await;
    for case in misconfigurations() {
        let Misconfiguration {
            schema,
            finding_text,
            ..
        } = case;
        let sql = format!(
            "DROP PUBLICATION IF EXISTS changes; DROP SCHEMA IF EXISTS public, app, audit, held CASCADE; \
             CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC; {schema}"
        );
        fixture.server.execute(&sql).await;
        fixture.server
            .execute(&format!(
                "GRANT SELECT, DELETE, UPDATE ON ALL TABLES IN SCHEMA public TO {QUOTED_WORKER_ROLE}"
            ))
            .await;
        let connector = fixture.connector_for_rules(case.rules);
        let subjects = [identifiers(&[("id", "7")])];
        let before = run_check(&*connector).await;
        let errors = details_with_severity(Severity::Blocking, &before);
        let finding = errors.iter().find(|f| f.contains(finding_text));
        let finding = finding.unwrap_or_else(|| panic!("{finding_text}: {before:?}"));
        let result = erase(&*connector, &subjects).await;
        let result = result.map(|mut results| results.remove(0));
        let failure = match result {
            Ok(Ok(evidence)) => panic!("{finding_text}: {evidence:?}"),
            Ok(Err(failure)) | Err(failure) => failure,
        };
        assert!(
            failure.detail.contains(case.failure_text),
            "{finding_text}: {failure}"
        );
        let remedy_sql = case
            .remedy_sql
            .unwrap_or_else(|| &finding[finding.find("ALTER").expect("a statement")..]);
        fixture.server.execute(remedy_sql).await;
        let after = run_check(&*connector).await;
        assert_eq!(
            details_with_severity(Severity::Blocking, &after),
            [] as [&str; 0],
            "{remedy_sql}"
        );
        let result = erase(&*connector, &subjects).await.expect(finding_text);
        assert!(result[0].is_ok(), "{finding_text}: {result:?}");
    }
}

/// A schema with every kind of place outside the listed tables in which a subject's data may
/// remain.
const OMISSIONS_SCHEMA: &str = "CREATE TABLE people (id text PRIMARY KEY, name text, born date); \
     CREATE VIEW names AS SELECT id, name FROM people; CREATE MATERIALIZED VIEW letters AS SELECT * FROM names; \
     CREATE FUNCTION births() RETURNS SETOF date LANGUAGE sql BEGIN ATOMIC SELECT born FROM people; END; \
     CREATE MATERIALIZED VIEW years AS SELECT * FROM births(); \
     CREATE TABLE parcels (id int, person text REFERENCES people ON DELETE SET NULL, name text); \
     CREATE TABLE parks (id int, person text DEFAULT '' REFERENCES people ON DELETE SET DEFAULT, name text); \
     CREATE TABLE people_2020 AS SELECT * FROM people; \
     CREATE TABLE visits (at timestamptz, person_id text); \
     CREATE TABLE changes (was jsonb); CREATE TABLE history (was jsonb); \
     CREATE FUNCTION note() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS \
       'begin insert into changes values (to_jsonb(old)); return null; end'; \
     CREATE TRIGGER note AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION note(); \
     CREATE FUNCTION hidden() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS \
       'begin execute format(''insert into %I values ($1)'', tg_argv[0]) using to_jsonb(new); return new; end'; \
     CREATE TRIGGER hidden BEFORE INSERT ON people FOR EACH ROW EXECUTE FUNCTION hidden('history'); \
     CREATE FUNCTION soft() RETURNS trigger LANGUAGE plpgsql AS \
       'begin if old.name = ''keep'' then return null; end if; return old; end'; \
     CREATE TRIGGER soft BEFORE DELETE ON people FOR EACH ROW EXECUTE FUNCTION soft(); \
     CREATE RULE note AS ON INSERT TO people DO ALSO INSERT INTO arrivals VALUES (new.id); \
     CREATE TABLE calls (at date, number text) PARTITION BY RANGE (at); \
     CREATE TABLE calls_new PARTITION OF calls FOR VALUES FROM ('2020-01-01') TO ('2040-01-01'); \
     CREATE TABLE beings (number text); CREATE TABLE pets (photo oid) INHERITS (beings); SELECT lo_create(0); \
     CREATE PUBLICATION domicile_import FOR TABLE people; CREATE PUBLICATION warehouse FOR TABLE people WITH (publish = 'insert')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_every_kind_of_omission() {
    let fixture = postgres_with_grants(&format!(
        "CREATE TABLE arrivals (id text); {OMISSIONS_SCHEMA}"
    ))
    .await;
    let connector = fixture.connector_for_rules(vec![
        rule("people", "id", "personId", &[]),
        rule("calls_new", "number", "telephone", &[]),
        rule("pets", "number", "chip", &[]),
    ]);
    let findings = run_check(&*connector).await;
    assert_eq!(
        details_with_severity(Severity::Blocking, &findings),
        [] as [&str; 0]
    );
    let omissions = details_with_severity(Severity::Omission, &findings);
    let expected = [
        "materialized view letters retains data from people",
        "materialized view years retains data from people",
        "rows of parcels remain when the referenced rows of people are deleted",
        "rows of parks remain when the referenced rows of people are deleted",
        "people_2020 has exactly the same columns as people",
        "visits is not covered by the rules, and its column person_id",
        "trigger note on people writes to changes",
        "trigger hidden on people writes to tables whose names",
        "trigger soft on people may prevent rows from being deleted",
        "rewrite rule note on people references arrivals",
        "calls_new is a partition of calls, whose other partitions",
        "pets inherits from beings, whose other rows",
        "pets.photo may reference large objects",
        "publication warehouse replicates people to subscribers, which keep a copy and do not receive deletions",
        "change history: wait for the cutover of the import",
    ];
    for expected_text in expected {
        let count = omissions
            .iter()
            .filter(|f| f.contains(expected_text))
            .count();
        assert_eq!(count, 1, "{expected_text}: {omissions:#?}");
    }
    assert_eq!(omissions.len(), expected.len(), "{omissions:#?}");
}

/// The rules for a store cover only its application database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_other_declared_databases_of_store() {
    let fixture = postgres_with_grants("CREATE TABLE people (id text)").await;
    let connector = fixture.connector_for_rules(vec![rule("people", "id", "id", &[])]);
    fixture.server.execute("CREATE DATABASE elsewhere").await;
    assert_eq!(
        run_check(&*connector).await,
        [],
        "the database is not declared"
    );
    for sql in [
        "CREATE DATABASE billing",
        "ALTER DATABASE billing SET domicile.declared = 'on'",
    ] {
        fixture.server.execute(sql).await;
    }
    let findings = run_check(&*connector).await;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(
        findings[0].severity == Severity::Omission
            && findings[0].matches_acceptance("database billing")
    );
    // If the target is itself a declared database, the store's other databases are left to other
    // targets.
    fixture
        .server
        .execute("ALTER DATABASE app SET domicile.declared = 'on'")
        .await;
    assert_eq!(run_check(&*connector).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_no_findings_for_complete_rules() {
    let fixture = postgres_with_grants(
        "CREATE TABLE people (id text PRIMARY KEY, name text); \
         CREATE TABLE orders (id int PRIMARY KEY, person text REFERENCES people); CREATE INDEX ON orders (person); \
         CREATE TABLE lines (id int, order_id int REFERENCES orders ON DELETE CASCADE); \
         CREATE TABLE bills (id int PRIMARY KEY, person text REFERENCES people, name text); \
         CREATE TABLE products (id int PRIMARY KEY, name text); CREATE VIEW names AS SELECT name FROM people; \
         CREATE MATERIALIZED VIEW sold AS SELECT name FROM products; \
         CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'begin return new; end'; \
         CREATE TRIGGER stamp BEFORE UPDATE ON people FOR EACH ROW EXECUTE FUNCTION stamp()",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![
        rule("people", "id", "personId", &[]),
        rule("orders", "person", "personId", &[]),
        rule("bills", "person", "personId", &["person", "name"]),
    ]);
    assert_eq!(run_check(&*connector).await, []);
    // All missing tables are reported at once.
    let connector = fixture.connector_for_rules(vec![
        rule("people", "id", "personId", &[]),
        rule("guests", "id", "personId", &[]),
        rule("shop.staff", "id", "personId", &[]),
    ]);
    let findings = run_check(&*connector).await;
    let missing = details_with_severity(Severity::Blocking, &findings);
    assert!(missing[0].contains("no table guests in schema public"));
    assert!(missing[1].contains("no table staff in schema shop"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evidence_lists_materialized_views_that_may_retain_data() {
    let fixture = postgres_with_grants(
        "CREATE TABLE people (id text, name text); INSERT INTO people VALUES ('7', 'x'); \
         CREATE MATERIALIZED VIEW letters AS SELECT * FROM people",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![rule("people", "id", "id", &[])]);
    let subjects = [identifiers(&[("id", "7")])];
    let evidence = erase_ok(&*connector, &subjects).await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let Ok(Presence::Absent { evidence, .. }) = &presences[0] else {
        panic!("{presences:?}");
    };
    assert_eq!(evidence["mayStillBeShownBy"], json!(["letters"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listed_materialized_view_is_verified_after_refresh() {
    let fixture = postgres_with_grants(
        "CREATE TABLE people (id text, name text); INSERT INTO people VALUES ('7', 'x'), ('8', 'y'); \
         CREATE MATERIALIZED VIEW letters AS SELECT * FROM people",
    )
    .await;
    let connector = fixture.connector_for_rules(vec![
        rule("letters", "id", "id", &[]),
        rule("people", "id", "id", &[]),
    ]);
    let findings = run_check(&*connector).await;
    assert_eq!(findings.len(), 1, "{findings:?}");
    assert!(findings[0].severity == Severity::Advice && findings[0].detail.contains("letters"));
    let subjects = [identifiers(&[("id", "7")])];
    let evidence = erase_ok(&*connector, &subjects).await;
    assert_eq!(evidence[0]["rows"], json!({"letters": 0, "people": 1}));
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    fixture
        .server
        .execute("REFRESH MATERIALIZED VIEW letters")
        .await;
    let presences = probe(&*connector, &subjects, &evidence).await.unwrap();
    let Ok(Presence::Absent { evidence, .. }) = &presences[0] else {
        panic!("{presences:?}");
    };
    assert!(!evidence.contains_key("mayStillBeShownBy"));
    // With only the view listed, there is no table to erase from.
    let connector = fixture.connector_for_rules(vec![rule("letters", "id", "id", &[])]);
    let evidence = erase_ok(&*connector, &[identifiers(&[("id", "8")])]).await;
    assert_eq!(evidence[0]["rows"], json!({"letters": 0}));
    let connector = fixture.connector_for_rules(vec![rule("letters", "id", "id", &["name"])]);
    let findings = run_check(&*connector).await;
    assert!(
        details_with_severity(Severity::Blocking, &findings)[0]
            .contains("whose columns cannot be cleared")
    );
}
