//! `kubectl domicile holds`: places, lists, reviews and releases the legal holds of a workflow.

use anyhow::Context as _;
use domicile_gateway::api_types::legal_holds::{HeldSubject, HoldPage, LegalHold};
use domicile_ledger::legal_holds::HOLD_BASES;
use jiff::civil::Date;
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;
use serde_json::json;
use uuid::Uuid;

use super::ClusterArgs;
use super::gateway_session::{GatewaySession, require_success};
use super::identifier_args::read_workflow_identifiers;
use super::output::{OutputArgs, OutputFormat, print_json, print_text};
use super::text_table::format_table;

/// The command line of `holds`.
#[derive(Debug, clap::Subcommand)]
pub enum HoldsCommand {
    /// List the active holds, earliest review date first.
    List(WorkflowArgs),
    /// Suspend the erasure of a data subject.
    Place(PlaceArgs),
    /// Show a hold and the erasures that it covers.
    Show(HoldArgs),
    /// Show whose data a hold covers. Also needs the verb identify, and is recorded in the audit log.
    Reveal(HoldArgs),
    /// Keep a hold, and set the date of its next review.
    Review {
        #[command(flatten)]
        args: HoldArgs,
        /// Date of the next review. Defaults to 90 days from now.
        #[arg(long, value_name = "YYYY-MM-DD")]
        review_by: Option<Date>,
    },
    /// Release a hold. Its pending erasures start immediately, and cannot be undone.
    Release(HoldArgs),
}

#[derive(Debug, clap::Args)]
pub struct WorkflowArgs {
    /// Name of the RightsWorkflow.
    workflow: String,
    /// ServiceAccount to authenticate to the gateway as. It needs the verb hold, which the role domicile-desk-lead grants.
    #[arg(long = "as-account", value_name = "NAME")]
    account: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, clap::Args)]
pub struct HoldArgs {
    #[command(flatten)]
    common: WorkflowArgs,
    /// ID of the hold.
    id: Uuid,
}

#[derive(Debug, clap::Args)]
pub struct PlaceArgs {
    #[command(flatten)]
    common: WorkflowArgs,
    /// Identifier of the data subject. Can be repeated. Omit the value to read it from standard input, which keeps it out of the shell history.
    #[arg(long, value_name = "NAME[=VALUE]", required = true)]
    identifier: Vec<String>,
    /// Why the data must be preserved.
    #[arg(long, value_parser = clap::builder::PossibleValuesParser::new(HOLD_BASES))]
    basis: String,
    /// Case number or name.
    #[arg(long)]
    reference: String,
    /// Target to preserve. Can be repeated. Defaults to all targets.
    #[arg(long, value_name = "NAME")]
    target: Option<Vec<String>>,
    /// Date of the first review. Defaults to 90 days from now.
    #[arg(long, value_name = "YYYY-MM-DD")]
    review_by: Option<Date>,
    /// Place the hold even if an erasure rule uses none of its identifiers.
    #[arg(long)]
    incomplete: bool,
}

