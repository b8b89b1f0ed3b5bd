//! Runs the worker (`domicile worker`), which executes the privacy requests of one workflow (a
//! `RightsWorkflow` resource) in the targets of its region.
//!
//! The *ledger* is the database of privacy requests. A *target* is a system that holds personal
//! data. A *step* is the work for one request at one target, and a *lease* is a worker's exclusive,
//! time-limited claim on a step.
//!
//! - `step_loop`, `executors`: the loop of each operation at each target
//! - [`target_diff`]: which loops to start and stop
//! - [`decrypt`]: the identifiers of a claimed step
//! - [`mod@erase_and_verify`], [`bisection`]: batch execution and isolation of poison items
//! - `slow_erasures`: longer timeouts for data subjects with many rows
//! - [`chunk_writer`]: storage of exported data in the ledger
//! - [`step_outcome`], [`evidence`], [`results`]: deciding and recording the result of a step
//! - [`wakeups`], [`polling`], [`batch_size`], [`backoff`], [`breaker`]: scheduling and retries
//! - [`throttle`], [`load_monitor`]: yielding to the other clients of the ledger's store
//! - [`rule_check`], [`failing_connector`]: detecting and reporting rules that cannot be applied
//! - `content_scan`: verifying erasures against the content of a database
//! - `scan_gate`: which coverage scan an erasure must match
//! - [`lease`], [`renewal`], [`clock`]: lease handling
//! - [`mail`]: letters to data subjects, by SMTP
//! - [`maintenance`]: background tasks on the ledger
//! - [`batch_stats`], [`metrics`], `http`: autoscaling input and observability
//!
//! This module reloads the configuration, supervises the loops and handles shutdown. A worker never
//! accesses another region's targets, does not need the Kubernetes API server, and never reads the
//! wall clock.

pub mod account_lookups;
mod backoff;
pub mod batch_size;
pub mod batch_stats;
pub mod bisection;
pub mod breaker;
pub mod chunk_writer;
pub mod clock;
mod content_scan;
pub mod decrypt;
pub mod erase_and_verify;
pub mod evidence;
mod executors;
pub mod failing_connector;
pub mod guards;
mod hold_resolution;
mod http;
pub mod lease;
pub mod load_monitor;
pub mod mail;
pub mod maintenance;
pub mod metrics;
pub mod polling;
pub mod renewal;
mod resolution;
pub mod results;
pub mod rule_check;
mod scan_gate;
mod slow_erasures;
mod step_loop;
pub mod step_outcome;
pub mod target_diff;
pub mod throttle;
pub mod wakeups;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, info, warn};

use self::clock::BootInstant;
use self::executors::erasure::{ErasureExecutor, TargetState};
use self::executors::export::{ExportAttempt, ExportExecutor};
use self::executors::operation::OperationExecutor;
use self::failing_connector::FailingConnector;
use self::http::{HealthError, ProbeState, WorkerHealth};
use self::load_monitor::LoadMonitor;
use self::metrics::Metrics;
use self::rule_check::RuleChecker;
use self::step_loop::LoopContext;
use self::wakeups::WakeupReceiver;
use domicile_api::names::HTTP_PORT;
use domicile_api::names::rights::{Role, paths, role};
use domicile_connectors::{Connector, ConnectorLimits};
use domicile_ledger::Ledger;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::log_fields::target_span;
use domicile_requests::operations::{Operation, TargetCapabilities};
use domicile_requests::workflow_file::{Target, Workflow};
use domicile_shared::http::serve_routes;
use domicile_shared::log_format::set_process_field;

