//! Test fixture that runs instance managers against a real PostgreSQL, with a test CA, a fake API
//! server and SQL clients.
//!
//! Each fixture has its own temporary directory and one loopback address per instance. It merges
//! the instances' status patches into one store object, as the API server and the operator would.
//! Its helpers poll for a condition until a deadline instead of sleeping for a fixed time.

pub mod multi_cluster;
pub mod pooler;
mod superuser;
pub mod witness;
pub mod writer;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use domicile::api::PrivacyDataStore;
use domicile::api::instance_status::Status;
use domicile::api::parameters::fingerprint;
use domicile::api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile::instance::apiserver::store_view::{ApiChannels, StatusPatch, StoreReader};
use domicile::instance::config::InstanceTiming;
use domicile::instance::postgres::postmaster::ShutdownMode;
use domicile::instance::postgres::procfs;
use domicile::instance::{InstanceConfig, run_with};
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use crate::log::captured_logs;
pub use crate::psql::psql as psql_with;
use crate::servers::temp_dir;
pub use crate::servers::{
    TestCa, WAIT_TIMEOUT, domicile_binary, poll_until, postgres_bin_dir, wait_until,
};
use crate::subnet::Subnet;

pub const PORT: u16 = 15432;
const PEER_PORT: u16 = 18009;
pub const PASSWORD: &str = "it's a \\ \"secret\" é";

/// The failure detection time of a store. A loaded machine can stall a process for seconds, which
/// would expire a shorter lease and cause an election. A killed instance is detected at once.
pub const DETECTION_SECONDS: i32 = 15;
/// The product's default failure detection time.
pub const DEFAULT_DETECTION_SECONDS: i32 = 3;
/// Guards against a login that hangs.
pub const CONNECT_TIMEOUT_SECONDS: u64 = 60;

type StoreWatchers = Vec<watch::Sender<Option<Arc<PrivacyDataStore>>>>;

/// A store, the configuration of its instances, and the fake API server that they share.
pub struct Fixture {
    pub dir: TempDir,
    pub ca: Arc<TestCa>,
    subnet: Arc<Subnet>,
    store: Arc<Mutex<PrivacyDataStore>>,
    watchers: Arc<Mutex<StoreWatchers>>,
    api_writes_blocked: Arc<Mutex<bool>>,
    /// Whether the status entry of each instance comes from its latest start. After a kill, the
    /// entry still shows the instance as ready.
    status_is_current: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    pub witness: witness::FakeWitness,
    /// Round-trip time from which an instance keeps a replication relay connection open to a peer.
    relay_rtt_threshold: Duration,
    /// Interval between checks for residue of erased rows. Set it before any instance is started.
    pub residue_check_interval: Duration,
    /// Identity of the disk that holds the instances' volumes.
    pub disk: Option<String>,
    /// Addresses of the instances in other Kubernetes clusters, by host name.
    hosts: BTreeMap<String, Vec<IpAddr>>,
    /// Directory of the PostgreSQL binaries.
    pub bin_dir: PathBuf,
}

impl Drop for Fixture {
    /// Kills the remaining PostgreSQL processes before their directory is removed. A background
    /// writer whose files are gone retries forever, and never notices that its postmaster has exited.
    fn drop(&mut self) {
        kill_processes_in(self.dir.path());
    }
}

