//! The fixture for worker tests: a PostgreSQL ledger, a PostgreSQL target, a Redis target, a
//! gateway and workers.
//!
//! All of them are real child processes that a test can kill or suspend. The fixture polls for
//! readiness instead of sleeping for a guessed duration.

mod processes;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use domicile::api::names::rights::{Role, database, role};
use domicile::ledger::encryption::Keyring;
use domicile::ledger::{Ledger, WorkNotifier, migrate, roles};
use tempfile::TempDir;
use tokio_postgres::Client;

use self::processes::{
    ChildProcess, PostgresProcess, WorkerProcess, free_port, open_for_append, read_lossy,
};
use crate::gateway_client::GatewayClient;
use crate::relay::Relay;
use crate::servers::{TestCa, WAIT_TIMEOUT, domicile_binary, temp_dir, wait_until};
use crate::volume::TmpfsVolume;

pub const WORKFLOW: &str = "wf";
pub const REGION: &str = "here";
/// Enables all of Domicile's logging and the libraries' debug logging, because the tests assert
/// that none of it contains identifiers.
const LOG_FILTER: &str = "debug,domicile=trace";

/// All processes and files of one worker test. If the test panics, the logs are copied to the
/// system's temporary directory.
pub struct WorkerFixture {
    pub ledger: PostgresProcess,
    pub shop: PostgresProcess,
    pub redis: ChildProcess,
    pub redis_port: u16,
    pub workers: Vec<WorkerProcess>,
    pub gateway: ChildProcess,
    pub gateway_port: u16,
    /// The relay that all ledger clients share. Each worker has its own relays to the shop and to
    /// Redis.
    pub ledger_relay: Relay,
    pub shop_relays: Vec<Relay>,
    pub redis_relays: Vec<Relay>,
    /// The volume that holds the ledger.
    pub volume: TmpfsVolume,
    /// A ledger client with the gateway's role, for submitting requests without a gateway.
    pub ledger_client: Ledger,
    pub waker: WorkNotifier,
    pub keyring: Keyring,
    pub config_path: PathBuf,
    /// The offset up to which [`Self::new_logs`] has read each log file.
    log_offsets: Mutex<BTreeMap<PathBuf, usize>>,
    // Declared last, so that the directory is removed after the processes are killed.
    pub dir: TempDir,
}

/// The schema of the PostgreSQL target. The first worker connects as `eraser_a`, and the second as
/// `eraser_b`.
const SHOP_SCHEMA_SQL: &str = "
    CREATE TABLE customers (id text PRIMARY KEY, email text, name text);
    CREATE TABLE orders (n bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
                         customer_id text NOT NULL REFERENCES customers (id), what text);
    CREATE TABLE mails (n bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, address text NOT NULL, body text);
    CREATE INDEX ON orders (customer_id);
    CREATE INDEX ON mails (lower(btrim(address)));
    CREATE ROLE eraser_a LOGIN PASSWORD 'a-secret';
    CREATE ROLE eraser_b LOGIN PASSWORD 'b-secret';
    GRANT SELECT, DELETE ON customers, orders, mails TO eraser_a, eraser_b;";

