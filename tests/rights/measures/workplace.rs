//! Runs a real gateway and worker against several target systems, for the end-to-end benchmarks.

use std::time::{Duration, Instant};

use domicile::api::names::rights::{Role, role};
use domicile::ledger::model::Identifiers;
use domicile::rights::worker;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::systems::{self, System};
use crate::gateway::bed::{Bed, Gateway, WORKFLOW};
use crate::gateway::client::Client;
use crate::servers::{PATIENCE, folder};

const EVERY: Duration = Duration::from_millis(5);

pub struct Workplace {
    pub systems: Vec<Box<dyn System>>,
    client: Client,
    pub gateway: Gateway,
    stop: CancellationToken,
    working: JoinHandle<anyhow::Result<()>>,
    _bed: Bed,
    _credentials: TempDir,
}

impl Workplace {
    /// Starts one system for each (kind, target name) pair, then the ledger, the worker and the
    /// gateway.
    pub async fn over(kinds: &[(&str, &'static str)]) -> Self {
        let credentials = folder();
        let mut systems = Vec::with_capacity(kinds.len());
        for (kind, name) in kinds {
            systems.push(systems::start(kind, credentials.path(), name).await);
        }
        let bed = Bed::new().await;
        let ledger = bed.superuser().await;
        for quiet in [
            "ALTER SYSTEM SET log_min_duration_statement = -1",
            "SELECT pg_reload_conf()",
        ] {
            ledger.batch_execute(quiet).await.unwrap();
        }
        let mut workflow = bed.workflow();
        workflow.targets = systems.iter().map(|system| system.target()).collect();
        let config = bed.dir.path().join("workflow.json");
        std::fs::write(&config, serde_json::to_vec(&workflow).unwrap()).unwrap();
        let stop = CancellationToken::new();
        let working = tokio::spawn(worker::run(
            worker::Args {
                region: "here".into(),
                name: "worker".into(),
                config,
                tls: bed.dir.path().join(role(WORKFLOW, Role::Worker)),
                keys: bed.keys(),
                targets: credentials.path().to_owned(),
                listen: ([127, 0, 0, 1], 0).into(),
            },
            stop.clone(),
        ));
        let gateway = bed.gateway(&[]).await;
        Self {
            systems,
            client: gateway.client("forms-token"),
            gateway,
            stop,
            working,
            _bed: bed,
            _credentials: credentials,
        }
    }

    /// Inserts records for `subject` into every system, each with `text` as its payload.
    pub async fn plant(&self, person: &Identifiers, text: &str) {
        let one = std::slice::from_ref(person);
        let planted = self.systems.iter().map(|system| system.fill(one, text));
        futures::future::join_all(planted).await;
    }

    /// Submits a request and polls until it reaches `state`. Returns the request's URL path, its
    /// last response body and the elapsed time.
    pub async fn ask(
        &mut self,
        kind: &str,
        person: &Identifiers,
        state: &str,
    ) -> (String, Value, Duration) {
        let of = |name: &str| person.values(name)[0].clone();
        let identifiers = json!({"customerId": of("customerId"), "email": of("email")});
        let body = json!({"kind": kind, "identifiers": identifiers});
        let begun = Instant::now();
        let path = format!("/v1/requests/{}", self.client.file(None, &body).await.id());
        loop {
            let answer = self.client.get(&path).await.body;
            if answer["state"] == state {
                return (path, answer, begun.elapsed());
            }
            assert!(begun.elapsed() < PATIENCE, "{answer}");
            tokio::time::sleep(EVERY).await;
        }
    }

    /// Stops the worker. Returns the number of records that remain in each system.
    pub async fn end(self) -> Vec<usize> {
        let mut left = Vec::with_capacity(self.systems.len());
        for system in &self.systems {
            left.push(system.left().await);
        }
        self.stop.cancel();
        self.working.await.unwrap().unwrap();
        left
    }
}
