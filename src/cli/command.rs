//! Lists the subcommands of `kubectl domicile`, and dispatches each to its module.
//!
//! The doc comments of the variants are the help texts, and their order is the order in `--help`.
//!
//! In the help texts, a store is a replicated PostgreSQL cluster (`PrivacyDataStore`), and a
//! workflow is the service that processes privacy requests (`RightsWorkflow`).

use std::process::ExitCode;

use super::{
    attest, backups, blocked, bulk_import, crds, desk, discover, drill, drill_report, explain,
    legal_holds, lost_keys, promote_and_fence, psql, report, requests, rotate_ca, shared_secret,
    slow, status, subject_lookup,
};

/// A subcommand for users. The `domicile` binary also runs the desk server under the name `desk`,
/// and supplies that server's options as `DeskServerArgs`.
#[derive(Debug, clap::Subcommand)]
pub enum Command<DeskServerArgs: clap::Args = desk::NoDeskServer> {
    /// Show the status of a store (a PostgreSQL cluster): instances, roles, placement and replication lag.
    Status(status::StatusCommand),
    /// Explain the state of a store, residency policy, Region or workflow.
    ///
    /// `explain STORE` shows the voters, the synchronous standbys, and what would happen if an instance, zone or region failed.
    ///
    /// `explain policy NAME` shows the permitted regions, the eligible nodes and the current residency violations.
    ///
    /// `explain region NAME` shows which nodes belong to the Region, and which stores have instances on them.
    ///
    /// `explain workflow NAME` shows how many workers a RightsWorkflow has and needs, and whether it will meet its deadlines.
    Explain(explain::ExplainCommand),
    /// Draft or update the erasure rules and the data map of a SQL database, check them for drift, or count the rows that they would change.
    ///
    /// With --subject, prints a RightsWorkflow with a reason for each rule. Exits with status 3 if --check finds drift, or if --dry-run finds
    /// a foreign key that blocks the erasure. The command changes nothing in the database or the cluster.
    Discover(Box<discover::DiscoverCommand>),
    /// Summarize privacy requests by state, target and deadline, or show the evidence for one request. Prints no data subject identifiers.
    Requests(requests::RequestsCommand),
    /// Search the content of SQL targets for erased data subjects, and for identifiers that the rules miss.
    Scan(super::scan::ScanCommand),
    /// Show whether a data subject has opted out or was erased.
    Lookup(subject_lookup::LookupCommand),
    /// Place, list, review and release legal holds, which suspend the erasure of a data subject.
    #[command(subcommand)]
    Holds(legal_holds::HoldsCommand),
    /// Submit a privacy request for each row of a spreadsheet (CSV, TSV or workbook).
    ///
    /// Shows a preview and asks for confirmation first. Exits with status 3 if some rows were not submitted. With `-o json` there is no
    /// prompt: the command prints only the preview unless you add --yes.
    Import(Box<bulk_import::ImportCommand>),
    /// Serve a workflow's desk (web console) on localhost, authenticated as a ServiceAccount.
    Desk {
        #[command(flatten)]
        command: desk::DeskCommand,
        #[command(flatten, next_help_heading = "Desk server options")]
        server: DeskServerArgs,
    },
    /// Show a store's base backups, recovery window and last restore test, or list the backup state of all stores in the namespace.
    Backups(backups::BackupsCommand),
    /// Open a psql session on a store's primary.
    Psql(psql::PsqlCommand),
    /// Show sessions that are waiting for locks, and the sessions that block them. Prints no query text.
    Blocked(blocked::BlockedCommand),
    /// Collect a support report for a store: spec, status, events, metrics, logs, settings and sizes. Omits personal data and secrets.
    Report(report::ReportCommand),
    /// Show the ten statements with the highest total execution time, with literal values removed.
    Slow(slow::SlowCommand),
    /// Promote a standby to primary (switchover).
    Switchover(promote_and_fence::PromoteCommand),
    /// Run a failover drill: inject a fault into a store under load. Exits with status 0 if the drill passes and 3 if it fails.
    Drill(drill::DrillCommand),
    /// Fence an instance: stop PostgreSQL on it and prevent its promotion.
    Fence(promote_and_fence::FenceCommand),
    /// Rotate a store's certificate authority (CA), with a grace period for clients to trust the new CA.
    RotateCa(rotate_ca::RotateCaCommand),
    /// Print the Secret that a multi-cluster store needs in every Kubernetes cluster.
    ///
    /// Pipe the output into `kubectl apply` or into your tool for encrypting Secrets. For an existing store, the Secret contains the
    /// current CA and passwords.
    SharedSecret(shared_secret::SharedSecretCommand),
    /// Replace a workflow's permanently lost encryption keys, and abandon the requests that can no longer be decrypted.
    AcceptLostKeys(lost_keys::AcceptLostKeysCommand),
    /// Unfence an instance, so that it rejoins the store.
    Unfence(promote_and_fence::FenceCommand),
    /// Show a store's latest signed residency attestation, or export the attestation chain to a file.
    Attest(attest::AttestCommand),
    /// Show the signed report of a failover drill, or export it as HTML or JSON.
    DrillReport(drill_report::DrillReportCommand),
    /// Verify the signatures and hash chain of exported attestations, drill reports or an audit log. Works offline.
    Verify(attest::VerifyCommand),
    /// Print the CustomResourceDefinitions, or write them to a directory.
    Crds(crds::CrdsCommand),
}

