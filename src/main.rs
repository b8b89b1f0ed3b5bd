//! The `domicile` binary: parses the command line and dispatches to the CLI commands and the server
//! processes.

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use domicile::cli::gateway_session::GatewaySession;
use domicile::cli::output::{OutputArgs, print_text as show};
use domicile::shared::{log_format, telemetry};
use domicile::{api, cli, desk, drill, gateway, instance, operator, pooler, worker};
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Manage highly available PostgreSQL for personal data: failover, backups, data residency and privacy requests.
#[derive(Parser)]
#[command(name = "domicile", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show the status of a store (a PostgreSQL cluster): instances, roles, placement and replication lag.
    Status {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Explain the state of a store, residency policy, Region or workflow.
    ///
    /// `explain STORE` shows the voters, the synchronous standbys, and what would happen if an instance, zone or region failed.
    ///
    /// `explain policy NAME` shows the permitted regions, the eligible nodes and the current residency violations.
    ///
    /// `explain region NAME` shows which nodes belong to the Region, and which stores have instances on them.
    ///
    /// `explain workflow NAME` shows how many workers a RightsWorkflow has and needs, and whether it will meet its deadlines.
    Explain {
        /// Name of the PrivacyDataStore, or one of the keywords `policy`, `region` and `workflow`.
        #[arg(value_name = "STORE|policy|region|workflow")]
        what: String,
        /// Name of the ResidencyPolicy, Region or RightsWorkflow.
        name: Option<String>,
        /// Dry run for `explain policy` and `explain region`: show the effect of applying the Regions and ResidencyPolicies in this file.
        /// Use `-` to read from standard input.
        #[arg(long = "if", value_name = "FILE")]
        change: Option<PathBuf>,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Summarize privacy requests by state, target and deadline, or show the evidence for one request. Prints no data subject identifiers.
    Requests {
        /// Name of the RightsWorkflow. If omitted, lists all workflows in the namespace.
        workflow: Option<String>,
        /// ID of a request. Shows its outcome and evidence for each target.
        #[arg(requires = "account", group = "one")]
        request: Option<uuid::Uuid>,
        /// ServiceAccount to authenticate to the gateway as. It must be bound to the role domicile-requests. With --record, it must be
        /// bound to domicile-auditor instead.
        #[arg(long = "as-account", value_name = "NAME", requires = "one")]
        account: Option<String>,
        /// Save the workflow's audit log to this file, which must not exist. Check the file with `verify`.
        #[arg(
            long,
            value_name = "FILE",
            requires = "account",
            requires = "workflow",
            group = "one"
        )]
        record: Option<PathBuf>,
        /// Save the export of an access request to this file, which must not exist. An export can be downloaded only once. The
        /// ServiceAccount must be bound to the role domicile-archives.
        #[arg(long, value_name = "FILE", requires = "request")]
        save: Option<PathBuf>,
        /// List the workflows in all namespaces.
        #[arg(short = 'A', long, conflicts_with_all = ["workflow", "namespace"])]
        all_namespaces: bool,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Submit a privacy request for each row of a spreadsheet (CSV, TSV or workbook).
    ///
    /// Shows a preview and asks for confirmation first. Exits with status 3 if some rows were not submitted. With `-o json` there is no
    /// prompt: the command prints only the preview unless you add --yes.
    File {
        /// Path to the spreadsheet.
        table: PathBuf,
        #[command(flatten)]
        args: Box<cli::bulk_import::ImportArgs>,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Serve a workflow's desk (web console) on localhost, authenticated as a ServiceAccount.
    Desk {
        /// Name of the RightsWorkflow. If omitted, runs the desk server, as the desk's pods do.
        workflow: Option<String>,
        #[command(flatten)]
        open: cli::desk::DeskArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
        #[command(flatten, next_help_heading = "Desk server options")]
        server: Box<desk::settings::Args>,
    },
    /// Show a store's base backups, recovery window and last restore test, or list the backup state of all stores in the namespace.
    Backups {
        /// Name of the PrivacyDataStore.
        store: Option<String>,
        /// List the stores in all namespaces.
        #[arg(short = 'A', long, conflicts_with_all = ["store", "namespace"])]
        all_namespaces: bool,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Open a psql session on a store's primary.
    Psql {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::psql::PsqlArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show sessions that are waiting for locks, and the sessions that block them. Prints no query text.
    Blocked {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        whom: cli::postgres_query::InstanceArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Collect a support report for a store: spec, status, events, metrics, logs, settings and sizes. Omits personal data and secrets.
    Report {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::report::ReportArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show the ten statements with the highest total execution time, with literal values removed.
    Slow {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        whom: cli::postgres_query::InstanceArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Promote a standby to primary (switchover).
    #[command(visible_alias = "switchover")]
    Promote {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::promote_and_fence::PromoteArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Run a failover drill: inject a fault into a store under load. Exits with status 0 if the drill passes and 3 if it fails.
    Drill {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::drill::DrillArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Fence an instance: stop PostgreSQL on it and prevent its promotion.
    Fence {
        /// Name of the PrivacyDataStore.
        store: String,
        /// Name of the instance.
        instance: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Rotate a store's certificate authority (CA), with a grace period for clients to trust the new CA.
    #[command(visible_alias = "rotate-ca")]
    RotateAuthority {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::rotate_ca::RotateCaArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Print the Secret that a multi-cluster store needs in every Kubernetes cluster.
    ///
    /// Pipe the output into `kubectl apply` or into your tool for encrypting Secrets. For an existing store, the Secret contains the
    /// current CA and passwords.
    SharedSecret {
        /// Name of the PrivacyDataStore. It does not have to exist yet.
        store: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Replace a workflow's permanently lost encryption keys, and abandon the requests that can no longer be decrypted.
    AcceptLostKeys {
        /// Name of the RightsWorkflow.
        workflow: String,
        #[command(flatten)]
        args: cli::lost_keys::AcceptLostKeysArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Unfence an instance, so that it rejoins the store.
    Unfence {
        /// Name of the PrivacyDataStore.
        store: String,
        /// Name of the instance.
        instance: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show a store's latest signed residency attestation, or export the attestation chain to a file.
    Attest {
        /// Name of the PrivacyDataStore. Also works after the store is deleted.
        store: String,
        #[command(flatten)]
        args: cli::attest::AttestArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show the signed report of a failover drill, or export it as HTML or JSON.
    DrillReport {
        /// Name of the FailoverDrill. Also works after the drill is deleted.
        drill: String,
        #[command(flatten)]
        args: cli::drill_report::DrillReportArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Verify the signatures and hash chain of exported attestations, drill reports or an audit log. Works offline.
    Verify {
        #[command(flatten)]
        args: cli::attest::VerifyArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the CustomResourceDefinitions, or write them to a directory.
    Crds {
        /// Write one file per CRD to this directory instead of printing the CRDs.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Run the operator (in the operator's pod).
    #[command(hide = true)]
    Operator(operator::Args),
    /// Run the instance manager (as PID 1 of a store pod).
    #[command(hide = true)]
    Instance(Box<instance::InstanceArgs>),
    /// Run the gateway, which accepts privacy requests for a RightsWorkflow (in a gateway pod).
    #[command(hide = true)]
    Gateway(Box<gateway::Args>),
    /// Upload a store's WAL and base backups to a bucket (started by the instance manager).
    #[command(hide = true)]
    Archive(instance::archiving::ArchiveArgs),
    /// Restore the data directory from a backup (as an init container of a store's first primary).
    #[command(hide = true)]
    Restore(instance::restore::RestoreArgs),
    /// Stop PostgreSQL if the instance manager hangs (started by the instance manager).
    #[command(hide = true)]
    Watchdog,
    /// Run a worker, which executes privacy requests against the targets of one region (in a worker pod).
    #[command(hide = true)]
    Worker(worker::Args),
    /// Write rows during a failover drill, and verify that no acknowledged commit is lost (in the pod of a FailoverDrill).
    #[command(hide = true)]
    DrillClient(drill::Args),
    /// Route client connections to a store's primary, and hold them while there is no primary (in a pooler pod).
    #[command(hide = true)]
    Pooler(pooler::Args),
    /// Copy this binary into a store pod (as its init container).
    #[command(hide = true)]
    Install {
        /// Destination directory.
        target: PathBuf,
    },
}

fn main() -> ExitCode {
    // Start the watchdog before argument parsing and the async runtime, to keep its footprint
    // minimal.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|a| a == instance::postgres::watchdog::SUBCOMMAND)
    {
        return instance::postgres::watchdog::process::main();
    }
    let cli = Cli::parse();
    let runtime = match &cli.command {
        // Use one thread: the instance manager leaves the cores to PostgreSQL, and the pooler runs
        // next to the single-threaded PgBouncer.
        Command::Instance(_) | Command::Pooler(_) => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build(),
        _ => tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build(),
    };
    let result = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        let result = runtime.block_on(run(cli));
        // Do not let a stuck blocking task prevent the process from exiting.
        runtime.shutdown_timeout(std::time::Duration::from_secs(1));
        result
    });
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("domicile: {}", cli::errors::format_error(&error));
            ExitCode::FAILURE
        }
    }
}

/// Reads a file, or standard input if `path` is `-`.
fn read_manifests(path: &std::path::Path) -> anyhow::Result<String> {
    let text = if path.as_os_str() == "-" {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    text.with_context(|| format!("failed to read {}", path.display()))
}

/// Initializes logging for a process that belongs to a store, and adds the namespace, store and
/// instance to every record.
fn init_store_logging() {
    use api::names::env;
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

async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let result = match cli.command {
        Command::Status {
            store,
            output,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            show(&cli::status::run(client, &namespace, &store, output.format).await?)
        }
        Command::Explain {
            what: resource,
            name,
            change,
            output,
            cluster,
        } => {
            let change = change.as_deref().map(read_manifests).transpose()?;
            let supports_dry_run =
                name.is_some() && matches!(resource.as_str(), "policy" | "region");
            if change.is_some() && !supports_dry_run {
                anyhow::bail!(
                    "--if can be used only with `explain policy NAME` and `explain region NAME`"
                );
            }
            let (client, namespace) = cluster.connect().await?;
            let text = match (resource.as_str(), &name) {
                ("policy", Some(name)) => {
                    cli::explain_policy::run(client, name, change.as_deref(), output.format).await?
                }
                ("region", Some(name)) => {
                    cli::explain_region::run(client, name, change.as_deref(), output.format).await?
                }
                ("workflow", Some(name)) => {
                    cli::explain_workflow::run(client, &namespace, name, output.format).await?
                }
                (_, Some(_)) => anyhow::bail!(
                    "unknown resource type {resource:?}; use `explain STORE`, `explain policy NAME`, `explain region NAME` or `explain \
                     workflow NAME`"
                ),
                (_, None) => {
                    cli::explain::run(client, &namespace, &resource, output.format).await?
                }
            };
            show(&text)
        }
        Command::Requests {
            workflow: Some(workflow),
            request: Some(request),
            account: Some(account),
            save,
            output,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let gateway =
                GatewaySession::open(&client, &namespace, &workflow, &account, &cluster).await?;
            show(
                &cli::requests::show_request(&gateway, request, save.as_deref(), output.format)
                    .await?,
            )
        }
        Command::Requests {
            workflow: Some(workflow),
            account: Some(account),
            record: Some(file),
            output,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let gateway =
                GatewaySession::open(&client, &namespace, &workflow, &account, &cluster).await?;
            show(&cli::requests::save_audit_log(&gateway, &file, output.format).await?)
        }
        Command::Requests {
            workflow,
            all_namespaces,
            output,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = match workflow {
                Some(workflow) => {
                    cli::requests::run(client, &namespace, &workflow, output.format).await?
                }
                None if all_namespaces => cli::requests::list(client, None, output.format).await?,
                None => cli::requests::list(client, Some(&namespace), output.format).await?,
            };
            show(&text)
        }
        Command::File {
            table: spreadsheet,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let stop = shutdown_token()?;
            let result = cli::bulk_import::run(
                client,
                &namespace,
                &spreadsheet,
                &args,
                &cluster,
                stop,
                show,
            );
            return Box::pin(result).await;
        }
        Command::Desk {
            workflow: Some(workflow),
            open,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let stop = shutdown_token()?;
            let proxy = cli::desk::run(client, &namespace, &workflow, open, &cluster, stop, show);
            Box::pin(proxy).await
        }
        Command::Desk { server, .. } => {
            anyhow::ensure!(
                server.config.exists(),
                "a RightsWorkflow name is required: run `kubectl domicile desk WORKFLOW`. To list workflows, run `kubectl domicile \
                 requests -A`"
            );
            telemetry::init();
            Box::pin(desk::server::run(*server, shutdown_token()?)).await
        }
        Command::Backups {
            store,
            all_namespaces,
            output,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = match store {
                Some(store) => {
                    cli::backups::describe(client, &namespace, &store, output.format).await?
                }
                None if all_namespaces => cli::backups::list(client, None, output.format).await?,
                None => cli::backups::list(client, Some(&namespace), output.format).await?,
            };
            show(&text)
        }
        Command::Psql {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            cli::psql::run(client, &namespace, &store, args, &cluster).await
        }
        Command::Blocked {
            store,
            whom: instance_args,
            output,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            show(
                &cli::blocked::run(
                    client,
                    &namespace,
                    &store,
                    &instance_args,
                    &cluster,
                    output.format,
                )
                .await?,
            )
        }
        Command::Report {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let report = cli::report::run(client, &namespace, &store, &args, &cluster);
            show(&Box::pin(report).await?)
        }
        Command::Slow {
            store,
            whom: instance_args,
            output,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            show(
                &cli::slow::run(
                    client,
                    &namespace,
                    &store,
                    &instance_args,
                    &cluster,
                    output.format,
                )
                .await?,
            )
        }
        Command::Promote {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let result = cli::promote_and_fence::promote(client, &namespace, &store, args);
            let result = Box::pin(result).await?;
            show(&result)
        }
        Command::Drill {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let result = cli::drill::run(client, &namespace, &store, args);
            return Box::pin(result).await;
        }
        Command::Fence {
            store,
            instance,
            cluster,
        } => Box::pin(run_fence(&cluster, &store, &instance, true)).await,
        Command::RotateAuthority {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let result = cli::rotate_ca::run(client, &namespace, &store, args).await?;
            show(&result)
        }
        Command::SharedSecret { store, cluster } => {
            let (client, namespace) = cluster.connect().await?;
            let secret = cli::shared_secret::run(client, &namespace, &store).await?;
            show(&secret)
        }
        Command::AcceptLostKeys {
            workflow,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let result = cli::lost_keys::run(client, &namespace, &workflow, args).await?;
            show(&result)
        }
        Command::Unfence {
            store,
            instance,
            cluster,
        } => Box::pin(run_fence(&cluster, &store, &instance, false)).await,
        Command::Attest {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = cli::attest::attest(client, &namespace, &store, args).await?;
            show(&text)
        }
        Command::DrillReport {
            drill,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = cli::drill_report::run(client, &namespace, &drill, args).await?;
            show(&text)
        }
        Command::Verify { args, output } => {
            show(&cli::attest::verify_with_format(&args, output.format)?)
        }
        Command::Crds { dir: Some(dir) } => cli::crds::write_dir(&dir),
        Command::Crds { dir: None } => show(&api::crds::yaml()?),
        Command::Operator(args) => {
            telemetry::init();
            Box::pin(operator::run(args, shutdown_token()?)).await
        }
        Command::Instance(args) => {
            init_store_logging();
            Box::pin(instance::run((*args).into())).await
        }
        Command::Archive(args) => {
            init_store_logging();
            Box::pin(instance::archiving::run(args)).await
        }
        Command::Restore(args) => {
            telemetry::init();
            Box::pin(instance::restore::run(args, shutdown_token()?)).await
        }
        Command::Gateway(args) => {
            telemetry::init();
            Box::pin(gateway::run(*args, shutdown_token()?)).await
        }
        Command::Worker(args) => {
            telemetry::init();
            Box::pin(worker::run(args, shutdown_token()?)).await
        }
        Command::Pooler(args) => {
            init_store_logging();
            Box::pin(pooler::run(args, shutdown_token()?)).await
        }
        Command::DrillClient(args) => {
            telemetry::init();
            Box::pin(drill::run(args, shutdown_token()?)).await
        }
        // Unreachable: `main` handles the watchdog before parsing.
        Command::Watchdog => Ok(()),
        Command::Install { target } => instance::install(&target),
    };
    result.map(|()| ExitCode::SUCCESS)
}

async fn run_fence(
    cluster: &cli::ClusterArgs,
    store: &str,
    instance: &str,
    should_fence: bool,
) -> anyhow::Result<()> {
    let (client, namespace) = cluster.connect().await?;
    let message = Box::pin(cli::promote_and_fence::fence(
        client,
        &namespace,
        store,
        instance,
        should_fence,
    ))
    .await?;
    show(&message)
}

/// Returns a token that is canceled on SIGTERM or SIGINT.
fn shutdown_token() -> anyhow::Result<CancellationToken> {
    let token = CancellationToken::new();
    let (mut sigterm, mut sigint) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let stop = token.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = sigint.recv() => {}
        }
        stop.cancel();
    });
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// Without this test, clap would report an invalid definition only when that subcommand is
    /// used.
    #[test]
    fn command_definitions_are_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn aliases_select_their_commands() {
        let parse = |alias: &str| {
            Cli::try_parse_from(["domicile", alias, "books"])
                .unwrap()
                .command
        };
        assert!(matches!(parse("switchover"), Command::Promote { .. }));
        assert!(matches!(
            parse("rotate-ca"),
            Command::RotateAuthority { .. }
        ));
    }

    #[test]
    fn reporting_commands_accept_json_output_and_reject_unknown_formats() {
        for command in [
            "status books",
            "explain books",
            "explain policy p --if -",
            "backups -A",
            "slow books",
            "blocked books",
            "requests",
            "requests w 019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11 --as-account a",
            "verify a.json",
            "file a.csv -w w",
        ] {
            let parses = |flag: &str| {
                Cli::try_parse_from(format!("domicile {command} {flag}").split_whitespace()).is_ok()
            };
            assert!(
                parses("") && parses("-o json") && parses("--output=text"),
                "{command}"
            );
            assert!(!parses("-o yaml"), "{command}");
        }
    }
}