/// How often the configuration is reread. The kubelet takes up to a minute to update the file, so
/// this adds little delay.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Size of the ledger connection pool that all targets share, excluding the `LISTEN` connection. A
/// connection is held for one call.
const LEDGER_POOL_SIZE: usize = 6;
/// Maximum number of pooled connections that write export chunks at the same time.
const MAX_CONCURRENT_CHUNK_WRITES: usize = 2;
/// Time allowed for recording results in the ledger after the shutdown grace period, before the
/// process exits.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `domicile worker`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Name of the Region whose targets this worker processes.
    #[arg(long, env = "DOMICILE_REGION")]
    pub region: String,
    /// Name that identifies this worker in the ledger.
    #[arg(long, env = "HOSTNAME", default_value = "worker")]
    pub name: String,
    /// Path to the workflow configuration file that the operator generates.
    #[arg(long, default_value = paths::CONFIG)]
    pub config: PathBuf,
    /// Directory with the client certificate that authenticates the worker to the ledger.
    #[arg(long, default_value = paths::TLS)]
    pub tls: PathBuf,
    /// Directory with the workflow's encryption keys.
    #[arg(long, default_value = paths::KEYS)]
    pub keys: PathBuf,
    /// Directory with the credentials of the targets.
    #[arg(long, default_value = paths::TARGETS)]
    pub targets: PathBuf,
    /// Directory with the URL and the CA of the SMTP relay.
    #[arg(long, default_value = paths::MAIL)]
    pub mail: PathBuf,
    /// Directory with the custom letter templates.
    #[arg(long, default_value = paths::LETTERS)]
    pub letters: PathBuf,
    /// Listen address for health probes and metrics.
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], HTTP_PORT)))]
    pub listen: SocketAddr,
}

/// Runs the worker until `stop` is canceled, and then waits for running steps. Fails if the probe
/// port cannot be bound.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let listener = TcpListener::bind(args.listen)
        .await
        .with_context(|| format!("failed to listen on {}", args.listen))?;
    let (health, health_rx) = watch::channel(WorkerHealth {
        last_tick: BootInstant::now(),
        ready: Err(HealthError::Starting),
    });
    let metrics = Arc::new(Metrics::default());
    let probe_state = ProbeState {
        health: health_rx,
        metrics: metrics.clone(),
    };
    let probes = tokio::spawn(serve_routes(listener, http::router(probe_state)));
    let worker = Worker {
        keys: OnceLock::new(),
        args,
        metrics,
        health,
        stop,
    };
    worker.run().await;
    probes.abort();
    Ok(())
}

struct Worker {
    args: Args,
    /// Set after the first successful load. The keyring then reloads its own files.
    keys: OnceLock<Keyring>,
    metrics: Arc<Metrics>,
    health: watch::Sender<WorkerHealth>,
    stop: CancellationToken,
}

/// The current workflow configuration, and the state that is tied to its ledger.
struct ActiveWorkflow {
    workflow: Workflow,
    /// Publishes configuration changes to the maintenance tasks.
    workflow_tx: watch::Sender<Workflow>,
    ledger: Ledger,
    wakeups: WakeupReceiver,
    load_monitor: Arc<LoadMonitor>,
    /// Whether the most recent claim reached the ledger.
    ledger_reachable: Arc<AtomicBool>,
    /// Limits concurrent chunk writes across all export loops.
    chunk_write_permits: Arc<Semaphore>,
    scan_permits: Arc<Semaphore>,
    /// The running targets by name, each with the token that stops its loops.
    running: BTreeMap<String, (Target, CancellationToken)>,
    /// Stops the operation loops of all targets.
    stop_operations: CancellationToken,
    /// Stops all loops, the listener and the maintenance tasks.
    stop: CancellationToken,
}

