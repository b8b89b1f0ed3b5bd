//! The fixture for gateway tests: a ledger on a real PostgreSQL server, a real gateway over TLS,
//! and a fake API server that reviews tokens.

use std::path::PathBuf;
use std::sync::Arc;

use domicile::api::names::rights::{Role, database, role};
use domicile::gateway::{self, ListenAddresses};
use domicile::ledger::Ledger;
use domicile::requests::workflow_file::{Target, Workflow};
use domicile::shared::postgres::StoreDatabase;
use jiff::{Timestamp, ToSpan as _, tz::TimeZone};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::fake_api_server;
use crate::gateway_client::{GatewayClient, plain_http_get};
use crate::ledger::template::start_with_ledger;
use crate::postgres_server::{PORT, PostgresServer, connect};
use crate::servers::{TestCa, temp_dir, wait_until};

pub const WORKFLOW: &str = "consumers";
/// Marker in the identifiers of test subjects. It must not appear in a log or anywhere else outside
/// the ledger's ciphertext.
pub const CANARY: &str = "zanzibar.canary";

/// A ledger, with the certificates, keys and configuration that a gateway needs.
pub struct GatewayFixture {
    pub postgres: PostgresServer,
    pub ca: TestCa,
    pub kube: Arc<fake_api_server::FakeApiServer>,
    pub dir: TempDir,
}

impl GatewayFixture {
    pub async fn new() -> Self {
        let ca = TestCa::new();
        // Log every statement and parameter, so that tests can search the server log for leaks.
        let settings = "shared_buffers = 16MB\nmax_connections = 60\nfsync = off\n\
            log_min_duration_statement = 0\nlog_parameter_max_length = -1\nlog_parameter_max_length_on_error = -1\n";
        let hba = "local all,replication postgres trust\nhostssl all +domicile_rights all cert\n";
        let postgres = start_with_ledger(WORKFLOW, &ca, settings, hba).await;
        let fixture = Self {
            postgres,
            ca,
            kube: Arc::default(),
            dir: temp_dir(),
        };
        for component in [Role::Gateway, Role::Worker] {
            fixture
                .ca
                .write_tls_secret(&fixture.tls_dir(component), &role(WORKFLOW, component));
        }
        fixture
            .ca
            .write_tls_secret(&fixture.path("serving"), "localhost");
        fixture.write_keys();
        std::fs::write(
            fixture.path("workflow.json"),
            serde_json::to_vec(&fixture.workflow()).unwrap(),
        )
        .unwrap();
        fixture
    }

