//! Tests the shadow workflow in a failover drill's database: it works like a real workflow, does
//! not affect real ones, and is removed with the drill.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use domicile::api::drill_progress::{ClientPhase, Progress};
use domicile::api::names::drills::PEOPLE;
use domicile::api::names::rights::{Role, role};
use domicile::api::privacy_data_store::RightsAccess;
use domicile::drill::controller::DrillClientHandle;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::fixture::{Fixture, Node, PORT, WAIT_TIMEOUT, domicile_binary, psql, wait_until};
use crate::workflow_access::{WORKFLOW, conninfo, consumers_access, request_access, table_access};

const DRILL_RUN: &str = "drill-0badf00d";

fn shadow_access() -> RightsAccess {
    RightsAccess {
        workflow: DRILL_RUN.into(),
        ledger: true,
        tables: vec![table_access(PEOPLE, true, &[])],
        drill: true,
        ..RightsAccess::default()
    }
}

fn set_drills(fixture: &Fixture, runs: &[&str]) {
    let runs = runs.iter().map(|r| (*r).to_owned()).collect();
    fixture.update_store(|o| o.status.as_mut().unwrap().drills = runs);
}

/// Returns the connection string for one of the shadow workflow's roles.
fn shadow_conninfo(fixture: &Fixture, node: &Node, database: &str, kind: Role) -> String {
    let name = role(DRILL_RUN, kind);
    conninfo(fixture, node, database, &name, Some(&name))
}

async fn wait_for_shadow_ledger(fixture: &Fixture, node: &Node) {
    let observer = shadow_conninfo(fixture, node, DRILL_RUN, Role::Observer);
    let census = "SELECT observer.census()->>'empty'";
    wait_until("the shadow ledger responds", async || {
        psql(&observer, census).await.as_deref() == Ok("true")
    })
    .await;
}

