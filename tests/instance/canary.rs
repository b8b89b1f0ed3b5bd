//! Tests that no code of the application runs with Domicile's privileges. `canary.sql` plants such
//! code wherever the application's role can, and the test then uses every feature that runs SQL in
//! the application's database.

use domicile::api::privacy_data_store::InstanceRole;
use domicile::cli::report::postgres::DIAGNOSTICS_SQL;
use domicile::cli::{blocked, slow};
use domicile::erasure::{ExportWriter, Subject};
use domicile::requests::model::Identifiers;
use domicile::shared::target_error::{FailureReason, TargetError};
use futures::future::BoxFuture;
use serde_json::Value;

use crate::access_boundaries::{erase_as_worker, run_psql, wait_for_worker, worker_connector};
use crate::backup::wait_for_archive;
use crate::cli_blocked::run_pod_query;
use crate::fixture::{Fixture, Node, wait_until};
use crate::restore::{BackupFixture, current_time_target};
use crate::workflow_access::{consumers_access, request_access, table_access};

const RULES: &str = r#"[{"table": "customer", "where": {"id": "name"}}, {"table": "names", "where": {"id": "name"}}]"#;

#[derive(Default)]
struct RecordCounter(usize);

impl ExportWriter for RecordCounter {
    fn write_record<'a>(
        &'a mut self,
        _: &'a str,
        _: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        self.0 += 1;
        Box::pin(async { Ok(()) })
    }

    fn start_file<'a>(&'a mut self, _: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        panic!("the rows have no large values")
    }

    fn write_bytes<'a>(&'a mut self, _: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        panic!("the rows have no large values")
    }
}

async fn assert_no_privileged_run(node: &Node, step: &str) {
    let sql = "SELECT DISTINCT what, who, login FROM canary.seen WHERE privileged; \
        SELECT 'a run that was rolled back' FROM canary.privileged_runs WHERE is_called";
    assert_eq!(node.app_sql(sql).await.as_deref(), Ok(""), "{step}");
}

/// Waits until each of these planted objects has run in a session of Domicile, which shows that the
/// canary works.
async fn wait_for_runs(node: &Node, login: &str, objects: &[&str]) {
    for what in objects {
        let sql = format!(
            "SELECT count(*) > 0 FROM canary.seen WHERE what = '{what}' AND login::text = '{login}'"
        );
        wait_until(&format!("the {what} has run as {login}"), async || {
            assert_no_privileged_run(node, what).await;
            node.app_sql(&sql).await.as_deref() == Ok("t")
        })
        .await;
    }
}

async fn run_plugin_commands(fixture: &Fixture, node: &Node) {
    for sql in [blocked::LOCK_WAITS_SQL, DIAGNOSTICS_SQL] {
        run_pod_query(node, "app", sql).await;
    }
    run_pod_query(node, slow::STATS_DATABASE, slow::STATS_AVAILABILITY_SQL).await;
    run_pod_query(node, slow::STATS_DATABASE, slow::TOP_STATEMENTS_SQL).await;
    for admin in [false, true] {
        run_psql(fixture, node, admin, "SELECT now(), count(*) FROM pg_class").await;
    }
    assert_no_privileged_run(node, "the plugin").await;
}

#[tokio::test]
async fn application_code_never_runs_with_domiciles_privileges() {
    Box::pin(crate::with_timeout(Box::pin(run_canary()))).await;
}

async fn run_canary() {
    let fixture = Fixture::new(2, "Preferred");
    let first = fixture.start(1);
    fixture.wait_for_ready(1).await;
    first.app_sql(include_str!("canary.sql")).await.unwrap();
    let second = fixture.start(2);
    fixture.wait_for_ready(2).await;

    let backups = BackupFixture::new(&fixture, 2).await;
    let lineage = backups.take_base_backup(&fixture, "s-1").await;
    let tables = || {
        ["customer", "names"]
            .map(|name| table_access(name, true, &[]))
            .to_vec()
    };
    request_access(&fixture, consumers_access([tables(), tables()].concat()));
    fixture
        .wait_for_message(1, "ALTER SCHEMA domicile RENAME TO")
        .await;
    assert_no_privileged_run(&first, "a backup").await;
    assert_eq!(lineage.list("erased/", "").await.unwrap().len(), 0);
    // This backup holds the application's schema `domicile`.
    let recovery_target = current_time_target(&first).await;
    first
        .app_sql("ALTER SCHEMA domicile RENAME TO planted")
        .await
        .unwrap();
    request_access(&fixture, consumers_access(tables()));
    wait_for_worker(&fixture, &first).await;

    let worker = worker_connector(&fixture, &first, RULES);
    let identifiers = &Identifiers::from_iter([("name", "eva")]);
    wait_until("the export succeeds", async || {
        let mut export = RecordCounter::default();
        match worker.export(Subject { identifiers }, &mut export).await {
            // The first cleanup rewrites the tables at this time. A worker retries too.
            Err(error) if error.reason == FailureReason::Locked => return false,
            result => result.unwrap(),
        };
        assert_eq!(export.0, 3);
        true
    })
    .await;
    erase_as_worker(&*worker, "eva").await;
    let triggers = ["trigger", "deferred trigger", "cascaded trigger"];
    wait_for_runs(&first, "rights-consumers-worker", &triggers).await;
    let maintained = [
        "materialized view",
        "index expression",
        "statistics expression",
    ];
    wait_for_runs(&first, "domicile-cleanup", &maintained).await;

    fixture.update_store(|store| {
        store.spec.database.extensions = ["citext", "earthdistance", "pg_buffercache"]
            .map(String::from)
            .into();
    });
    wait_until("the extensions are installed", async || {
        assert_eq!(fixture.instance_status(1).declared_troubles, [""; 0]);
        let sql = "SELECT count(*) FROM pg_catalog.pg_extension WHERE extnamespace::regnamespace::text = 'public'";
        first.app_sql(sql).await.as_deref() == Ok("4")
    })
    .await;
    assert_no_privileged_run(&first, "an extension install").await;
    run_plugin_commands(&fixture, &first).await;

    fixture.wait_for_sync_standbys(&first, &[2]).await;
    first.stop().await;
    let _first = fixture.start(1);
    wait_until("the standby is promoted", async || {
        let status = second.status().await;
        status.is_some_and(|status| status.role == InstanceRole::Primary && status.ready)
    })
    .await;
    erase_as_worker(&*worker_connector(&fixture, &second, RULES), "bob").await;
    wait_for_archive(&second, &lineage).await;
    assert_no_privileged_run(&second, "a failover").await;

    let (_fixture, restored, record) = backups.restore_and_start(recovery_target, &[]).await;
    assert_eq!((record.listed, record.erased, record.left), (2, 2, 0));
    wait_for_runs(&restored, "domicile-replay", &triggers).await;
    wait_for_runs(&restored, "domicile-cleanup", &["materialized view"]).await;
    assert_eq!(
        restored.app_sql("SELECT id FROM customer").await.as_deref(),
        Ok("zoe")
    );
}
