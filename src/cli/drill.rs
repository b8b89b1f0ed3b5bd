//! `kubectl domicile drill STORE`: runs a failover drill and shows its progress until it ends. A
//! drill is a chaos test: it injects a fault into a store (a replicated PostgreSQL cluster) under
//! write load, and measures downtime and data loss.
//!
//! The command asks for confirmation (or requires `--yes`), creates a `FailoverDrill` and watches
//! it. The operator runs the drill and cleans up, even if this process exits.
//!
//! - `confirmation`: describes the impact, prompts the user and builds the `FailoverDrill`
//! - `monitor`: watches the drill and handles Ctrl-C
//! - `view`: formats the progress and the result
//! - `screen`: writes the progress to a terminal or a pipe

mod confirmation;
mod monitor;
mod screen;
mod view;

use std::io::IsTerminal as _;
use std::process::ExitCode;

use anyhow::{anyhow, bail};
use kube::api::PostParams;
use kube::{Api, Client, Error};
use tokio::signal::unix::{SignalKind, signal};

use super::ClusterArgs;
use super::lookup::get_store;
use super::output::OutputFormat;
use domicile_api::FailoverDrill;
use domicile_api::failover_drill::{DrillFault, DrillVerdict, FaultKind};
use monitor::{DrillMonitor, MonitorOutcome};
use screen::Screen;

/// The command line of `drill`.
#[derive(Debug, clap::Args)]
pub struct DrillCommand {
    /// Name of the PrivacyDataStore.
    store: String,
    #[command(flatten)]
    args: DrillArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl DrillCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        let (client, namespace) = self.cluster.connect().await?;
        Box::pin(run(
            client,
            &self.cluster,
            &namespace,
            &self.store,
            self.args,
        ))
        .await
    }
}

/// Options of `drill`.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "drill-options")]
pub struct DrillArgs {
    /// Fault to inject.
    #[arg(long, value_enum, default_value = "pod-killed")]
    pub fault: FaultArg,
    /// Seconds for which instances stay frozen (5 to 600). Applies to the faults `frozen`, `zone-lost`, `region-lost` and
    /// `cluster-lost`. Defaults to 60.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(i32).range(5..=600))]
    pub seconds: Option<i32>,
    /// Write load, in rows committed per second to a temporary database (1 to 2000).
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(i32).range(1..=2000))]
    pub commits_per_second: i32,
    /// Recovery time objective (RTO): the drill fails if no commit is acknowledged for more than this many seconds (1 to 600).
    #[arg(long, value_name = "SECONDS", default_value_t = 10, value_parser = clap::value_parser!(i32).range(1..=600))]
    pub rto_seconds: i32,
    /// Also test this RightsWorkflow: the drill submits erasure requests for synthetic data subjects to a shadow copy of the workflow.
    #[arg(long, value_name = "NAME")]
    pub workflow: Option<String>,
    /// Number of synthetic erasure requests (1 to 90000). They are spread over one minute, or sent at 100 per second if
    /// there are more than 6000.
    #[arg(long, value_name = "N", default_value_t = 1000, requires = "workflow", value_parser = clap::value_parser!(i32).range(1..=90000))]
    pub requests: i32,
    /// Name of the FailoverDrill to create. Defaults to the store name with a random suffix.
    #[arg(long)]
    pub name: Option<String>,
    /// Purpose of the drill, shown in the report. For example: "Continuity plan 4.2, approved as CHG-1207".
    #[arg(long)]
    pub purpose: Option<String>,
    /// Skip the confirmation prompt. Required when not running in a terminal.
    #[arg(long)]
    pub yes: bool,
    /// Output format. With json, progress goes to standard error and the final result to standard output.
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    pub output: OutputFormat,
}

/// The values of `--fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum FaultArg {
    /// Delete the primary pod without a grace period.
    PodKilled,
    /// Request a switchover, as for planned maintenance.
    Switchover,
    /// Freeze the primary, as if its node hung.
    Frozen,
    /// Simulate a zone outage: freeze all instances in the primary's zone.
    ZoneLost,
    /// Simulate a region outage: freeze all instances in the primary's region.
    RegionLost,
    /// Simulate the loss of the primary's Kubernetes cluster. Run the command with the same --name there and in another cluster.
    ClusterLost,
}

impl From<FaultArg> for FaultKind {
    fn from(name: FaultArg) -> Self {
        match name {
            FaultArg::PodKilled => Self::PodKilled,
            FaultArg::Switchover => Self::HandOver,
            FaultArg::Frozen => Self::Frozen,
            FaultArg::ZoneLost => Self::ZoneLost,
            FaultArg::RegionLost => Self::RegionLost,
            FaultArg::ClusterLost => Self::ClusterLost,
        }
    }
}

impl DrillArgs {
    /// Returns the `spec.fault` that the flags describe.
    fn fault(&self) -> DrillFault {
        DrillFault {
            kind: self.fault.into(),
            seconds: self.seconds,
            ..DrillFault::default()
        }
    }
}