#[tokio::test]
async fn shadow_workflow_is_isolated_in_drill_database() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    node.app_sql("CREATE TABLE customer (id text); INSERT INTO customer VALUES ('1')")
        .await
        .unwrap();
    let real = consumers_access(vec![table_access("customer", true, &[])]);
    let worker = role(WORKFLOW, Role::Worker);
    let real_worker = conninfo(&fixture, &node, "app", &worker, Some(&worker));
    let query_as_real_worker = async || psql(&real_worker, "SELECT count(*) FROM customer").await;
    set_drills(&fixture, &[DRILL_RUN]);
    request_access(&fixture, [real.clone(), vec![shadow_access()]].concat());
    wait_for_shadow_ledger(&fixture, &node).await;
    wait_until("the real worker can read its table", async || {
        query_as_real_worker().await.as_deref() == Ok("1")
    })
    .await;

    let client = conninfo(&fixture, &node, DRILL_RUN, DRILL_RUN, Some(DRILL_RUN));
    let insert_subjects = format!("INSERT INTO {PEOPLE} SELECT generate_series(1, 3)");
    psql(&client, &insert_subjects).await.unwrap();
    let requests =
        "SELECT (SELECT count(*) FROM ledger.request) + (SELECT count(*) FROM ledger.closed)";
    assert_eq!(psql(&client, requests).await.as_deref(), Ok("0"));
    let shadow_worker = shadow_conninfo(&fixture, &node, DRILL_RUN, Role::Worker);
    let erase = format!("DELETE FROM {PEOPLE} WHERE number = '2' RETURNING number");
    assert_eq!(psql(&shadow_worker, &erase).await.as_deref(), Ok("2"));
    let replayed = "SELECT standbys FROM domicile.replayed(pg_current_wal_lsn())";
    assert_eq!(psql(&shadow_worker, replayed).await.as_deref(), Ok("0"));
    let resumed = psql(&shadow_worker, "SELECT worker.resume_blocked_requests(1)").await;
    assert_eq!(resumed.as_deref(), Ok("0"));
    let journal_recipient = psql(&shadow_worker, "SHOW domicile.sealed_for").await;
    assert_eq!(journal_recipient.as_deref(), Ok(""));

    // The shadow roles have no more privileges than a real workflow's roles, and cannot connect to
    // other databases.
    for (kind, sql) in [
        (Role::Worker, "SELECT * FROM ledger.request".to_owned()),
        (Role::Worker, format!("TRUNCATE {PEOPLE}")),
        (Role::Gateway, format!("SELECT * FROM {PEOPLE}")),
    ] {
        let error = psql(&shadow_conninfo(&fixture, &node, DRILL_RUN, kind), &sql)
            .await
            .expect_err(&sql);
        assert!(
            error.contains("permission denied"),
            "{kind:?}: {sql}: {error}"
        );
    }
    for database in ["app", "postgres"] {
        let result = psql(
            &shadow_conninfo(&fixture, &node, database, Role::Worker),
            "SELECT 1",
        )
        .await;
        assert!(result.is_err(), "{database}");
    }
    // Archiving and restores find ledgers by this name pattern, which must not match the shadow
    // ledger.
    let ledgers = "SELECT string_agg(datname, ',') FROM pg_database WHERE datname LIKE 'rights-%'";
    assert_eq!(node.sql(ledgers).await, Ok(format!("rights-{WORKFLOW}")));

    // Worker autoscaling respects the database's connection limit.
    let limit = format!("ALTER DATABASE \"{DRILL_RUN}\" CONNECTION LIMIT 7");
    node.sql(&limit).await.unwrap();
    let observer = shadow_conninfo(&fixture, &node, DRILL_RUN, Role::Observer);
    // The backends of the earlier psql calls exit asynchronously.
    wait_until("only the observer's connection is in use", async || {
        let free_connections = psql(&observer, "SELECT observer.demand()->>'room'").await;
        free_connections.as_deref() == Ok("6")
    })
    .await;

    // When the drill ends, the shadow workflow leaves the store's status before the drill does, or
    // at the same time.
    request_access(&fixture, real);
    set_drills(&fixture, &[]);
    wait_until("the drill's roles and database are dropped", async || {
        let remaining_sql = "SELECT (SELECT count(*) FROM pg_roles WHERE rolname LIKE '%drill-%') \
            + (SELECT count(*) FROM pg_database WHERE datname LIKE '%drill-%')";
        node.sql(remaining_sql).await.as_deref() == Ok("0")
    })
    .await;
    assert_eq!(query_as_real_worker().await.as_deref(), Ok("1"));
    assert_eq!(fixture.instance_status(1).rights_troubles, []);
}

/// A real workflow can have the same name as a drill run, and its roles may predate the drill.
#[tokio::test]
async fn keeps_roles_of_workflow_named_like_a_drill_run() {
    let fixture = Fixture::new(1, "Preferred");
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let worker = role(DRILL_RUN, Role::Worker);
    node.sql(&format!("CREATE ROLE \"{worker}\" LOGIN"))
        .await
        .unwrap();
    set_drills(&fixture, &[DRILL_RUN]);
    request_access(&fixture, vec![shadow_access()]);
    fixture
        .wait_for_message(1, &format!("failed to create role {worker}"))
        .await;
    request_access(&fixture, Vec::new());
    set_drills(&fixture, &[]);
    wait_until("the drill's roles are dropped", async || {
        let remaining_sql =
            "SELECT string_agg(rolname, ',') FROM pg_roles WHERE rolname LIKE '%drill-%'";
        node.sql(remaining_sql).await.as_deref() == Ok(&worker)
    })
    .await;
}

/// A child process that is killed on drop. Its log is printed if the test fails.
struct ChildProcess {
    process: Child,
    log: PathBuf,
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            println!("{}:\n{log}", self.log.display());
        }
    }
}

/// Runs the shadow workflow's gateway and worker and the drill client as their pods do, each on its
/// own address.
struct ShadowWorkflow<'a> {
    fixture: &'a Fixture,
    hosts: Vec<String>,
}

const REQUEST_COUNT: i64 = 400;

