//! The API server of the operator benchmark, with the Helm chart's objects installed.
//!
//! Its scheduler, controller manager and kwok are stopped. At their request rate limits, they would
//! need far longer for the fleet than the operator, so `fleet` makes their writes.

use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_testbed::api_server::ApiServer;
use domicile_testbed::layout::Layout;
use domicile_testbed::run::{self, split_args};
use domicile_testbed::tools::{self, HELM, KUBERNETES};
use domicile_testbed::{control_plane, daemon};
use http::{Method, Request};
use jiff::Timestamp;
use kube::Client;
use kube::config::Kubeconfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

pub const HANG_TIMEOUT: Duration = Duration::from_secs(1800);
const OPERATOR_USER: &str = "system:serviceaccount:domicile-system:domicile-operator";

pub struct Cluster {
    pub client: Client,
    pub layout: Layout,
    _server: Option<ApiServer>,
}

/// A successful write in the API server's audit log.
pub struct Write {
    pub by_operator: bool,
    /// `RESOURCE/NAME`.
    pub object: String,
    pub completed_at: Timestamp,
}

#[derive(Deserialize)]
struct List<T> {
    metadata: Value,
    items: Vec<T>,
}

impl Cluster {
    /// Starts an API server, or uses the running one whose state is in `directory`.
    pub async fn start(directory: Option<&Path>) -> Result<Self> {
        let (layout, server) = match directory {
            Some(directory) => (Layout::at(&std::path::absolute(directory)?), None),
            None => {
                let server = ApiServer::start().await?;
                (server.layout().clone(), Some(server))
            }
        };
        for name in ["kube-controller-manager", "kube-scheduler", "kwok"] {
            daemon::stop(&layout, name, Duration::from_secs(1)).await?;
        }
        let client = control_plane::client(&layout.kubeconfig()).await?;
        let cluster = Self {
            client,
            layout,
            _server: server,
        };
        cluster.install().await?;
        Ok(cluster)
    }

    async fn install(&self) -> Result<()> {
        tools::ensure(&[HELM]).await?;
        let (helm, kubectl) = (HELM.path("helm")?, KUBERNETES.path("kubectl")?);
        let run = async |program: &Path, arguments: &str| {
            let mut argv = vec![
                program.display().to_string(),
                format!("--kubeconfig={}", self.layout.kubeconfig().display()),
            ];
            argv.extend(split_args(arguments));
            run::run(&argv).await
        };
        self.create(
            "/api/v1/namespaces",
            json!({ "metadata": { "name": "domicile-system" } }),
        )
        .await?;
        // The default range has too few addresses for five Services per store.
        let range =
            json!({ "metadata": { "name": "stores" }, "spec": { "cidrs": ["198.19.0.0/16"] } });
        self.create("/apis/networking.k8s.io/v1/servicecidrs", range)
            .await?;
        run(
            &helm,
            "upgrade --install domicile charts/domicile --namespace domicile-system",
        )
        .await?;
        run(&kubectl, "wait --for=condition=Established crd --all").await?;
        let token = run(
            &kubectl,
            "create token domicile-operator --namespace domicile-system --duration 24h",
        )
        .await?;
        let mut config = serde_json::to_value(Kubeconfig::read_from(self.layout.kubeconfig())?)?;
        config["users"][0]["user"] = json!({ "token": token.trim() });
        Ok(std::fs::write(
            self.operator_kubeconfig(),
            config.to_string(),
        )?)
    }

    /// Returns the kubeconfig of the chart's ServiceAccount.
    pub fn operator_kubeconfig(&self) -> PathBuf {
        self.layout.root().join("operator.kubeconfig")
    }

    async fn send(&self, method: Method, path: &str, body: &Value) -> Result<()> {
        let content_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let request = Request::builder()
            .method(&method)
            .uri(path)
            .header("content-type", content_type)
            .header("user-agent", "bench");
        match self
            .client
            .request_text(request.body(serde_json::to_vec(body)?)?)
            .await
        {
            Err(kube::Error::Api(status))
                if status.is_already_exists()
                    || (method == Method::DELETE && status.is_not_found()) =>
            {
                Ok(())
            }
            result => result
                .map(drop)
                .with_context(|| format!("failed to {method} {path}")),
        }
    }

    /// Creates an object unless it exists.
    pub async fn create(&self, path: &str, object: Value) -> Result<()> {
        self.send(Method::POST, path, &object).await
    }

    pub async fn patch(&self, path: &str, patch: Value) -> Result<()> {
        self.send(Method::PATCH, path, &patch).await
    }

    /// Deletes an object without a grace period, if it exists.
    pub async fn delete(&self, path: &str) -> Result<()> {
        self.send(Method::DELETE, path, &json!({ "gracePeriodSeconds": 0 }))
            .await
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let response = self
            .client
            .request(Request::get(path).body(Vec::new())?)
            .await;
        response.with_context(|| format!("failed to GET {path}"))
    }

    pub async fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(self.get::<List<Value>>(path).await?.items)
    }

    /// Counts the objects of a kind without transferring them.
    pub async fn count(&self, path: &str) -> Result<u32> {
        let page: List<Value> = self.get(&format!("{path}?limit=1")).await?;
        let remaining = page.metadata["remainingItemCount"].as_u64().unwrap_or(0);
        Ok(u32::try_from(remaining)? + u32::try_from(page.items.len())?)
    }

    /// Returns the number of requests that the operator's FlowSchema has matched.
    pub async fn operator_requests(&self) -> Result<f64> {
        let metrics = self
            .client
            .request_text(Request::get("/metrics").body(Vec::new())?)
            .await?;
        let dispatched = |schema: &str| {
            let prefix = format!(
                "apiserver_flowcontrol_dispatched_requests_total{{flow_schema=\"{schema}\""
            );
            metrics
                .lines()
                .find(|line| line.starts_with(&prefix))?
                .rsplit(' ')
                .next()?
                .parse::<f64>()
                .ok()
        };
        ensure!(
            dispatched("domicile-operator-lease").is_some(),
            "the FlowSchema for leader election matched no request"
        );
        dispatched("domicile-operator").context("the operator's FlowSchema matched no request")
    }

    pub fn audit_position(&self) -> Result<u64> {
        Ok(std::fs::metadata(control_plane::audit_log(&self.layout))?.len())
    }

    /// Returns the writes since an [`Self::audit_position`], other than those of Leases.
    pub fn writes_since(&self, position: u64) -> Result<Vec<Write>> {
        let mut log = std::fs::File::open(control_plane::audit_log(&self.layout))?;
        log.seek(SeekFrom::Start(position))?;
        let parse = |line: String| {
            let entry: Value = serde_json::from_str(&line).ok()?;
            let (resource, name) = (
                entry["objectRef"]["resource"].as_str()?,
                entry["objectRef"]["name"].as_str()?,
            );
            (resource != "leases" && entry["responseStatus"]["code"].as_u64()? < 300).then_some(
                Write {
                    by_operator: entry["user"]["username"] == OPERATOR_USER,
                    object: format!("{resource}/{name}"),
                    completed_at: entry["stageTimestamp"].as_str()?.parse().ok()?,
                },
            )
        };
        Ok(BufReader::new(log)
            .lines()
            .map_while(Result::ok)
            .filter_map(parse)
            .collect())
    }
}
