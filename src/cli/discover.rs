//! `kubectl domicile discover`: drafts erasure rules from the catalog of a PostgreSQL database,
//! checks existing rules for drift, or counts the rows that they would change. It never writes to
//! the database or to the cluster.
//!
//! - `database`: connects to a store (a replicated PostgreSQL cluster) or to a URL
//! - `manifests`: finds a database's targets in a manifest file
//! - `render`: formats the results

mod database;
mod manifests;
mod render;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail, ensure};

use self::database::{Database, DatabaseArgs};
use self::manifests::DeclaredTarget;
use super::errors::format_error;
use super::explain::read_manifests;
use super::identifier_args::read_identifiers;
use super::output::print_text;
use super::terminal_text::TerminalText;
use domicile_api::rights_targets::RetainRule;
use domicile_erasure::opt_out::find_stricter_comparisons;
use domicile_erasure::{Connector as _, Subject, discovery, withhold};
use domicile_requests::model::{Finding, Severity};

/// The exit status if a check finds drift, or a dry run finds that the erasure would fail.
const EXIT_RULES_INCOMPLETE: u8 = 3;

/// The command line of `discover`.
#[derive(Debug, clap::Args)]
pub struct DiscoverCommand {
    /// Table with one row for each data subject, such as `users`, from which the draft starts. If omitted, the command suggests tables.
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["manifests", "target", "identifier"])]
    subject: Option<String>,
    /// Compare the RightsWorkflows in FILE (`-` for standard input) with the database, and exit with status 3 on drift.
    #[arg(
        long,
        value_name = "FILE",
        group = "manifests",
        conflicts_with = "identifier"
    )]
    check: Option<PathBuf>,
    /// Count the rows that each rule in FILE (`-` for standard input) would delete, clear or retain for one data subject.
    #[arg(
        long,
        value_name = "FILE",
        group = "manifests",
        requires = "identifier"
    )]
    dry_run: Option<PathBuf>,
    /// Identifier of the data subject for --dry-run. Without `=VALUE`, the value is read from standard input, which keeps it out of the
    /// shell history. Can be repeated.
    #[arg(long, value_name = "NAME[=VALUE]", requires = "dry_run")]
    identifier: Vec<String>,
    /// Target in FILE to use. Required with --url-env if FILE has targets for several PostgreSQL databases.
    #[arg(long, value_name = "[WORKFLOW/]NAME", requires = "manifests")]
    target: Option<String>,
    #[command(flatten)]
    database: DatabaseArgs,
}