impl WorkerFixture {
    /// Starts the ledger and the targets. Configures the gateway and `worker_count` workers (at
    /// most two), but does not start them.
    pub async fn new(worker_count: usize, targets: &serde_json::Value) -> Self {
        let dir = temp_dir();
        let root = dir.path().to_owned();
        let ca = TestCa::new();

        let tls = root.join("server-tls");
        ca.write_tls_secret(&tls, "localhost");
        let volume = TmpfsVolume::mount(&root.join("ledger"), 512);
        let ledger = PostgresProcess::new(
            "the ledger's PostgreSQL",
            root.join("ledger"),
            &format!(
                "max_wal_size = '128MB'\nmin_wal_size = '32MB'\nssl = on\nssl_ca_file = '{0}/ca.crt'\nssl_cert_file = '{0}/tls.crt'\nssl_key_file = '{0}/tls.key'",
                tls.display()
            ),
            "local all postgres trust\nhostssl all +domicile_rights all cert\nhost all all all reject\n",
        );
        let shop = PostgresProcess::new(
            "the target's PostgreSQL",
            root.join("shop"),
            "",
            "local all postgres trust\nhost all all 127.0.0.1/32 scram-sha-256\n",
        );
        ledger.ensure_running().await;
        shop.ensure_running().await;

        roles::ensure_roles_and_database(
            &ledger.connect_as_superuser("postgres").await,
            WORKFLOW,
            true,
        )
        .await
        .unwrap();
        let mut client = ledger.connect_as_superuser(&database(WORKFLOW)).await;
        migrate(&mut client, WORKFLOW).await.unwrap();
        let admin = shop.connect_as_superuser("postgres").await;
        admin.batch_execute("CREATE DATABASE shop").await.unwrap();
        shop.connect_as_superuser("shop")
            .await
            .batch_execute(SHOP_SCHEMA_SQL)
            .await
            .unwrap();

        let redis_port = free_port();
        let redis_dir = root.join("redis");
        std::fs::create_dir_all(&redis_dir).unwrap();
        let redis = {
            let (dir, log) = (redis_dir, root.join("redis.log"));
            ChildProcess::new("redis-server", move || {
                let mut command = Command::new("redis-server");
                command
                    // Sync every write, because data that Redis loses in a kill would look erased.
                    .args([
                        "--save",
                        "",
                        "--appendonly",
                        "yes",
                        "--appendfsync",
                        "always",
                    ])
                    .args(["--bind", "127.0.0.1", "--requirepass", "r-secret"])
                    .args(["--port", &redis_port.to_string()])
                    .arg("--dir")
                    .arg(&dir)
                    .stdout(open_for_append(&log))
                    .stderr(open_for_append(&log));
                command
            })
        };
        redis.start();

        let keys = root.join("keys");
        std::fs::create_dir_all(&keys).unwrap();
        std::fs::write(keys.join("hash"), rand::random::<[u8; 32]>()).unwrap();
        let today = jiff::Timestamp::now()
            .to_zoned(jiff::tz::TimeZone::UTC)
            .date();
        for date in [today, today.tomorrow().unwrap()] {
            std::fs::write(
                keys.join(format!("epoch-{date}")),
                rand::random::<[u8; 32]>(),
            )
            .unwrap();
        }

        let config = root.join("workflow.json");
        let ledger_relay = Relay::start(ledger.port).await;
        let (mut shop_relays, mut redis_relays) = (Vec::new(), Vec::new());
        for _ in 0..worker_count {
            shop_relays.push(Relay::start(shop.port).await);
            redis_relays.push(Relay::start(redis_port).await);
        }
        let workflow_json = workflow_config(ledger_relay.port, targets);
        std::fs::write(&config, workflow_json.to_string()).unwrap();

        let worker_tls = root.join("worker-tls");
        ca.write_tls_secret(&worker_tls, &role(WORKFLOW, Role::Worker));
        let workers = (0..worker_count)
            .map(|n| {
                let letter = ["a", "b"][n];
                let credentials = root.join(format!("targets-{letter}"));
                let url = |target: &str, url: String| {
                    let dir = credentials.join(target);
                    std::fs::create_dir_all(&dir).unwrap();
                    std::fs::write(dir.join("url"), url).unwrap();
                };
                url(
                    "shop",
                    format!(
                        "postgresql://eraser_{letter}:{letter}-secret@localhost:{}/shop?sslmode=disable",
                        shop_relays[n].port
                    ),
                );
                for target in ["cache", "cart", "late"] {
                    let port = redis_relays[n].port;
                    url(target, format!("redis://:r-secret@127.0.0.1:{port}"));
                }
                url("nowhere", "redis://127.0.0.1:1".to_owned());
                let port = free_port();
                let log = root.join(format!("worker-{letter}.log"));
                let log_path = log.clone();
                let (config, tls, keys) = (config.clone(), worker_tls.clone(), keys.clone());
                let process = ChildProcess::new("a worker", move || {
                    let mut command = Command::new(domicile_binary());
                    command
                        .args(["worker", "--region", REGION, "--name", letter])
                        .args(["--listen", &format!("127.0.0.1:{port}")])
                        .arg("--config")
                        .arg(&config)
                        .arg("--tls")
                        .arg(&tls)
                        .arg("--keys")
                        .arg(&keys)
                        .arg("--targets")
                        .arg(&credentials)
                        .env("DOMICILE_LOG", LOG_FILTER)
                        .stdout(open_for_append(&log_path))
                        .stderr(open_for_append(&log_path));
                    command
                });
                WorkerProcess { process, log, port }
            })
            .collect();

        let gateway_tls = root.join("gateway-tls");
        ca.write_tls_secret(&gateway_tls, &role(WORKFLOW, Role::Gateway));
        let (gateway, gateway_port) = gateway_process(&ca, &root);
        let workflow: domicile::requests::workflow_file::Workflow =
            serde_json::from_value(workflow_json).unwrap();
        let ledger_client = Ledger::new(
            &workflow.ledger,
            &role(WORKFLOW, Role::Gateway),
            &gateway_tls,
            4,
            "the test",
        )
        .unwrap();
        let waker = ledger_client.work_notifier();
        let fixture = Self {
            ledger,
            shop,
            redis,
            redis_port,
            workers,
            gateway,
            gateway_port,
            ledger_relay,
            shop_relays,
            redis_relays,
            volume,
            ledger_client,
            waker,
            keyring: Keyring::load(&keys).unwrap(),
            config_path: config,
            log_offsets: Mutex::default(),
            dir,
        };
        wait_until("Redis is up", async || {
            fixture.connect_redis().await.is_some()
        })
        .await;
        fixture
    }

