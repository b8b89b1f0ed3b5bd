//! Imports under load, with a fault at each step.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use domicile::api::privacy_data_store::{ImportPhase, ImportStage, InstanceRole};
use domicile::shared::postgres::{PgConnector, Session, StoreDatabase};
use domicile_test_support::postgres_server;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::source::Source;
use crate::fixture::{Fixture, Node, PASSWORD, PORT, wait_until};

pub const LOAD_TABLE_SQL: &str = "CREATE TABLE subject (id serial PRIMARY KEY)";

/// The commits that the application has seen acknowledged.
#[derive(Default)]
pub struct Acknowledged {
    kept: BTreeSet<i32>,
    pub erased: BTreeSet<i32>,
    pub last_at_source: Option<Instant>,
    pub first_at_store: Option<Instant>,
    at_store: u32,
}

/// An application that adds and erases data subjects on whichever side accepts it, 200 times a second.
pub struct Application {
    stop: watch::Sender<bool>,
    task: JoinHandle<Acknowledged>,
}

impl Application {
    pub fn start(fixture: &Fixture, source: &Source) -> Self {
        let (ca, hosts) = (
            fixture.ca.pem.as_bytes(),
            Vec::from_iter((1..=3).map(|host| fixture.address(host).to_string())),
        );
        let store = StoreDatabase {
            hosts,
            port: PORT,
            name: "app".into(),
            kept_volumes: Vec::new(),
        };
        let source_ca = std::fs::read(source.server.path("tls/ca.crt")).unwrap();
        let sides = [
            PgConnector::from_url(&source.uri("app"), Some(&source_ca), "load").unwrap(),
            PgConnector::for_store_with_password(&store, ("app", PASSWORD.as_bytes()), ca, "load")
                .unwrap(),
        ];
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let (mut seen, mut ticks) = (
                Acknowledged::default(),
                tokio::time::interval(Duration::from_millis(5)),
            );
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
            for (side, connector) in sides.iter().enumerate().cycle() {
                let session = Box::pin(connector.connect_primary(Duration::from_secs(2))).await;
                while let Ok(session) = &session
                    && seen.write(session).await.is_some()
                {
                    if side == 0 {
                        assert_eq!(
                            seen.at_store, 0,
                            "the source accepted a write after the store"
                        );
                        seen.last_at_source = Some(Instant::now());
                    } else {
                        seen.first_at_store.get_or_insert_with(Instant::now);
                        seen.at_store += 1;
                    }
                    if *stopped.borrow() && seen.at_store > 10 {
                        return seen;
                    }
                    ticks.tick().await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            unreachable!()
        });
        Self { stop, task }
    }

    /// Returns the number of rows that the store has lost or brought back.
    pub async fn finish(self, primary: &Node) -> (usize, Acknowledged) {
        self.stop.send_replace(true);
        let seen = self.task.await.unwrap();
        let rows = primary.app_sql("TABLE subject").await.unwrap();
        let rows = BTreeSet::from_iter(rows.lines().map(|id| id.parse::<i32>().unwrap()));
        (
            seen.kept.difference(&rows).count() + seen.erased.intersection(&rows).count(),
            seen,
        )
    }
}

