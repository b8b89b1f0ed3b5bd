//! Simulates a store's instances and a drill's client, because no containers run on the fake nodes.
//!
//! The simulators only report status. The tests make all assertions about the drills.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use domicile::api::drill_progress::{
    CHECK, CONTROL_PORT, ClientPhase, HEARTBEAT, Progress, Second,
};
use domicile::api::failover_drill::DrillMeasured;
use domicile::api::labels::STAND_STILL;
use domicile::api::suspension::StandStill;
use domicile::drill::identity::RunCertificate;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DynamicObject, ListParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::fixture::{POLL_INTERVAL, TestNamespace};

/// The label on the objects that belong to a drill.
pub(super) const DRILL_LABEL: &str = "domicile.dev/failover-drill";
/// The number of heartbeats before a simulated client reaches its target commit rate.
const RAMP_UP_HEARTBEATS: u32 = 2;

/// The phase, if any, in which the simulated clients keep a drill from advancing.
#[derive(Clone, Default)]
pub(super) struct PhaseHold(Arc<Mutex<Option<&'static str>>>);

impl PhaseHold {
    pub(super) fn set(&self, phase: Option<&'static str>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = phase;
    }

    fn is_held_in(&self, phase: &str) -> bool {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) == Some(phase)
    }
}

/// Simulates the instances of the `consumers` store and the clients of its drills, until the future
/// is dropped.
pub(super) async fn run_simulators(namespace: &TestNamespace<'_>, hold: &PhaseHold) -> Result<()> {
    tokio::try_join!(
        simulate_instances(namespace),
        simulate_clients(namespace, hold)
    )
    .map(drop)
}

/// Simulates instances that serve as soon as their pods are ready. They fail over when the primary
/// is lost, switch over on request, and stop reporting while frozen.
async fn simulate_instances(namespace: &TestNamespace<'_>) -> Result<()> {
    let (mut primary, mut primary_uid, mut term) = (String::new(), None, 2);
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(store) = namespace.stores().get_opt("consumers").await? else {
            continue;
        };
        let status = &store.data["status"];
        if primary.is_empty() {
            status["primary"]
                .as_str()
                .unwrap_or_default()
                .clone_into(&mut primary);
        }
        let entries = status["instances"].as_array().into_iter().flatten();
        let leaving = entries.filter(|i| i["leaving"] == true);
        let leaving: Vec<&str> = leaving.filter_map(|i| i["name"].as_str()).collect();
        let selector = ListParams::default().labels("domicile.dev/store=consumers");
        let pods = namespace.api::<Pod>().list(&selector).await?;
        let freeze = store.annotations().get(STAND_STILL);
        let freeze = freeze.and_then(|request| StandStill::read(request));
        let freeze = freeze.filter(|request| request.remaining(Timestamp::now()).is_some());
        let frozen = freeze.map_or_else(Vec::new, |request| request.instances);
        let live_pods: BTreeMap<String, Option<String>> = pods
            .iter()
            .filter(|p| is_ready(p) && p.metadata.deletion_timestamp.is_none())
            .map(|pod| (pod.name_any(), pod.uid()))
            .filter(|(name, _)| !leaving.contains(&name.as_str()))
            .filter(|(name, _)| !frozen.contains(name))
            .collect();
        // Compare UIDs, because a pod can be deleted and recreated between two polls.
        let is_primary_up = live_pods
            .get(&primary)
            .is_some_and(|uid| primary_uid.is_none() || *uid == primary_uid);
        let requested = store.annotations().get("domicile.dev/promote");
        let next = match requested.filter(|n| live_pods.contains_key(*n)) {
            Some(requested) => Some(requested),
            None if is_primary_up => None,
            None => live_pods.keys().find(|name| **name != primary),
        };
        if let Some(next) = next.filter(|next| **next != primary) {
            next.clone_into(&mut primary);
            term += 1;
        }
        if let Some(uid) = live_pods.get(&primary) {
            primary_uid.clone_from(uid);
            report_statuses(namespace, &store, &live_pods, &primary, term).await?;
        }
    }
}

async fn report_statuses(
    namespace: &TestNamespace<'_>,
    store: &DynamicObject,
    live_pods: &BTreeMap<String, Option<String>>,
    primary: &str,
    term: i64,
) -> Result<()> {
    let instances = store.data["status"]["instances"].as_array();
    let remaining = instances.into_iter().flatten();
    let remaining = remaining.filter(|i| i["leaving"] != true);
    let names = remaining.filter_map(|i| i["name"].as_str());
    let voters: Vec<String> = names.map(|name| format!("{name}/v")).collect();
    let standbys: Vec<&String> = voters.iter().filter(|v| !v.starts_with(primary)).collect();
    for name in live_pods.keys() {
        let is_primary = name == primary;
        let mut entry = json!({
            "id": "v", "role": if is_primary { "Primary" } else { "Standby" }, "ready": true, "term": term, "voter": true,
            "systemIdentifier": "7",
        });
        let mut store_status = json!({});
        if is_primary {
            entry["durable"] = json!(true);
            entry["drills"] = store.data["status"]["drills"].clone();
            store_status["configuration"] = json!({
                "term": term, "version": 1, "primary": format!("{name}/v"), "voters": voters, "syncMembers": standbys,
                "acks": 1, "mayBePrimary": voters,
            });
        }
        if entry["drills"].is_null() {
            entry["drills"] = json!([]);
        }
        // Ignore errors: the store may be being deleted, which the next poll handles.
        let _ = namespace
            .report_instance_status(name, entry, store_status)
            .await;
    }
    Ok(())
}