    pub fn start_workers(&self) {
        for worker in &self.workers {
            worker.process.start();
        }
    }

    /// Replaces the workflow's targets atomically, as the kubelet updates a mounted file.
    pub fn set_targets(&self, targets: &serde_json::Value) {
        let temp_path = self.config_path.with_extension("new");
        std::fs::write(
            &temp_path,
            workflow_config(self.ledger_relay.port, targets).to_string(),
        )
        .unwrap();
        std::fs::rename(&temp_path, &self.config_path).unwrap();
    }

    /// Returns a gateway client that authenticates with a client certificate.
    pub fn gateway_client(&self) -> GatewayClient {
        let tls = self.dir.path().join("desk-tls");
        let text = |name: &str| std::fs::read_to_string(tls.join(name)).unwrap();
        let identity = (text("tls.crt"), text("tls.key"));
        let address = (std::net::Ipv4Addr::LOCALHOST, self.gateway_port).into();
        GatewayClient::new(address, &text("ca.crt"), None, Some(identity))
    }

    /// Connects to Redis directly. Returns `None` if it is not ready.
    pub async fn connect_redis(&self) -> Option<redis::aio::MultiplexedConnection> {
        let url = format!("redis://:r-secret@127.0.0.1:{}", self.redis_port);
        let client = redis::Client::open(url).unwrap();
        // Responses can be slow, because Redis syncs every write to disk first.
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(WAIT_TIMEOUT))
            .set_response_timeout(Some(WAIT_TIMEOUT));
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        let mut connection = connecting.await.ok()?;
        let pong: Result<String, _> = redis::cmd("PING").query_async(&mut connection).await;
        pong.ok().map(|_| connection)
    }

    /// Connects to the ledger database as the superuser.
    pub async fn ledger_admin(&self) -> Client {
        self.ledger.connect_as_superuser(&database(WORKFLOW)).await
    }

    pub async fn shop_admin(&self) -> Client {
        self.shop.connect_as_superuser("shop").await
    }

    /// Returns what the gateway and the workers have logged since the previous call.
    pub fn new_logs(&self) -> String {
        let mut offsets = self.log_offsets.lock().unwrap();
        let paths = self.workers.iter().map(|w| w.log.clone());
        let paths = paths.chain([self.dir.path().join("gateway.log")]);
        let mut text = String::new();
        for path in paths {
            let bytes = std::fs::read(&path).unwrap_or_default();
            let offset = offsets.insert(path, bytes.len()).unwrap_or(0);
            text += &String::from_utf8_lossy(&bytes[offset..]);
        }
        text
    }

    /// Returns the complete logs of the workers and the gateway.
    pub fn logs(&self) -> String {
        let gateway = read_lossy(&self.dir.path().join("gateway.log"));
        let workers = self.workers.iter().map(WorkerProcess::logs);
        workers.chain([gateway]).collect()
    }
}

impl Drop for WorkerFixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log_dir =
                std::env::temp_dir().join(format!("rights-worker-{}", std::process::id()));
            let _ = std::fs::create_dir_all(&log_dir);
            let _ = std::fs::set_permissions(&log_dir, std::fs::Permissions::from_mode(0o755));
            for worker in &self.workers {
                let _ = std::fs::copy(&worker.log, log_dir.join(worker.log.file_name().unwrap()));
            }
            let _ = std::fs::copy(
                self.dir.path().join("gateway.log"),
                log_dir.join("gateway.log"),
            );
            for server in [&self.ledger, &self.shop] {
                let name = server.dir.file_name().unwrap().to_string_lossy();
                let _ = std::fs::copy(server.dir.join("log"), log_dir.join(format!("{name}.log")));
            }
            eprintln!("the logs are kept in {}", log_dir.display());
        }
    }
}