    /// Connects to the ledger's database as the superuser.
    pub async fn superuser(&self) -> tokio_postgres::Client {
        let config = self.postgres.superuser_config(&database(WORKFLOW));
        connect(&config).await.unwrap()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn tls_dir(&self, component: Role) -> PathBuf {
        self.path(&role(WORKFLOW, component))
    }

    pub fn keys_dir(&self) -> PathBuf {
        self.path("keys")
    }

    fn write_keys(&self) {
        std::fs::create_dir_all(self.keys_dir()).unwrap();
        std::fs::write(self.keys_dir().join("hash"), [7; 32]).unwrap();
        // Write tomorrow's key too, because a test may run across midnight.
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        for (n, days) in [0, 1].into_iter().enumerate() {
            let day = today.checked_add(days.days()).unwrap();
            let key = [u8::try_from(n).unwrap() + 1; 32];
            std::fs::write(self.keys_dir().join(format!("epoch-{day}")), key).unwrap();
        }
    }

    pub fn workflow(&self) -> Workflow {
        serde_json::from_value(json!({
            "name": WORKFLOW, "namespace": "records",
            "regimes": ["us-ca-ccpa", "eu-gdpr"],
            "identifiers": ["customerId", "email"],
            "promptnessSeconds": 10, "closedRequestsMonths": 24,
            "ledger": {"hosts": [self.postgres.address], "port": PORT, "name": database(WORKFLOW)},
            "targets": targets(),
        }))
        .unwrap()
    }

    /// Returns a ledger client with the worker role.
    pub fn worker(&self) -> Ledger {
        self.ledger_as(Role::Worker)
    }

    pub fn ledger_as(&self, client: Role) -> Ledger {
        let database: StoreDatabase = self.workflow().ledger;
        let name = role(WORKFLOW, client);
        Ledger::new(&database, &name, &self.tls_dir(client), 2, "test").unwrap()
    }

    /// Returns a gateway's arguments, with ephemeral ports and the `extra_args` appended.
    pub fn args(&self, extra_args: &[&str]) -> gateway::Args {
        #[derive(clap::Parser)]
        struct Cli {
            #[command(flatten)]
            args: gateway::Args,
        }
        let base_args = [
            "gateway".to_owned(),
            format!("--config={}", self.path("workflow.json").display()),
            format!("--tls={}", self.tls_dir(Role::Gateway).display()),
            format!("--keys={}", self.keys_dir().display()),
            format!("--serving={}", self.path("serving").display()),
            "--https=127.0.0.1:0".to_owned(),
            "--http=127.0.0.1:0".to_owned(),
            "--leave-seconds=0".to_owned(),
        ];
        let extra_args = extra_args.iter().map(|s| (*s).to_owned());
        <Cli as clap::Parser>::parse_from(base_args.into_iter().chain(extra_args)).args
    }

    /// Starts another gateway, whose metrics reflect the current backlog. A running gateway counts
    /// the backlog only every 10 seconds.
    pub async fn start_gateway_for_metrics(&self) -> RunningGateway {
        self.start_gateway(&[]).await
    }

    /// Starts a gateway, and waits until it is ready.
    pub async fn start_gateway(&self, extra_args: &[&str]) -> RunningGateway {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let stop = CancellationToken::new();
        let task = tokio::spawn(gateway::run_with(
            self.args(extra_args),
            self.kube.client(),
            stop.clone(),
            move |addresses| {
                let _ = tx.send(addresses);
            },
        ));
        let addresses = rx.await.expect("the gateway listens");
        let gateway = RunningGateway {
            addresses,
            ca_pem: self.ca.pem.clone(),
            stop,
            task,
        };
        wait_until("the gateway is ready", async || {
            gateway.probe("/readyz").await.0 == 200
        })
        .await;
        gateway
    }
}

/// A gateway task, which is aborted on drop.
pub struct RunningGateway {
    pub addresses: ListenAddresses,
    pub ca_pem: String,
    pub stop: CancellationToken,
    pub task: JoinHandle<anyhow::Result<()>>,
}

impl Drop for RunningGateway {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl RunningGateway {
    /// Returns a client that authenticates with this bearer token.
    pub fn client(&self, token: &str) -> GatewayClient {
        GatewayClient::new(self.addresses.https, &self.ca_pem, Some(token), None)
    }

    /// Returns the status and body of a GET on the plain HTTP port. Status 0 means that there was
    /// no response.
    pub async fn probe(&self, path: &str) -> (u16, String) {
        plain_http_get(self.addresses.http, path).await
    }

    /// Returns the value of the first metric line that starts with `prefix`.
    pub async fn metric(&self, prefix: &str) -> Option<f64> {
        let text = self.probe("/metrics").await.1;
        let value = text.lines().find_map(|l| l.strip_prefix(prefix))?;
        value.trim().parse().ok()
    }
}

/// Returns the workflow's targets.
pub fn targets() -> Vec<Target> {
    serde_json::from_value(json!([
        {"name": "accounts", "regions": ["here"], "system": {"type": "PostgreSQL",
         "erase": [{"table": "customer", "where": {"id": "customerId"}}]}},
        {"name": "sessions", "regions": ["here"], "settleSeconds": 30,
         "system": {"type": "Redis", "keys": ["session:{customerId}:*"]}},
    ]))
    .unwrap()
}
