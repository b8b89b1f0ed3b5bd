//! The processes of a history: a store with backups, a gateway and a worker. This module writes
//! the files and the status fields that the operator has resolved.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use domicile::api::names::rights::{Role, database, role};
use domicile::api::privacy_data_store::{InstanceRole, RightsAccess};
use domicile::backup::bucket::BackupBucket;
use domicile::backup::mounted_secret::{DESTINATION_FILE, SUSPENDED_FILE, SuspendedBackups};
use domicile::operator::workflow::observe::ObservedState;
use domicile::requests::workflow_file::{System, Workflow};
use domicile_test_support::gateway_client::{GatewayClient, plain_http_get};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::application::{BILLING_DATABASE, url_target};
use super::operator::{REGION, ResolvedWorkflow, introduce, observe, resolve};
use crate::backup::wait_for_archive;
use crate::fixture::{Fixture, Node, PASSWORD, PORT, domicile_binary, psql, wait_until};
use crate::import::source::Source;
use crate::restore::BackupFixture;
use crate::upgrade::driver::{Instances, Kill, NEW_MAJOR};
use crate::workflow_access::{WORKFLOW, conninfo, request_access};

/// The number of the loopback address on which the gateway and the worker listen.
const PODS_HOST: u8 = 21;
pub const SOURCE_TARGET: &str = "legacy";

/// Where the gateway and the worker of a workflow run.
#[derive(Clone, Copy)]
struct Site {
    /// Their working directory, within the fixture's.
    dir: &'static str,
    port_offset: u16,
}

const FIRST_SITE: Site = Site {
    dir: "",
    port_offset: 0,
};
const SECOND_SITE: Site = Site {
    dir: "second",
    port_offset: 10,
};

/// Another workflow on the store, with a ledger of its own.
pub struct SecondWorkflow {
    pub gateway: GatewayClient,
    name: String,
    pods: [Child; 2],
}

pub struct Store {
    /// The gateway and the worker. Fields are dropped in order, so the directory goes last.
    gateway: Option<Child>,
    worker: Option<Child>,
    /// The primary comes first.
    nodes: Vec<(u32, Node)>,
    pub backups: BackupFixture,
    /// Unset while backups are disabled.
    lineage: Option<BackupBucket>,
    pub fixture: Fixture,
    /// The server that the application uses until an import opens the store.
    pub source: Option<Source>,
    /// The URL of the workflow's target for that server, and whether accounts are looked up there.
    pub source_target: Option<(String, bool)>,
}

impl Store {
    pub fn new_fixture(instances: u32) -> Fixture {
        let mut fixture = Fixture::new(instances, "Preferred");
        // The oracle reads dumps, not files, and the cleanup takes CPU time.
        fixture.residue_check_interval = std::time::Duration::from_secs(3600);
        fixture
    }

    /// Starts the instances, on empty volumes or on a restored one, and takes a base backup.
    pub async fn start(fixture: Fixture, instances: u32, backups: BackupFixture) -> Self {
        let mut nodes = Vec::new();
        for instance in 1..=instances {
            nodes.push((instance, fixture.start(instance)));
            fixture.wait_for_ready(instance).await;
        }
        let mut store = Self {
            gateway: None,
            worker: None,
            nodes,
            backups,
            lineage: None,
            source: None,
            source_target: None,
            fixture,
        };
        store.enable_backups().await;
        store
    }

    pub fn primary(&self) -> &Node {
        &self.nodes[0].1
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.fixture.dir.path().join(relative)
    }

