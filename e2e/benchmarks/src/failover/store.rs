//! Observes a store on the test bed through its documented interfaces, without modifying it.
//!
//! These are the store's status, the `STORE-app` Secret, the instances' Services, and `/status` on
//! each instance's port 8008.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace, condition};
use domicile_testbed::net::run_in_netns;
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{DynamicObject, ListParams};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::target::ConnectionTarget;

/// The port of an instance's `/status` endpoint.
const STATUS_PORT: u16 = 8008;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// An entry of `status.instances`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct InstanceEntry {
    pub name: String,
    /// Starting, Primary, Standby or Failed.
    pub role: String,
    pub ready: bool,
    pub address: Option<IpAddr>,
    pub node: String,
    pub region: String,
    pub message: String,
}

/// The parts of a store's status that the benchmarks use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreSnapshot {
    /// The primary's name, or an empty string if there is none.
    pub primary: String,
    pub term: i64,
    /// Whether the Ready condition is True for the current generation.
    pub ready: bool,
    /// The reason and message of the Available condition if it is False, or else of the Ready
    /// condition if that is False.
    pub outage: Option<(String, String)>,
    /// The instances, sorted by name.
    pub instances: Vec<InstanceEntry>,
}

impl StoreSnapshot {
    #[must_use]
    pub fn from_object(store: &DynamicObject) -> Self {
        let status = &store.data["status"];
        let mut instances: Vec<InstanceEntry> =
            serde_json::from_value(status["instances"].clone()).unwrap_or_default();
        instances.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            primary: status["primary"].as_str().unwrap_or_default().to_owned(),
            term: status["term"].as_i64().unwrap_or_default(),
            ready: condition(store, "Ready").is_some_and(|c| c.0 == "True")
                && status["observedGeneration"].as_i64() == store.metadata.generation,
            outage: ["Available", "Ready"]
                .iter()
                .filter_map(|kind| condition(store, kind))
                .find(|(status, reason, _)| status == "False" && !reason.is_empty())
                .map(|(_, reason, message)| (reason, message)),
            instances,
        }
    }

    /// Returns whether a condition or an instance reports an outage and its cause.
    #[must_use]
    pub fn reports_outage(&self) -> bool {
        let mut instances = self.instances.iter();
        self.outage.is_some() || instances.any(|i| i.message.contains("there is no primary: "))
    }

    /// Returns the instance with this name, or an error if it is not listed.
    pub fn instance(&self, name: &str) -> Result<&InstanceEntry> {
        let found = self.instances.iter().find(|i| i.name == name);
        found.with_context(|| format!("the status does not list {name}"))
    }

    /// Returns whether the store is Ready and every instance is ready in its expected role.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.ready
            && self.instances.iter().all(|i| {
                let expected = if i.name == self.primary {
                    "Primary"
                } else {
                    "Standby"
                };
                i.ready && i.role == expected && i.address.is_some()
            })
    }
}

