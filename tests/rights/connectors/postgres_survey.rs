//! Tests the PostgreSQL coverage scan, which reports before any erasure what the rules do not cover
//! and what would make an erasure fail.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, Presence};
use domicile::ledger::model::{Finding, Severity};
use serde_json::json;

use super::postgres::{Postgres, rule};
use super::suite::{erase, erased, identifiers, probe};

const WORKER: &str = "\"rights-w-worker\"";

/// Starts a fixture with the given schema. The worker may erase from all tables that the schema
/// creates in `public`.
async fn world(schema: &str) -> Postgres {
    let world = Postgres::bare().await;
    world
        .server
        .sql(&format!(
            "{schema}; GRANT SELECT, DELETE, UPDATE ON ALL TABLES IN SCHEMA public TO {WORKER}"
        ))
        .await;
    world
}

async fn findings(c: &dyn Connector) -> Vec<Finding> {
    c.check().await.expect("the rule check succeeds")
}

fn of(weight: Severity, findings: &[Finding]) -> Vec<&str> {
    let of = findings.iter().filter(|f| f.severity == weight);
    of.map(|f| f.detail.as_str()).collect()
}

/// A schema and rules with which erasures fail. The scan must report the cause, and the remedy must
/// fix it.
struct Mistake {
    schema: &'static str,
    rules: Vec<TableErasure>,
    /// Text that the finding must contain.
    words: &'static str,
    /// Text that the erasure's error must contain.
    culprit: &'static str,
    /// The SQL that fixes the problem. If `None`, the finding contains the statement.
    cure: Option<&'static str>,
}