    fn pod_address(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.fixture.address(PODS_HOST), port)
    }

    fn conninfo(&self, database: &str) -> String {
        self.source.as_ref().map_or_else(
            || self.primary().app_conninfo(&format!("dbname={database}")),
            |source| source.uri("app"),
        )
    }

    /// Runs SQL as the application.
    pub async fn sql(&self, database: &str, sql: &str) -> String {
        psql(&self.conninfo(database), sql).await.expect(sql)
    }

    /// Runs a query without starting `psql`, because the checks after each event add up.
    pub async fn read(&self, database: &str, sql: &str) -> String {
        if self.source.is_some() {
            return self.sql(database, sql).await;
        }
        self.primary().sql_in(database, sql).await.expect(sql)
    }

    /// Returns all rows of the application's tables.
    pub async fn dump(&self, database: &str) -> String {
        let sql = "SELECT schema_to_xml('public', true, false, '')";
        self.read(database, sql).await
    }

    /// Returns the letter that a worker would email for a closed request.
    pub async fn final_response(&self, id: &str) -> String {
        let sql = format!("SELECT gateway.view('{id}')");
        let view = self
            .primary()
            .sql_in(&database(WORKFLOW), &sql)
            .await
            .unwrap();
        let mut drafts = domicile_letters::available_drafts(
            &serde_json::from_str(&view).unwrap(),
            Timestamp::now(),
        );
        drafts.remove(0).text
    }

    pub async fn add_database(&self, name: &str) {
        let declared = serde_json::from_value(json!({"name": name, "owner": "app"})).unwrap();
        self.fixture
            .update_store(|store| store.spec.databases = vec![declared]);
        wait_until("the database exists", async || {
            psql(&self.conninfo(name), "SELECT").await.is_ok()
        })
        .await;
    }

    pub fn instances(&self) -> u32 {
        self.nodes.len().try_into().unwrap()
    }

    /// Kills the primary, and starts it again once a standby is promoted.
    pub async fn fail_over(&mut self) {
        let mut standbys = Vec::from_iter(self.nodes[1..].iter().map(|(instance, _)| *instance));
        standbys.sort_unstable();
        self.fixture
            .wait_for_sync_standbys(self.primary(), &standbys)
            .await;
        let (instance, node) = self.nodes.remove(0);
        node.kill().await;
        wait_until("a standby is promoted", async || {
            self.nodes.rotate_left(1);
            let status = self.primary().status().await;
            status.is_some_and(|status| status.role == InstanceRole::Primary && status.ready)
        })
        .await;
        self.nodes.push((instance, self.fixture.start(instance)));
        self.fixture.wait_for_ready(instance).await;
    }

    pub fn is_upgraded(&self) -> bool {
        let version = std::fs::read_to_string(self.fixture.path(1, "volume/data/PG_VERSION"));
        version.unwrap().trim().parse() == Ok(NEW_MAJOR)
    }

    async fn with_instances(&mut self, work: impl AsyncFnOnce(&mut Instances<'_>)) {
        self.nodes.sort_by_key(|(instance, _)| *instance);
        let mut nodes = Vec::from_iter(self.nodes.drain(..).map(|(_, node)| Some(node)));
        let mut instances = Instances {
            fixtures: std::slice::from_mut(&mut self.fixture),
            nodes: &mut nodes,
        };
        Box::pin(work(&mut instances)).await;
        let primary = instances.primary().await;
        self.nodes = (1..).zip(nodes.into_iter().flatten()).collect();
        self.nodes.rotate_left(primary);
    }

    pub async fn install_new_version(&mut self) {
        self.with_instances(async |instances| instances.install_new_version().await)
            .await;
    }

    /// Also takes the first base backup of the new version.
    pub async fn upgrade(&mut self, kill: Option<Kill>) {
        self.with_instances(async |instances| instances.upgrade(kill).await)
            .await;
        if self.has_backups() {
            self.enable_backups().await;
        }
    }

    pub fn has_backups(&self) -> bool {
        self.lineage.is_some()
    }

    pub async fn wait_for_archive(&self) {
        if let Some(lineage) = &self.lineage {
            wait_for_archive(self.primary(), lineage).await;
        }
    }

    pub async fn enable_backups(&mut self) {
        for instance in 1..=self.instances() {
            self.backups.mount_backup_secret(&self.fixture, instance);
            let suspension = self.fixture.path(instance, "backup").join(SUSPENDED_FILE);
            let _ = std::fs::remove_file(suspension);
        }
        let id = Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
        let instance = &self.primary().config.instance;
        let backup = self
            .backups
            .take_base_backup_as(&self.fixture, instance, &id);
        self.lineage = Some(backup.await);
    }

    pub async fn disable_backups(&mut self) {
        self.wait_for_archive().await;
        self.lineage = None;
        let suspension = SuspendedBackups {
            recipient: self.backups.key.public.clone(),
            gone_after_days: None,
            retain_wal_until: None,
        };
        for instance in 1..=self.instances() {
            let dir = self.fixture.path(instance, "backup");
            replace_file(&dir.join(SUSPENDED_FILE), &json!(suspension).to_string());
            std::fs::remove_file(dir.join(DESTINATION_FILE)).unwrap();
        }
        wait_until("backups are disabled", async || {
            let setting = self.primary().sql("SHOW domicile.backups_rest").await;
            setting.as_deref() == Ok("on")
        })
        .await;
    }

    fn hosts(&self) -> Vec<String> {
        let hosts = (1..).take(self.nodes.len());
        Vec::from_iter(hosts.map(|host| self.fixture.address(host).to_string()))
    }

    fn billing_url(&self) -> String {
        let password: String = PASSWORD.bytes().map(|b| format!("%{b:02X}")).collect();
        let hosts: Vec<_> = self.hosts().iter().map(|h| format!("{h}:{PORT}")).collect();
        format!(
            "postgresql://app:{password}@{}/{BILLING_DATABASE}?target_session_attrs=read-write",
            hosts.join(",")
        )
    }

    /// Resolves the spec, with a target for the source of an import, and points it to the instances.
    fn resolve_workflow(&self, mut spec: Value, generation: usize) -> ResolvedWorkflow {
        let targets = spec["targets"].as_array().unwrap();
        let has_billing = targets.iter().any(|t| t["name"] == BILLING_DATABASE);
        let mut urls = Vec::from_iter(has_billing.then(|| self.billing_url()));
        if let Some((url, resolves)) = &self.source_target {
            let target = url_target(SOURCE_TARGET, targets[0]["postgresql"].clone());
            spec["targets"].as_array_mut().unwrap().push(target);
            if *resolves && spec.get("resolve").is_some() {
                spec["resolve"]["target"] = json!(SOURCE_TARGET);
            }
            replace_file(&self.path("targets/legacy/url"), url);
            replace_file(&self.path("targets/legacy/ca.crt"), &self.fixture.ca.pem);
            urls.push(url.clone());
        }
        let store = self.fixture.store();
        self.resolve_locally(&observe(WORKFLOW, spec, generation, &store.spec, &urls))
    }

    fn resolve_locally(&self, observed: &ObservedState) -> ResolvedWorkflow {
        let mut resolved = resolve(observed);
        let System::PostgreSql {
            store: Some(application),
            ..
        } = &mut resolved.config.targets[0].system
        else {
            panic!("the first target is the store");
        };
        for database in [application, &mut resolved.config.ledger] {
            database.hosts = self.hosts();
            database.port = PORT;
        }
        resolved
    }

    /// Applies a revision of the workflow, and returns a client once it is in effect. The worker
    /// keeps running, and the gateway is replaced, because it reloads only every five seconds.
    pub async fn apply_workflow(&mut self, spec: Value, generation: usize) -> GatewayClient {
        let ResolvedWorkflow { config, access } = self.resolve_workflow(spec, generation);
        self.grant_access(access).await;
        replace_file(&self.path("workflow.json"), &config.to_json().unwrap());
        if self.worker.is_none() {
            self.write_pod_files(FIRST_SITE, WORKFLOW);
            self.worker = Some(self.spawn_worker(FIRST_SITE));
        }
        if let Some(mut gateway) = self.gateway.take() {
            gateway.kill().await.unwrap();
        }
        self.gateway = Some(self.spawn_gateway(FIRST_SITE));
        self.connect(FIRST_SITE, &config).await
    }

    /// Starts a workflow with the rules that the first one's `spec` has for the store.
    pub async fn start_second_workflow(&self, name: &str, mut spec: Value) -> SecondWorkflow {
        spec["targets"].as_array_mut().unwrap().truncate(1);
        let store = self.fixture.store();
        let [first, mut second] =
            [WORKFLOW, name].map(|name| observe(name, spec.clone(), 1, &store.spec, &[]));
        introduce(&mut second, &first);
        let ResolvedWorkflow { config, access } = self.resolve_locally(&second);
        self.grant_access(access).await;
        let file = self.path(SECOND_SITE.dir).join("workflow.json");
        replace_file(&file, &config.to_json().unwrap());
        self.write_pod_files(SECOND_SITE, name);
        let pods = [
            self.spawn_worker(SECOND_SITE),
            self.spawn_gateway(SECOND_SITE),
        ];
        SecondWorkflow {
            gateway: self.connect(SECOND_SITE, &config).await,
            name: name.to_owned(),
            pods,
        }
    }

    pub async fn delete_second_workflow(&self, second: SecondWorkflow) {
        for mut pod in second.pods {
            pod.kill().await.unwrap();
        }
        request_access(&self.fixture, self.access_of_others(&second.name));
    }

    fn spawn_worker(&self, site: Site) -> Child {
        let arguments = [
            &format!("--region={REGION}"),
            "--name=worker",
            "--targets=targets",
            &format!("--listen={}", self.pod_address(8009 + site.port_offset)),
        ];
        self.spawn(site, "worker", &arguments)
    }

    fn spawn_gateway(&self, site: Site) -> Child {
        let arguments = [
            "--serving=serving",
            "--client-ca=serving/ca.crt",
            "--allow-cn=staff",
            &format!("--http={}", self.pod_address(8008 + site.port_offset)),
            &format!("--https={}", self.pod_address(8443 + site.port_offset)),
        ];
        self.spawn(site, "gateway", &arguments)
    }

    /// Returns a client once `config` is in effect.
    async fn connect(&self, site: Site, config: &Workflow) -> GatewayClient {
        let [probes, address] = [8008, 8443].map(|port| self.pod_address(port + site.port_offset));
        wait_until("the revision is in effect", async || {
            let (ledger, sql) = (
                database(&config.name),
                "SELECT revision FROM ledger.revision",
            );
            self.primary().sql_in(&ledger, sql).await == Ok(config.revision.to_string())
                && plain_http_get(probes, "/readyz").await.0 == 200
        })
        .await;
        let ca = &self.fixture.ca;
        GatewayClient::new(address, &ca.pem, None, Some(ca.issue_pem(&["staff"])))
    }

    fn access_of_others(&self, workflow: &str) -> Vec<RightsAccess> {
        let store = self.fixture.store();
        let rights = store.status.iter().flat_map(|status| &status.rights);
        rights
            .filter(|access| access.workflow != workflow)
            .cloned()
            .collect()
    }

    async fn grant_access(&self, access: RightsAccess) {
        let mut probes = String::new();
        for table in &access.tables {
            let name = &table.table;
            probes += &format!("SELECT FROM {name} LIMIT 0;");
            for column in &table.clear_columns {
                probes += &format!("UPDATE {name} SET {column} = NULL WHERE false;");
            }
        }
        let worker = role(&access.workflow, Role::Worker);
        let mut rights = self.access_of_others(&access.workflow);
        rights.push(access);
        request_access(&self.fixture, rights);
        let worker = conninfo(&self.fixture, self.primary(), "app", &worker, Some(&worker));
        wait_until("the worker has its privileges", async || {
            self.source.is_some() || psql(&worker, &probes).await.is_ok()
        })
        .await;
    }

    fn write_pod_files(&self, site: Site, workflow: &str) {
        let path = |relative: &str| self.path(site.dir).join(relative);
        let ca = &self.fixture.ca;
        ca.write_tls_secret(&path("gateway"), &role(workflow, Role::Gateway));
        ca.write_tls_secret(&path("worker"), &role(workflow, Role::Worker));
        ca.write_tls_secret(&path("serving"), "localhost");
        // The workflow's keys outlive a store.
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        replace_file(&path("keys/hash"), &"h".repeat(32));
        for day in [today.yesterday().unwrap(), today, today.tomorrow().unwrap()] {
            replace_file(
                &path(&format!("keys/epoch-{day}")),
                &format!("{day:-<32}", day = day.to_string()),
            );
        }
        let credentials = path("targets").join(BILLING_DATABASE);
        replace_file(&credentials.join("url"), &self.billing_url());
        replace_file(&credentials.join("ca.crt"), &ca.pem);
        // The gateway authenticates its client by certificate, and never calls this API server.
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", self.pod_address(1))}}],
            "users": [{"name": "u", "user": {}}],
        });
        replace_file(&path("kubeconfig"), &kubeconfig.to_string());
    }

    fn spawn(&self, site: Site, name: &str, arguments: &[&str]) -> Child {
        let log = File::create(self.path(site.dir).join(format!("{name}.log"))).unwrap();
        let mut command = Command::new(domicile_binary());
        command
            .args([name, "--config=workflow.json", "--keys=keys", "--tls", name])
            .args(arguments)
            .current_dir(self.path(site.dir))
            .env("KUBECONFIG", "kubeconfig")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        command.kill_on_drop(true).spawn().unwrap()
    }

    /// Stops all processes, and returns the backups that the store leaves behind.
    pub async fn destroy(self) -> BackupFixture {
        for mut pod in self.gateway.into_iter().chain(self.worker) {
            pod.kill().await.unwrap();
        }
        crate::fixture::kill_all(self.nodes.into_iter().map(|(_, node)| node)).await;
        self.backups
    }
}

/// Writes a file atomically, as the kubelet does.
fn replace_file(path: &Path, content: &str) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, content).unwrap();
    std::fs::rename(temporary, path).unwrap();
}
