//! Tests PostgreSQL rules with a schema pattern, which apply to the same table in every tenant's
//! schema.

use std::time::Duration;

use domicile::connectors::{Connector, ConnectorLimits, FailureReason, Presence};
use domicile::requests::model::{Identifiers, Severity};
use serde_json::{Value, json};

use super::postgres::{PostgresFixture, WORKER_ROLE, postgres_with_schema, row_counts, target};
use super::suite::{
    ExportItem, assert_absent, erase, erase_ok, export, export_ok, identifiers, probe,
};

const SHARED_TABLE_SQL: &str = "CREATE TABLE login (id serial PRIMARY KEY, email text); INSERT INTO login (email) VALUES ('eva'), ('bob')";

/// Returns the SQL that creates a tenant. Eva and Bob swap their contact ids between tenants.
fn create_tenant_sql(schema: &str, eva_id: u32) -> String {
    format!(
        "CREATE SCHEMA {schema}; CREATE TABLE {schema}.contact (id serial PRIMARY KEY, email text); \
         CREATE TABLE {schema}.note (contact_id int REFERENCES {schema}.contact, text text); \
         CREATE TABLE {schema}.seat (login_id int REFERENCES login); \
         INSERT INTO {schema}.contact VALUES ({eva_id}, 'eva'), (3 - {eva_id}, 'bob'); \
         INSERT INTO {schema}.note SELECT id, email FROM {schema}.contact; INSERT INTO {schema}.seat VALUES (1), (2);"
    )
}

fn grant_sql(schema: &str) -> String {
    format!(
        "GRANT USAGE ON SCHEMA {schema} TO \"{WORKER_ROLE}\"; GRANT SELECT, DELETE ON ALL TABLES IN SCHEMA {schema} TO \"{WORKER_ROLE}\";"
    )
}

async fn start_with_tenants(count: u32) -> PostgresFixture {
    let postgres = postgres_with_schema(SHARED_TABLE_SQL).await;
    let admin = postgres.server.connect_as_superuser().await;
    for number in 1..=count {
        let schema = format!("t{number}");
        let sql = create_tenant_sql(&schema, 1 + number % 2) + &grant_sql(&schema);
        admin.batch_execute(&sql).await.unwrap();
    }
    postgres
}

fn rules(pattern: &str) -> Value {
    json!([
        {"table": "login", "where": {"email": "email"}},
        {"table": format!("{pattern}.contact"), "where": {"email": "email"}},
        {"table": format!("{pattern}.note"), "follow": {"contact_id": format!("{pattern}.contact")}},
        {"table": format!("{pattern}.seat"), "follow": {"login_id": "login"}},
    ])
}

fn connector_with_rules(postgres: &PostgresFixture, rules: Value) -> Box<dyn Connector> {
    let database = postgres.database(&[&postgres.server.address]);
    let rules = serde_json::from_value(rules).unwrap();
    // Many tenants take thousands of round trips, which must not time out on a loaded machine.
    let timeout = Duration::from_secs(600);
    let limits = ConnectorLimits {
        response: timeout,
        operation: timeout,
        ..ConnectorLimits::default()
    };
    postgres.connector_for_target(&target("app", Some(database), rules), limits)
}

fn eva() -> [Identifiers; 1] {
    [identifiers(&[("email", "eva")])]
}

