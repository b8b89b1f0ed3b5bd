//! The `kubectl-domicile` binary, a kubectl plugin. It has the subcommands for users, without the
//! server processes that the `domicile` binary adds.

use std::process::ExitCode;

use clap::Parser;
use domicile_cli::{Command, process};

/// Manage highly available PostgreSQL for personal data: failover, backups, data residency and privacy requests.
#[derive(Parser)]
#[command(name = "domicile", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

fn main() -> ExitCode {
    let command = Cli::parse().command;
    process::run_to_exit(process::multi_thread_runtime(), command.execute())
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
}