impl Fixture {
    pub fn new(instances: u32, durability: &str) -> Self {
        let store = serde_json::from_value(serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": {"name": "s", "namespace": "n", "uid": "u-1"},
            "spec": {
                "residencyPolicyRef": {"name": "p"},
                "placement": [{"region": "here", "instances": instances}],
                "durability": durability,
                "storage": {"size": "1Gi"},
                "failover": {"detectionSeconds": DETECTION_SECONDS},
                "postgres": {"parameters": {"shared_buffers": "16MB"}},
            },
            "status": {"primary": "s-1", "term": 1,
                       "instances": (1..=instances).map(|i| serde_json::json!({"name": format!("s-{i}"), "mayBePrimary": true}))
                           .collect::<Vec<_>>()},
        }))
        .unwrap();
        Self {
            dir: temp_dir(),
            ca: Arc::new(TestCa::new()),
            subnet: Arc::new(Subnet::new()),
            store: Arc::new(Mutex::new(store)),
            watchers: Arc::default(),
            api_writes_blocked: Arc::default(),
            status_is_current: Mutex::default(),
            witness: witness::FakeWitness::default(),
            relay_rtt_threshold: InstanceTiming::default().relay_rtt_threshold,
            residue_check_interval: Duration::from_secs(1),
            disk: None,
            hosts: BTreeMap::new(),
            bin_dir: postgres_bin_dir(),
        }
    }

    /// Uses PostgreSQL 17 or later. Call it before any instance is started.
    pub fn on_postgres_17(mut self) -> Self {
        self.bin_dir = crate::servers::postgres_17_bin_dir();
        self
    }

    /// Makes PostgreSQL load the library that `source` (in C) compiles to. Call it before any
    /// instance is started.
    pub fn with_preloaded_library(mut self, source: &str) -> Self {
        let dir = self.dir.path().join("bin");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("preload.c"), source).unwrap();
        // The shell writes the wrapper, because executing a file fails while a fork of this
        // process has it open for writing.
        let script = r#"cc -shared -fPIC -o preload.so preload.c -ldl && ln -s "$1"/* . && rm postgres &&
            printf '#!/bin/sh\nLD_PRELOAD=%s/preload.so exec %s/postgres "$@"\n' "$PWD" "$1" >postgres && chmod +x postgres"#;
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", script, "sh"]).arg(&self.bin_dir);
        assert!(shell.current_dir(&dir).status().unwrap().success());
        self.bin_dir = dir;
        self
    }

    /// Treats every instance as if it were in a different region. Call it before any instance is
    /// started.
    pub fn multi_region(mut self) -> Self {
        self.relay_rtt_threshold = Duration::ZERO;
        self
    }

    /// Sets `spec.failover.detectionSeconds`.
    pub fn with_detection_seconds(self, seconds: i32) -> Self {
        self.update_store(|store| store.spec.failover.detection_seconds = seconds);
        self
    }

    pub fn address(&self, host: u8) -> IpAddr {
        self.subnet.address(host).into()
    }

    pub fn path(&self, instance: u32, relative: &str) -> PathBuf {
        self.dir.path().join(format!("s-{instance}")).join(relative)
    }

    /// Returns the inode and creation time of the instance's PGDATA, which tell it apart from a
    /// re-cloned one. The inode alone is not enough, because it can be reused.
    pub fn pgdata_identity(&self, instance: u32) -> (u64, SystemTime) {
        let meta = std::fs::metadata(self.path(instance, "volume/data")).unwrap();
        (meta.ino(), meta.created().unwrap())
    }

    /// Makes only the first instance eligible as primary. Call it before any instance is started.
    pub fn with_fixed_primary(self) -> Self {
        self.update_store(|o| {
            for entry in &mut o.status.as_mut().unwrap().instances {
                entry.may_be_primary = Some(entry.name == "s-1");
            }
        });
        self
    }

    /// Returns the ID under which the instance votes and acknowledges WAL.
    pub fn voter_id(&self, instance: u32) -> String {
        format!(
            "s-{instance}/{}",
            self.instance_status(instance).id.unwrap()
        )
    }

    /// Waits until `primary` has applied exactly these synchronous standbys and all of them are
    /// voters.
    pub async fn wait_for_sync_standbys(&self, primary: &Node, members: &[u32]) {
        let names: Vec<String> = members.iter().map(|n| format!("s-{n}")).collect();
        wait_until("the standbys are synchronous", async || {
            let quorum = primary.status().await.and_then(|s| s.synchronous);
            quorum.is_some_and(|r| r.in_force && r.members == names)
                && members
                    .iter()
                    .all(|n| self.instance_status(*n).voter == Some(true))
        })
        .await;
    }

    /// Makes the fake API server reject or accept the instances' status patches.
    pub fn block_api_writes(&self, blocked: bool) {
        *self.api_writes_blocked.lock().unwrap() = blocked;
    }

    /// Modifies the store object and notifies the instances.
    pub fn update_store(&self, update: impl FnOnce(&mut PrivacyDataStore)) {
        update(&mut self.store.lock().unwrap());
        self.broadcast();
    }

    /// Returns the store object as the fake API server holds it.
    pub fn store(&self) -> PrivacyDataStore {
        self.store.lock().unwrap().clone()
    }

    /// Replaces the PostgreSQL parameters in the spec and returns their fingerprint.
    pub fn set_parameters(&self, parameters: &[(&str, &str)]) -> String {
        let parameters: BTreeMap<_, _> = parameters
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let fingerprint = fingerprint(&parameters);
        self.update_store(|o| o.spec.postgres.parameters = parameters);
        fingerprint
    }

    fn broadcast(&self) {
        broadcast(&self.store, &self.watchers);
    }

    /// Returns the instance's entry in `status.instances`.
    pub fn instance_status(&self, instance: u32) -> InstanceStatus {
        let name = format!("s-{instance}");
        let store = self.store.lock().unwrap();
        let status = store.status.as_ref().unwrap();
        status
            .instances
            .iter()
            .find(|i| i.name == name)
            .cloned()
            .unwrap()
    }

    /// Waits until the instance has reported that it is ready since it was last started.
    pub async fn wait_for_ready(&self, instance: u32) {
        let name = format!("s-{instance}");
        let is_current = Arc::clone(&self.status_is_current.lock().unwrap()[&name]);
        wait_until(&format!("{name} is ready"), async || {
            is_current.load(Ordering::SeqCst) && self.instance_status(instance).ready == Some(true)
        })
        .await;
    }

    /// Waits until the instance's status message contains `expected`, and returns the message.
    pub async fn wait_for_message(&self, instance: u32, expected: &str) -> String {
        let mut message = None;
        let found = poll_until(async || {
            message = self.instance_status(instance).message;
            message.as_ref().is_some_and(|m| m.contains(expected))
        })
        .await;
        assert!(
            found,
            "s-{instance} never reported {expected}; its message is {message:?}"
        );
        message.unwrap()
    }

    pub fn config(&self, instance: u32, host: u8) -> InstanceConfig {
        let address = self.address(host);
        let app = self.path(instance, "app");
        if !app.exists() {
            std::fs::create_dir_all(&app).unwrap();
            std::fs::write(app.join("username"), "app").unwrap();
            std::fs::write(app.join("password"), PASSWORD).unwrap();
        }
        let tls = self.path(instance, "tls");
        if !tls.exists() {
            // The address is included because separate processes connect by IP. A pooler uses
            // `s-rw` for every instance.
            let names = [
                format!("s-{instance}"),
                "s-rw".into(),
                "localhost".into(),
                address.to_string(),
            ];
            let names = names.each_ref().map(String::as_str);
            self.ca.write_tls_secret_for(&tls, &names);
        }
        InstanceConfig {
            store: "s".into(),
            namespace: "n".into(),
            instance: format!("s-{instance}"),
            address,
            disk: self.disk.clone(),
            witness: self.path(instance, "witness"),
            volume: self.path(instance, "volume"),
            run_dir: self.path(instance, "run"),
            tls,
            app,
            roles: self.path(instance, "roles"),
            import: self.dir.path().join("import"),
            backup: self.path(instance, "backup"),
            bin: Some(self.bin_dir.clone()),
            previous_postgres: self.previous_postgres(),
            upgrade_image: Some(self.store().spec.postgres)
                .filter(|spec| spec.upgrade.is_some())
                .map(|spec| spec.image),
            listen: address.to_string(),
            port: PORT,
            http: SocketAddr::new(address, 18008),
            peers: SocketAddr::new(address, PEER_PORT),
            hosts: self.hosts.clone(),
            executable: domicile_binary(),
            timing: InstanceTiming {
                poll_interval: Duration::from_millis(200),
                startup_poll_interval: Duration::from_millis(50),
                file_poll_interval: Duration::from_millis(300),
                use_cached_store_after: Duration::from_millis(500),
                stranded_after: Duration::from_secs(1),
                backoff: Duration::from_millis(100),
                backoff_max: Duration::from_secs(2),
                shutdown_timeout: Duration::from_secs(30),
                relay_rtt_threshold: self.relay_rtt_threshold,
                residue_check_interval: self.residue_check_interval,
                ..InstanceTiming::default()
            },
        }
    }

    /// Starts an instance that can reach the API server.
    pub fn start(&self, instance: u32) -> Node {
        self.start_at(instance, u8::try_from(instance).unwrap())
    }

    /// Like [`Self::start`], but at the loopback address numbered `host`.
    pub fn start_at(&self, instance: u32, host: u8) -> Node {
        self.start_with(self.config(instance, host))
    }

    pub fn start_with(&self, config: InstanceConfig) -> Node {
        let view = Some(Arc::new(self.store.lock().unwrap().clone()));
        let (view_tx, view) = watch::channel(view);
        self.watchers.lock().unwrap().push(view_tx);
        self.spawn(config, view)
    }

    /// Starts an instance that never receives the store from the API server.
    pub fn start_without_api(&self, instance: u32) -> Node {
        let (tx, view) = watch::channel(None);
        let mut node = self.spawn(self.config(instance, u8::try_from(instance).unwrap()), view);
        node.idle_store_tx = Some(tx);
        node
    }

    fn spawn(
        &self,
        config: InstanceConfig,
        store: watch::Receiver<Option<Arc<PrivacyDataStore>>>,
    ) -> Node {
        let (patch_tx, mut patch_rx) = watch::channel::<Option<StatusPatch>>(None);
        let (stop, stopping) = watch::channel(None);
        let status_patch = patch_rx.clone();
        let (shared_store, watchers, writes_blocked) = (
            self.store.clone(),
            self.watchers.clone(),
            self.api_writes_blocked.clone(),
        );
        let is_current = Arc::new(AtomicBool::new(false));
        self.status_is_current
            .lock()
            .unwrap()
            .insert(config.instance.clone(), is_current.clone());
        let merger = tokio::spawn(async move {
            // Also wakes up periodically, because unblocking writes sends no event.
            loop {
                let changed =
                    tokio::time::timeout(Duration::from_millis(50), patch_rx.changed()).await;
                if matches!(changed, Ok(Err(_))) {
                    return;
                }
                let patch = patch_rx.borrow().clone();
                if let Some(patch) = patch
                    && !*writes_blocked.lock().unwrap()
                {
                    if merge_status_patch(&shared_store, &patch) {
                        broadcast(&shared_store, &watchers);
                    }
                    is_current.store(true, Ordering::SeqCst);
                }
            }
        });
        let witness = Arc::new(self.witness.clone());
        let manager_config = config.clone();
        let task = tokio::spawn(async move {
            let started_at = Instant::now();
            let result = loop {
                let api = ApiChannels {
                    store: store.clone(),
                    desired_status: patch_tx.clone(),
                    witness: witness.clone(),
                    store_reader: Arc::new(WatchedStore(store.clone())),
                };
                let run = run_with(manager_config.clone(), api, stopping.clone());
                let result = Box::pin(run).await;
                // A child that another test forks inherits this process's file descriptors,
                // including the volume lock, until it calls exec.
                let is_lock_error =
                    |e: &anyhow::Error| e.to_string().contains("another instance manager");
                if !result.as_ref().is_err_and(is_lock_error)
                    || started_at.elapsed() > WAIT_TIMEOUT / 4
                {
                    break result;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            };
            if let Err(e) = &result {
                println!("instance manager exited: {e:#}");
            }
            result
        });
        Node {
            config: Box::new(config),
            stop,
            task,
            merge_task: merger,
            status_patch,
            idle_store_tx: None,
        }
    }
}