impl ShadowWorkflow<'_> {
    fn path(&self, relative: &str) -> PathBuf {
        self.fixture.dir.path().join(relative)
    }

    fn start(
        &self,
        command: &str,
        host: u8,
        paths: &[(&str, &Path)],
        arguments: &[&str],
    ) -> ChildProcess {
        let mut process = Command::new(domicile_binary());
        process.arg(command).args(arguments);
        for (flag, path) in paths {
            process.arg(format!("--{flag}={}", path.display()));
        }
        let address = self.fixture.address(host);
        if command == "worker" {
            process.arg(format!("--listen={address}:8008"));
        } else {
            process.arg(format!("--http={address}:8008"));
            process.arg(format!("--https={address}:8443"));
        }
        let path = self.path(&format!("{command}.log"));
        let log = File::create(&path).unwrap();
        process
            .env("KUBECONFIG", self.path("kubeconfig"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        ChildProcess {
            process: process.spawn().unwrap(),
            log: path,
        }
    }

    /// Writes the certificates, keys and configuration that the operator provides to the pods.
    fn write_pod_files(&self) {
        let (ca, keys) = (&self.fixture.ca, self.path("keys"));
        for kind in [Role::Gateway, Role::Worker] {
            let name = role(DRILL_RUN, kind);
            ca.write_tls_secret(&self.path(&name), &name);
        }
        let gateway = self.fixture.address(21).to_string();
        ca.write_tls_secret_for(&self.path("serving"), &[&gateway]);
        ca.write_tls_secret_for(&self.path("run"), &[DRILL_RUN]);
        std::fs::create_dir_all(&keys).unwrap();
        std::fs::write(keys.join("hash"), [7_u8; 32]).unwrap();
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        for day in [today, today.tomorrow().unwrap()] {
            std::fs::write(keys.join(format!("epoch-{day}")), [5_u8; 32]).unwrap();
        }
        let database = json!({ "hosts": self.hosts, "port": PORT, "name": DRILL_RUN });
        let workflow = json!({
            "name": DRILL_RUN, "namespace": "n", "regimes": ["eu-gdpr"], "identifiers": ["number"], "revision": 1,
            "promptnessSeconds": 10, "closedRequestsMonths": 24, "nobodyFound": { "requests": "Close", "lists": "Close" },
            "ledger": database,
            "targets": [{ "name": "people", "regions": ["here"], "system": {
                "type": "PostgreSQL", "store": database, "erase": [{ "table": PEOPLE, "where": { "number": "number" } }],
                "dataMap": domicile::operator::drills::shadow_workflow::data_map(),
            } }],
        });
        std::fs::write(self.path("workflow.json"), workflow.to_string()).unwrap();
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{ "name": "c", "context": { "cluster": "c", "user": "u" } }],
            "clusters": [{ "name": "c", "cluster": { "server": "http://127.0.0.1:1" } }],
            "users": [{ "name": "u", "user": {} }],
        });
        std::fs::write(self.path("kubeconfig"), kubeconfig.to_string()).unwrap();
    }

    fn start_all(&self) -> [ChildProcess; 3] {
        self.write_pod_files();
        let (config, keys) = (self.path("workflow.json"), self.path("keys"));
        let (serving, run) = (self.path("serving"), self.path("run"));
        let gateway = self.path(&role(DRILL_RUN, Role::Gateway));
        let client_ca = gateway.join("ca.crt");
        let gateway_paths = [
            ("config", &*config),
            ("keys", &*keys),
            ("tls", &*gateway),
            ("serving", &*serving),
            ("client-ca", &*client_ca),
        ];
        let worker = self.path(&role(DRILL_RUN, Role::Worker));
        let worker_paths = [
            ("config", &*config),
            ("keys", &*keys),
            ("tls", &*worker),
            ("targets", &*run),
        ];
        let mut client_args = vec![
            "--run".to_owned(),
            DRILL_RUN.to_owned(),
            "--store=s".to_owned(),
            "--commits-per-second=20".to_owned(),
            "--within-seconds=40".to_owned(),
            format!("--port={PORT}"),
            format!("--gateway={}:8443", self.fixture.address(21)),
            format!("--requests={REQUEST_COUNT}"),
        ];
        client_args.extend(self.hosts.iter().map(|host| format!("--host={host}")));
        let client_args: Vec<&str> = client_args.iter().map(String::as_str).collect();
        let worker_args = ["--region=here", "--name=w"];
        [
            self.start("gateway", 21, &gateway_paths, &["--allow-cn", DRILL_RUN]),
            self.start("worker", 22, &worker_paths, &worker_args),
            self.start("drill-client", 23, &[("tls", &*run)], &client_args),
        ]
    }

    fn client_handle(&self) -> DrillClientHandle {
        let read = |name| std::fs::read(self.path("run").join(name)).unwrap();
        let (ca, cert, key) = (read("ca.crt"), read("tls.crt"), read("tls.key"));
        DrillClientHandle::new(self.fixture.address(23), DRILL_RUN, &ca, &cert, &key).unwrap()
    }
}