impl HoldsCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let common = match &self {
            Self::List(common) | Self::Place(PlaceArgs { common, .. }) => common,
            Self::Show(args)
            | Self::Reveal(args)
            | Self::Release(args)
            | Self::Review { args, .. } => &args.common,
        };
        let (client, namespace) = common.cluster.connect().await?;
        let session = GatewaySession::open(
            &client,
            &namespace,
            &common.workflow,
            &common.account,
            &common.cluster,
        )
        .await?;
        let response = match &self {
            Self::List(_) => return print_list(&session, &common.output).await,
            Self::Reveal(args) => return print_subject(&session, args).await,
            Self::Place(args) => {
                let identifiers = read_workflow_identifiers(
                    &client,
                    &namespace,
                    &common.workflow,
                    &args.identifier,
                )
                .await?;
                let body = json!({
                    "identifiers": identifiers, "basis": args.basis, "reference": args.reference, "targets": args.target,
                    "reviewBy": args.review_by, "incomplete": args.incomplete,
                });
                let response = session.post("/v1/holds", &body).await?;
                if response.status().is_server_error() {
                    return require_success(response).await.map(drop).context("the hold may not have been placed: run `kubectl domicile holds list`, and place it again if it is missing");
                }
                response
            }
            Self::Show(args) => {
                session
                    .call(Method::GET, &format!("/v1/holds/{}", args.id))
                    .await?
            }
            Self::Review { args, review_by } => {
                session
                    .post(
                        &format!("/v1/holds/{}/review", args.id),
                        &json!({ "reviewBy": review_by }),
                    )
                    .await?
            }
            Self::Release(args) => {
                session
                    .call(Method::POST, &format!("/v1/holds/{}/release", args.id))
                    .await?
            }
        };
        let hold: LegalHold = parse_response(response).await?;
        match common.output.format {
            OutputFormat::Text => print_text(&render(&[hold])),
            OutputFormat::Json => print_json(&hold),
        }
    }
}

async fn parse_response<T: DeserializeOwned>(response: Response) -> anyhow::Result<T> {
    require_success(response)
        .await?
        .json()
        .await
        .context("failed to parse the gateway's response")
}

async fn print_subject(session: &GatewaySession, args: &HoldArgs) -> anyhow::Result<()> {
    let path = format!("/v1/holds/{}/reveal", args.id);
    let subject: HeldSubject = parse_response(session.call(Method::POST, &path).await?).await?;
    let rows = [("IDENTIFIER", "VALUE")]
        .into_iter()
        .chain(subject.identifiers.iter());
    let rows = Vec::from_iter(rows.map(|(name, value)| [name, value].map(str::to_owned)));
    match args.common.output.format {
        OutputFormat::Text => print_text(&format_table(&rows)),
        OutputFormat::Json => print_json(&subject),
    }
}

async fn print_list(session: &GatewaySession, output: &OutputArgs) -> anyhow::Result<()> {
    let (mut holds, mut next_path) = (Vec::new(), Some("/v1/holds".to_owned()));
    while let Some(path) = next_path {
        let page: HoldPage = parse_response(session.call(Method::GET, &path).await?).await?;
        holds.extend(page.items);
        next_path = page.next.map(|id| format!("/v1/holds?after={id}"));
    }
    match output.format {
        OutputFormat::Text if holds.is_empty() => print_text("No active legal holds.\n"),
        OutputFormat::Text => print_text(&render(&holds)),
        OutputFormat::Json => print_json(&HoldPage {
            items: holds,
            next: None,
        }),
    }
}

fn render(holds: &[LegalHold]) -> String {
    let mut rows =
        vec![["HOLD", "STATUS", "BASIS", "REVIEW BY", "TARGETS", "CASE"].map(str::to_owned)];
    let mut erasures = vec![["REQUEST", "TARGET", "ERASURE"].map(str::to_owned)];
    for hold in holds {
        let status = match hold.released_at {
            Some(_) => "released",
            None if hold.unmatchable => "unmatchable",
            None if !hold.protects_rows => "requests-only",
            None => "active",
        };
        let targets = match hold.excluded_targets.as_slice() {
            [] => "all".to_owned(),
            excluded => format!("all except {}", excluded.join(", ")),
        };
        let reference = hold.reference.clone().unwrap_or_default();
        rows.push([
            hold.id.to_string(),
            status.to_owned(),
            hold.basis.clone(),
            hold.review_by.to_string(),
            targets,
            reference,
        ]);
        erasures.extend(
            hold.erasures
                .iter()
                .flatten()
                .map(|e| [e.request.to_string(), e.target.clone(), e.status.clone()]),
        );
    }
    match erasures.len() {
        1 => format_table(&rows),
        _ => format!("{}\n{}", format_table(&rows), format_table(&erasures)),
    }
}
