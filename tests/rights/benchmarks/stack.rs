//! Runs a real gateway and worker against several target systems, for the end-to-end benchmarks.

use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::requests::model::Identifiers;
use domicile::worker;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::systems::{self, BenchmarkSystem};
use crate::gateway::fixture::{GatewayFixture, RunningGateway, WORKFLOW};
use crate::gateway_client::GatewayClient;
use crate::servers::{WAIT_TIMEOUT, temp_dir};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub struct BenchmarkStack {
    pub systems: Vec<Box<dyn BenchmarkSystem>>,
    client: GatewayClient,
    pub gateway: RunningGateway,
    stop: CancellationToken,
    worker_task: JoinHandle<anyhow::Result<()>>,
    _fixture: GatewayFixture,
    _credentials: TempDir,
}

impl BenchmarkStack {
    /// Starts one system for each (kind, target name) pair, then the ledger, the worker and the
    /// gateway.
    pub async fn start(kinds: &[(&str, &'static str)]) -> Self {
        let credentials = temp_dir();
        let mut systems = Vec::with_capacity(kinds.len());
        for (kind, name) in kinds {
            systems.push(systems::start(kind, credentials.path(), name).await);
        }
        let fixture = GatewayFixture::new().await;
        let superuser = fixture.superuser().await;
        for statement in [
            "ALTER SYSTEM SET log_min_duration_statement = -1",
            "SELECT pg_reload_conf()",
        ] {
            superuser.batch_execute(statement).await.unwrap();
        }
        let mut workflow = fixture.workflow();
        workflow.targets = systems.iter().map(|system| system.target()).collect();
        let config = fixture.dir.path().join("workflow.json");
        std::fs::write(&config, serde_json::to_vec(&workflow).unwrap()).unwrap();
        let stop = CancellationToken::new();
        let worker_task = tokio::spawn(worker::run(
            worker::Args {
                region: "here".into(),
                name: "worker".into(),
                config,
                tls: fixture.dir.path().join(role(WORKFLOW, Role::Worker)),
                keys: fixture.keys_dir(),
                targets: credentials.path().to_owned(),
                mail: fixture.dir.path().join("mail"),
                letters: fixture.dir.path().join("letters"),
                listen: ([127, 0, 0, 1], 0).into(),
            },
            stop.clone(),
        ));
        let gateway = fixture.start_gateway(&[]).await;
        Self {
            systems,
            client: gateway.client("forms-token"),
            gateway,
            stop,
            worker_task,
            _fixture: fixture,
            _credentials: credentials,
        }
    }

    /// Inserts records for `subject` into every system, each with `text` as its payload.
    pub async fn seed(&self, subject: &Identifiers, text: &str) {
        let subjects = std::slice::from_ref(subject);
        let inserts = self
            .systems
            .iter()
            .map(|system| system.seed(subjects, text));
        futures::future::join_all(inserts).await;
    }

    /// Submits a request and polls until it reaches `state`. Returns the request's URL path, its
    /// last response body and the elapsed time.
    pub async fn submit_and_wait(
        &mut self,
        kind: &str,
        subject: &Identifiers,
        state: &str,
    ) -> (String, Value, Duration) {
        let identifier = |name: &str| subject.values(name)[0].clone();
        let identifiers =
            json!({"customerId": identifier("customerId"), "email": identifier("email")});
        let body = json!({"kind": kind, "identifiers": identifiers});
        let started_at = Instant::now();
        let path = format!(
            "/v1/requests/{}",
            self.client.submit(None, &body).await.id()
        );
        loop {
            let response = self.client.get(&path).await.body;
            if response["state"] == state {
                return (path, response, started_at.elapsed());
            }
            assert!(started_at.elapsed() < WAIT_TIMEOUT, "{response}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the worker. Returns the number of records that remain in each system.
    pub async fn shutdown(self) -> Vec<usize> {
        let mut remaining = Vec::with_capacity(self.systems.len());
        for system in &self.systems {
            remaining.push(system.count_records().await);
        }
        self.stop.cancel();
        self.worker_task.await.unwrap().unwrap();
        remaining
    }
}