impl Worker {
    /// Reloads the configuration and publishes the worker's health until `stop` is canceled, and
    /// then waits for the loops to finish.
    async fn run(self) {
        let mut tasks = JoinSet::new();
        let mut active: Option<ActiveWorkflow> = None;
        let mut last_error = String::new();
        while !self.stop.is_cancelled() {
            match self.load_config() {
                Ok((workflow, keys)) => {
                    last_error.clear();
                    self.apply_config(&mut active, workflow, &keys, &mut tasks);
                }
                Err(error) => {
                    // Log each distinct error once. The last valid configuration stays in effect.
                    let message = format!("{error:#}");
                    if message != last_error {
                        warn!(error = %message, "failed to load the configuration");
                        last_error = message;
                    }
                }
            }
            let ready = match &active {
                None => Err(HealthError::NoValidConfig),
                Some(active)
                    if active.running.is_empty()
                        || active.ledger_reachable.load(Ordering::Relaxed) =>
                {
                    Ok(())
                }
                Some(_) => Err(HealthError::LedgerUnreachable),
            };
            self.health.send_replace(WorkerHealth {
                last_tick: BootInstant::now(),
                ready,
            });
            tokio::select! {
                () = self.stop.cancelled() => {}
                () = tokio::time::sleep(RELOAD_INTERVAL) => {}
            }
            while tasks.try_join_next().is_some() {}
        }
        self.health.send_replace(WorkerHealth {
            last_tick: BootInstant::now(),
            ready: Err(HealthError::ShuttingDown),
        });
        if let Some(active) = &active {
            active.stop.cancel();
        }
        let all_finished = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(
            renewal::SHUTDOWN_GRACE_PERIOD.saturating_add(SHUTDOWN_FLUSH_TIMEOUT),
            all_finished,
        )
        .await
        .is_err()
        {
            warn!(
                "timed out waiting for running steps at shutdown; other workers will take them over when their leases expire"
            );
        }
    }

    /// Reads the workflow configuration and the keyring. No step is claimed until both are
    /// available.
    fn load_config(&self) -> anyhow::Result<(Workflow, Keyring)> {
        let workflow = domicile_ledger::read_workflow(&self.args.config)?;
        let keys = match self.keys.get() {
            Some(keys) => keys.clone(),
            None => {
                let keys = Keyring::load(&self.args.keys)?;
                self.keys.get_or_init(|| keys).clone()
            }
        };
        keys.configure(&workflow);
        Ok((workflow, keys))
    }

    /// Starts and stops loops so that they match the workflow's targets in this region.
    fn apply_config(
        &self,
        active: &mut Option<ActiveWorkflow>,
        workflow: Workflow,
        keys: &Keyring,
        tasks: &mut JoinSet<()>,
    ) {
        if active.as_ref().is_some_and(|p| p.workflow == workflow) {
            return;
        }
        let same_ledger = active
            .as_ref()
            .is_some_and(|p| have_same_ledger(&p.workflow, &workflow));
        if !same_ledger {
            match self.connect_ledger(workflow.clone(), keys, tasks) {
                Ok(new) => {
                    if let Some(old) = active.replace(new) {
                        // The old loops record their remaining results in the ledger from which
                        // they claimed the steps.
                        old.stop.cancel();
                    }
                }
                Err(error) => {
                    warn!(
                        error = format!("{error:#}"),
                        "failed to set up the ledger connection"
                    );
                    return;
                }
            }
        }
        let Some(active) = active else { return };
        let running: BTreeMap<String, Target> = active
            .running
            .iter()
            .map(|(name, (target, _))| (name.clone(), target.clone()))
            .collect();
        let mut desired = workflow.targets.clone();
        desired.retain(|target| !workflow.remote_targets.contains(&target.name));
        let changes = target_diff::diff_targets(&running, &desired, &self.args.region);
        for name in changes.to_stop {
            if let Some((_, stop)) = active.running.remove(&name) {
                target_span(&name).in_scope(|| {
                    info!("stopped processing the target because it was changed or removed");
                });
                stop.cancel();
            }
        }
        // A new target's first check must see the other targets and the account lookup.
        active.workflow_tx.send_replace(workflow.clone());
        for target in changes.to_start {
            self.start_target(active, target, keys, tasks);
        }

        active.workflow = workflow;
        self.restart_operation_loops(active, keys, tasks);
    }

