//! The `domicile` binary: the subcommands of the kubectl plugin, and the server processes that pods
//! run, such as the operator.
//!
//! `server_command` defines and runs the server processes. Two of them are dispatched specially:
//!
//! - The watchdog. It stops PostgreSQL if the instance manager, the process that runs PostgreSQL in
//!   each pod, hangs.
//! - The server of the desk (the web console). It shares the name `desk` with a subcommand for
//!   users.

mod server_command;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use domicile::cli::{self, process};
use domicile::desk;
use domicile::instance::postgres::watchdog;
use server_command::{ServerCommand, run_desk_server};

/// Manage highly available PostgreSQL for personal data: failover, backups, data residency and privacy requests.
#[derive(Parser)]
#[command(name = "domicile", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    #[command(flatten)]
    User(Box<cli::Command<Box<desk::settings::Args>>>),
    #[command(flatten)]
    Server(ServerCommand),
}

fn main() -> ExitCode {
    // Start the watchdog before argument parsing and the async runtime, to keep its footprint
    // minimal.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|a| a == watchdog::SUBCOMMAND)
    {
        return watchdog::process::main();
    }
    let command = Cli::parse().command;
    let runtime = match &command {
        Command::User(_) => process::multi_thread_runtime(),
        Command::Server(server) => server.runtime(),
    };
    process::run_to_exit(runtime, run(command))
}

async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::User(command) => match *command {
            // Only a desk pod has the configuration file. Elsewhere, the user omitted the workflow.
            cli::Command::Desk { command, server }
                if command.workflow.is_none() && server.config.exists() =>
            {
                run_desk_server(*server).await?;
            }
            command => return command.execute().await,
        },
        Command::Server(command) => command.execute().await?,
    }
    Ok(ExitCode::SUCCESS)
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
    fn desk_accepts_options_of_proxy_and_server() {
        for args in ["w --port 8080 -n records", "--config /etc/workflow.json"] {
            let line = format!("domicile desk {args}");
            assert!(
                Cli::try_parse_from(line.split_whitespace()).is_ok(),
                "{line}"
            );
        }
    }
}