/// Exit status for a drill with the verdict `Failed`.
const EXIT_DRILL_FAILED: u8 = 3;

/// Asks for confirmation, creates the drill and monitors it until it ends.
pub async fn run(
    client: Client,
    cluster: &ClusterArgs,
    namespace: &str,
    store: &str,
    args: DrillArgs,
) -> anyhow::Result<ExitCode> {
    let target_store = get_store(&client, namespace, store).await?;
    confirmation::check_fault(&target_store, &args)?;
    let impact = confirmation::describe_impact(&target_store, &args);
    let is_terminal = std::io::stdout().is_terminal();
    if !args.yes {
        if !(is_terminal && std::io::stdin().is_terminal()) {
            eprint!("{impact}");
            bail!(
                "drill not started: cannot ask for confirmation without a terminal; pass --yes to confirm"
            );
        }
        eprint!("{impact}");
        if !confirmation::confirm()? {
            eprintln!("Canceled. No drill was started.");
            return Ok(ExitCode::FAILURE);
        }
    }
    // Handle SIGINT from here on, so that interrupting the command also stops the drill.
    let interrupts = signal(SignalKind::interrupt())?;
    let drills: Api<FailoverDrill> = Api::namespaced(client.clone(), namespace);
    let created = drills
        .create(
            &PostParams::default(),
            &confirmation::build_drill(store, &args)?,
        )
        .await
        .map_err(|error| explain_create_error(error, args.name.as_deref()))?;
    let screen = match args.output {
        OutputFormat::Text => Screen::new(is_terminal),
        OutputFormat::Json => Screen::Stderr(Vec::new()),
    };
    let drill_monitor =
        DrillMonitor::new(client, cluster, namespace, &target_store, created, screen);
    let outcome = Box::pin(drill_monitor.run(interrupts)).await?;
    Ok(exit_code(outcome))
}

/// Maps the outcome to an exit status, which is 0 only if the drill passed.
fn exit_code(outcome: MonitorOutcome) -> ExitCode {
    match outcome {
        MonitorOutcome::Ended(DrillVerdict::Passed) => ExitCode::SUCCESS,
        MonitorOutcome::Ended(DrillVerdict::Failed) => ExitCode::from(EXIT_DRILL_FAILED),
        MonitorOutcome::Ended(_) | MonitorOutcome::Canceled | MonitorOutcome::Detached => {
            ExitCode::FAILURE
        }
    }
}

/// Adds a remedy to the errors that creating a FailoverDrill commonly returns.
fn explain_create_error(error: Error, name: Option<&str>) -> anyhow::Error {
    match &error {
        // The store was just read, so this is the right cluster and only this CRD is missing.
        Error::Api(status) if status.code == 404 && status.reason != "NotFound" => anyhow!(
            "the FailoverDrill CRD is not installed in this cluster: upgrade Domicile, including its CRDs"
        ),
        Error::Api(status) if status.is_already_exists() => anyhow!(
            "FailoverDrill {} already exists and cannot be run again: choose a different --name, or omit the flag",
            name.unwrap_or_default()
        ),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    #[test]
    fn exit_code_is_zero_only_for_passed_drill() {
        let cases = [
            (MonitorOutcome::Ended(DrillVerdict::Passed), 0),
            (MonitorOutcome::Ended(DrillVerdict::Failed), 3),
            (MonitorOutcome::Ended(DrillVerdict::Stopped), 1),
            (MonitorOutcome::Ended(DrillVerdict::Unclear), 1),
            (MonitorOutcome::Ended(DrillVerdict::Skipped), 1),
            (MonitorOutcome::Canceled, 1),
            (MonitorOutcome::Detached, 1),
        ];
        for (outcome, expected) in cases {
            assert_eq!(exit_code(outcome), ExitCode::from(expected), "{outcome:?}");
        }
    }

    #[test]
    fn create_errors_include_remedy() {
        let create_error = |code, reason: &str, message: &str| {
            let status = Status::failure(message, reason).with_code(code);
            let error = explain_create_error(Error::Api(status.boxed()), Some("first"));
            crate::errors::format_error(&error)
        };
        let missing_crd = create_error(404, "Failed to parse error data", "404 page not found");
        assert!(
            missing_crd.contains("upgrade Domicile, including its CRDs"),
            "{missing_crd}"
        );
        let conflict = create_error(409, "AlreadyExists", "\"first\" already exists");
        assert!(
            conflict.starts_with("FailoverDrill first already exists"),
            "{conflict}"
        );
        let message = "failoverdrills.domicile.dev is forbidden: User \"eve\" cannot create resource \"failoverdrills\" in API group \
                       \"domicile.dev\" in the namespace \"records\"";
        assert_eq!(
            create_error(403, "Forbidden", message),
            "user eve is not allowed to create FailoverDrills in namespace records; the ClusterRole domicile-drills grants this permission"
        );
    }
}