/// Tells the drill client to continue every 250 ms, as the operator does, and records its progress.
/// Stops on drop.
struct FakeOperator {
    progress: watch::Receiver<Progress>,
    task: JoinHandle<()>,
}

impl Drop for FakeOperator {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeOperator {
    fn new(client: Arc<DrillClientHandle>) -> Self {
        let (progress_tx, progress_rx) = watch::channel(Progress::default());
        let task = tokio::spawn(async move {
            loop {
                // Ignore errors: the client may not be listening yet.
                if let Ok(progress) = client.continue_load().await {
                    progress_tx.send_replace(progress);
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        });
        Self {
            progress: progress_rx,
            task,
        }
    }

    async fn wait_until(
        &mut self,
        description: &str,
        predicate: impl Fn(&Progress) -> bool,
    ) -> Progress {
        let result = self.progress.wait_for(|progress| {
            assert_ne!(progress.phase, ClientPhase::Failed, "{progress:?}");
            predicate(progress)
        });
        let result = tokio::time::timeout(WAIT_TIMEOUT, result).await;
        let result = result.map(|progress| progress.unwrap().clone());
        result.unwrap_or_else(|_| {
            let last = self.progress.borrow();
            panic!("timed out waiting until {description}: {:?}", last.requests)
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: processes 400 requests across a failover"]
async fn loses_no_synthetic_request_when_primary_is_killed() {
    let fixture = Fixture::new(3, "Required");
    let mut nodes: Vec<Node> = (1..=3).map(|n| fixture.start(n)).collect();
    fixture.wait_for_sync_standbys(&nodes[0], &[2, 3]).await;
    set_drills(&fixture, &[DRILL_RUN]);
    request_access(&fixture, vec![shadow_access()]);
    wait_for_shadow_ledger(&fixture, &nodes[0]).await;
    let hosts = (1..=3).map(|n| fixture.address(n).to_string()).collect();
    let shadow = ShadowWorkflow {
        fixture: &fixture,
        hosts,
    };
    let _running = shadow.start_all();
    let client = Arc::new(shadow.client_handle());
    let mut operator = FakeOperator::new(client.clone());

    let before = operator.wait_until("more than 100 requests are accepted", |p| {
        p.requests.as_ref().is_some_and(|r| r.accepted > 100)
    });
    let before = before.await.requests.unwrap();
    assert!(before.accepted < REQUEST_COUNT, "{before:?}");
    nodes.remove(0).kill().await;
    let completion = operator.wait_until("all requests are complete", |p| {
        let requests = p.requests.as_ref();
        requests.is_some_and(|r| r.done_seconds.is_some())
    });
    completion.await;
    drop(operator);

    let mut progress = Progress::default();
    wait_until("the client has verified the results", async || {
        progress = client.request_check().await.unwrap_or_default();
        assert_ne!(
            progress.phase,
            ClientPhase::Failed,
            "{:?}",
            progress.trouble
        );
        progress.phase == ClientPhase::Done
    })
    .await;
    let counts = progress.requests.unwrap();
    println!("{counts:?}");
    assert_eq!(counts.accepted, REQUEST_COUNT);
    let anomalies = [counts.open, counts.lost, counts.doubled, counts.left];
    assert_eq!(anomalies, [0; 4], "{counts:?}");
    assert_eq!((progress.measured.lost, progress.measured.doubled), (0, 0));
}