impl Acknowledged {
    async fn write(&mut self, session: &Session) -> Option<()> {
        if self.kept.len() > 100 + self.erased.len() {
            // Without an acknowledgment, either outcome is correct.
            let id = self.kept.pop_first()?;
            let count = session
                .client
                .execute("DELETE FROM subject WHERE id = $1", &[&id])
                .await
                .ok()?;
            assert_eq!(count, 1, "row {id} is lost");
            self.erased.insert(id);
        } else {
            let row = session
                .client
                .query_typed_one("INSERT INTO subject DEFAULT VALUES RETURNING id", &[])
                .await
                .ok()?;
            assert!(
                !self.erased.contains(&row.get(0)) && self.kept.insert(row.get(0)),
                "an ID was issued twice"
            );
        }
        Some(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    Slot,
    Copy,
    Follow,
    Fenced,
    Opened,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Failover,
    Switchover,
    SourceCrash,
}

pub const STEPS: [Step; 5] = [
    Step::Slot,
    Step::Copy,
    Step::Follow,
    Step::Fenced,
    Step::Opened,
];

/// Returns the number of wrong rows, and the number of erasures.
pub async fn import_with_fault(step: Step, fault: Fault) -> (usize, usize) {
    let fixture = Fixture::new(3, "Required");
    let source = Source::start(&fixture, "").await;
    // A setting in the store makes `pg_restore` wait at this row.
    source.sql("app", &format!("{LOAD_TABLE_SQL}; CREATE TABLE gate (id int PRIMARY KEY CHECK (pg_sleep(current_setting('test.sleep', true)::int) IS NOT NULL OR id > 0)); \
         INSERT INTO gate VALUES (1)")).await.unwrap();
    source.import_into(&fixture, json!({"verify": "AfterOpen"}));
    let mut nodes = Vec::from_iter((1..=3).map(|instance| fixture.start(instance)));
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    fixture.wait_for_phase(ImportPhase::Checked).await;
    let application = Application::start(&fixture, &source);
    let blocker = Box::pin(advance_to(step, &fixture, &source, &nodes[0])).await;
    let database_sql = "SELECT oid FROM pg_database WHERE datname = 'app'";
    let database = nodes[0].sql(database_sql).await.unwrap();
    match fault {
        Fault::Failover => nodes.remove(0).kill().await,
        Fault::Switchover => nodes.remove(0).stop().await,
        Fault::SourceCrash => {
            source.server.kill();
            source.server.start_process().await;
            nodes[0].sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await.unwrap();
        }
    }
    drop(blocker);
    wait_until("the store has a primary", async || {
        nodes.rotate_left(1);
        nodes[0]
            .status()
            .await
            .is_some_and(|s| s.role == InstanceRole::Primary && s.ready)
    })
    .await;
    if step == Step::Fenced {
        fixture
            .wait_for_import(|status| status.blockers.concat().contains("did not complete"))
            .await;
        source.sql("app", "SELECT").await.unwrap();
    }
    fixture.import_until(ImportStage::CutOver);
    let status = fixture
        .wait_for_import(|status| ImportPhase::OPEN[2..].contains(&status.phase))
        .await;
    assert!(
        status.phase == ImportPhase::Completed
            || (step, status.phase) == (Step::Opened, ImportPhase::Unverified),
        "{status:?}"
    );
    if step == Step::Follow {
        assert_eq!(
            nodes[0].sql(database_sql).await.unwrap() != database,
            fault == Fault::Failover,
            "only a failover repeats the copy"
        );
    }
    let (wrong, seen) = application.finish(&nodes[0]).await;
    source.sql("app", "SELECT").await.unwrap_err();
    assert!(source.traces().await.starts_with("0|0|"));
    (wrong, seen.erased.len())
}

/// Holds the import at `step`, until the returned session ends.
async fn advance_to(
    step: Step,
    fixture: &Fixture,
    source: &Source,
    node: &Node,
) -> Option<tokio_postgres::Client> {
    let hold = async |config: &tokio_postgres::Config, sql: &str| {
        let client = postgres_server::connect(config).await.unwrap();
        client.batch_execute(sql).await.unwrap();
        Some(client)
    };
    let wait_for_event = async |event: &str| {
        let sql = format!("SELECT DISTINCT 1 FROM pg_stat_activity WHERE wait_event = '{event}'");
        wait_until(event, async || node.sql(&sql).await.as_deref() == Ok("1")).await;
    };
    let mut blocker = None;
    match step {
        Step::Slot => {
            blocker = hold(
                &source.server.superuser_config("postgres"),
                "BEGIN; SELECT pg_current_xact_id()",
            )
            .await;
        }
        Step::Copy => drop(
            node.sql("ALTER ROLE \"domicile-import\" SET test.sleep = 600")
                .await
                .unwrap(),
        ),
        _ => {}
    }
    fixture.import_until(ImportStage::Synchronized);
    match step {
        Step::Slot => {
            wait_until("the slot exists", async || {
                source.traces().await.starts_with('1')
            })
            .await;
        }
        Step::Copy => {
            wait_for_event("PgSleep").await;
            node.sql(
                "SET synchronous_commit = on; ALTER ROLE \"domicile-import\" RESET test.sleep",
            )
            .await
            .unwrap();
        }
        _ => drop(fixture.wait_for_phase(ImportPhase::Synchronized).await),
    }
    if let Step::Fenced | Step::Opened = step {
        // The cutover sets the sequence, and the comparison reads the table.
        let sql = if step == Step::Fenced {
            "BEGIN; ALTER SEQUENCE subject_id_seq CACHE 1"
        } else {
            "BEGIN; LOCK gate"
        };
        blocker = hold(&super::admin_conninfo(node).parse().unwrap(), sql).await;
        fixture.import_until(ImportStage::CutOver);
        wait_for_event("relation").await;
    }
    blocker
}

async fn assert_nothing_is_lost(fault: Fault) {
    for step in STEPS {
        println!("import: {fault:?} at {step:?}");
        assert_eq!(
            Box::pin(import_with_fault(step, fault)).await.0,
            0,
            "{step:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: five imports with three instances"]
async fn failover_at_any_step_loses_nothing() {
    assert_nothing_is_lost(Fault::Failover).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: five imports with three instances"]
async fn switchover_at_any_step_loses_nothing() {
    assert_nothing_is_lost(Fault::Switchover).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: five imports with three instances"]
async fn source_crash_at_any_step_loses_nothing() {
    assert_nothing_is_lost(Fault::SourceCrash).await;
}
