//! Tests the remedy for each missing privilege, in a store and on an external server.

use std::path::Path;

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, build_connector};
use domicile::requests::model::{PENDING_GRANT, is_pending_grant};
use serde_json::json;

use super::postgres::{PostgresFixture, WORKER_ROLE, target};
use super::redis::write_url;
use super::suite::TEST_LIMITS;
use crate::postgres_server::PORT;
use crate::servers::temp_dir;

const SCHEMA: &str = "CREATE ROLE plain LOGIN PASSWORD 'secret'; \
    CREATE TABLE fresh (id bigint); CREATE TABLE readable (id bigint, name text); CREATE TABLE partly (id bigint, note text); \
    CREATE TABLE hidden (id bigint); ALTER TABLE hidden ENABLE ROW LEVEL SECURITY; \
    CREATE SCHEMA closed; CREATE TABLE closed.t (id bigint); \
    CREATE TABLE author (id bigint PRIMARY KEY); CREATE TABLE post (author_id bigint REFERENCES author ON DELETE CASCADE); \
    CREATE TABLE address (id bigint PRIMARY KEY); CREATE TABLE buyer (id bigint PRIMARY KEY, address_id bigint REFERENCES address); \
    CREATE TABLE depot (address_id bigint REFERENCES address); \
    CREATE TABLE audited (id bigint); CREATE TABLE log (id bigint); \
    CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO log VALUES (1); RETURN OLD; END'; \
    CREATE TRIGGER audit AFTER DELETE ON audited FOR EACH ROW EXECUTE FUNCTION audit(); \
    GRANT SELECT ON readable TO PUBLIC; GRANT SELECT (id), DELETE ON partly TO PUBLIC; \
    GRANT ALL ON hidden, author, address, buyer, audited TO PUBLIC";

async fn find_detail(connector: &dyn Connector, problem: &str) -> String {
    let findings = connector.check().await.unwrap();
    let found = findings.iter().find(|f| f.detail.contains(problem));
    let found = found.unwrap_or_else(|| panic!("{problem}: {findings:?}"));
    found.detail.clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advises_only_grants_that_no_store_makes() {
    let fixture = PostgresFixture::empty().await;
    fixture.server.execute(SCHEMA).await;
    let dir = temp_dir();
    let address = &fixture.server.address;
    let url = format!("postgresql://plain:secret@{address}:{PORT}/app?sslmode=disable");
    write_url(dir.path(), "shop", &url);
    let by_id = |table: &str| json!({"table": table, "where": {"id": "id"}});
    let clear = |table: &str, column: &str| json!({"table": table, "where": {"id": "id"}, "clearColumns": [column]});
    let parent = json!({"table": "address", "referencedBy": {"address_id": "buyer"}});
    for (rules, problem, instruction) in [
        (
            json!([by_id("fresh")]),
            "cannot delete from fresh",
            "GRANT DELETE",
        ),
        (
            json!([clear("fresh", "id")]),
            "cannot read fresh.id",
            "GRANT SELECT",
        ),
        (
            json!([clear("readable", "name")]),
            "cannot update readable.name",
            "GRANT UPDATE",
        ),
        (
            json!([by_id("closed.t")]),
            "cannot use schema closed",
            "GRANT USAGE",
        ),
        (
            json!([by_id("hidden")]),
            "row-level security on hidden",
            "ALTER ROLE",
        ),
        (
            json!([by_id("partly")]),
            "cannot read partly.note",
            "GRANT SELECT",
        ),
        (
            json!([by_id("author")]),
            "exports omit post",
            "grant the worker SELECT",
        ),
        (
            json!([by_id("buyer"), parent]),
            "in all rows of depot",
            "GRANT SELECT",
        ),
    ] {
        let rules: Vec<TableErasure> = serde_json::from_value(rules).unwrap();
        let detail = find_detail(&*fixture.connector_for_rules(rules.clone()), problem).await;
        assert!(
            detail.ends_with(PENDING_GRANT) && !detail.contains(instruction),
            "{detail}"
        );

        let external = target("shop", None, rules);
        let external = build_connector(
            &external,
            Path::new("/"),
            dir.path(),
            WORKER_ROLE,
            TEST_LIMITS,
        );
        let detail = find_detail(&*external.unwrap(), problem).await;
        assert!(
            detail.contains(instruction) && !is_pending_grant(&detail),
            "{detail}"
        );
    }
    // A store does not grant what triggers need.
    let rules = serde_json::from_value(json!([by_id("audited")])).unwrap();
    let detail = find_detail(&*fixture.connector_for_rules(rules), "lacks the privilege").await;
    assert!(
        detail.contains("SECURITY DEFINER") && !is_pending_grant(&detail),
        "{detail}"
    );
}