impl DiscoverCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        // Errors quote names from the database and the manifests.
        Box::pin(self.run()).await.map_err(|error| {
            let mut message = TerminalText::default();
            message.push_line(format_error(&error));
            anyhow!("{}", message.into_string().trim_end())
        })
    }

    async fn run(&self) -> anyhow::Result<ExitCode> {
        self.database.validate()?;
        match (&self.check, &self.dry_run) {
            (Some(path), _) => self.check_drift(path).await,
            (None, Some(path)) => self.count_rows(path).await,
            (None, None) => self.print_draft().await,
        }
    }

    async fn print_draft(&self) -> anyhow::Result<ExitCode> {
        let database = self.database.locate().await?;
        let schema = database
            .inspect(&[], async |c| c.read_schema().await)
            .await?;
        let draft = discovery::draft(&schema, self.subject.as_deref())?;
        print_text(&draft.to_yaml(&database.workflow_settings()))?;
        eprintln!(
            "Active rules: {}. Open decisions (DECIDE): {}. Review the draft before you apply it.",
            draft.rules().len(),
            draft.decisions()
        );
        Ok(ExitCode::SUCCESS)
    }

    async fn check_drift(&self, path: &Path) -> anyhow::Result<ExitCode> {
        let targets = self.read_targets(path)?;
        let database = self.database.locate().await?;
        let mut status = ExitCode::SUCCESS;
        for target in &targets {
            let findings = check_target(&database, target)
                .await
                .with_context(|| format!("failed to check target {target}"))?;
            print_text(&render::format_findings(target, &findings))?;
            if render::has_drift(&findings) {
                status = ExitCode::from(EXIT_RULES_INCOMPLETE);
            }
        }
        Ok(status)
    }

    async fn count_rows(&self, path: &Path) -> anyhow::Result<ExitCode> {
        ensure!(
            path.as_os_str() != "-" || self.identifier.iter().all(|i| i.contains('=')),
            "standard input cannot supply both the manifests and an identifier; pass a file to --dry-run"
        );
        let targets = self.read_targets(path)?;
        if let Some(message) = targets.iter().find_map(|t| t.unknown_fields.first()) {
            bail!("{message}");
        }
        let erase = targets.iter().flat_map(|target| &target.postgresql.erase);
        let retain = targets.iter().flat_map(|target| &target.postgresql.retain);
        let names = erase
            .flat_map(|rule| rule.columns.values())
            .chain(retain.flat_map(|rule| rule.columns.values()))
            .map(String::as_str)
            .collect();
        let identifiers = &read_identifiers(&self.identifier, &names, "the rules use")?;
        let database = self.database.locate().await?;
        let mut status = ExitCode::SUCCESS;
        for target in &targets {
            let dry_run = database.inspect(&target.postgresql.erase, async |connector| {
                connector
                    .dry_run(Subject { identifiers }, &target.postgresql.retain)
                    .await
            });
            let dry_run = dry_run.await.with_context(|| format!("target {target}"))?;
            print_text(&render::format_dry_run(target, &dry_run))?;
            if dry_run.is_blocked() {
                status = ExitCode::from(EXIT_RULES_INCOMPLETE);
            }
        }
        Ok(status)
    }

    fn read_targets(&self, path: &Path) -> anyhow::Result<Vec<DeclaredTarget>> {
        let targets = manifests::parse_targets(&read_manifests(path)?)
            .with_context(|| format!("failed to parse {}", path.display()))?;
        manifests::select_targets(
            targets,
            self.target.as_deref(),
            self.database.store.as_deref(),
        )
    }
}

/// Compares all of a target's rules with the database, and returns the most severe finding first.
async fn check_target(
    database: &Database<'_>,
    target: &DeclaredTarget,
) -> anyhow::Result<Vec<Finding>> {
    let rules = &target.postgresql;
    let drift = database.inspect(&rules.erase, async |c| {
        c.check_drift(&target.name, &rules.retain, &target.accepted)
            .await
    });
    let blocking = |detail: String| Finding::new(Severity::Blocking, detail);
    let mut findings = Vec::from_iter(target.unknown_fields.iter().cloned().map(blocking));
    findings.extend(drift.await?);
    if !target.withhold.is_empty() {
        let mut exported = rules.erase.clone();
        exported.extend(rules.retain.iter().map(RetainRule::to_table_rule));
        let tables = withhold::table_names(&target.withhold);
        let catalog = database.inspect(&exported, async |c| c.table_columns(&tables).await);
        let catalog = catalog.await?;
        let resolved = withhold::resolve(&target.withhold, &withhold::Layout::Tables, &catalog);
        findings.extend(resolved.err().map(|error| blocking(error.detail)));
    }
    if let Some(resolution) = &target.resolution {
        let finding = database.inspect(&[], async |c| c.check_resolution(resolution).await);
        findings.extend(finding.await?);
    }
    if !rules.opt_out.is_empty() {
        let finding = database.inspect(&[], async |c| {
            c.check_opt_out_rules(&rules.opt_out, &rules.erase).await
        });
        findings.extend(finding.await?);
    }
    findings.extend(find_stricter_comparisons(
        &rules.opt_out,
        &rules.erase,
        "public",
    ));
    findings.sort_by_key(|finding| finding.severity);
    Ok(findings)
}