    /// Replaces the operation loops. Any change to the workflow requires that, because identity
    /// resolution depends on the rules of all targets.
    fn restart_operation_loops(
        &self,
        active: &mut ActiveWorkflow,
        keys: &Keyring,
        tasks: &mut JoinSet<()>,
    ) {
        active.stop_operations.cancel();
        active.stop_operations = active.stop.child_token();
        let workflow = Arc::new(active.workflow.clone());
        let lookup = workflow.lookup_scope();
        for (target, _) in active.running.values() {
            for operation in TargetCapabilities::new(target, lookup.as_ref()).operations {
                if matches!(operation, Operation::Erase | Operation::Export) {
                    continue;
                }
                let copies = workflow
                    .resolve_copies
                    .iter()
                    .filter(|_| operation == Operation::Resolve);
                let copies = copies.filter_map(|name| active.running.get(name));
                let stop = &active.stop_operations;
                let executor = OperationExecutor {
                    context: self.new_context(active, operation, target, keys, stop),
                    workflow: workflow.clone(),
                    connector: self.new_connector(&workflow.name, target),
                    copies: copies
                        .map(|(copy, _)| self.new_connector(&workflow.name, copy))
                        .collect(),
                    lookups: account_lookups::AccountLookups::default(),
                    notifier: active.ledger.work_notifier(),
                    holds_due_at: BootInstant::now(),
                };
                let task = step_loop::run(executor.context.clone(), executor);
                tasks.spawn(task.instrument(target_span(&target.name)));
            }
        }
    }