/// Runs a simulated client at the IP address of each drill pod. It stops when the pod is deleted,
/// because the next pod may reuse the address.
async fn simulate_clients(namespace: &TestNamespace<'_>, hold: &PhaseHold) -> Result<()> {
    let mut clients_by_uid = BTreeMap::new();
    let mut clients = JoinSet::<Result<()>>::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let selector = ListParams::default().labels(DRILL_LABEL);
        let pods = namespace.api::<Pod>().list(&selector).await?.items;
        clients_by_uid.retain(|uid, client: &mut AbortHandle| {
            let exists = pods.iter().any(|pod| pod.uid().as_ref() == Some(uid));
            if !exists {
                client.abort();
            }
            exists
        });
        while let Some(result) = clients.try_join_next() {
            match result {
                Err(e) if e.is_cancelled() => {}
                result => result.context("a client")?.context("a client")?,
            }
        }
        for pod in pods {
            let ip = pod.status.as_ref().and_then(|s| s.pod_ip.as_deref());
            let ip = ip.and_then(|ip| ip.parse::<IpAddr>().ok());
            let (Some(ip), Some(uid)) = (ip, pod.uid()) else {
                continue;
            };
            anyhow::ensure!(ip.is_loopback(), "a pod has the address {ip}");
            clients_by_uid.entry(uid).or_insert_with(|| {
                let secrets: Api<Secret> = namespace.api();
                clients.spawn(run_client(secrets, pod.name_any(), ip, hold.clone()))
            });
        }
    }
}

async fn run_client(secrets: Api<Secret>, run: String, ip: IpAddr, hold: PhaseHold) -> Result<()> {
    let Some(secret) = secrets.get_opt(&run).await? else {
        // The drill has already ended.
        return Ok(());
    };
    let data = secret.data.context("the Secret is empty")?;
    let file = |name: &str| {
        data.get(name)
            .map(|b| b.0.as_slice())
            .context("a key is missing")
    };
    let certificate = RunCertificate {
        ca: file("ca.crt")?,
        cert: file("tls.crt")?,
        key: file("tls.key")?,
    };
    let tls = TlsAcceptor::from(certificate.server_tls_config()?);
    while hold.is_held_in("Preparing") {
        sleep(POLL_INTERVAL).await;
    }
    let listener = loop {
        match TcpListener::bind((ip, CONTROL_PORT)).await {
            Ok(listener) => break listener,
            // The previous client at this address may still be shutting down.
            Err(e) if e.kind() == ErrorKind::AddrInUse => sleep(POLL_INTERVAL).await,
            Err(e) => return Err(e.into()),
        }
    };
    let heartbeats = AtomicU32::new(0);
    loop {
        let (stream, _) = listener.accept().await?;
        let Ok(stream) = tls.accept(stream).await else {
            continue;
        };
        let service = service_fn(|request: Request<Incoming>| {
            let phase = match request.uri().path() {
                HEARTBEAT => {
                    let earlier_heartbeats = heartbeats.fetch_add(1, Ordering::Relaxed);
                    if hold.is_held_in("Loading") || earlier_heartbeats < RAMP_UP_HEARTBEATS {
                        ClientPhase::Rising
                    } else {
                        ClientPhase::Steady
                    }
                }
                CHECK if hold.is_held_in("Checking") => ClientPhase::Checking,
                CHECK => ClientPhase::Done,
                _ => ClientPhase::Failed,
            };
            let response = client_progress(phase, hold.is_held_in("Broken"));
            let response = serde_json::to_vec(&response)
                .map(|text| Response::new(Full::new(Bytes::from(text))));
            async { response }
        });
        let builder = hyper::server::conn::http1::Builder::new();
        // The operator opens a new connection for each command.
        drop(
            builder
                .serve_connection(TokioIo::new(stream), service)
                .await,
        );
    }
}

/// Builds the progress report of a client that commits 20 rows per second. With `has_failures`, one
/// commit per second fails.
fn client_progress(phase: ClientPhase, has_failures: bool) -> Progress {
    let steady_second = Second {
        acknowledged: 20,
        slowest_millis: 5,
        failed: u32::from(has_failures),
    };
    Progress {
        phase,
        measured: DrillMeasured {
            gap_millis: 800,
            acknowledged: 400,
            median_micros: 900,
            primary: (phase == ClientPhase::Done).then(|| "consumers-2".to_owned()),
            ..DrillMeasured::default()
        },
        silent_millis: Some(10),
        since: None,
        seconds: vec![steady_second; 20],
        trouble: None,
        requests: None,
    }
}

fn is_ready(pod: &Pod) -> bool {
    let status = pod.status.iter();
    let mut conditions = status.flat_map(|s| &s.conditions).flatten();
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

/// Lists what drills have left behind: pods, Secrets, and status entries and field managers on
/// stores.
pub(super) async fn drill_leftovers(namespace: &TestNamespace<'_>) -> Result<Vec<String>> {
    let selector = ListParams::default().labels(DRILL_LABEL);
    let pods = namespace.api::<Pod>().list(&selector).await?;
    let secrets = namespace.api::<Secret>().list(&selector).await?;
    let mut leftovers: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
    leftovers.extend(secrets.iter().map(ResourceExt::name_any));
    for store in namespace.stores().list(&ListParams::default()).await? {
        let drills = &store.data["status"]["drills"];
        if !drills.is_null() && *drills != Value::Array(Vec::new()) {
            leftovers.push(format!("{}: {drills}", store.name_any()));
        }
        let fields = store.metadata.managed_fields.iter().flatten();
        let managers = fields.filter_map(|f| f.manager.clone());
        // The field managers of a drill and of its shadow workflow.
        leftovers.extend(managers.filter(|m| m.contains("/drill-")));
    }
    Ok(leftovers)
}
