//! `kubectl domicile import TABLE --workflow WORKFLOW`: submits a privacy request, such as
//! an erasure or access request, for each row of the spreadsheet `TABLE`. The requests go to the
//! gateway (HTTPS API) of the named `RightsWorkflow`.
//!
//! The command parses the spreadsheet with `domicile-spreadsheet`, prints a preview, asks for
//! confirmation and submits the requests. It then writes the results file: a copy of the
//! spreadsheet with the result of each row.
//!
//! The user must resolve every ambiguity before anything is submitted. An example is a date that
//! can be read day-first or month-first. An unattended run prints no row values.
//!
//! - `preview`: the text output before and after the submission
//! - `json`: the JSON output
//! - `submission`: sends the requests in batches, with retries

mod json;
mod preview;
pub mod submission;

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use kube::Client;
use tokio_util::sync::CancellationToken;

use super::ClusterArgs;
use super::gateway_session::GatewaySession;
use super::lookup::get_workflow;
use super::output::{OutputArgs, OutputFormat, json_text, print_text};
use super::process::shutdown_token;
use domicile_api::names::rights::FRONT_DESK;
use domicile_api::rights_workflow::RightsWorkflow;
use domicile_gateway::validate::MAX_RECEIPT_AGE;
use domicile_operator::workflow::{effective_rules, observe::read_rules_files};
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_spreadsheet::file_format::file_too_large;
use domicile_spreadsheet::grid::MAX_FILE_BYTES;
use domicile_spreadsheet::settings::{
    self, DateOrder, DigitCount, ImportSettings, RowAction, WorkflowContext,
};
use domicile_spreadsheet::{SpreadsheetError, parse_spreadsheet, results};

/// Exit status if some rows were not submitted.
const EXIT_PARTIAL_IMPORT: u8 = 3;

/// The command line of `import`.
#[derive(Debug, clap::Args)]
pub struct ImportCommand {
    /// Path to the spreadsheet.
    table: PathBuf,
    #[command(flatten)]
    args: ImportArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ImportCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        let (client, namespace) = self.cluster.connect().await?;
        let stop = shutdown_token()?;
        Box::pin(run(
            client,
            &namespace,
            &self.table,
            &self.args,
            &self.cluster,
            stop,
            print_text,
        ))
        .await
    }
}