/// Fetches an instance's `/status`.
pub async fn fetch_instance_status(address: IpAddr) -> Result<Value> {
    tokio::time::timeout(STATUS_TIMEOUT, async {
        let mut stream = TcpStream::connect((address, STATUS_PORT)).await?;
        let request =
            format!("GET /status HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream
            .take(MAX_RESPONSE_BYTES)
            .read_to_string(&mut response)
            .await?;
        let (head, body) = response
            .split_once("\r\n\r\n")
            .context("incomplete HTTP response")?;
        ensure!(
            head.starts_with("HTTP/1.1 200"),
            "unexpected HTTP response: {head}"
        );
        serde_json::from_str(body).context("not JSON")
    })
    .await
    .context("timed out waiting for a response")?
}

/// Returns the application's connection settings: the Secret's URI, with the addresses of the
/// instances' Services.
pub async fn app_target(scope: &TestNamespace, store: &str) -> Result<ConnectionTarget> {
    let secret = scope.api::<Secret>().get(&format!("{store}-app")).await?;
    let data = secret.data.unwrap_or_default();
    let text = |key: &str| -> Result<String> {
        let bytes = data
            .get(key)
            .with_context(|| format!("the Secret {store}-app has no {key}"))?;
        String::from_utf8(bytes.0.clone()).with_context(|| format!("{key} of {store}-app"))
    };
    let mut addresses = BTreeMap::new();
    for host in text("hosts")?.split(',') {
        let name = host.split([':', '.']).next().unwrap_or_default();
        let service = scope.api::<Service>().get(name).await?;
        let address = service.spec.and_then(|s| s.cluster_ip);
        let address = address.with_context(|| format!("the Service {name} has no address"))?;
        let host = host.split(':').next().unwrap_or_default();
        addresses.insert(host.to_owned(), address.parse()?);
    }
    ConnectionTarget::from_uri(&text("uri")?, &text("ca.crt")?, &addresses)
}

/// Returns the libpq URI in the application Secret.
pub async fn app_uri(scope: &TestNamespace, store: &str) -> Result<String> {
    let secret = scope.api::<Secret>().get(&format!("{store}-app")).await?;
    let uri = secret.data.and_then(|mut data| data.remove("uri"));
    let uri = uri.with_context(|| format!("the Secret {store}-app has no uri"))?;
    Ok(String::from_utf8(uri.0)?)
}

/// Kubernetes controllers reconnect with exponential backoff after an API server outage, so a
/// Service can take more than a minute to route to a pod's new address.
const SERVICE_SYNC_TIMEOUT: Duration = Duration::from_secs(240);

/// Waits until every instance is reachable from the network namespace `netns`.
///
/// After an API server outage, kube-proxy learns of a pod's new address only after its own backoff.
/// A fault injected before then would measure that backoff: 20 to 39 s of downtime for a primary
/// that was serving after half a second.
pub async fn wait_for_connectivity(netns: &str, target: &ConnectionTarget) -> Result<()> {
    for host in &target.hosts {
        let dial = format!("exec 3<>/dev/tcp/{}/{}", host.address, host.port);
        wait_until(
            "waiting for kube-proxy to route to the instances",
            SERVICE_SYNC_TIMEOUT,
            Duration::from_millis(200),
            || async {
                let result = run_in_netns(netns, &["timeout", "1", "bash", "-c", &dial]).await;
                result.with_context(|| format!("{} from {netns}", host.name))
            },
        )
        .await?;
    }
    Ok(())
}

/// Waits until every standby has an idle replication session to each standby in another region.
///
/// Reopening these sessions takes about 15 seconds after a failover. A second fault within that
/// time is rare, so the benchmark does not measure it.
pub async fn wait_for_idle_sessions(status: &StoreSnapshot) -> Result<()> {
    let standbys = || status.instances.iter().filter(|i| i.name != status.primary);
    for standby in standbys() {
        let address = standby.address.context("a standby has no address")?;
        let is_remote =
            |other: &&InstanceEntry| other.name != standby.name && other.region != standby.region;
        let expected: Vec<&str> = standbys()
            .filter(is_remote)
            .map(|i| i.name.as_str())
            .collect();
        wait_until(
            "waiting for sessions between the regions",
            Duration::from_secs(90),
            Duration::from_millis(200),
            || async {
                let report = fetch_instance_status(address).await?;
                let ready = report["sessions"].as_array().cloned().unwrap_or_default();
                let missing = expected.iter().find(|w| !ready.iter().any(|r| r == **w));
                ensure!(
                    missing.is_none(),
                    "{} has no session with {missing:?}",
                    standby.name
                );
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

/// Waits until all instances are ready, the primary reports that all standbys are streaming, and
/// the Services point to the instances.
pub async fn wait_for_healthy(scope: &TestNamespace, store: &str) -> Result<StoreSnapshot> {
    let object = scope
        .wait_for_store(store, DEFAULT_TIMEOUT, |s| {
            StoreSnapshot::from_object(s).is_healthy()
        })
        .await?;
    let status = StoreSnapshot::from_object(&object);
    let address = status.instance(&status.primary)?.address;
    let address = address.context("the primary has no address")?;
    // The streaming state changes too often to be stored in an API object, so query the primary.
    wait_until(
        "waiting for all standbys to stream",
        Duration::from_secs(60),
        Duration::from_millis(100),
        || async {
            let report = fetch_instance_status(address).await?;
            let streaming = report["replication"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|r| r["state"] == "streaming");
            ensure!(
                streaming.count() + 1 >= status.instances.len(),
                "{} reports {report}",
                status.primary
            );
            Ok(())
        },
    )
    .await?;
    for instance in &status.instances {
        wait_for_endpoint(scope, instance).await?;
    }
    Ok(status)
}

/// Waits until an instance's Service has an endpoint with the instance's address. The pod's address
/// may have changed during an API server outage, and a fault injected before the update would
/// measure the Service's delay.
async fn wait_for_endpoint(scope: &TestNamespace, instance: &InstanceEntry) -> Result<()> {
    let slices: Api<EndpointSlice> = scope.api();
    let selector =
        ListParams::default().labels(&format!("kubernetes.io/service-name={}", instance.name));
    let expected = instance.address.map(|a| a.to_string());
    wait_until(
        "waiting for the Services to point to the instances",
        SERVICE_SYNC_TIMEOUT,
        Duration::from_millis(100),
        || async {
            let list = slices.list(&selector).await?;
            let mut endpoints = list.items.iter().flat_map(|s| s.endpoints.iter().flatten());
            ensure!(
                endpoints.any(|e| e.addresses.first() == expected.as_ref()),
                "{} is at {expected:?}, but its Service points to another address",
                instance.name
            );
            Ok(())
        },
    )
    .await
}
