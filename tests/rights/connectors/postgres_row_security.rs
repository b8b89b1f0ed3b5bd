//! Tests that rows hidden by row-level security are never reported as erased, and never omitted
//! from an export.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Presence;

use super::postgres::{WORKER_ROLE, postgres_with_schema, row_counts, rule};
use super::suite::{assert_absent, erase, erase_ok, export, export_ok, identifiers, probe};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn row_level_security_requires_bypassrls() {
    let fixture = postgres_with_schema(
        "CREATE ROLE app; CREATE TABLE doc (id int PRIMARY KEY, tenant int, email text); \
         CREATE TABLE note (doc int REFERENCES doc); CREATE TABLE tag (doc int REFERENCES doc ON DELETE CASCADE); \
         INSERT INTO doc VALUES (1, 1, 'eva'), (2, 2, 'eva'), (3, 2, 'bob'); \
         INSERT INTO note VALUES (2), (3); INSERT INTO tag VALUES (2), (3); \
         ALTER TABLE doc OWNER TO app, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         ALTER TABLE note OWNER TO app, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         ALTER TABLE tag OWNER TO app, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY everything ON doc USING (true); CREATE POLICY one ON doc AS RESTRICTIVE USING (tenant = 1)",
    )
    .await;
    let notes = TableErasure {
        table: "note".into(),
        follow: [("doc".to_owned(), "doc".to_owned())].into(),
        ..TableErasure::default()
    };
    let connector = fixture.connector_for_rules(vec![rule("doc", "email", "email", &[]), notes]);
    let eva = [identifiers(&[("email", "eva")])];
    let alter_role = async |attribute: &str| {
        let sql = format!("ALTER ROLE \"{WORKER_ROLE}\" {attribute}");
        fixture.server.execute(&sql).await;
    };

    alter_role("BYPASSRLS").await;
    let presences = probe(&*connector, &eva, &[]).await.unwrap();
    assert_eq!(presences, [Ok(Presence::Present)]);
    let (evidence, _) = export_ok(&*connector, &eva[0]).await;
    let rows = &evidence["rows"];
    assert_eq!((&rows["doc"], &rows["note"]), (&2.into(), &1.into()));

    // The change also applies to the connector's open sessions.
    alter_role("NOBYPASSRLS").await;
    for failure in [
        erase(&*connector, &eva).await.unwrap_err(),
        probe(&*connector, &eva, &[]).await.unwrap_err(),
        export(&*connector, &eva[0], usize::MAX)
            .await
            .0
            .unwrap_err(),
    ] {
        assert!(failure.detail.contains("needs BYPASSRLS"), "{failure}");
    }

    alter_role("BYPASSRLS").await;
    let evidence = erase_ok(&*connector, &eva).await;
    assert_eq!(row_counts(&evidence[0]), ["doc 2", "note 1"]);
    assert_absent(&*connector, &eva, &evidence).await;
    let remaining_sql = "SELECT concat_ws(' ', (SELECT id FROM doc), (SELECT doc FROM note), (SELECT doc FROM tag))";
    assert_eq!(fixture.server.query_value(remaining_sql).await, "3 3 3");
}