/// Options of `import`: where to submit the requests, and how to parse the spreadsheet.
#[derive(Clone, Debug, clap::Args)]
pub struct ImportArgs {
    /// Name of the RightsWorkflow.
    #[arg(short, long)]
    pub workflow: String,
    /// ServiceAccount to submit the requests as. It needs the verb create, which the role domicile-desk grants.
    #[arg(long = "as-account", value_name = "NAME", default_value = FRONT_DESK)]
    pub account: String,
    /// Submit the requests without asking for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// The output format.
    #[command(flatten)]
    pub output: OutputArgs,
    /// Path of the results file, a copy of the spreadsheet with the result for each row. Defaults to TABLE.results.csv.
    #[arg(long, value_name = "FILE")]
    pub results: Option<PathBuf>,
    /// Channel through which the requests were received.
    #[arg(long, default_value = "operator", value_parser = ["api", "operator", "agent", "registry"])]
    pub channel: String,
    /// Request type for all rows: deletion, access, correction or opt-out. Deletion applies only to rows that name no type. To map a value
    /// in the spreadsheet to a type instead, use VALUE=TYPE, for example "Suppression=deletion". VALUE=skip skips its rows.
    #[arg(long, value_name = "[WORD=]KIND", value_parser = settings::parse_kind_setting, help_heading = SPREADSHEET_HEADING)]
    pub kind: Vec<settings::KindSetting>,
    /// Comma-separated purposes of the opt-outs that name none: sale, advertising, profiling, sensitive, marketing or processing. To set
    /// the purposes for a value in the spreadsheet instead, use VALUE=PURPOSES, for example "Objection=marketing".
    #[arg(long, value_name = "[VALUE=]PURPOSES", value_parser = settings::parse_purpose_setting, help_heading = SPREADSHEET_HEADING)]
    pub purposes: Vec<settings::PurposeSetting>,
    /// Privacy law for all rows, such as us-ca-ccpa. Defaults to the law in each row. Rows without one get all of the workflow's laws.
    #[arg(long, value_name = "LAW", value_delimiter = ',', help_heading = SPREADSHEET_HEADING)]
    pub regime: Vec<String>,
    /// Date of receipt for rows that have none, such as 2026-12-31.
    #[arg(long, value_name = "DATE", help_heading = SPREADSHEET_HEADING)]
    pub received: Option<Date>,
    /// Map a column, by name or letter, to a field: "E-Mail=email", "C=received", "D=kind", "E=law", "F=message" or "G=status". "H="
    /// ignores the column.
    #[arg(long, value_name = "COLUMN=FIELD", value_parser = settings::parse_column_mapping, help_heading = SPREADSHEET_HEADING)]
    pub column: Vec<(String, String)>,
    /// How to read ambiguous dates such as 03/04/2026: day-first or month-first.
    #[arg(long, value_name = "ORDER", value_parser = settings::parse_date_order, help_heading = SPREADSHEET_HEADING)]
    pub dates: Option<DateOrder>,
    /// Pad an identifier to N digits, to restore leading zeros that the spreadsheet removed: "customerId=8". Use "customerId=any" if no
    /// zeros were removed.
    #[arg(long, value_name = "IDENTIFIER=N", value_parser = settings::parse_digit_count, help_heading = SPREADSHEET_HEADING)]
    pub digits: Vec<(String, DigitCount)>,
    /// What to do with rows that are hidden by a filter: `submit` submits them, and `skip` skips them.
    #[arg(long, value_name = "ACTION", value_parser = settings::parse_row_action, help_heading = SPREADSHEET_HEADING)]
    pub hidden_rows: Option<RowAction>,
    /// What to do with a group of rows: GROUP=submit submits them, and GROUP=skip skips them. GROUP is "D:Rejected" for rows with
    /// the value Rejected in column D, "struck" for struck-through rows, or "below:4" for rows below the heading in row 4. "D:*" and
    /// "below:*" match any other value or heading.
    #[arg(long, value_name = "GROUP=ACTION", value_parser = settings::parse_row_decision, help_heading = SPREADSHEET_HEADING)]
    pub rows: Vec<(String, RowAction)>,
    /// Number of the header row, or 0 if there is none. Detected by default.
    #[arg(long, value_name = "ROW", help_heading = SPREADSHEET_HEADING)]
    pub header: Option<u32>,
    /// Worksheet to read from a workbook.
    #[arg(long, value_name = "NAME", help_heading = SPREADSHEET_HEADING)]
    pub sheet: Option<String>,
    /// Character encoding of a CSV or TSV file, such as windows-1252.
    #[arg(long, value_name = "NAME", help_heading = SPREADSHEET_HEADING)]
    pub encoding: Option<String>,
    /// Field separator of a CSV or TSV file. Detected by default.
    #[arg(long, value_name = "CHAR", help_heading = SPREADSHEET_HEADING)]
    pub separator: Option<char>,
}

const SPREADSHEET_HEADING: &str = "Spreadsheet options";

impl ImportArgs {
    /// Converts the flags into the settings of the spreadsheet parser.
    fn settings(&self) -> ImportSettings {
        let mut settings = ImportSettings {
            sheet: self.sheet.clone(),
            encoding: self.encoding.clone(),
            separator: self.separator,
            header: self.header,
            columns: self.column.clone(),
            purposes: self.purposes.clone(),
            laws: self.regime.clone(),
            date_order: self.dates,
            received: self.received,
            hidden_rows: self.hidden_rows,
            row_groups: self.rows.clone(),
            digits: self.digits.clone(),
            ..ImportSettings::default()
        };
        for kind in &self.kind {
            settings.add_kind(kind.clone());
        }
        settings
    }
}

