//! Domicile's Kubernetes operator, run as `domicile operator`. It runs highly available PostgreSQL
//! clusters for personal data, and keeps that data in permitted regions.
//!
//! The modules form layers, listed from the bottom up, and import only from lower ones:
//!
//! - [`common`]: code that the controllers share.
//! - [`coordination`]: the state that the operators of a multi-cluster store share.
//! - [`topology`]: node locations, *Regions* (named sets of nodes) and *residency policies*, which
//!   list the Regions permitted for each kind of data.
//! - [`store`]: a *store* (`PrivacyDataStore`) is one replicated PostgreSQL cluster, whose servers
//!   are its *instances*. An *attestation* is a signed statement of where its data is located.
//! - [`workflow`]: a *workflow* (`RightsWorkflow`) processes data subjects' requests. Its *gateways*
//!   (an HTTPS API) and its *desk* (the web console) accept them into its *ledger*, a database in a
//!   store. Its *workers*, one pool per region, execute them on its *targets*: the systems that hold
//!   personal data.
//! - [`backup`] and [`drills`]: backups and restores, and *drills* (chaos tests of a store).
//!
//! This file sets up the client, the caches, leader election and the health server. The operator
//! never decides a failover and never holds personal data, and stores keep serving without it.

pub mod backup;
pub mod common;
pub mod coordination;
pub mod drills;
mod health;
pub mod store;
pub mod topology;
pub mod workflow;

use anyhow::Context as _;
use jiff::SignedDuration;
use kube::runtime::events::Reporter;
use kube::{Client, Config};
use prometheus_client::collector::Collector;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

use crate::common::events::Recorder;
use backup::location::LocationController;
use backup::metrics::BackupMetrics;
use backup::store::BackupController;
use common::allowed_buckets::AllowedBucket;
use common::context::{Caches, Context, call_api};
use common::metrics::Metrics;
use common::network_env::NetworkEnv;
use common::references::SharedStoreCache;
use common::settings::{EnforcementLimits, Settings};
use common::triggers::Triggers;
use domicile_api::secrets::SecretRef;
use drills::metrics::{DrillMetrics, SharedDrillCache};
use store::attest::Attestor;
use store::controller_state::StoreControllerState;
use store::metrics::StoreMetrics;
use workflow::backlog::BacklogCache;
use workflow::claims::registry::ClaimRegistry;
use workflow::controller_state::WorkflowControllerState;
use workflow::metrics::WorkerMetrics;
use workflow::scaling::state::ScalingCache;

/// Command-line options of the operator.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The operator's container image. Store pods copy the instance manager from it.
    #[arg(long, env = "DOMICILE_IMAGE")]
    pub image: String,
    /// The operator's namespace, which holds the leader election Lease and the attestation signing key.
    #[arg(
        long,
        env = "DOMICILE_LEASE_NAMESPACE",
        default_value = "domicile-system"
    )]
    pub lease_namespace: String,
    /// Let the platform assign the user and group IDs of store and workflow pods, as OpenShift requires.
    #[arg(long, env = "DOMICILE_ASSIGNED_USERS")]
    pub assigned_users: bool,
    /// Create NetworkPolicies that allow the traffic of stores and workflows in namespaces with a default-deny policy.
    #[arg(long, env = "DOMICILE_OPEN_NETWORK")]
    pub open_network: bool,
    /// Comma-separated image pull Secrets for stores and workflows that specify none. The Secrets must exist in the namespace of
    /// each store or workflow.
    #[arg(long, env = "DOMICILE_PULL_SECRETS", value_delimiter = ',')]
    pub pull_secrets: Vec<String>,
    /// Comma-separated `NAMESPACE=BUCKET` pairs for which the operator may use its own workload identity, such as
    /// `shop=s3://shop-backups`. `*` can replace either part. Append `@URL` for a custom endpoint.
    #[arg(long, env = "DOMICILE_ALLOWED_BUCKETS", value_delimiter = ',')]
    pub allowed_buckets: Vec<AllowedBucket>,
    /// Comma-separated issuer URLs of the identity providers that desks may use for single sign-on. By default, a workflow's editor
    /// can choose any.
    #[arg(long, env = "DOMICILE_ALLOWED_ISSUERS", value_delimiter = ',')]
    pub allowed_issuers: Vec<String>,
    /// Disable failover drills. The status of each `FailoverDrill` then reports that drills are disabled.
    #[arg(long, env = "DOMICILE_WITHOUT_DRILLS")]
    pub without_drills: bool,
    /// Do not set the verified region label on nodes or name it in the scheduling constraints of pods, as GKE Autopilot requires.
    /// Node labels alone must then identify each Region.
    #[arg(long, env = "DOMICILE_WITHOUT_NODE_LABELS")]
    pub without_node_labels: bool,
    /// The name of this Kubernetes cluster, as listed in `spec.clusters` of multi-cluster stores.
    #[arg(long, env = "DOMICILE_CLUSTER", default_value = "")]
    pub cluster: String,
    /// The identity of this replica in leader election, usually the pod name. Defaults to the `HOSTNAME` environment variable.
    #[arg(long, env = "DOMICILE_IDENTITY")]
    pub identity: Option<String>,
    /// The listen address for health probes and metrics (plain HTTP; serves no secrets).
    #[arg(long, env = "DOMICILE_HTTP", default_value = "0.0.0.0:8008")]
    pub http: SocketAddr,
    /// How long an instance keeps running after a change to a residency policy, Region or namespace label forbids its location,
    /// for example `10m`.
    #[arg(long, env = "DOMICILE_RESIDENCY_GRACE", default_value = "10m")]
    pub residency_grace: SignedDuration,
    /// The maximum percentage of running stores that the operator stops for residency violations within 15 minutes. At least one
    /// store can always be stopped; 100 disables the limit.
    #[arg(long, env = "DOMICILE_RESIDENCY_MOST_STOPPED", default_value_t = 10,
          value_parser = clap::value_parser!(u8).range(0..=100))]
    pub residency_most_stopped: u8,
}