fn broadcast(store: &Mutex<PrivacyDataStore>, watchers: &Mutex<StoreWatchers>) {
    let view = Arc::new(store.lock().unwrap().clone());
    watchers
        .lock()
        .unwrap()
        .retain(|tx| tx.send(Some(view.clone())).is_ok());
}

/// Merges a status patch as server-side apply does for a list keyed by name. Returns whether the
/// status changed.
fn merge_status_patch(store: &Mutex<PrivacyDataStore>, patch: &StatusPatch) -> bool {
    let mut store = store.lock().unwrap();
    let status = store.status.as_mut().unwrap();
    let changed = match status
        .instances
        .iter_mut()
        .find(|i| i.name == patch.entry.name)
    {
        Some(entry) => {
            // Keep the fields that the operator owns.
            let new = InstanceStatus {
                may_be_primary: entry.may_be_primary,
                leaving: entry.leaving,
                region: entry.region.clone(),
                ..patch.entry.clone()
            };
            let differs = *entry != new;
            *entry = new;
            differs
        }
        None if patch.may_create_entry => {
            status.instances.push(patch.entry.clone());
            true
        }
        None => false,
    };
    let changed = multi_cluster::merge_remote_status(status, patch) || changed;
    // Like the operator, record as primary the instance that reports that role in the highest term.
    let leader = status
        .instances
        .iter()
        .filter(|i| i.role == Some(InstanceRole::Primary))
        .map(|i| (i.name.clone(), i.term))
        .chain(multi_cluster::remote_primaries(status))
        .max_by_key(|(_, term)| *term);
    if let Some((name, Some(term))) = leader
        && status.term < Some(term)
    {
        status.primary = Some(name);
        status.term = Some(term);
    }
    changed
}

