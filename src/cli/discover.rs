//! `kubectl domicile discover`: drafts or updates the erasure rules and the data map of a SQL database,
//! checks existing rules for drift, or counts the rows that they would change. It never writes to
//! the database or to the cluster.
//!
//! - `database`: connects to a store (a replicated PostgreSQL cluster) or to a URL
//! - `manifests`: finds a database's targets in a manifest file
//! - `render`: formats the results
//! - `update`: edits a manifest

mod database;
mod manifests;
mod render;
mod update;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail, ensure};

use self::database::{Database, DatabaseArgs, add_ca_hint};
use self::manifests::DeclaredTarget;
use super::errors::format_error;
use super::explain::read_manifests;
use super::identifier_args::read_identifiers;
use super::output::print_text;
use super::terminal_text::TerminalText;
use domicile_erasure::discovery::{Draft, DraftOptions};
use domicile_erasure::{HIDDEN_TABLES, Subject};
use domicile_requests::model::{Finding, Severity};

/// The exit status if a check finds drift, or a dry run finds that the erasure would fail.
const EXIT_RULES_INCOMPLETE: u8 = 3;

/// The command line of `discover`.
#[derive(Debug, clap::Args)]
pub struct DiscoverCommand {
    /// Table with one row for each data subject, such as `users`, from which the draft starts. If omitted, the command suggests tables.
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["check", "dry_run", "identifier"])]
    subject: Option<String>,

    /// Add proposals for new tables and columns to FILE, and set the digest in its `rulesFrom`. With `-`, read standard input and print the result.
    #[arg(
        long,
        value_name = "FILE",
        group = "manifests",
        conflicts_with = "identifier"
    )]
    update: Option<PathBuf>,

    /// Write every proposed answer as active YAML instead of a comment. Review the result: a wrong rule erases other people's data.
    #[arg(long, conflicts_with_all = ["check", "dry_run"])]
    accept_all: bool,

    /// Column that leads to the owner of a table's rows, or `none` if they belong to no data subject. Answers or corrects a draft. Can be repeated.
    #[arg(long, value_name = "TABLE=COLUMN", conflicts_with_all = ["check", "dry_run"])]
    owner: Vec<String>,

    /// Read the first rows of each table to find links and personal data. The rows reach this machine, so it must be in a permitted region.
    #[arg(long, conflicts_with_all = ["check", "dry_run"])]
    sample: bool,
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
        match (&self.check, &self.dry_run, &self.update) {
            (Some(path), ..) => self.check_drift(path).await,
            (_, Some(path), _) => self.count_rows(path).await,
            (.., Some(path)) => Box::pin(self.update_file(path)).await,
            _ => Box::pin(self.print_draft()).await,
        }
    }

    async fn draft(
        &self,
        database: &Database<'_>,
        target: Option<&DeclaredTarget>,
    ) -> anyhow::Result<Draft> {
        let accepted = Vec::from_iter(
            target
                .iter()
                .flat_map(|target| &target.accepted)
                .map(|a| a.omission.clone()),
        );
        let options = DraftOptions {
            accepted: &accepted,
            subject: self.subject.as_deref(),
            existing: target.map(|target| (target.context(), &target.identifiers[..])),
            accepts_all: self.accept_all,
            owners: &self.owner,
            samples_rows: self.sample,
        };
        database
            .inspect(async |address| Ok(address.draft(options).await))
            .await?
            .map_err(|error| add_ca_hint(&error.to_string()))
    }

    async fn update_file(&self, path: &Path) -> anyhow::Result<ExitCode> {
        let text = read_manifests(path)?;
        let [target] = &mut self.parse_targets(&text, path)?[..] else {
            bail!("--update needs exactly one target; select it with --target")
        };
        target.reject_unknown_fields()?;
        target.load_rules()?;
        let database = self.database.locate().await?;
        ensure_same_engine(&database, target)?;
        let draft = self.draft(&database, Some(target)).await?;
        let updated = update::apply(&text, target, &draft, self.rules_file.is_none())
            .and_then(|files| manifests::parse_targets(&files.0).map(|_| files));
        let (text, rules) =
            updated.with_context(|| format!("failed to update {}", path.display()))?;
        for (path, content) in self
            .rules_file
            .as_deref()
            .zip(rules)
            .into_iter()
            .chain([(path, text.clone())])
        {
            replace_file(path, &content)
                .with_context(|| format!("failed to write {}", path.display()))?;
        }
        warn_of_errors(&database, self.parse_targets(&text, path)?).await;
        eprintln!(
            "Open decisions (DECIDE): {}. Review the changes before you apply them.",
            draft.decisions()
        );
        Ok(ExitCode::SUCCESS)
    }

    async fn print_draft(&self) -> anyhow::Result<ExitCode> {
        let database = self.database.locate().await?;
        let draft = self.draft(&database, None).await?;
        let text = draft.to_yaml(&database.workflow_settings());
        print_text(&text)?;
        warn_of_errors(&database, manifests::parse_targets(&text)?).await;
        eprintln!(
            "Active rules: {}. Open decisions (DECIDE): {}. Review the draft before you apply it.",
            draft.rules().len(),
            draft.decisions()
        );
        Ok(ExitCode::SUCCESS)
    }

    async fn check_drift(&self, path: &Path) -> anyhow::Result<ExitCode> {
        let mut targets = self.parse_targets(&read_manifests(path)?, path)?;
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
        let mut targets = self.parse_targets(&read_manifests(path)?, path)?;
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
            let mut warnings = TerminalText::default();
            for error in &target.errors {
                warnings.push_line(format!("Warning: the workflow would be rejected: {error}"));
            }
            eprint!("{}", warnings.into_string());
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

    fn parse_targets(&self, text: &str, path: &Path) -> anyhow::Result<Vec<DeclaredTarget>> {
        let targets = manifests::parse_targets(text)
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

/// Prints what would keep the active rules of a draft from running.
async fn warn_of_errors(database: &Database<'_>, targets: Vec<DeclaredTarget>) {
    let mut text = TerminalText::default();
    for mut target in targets {
        let findings = check_target(database, &mut target)
            .await
            .unwrap_or_else(|error| vec![Finding::new(Severity::Blocking, format_error(&error))]);
        for finding in findings
            .iter()
            .filter(|f| f.severity == Severity::Blocking || f.name() == HIDDEN_TABLES)
        {
            text.push_line(format!("Warning: {}", finding.detail));
        }
    }
    eprint!("{}", text.into_string());
}

fn ensure_same_engine(database: &Database<'_>, target: &DeclaredTarget) -> anyhow::Result<()> {
    ensure!(
        database.is_mysql() == target.spec.mysql.is_some(),
        "the URL is for another type of database than the target"
    );
    Ok(())
}

/// Replaces a file in one step, so that a full disk cannot lose the user's rules. `-` is standard output.
fn replace_file(path: &Path, content: &str) -> anyhow::Result<()> {
    if path.as_os_str() == "-" {
        return print_text(content);
    }
    let path = path.canonicalize()?;
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    file.write_all(content.as_bytes())?;
    file.as_file()
        .set_permissions(path.metadata()?.permissions())?;
    file.persist(&path)?;
    Ok(())
}

/// Returns the findings that need attention, the most severe first.
async fn check_target(
    database: &Database<'_>,
    target: &mut DeclaredTarget,
) -> anyhow::Result<Vec<Finding>> {
    ensure_same_engine(database, target)?;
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