/// Returns what the spreadsheet parser validates rows against: the workflow's identifiers (such as
/// an email address), its privacy laws (`regimes`), and the requirements of its targets (the
/// systems that hold personal data).
#[must_use]
pub fn import_context(workflow: &RightsWorkflow, now: Timestamp) -> WorkflowContext {
    let targets = &workflow.spec.targets;
    let requirements = targets.iter().filter_map(|target| {
        let system = target.system::<()>(None, targets)?;
        Some((
            target.name.clone(),
            system
                .requirements()
                .with_resolution(workflow.spec.resolve.as_ref()),
        ))
    });
    let systems: Vec<_> = targets
        .iter()
        .filter_map(|target| target.system(None, targets))
        .collect();
    WorkflowContext {
        identifiers: workflow.spec.identifiers.clone(),
        scheme: IdentifierScheme::from_rules(workflow.spec.resolve.as_ref(), &systems),
        regimes: workflow.spec.regimes.clone(),
        requirements: requirements.collect(),
        max_age_days: i64::try_from(MAX_RECEIPT_AGE.as_secs() / 86_400).unwrap_or_default(),
        now,
    }
}

/// Previews a spreadsheet, and submits its requests after confirmation.
pub async fn run(
    client: Client,
    namespace: &str,
    spreadsheet: &Path,
    args: &ImportArgs,
    cluster: &ClusterArgs,
    stop: CancellationToken,
    print: impl Fn(&str) -> anyhow::Result<()>,
) -> anyhow::Result<ExitCode> {
    let bytes = read_spreadsheet(spreadsheet)?;
    let mut workflow = get_workflow(&client, namespace, &args.workflow).await?;
    let contents = read_rules_files(&client, &workflow)
        .await
        .unwrap_or_default();
    if !effective_rules::resolve(&mut workflow, &contents, None)
        .unusable
        .is_empty()
    {
        eprintln!(
            "Warning: failed to read the rules files, so the preview may show rows as valid that lack a required identifier."
        );
    }
    let context = import_context(&workflow, Timestamp::now());
    let parsed = parse_spreadsheet(&bytes, &args.settings(), &context).map_err(
        |SpreadsheetError(ambiguity)| {
            anyhow::anyhow!(
                "{}: {}",
                spreadsheet.display(),
                preview::format_ambiguity(&ambiguity)
            )
        },
    )?;
    drop(bytes);
    // The output of an unattended run ends up in job logs, which must not hold personal data.
    let with_samples = !args.yes || std::io::stdout().is_terminal();
    let name = spreadsheet.display().to_string();
    let requests = parsed.requests();
    let as_json = args.output.format == OutputFormat::Json;
    let will_submit = args.yes && parsed.ambiguities.is_empty() && !requests.is_empty();
    if !as_json {
        print(&preview::render(&name, &parsed, with_samples))?;
        if with_samples {
            print(&preview::render_labels(&parsed, &args.settings()))?;
        }
    } else if !will_submit {
        // JSON output is one document, so a run that submits prints the preview together with the result.
        print(&json_text(&json::document(&name, &parsed, None)))?;
    }
    if !parsed.ambiguities.is_empty() {
        bail!(
            "no requests were submitted; resolve the ambiguities that the preview lists, then run the command again"
        );
    }
    ensure!(
        !requests.is_empty(),
        "the spreadsheet contains no requests that can be submitted"
    );
    let results_path = resolve_results_path(spreadsheet, args.results.as_deref())?;
    if !args.yes {
        if as_json {
            return Ok(ExitCode::SUCCESS);
        }
        if !(std::io::stdout().is_terminal() && std::io::stdin().is_terminal()) {
            print(
                "\nNo requests were submitted. To submit them, run the command again with --yes\n",
            )?;
            return Ok(ExitCode::SUCCESS);
        }
        if !confirm(requests.len())? {
            return Ok(ExitCode::SUCCESS);
        }
    }
    let open = || GatewaySession::open(&client, namespace, &args.workflow, &args.account, cluster);
    let gateway = submission::ReconnectingSession::new(open);
    let options = submission::SubmitOptions {
        channel: &args.channel,
        laws: &context.regimes,
    };
    let report = submission::submit_all(
        &requests,
        &options,
        async |body| gateway.send(body).await,
        &stop,
    )
    .await;
    let unsent_reason = "the import stopped before this row was submitted; run the command again";
    let outcomes = results::outcomes_by_row(&parsed, &report.outcomes, unsent_reason);
    let separator = parsed.separator.unwrap_or(',');
    let text = results::write_results(&parsed.grid, parsed.header, separator, &outcomes)?;
    write_private_file(&results_path, &text)?;
    let (summary, all_submitted) = preview::render_summary(&parsed, &report, &results_path);
    if as_json {
        print(&json_text(&json::document(
            &name,
            &parsed,
            Some((&report, results_path.as_path())),
        )))?;
    } else {
        print(&summary)?;
    }
    if let Some(error) = report.stopped {
        bail!("{error}. Run the same command again to resume; no request is submitted twice");
    }
    Ok(if all_submitted {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_PARTIAL_IMPORT)
    })
}

