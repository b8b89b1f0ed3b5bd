//! The binary: subcommands only.

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use domicile::shared::{log_line, telemetry};
use domicile::{api, cli, desk, drill, instance, operator, pooler, rights};
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// PostgreSQL stores for personal data that stay in their regions, survive, and forget on request.
#[derive(Parser)]
#[command(name = "domicile", version, about, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show a store: regions, zones, roles, lag.
    Status {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Explain a store: why it is as it is, who votes, what a commit waits for, what would happen if something died.
    /// Or a policy (`explain policy NAME`): what it permits, which nodes count and why the others don't, what it
    /// forbids today. Or a Region (`explain region NAME`): which nodes are in it, and whose copies are there. Or a
    /// RightsWorkflow (`explain workflow NAME`): how many workers it has and needs, and whether its deadlines hold.
    Explain {
        /// Name of the PrivacyDataStore, or the word `policy`, `region` or `workflow`.
        #[arg(value_name = "STORE|policy|region|workflow")]
        what: String,
        /// After `policy`, `region` or `workflow`: its name.
        name: Option<String>,
        /// Say instead what would be other if the Regions and policies in this file were applied; `-` reads them from
        /// standard input. Nothing is changed.
        #[arg(long = "if", value_name = "FILE")]
        change: Option<PathBuf>,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show requests, counted by state, target and deadline, and why they don't end; or the proof of one. Nothing of a person.
    Requests {
        /// Name of the RightsWorkflow. Without it, all of the namespace are listed.
        workflow: Option<String>,
        /// Id of a request: show what was done at each target, and what proves it.
        #[arg(requires = "account", group = "one")]
        request: Option<uuid::Uuid>,
        /// The ServiceAccount as which a request is read: one that is bound to the role domicile-requests; for the record, to
        /// domicile-auditor.
        #[arg(long = "as-account", value_name = "NAME", requires = "one")]
        account: Option<String>,
        /// Save the record of what people did with the workflow's requests in this new file, for `verify`.
        #[arg(
            long,
            value_name = "FILE",
            requires = "account",
            requires = "workflow",
            group = "one"
        )]
        record: Option<PathBuf>,
        /// Save the copy that an access request asked for in this new file, once. The account must be bound to the role
        /// domicile-archives.
        #[arg(long, value_name = "FILE", requires = "request")]
        save: Option<PathBuf>,
        /// List the workflows of all namespaces.
        #[arg(short = 'A', long, conflicts_with_all = ["workflow", "namespace"])]
        all_namespaces: bool,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// File a privacy request for each row of a table: CSV, TSV or a workbook. First it shows how the table is understood; ends with 3 if some
    /// rows weren't filed.
    File {
        /// The table.
        table: PathBuf,
        #[command(flatten)]
        args: Box<cli::file::FileArgs>,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Open a workflow's desk in a browser of this machine, as a ServiceAccount that may answer its requests.
    Desk {
        /// Name of the RightsWorkflow. Without it, this is the desk itself (in a cluster).
        workflow: Option<String>,
        #[command(flatten)]
        open: cli::desk::OpenDesk,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
        #[command(flatten, next_help_heading = "Options of the desk itself")]
        server: Box<desk::settings::Args>,
    },
    /// Show what can be restored of a store, and how the last test restore went. Without a store, all of the namespace are listed.
    Backups {
        /// Name of the PrivacyDataStore.
        store: Option<String>,
        /// List the stores of all namespaces.
        #[arg(short = 'A', long, conflicts_with_all = ["store", "namespace"])]
        all_namespaces: bool,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Open a session with a store's database on its primary.
    Psql {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::psql::Psql,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show who waits for whom in a store's PostgreSQL, since when, and which process to end. No statement is shown.
    Blocked {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        whom: cli::ask_postgres::Whom,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Write down how a store is, for whoever is to help: specification, status, events, metrics, logs, settings, sizes. Nothing of a
    /// person, and no secret.
    Report {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::report::ReportArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show the ten statements that took a store's PostgreSQL the longest, without the values in them.
    Slow {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        whom: cli::ask_postgres::Whom,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Make another instance the primary.
    Promote {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::promote_and_fence::Promote,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Break a store on purpose, under load, and say how it went: ends with 0 if it has passed, with 3 if it has failed.
    Drill {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::drill::DrillArgs,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Stop PostgreSQL on an instance and keep it from becoming primary.
    Fence {
        /// Name of the PrivacyDataStore.
        store: String,
        /// The instance.
        instance: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Replace a store's certificate authority without locking anybody out.
    RotateAuthority {
        /// Name of the PrivacyDataStore.
        store: String,
        #[command(flatten)]
        args: cli::rotate::Rotate,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Print the Secret that a store over several clusters needs in each of them: pipe it into kubectl apply, or into what seals your
    /// Secrets. Of a store that is there already it has the authority and the passwords.
    SharedSecret {
        /// Name of the PrivacyDataStore, which needn't be there yet.
        store: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Give up requests whose keys are lost for good, and go on with new keys.
    AcceptLostKeys {
        /// Name of the RightsWorkflow.
        workflow: String,
        #[command(flatten)]
        args: cli::lost_keys::Accept,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Let a fenced instance take part again.
    Unfence {
        /// Name of the PrivacyDataStore.
        store: String,
        /// The instance.
        instance: String,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show what was last seen of a store where, by which observation, and what could not be seen; or write it all.
    Attest {
        /// Name of the PrivacyDataStore; it may be gone.
        store: String,
        #[command(flatten)]
        args: cli::attest::Attest,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Show how a failover drill went, from its signed record; or write it as a page.
    DrillReport {
        /// Name of the FailoverDrill; it may be gone.
        drill: String,
        #[command(flatten)]
        args: cli::drill_report::DrillReport,
        #[command(flatten)]
        cluster: cli::ClusterArgs,
    },
    /// Check a file of attestations, a drill's report, or a workflow's record, offline: signatures, links, numbers, keys.
    Verify(cli::attest::Verify),
    /// Print the CustomResourceDefinitions, or write them to a folder.
    Crds {
        /// Write one file per kind here instead of printing.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Run the operator (in a cluster).
    #[command(hide = true)]
    Operator(operator::Args),
    /// Run the instance manager (as PID 1 of a store pod).
    #[command(hide = true)]
    Instance(Box<instance::Args>),
    /// Take requests in for a RightsWorkflow (in a cluster).
    #[command(hide = true)]
    Gateway(Box<rights::gateway::Args>),
    /// Send a store's log, and base backups, to a bucket (started by the instance manager).
    #[command(hide = true)]
    Archive(instance::archiving::Args),
    /// Make a store's first copy from a backup (as an init container of its first primary).
    #[command(hide = true)]
    Restore(instance::restore::Args),
    /// End PostgreSQL if the instance manager stalls (started by it).
    #[command(hide = true)]
    Watchdog,
    /// Carry requests to the targets of a region (in a cluster).
    #[command(hide = true)]
    Worker(rights::worker::Args),
    /// Commit rows while a store is broken on purpose, and look whether all are there (in the pod of a FailoverDrill).
    #[command(hide = true)]
    DrillClient(drill::Args),
    /// Lead clients to a store's primary, and have them wait while there is none (in the pods of its pooler).
    #[command(hide = true)]
    Pooler(pooler::Args),
    /// Copy this program into a store pod (as its init container).
    #[command(hide = true)]
    Install {
        /// The folder.
        target: PathBuf,
    },
}

fn main() -> ExitCode {
    // Before anything else is set up: it must stay tiny.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|a| a == instance::postgres::watchdog::SUBCOMMAND)
    {
        return instance::postgres::watchdog::process::main();
    }
    let cli = Cli::parse();
    let runtime = match &cli.command {
        // One thread: an instance manager is beside a database that needs the cores, and a pooler beside PgBouncer, which has one, too.
        Command::Instance(_) | Command::Pooler(_) => tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build(),
        _ => tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build(),
    };
    let outcome = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        let outcome = runtime.block_on(run(cli));
        // A blocking call that never returns must not hold the process.
        runtime.shutdown_timeout(std::time::Duration::from_secs(1));
        outcome
    });
    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("domicile: {}", cli::errors::words(&error));
            ExitCode::FAILURE
        }
    }
}

/// The text of a file, or of standard input.
fn manifests(path: &std::path::Path) -> anyhow::Result<String> {
    let text = if path.as_os_str() == "-" {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(path)
    };
    text.with_context(|| format!("reading {}", path.display()))
}

/// Begins the log of a process in a store's pod.
fn log_of_store() {
    use api::names::env;
    telemetry::init();
    for (field, variable) in [
        ("namespace", env::NAMESPACE),
        ("store", env::STORE),
        ("instance", env::INSTANCE),
    ] {
        if let Ok(value) = std::env::var(variable) {
            log_line::name_process(field, &value);
        }
    }
}

/// Prints a text. Whoever reads only its beginning (`| head`) has what they want.
fn show(text: &str) -> anyhow::Result<()> {
    use std::io::{ErrorKind, Write as _};
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(error).context("writing to standard output")
        }
        _ => Ok(()),
    }
}

async fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let done = match cli.command {
        Command::Status { store, cluster } => {
            let (client, namespace) = cluster.connect().await?;
            show(&cli::status::run(client, &namespace, &store).await?)
        }
        Command::Explain {
            what,
            name,
            change,
            cluster,
        } => {
            let change = change.as_deref().map(manifests).transpose()?;
            let of_rules = name.is_some() && matches!(what.as_str(), "policy" | "region");
            if change.is_some() && !of_rules {
                anyhow::bail!("--if is for `explain policy NAME` and `explain region NAME`");
            }
            let (client, namespace) = cluster.connect().await?;
            let text = match (what.as_str(), &name) {
                ("policy", Some(name)) => {
                    cli::explain_policy::run(client, name, change.as_deref()).await?
                }
                ("region", Some(name)) => {
                    cli::explain_region::run(client, name, change.as_deref()).await?
                }
                ("workflow", Some(name)) => {
                    cli::explain_workflow::run(client, &namespace, name).await?
                }
                (_, Some(_)) => anyhow::bail!(
                    "write `explain STORE`, `explain policy NAME`, `explain region NAME` or `explain workflow NAME`; {what} is none of these"
                ),
                (_, None) => cli::explain::run(client, &namespace, &what).await?,
            };
            show(&text)
        }
        Command::Requests {
            workflow: Some(workflow),
            request: Some(request),
            account: Some(account),
            save,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let (workflow, account) = (workflow.as_str(), account.as_str());
            let save = save.as_deref();
            let text = cli::requests::prove(
                client, &namespace, workflow, request, account, save, &cluster,
            );
            show(&text.await?)
        }
        Command::Requests {
            workflow: Some(workflow),
            account: Some(account),
            record: Some(file),
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let saved = cli::requests::save_record(
                client, &namespace, &workflow, &account, &file, &cluster,
            );
            show(&saved.await?)
        }
        Command::Requests {
            workflow,
            all_namespaces,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = match workflow {
                Some(workflow) => cli::requests::run(client, &namespace, &workflow).await?,
                None if all_namespaces => cli::requests::list(client, None).await?,
                None => cli::requests::list(client, Some(&namespace)).await?,
            };
            show(&text)
        }
        Command::File {
            table,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let stop = stop_signal()?;
            let done = cli::file::run(client, &namespace, &table, &args, &cluster, stop, show);
            return Box::pin(done).await;
        }
        Command::Desk {
            workflow: Some(workflow),
            open,
            cluster,
            ..
        } => {
            let (client, namespace) = cluster.connect().await?;
            let stop = stop_signal()?;
            let served = cli::desk::run(client, &namespace, &workflow, open, &cluster, stop, show);
            Box::pin(served).await
        }
        Command::Desk { server, .. } => {
            anyhow::ensure!(
                server.config.exists(),
                "name a RightsWorkflow: `kubectl domicile desk WORKFLOW`; `kubectl domicile requests -A` lists all"
            );
            telemetry::init();
            Box::pin(desk::server::run(*server, stop_signal()?)).await
        }
        Command::Backups {
            store,
            all_namespaces,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let text = match store {
                Some(store) => cli::backups::one(client, &namespace, &store).await?,
                None if all_namespaces => cli::backups::list(client, None).await?,
                None => cli::backups::list(client, Some(&namespace)).await?,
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
            whom,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            show(&cli::blocked::run(client, &namespace, &store, &whom, &cluster).await?)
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
            whom,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            show(&cli::slow::run(client, &namespace, &store, &whom, &cluster).await?)
        }
        Command::Promote {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let done = cli::promote_and_fence::promote(client, &namespace, &store, args);
            let done = Box::pin(done).await?;
            show(&done)
        }
        Command::Drill {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let done = cli::drill::run(client, &namespace, &store, args);
            return Box::pin(done).await;
        }
        Command::Fence {
            store,
            instance,
            cluster,
        } => Box::pin(fence(&cluster, &store, &instance, true)).await,
        Command::RotateAuthority {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let done = cli::rotate::rotate(client, &namespace, &store, args).await?;
            show(&done)
        }
        Command::SharedSecret { store, cluster } => {
            let (client, namespace) = cluster.connect().await?;
            let secret = cli::shared_secret::shared_secret(client, &namespace, &store).await?;
            show(&secret)
        }
        Command::AcceptLostKeys {
            workflow,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let done = cli::lost_keys::accept(client, &namespace, &workflow, args).await?;
            show(&done)
        }
        Command::Unfence {
            store,
            instance,
            cluster,
        } => Box::pin(fence(&cluster, &store, &instance, false)).await,
        Command::Attest {
            store,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let shown = cli::attest::attest(client, &namespace, &store, args).await?;
            show(&shown)
        }
        Command::DrillReport {
            drill,
            args,
            cluster,
        } => {
            let (client, namespace) = cluster.connect().await?;
            let shown = cli::drill_report::run(client, &namespace, &drill, args).await?;
            show(&shown)
        }
        Command::Verify(args) => show(&cli::attest::verify(&args)?),
        Command::Crds { dir: Some(dir) } => cli::crds::write_dir(&dir),
        Command::Crds { dir: None } => show(&api::crds::yaml()?),
        Command::Operator(args) => {
            telemetry::init();
            Box::pin(operator::run(args, stop_signal()?)).await
        }
        Command::Instance(args) => {
            log_of_store();
            Box::pin(instance::run((*args).into())).await
        }
        Command::Archive(args) => {
            log_of_store();
            Box::pin(instance::archiving::run(args)).await
        }
        Command::Restore(args) => {
            telemetry::init();
            Box::pin(instance::restore::run(args, stop_signal()?)).await
        }
        Command::Gateway(args) => {
            telemetry::init();
            Box::pin(rights::gateway::run(*args, stop_signal()?)).await
        }
        Command::Worker(args) => {
            telemetry::init();
            Box::pin(rights::worker::run(args, stop_signal()?)).await
        }
        Command::Pooler(args) => {
            log_of_store();
            Box::pin(pooler::run(args, stop_signal()?)).await
        }
        Command::DrillClient(args) => {
            telemetry::init();
            Box::pin(drill::run(args, stop_signal()?)).await
        }
        // Never reached: see `main`.
        Command::Watchdog => Ok(()),
        Command::Install { target } => instance::install(&target),
    };
    done.map(|()| ExitCode::SUCCESS)
}

async fn fence(
    cluster: &cli::ClusterArgs,
    store: &str,
    instance: &str,
    on: bool,
) -> anyhow::Result<()> {
    let (client, namespace) = cluster.connect().await?;
    let done = Box::pin(cli::promote_and_fence::fence(
        client, &namespace, store, instance, on,
    ))
    .await?;
    show(&done)
}

/// Cancelled at SIGTERM or SIGINT.
fn stop_signal() -> anyhow::Result<CancellationToken> {
    let token = CancellationToken::new();
    let (mut term, mut int) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let stop = token.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
        stop.cancel();
    });
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// What clap itself finds wrong with the commands it finds only when one of them is used.
    #[test]
    fn the_commands_are_well_formed() {
        Cli::command().debug_assert();
    }
}