/// The name of the leader election Lease.
const LEASE_NAME: &str = "domicile-operator";
/// How long other replicas wait for an unrenewed Lease. The leader stops earlier, at
/// [`RENEW_DEADLINE`].
const LEASE_DURATION: Duration = Duration::from_secs(15);
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
const RETRY_PERIOD: Duration = Duration::from_secs(3);

async fn is_openshift(client: &Client) -> anyhow::Result<bool> {
    let list = call_api("list the API groups", client.list_api_groups()).await?;
    Ok(list
        .groups
        .iter()
        .any(|g| g.name == "security.openshift.io"))
}

/// The controllers and their metrics, without leader election or the health server.
pub struct Operator {
    args: Args,
    identity: String,
    network_env: NetworkEnv,
    metrics: Metrics,
    scaling: Arc<ScalingCache>,
    store_cache: SharedStoreCache,
    drill_cache: SharedDrillCache,
}

impl Operator {
    pub fn new(args: Args) -> anyhow::Result<Self> {
        let identity = args
            .identity
            .clone()
            .or_else(|| std::env::var("HOSTNAME").ok())
            .context("failed to determine the leader election identity: set --identity or the HOSTNAME environment variable")?;
        let scaling = Arc::<ScalingCache>::default();
        let store_cache = SharedStoreCache::default();
        let drill_cache = SharedDrillCache::default();
        let metrics = Metrics::with_collectors([
            Box::new(WorkerMetrics(scaling.clone())) as Box<dyn Collector>,
            Box::new(BackupMetrics(store_cache.clone())),
            Box::new(DrillMetrics(drill_cache.clone())),
            Box::new(StoreMetrics(store_cache.clone())),
        ]);
        Ok(Self {
            args,
            identity,
            network_env: NetworkEnv::from_env()?,
            metrics,
            scaling,
            store_cache,
            drill_cache,
        })
    }