fn read_spreadsheet(spreadsheet: &Path) -> anyhow::Result<Vec<u8>> {
    use std::io::Read as _;
    let context = || format!("failed to read {}", spreadsheet.display());
    let file = std::fs::File::open(spreadsheet).with_context(context)?;
    let size = file.metadata().with_context(context)?.len();
    ensure!(
        size <= MAX_FILE_BYTES as u64,
        "{}: {}",
        spreadsheet.display(),
        file_too_large(Some(size))
    );
    let mut bytes = Vec::new();
    // Read one byte past the limit, so that an oversized file is rejected and not silently
    // truncated.
    let read_limit = MAX_FILE_BYTES as u64 + 1;
    file.take(read_limit)
        .read_to_end(&mut bytes)
        .with_context(context)?;
    Ok(bytes)
}

fn confirm(count: usize) -> anyhow::Result<bool> {
    print!("\nSubmit {count} requests? [y/N] ");
    std::io::stdout().flush()?;
    let mut input = String::new();
    let result = std::io::stdin().read_line(&mut input);
    result.context("failed to read the confirmation from standard input")?;
    Ok(["y", "yes"].contains(&input.trim().to_lowercase().as_str()))
}

/// Returns the path of the results file. An existing file at that path must be the results file of
/// an earlier run, because it will be overwritten.
fn resolve_results_path(spreadsheet: &Path, requested: Option<&Path>) -> anyhow::Result<PathBuf> {
    let results_path = requested.map_or_else(
        || {
            let mut name = spreadsheet.as_os_str().to_owned();
            name.push(".results.csv");
            PathBuf::from(name)
        },
        Path::to_path_buf,
    );
    if let Ok(text) = std::fs::read(&results_path) {
        let is_results_file = String::from_utf8_lossy(&text)
            .lines()
            .any(results::is_results_header);
        ensure!(
            is_results_file,
            "{} already exists and is not the results file of an earlier run; specify a different path with --results",
            results_path.display()
        );
    }
    Ok(results_path)
}

/// Atomically writes a file that only the current user can read.
fn write_private_file(path: &Path, text: &[u8]) -> anyhow::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let context = || format!("failed to write {}", path.display());
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".new");
    // Opening an existing file would keep its mode, and would follow a symbolic link.
    if let Err(error) = std::fs::remove_file(&temp_path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error).with_context(context);
    }
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temp_path)
        .with_context(context)?;
    file.write_all(text)
        .and_then(|()| file.sync_all())
        .with_context(context)?;
    std::fs::rename(&temp_path, path).with_context(context)
}

#[cfg(test)]
mod tests;
