//! A gateway, a worker and a relay for a workflow with `spec.mail` and without a desk. The worker's
//! region has no targets, so requests stay open until a test closes them.

use domicile::api::names::rights::{Role, role};
use domicile::requests::workflow_file::Workflow;
use domicile::shared::files;
use domicile::worker;
use serde_json::{Value, json};
use tokio_postgres::Client;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::gateway::fixture::{GatewayFixture, RunningGateway, WORKFLOW};
use crate::mail_relay::{STARTTLS_PORT, TestRelay};
use crate::servers::temp_dir;

pub const SENDER: &str = "Privacy Team <privacy@company.test>";
pub const PASSWORD: &str = "relay%2Fpassword";
/// The port of the worker's metrics, on the relay's address.
pub const METRICS_PORT: u16 = 12008;

pub struct MailFixture<'a> {
    pub workflow: Workflow,
    pub relay: TestRelay,
    ledger: &'a GatewayFixture,
}

impl<'a> MailFixture<'a> {
    pub async fn new(ledger: &'a GatewayFixture, workflow: Workflow) -> Self {
        let relay = TestRelay::start(&ledger.ca, temp_dir()).await;
        let mut fixture = Self {
            workflow,
            relay,
            ledger,
        };
        fixture.set_sender(SENDER);
        fixture.set_url("smtp", PASSWORD, STARTTLS_PORT);
        fixture.write("mail/ca.crt", &ledger.ca.pem);
        fixture
    }

    /// Starts the gateway, and a worker that runs until the guard is dropped.
    pub async fn start(&self) -> (RunningGateway, DropGuard) {
        (
            self.ledger.start_gateway(&[]).await,
            self.start_worker(METRICS_PORT),
        )
    }

    pub fn start_worker(&self, metrics_port: u16) -> DropGuard {
        let path = |name: &str| self.ledger.dir.path().join(name);
        let args = worker::Args {
            region: "mail".into(),
            name: "worker".into(),
            config: path("workflow.json"),
            tls: path(&role(WORKFLOW, Role::Worker)),
            keys: path("keys"),
            targets: path("targets"),
            mail: path("mail"),
            letters: path("letters"),
            listen: (self.relay.address, metrics_port).into(),
        };
        let stop = CancellationToken::new();
        tokio::spawn(worker::run(args, stop.clone()));
        stop.drop_guard()
    }

    pub fn set_sender(&mut self, from: &str) {
        self.configure(&json!({"region": "mail", "from": from, "emailIdentifier": "email"}));
    }

    /// Applies a merge patch to the mail settings in the workflow file.
    pub fn configure(&mut self, patch: &Value) {
        let mut mail = json!(self.workflow.mail);
        json_patch::merge(&mut mail, patch);
        self.workflow.mail = serde_json::from_value(mail).unwrap();
        self.write("workflow.json", &self.workflow.to_json().unwrap());
    }

    pub fn set_url(&self, scheme: &str, password: &str, port: u16) {
        let url = format!(
            "{scheme}://domicile:{password}@{}:{port}",
            self.relay.address
        );
        self.write("mail/url", &url);
    }

    /// Replaces one of the pods' files atomically, as the kubelet does.
    pub fn write(&self, name: &str, content: &str) {
        let path = self.ledger.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        files::replace(&path, content.as_bytes(), 0o600).unwrap();
    }
}

/// Lets five minutes pass for the outbox's delays and leases, and returns the number of notices that
/// match the SQL `condition`.
pub async fn advance_and_count(superuser: &Client, condition: &str) -> i64 {
    let sql = format!(
        "WITH advanced AS (UPDATE ledger.notice SET due_at = due_at - interval '5 minutes' WHERE (request, letter) IN (\
         SELECT request, letter FROM ledger.notice WHERE state = 'queued' AND due_at > now() FOR UPDATE SKIP LOCKED)) \
         SELECT count(*) FROM ledger.notice WHERE {condition}"
    );
    superuser.query_one(&sql, &[]).await.unwrap().get(0)
}