/// A running instance: the instance manager as a task in this process, and its PostgreSQL.
pub struct Node {
    pub config: Box<InstanceConfig>,
    stop: watch::Sender<Option<ShutdownMode>>,
    task: JoinHandle<anyhow::Result<()>>,
    merge_task: JoinHandle<()>,
    /// The latest status patch that the instance wants applied.
    pub status_patch: watch::Receiver<Option<StatusPatch>>,
    /// Keeps the store channel open for an instance that was started without the API server.
    idle_store_tx: Option<watch::Sender<Option<Arc<PrivacyDataStore>>>>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.task.abort();
        self.merge_task.abort();
    }
}

/// Waits until the ports can be bound. Unlike a process, a finished task releases its sockets with
/// a short delay.
async fn wait_for_free_ports(ports: [SocketAddr; 2]) {
    let in_use = || {
        ports
            .iter()
            .any(|p| std::net::TcpListener::bind(p).is_err())
    };
    let freed = async {
        while in_use() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let freed = tokio::time::timeout(WAIT_TIMEOUT, freed).await;
    freed.expect("the instance did not release its ports");
}

impl Node {
    /// Starts a graceful stop, as SIGTERM does.
    pub fn request_stop(&self) {
        self.stop.send_replace(Some(ShutdownMode::Fast));
    }

    /// Stops the instance gracefully and waits for it to exit.
    pub async fn stop(mut self) {
        let ports = [self.config.http, self.config.peers];
        self.request_stop();
        tokio::time::timeout(WAIT_TIMEOUT, &mut self.task)
            .await
            .expect("the graceful stop timed out")
            .unwrap()
            .unwrap();
        // The manager does not wait for an agent that is blocked on a slow disk, because in
        // production the process exits.
        wait_for_free_ports(ports).await;
    }

    /// Kills the instance manager and PostgreSQL at once, like a SIGKILL of the whole pod.
    pub async fn kill(mut self) {
        let pid = self.postmaster_pid();
        let ports = [self.config.http, self.config.peers];
        self.task.abort();
        // The aborted task kills the postmaster, so its children cannot be found by their parent.
        kill_processes_in(&self.config.volume);
        if let Some(pid) = pid {
            wait_until("PostgreSQL has exited", async || {
                !Path::new(&format!("/proc/{pid}")).exists()
            })
            .await;
        }
        // The sockets may be released before the volume lock is.
        let joined = tokio::time::timeout(WAIT_TIMEOUT, &mut self.task).await;
        drop(joined.expect("the instance manager did not exit"));
        wait_for_free_ports(ports).await;
    }

    /// Returns the response of `/status`.
    pub async fn status(&self) -> Option<Status> {
        let (code, body) = self.http_get("/status").await?;
        (code == 200).then(|| serde_json::from_str(&body).unwrap())
    }

    /// Sends a GET request to the instance manager and returns the status code and body.
    pub async fn http_get(&self, path: &str) -> Option<(u16, String)> {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let mut stream = tokio::net::TcpStream::connect(self.config.http)
            .await
            .ok()?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await.ok()?;
        let code = text.split(' ').nth(1)?.parse().ok()?;
        Some((code, text.split_once("\r\n\r\n")?.1.to_owned()))
    }

    pub async fn wait_for_http_status(&self, path: &str, code: u16) -> String {
        let mut body = String::new();
        wait_until(&format!("{path} returns {code}"), async || {
            let (actual, text) = self.http_get(path).await.unwrap_or_default();
            body = text;
            actual == code
        })
        .await;
        body
    }

    /// Reads the postmaster's PID from `postmaster.pid`.
    pub fn postmaster_pid(&self) -> Option<i32> {
        let path = self.config.volume.join("data/postmaster.pid");
        let text = std::fs::read_to_string(path).ok()?;
        text.lines().next()?.trim().parse().ok()
    }

    /// Runs SQL as the superuser over the Unix socket and returns the output.
    pub async fn sql(&self, sql: &str) -> Result<String, String> {
        self.sql_in("postgres", sql).await
    }

    /// Like [`Node::sql`], but in the given database.
    pub async fn sql_in(&self, database: &str, sql: &str) -> Result<String, String> {
        superuser::query(&self.config.run_dir, database, sql).await
    }

    /// Returns the application's TLS connection string, with `extra_options` appended.
    pub fn app_conninfo(&self, extra_options: &str) -> String {
        format!(
            "host={} hostaddr={} port={PORT} user=app dbname=app sslmode=verify-full sslrootcert={} \
             connect_timeout={CONNECT_TIMEOUT_SECONDS} {extra_options}",
            self.config.instance,
            self.config.address,
            self.config.tls.join("ca.crt").display(),
        )
    }

    pub async fn app_sql(&self, sql: &str) -> Result<String, String> {
        psql(&self.app_conninfo(""), sql).await
    }
}

/// Kills the instances at the end of a test. A primary that is stopped gracefully would wait seconds
/// for a successor.
pub async fn kill_all(nodes: impl IntoIterator<Item = Node>) {
    futures::future::join_all(nodes.into_iter().map(Node::kill)).await;
}

/// Kills the processes whose working directory is in `dir`, and waits until they have exited. All
/// PostgreSQL processes work in their data directory.
fn kill_processes_in(dir: &Path) {
    let started_at = Instant::now();
    while started_at.elapsed() < WAIT_TIMEOUT {
        let mut processes = procfs::list_processes().unwrap();
        processes.retain(|(process, _)| {
            let cwd = std::fs::read_link(format!("/proc/{}/cwd", process.pid));
            cwd.is_ok_and(|cwd| cwd.starts_with(dir))
        });
        if processes.is_empty() {
            return;
        }
        for (process, _) in processes {
            let _ = process.signal(nix::sys::signal::Signal::SIGKILL);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Returns `pid` and the PIDs of its direct children.
pub fn pids_with_children(pid: i32) -> Vec<i32> {
    let mut pids = vec![pid];
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let Some(child) = entry.file_name().to_str().and_then(|n| n.parse().ok()) else {
            continue;
        };
        let stat = std::fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
        let parent = stat
            .rsplit_once(')')
            .and_then(|(_, rest)| rest.split_whitespace().nth(1)?.parse::<i32>().ok());
        if parent == Some(pid) {
            pids.push(child);
        }
    }
    pids
}

/// Runs psql with the application's password.
pub async fn psql(conninfo: &str, sql: &str) -> Result<String, String> {
    psql_with(conninfo, sql, PASSWORD).await
}

/// Runs SQL as the application in a background task.
pub fn spawn_app_sql(node: &Node, sql: &str) -> JoinHandle<Result<String, String>> {
    let (conninfo, sql) = (node.app_conninfo(""), sql.to_owned());
    tokio::spawn(async move { psql(&conninfo, &sql).await })
}

/// Waits until exactly one commit of the application is waiting for a synchronous standby.
pub async fn wait_for_blocked_commit(node: &Node) {
    wait_until("one commit waits for a standby", async || {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'";
        node.sql(sql).await.as_deref() == Ok("1")
    })
    .await;
}

/// Answers an instance's direct reads of the store. The fixture's watch never lags.
#[derive(Debug)]
struct WatchedStore(watch::Receiver<Option<Arc<PrivacyDataStore>>>);

impl StoreReader for WatchedStore {
    fn read(&self) -> futures::future::BoxFuture<'_, anyhow::Result<Arc<PrivacyDataStore>>> {
        let store = self.0.borrow().clone();
        Box::pin(async { store.ok_or_else(|| anyhow::anyhow!("the API server is unreachable")) })
    }
}
