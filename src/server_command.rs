//! Defines and dispatches the hidden subcommands of the `domicile` binary, one for each process
//! that Domicile's pods run.
//!
//! A store is a replicated PostgreSQL cluster, and the instance manager is the process that runs
//! PostgreSQL in each of its pods. A target is a system that holds personal data.

use std::path::PathBuf;

use domicile::api::names::env;
use domicile::cli::process::{self, shutdown_token};
use domicile::shared::{log_format, telemetry};
use domicile::{desk, drill, gateway, instance, operator, pooler, portal, worker};
use tokio::runtime::Builder;

#[derive(clap::Subcommand)]
pub enum ServerCommand {
    /// Run the operator (in the operator's pod).
    #[command(hide = true)]
    Operator(Box<operator::Args>),
    /// Run the instance manager (as PID 1 of a store pod).
    #[command(hide = true)]
    Instance(Box<instance::InstanceArgs>),
    /// Run the gateway, which accepts privacy requests for a RightsWorkflow (in a gateway pod).
    #[command(hide = true)]
    Gateway(Box<gateway::Args>),
    /// Serve the public pages for data subjects (in a portal pod).
    #[command(hide = true)]
    Portal(Box<portal::Args>),
    /// Upload a store's WAL and base backups to a bucket (started by the instance manager).
    #[command(hide = true)]
    Archive(Box<instance::archiving::ArchiveArgs>),
    /// Restore the data directory from a backup (as an init container of a store's first primary).
    #[command(hide = true)]
    Restore(Box<instance::restore::RestoreArgs>),
    /// Stop PostgreSQL if the instance manager hangs (started by the instance manager).
    #[command(hide = true)]
    Watchdog,
    /// Run a worker, which executes privacy requests against the targets of one region (in a worker pod).
    #[command(hide = true)]
    Worker(Box<worker::Args>),
    /// Write rows during a failover drill, and verify that no acknowledged commit is lost (in the pod of a FailoverDrill).
    #[command(hide = true)]
    DrillClient(Box<drill::Args>),
    /// Route client connections to a store's primary, and hold them while there is no primary (in a pooler pod).
    #[command(hide = true)]
    Pooler(Box<pooler::Args>),
    /// Copy this binary into a store pod (as its init container).
    #[command(hide = true)]
    Install {
        /// Destination directory.
        target: PathBuf,
    },
    /// Copy this image's PostgreSQL into a store pod, for a major version upgrade.
    #[command(hide = true)]
    InstallPostgres {
        /// Destination directory.
        target: PathBuf,
    },
}

impl ServerCommand {
    /// Returns the builder for the Tokio runtime that suits this process.
    pub fn runtime(&self) -> Builder {
        match self {
            // Use one thread: the instance manager leaves the cores to PostgreSQL, and the pooler
            // runs next to the single-threaded PgBouncer.
            Self::Instance(_) | Self::Pooler(_) => Builder::new_current_thread(),
            _ => process::multi_thread_runtime(),
        }
    }

    /// Sets up logging and runs the process until it ends.
    pub async fn execute(self) -> anyhow::Result<()> {
        match self {
            Self::Operator(args) => {
                telemetry::init();
                Box::pin(operator::run(*args, shutdown_token()?)).await
            }
            Self::Instance(args) => {
                init_store_logging();
                Box::pin(instance::run((*args).into())).await
            }
            Self::Archive(args) => {
                init_store_logging();
                Box::pin(instance::archiving::run(*args)).await
            }
            Self::Restore(args) => {
                telemetry::init();
                Box::pin(instance::restore::run(*args, shutdown_token()?)).await
            }
            Self::Gateway(args) => {
                telemetry::init();
                Box::pin(gateway::run(*args, shutdown_token()?)).await
            }
            Self::Portal(args) => {
                telemetry::init();
                Box::pin(portal::run(*args, shutdown_token()?, |_| {})).await
            }
            Self::Worker(args) => {
                telemetry::init();
                Box::pin(worker::run(*args, shutdown_token()?)).await
            }
            Self::Pooler(args) => {
                init_store_logging();
                Box::pin(pooler::run(*args, shutdown_token()?)).await
            }
            Self::DrillClient(args) => {
                telemetry::init();
                Box::pin(drill::run(*args, shutdown_token()?)).await
            }
            // Unreachable: `main` handles the watchdog before parsing.
            Self::Watchdog => Ok(()),
            Self::Install { target } => instance::install(&target),
            Self::InstallPostgres { target } => instance::upgrade::previous::install(&target).await,
        }
    }
}

/// Runs the server of the desk (the web console for privacy requests) until SIGTERM or SIGINT.
pub async fn run_desk_server(args: desk::settings::Args) -> anyhow::Result<()> {
    telemetry::init();
    Box::pin(desk::server::run(args, shutdown_token()?)).await
}

/// Initializes logging for a process that belongs to a store, and adds the namespace, store and
/// instance to every record.
fn init_store_logging() {
    telemetry::init();
    for (field, variable) in [
        ("namespace", env::NAMESPACE),
        ("store", env::STORE),
        ("instance", env::INSTANCE),
    ] {
        if let Ok(value) = std::env::var(variable) {
            log_format::set_process_field(field, &value);
        }
    }
}