    /// Fills the caches that every replica keeps, and returns a future that runs the controllers.
    /// Only the leader may poll it.
    pub async fn start(self, client: Client) -> anyhow::Result<impl Future<Output = ()>> {
        let (args, triggers) = (&self.args, Triggers::default());
        let caches = topology::start_watches(&client, &args.cluster, &triggers).await?;
        let references = Arc::new(caches.references);
        let service_host = std::env::var("KUBERNETES_SERVICE_HOST").unwrap_or_default();
        let reporter = Reporter {
            controller: common::owned_objects::EVENT_REPORTER.into(),
            instance: Some(self.identity.clone()),
        };
        let ctx = Arc::new(Context {
            recorder: Recorder::new(client.clone(), reporter),
            client: client.clone(),
            regions: caches.regions,
            policies: caches.policies,
            nodes: caches.nodes,
            caches: Caches::default(),
            settings: Settings {
                image: args.image.clone(),
                ipv6: service_host.contains(':'),
                assigned_users: args.assigned_users,
                create_network_policies: args.open_network,
                drills_disabled: args.without_drills,
                without_node_labels: args.without_node_labels,
                pull_secrets: args
                    .pull_secrets
                    .iter()
                    .map(|name| SecretRef { name: name.clone() })
                    .collect(),
                cluster: args.cluster.clone(),
                allowed_buckets: args.allowed_buckets.clone(),
                allowed_issuers: args.allowed_issuers.clone(),
                network_env: self.network_env,
                restricted_endpoints: is_openshift(&client).await?,
                enforcement_limits: EnforcementLimits {
                    grace: args.residency_grace,
                    max_stopped_percent: args.residency_most_stopped,
                },
            },
            metrics: self.metrics,
            reconcile_permits: tokio::sync::Semaphore::new(store::MAX_CONCURRENT_RECONCILES),
            identity: self.identity,
            namespace: args.lease_namespace.clone(),
        });
        let stores = Arc::new(StoreControllerState::new(
            ctx.clone(),
            references.stores.clone(),
            Attestor::default(),
        ));
        let locations = Arc::new(LocationController::new(ctx.clone()));
        let workflows = Arc::new(WorkflowControllerState {
            ctx: ctx.clone(),
            backlogs: BacklogCache::default(),
            claims: ClaimRegistry::default(),
            scaling: self.scaling,
        });
        let backups = Arc::new(BackupController::new(references.clone(), workflows.clone()));
        Ok(Box::pin(async move {
            ctx.metrics.set_leader();
            self.store_cache.get_or_init(|| references.stores.clone());
            tokio::join!(
                topology::run(ctx.clone(), references.clone(), triggers.references.clone()),
                coordination::poll::run(ctx.clone(), references.clone(), &triggers),
                store::run(stores, references.clone(), &triggers),
                workflow::run(workflows, references.clone(), &triggers),
                backup::location::run(locations, triggers.placement.clone()),
                backup::store::run(backups, triggers.backups.clone()),
                drills::run(ctx.clone(), references.clone(), self.drill_cache),
            );
        }))
    }
}

/// Runs the operator until `stop` is canceled.
///
/// Fails if the API server is unreachable at startup or if leadership is lost. The process then
/// exits, so that its replacement starts with fresh state.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let operator = Operator::new(args.clone())?;
    // The in-cluster configuration ignores the proxy variables.
    let mut config = Config::infer()
        .await
        .context("failed to load the Kubernetes client configuration (kubeconfig or in-cluster)")?;
    config.connect_timeout = Some(Duration::from_secs(5));
    let client = Client::try_from(config)?;
    let health = health::HealthState::new(operator.metrics.clone());
    let server = health::serve(args.http, health.clone()).await?;
    let work = async {
        let identity = operator.identity.clone();
        let controllers = operator.start(client.clone()).await?;
        health.set_ready();
        tracing::info!(%identity, "waiting to acquire the leader lease");
        let election = k8s_controller::LeaderElection::new(
            client.clone(),
            &args.lease_namespace,
            LEASE_NAME,
            &identity,
        )
        .with_lease_duration(LEASE_DURATION)
        .with_renew_deadline(RENEW_DEADLINE)
        .with_retry_period(RETRY_PERIOD);
        let run_controllers = async {
            tracing::info!(%identity, "acquired the leader lease; starting the controllers");
            controllers.await;
        };
        tokio::select! {
            outcome = election.with_lease(run_controllers) => match outcome {
                Some(_) => anyhow::bail!("the controllers stopped unexpectedly"),
                None => anyhow::bail!("leadership lost: exiting because another operator replica may now hold the leader lease"),
            },
            () = stop.cancelled() => {
                // Release the Lease so that a rolling update does not have to wait for it to
                // expire.
                election.release().await;
                Ok(())
            }
        }
    };
    tokio::select! {
        result = work => result,
        server_result = server => server_result.context("the health and metrics server failed"),
    }
}

#[cfg(test)]
mod layers;
