//! Prepares one run of a failover drill before its fault is injected: requests a scratch database
//! from the store, issues a certificate, and creates and connects to the client pod that generates
//! write load.
//!
//! The finalizer and the run's name are written before anything is created. Private keys are never
//! logged or cached.

use std::net::IpAddr;

use anyhow::Context as _;
use domicile_api::failover_drill::DrillPhase;
use domicile_api::{FailoverDrill, PrivacyDataStore, labels, names};
use domicile_drill::controller::DrillClientHandle;
use domicile_rules::drill::{RunEnd, forecast};
use domicile_rules::residency::ResidencyPermissions;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::ApiResource;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, ResourceExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::cleanup::{self, PatchTarget};
use super::client::POLL_INTERVAL;
use super::clusters::with_all_clusters;
use super::objects::{ClientPod, client_regions, metadata, network_policy};
use super::run::{DrillRun, RETRY_INTERVAL, RETRY_TIMEOUT, STARTUP_TIMEOUT, new_run_name};
use super::status;
use crate::common::certificates::{self, CertificateUsage};
use crate::common::context::{Context, call_api, format_error};
use crate::common::effective_policy::PolicyUsage;
use crate::common::owned_objects::OwnedObjects;
use crate::common::pods::{container_error, unschedulable_reason};

/// A separate field manager for the finalizer, so that applying the status does not drop it.
const FINALIZER_MANAGER: &str = "domicile-operator-finalizer";

impl DrillRun {
    /// Checks that the store would survive the fault, and creates the run's objects.
    pub(super) async fn prepare(&mut self) -> Result<(), RunEnd> {
        let store = self.fetch_store().await?;
        let drill = self.drill().clone();
        let expected = forecast(&store, &drill.spec.fault)
            .map_err(|error| RunEnd::NotSurvived(error.to_string()))?;
        let ctx = self.drills.ctx.clone();
        let run = self.begin(Some(&expected)).await?;

        let stores = self.store_api();
        self.retry(|| {
            let patch = json!({ "status": { "drills": [run] } });
            cleanup::apply_to_store(&stores, &store, &run, PatchTarget::Status, patch)
        })
        .await?;
        tracing::info!(run, "preparing drill run");
        self.retry(|| issue_run_certificate(&ctx, &drill, &store, &run))
            .await?;
        if ctx.settings.create_network_policies {
            let policy = network_policy(&drill, &run);
            let resource = ApiResource::erase::<NetworkPolicy>(&());
            self.retry(|| async { owned_objects(&ctx, &drill).create(&resource, &policy).await })
                .await?;
        }
        self.retry(|| create_client_pod(&ctx, &drill, &store, &run))
            .await
    }

