//! Prepares a drill run before the fault: requests a database from the store, issues a certificate
//! and creates the client pod.
//!
//! The finalizer and the run's name are written before anything is created. Private keys are never
//! logged or cached.

use std::net::IpAddr;

use anyhow::Context as _;
use domicile_api::failover_drill::DrillPhase;
use domicile_api::{FailoverDrill, PrivacyDataStore, labels, names};
use domicile_drill::orders::Orders;
use domicile_rules::drill::{RunEnd, forecast};
use domicile_rules::residency::Permissions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ApiResource;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::client::LOOK;
use super::objects::{ClientPod, metadata, network_policy, regions};
use super::removal::{self, Part};
use super::run::{AGAIN, MEETS_WITHIN, PATIENCE, Run};
use super::status;
use crate::common::certificates::{self, Use};
use crate::common::context::{Context, bounded, words};
use crate::common::owned_objects::OwnedObjects;
use crate::common::pods::{container_trouble, unscheduled};
use crate::common::policy_use::Subject;

/// A separate field manager for the finalizer, so that applying the status does not drop it.
const FINALIZER_MANAGER: &str = "domicile-operator-finalizer";

impl Run {
    /// Checks that the store would survive the fault, and creates the run's objects.
    pub(super) async fn prepare(&mut self) -> Result<(), RunEnd> {
        let store = self.fresh_store().await?;
        let drill = self.drill().clone();
        let expected = forecast(&store, &drill.spec.fault).map_err(RunEnd::NotSurvived)?;
        let ctx = self.drills.ctx.clone();
        self.insist(|| async {
            let finalizer = labels::FAILOVER_DRILL_FINALIZER;
            let owned = owned(&ctx, &drill);
            owned.add_finalizer(finalizer, FINALIZER_MANAGER).await
        })
        .await?;

        let run = format!("drill-{:08x}", rand::random::<u32>());
        self.name = Some(run.clone());
        self.intend(&run, &expected).await?;

        let stores = self.stores();
        self.insist(|| {
            let wanted = json!({ "status": { "drills": [run] } });
            removal::say(&stores, &store, &run, Part::Status, wanted)
        })
        .await?;
        tracing::info!(run, "preparing drill run");
        self.insist(|| certify(&ctx, &drill, &store, &run)).await?;
        if ctx.settings.open_network {
            let policy = network_policy(&drill, &run);
            let resource = ApiResource::erase::<NetworkPolicy>(&());
            self.insist(|| async { owned(&ctx, &drill).create(&resource, &policy).await })
                .await?;
        }
        self.insist(|| start_client(&ctx, &drill, &store, &run))
            .await
    }

    /// Records the run in the status before anything is created, so that any operator process can
    /// clean it up.
    async fn intend(&mut self, run: &str, expected: &str) -> Result<(), RunEnd> {
        let until = Instant::now() + PATIENCE;
        loop {
            self.wanted()?;
            let (process, due) = (self.drills.process.clone(), self.due);
            let written = self.status.write(|s| {
                status::begin_anew(s);
                s.phase = Some(DrillPhase::Preparing);
                s.message =
                    Some("creating the drill database, certificate and client pod".to_owned());
                s.run = Some(run.to_owned());
                s.operator = Some(process);
                s.expected = Some(expected.to_owned());
                s.next = Some(MicroTime(due));
            });
            match written.await {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() >= until => {
                    return Err(RunEnd::NotMeasured(words(&error)));
                }
                Err(_) => sleep(AGAIN).await,
            }
        }
    }

    /// Returns the store API in the drill's namespace.
    pub(super) fn stores(&self) -> Api<PrivacyDataStore> {
        let namespace = self.drill().namespace().unwrap_or_default();
        Api::namespaced(self.drills.ctx.client.clone(), &namespace)
    }

    /// Reads the store from the API server, bypassing the cache. Fails if it was deleted.
    pub(super) async fn fresh_store(&mut self) -> Result<PrivacyDataStore, RunEnd> {
        let (stores, name) = (self.stores(), self.drill().spec.store_ref.name.clone());
        let store = self
            .insist(|| bounded("get the store", stores.get_opt(&name)))
            .await?;
        store.ok_or_else(|| RunEnd::ByPerson("the store was deleted".to_owned()))
    }

    /// Waits until the client pod has an IP address, and returns a handle for sending it commands.
    pub(super) async fn find_client(&mut self) -> Result<Orders, RunEnd> {
        let until = Instant::now() + MEETS_WITHIN;
        let address = loop {
            match self.await_client(until).await? {
                Some(address) => break address,
                None => self.wanted()?,
            }
        };
        self.address = Some(address);
        let ctx = self.drills.ctx.clone();
        let drill = self.drill().clone();
        let run = self.name.clone().unwrap_or_default();
        self.insist(|| async {
            let secrets = owned(&ctx, &drill).secrets();
            let secret = bounded("read the drill certificate", secrets.get(&run)).await?;
            let text = |key| certificates::text(&secret, key);
            let (ca, cert, key) = (text("ca.crt")?, text("tls.crt")?, text("tls.key")?);
            Orders::new(
                address,
                &run,
                ca.as_bytes(),
                cert.as_bytes(),
                key.as_bytes(),
            )
        })
        .await
    }