/// Configures a gateway, without starting it, and returns it with its HTTPS port. It authenticates
/// clients by certificate, so it needs no API server.
fn gateway_process(ca: &TestCa, root: &Path) -> (ChildProcess, u16) {
    ca.write_tls_secret(&root.join("serving"), "localhost");
    ca.write_tls_secret(&root.join("desk-tls"), "desk");
    let kubeconfig = serde_json::json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:1"}}],
        "users": [{"name": "u", "user": {}}],
    });
    std::fs::write(root.join("kubeconfig"), kubeconfig.to_string()).unwrap();
    let (root, port, http_port) = (root.to_owned(), free_port(), free_port());
    let process = ChildProcess::new("a gateway", move || {
        let mut command = Command::new(domicile_binary());
        let flag = |name: &str, path: &str| format!("--{name}={}", root.join(path).display());
        command
            .arg("gateway")
            .arg(flag("config", "workflow.json"))
            .arg(flag("tls", "gateway-tls"))
            .arg(flag("keys", "keys"))
            .arg(flag("serving", "serving"))
            .arg(flag("client-ca", "desk-tls/ca.crt"))
            .args(["--allow-cn=desk", "--leave-seconds=0"])
            .arg(format!("--https=127.0.0.1:{port}"))
            .arg(format!("--http=127.0.0.1:{http_port}"))
            .env("KUBECONFIG", root.join("kubeconfig"))
            .env("DOMICILE_LOG", LOG_FILTER)
            .stdout(open_for_append(&root.join("gateway.log")))
            .stderr(open_for_append(&root.join("gateway.log")));
        command
    });
    (process, port)
}

/// The description by which a worker identifies the omission that the checker's trigger causes,
/// since that omission has no name.
const CHECKER_TRIGGER_OMISSION: &str = "trigger checker of customers fills checker.effects, which may hold the same people: list it, or have \
                       the trigger leave them out";

/// Returns the contents of `workflow.json`.
pub fn workflow_config(ledger_port: u16, targets: &serde_json::Value) -> serde_json::Value {
    // The checker's own records contain identifiers, but must not be erased.
    let accepted = ["checker.effects", CHECKER_TRIGGER_OMISSION].map(|omission| {
        serde_json::json!({"target": "shop", "omission": omission, "reason": "NobodyInIt"})
    });
    let mut accepted = accepted.to_vec();
    // No customer ID contains a colon.
    accepted.push(serde_json::json!({"target": "cache", "omission": "session:{customerId}:*", "reason": "NobodyInIt"}));
    serde_json::json!({
        "revision": 1, "acceptedOmissions": accepted,
        "name": WORKFLOW, "namespace": "n", "regimes": ["eu-gdpr"], "identifiers": ["customerId", "email"],
        "promptnessSeconds": 10, "closedRequestsMonths": 24,
        "nobodyFound": {"requests": "Close", "lists": "Close"},
        "ledger": {"hosts": ["localhost"], "port": ledger_port, "name": database(WORKFLOW)},
        "targets": targets,
    })
}

/// Returns the shop target and a cache target with a settle time, which is therefore probed twice.
pub fn shop_and_cache_targets() -> serde_json::Value {
    serde_json::json!([shop_target(), cache_target(1)])
}

pub fn shop_target() -> serde_json::Value {
    serde_json::json!({"name": "shop", "regions": [REGION], "system": {"type": "PostgreSQL", "erase": [
        {"table": "customers", "where": {"id": "customerId"}},
        {"table": "orders", "where": {"customer_id": "customerId"}},
        {"table": "mails", "where": {"address": "email"}},
    ]}})
}

pub fn cache_target(settle_seconds: u32) -> serde_json::Value {
    redis_target(
        "cache",
        settle_seconds,
        &["profile:{customerId}", "session:{customerId}:*"],
    )
}

pub fn redis_target(name: &str, settle_seconds: u32, keys: &[&str]) -> serde_json::Value {
    serde_json::json!({"name": name, "regions": [REGION], "settleSeconds": settle_seconds,
                       "system": {"type": "Redis", "keys": keys}})
}