async fn erase_from_tenants(count: u32) {
    let postgres = start_with_tenants(count).await;
    let connector = connector_with_rules(&postgres, rules("t*"));
    assert_eq!(connector.check().await.unwrap(), []);
    let (_, items) = export_ok(&*connector, &eva()[0]).await;
    assert_eq!(items.len(), 1 + 3 * count as usize);
    let note = ExportItem::Record("t1.note".into(), json!({"contact_id": 2, "text": "eva"}));
    assert!(items.contains(&note), "{items:?}");

    // A failure in the last statement undoes the earlier ones.
    let blocker =
        "CREATE TABLE dispute (login_id int REFERENCES login); INSERT INTO dispute VALUES (1)";
    postgres.server.execute(blocker).await;
    assert!(erase(&*connector, &eva()).await.unwrap()[0].is_err());
    assert_eq!(
        postgres
            .server
            .query_value("SELECT count(*) FROM t1.note")
            .await,
        "2"
    );
    postgres.server.execute("DROP TABLE dispute").await;

    let evidence = erase_ok(&*connector, &eva()).await;
    let expected = ["contact", "note", "seat"].map(|table| format!("t*.{table} {count}"));
    assert_eq!(row_counts(&evidence[0])[0], "login 1");
    assert_eq!(row_counts(&evidence[0])[1..], expected);
    assert_absent(&*connector, &eva(), &evidence).await;
    for schema in ["t1", "t2", "t9"] {
        let remaining_sql = format!(
            "SELECT concat_ws(' ', (SELECT email FROM {schema}.contact), (SELECT text FROM {schema}.note), (SELECT login_id FROM {schema}.seat))"
        );
        assert_eq!(
            postgres.server.query_value(&remaining_sql).await,
            "bob bob 2"
        );
    }
    // The last tenant by name is read back by a later statement.
    postgres
        .server
        .execute("INSERT INTO t9.contact VALUES (7, 'eva')")
        .await;
    let presences = probe(&*connector, &eva(), &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erases_more_tenants_than_fit_in_one_statement() {
    erase_from_tenants(30).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: creates 1,500 tables"]
async fn erases_500_tenants_in_one_transaction() {
    erase_from_tenants(500).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn discovers_new_tenant_schemas() {
    let postgres = start_with_tenants(1).await;
    // Neither an empty schema nor one that does not match is a tenant.
    postgres
        .server
        .execute(&format!(
            "CREATE SCHEMA t0; {}",
            create_tenant_sql("other", 1).replace("(1), (2)", "(2)")
        ))
        .await;
    let connector = connector_with_rules(&postgres, rules("t*"));
    let evidence = erase_ok(&*connector, &eva()).await;
    assert_absent(&*connector, &eva(), &evidence).await;
    let assert_all_fail_with = async |expected: &str| {
        for failure in [
            erase(&*connector, &eva()).await.unwrap_err(),
            probe(&*connector, &eva(), &evidence).await.unwrap_err(),
            export(&*connector, &eva()[0], usize::MAX)
                .await
                .0
                .unwrap_err(),
        ] {
            assert!(failure.detail.contains(expected), "{failure}");
        }
    };

    let unusual_schema = "\"t.*\"";
    postgres
        .server
        .execute(&create_tenant_sql(unusual_schema, 1).replace("(1), (2)", "(2)"))
        .await;
    assert_all_fail_with("cannot use schema t.*").await;
    postgres.server.execute(&grant_sql(unusual_schema)).await;
    let presences = probe(&*connector, &eva(), &evidence).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    let second_evidence = erase_ok(&*connector, &eva()).await;
    assert_eq!(
        row_counts(&second_evidence[0]),
        ["t*.contact 1", "t*.note 1"]
    );
    assert_eq!(
        postgres
            .server
            .query_value("SELECT count(*) FROM other.note")
            .await,
        "2"
    );

    postgres
        .server
        .execute("ALTER TABLE t1.note RENAME TO memo")
        .await;
    assert_all_fail_with("no table note in schema t1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_rules_that_would_mix_up_tenants() {
    let postgres = start_with_tenants(2).await;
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
        let connector = connector_with_rules(&postgres, json!([contacts, rule]));
        let failure = erase(&*connector, &subject).await.unwrap_err();
        assert_eq!(failure.reason, reason, "{failure}");
        assert!(failure.detail.contains(expected), "{failure}");
        assert_eq!(connector.check().await.unwrap_err(), failure);
    }
    // A shared table's key means the same in all tenants, and a second column distinguishes
    // tenants. `*` skips the public schema.
    let connector = connector_with_rules(
        &postgres,
        json!([
            {"table": "*.seat", "where": {"login_id": "id"}},
            {"table": "*.note", "where": {"contact_id": "contactId", "text": "email"}},
        ]),
    );
    assert_eq!(
        row_counts(&erase_ok(&*connector, &subject).await[0]),
        ["*.note 1", "*.seat 2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_references_and_cascades_within_each_tenant() {
    let postgres = postgres_with_schema("").await;
    for (schema, eva_id) in [("t1", 1), ("t2", 2)] {
        let sql = format!(
            "CREATE SCHEMA {schema}; CREATE TABLE {schema}.address (id int PRIMARY KEY, street text); \
             CREATE TABLE {schema}.contact (email text PRIMARY KEY, address_id int REFERENCES {schema}.address); \
             CREATE TABLE {schema}.tag (owner text REFERENCES {schema}.contact ON DELETE CASCADE); \
             INSERT INTO {schema}.address VALUES ({eva_id}, 'Elm'), (3 - {eva_id}, 'Oak'); \
             INSERT INTO {schema}.contact VALUES ('eva', {eva_id}), ('bob', 3 - {eva_id}); \
             INSERT INTO {schema}.tag VALUES ('eva'), ('bob');"
        );
        postgres.server.execute(&(sql + &grant_sql(schema))).await;
    }
    let connector = connector_with_rules(
        &postgres,
        json!([
            {"table": "t*.contact", "where": {"email": "email"}},
            {"table": "t*.address", "referencedBy": {"address_id": "t*.contact"}},
        ]),
    );
    let (evidence, _) = export_ok(&*connector, &eva()[0]).await;
    let tables = ["address", "contact", "tag"];
    let expected = ["t1", "t2"].map(|schema| tables.map(|table| format!("{schema}.{table} 1")));
    assert_eq!(row_counts(&evidence), expected.concat());
    let evidence = erase_ok(&*connector, &eva()).await;
    assert_absent(&*connector, &eva(), &evidence).await;
    let remaining_sql = "SELECT (SELECT street FROM t1.address) || (SELECT street FROM t2.address)";
    assert_eq!(postgres.server.query_value(remaining_sql).await, "OakOak");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_unlisted_table_once_for_all_tenants() {
    let postgres = start_with_tenants(3).await;
    for schema in ["t2", "t3", "public"] {
        postgres
            .server
            .execute(&format!("CREATE TABLE {schema}.newsletter (email text)"))
            .await;
    }
    let findings = connector_with_rules(&postgres, rules("t*"))
        .check()
        .await
        .unwrap();
    let severities: Vec<_> = findings.iter().map(|f| (f.severity, f.name())).collect();
    assert_eq!(
        severities,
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
