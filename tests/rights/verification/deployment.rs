//! A workflow with one SQL target, `shop`, and everything that serves it.

use std::process::Stdio;

use domicile::api::names::rights::{Role, role};
use domicile::requests::content_scan::ScanStatus;
use domicile::requests::workflow_file::Workflow;
use serde_json::{Value, from_value, json};
use tokio::process::{Child, Command};

use crate::connectors::redis::write_url;
use crate::connectors::sql_fixture::SqlFixture;
use crate::gateway::fixture::{GatewayFixture, RunningGateway, WORKFLOW};
use crate::gateway_client::GatewayClient;
use crate::servers::{domicile_binary, poll_until};

pub struct Deployment {
    pub worker: Child,
    pub client: GatewayClient,
    pub gateway: RunningGateway,
    pub workflow: Workflow,
    pub ledger: GatewayFixture,
}

/// Starts a worker process that logs to `worker.log`.
pub fn spawn_worker(fixture: &GatewayFixture) -> Child {
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(fixture.path("worker.log"))
        .unwrap();
    Command::new(domicile_binary()).current_dir(fixture.dir.path())
.args("worker --region=here --name=worker --config=workflow.json --keys=keys --targets=. --listen=127.0.0.1:0".split(' '))
.arg(format!("--tls={}", role(WORKFLOW, Role::Worker))).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).kill_on_drop(true).spawn().unwrap()
}

fn save_workflow(
    ledger: &GatewayFixture,
    mut target: Value,
    settings: &str,
    revision: i64,
) -> Workflow {
    let mut workflow = json!(ledger.workflow());
    json_patch::merge(&mut workflow, &serde_yaml::from_str(settings).unwrap());
    target["system"]["store"] = Value::Null;
    workflow["targets"] = json!([target]);
    let workflow = Workflow {
        revision,
        ..from_value(workflow).unwrap()
    };
    std::fs::write(ledger.path("workflow.json"), workflow.to_json().unwrap()).unwrap();
    workflow
}

fn write_credentials(ledger: &GatewayFixture, app: &SqlFixture, target: &str) {
    write_url(ledger.dir.path(), target, &app.url());
    std::fs::write(ledger.path(&format!("{target}/ca.crt")), app.ca()).unwrap();
}

impl Deployment {
    /// `settings` is YAML with fields of the target's system and of the workflow.
    pub async fn start(app: &SqlFixture, settings: &str) -> Self {
        let ledger = GatewayFixture::new().await;
        write_credentials(&ledger, app, "shop");
        let deployment = Self::with_target(ledger, json!(app.target(settings).0), settings).await;
        deployment.wait_for_row("SELECT FROM ledger.data_map").await;
        deployment
    }

    /// Starts with a target of any type, whose credentials are in the directory of `ledger`.
    pub async fn with_target(ledger: GatewayFixture, target: Value, settings: &str) -> Self {
        let workflow = save_workflow(&ledger, target, settings, 1);
        ledger
            .kube
            .grant("lead", &["create", "get", "list", "update", "hold"]);
        let (worker, gateway) = (spawn_worker(&ledger), ledger.start_gateway(&[]).await);
        Self {
            worker,
            client: gateway.client("lead-token"),
            gateway,
            workflow,
            ledger,
        }
    }

    pub fn change(&mut self, app: &SqlFixture, settings: &str) {
        let mut target = json!(app.target(settings).0);
        target["name"] = json!(self.workflow.targets[0].name);
        self.replace_target(target, settings);
    }

    pub fn rename(&mut self, app: &SqlFixture, name: &str, settings: &str) {
        write_credentials(&self.ledger, app, name);
        name.clone_into(&mut self.workflow.targets[0].name);
        self.change(app, settings);
    }

    pub fn replace_target(&mut self, target: Value, settings: &str) {
        self.workflow = save_workflow(&self.ledger, target, settings, self.workflow.revision + 1);
    }

    pub fn worker_log(&self) -> String {
        std::fs::read_to_string(self.ledger.path("worker.log")).unwrap()
    }

    pub async fn wait_for_row(&self, sql: &str) {
        let superuser = self.ledger.superuser().await;
        assert!(
            poll_until(async || superuser.execute(sql, &[]).await.unwrap() > 0).await,
            "{sql}: {}",
            self.worker_log()
        );
    }

    /// Submits a deletion request, and returns its ID.
    pub async fn submit(&mut self, identifiers: Value) -> String {
        self.client
            .submit(
                None,
                &json!({"kind": "deletion", "identifiers": identifiers}),
            )
            .await
            .id()
    }

    /// Returns the request once it is in `state`, or else as an error.
    pub async fn wait_for_state(&mut self, id: &str, state: &str) -> Result<Value, Value> {
        let mut request = Value::Null;
        let is_reached = poll_until(async || {
            request = self.client.get(&format!("/v1/requests/{id}")).await.body;
            request["state"] == state
        })
        .await;
        if is_reached {
            Ok(request)
        } else {
            Err(request)
        }
    }

    pub async fn erase(&mut self, identifiers: Value) -> Result<Value, Value> {
        let id = self.submit(identifiers).await;
        self.wait_for_state(&id, "closed").await
    }

    pub async fn start_scan(&mut self) {
        assert_eq!(
            self.client.post("/v1/scans/shop", &json!({})).await.status,
            202
        );
    }

    pub async fn scan_status(&mut self) -> ScanStatus {
        from_value(self.client.get("/v1/scans").await.body["scans"][0].take()).unwrap()
    }

    /// Runs a scan until it finishes or fails.
    pub async fn scan(&mut self) -> ScanStatus {
        self.start_scan().await;
        self.wait_for_row("SELECT FROM ledger.content_scan WHERE NOT requested AND (progress IS NULL OR error IS NOT NULL)").await;
        self.scan_status().await
    }

    /// Returns the findings of a complete scan.
    pub async fn scan_findings(&mut self) -> Vec<String> {
        let status = self.scan().await;
        assert_eq!(status.shortfall(), None);
        status
            .findings
            .iter()
            .map(|f| format!("{:?} {}.{} {}", f.kind, f.table, f.column, f.rows))
            .collect()
    }
}
