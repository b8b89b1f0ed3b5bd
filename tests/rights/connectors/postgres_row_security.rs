//! Tests that rows hidden by row-level security are never reported as erased, and never omitted
//! from an export.

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::Presence;

use super::postgres::{ROLE, rule, taken, world};
use super::suite::{erase, erased, export, exported, identifiers, probe, proven};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_rows_are_reached_or_the_table_is_refused() {
    let w = world(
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
    let c = w.by(vec![rule("doc", "email", "email", &[]), notes]);
    let eva = [identifiers(&[("email", "eva")])];
    let set = async |attribute: &str| {
        let change = format!("ALTER ROLE \"{ROLE}\" {attribute}");
        w.server.sql(&change).await;
    };

    set("BYPASSRLS").await;
    let seen = probe(&*c, &eva, &[]).await.unwrap();
    assert_eq!(seen, [Ok(Presence::Present)]);
    let (evidence, _) = exported(&*c, &eva[0]).await;
    let rows = &evidence.0["rows"];
    assert_eq!((&rows["doc"], &rows["note"]), (&2.into(), &1.into()));

    // The change also applies to the connector's open sessions.
    set("NOBYPASSRLS").await;
    for failure in [
        erase(&*c, &eva).await.unwrap_err(),
        probe(&*c, &eva, &[]).await.unwrap_err(),
        export(&*c, &eva[0], usize::MAX).await.0.unwrap_err(),
    ] {
        assert!(failure.detail.contains("needs BYPASSRLS"), "{failure}");
    }

    set("BYPASSRLS").await;
    let evidence = erased(&*c, &eva).await;
    assert_eq!(taken(&evidence[0]), ["doc 2", "note 1"]);
    proven(&*c, &eva, &evidence).await;
    let left = "SELECT concat_ws(' ', (SELECT id FROM doc), (SELECT doc FROM note), (SELECT doc FROM tag))";
    assert_eq!(w.server.value(left).await, "3 3 3");
}