impl<DeskServerArgs: clap::Args> Command<DeskServerArgs> {
    /// Runs the command and returns the exit status for the process.
    pub async fn execute(self) -> anyhow::Result<ExitCode> {
        // Boxing keeps this future small: it would otherwise be as large as the largest command.
        match self {
            Self::Status(command) => Box::pin(command.execute()).await?,
            Self::Explain(command) => Box::pin(command.execute()).await?,
            Self::Discover(command) => return Box::pin(command.execute()).await,
            Self::Requests(command) => Box::pin(command.execute()).await?,
            Self::Scan(command) => return Box::pin(command.execute()).await,
            Self::Lookup(command) => Box::pin(command.execute()).await?,
            Self::Holds(command) => Box::pin(command.execute()).await?,
            Self::Import(command) => return Box::pin(command.execute()).await,
            Self::Desk { command, .. } => Box::pin(command.execute()).await?,
            Self::Backups(command) => Box::pin(command.execute()).await?,
            Self::Psql(command) => Box::pin(command.execute()).await?,
            Self::Blocked(command) => Box::pin(command.execute()).await?,
            Self::Report(command) => Box::pin(command.execute()).await?,
            Self::Slow(command) => Box::pin(command.execute()).await?,
            Self::Switchover(command) => Box::pin(command.execute()).await?,
            Self::Drill(command) => return Box::pin(command.execute()).await,
            Self::Fence(command) => Box::pin(command.execute(true)).await?,
            Self::RotateCa(command) => Box::pin(command.execute()).await?,
            Self::SharedSecret(command) => Box::pin(command.execute()).await?,
            Self::AcceptLostKeys(command) => Box::pin(command.execute()).await?,
            Self::Unfence(command) => Box::pin(command.execute(false)).await?,
            Self::Attest(command) => Box::pin(command.execute()).await?,
            Self::DrillReport(command) => Box::pin(command.execute()).await?,
            Self::Verify(command) => command.execute()?,
            Self::Crds(command) => command.execute()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;

    #[derive(Debug, clap::Parser)]
    struct TestCli {
        #[command(subcommand)]
        command: Command,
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
            "lookup w --identifier email --as-account a",
            "holds place w --identifier email --basis other --reference 7 --as-account a",
            "holds review w 019b2f0e-6c3a-7d10-8a55-2f7f6a1f3c11 --as-account a",
            "verify a.json",
            "import a.csv -w w",
        ] {
            let parses = |flag: &str| {
                TestCli::try_parse_from(format!("domicile {command} {flag}").split_whitespace())
                    .is_ok()
            };
            assert!(
                parses("") && parses("-o json") && parses("--output=text"),
                "{command}"
            );
            assert!(!parses("-o yaml"), "{command}");
        }
    }
}
