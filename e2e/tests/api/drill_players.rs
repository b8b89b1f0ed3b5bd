//! Simulates a store's instances and a drill's client, because no containers run on the fake nodes.
//!
//! The simulators only report status. The tests make all assertions about the drills.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use domicile::api::drill_progress::{CHECK, ClientPhase, HEARTBEAT, CONTROL_PORT, Progress, Second};
use domicile::api::failover_drill::DrillMeasured;
use domicile::api::labels::STAND_STILL;
use domicile::api::stand_still::StandStill;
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
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsAcceptor;

use super::world::{PAUSE, Place};

/// The label on the objects that belong to a drill.
pub(super) const OF_DRILLS: &str = "domicile.dev/failover-drill";
/// The time until a simulated client reaches its target commit rate.
const RISES: Duration = Duration::from_millis(500);

/// The phase, if any, in which the simulated clients keep a drill from advancing.
#[derive(Clone, Default)]
pub(super) struct Hold(Arc<Mutex<Option<&'static str>>>);

impl Hold {
    pub(super) fn set(&self, phase: Option<&'static str>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = phase;
    }

    fn is(&self, phase: &str) -> bool {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) == Some(phase)
    }
}

/// Simulates the instances of the `consumers` store and the clients of its drills, until the future
/// is dropped.
pub(super) async fn play(place: &Place<'_>, hold: &Hold) -> Result<()> {
    tokio::try_join!(play_instances(place), play_clients(place, hold)).map(drop)
}