    /// Creates the ledger's connection pool, and starts the notification listener, the load
    /// monitor and the maintenance tasks. The result has no running targets yet.
    fn connect_ledger(
        &self,
        workflow: Workflow,
        keys: &Keyring,
        tasks: &mut JoinSet<()>,
    ) -> anyhow::Result<ActiveWorkflow> {
        set_process_field("namespace", &workflow.namespace);
        set_process_field("workflow", &workflow.name);
        let application = format!("domicile worker {}", self.args.name);
        let ledger = Ledger::for_workflow(
            &workflow,
            Role::Worker,
            &self.args.tls,
            LEDGER_POOL_SIZE,
            &application,
        )?;
        let stop = CancellationToken::new();
        let (sender, wakeups) = wakeups::channel();
        tasks.spawn(sender.forward_notifications(ledger.work_listener(), stop.clone()));
        let (workflow_tx, workflow_rx) = watch::channel(workflow.clone());
        let mail_loop = mail::MailLoop {
            region: self.args.region.clone(),
            relay_dir: self.args.mail.clone(),
            letters_dir: self.args.letters.clone(),
            ledger: ledger.clone(),
            keys: keys.clone(),
            workflow: workflow_rx.clone(),
            metrics: self.metrics.clone(),
            stop: stop.clone(),
        };
        tasks.spawn(mail_loop.clone().run_codes());
        tasks.spawn(mail_loop.run());
        tasks.spawn(maintenance::run_maintenance(
            ledger.clone(),
            keys.clone(),
            workflow_rx,
            stop.clone(),
        ));
        let load_monitor = Arc::new(LoadMonitor::default());
        tasks.spawn({
            let (monitor, ledger, stop) = (load_monitor.clone(), ledger.clone(), stop.clone());
            async move {
                stop.run_until_cancelled(monitor.run(&ledger)).await;
            }
        });
        Ok(ActiveWorkflow {
            workflow: Workflow {
                targets: Vec::new(),
                ..workflow
            },
            workflow_tx,
            ledger,
            wakeups,
            load_monitor,
            ledger_reachable: Arc::default(),
            chunk_write_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CHUNK_WRITES)),
            scan_permits: Arc::new(Semaphore::new(1)),
            running: BTreeMap::new(),
            stop_operations: stop.child_token(),
            stop,
        })
    }

    /// Creates a connector with its own connections. If that fails, returns a connector that fails
    /// every call with the error, so that the waiting steps report the cause.
    fn new_connector(&self, workflow: &str, target: &Target) -> Box<dyn Connector> {
        self.connector_factory(workflow, target)(connector_limits())
    }

    fn connector_factory(
        &self,
        workflow: &str,
        target: &Target,
    ) -> slow_erasures::ConnectorFactory {
        let (tls, credentials) = (self.args.tls.clone(), self.args.targets.clone());
        let (role, target) = (role(workflow, Role::Worker), target.clone());
        Box::new(move |limits| {
            domicile_connectors::build_connector(&target, &tls, &credentials, &role, limits)
                .unwrap_or_else(|error| Box::new(FailingConnector::new(&format!("{error:#}"))))
        })
    }

    /// Starts a target's rule checker, and its erasure and export loops.
    fn start_target(
        &self,
        active: &mut ActiveWorkflow,
        target: Target,
        keys: &Keyring,
        tasks: &mut JoinSet<()>,
    ) {
        let span = target_span(&target.name);
        span.in_scope(|| info!("started processing the target"));
        let stop = active.stop.child_token();
        let context = self.new_context(active, Operation::Erase, &target, keys, &stop);
        let checker = RuleChecker {
            target: target.clone(),
            workflow: active.workflow_tx.subscribe(),
            rules_digest: context.rules_digest.clone(),
            region: context.region.clone(),
            credentials_dir: self.args.targets.join(&target.name),
            ledger: active.ledger.clone(),
            connector: self.new_connector(&active.workflow.name, &target).into(),
            metrics: self.metrics.clone(),
            signals: Arc::default(),
            rules_checked: watch::channel(false).0,
        };
        if target.system.content_scan().is_some() {
            let scans = content_scan::ScanLoop {
                context: context.clone(),
                workflow: checker.workflow.clone(),
                connector: self.new_connector(&active.workflow.name, &target),
                permits: active.scan_permits.clone(),
            };
            tasks.spawn(scans.run().instrument(span.clone()));
        }
        let erasures = ErasureExecutor {
            context,
            workflow: checker.workflow.clone(),
            connector: checker.connector.clone(),
            credentials_dir: checker.credentials_dir.clone(),
            signals: checker.signals.clone(),
            load_monitor: active.load_monitor.clone(),
            ledger_reachable: active.ledger_reachable.clone(),
            target_state: TargetState::default(),
            slow_connectors: Some(self.connector_factory(&active.workflow.name, &target)),
        };
        let exports = ExportExecutor {
            context: self.new_context(active, Operation::Export, &target, keys, &stop),
            workflow: checker.workflow.clone(),
            chunk_write_permits: active.chunk_write_permits.clone(),
            connector: self.new_connector(&active.workflow.name, &target),
            signals: checker.signals.clone(),
            attempt: ExportAttempt::default(),
        };
        let rules_checked = checker.rules_checked.subscribe();
        tasks.spawn(exports.run(rules_checked).instrument(span.clone()));
        tasks.spawn(erasures.run(checker).instrument(span));
        active.running.insert(target.name.clone(), (target, stop));
    }

    fn new_context(
        &self,
        active: &ActiveWorkflow,
        operation: Operation,
        target: &Target,
        keys: &Keyring,
        stop: &CancellationToken,
    ) -> Arc<LoopContext> {
        Arc::new(LoopContext {
            operation,
            target: target.clone(),
            rules_digest: target.rules_digest().into(),
            region: self.args.region.as_str().into(),
            worker: self.args.name.clone(),
            ledger: active.ledger.clone(),
            keys: keys.clone(),
            metrics: self.metrics.clone(),
            wakeups: active.wakeups.clone(),
            stop: stop.clone(),
        })
    }
}

/// Returns the connectors' timeouts. The connect timeout is shorter than the default, so that a
/// recovered target is detected within seconds even if the previous attempt hangs.
fn connector_limits() -> ConnectorLimits {
    ConnectorLimits {
        connect: Duration::from_secs(2),
        ..ConnectorLimits::default()
    }
}

/// Returns whether two configurations use the same ledger, and can therefore share its connections.
fn have_same_ledger(a: &Workflow, b: &Workflow) -> bool {
    (&a.name, &a.ledger, &a.cluster) == (&b.name, &b.ledger, &b.cluster)
}