    /// Adds the finalizer and records the run in the status before anything is created, so that any
    /// operator process can clean it up. Returns the run's name.
    ///
    /// `expected` is the forecast of the fault's effect, or `None` if another cluster executes the
    /// run. `status.operator` then stays unset.
    pub(super) async fn begin(&mut self, expected: Option<&str>) -> Result<String, RunEnd> {
        let (ctx, drill) = (self.drills.ctx.clone(), self.drill().clone());
        self.retry(|| async {
            let finalizer = labels::FAILOVER_DRILL_FINALIZER;
            let owned = owned_objects(&ctx, &drill);
            owned.add_finalizer(finalizer, FINALIZER_MANAGER).await
        })
        .await?;
        let run = self
            .shared
            .clone()
            .map_or_else(new_run_name, |(name, _)| name);
        self.name = Some(run.clone());
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            self.ensure_not_canceled()?;
            let (process, due) = (self.drills.process_id.clone(), self.due_at);
            let update = self.status.update(|s| {
                status::reset_for_new_run(s);
                s.phase = Some(DrillPhase::Preparing);
                s.message =
                    Some("creating the drill database, certificate and client pod".to_owned());
                s.run = Some(run.clone());
                s.operator = expected.map(|_| process);
                s.expected = expected.map(str::to_owned);
                s.next = Some(MicroTime(due));
            });
            match update.await {
                Ok(()) => return Ok(run),
                Err(error) if Instant::now() >= deadline => {
                    return Err(RunEnd::MeasurementFailed(format_error(&error)));
                }
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the store API in the drill's namespace.
    pub(super) fn store_api(&self) -> Api<PrivacyDataStore> {
        let namespace = self.drill().namespace().unwrap_or_default();
        Api::namespaced(self.drills.ctx.client.clone(), &namespace)
    }

    /// Reads the store from the API server, bypassing the cache. Fails if it was deleted.
    pub(super) async fn fetch_store(&mut self) -> Result<PrivacyDataStore, RunEnd> {
        let (stores, name) = (self.store_api(), self.drill().spec.store_ref.name.clone());
        let store = self
            .retry(|| call_api("get the store", stores.get_opt(&name)))
            .await?;
        let store = store.map(|store| with_all_clusters(&self.drills.ctx, store));
        store.ok_or_else(|| RunEnd::Canceled("the store was deleted".to_owned()))
    }

    /// Waits until the client pod has an IP address, and returns a handle for sending it commands.
    pub(super) async fn connect_to_client(&mut self) -> Result<DrillClientHandle, RunEnd> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        let address = loop {
            match self.poll_client_pod(deadline).await? {
                Some(address) => break address,
                None => self.ensure_not_canceled()?,
            }
        };
        self.client_address = Some(address);
        let ctx = self.drills.ctx.clone();
        let drill = self.drill().clone();
        let run = self.name.clone().unwrap_or_default();
        self.retry(|| async {
            let secrets = owned_objects(&ctx, &drill).secrets();
            let secret = call_api("read the drill certificate", secrets.get(&run)).await?;
            let text = |key| certificates::read_secret_text(&secret, key);
            let (ca, cert, key) = (text("ca.crt")?, text("tls.crt")?, text("tls.key")?);
            DrillClientHandle::new(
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
    pub(super) async fn poll_client_pod(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<IpAddr>, RunEnd> {
        let namespace = self.drill().namespace().unwrap_or_default();
        let run = self.name.clone().unwrap_or_default();
        let pods: Api<Pod> = Api::namespaced(self.drills.ctx.client.clone(), &namespace);
        let response = call_api("get the drill client pod", pods.get_opt(&run)).await;
        let (address, problem) = match response {
            Ok(None) => {
                let message = format!("drill client pod {run} was deleted");
                return Err(RunEnd::MeasurementFailed(message));
            }
            Err(error) => (None, Some(format_error(&error))),
            Ok(Some(pod)) => {
                let problem = pod_problem(&pod);
                let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
                if matches!(phase, Some("Failed" | "Succeeded")) {
                    let cause = problem.unwrap_or_else(|| "no cause was reported".to_owned());
                    return Err(RunEnd::MeasurementFailed(format!(
                        "the drill client pod terminated: {cause}"
                    )));
                }
                let ip = pod.status.and_then(|s| s.pod_ip);
                (ip.and_then(|ip| ip.parse().ok()), problem)
            }
        };
        let message = match &problem {
            Some(cause) => format!("waiting for drill client pod {run}: {cause}"),
            None => format!("waiting for drill client pod {run}"),
        };
        if Instant::now() >= deadline {
            return Err(RunEnd::MeasurementFailed(format!(
                "timed out after {} s {message}",
                STARTUP_TIMEOUT.as_secs()
            )));
        }
        if address.is_none() || problem.is_some() {
            self.report_progress(DrillPhase::Preparing, message).await;
        }
        sleep(POLL_INTERVAL).await;
        Ok(address)
    }
}

/// Returns why the client pod is not running.
fn pod_problem(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let container_problem = container_error(status);
    let unscheduled =
        unschedulable_reason(pod).map(|cause| format!("the pod cannot be scheduled: {cause}"));
    container_problem
        .or(unscheduled)
        .or_else(|| status.message.clone())
}

fn owned_objects<'a>(ctx: &'a Context, drill: &'a FailoverDrill) -> OwnedObjects<'a> {
    OwnedObjects::new(ctx, drill, "drill", labels::FAILOVER_DRILL)
}

/// Issues the run's certificate. The client uses it to log in to PostgreSQL, and the client and the
/// operator use it to authenticate each other.
async fn issue_run_certificate(
    ctx: &Context,
    drill: &FailoverDrill,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let owned = owned_objects(ctx, drill);
    let name = names::ca_secret(&store.name_any());
    let ca_secret = call_api("read the store's CA Secret", owned.secrets().get_opt(&name)).await?;
    let ca_secret =
        ca_secret.with_context(|| format!("the store's CA Secret {name} does not exist"))?;
    let ca = certificates::read_cert_key_pair(&ca_secret, certificates::keys::ACTIVE)?;
    let names = [run.to_owned()];
    let pair = certificates::issue_certificate(
        CertificateUsage::ServerAndClient,
        &ca,
        run,
        &names,
        Timestamp::now(),
    )?;
    let content = [
        ("ca.crt", certificates::ca_bundle(&ca_secret)),
        ("tls.crt", pair.certificate),
        ("tls.key", pair.key),
    ];
    let content = content.map(|(k, v)| (k.to_owned(), v.into_bytes()));
    owned.put_secret(metadata(drill, run), content).await?;
    Ok(())
}

async fn create_client_pod(
    ctx: &Context,
    drill: &FailoverDrill,
    store: &PrivacyDataStore,
    run: &str,
) -> anyhow::Result<()> {
    let owned = owned_objects(ctx, drill);
    let all_regions = ctx.regions.state();
    let regions = client_regions(&effective_permissions(ctx, store).await?, &all_regions);
    let app = names::app_secret(&store.name_any());
    let app = call_api(
        "read the store's connection Secret",
        owned.secrets().get(&app),
    )
    .await?;
    let hosts = certificates::read_secret_text(&app, "hosts")?;
    let hosts: Vec<String> = hosts.split(',').map(without_port).collect();
    let pod = ClientPod {
        drill,
        run,
        store,
        hosts: &hosts,
        regions: &regions,
        all_regions: &all_regions,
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
async fn effective_permissions(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> anyhow::Result<ResidencyPermissions> {
    let namespace = store.namespace().unwrap_or_default();
    let api: Api<Namespace> = Api::all(ctx.client.clone());
    let namespace_object = call_api("get the namespace", api.get(&namespace)).await?;
    let policy = |name: &str| ctx.policies.get(&ObjectRef::new(name));
    let namespace_policy = namespace_object.labels().get(labels::RESIDENCY);
    let namespace_policy = namespace_policy.and_then(|name| policy(name));
    let policy_name = &store.spec.residency_policy_ref.name;
    let effective = PolicyUsage {
        policy_name,
        policy: policy(policy_name).as_deref(),
        namespace_policy: namespace_policy.as_deref(),
        namespace: &namespace,
        namespace_labels: namespace_object.labels(),
        regions: &ctx.regions.state(),
    }
    .resolve();
    effective
        .map(|effective| effective.permissions)
        .map_err(|problem| anyhow::anyhow!(problem.message))
}