    /// Polls the client pod once, reports what it is waiting for, and returns its IP address if it
    /// has one.
    ///
    /// Fails if the pod has terminated or was deleted, or if `deadline` has passed.
    pub(super) async fn await_client(&mut self, until: Instant) -> Result<Option<IpAddr>, RunEnd> {
        let namespace = self.drill().namespace().unwrap_or_default();
        let run = self.name.clone().unwrap_or_default();
        let pods: Api<Pod> = Api::namespaced(self.drills.ctx.client.clone(), &namespace);
        let found = bounded("get the drill client pod", pods.get_opt(&run)).await;
        let (address, trouble) = match found {
            Ok(None) => {
                let words = format!("drill client pod {run} was deleted");
                return Err(RunEnd::NotMeasured(words));
            }
            Err(error) => (None, Some(words(&error))),
            Ok(Some(pod)) => {
                let trouble = trouble(&pod);
                let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
                if matches!(phase, Some("Failed" | "Succeeded")) {
                    let why = trouble.unwrap_or_else(|| "no cause was reported".to_owned());
                    return Err(RunEnd::NotMeasured(format!(
                        "the drill client pod terminated: {why}"
                    )));
                }
                let ip = pod.status.and_then(|s| s.pod_ip);
                (ip.and_then(|ip| ip.parse().ok()), trouble)
            }
        };
        let words = match &trouble {
            Some(why) => format!("waiting for drill client pod {run}: {why}"),
            None => format!("waiting for drill client pod {run}"),
        };
        if Instant::now() >= until {
            return Err(RunEnd::NotMeasured(format!(
                "timed out after {} s {words}",
                MEETS_WITHIN.as_secs()
            )));
        }
        if address.is_none() || trouble.is_some() {
            self.tell(DrillPhase::Preparing, words).await;
        }
        sleep(LOOK).await;
        Ok(address)
    }
}

/// Returns why the client pod is not running.
fn trouble(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let of_container = container_trouble(status);
    let unscheduled = unscheduled(pod).map(|why| format!("the pod cannot be scheduled: {why}"));
    of_container
        .or(unscheduled)
        .or_else(|| status.message.clone())
}

fn owned<'a>(ctx: &'a Context, drill: &'a FailoverDrill) -> OwnedObjects<'a> {
    OwnedObjects::of(ctx, drill, "drill", labels::FAILOVER_DRILL)
}

/// Issues the run's certificate. The client uses it to log in to PostgreSQL, and the client and the
/// operator use it to authenticate each other.
async fn certify(
    ctx: &Context,
    drill: &FailoverDrill,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let owned = owned(ctx, drill);
    let name = names::ca_secret(&store.name_any());
    let signers = bounded("read the store's CA Secret", owned.secrets().get_opt(&name)).await?;
    let signers =
        signers.with_context(|| format!("the store's CA Secret {name} does not exist"))?;
    let signer = certificates::pair(&signers, certificates::keys::ACTIVE)?;
    let names = [run.to_owned()];
    let pair = certificates::issue_for(Use::Both, &signer, run, &names, Timestamp::now())?;
    let content = [
        ("ca.crt", certificates::bundle(&signers)),
        ("tls.crt", pair.certificate),
        ("tls.key", pair.key),
    ];
    let content = content.map(|(k, v)| (k.to_owned(), v.into_bytes()));
    owned.put_secret(metadata(drill, run), content).await?;
    Ok(())
}

async fn start_client(
    ctx: &Context,
    drill: &FailoverDrill,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let owned = owned(ctx, drill);
    let known = ctx.regions.state();
    let regions = regions(&permissions(ctx, store).await?, &known);
    let app = names::app_secret(&store.name_any());
    let app = bounded(
        "read the store's connection Secret",
        owned.secrets().get(&app),
    )
    .await?;
    let hosts = certificates::text(&app, "hosts")?;
    let hosts: Vec<String> = hosts.split(',').map(without_port).collect();
    let pod = ClientPod {
        drill,
        run,
        store,
        hosts: &hosts,
        regions: &regions,
        known: &known,
        settings: &ctx.settings,
    };
    let resource = ApiResource::erase::<Pod>(&());
    owned.create(&resource, &pod.build()).await
}

fn without_port(host: &str) -> String {
    host.split_once(':')
        .map_or(host, |(host, _)| host)
        .to_owned()
}

/// Returns what the store's residency policy permits within the namespace's policy.
async fn permissions(ctx: &Context, store: &PrivacyDataStore) -> anyhow::Result<Permissions> {
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<Namespace> = Api::all(ctx.client.clone());
    let found = bounded("get the namespace", api.get(&namespace)).await?;
    let policy = |name: &str| ctx.policies.get(&ObjectRef::new(name));
    let ceiling = found.labels().get(labels::RESIDENCY);
    let ceiling = ceiling.and_then(|name| policy(name));
    let policy_name = &store.spec.residency_policy_ref.name;
    let law = Subject {
        policy_name,
        policy: policy(policy_name).as_deref(),
        ceiling: ceiling.as_deref(),
        namespace: &namespace,
        namespace_labels: found.labels(),
        regions: &ctx.regions.state(),
    }
    .law();
    law.map(|law| law.permissions)
        .map_err(|problem| anyhow::anyhow!(problem.message))
}