fn mistakes() -> Vec<Mistake> {
    let people = || rule("people", "id", "id", &[]);
    vec![
        Mistake {
            schema: "CREATE TABLE \"Order\" (id text); INSERT INTO \"Order\" VALUES ('7'); \
                     CREATE PUBLICATION changes FOR TABLE \"Order\"",
            rules: vec![rule("Order", "id", "id", &[])],
            words: "Order, which is in publication changes and has no replica identity",
            culprit: "of Order, which is in publication",
            cure: None,
        },
        Mistake {
            schema: "CREATE TABLE people (id text, at date) PARTITION BY RANGE (at); \
                     CREATE TABLE old PARTITION OF people FOR VALUES FROM ('2000-01-01') TO ('2050-01-01'); \
                     INSERT INTO people VALUES ('7', '2020-01-01'); \
                     CREATE PUBLICATION changes FOR ALL TABLES",
            rules: vec![people()],
            words: "of old, which is in publication changes",
            culprit: "of old, which is in publication",
            cure: None,
        },
        Mistake {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE loans (id int, person text REFERENCES people); INSERT INTO loans VALUES (1, '7')",
            rules: vec![people()],
            words: "foreign key loans_person_fkey blocks the erasure from people of data subjects who have rows in loans: \
                    add a rule for loans",
            culprit: "loans",
            cure: Some("ALTER TABLE loans DROP CONSTRAINT loans_person_fkey"),
        },
        Mistake {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE loans (id int PRIMARY KEY, person text REFERENCES people ON DELETE CASCADE); \
                     CREATE TABLE fees (loan int REFERENCES loans); \
                     INSERT INTO loans VALUES (1, '7'); INSERT INTO fees VALUES (1)",
            rules: vec![people()],
            words: "add rules for loans and fees. If no column of fees holds an identifier, use follow: {loan: loans}",
            culprit: "fees",
            cure: Some("ALTER TABLE fees DROP CONSTRAINT fees_loan_fkey"),
        },
        Mistake {
            schema: "CREATE TABLE people (id text PRIMARY KEY); INSERT INTO people VALUES ('7'); \
                     CREATE TABLE bills (person text REFERENCES people, name text); INSERT INTO bills VALUES ('7', 'x')",
            rules: vec![people(), rule("bills", "person", "id", &["name"])],
            words: "add person to clearColumns",
            culprit: "bills",
            cure: Some("ALTER TABLE bills DROP CONSTRAINT bills_person_fkey"),
        },
        Mistake {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE SCHEMA audit; CREATE TABLE audit.log (was jsonb); \
                     CREATE FUNCTION keep(old people) RETURNS void LANGUAGE plpgsql AS \
                       'begin insert into audit.log values (to_jsonb(old)); end'; \
                     CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin perform keep(old); return old; end'; \
                     CREATE TRIGGER note AFTER DELETE ON people FOR EACH ROW EXECUTE FUNCTION note()",
            rules: vec![people()],
            words: "trigger note on people writes to audit.log, but the worker's role lacks the privilege",
            culprit: "writes to audit.log",
            cure: None,
        },
        Mistake {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE SCHEMA held; CREATE TABLE held.back (id text); \
                     CREATE FUNCTION ask() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin if exists (select from held.back where id = old.id) then raise ''no''; end if; return old; end'; \
                     CREATE TRIGGER ask BEFORE DELETE ON people FOR EACH ROW EXECUTE FUNCTION ask()",
            rules: vec![people()],
            words: "trigger ask on people reads held.back, but the worker's role lacks the privilege",
            culprit: "reads held.back",
            cure: None,
        },
        Mistake {
            schema: "CREATE SCHEMA app; CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE TABLE app.counts (n int); \
                     GRANT USAGE ON SCHEMA app TO PUBLIC; GRANT ALL ON app.counts TO PUBLIC; \
                     CREATE FUNCTION app.count() RETURNS trigger LANGUAGE plpgsql AS \
                       'begin update counts set n = n - 1; return old; end'; \
                     CREATE TRIGGER count AFTER DELETE ON people FOR EACH ROW EXECUTE FUNCTION app.count()",
            rules: vec![people()],
            words: "updates app.counts, which is not in the search_path of the worker's role",
            culprit: "updates app.counts",
            cure: None,
        },
        Mistake {
            schema: "CREATE TABLE people (id text); INSERT INTO people VALUES ('7'); CREATE TABLE log (id text); \
                     CREATE RULE note AS ON DELETE TO people DO ALSO INSERT INTO log VALUES (old.id)",
            rules: vec![people()],
            words: "rewrite rule note ON DELETE",
            culprit: "rewrite rule note",
            cure: Some("DROP RULE note ON people"),
        },
        Mistake {
            schema: "CREATE DOMAIN full_name AS text NOT NULL; CREATE TABLE people (id text, name full_name); \
                     INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            words: "people.name does not allow NULL",
            culprit: "people.name does not allow NULL",
            cure: Some("ALTER DOMAIN full_name DROP NOT NULL"),
        },
        Mistake {
            schema: "CREATE TABLE people (id text, name text CHECK (name IS NOT NULL)); INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            words: "people.name does not allow NULL",
            culprit: "people_name_check",
            cure: Some("ALTER TABLE people DROP CONSTRAINT people_name_check"),
        },
        Mistake {
            schema: "CREATE TABLE people (id text, name text NOT NULL); INSERT INTO people VALUES ('7', 'x')",
            rules: vec![rule("people", "id", "id", &["name"])],
            words: "people.name is NOT NULL",
            culprit: "people.name is NOT NULL",
            cure: Some("ALTER TABLE people ALTER name DROP NOT NULL"),
        },
        Mistake {
            schema: "CREATE EXTENSION lo; CREATE TABLE people (id text, photo lo); INSERT INTO people VALUES ('7', lo_create(0)); \
                     CREATE TRIGGER photo BEFORE UPDATE OR DELETE ON people FOR EACH ROW EXECUTE FUNCTION lo_manage(photo)",
            rules: vec![people()],
            words: "trigger photo on people removes large objects",
            culprit: "trigger photo on people",
            cure: None,
        },
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_will_fail_is_said_before_and_what_is_said_helps() {
    let w = Postgres::bare().await;
    for mistake in mistakes() {
        let Mistake { schema, words, .. } = mistake;
        let sql = format!(
            "DROP PUBLICATION IF EXISTS changes; DROP SCHEMA IF EXISTS public, app, audit, held CASCADE; \
             CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC; {schema}"
        );
        w.server.sql(&sql).await;
        w.server
            .sql(&format!(
                "GRANT SELECT, DELETE, UPDATE ON ALL TABLES IN SCHEMA public TO {WORKER}"
            ))
            .await;
        let c = w.by(mistake.rules);
        let people = [identifiers(&[("id", "7")])];
        let before = findings(&*c).await;
        let fails = of(Severity::Blocking, &before);
        let told = fails.iter().find(|f| f.contains(words));
        let told = told.unwrap_or_else(|| panic!("{words}: {before:?}"));
        let erased = erase(&*c, &people).await;
        let erased = erased.map(|mut answers| answers.remove(0));
        let failure = match erased {
            Ok(Ok(evidence)) => panic!("{words}: {evidence:?}"),
            Ok(Err(failure)) | Err(failure) => failure,
        };
        assert!(
            failure.detail.contains(mistake.culprit),
            "{words}: {failure}"
        );
        let cure = mistake
            .cure
            .unwrap_or_else(|| &told[told.find("ALTER").expect("a statement")..]);
        w.server.sql(cure).await;
        let after = findings(&*c).await;
        assert_eq!(of(Severity::Blocking, &after), [] as [&str; 0], "{cure}");
        let erased = erase(&*c, &people).await.expect(words);
        assert!(erased[0].is_ok(), "{words}: {erased:?}");
    }
}

/// A schema with every kind of place outside the listed tables in which a subject's data may
/// remain.
const LEFT_OUT: &str = "CREATE TABLE people (id text PRIMARY KEY, name text, born date); \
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
     CREATE PUBLICATION warehouse FOR TABLE people WITH (publish = 'insert')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_rules_leave_out_is_named() {
    let w = world(&format!("CREATE TABLE arrivals (id text); {LEFT_OUT}")).await;
    let c = w.by(vec![
        rule("people", "id", "personId", &[]),
        rule("calls_new", "number", "telephone", &[]),
        rule("pets", "number", "chip", &[]),
    ]);
    let all = findings(&*c).await;
    assert_eq!(of(Severity::Blocking, &all), [] as [&str; 0]);
    let left_out = of(Severity::Omission, &all);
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
    ];
    for words in expected {
        let told = left_out.iter().filter(|f| f.contains(words)).count();
        assert_eq!(told, 1, "{words}: {left_out:#?}");
    }
    assert_eq!(left_out.len(), expected.len(), "{left_out:#?}");
}

/// The rules for a store cover only its application database.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_databases_of_a_store_are_named() {
    let w = world("CREATE TABLE people (id text)").await;
    let c = w.by(vec![rule("people", "id", "id", &[])]);
    w.server.sql("CREATE DATABASE elsewhere").await;
    assert_eq!(findings(&*c).await, [], "the database is not declared");
    for sql in [
        "CREATE DATABASE billing",
        "ALTER DATABASE billing SET domicile.declared = 'on'",
    ] {
        w.server.sql(sql).await;
    }
    let all = findings(&*c).await;
    assert_eq!(all.len(), 1, "{all:?}");
    assert!(all[0].severity == Severity::Omission && all[0].matches_acceptance("database billing"));
    // If the target is itself a declared database, the store's other databases are left to other
    // targets.
    w.server
        .sql("ALTER DATABASE app SET domicile.declared = 'on'")
        .await;
    assert_eq!(findings(&*c).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_said_where_nothing_is_wrong() {
    let w = world(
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
    let c = w.by(vec![
        rule("people", "id", "personId", &[]),
        rule("orders", "person", "personId", &[]),
        rule("bills", "person", "personId", &["person", "name"]),
    ]);
    assert_eq!(findings(&*c).await, []);
    // All missing tables are reported at once.
    let c = w.by(vec![
        rule("people", "id", "personId", &[]),
        rule("guests", "id", "personId", &[]),
        rule("shop.staff", "id", "personId", &[]),
    ]);
    let all = findings(&*c).await;
    let missing = of(Severity::Blocking, &all);
    assert!(missing[0].contains("no table guests in schema public"));
    assert!(missing[1].contains("no table staff in schema shop"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proof_names_the_views_that_may_show_the_person() {
    let w = world(
        "CREATE TABLE people (id text, name text); INSERT INTO people VALUES ('7', 'x'); \
         CREATE MATERIALIZED VIEW letters AS SELECT * FROM people",
    )
    .await;
    let c = w.by(vec![rule("people", "id", "id", &[])]);
    let people = [identifiers(&[("id", "7")])];
    let evidence = erased(&*c, &people).await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    let Ok(Presence::Absent { evidence, .. }) = &seen[0] else {
        panic!("{seen:?}");
    };
    assert_eq!(evidence.0["mayStillBeShownBy"], json!(["letters"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listed_materialized_view_is_gone_when_it_is_refreshed() {
    let w = world(
        "CREATE TABLE people (id text, name text); INSERT INTO people VALUES ('7', 'x'), ('8', 'y'); \
         CREATE MATERIALIZED VIEW letters AS SELECT * FROM people",
    )
    .await;
    let c = w.by(vec![
        rule("letters", "id", "id", &[]),
        rule("people", "id", "id", &[]),
    ]);
    let all = findings(&*c).await;
    assert_eq!(all.len(), 1, "{all:?}");
    assert!(all[0].severity == Severity::Advice && all[0].detail.contains("letters"));
    let people = [identifiers(&[("id", "7")])];
    let evidence = erased(&*c, &people).await;
    assert_eq!(evidence[0].0["rows"], json!({"letters": 0, "people": 1}));
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    w.server.sql("REFRESH MATERIALIZED VIEW letters").await;
    let seen = probe(&*c, &people, &evidence).await.unwrap();
    let Ok(Presence::Absent { evidence, .. }) = &seen[0] else {
        panic!("{seen:?}");
    };
    assert!(!evidence.0.contains_key("mayStillBeShownBy"));
    // With only the view listed, there is no table to erase from.
    let c = w.by(vec![rule("letters", "id", "id", &[])]);
    let evidence = erased(&*c, &[identifiers(&[("id", "8")])]).await;
    assert_eq!(evidence[0].0["rows"], json!({"letters": 0}));
    let c = w.by(vec![rule("letters", "id", "id", &["name"])]);
    let all = findings(&*c).await;
    assert!(of(Severity::Blocking, &all)[0].contains("whose columns cannot be cleared"));
}
