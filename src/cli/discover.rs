//! `kubectl domicile discover`: drafts erasure rules from the catalog of a SQL database,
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
use domicile_erasure::{Subject, discovery};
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
    /// Target in FILE to use. Required with --url-env if FILE has targets for several databases.
    #[arg(long, value_name = "[WORKFLOW/]NAME", requires = "manifests")]
    target: Option<String>,
    /// Rules file of the target's `rulesFrom`, if FILE does not include its ConfigMap.
    #[arg(long, value_name = "PATH", requires = "manifests")]
    rules_file: Option<PathBuf>,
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
        let target = manifests::resolve(&serde_json::from_value(
            serde_json::json!({"name": "app", "type": "PostgreSQL", "postgresql": {}}),
        )?)?;
        let schema = database
            .inspect(async |address| address.connector(&target).read_schema().await)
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
        let mut targets = self.read_targets(path)?;
        let database = self.database.locate().await?;
        let mut status = ExitCode::SUCCESS;
        for target in &mut targets {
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
        let mut targets = self.read_targets(path)?;
        for target in &mut targets {
            target.reject_unknown_fields()?;
            target.load_rules()?;
        }
        let names = Vec::from_iter(
            targets
                .iter()
                .flat_map(|target| target.resolved.system.required()),
        );
        let names = names.iter().map(String::as_str).collect();
        let identifiers = &read_identifiers(&self.identifier, &names, "the rules use")?;
        let database = self.database.locate().await?;
        let mut status = ExitCode::SUCCESS;
        for target in &targets {
            let dry_run = database.inspect(async |address| {
                address
                    .dry_run(&target.resolved, Subject { identifiers })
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
        let mut targets = manifests::select_targets(
            targets,
            self.target.as_deref(),
            self.database.store.as_deref(),
        )?;
        if let Some(path) = &self.rules_file {
            let mut with_file = targets
                .iter_mut()
                .filter(|target| target.spec.rules_source().is_some());
            let (Some(target), None) = (with_file.next(), with_file.next()) else {
                bail!(
                    "--rules-file needs exactly one target with rulesFrom; select it with --target"
                );
            };
            target.rules_file = Some(
                std::fs::read(path)
                    .with_context(|| format!("failed to read {}", path.display()))?,
            );
        }
        Ok(targets)
    }
}

/// Returns the findings that need attention, the most severe first.
async fn check_target(
    database: &Database<'_>,
    target: &mut DeclaredTarget,
) -> anyhow::Result<Vec<Finding>> {
    ensure!(
        database.is_mysql() == target.spec.mysql.is_some(),
        "the URL is for another type of database than the target"
    );
    let mut findings = Vec::new();
    match target.load_rules() {
        Ok(()) => {
            findings = database
                .inspect(async |address| address.check(target.context()).await)
                .await?;
        }
        Err(error) => target.errors.push(format!("{error:#}")),
    }
    findings.retain(|finding| {
        let is_accepted = finding.declared.is_some()
            || target
                .accepted
                .iter()
                .any(|a| finding.matches_acceptance(&a.omission));
        finding.severity == Severity::Blocking || !is_accepted
    });
    let errors = target
        .errors
        .iter()
        .map(|error| Finding::new(Severity::Blocking, error));
    Ok(errors.chain(findings).collect())
}
