//! Tests PostgreSQL rules with a schema pattern, which apply to the same table in every tenant's
//! schema.

use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits, Presence, FailureReason};
use domicile::ledger::model::{Identifiers, Severity};
use serde_json::{Value, json};

use super::postgres::{Postgres, ROLE, taken, target, world};
use super::suite::{Piece, erase, erased, export, exported, identifiers, probe, proven};

const SHARED: &str = "CREATE TABLE login (id serial PRIMARY KEY, email text); INSERT INTO login (email) VALUES ('eva'), ('bob')";

/// Returns the SQL that creates a tenant. Eva and Bob swap their contact ids between tenants.
fn tenant(schema: &str, eva: u32) -> String {
    format!(
        "CREATE SCHEMA {schema}; CREATE TABLE {schema}.contact (id serial PRIMARY KEY, email text); \
         CREATE TABLE {schema}.note (contact_id int REFERENCES {schema}.contact, text text); \
         CREATE TABLE {schema}.seat (login_id int REFERENCES login); \
         INSERT INTO {schema}.contact VALUES ({eva}, 'eva'), (3 - {eva}, 'bob'); \
         INSERT INTO {schema}.note SELECT id, email FROM {schema}.contact; INSERT INTO {schema}.seat VALUES (1), (2);"
    )
}

fn grant(schema: &str) -> String {
    format!(
        "GRANT USAGE ON SCHEMA {schema} TO \"{ROLE}\"; GRANT SELECT, DELETE ON ALL TABLES IN SCHEMA {schema} TO \"{ROLE}\";"
    )
}

async fn tenants(count: u32) -> Postgres {
    let w = world(SHARED).await;
    let admin = w.server.admin().await;
    for number in 1..=count {
        let schema = format!("t{number}");
        let sql = tenant(&schema, 1 + number % 2) + &grant(&schema);
        admin.batch_execute(&sql).await.unwrap();
    }
    w
}

fn rules(pattern: &str) -> Value {
    json!([
        {"table": "login", "where": {"email": "email"}},
        {"table": format!("{pattern}.contact"), "where": {"email": "email"}},
        {"table": format!("{pattern}.note"), "follow": {"contact_id": format!("{pattern}.contact")}},
        {"table": format!("{pattern}.seat"), "follow": {"login_id": "login"}},
    ])
}

fn connector(w: &Postgres, rules: Value) -> Box<dyn Connector> {
    let database = w.database(&[&w.server.address]);
    let rules = serde_json::from_value(rules).unwrap();
    // Many tenants take thousands of round trips, which must not time out on a loaded machine.
    let timeout = Duration::from_secs(600);
    let limits = ConnectorLimits {
        response: timeout,
        operation: timeout,
        ..ConnectorLimits::default()
    };
    w.of(&target("app", Some(database), rules), limits)
}

fn eva() -> [Identifiers; 1] {
    [identifiers(&[("email", "eva")])]
}