/// Simulates instances that serve as soon as their pods are ready. They fail over when the primary
/// is lost, switch over on request, and stop reporting while frozen.
async fn play_instances(place: &Place<'_>) -> Result<()> {
    let (mut primary, mut runs_as, mut term) = (String::new(), None, 2);
    loop {
        sleep(PAUSE).await;
        let Some(store) = place.stores().get_opt("consumers").await? else {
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
        let of_store = ListParams::default().labels("domicile.dev/store=consumers");
        let pods = place.within::<Pod>().list(&of_store).await?;
        let still = store.annotations().get(STAND_STILL);
        let still = still.and_then(|order| StandStill::read(order));
        let still = still.filter(|order| order.remaining(Timestamp::now()).is_some());
        let silent = still.map_or_else(Vec::new, |order| order.instances);
        let up: BTreeMap<String, Option<String>> = pods
            .iter()
            .filter(|p| ready(p) && p.metadata.deletion_timestamp.is_none())
            .map(|pod| (pod.name_any(), pod.uid()))
            .filter(|(name, _)| !leaving.contains(&name.as_str()))
            .filter(|(name, _)| !silent.contains(name))
            .collect();
        // Compare UIDs, because a pod can be deleted and recreated between two polls.
        let leads = up
            .get(&primary)
            .is_some_and(|uid| runs_as.is_none() || *uid == runs_as);
        let asked = store.annotations().get("domicile.dev/promote");
        let next = match asked.filter(|n| up.contains_key(*n)) {
            Some(asked) => Some(asked),
            None if leads => None,
            None => up.keys().find(|name| **name != primary),
        };
        if let Some(next) = next.filter(|next| **next != primary) {
            next.clone_into(&mut primary);
            term += 1;
        }
        if let Some(uid) = up.get(&primary) {
            runs_as.clone_from(uid);
            speak(place, &store, &up, &primary, term).await?;
        }
    }
}

async fn speak(
    place: &Place<'_>,
    store: &DynamicObject,
    up: &BTreeMap<String, Option<String>>,
    primary: &str,
    term: i64,
) -> Result<()> {
    let instances = store.data["status"]["instances"].as_array();
    let stay = instances.into_iter().flatten();
    let stay = stay.filter(|i| i["leaving"] != true);
    let names = stay.filter_map(|i| i["name"].as_str());
    let voters: Vec<String> = names.map(|name| format!("{name}/v")).collect();
    let standbys: Vec<&String> = voters.iter().filter(|v| !v.starts_with(primary)).collect();
    for name in up.keys() {
        let leads = name == primary;
        let mut own = json!({
            "id": "v", "role": if leads { "Primary" } else { "Standby" }, "ready": true, "term": term, "voter": true,
            "systemIdentifier": "7",
        });
        let mut all = json!({});
        if leads {
            own["durable"] = json!(true);
            own["drills"] = store.data["status"]["drills"].clone();
            all["configuration"] = json!({
                "term": term, "version": 1, "primary": format!("{name}/v"), "voters": voters, "syncMembers": standbys,
                "acks": 1, "mayBePrimary": voters,
            });
        }
        if own["drills"].is_null() {
            own["drills"] = json!([]);
        }
        // Ignore errors: the store may be being deleted, which the next poll handles.
        let _ = place.say(name, own, all).await;
    }
    Ok(())
}

/// Runs a simulated client at the IP address of each drill pod. It stops when the pod is deleted,
/// because the next pod may reuse the address.
async fn play_clients(place: &Place<'_>, hold: &Hold) -> Result<()> {
    let mut known = BTreeMap::new();
    let mut clients = JoinSet::<Result<()>>::new();
    loop {
        sleep(PAUSE).await;
        let of_drills = ListParams::default().labels(OF_DRILLS);
        let pods = place.within::<Pod>().list(&of_drills).await?.items;
        known.retain(|uid, client: &mut AbortHandle| {
            let there = pods.iter().any(|pod| pod.uid().as_ref() == Some(uid));
            if !there {
                client.abort();
            }
            there
        });
        while let Some(ended) = clients.try_join_next() {
            match ended {
                Err(e) if e.is_cancelled() => {}
                ended => ended.context("a client")?.context("a client")?,
            }
        }
        for pod in pods {
            let ip = pod.status.as_ref().and_then(|s| s.pod_ip.as_deref());
            let ip = ip.and_then(|ip| ip.parse::<IpAddr>().ok());
            let (Some(ip), Some(uid)) = (ip, pod.uid()) else {
                continue;
            };
            anyhow::ensure!(ip.is_loopback(), "a pod has the address {ip}");
            known.entry(uid).or_insert_with(|| {
                let secrets: Api<Secret> = place.within();
                clients.spawn(client(secrets, pod.name_any(), ip, hold.clone()))
            });
        }
    }
}

async fn client(secrets: Api<Secret>, run: String, ip: IpAddr, hold: Hold) -> Result<()> {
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
    while hold.is("Preparing") {
        sleep(PAUSE).await;
    }
    let listener = loop {
        match TcpListener::bind((ip, CONTROL_PORT)).await {
            Ok(listener) => break listener,
            // The previous client at this address may still be shutting down.
            Err(e) if e.kind() == ErrorKind::AddrInUse => sleep(PAUSE).await,
            Err(e) => return Err(e.into()),
        }
    };
    let begun = Instant::now();
    loop {
        let (stream, _) = listener.accept().await?;
        let Ok(stream) = tls.accept(stream).await else {
            continue;
        };
        let answer = service_fn(|request: Request<Incoming>| {
            let phase = match request.uri().path() {
                HEARTBEAT if hold.is("Loading") || begun.elapsed() < RISES => ClientPhase::Rising,
                HEARTBEAT => ClientPhase::Steady,
                CHECK if hold.is("Checking") => ClientPhase::Checking,
                CHECK => ClientPhase::Done,
                _ => ClientPhase::Failed,
            };
            let said = progress(phase, hold.is("Broken"));
            let said =
                serde_json::to_vec(&said).map(|text| Response::new(Full::new(Bytes::from(text))));
            async { said }
        });
        let served = hyper::server::conn::http1::Builder::new();
        // The operator opens a new connection for each command.
        drop(served.serve_connection(TokioIo::new(stream), answer).await);
    }
}

/// Builds the progress report of a client that commits 20 rows per second. With `has_failures`, one
/// commit per second fails.
fn progress(phase: ClientPhase, fails: bool) -> Progress {
    let flows = Second {
        acknowledged: 20,
        slowest_millis: 5,
        failed: u32::from(fails),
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
        seconds: vec![flows; 20],
        trouble: None,
        requests: None,
    }
}

fn ready(pod: &Pod) -> bool {
    let status = pod.status.iter();
    let mut conditions = status.flat_map(|s| &s.conditions).flatten();
    conditions.any(|c| c.type_ == "Ready" && c.status == "True")
}

/// Lists what drills have left behind: pods, Secrets, and status entries and field managers on
/// stores.
pub(super) async fn left(place: &Place<'_>) -> Result<Vec<String>> {
    let ours = ListParams::default().labels(OF_DRILLS);
    let pods = place.within::<Pod>().list(&ours).await?;
    let secrets = place.within::<Secret>().list(&ours).await?;
    let mut all: Vec<String> = pods.iter().map(ResourceExt::name_any).collect();
    all.extend(secrets.iter().map(ResourceExt::name_any));
    for store in place.stores().list(&ListParams::default()).await? {
        let drills = &store.data["status"]["drills"];
        if !drills.is_null() && *drills != Value::Array(Vec::new()) {
            all.push(format!("{}: {drills}", store.name_any()));
        }
        let fields = store.metadata.managed_fields.iter().flatten();
        let managers = fields.filter_map(|f| f.manager.clone());
        // The field managers of a drill and of its shadow workflow.
        all.extend(managers.filter(|m| m.contains("/drill-")));
    }
    Ok(all)
}