async fn erase_from_tenants(count: u32) {
    let w = tenants(count).await;
    let c = connector(&w, rules("t*"));
    assert_eq!(c.check().await.unwrap(), []);
    let (_, pieces) = exported(&*c, &eva()[0]).await;
    assert_eq!(pieces.len(), 1 + 3 * count as usize);
    let note = Piece::Record("t1.note".into(), json!({"contact_id": 2, "text": "eva"}));
    assert!(pieces.contains(&note), "{pieces:?}");

    // A failure in the last statement undoes the earlier ones.
    let blocker =
        "CREATE TABLE dispute (login_id int REFERENCES login); INSERT INTO dispute VALUES (1)";
    w.server.sql(blocker).await;
    assert!(erase(&*c, &eva()).await.unwrap()[0].is_err());
    assert_eq!(w.server.value("SELECT count(*) FROM t1.note").await, "2");
    w.server.sql("DROP TABLE dispute").await;

    let evidence = erased(&*c, &eva()).await;
    let expected = ["contact", "note", "seat"].map(|table| format!("t*.{table} {count}"));
    assert_eq!(taken(&evidence[0])[0], "login 1");
    assert_eq!(taken(&evidence[0])[1..], expected);
    proven(&*c, &eva(), &evidence).await;
    for schema in ["t1", "t2", "t9"] {
        let left = format!(
            "SELECT concat_ws(' ', (SELECT email FROM {schema}.contact), (SELECT text FROM {schema}.note), (SELECT login_id FROM {schema}.seat))"
        );
        assert_eq!(w.server.value(&left).await, "bob bob 2");
    }
    // The last tenant by name is read back by a later statement.
    w.server
        .sql("INSERT INTO t9.contact VALUES (7, 'eva')")
        .await;
    let seen = probe(&*c, &eva(), &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_tenants_than_fit_one_statement_are_erased_from_together() {
    erase_from_tenants(30).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: creates 1,500 tables"]
async fn five_hundred_tenants_are_erased_from_together() {
    erase_from_tenants(500).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_tenant_is_never_missed() {
    let w = tenants(1).await;
    // Neither an empty schema nor one that does not match is a tenant.
    w.server
        .sql(&format!(
            "CREATE SCHEMA t0; {}",
            tenant("other", 1).replace("(1), (2)", "(2)")
        ))
        .await;
    let c = connector(&w, rules("t*"));
    let evidence = erased(&*c, &eva()).await;
    proven(&*c, &eva(), &evidence).await;
    let refused = async |expected: &str| {
        for failure in [
            erase(&*c, &eva()).await.unwrap_err(),
            probe(&*c, &eva(), &evidence).await.unwrap_err(),
            export(&*c, &eva()[0], usize::MAX).await.0.unwrap_err(),
        ] {
            assert!(failure.detail.contains(expected), "{failure}");
        }
    };

    let odd = "\"t.*\"";
    w.server
        .sql(&tenant(odd, 1).replace("(1), (2)", "(2)"))
        .await;
    refused("cannot use schema t.*").await;
    w.server.sql(&grant(odd)).await;
    let seen = probe(&*c, &eva(), &evidence).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    let again = erased(&*c, &eva()).await;
    assert_eq!(taken(&again[0]), ["t*.contact 1", "t*.note 1"]);
    assert_eq!(w.server.value("SELECT count(*) FROM other.note").await, "2");

    w.server.sql("ALTER TABLE t1.note RENAME TO memo").await;
    refused("no table note in schema t1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_that_would_mix_up_tenants_are_refused() {
    let w = tenants(2).await;
    let contacts = json!({"table": "t*.contact", "where": {"email": "email"}});
    let subject = [identifiers(&[
        ("email", "eva"),
        ("id", "1"),
        ("contactId", "1"),
    ])];
    for (rule, reason, expected) in [
        (
            json!({"table": "t*.contact", "where": {"id": "id"}}),
            FailureReason::Refused,
            "t1.contact.id is generated by a per-tenant sequence",
        ),
        (
            json!({"table": "t*.note", "where": {"contact_id": "id"}}),
            FailureReason::Refused,
            "t1.note.contact_id is generated by a per-tenant sequence",
        ),
        (
            json!({"table": "login", "follow": {"id": "t*.contact"}}),
            FailureReason::Refused,
            "unique only within one tenant",
        ),
        (
            json!({"table": "*.note", "follow": {"contact_id": "t*.contact"}}),
            FailureReason::Refused,
            "unique only within one tenant",
        ),
        (
            json!({"table": "x*.note", "where": {"text": "email"}}),
            FailureReason::Missing,
            "no schema has a table that matches x*.note",
        ),
    ] {
        let c = connector(&w, json!([contacts, rule]));
        let failure = erase(&*c, &subject).await.unwrap_err();
        assert_eq!(failure.reason, reason, "{failure}");
        assert!(failure.detail.contains(expected), "{failure}");
        assert_eq!(c.check().await.unwrap_err(), failure);
    }
    // A shared table's key means the same in all tenants, and a second column distinguishes
    // tenants. `*` skips the public schema.
    let c = connector(
        &w,
        json!([
            {"table": "*.seat", "where": {"login_id": "id"}},
            {"table": "*.note", "where": {"contact_id": "contactId", "text": "email"}},
        ]),
    );
    assert_eq!(
        taken(&erased(&*c, &subject).await[0]),
        ["*.note 1", "*.seat 2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn referenced_and_cascading_rows_are_reached_within_each_tenant() {
    let w = world("").await;
    for (schema, eva) in [("t1", 1), ("t2", 2)] {
        let sql = format!(
            "CREATE SCHEMA {schema}; CREATE TABLE {schema}.address (id int PRIMARY KEY, street text); \
             CREATE TABLE {schema}.contact (email text PRIMARY KEY, address_id int REFERENCES {schema}.address); \
             CREATE TABLE {schema}.tag (owner text REFERENCES {schema}.contact ON DELETE CASCADE); \
             INSERT INTO {schema}.address VALUES ({eva}, 'Elm'), (3 - {eva}, 'Oak'); \
             INSERT INTO {schema}.contact VALUES ('eva', {eva}), ('bob', 3 - {eva}); \
             INSERT INTO {schema}.tag VALUES ('eva'), ('bob');"
        );
        w.server.sql(&(sql + &grant(schema))).await;
    }
    let c = connector(
        &w,
        json!([
            {"table": "t*.contact", "where": {"email": "email"}},
            {"table": "t*.address", "referencedBy": {"address_id": "t*.contact"}},
        ]),
    );
    let (evidence, _) = exported(&*c, &eva()[0]).await;
    let tables = ["address", "contact", "tag"];
    let expected = ["t1", "t2"].map(|schema| tables.map(|table| format!("{schema}.{table} 1")));
    assert_eq!(taken(&evidence), expected.concat());
    let evidence = erased(&*c, &eva()).await;
    proven(&*c, &eva(), &evidence).await;
    let left = "SELECT (SELECT street FROM t1.address) || (SELECT street FROM t2.address)";
    assert_eq!(w.server.value(left).await, "OakOak");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlisted_table_is_one_finding_for_all_tenants() {
    let w = tenants(3).await;
    for schema in ["t2", "t3", "public"] {
        w.server
            .sql(&format!("CREATE TABLE {schema}.newsletter (email text)"))
            .await;
    }
    let findings = connector(&w, rules("t*")).check().await.unwrap();
    let found: Vec<_> = findings.iter().map(|f| (f.severity, f.name())).collect();
    assert_eq!(
        found,
        [
            (Severity::Omission, "newsletter"),
            (Severity::Omission, "t*.newsletter")
        ]
    );
    assert!(
        findings[1].detail.starts_with("t2.newsletter"),
        "{findings:?}"
    );
}
