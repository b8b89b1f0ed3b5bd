//! `kubectl domicile drill-report DRILL`: shows or exports the reports of a failover drill (a chaos
//! test of one PostgreSQL cluster). The operator signs one report per run of the drill, and links
//! the reports in a hash chain.
//!
//! The command reads only one ConfigMap, so it works while the operator is down and after the drill
//! is deleted. It verifies a report before it presents the report as valid.
//!
//! - `model`: derives the headline, objectives and timeline from a signed report
//! - `text`, `html`: render the model
//! - `time_series`: charts commit throughput and latency
//! - `wording`: the sentences and labels of new reports
//! - `legacy_text`: the frozen wording of the first HTML layout, needed to verify old pages
//! - `verification`: checks an exported file for `kubectl domicile verify`

mod html;
mod legacy_text;
mod model;
mod text;
mod time_series;
mod verification;
mod wording;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use serde_json::json;

use super::ClusterArgs;
use super::errors;
use super::output::print_text;
use domicile_api::names;
use domicile_operator::common::envelopes::StoredEnvelopes;
use domicile_rules::drill::reports::{self, ReportFile, VerifiedReport};
use domicile_rules::residency::attestation::chain::TrustAnchors;
use domicile_rules::residency::attestation::signing::{Envelope, PublicKey};
use model::ReportModel;

pub(super) use verification::{is_drill_report, verify, verify_json};

/// The command line of `drill-report`.
#[derive(Debug, clap::Args)]
pub struct DrillReportCommand {
    /// Name of the FailoverDrill. Also works after the drill is deleted.
    drill: String,
    #[command(flatten)]
    args: DrillReportArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl DrillReportCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<()> {
        let (client, namespace) = self.cluster.connect().await?;
        print_text(&run(client, &namespace, &self.drill, self.args).await?)
    }
}

/// Options of `drill-report`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "drill-report-options")]
pub struct DrillReportArgs {
    /// Number of the report. Defaults to the latest report, or to all retained reports for JSON output.
    #[arg(long, value_name = "N")]
    pub number: Option<u64>,
    /// Output format (`text` or `json`), or a file to write: FILE.html for a self-contained HTML report, FILE.json for the signed records.
    /// Check either file with `verify`.
    #[arg(short, long, visible_alias = "output", value_name = "FORMAT|FILE")]
    pub out: Option<PathBuf>,
}

/// The output format selected by `--out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportFormat {
    /// A self-contained HTML file.
    HtmlFile,
    /// A JSON file with the signed records.
    SignedFile,
    /// The text report on standard output.
    Text,
    /// The decoded records on standard output.
    Json,
}

/// Loads the reports of a drill, verifies them, and renders one or writes it to a file.
pub async fn run(
    client: Client,
    namespace: &str,
    drill: &str,
    args: DrillReportArgs,
) -> anyhow::Result<String> {
    let out = args
        .out
        .as_deref()
        .map(|out| Ok::<_, anyhow::Error>((out, parse_output_format(out)?)));
    let out = out.transpose()?;
    let name = names::drills::reports(drill);
    let config_maps: Api<ConfigMap> = Api::namespaced(client, namespace);
    let Some(config_map) = errors::get_optional(&config_maps, &name).await? else {
        bail!(
            "ConfigMap {name} not found in namespace {namespace}: no FailoverDrill named {drill} has completed a run there. \
             List the drills with `kubectl get failoverdrills -A`"
        );
    };
    let stored = StoredEnvelopes::from_config_map(&config_map)
        .parse()
        .with_context(|| format!("failed to parse the drill reports in ConfigMap {name}"))?;
    render_or_export(&name, &stored.envelopes, &stored.keys, args.number, out)
}

fn parse_output_format(out: &Path) -> anyhow::Result<ReportFormat> {
    let extension = out.extension().and_then(|e| e.to_str());
    match extension.map(str::to_ascii_lowercase).as_deref() {
        Some("html" | "htm") => Ok(ReportFormat::HtmlFile),
        Some("json") => Ok(ReportFormat::SignedFile),
        _ if out.as_os_str() == "text" => Ok(ReportFormat::Text),
        _ if out.as_os_str() == "json" => Ok(ReportFormat::Json),
        _ => bail!(
            "invalid --out {}: use `text`, `json`, or a file name that ends in .html (HTML report) or .json (signed records)",
            out.display()
        ),
    }
}

/// Verifies the signed reports in `envelopes`, then renders or exports the one with this `number`,
/// or by default the latest. JSON output defaults to all reports. `out` is the value of `--out`,
/// with the format that it selects.
fn render_or_export(
    config_map_name: &str,
    envelopes: &[Envelope],
    keys: &BTreeMap<String, PublicKey>,
    number: Option<u64>,
    out: Option<(&Path, ReportFormat)>,
) -> anyhow::Result<String> {
    let all_reports = ReportFile::new(envelopes.to_vec(), keys);
    // Trust the keys in the ConfigMap, although anyone with write access could have replaced them.
    // Only `verify --key` establishes who signed the reports.
    let anchors = TrustAnchors {
        keys: keys.keys().cloned().collect(),
        ..TrustAnchors::default()
    };
    let verified = reports::verify_reports(&all_reports, &anchors);
    if let (Some((path, ReportFormat::SignedFile)), None) = (out, number) {
        write_file(path, &(serde_json::to_string_pretty(&all_reports)? + "\n"))?;
        let verified = verified.with_context(|| {
            format!(
                "wrote {}, but its reports failed verification",
                path.display()
            )
        })?;
        return Ok(format!(
            "Wrote {} signed reports to {}\n",
            verified.len(),
            path.display()
        ));
    }
    let verified = verified.with_context(|| {
        format!("the reports in ConfigMap {config_map_name} failed verification (save them unchanged as evidence with `--out FILE.json`)")
    })?;
    let end = match number {
        None => verified.len(),
        Some(number) => find_report_index(&verified, number)? + 1,
    };
    let up_to_selected = verified.get(..end).unwrap_or_default();
    let window = model::comparison_window(up_to_selected);
    let start = up_to_selected.len() - window.len();
    let slice = |start: usize| envelopes.get(start..end).unwrap_or_default().to_vec();
    match out {
        Some((path, ReportFormat::HtmlFile)) => {
            let file = ReportFile::new(slice(start), keys);
            write_file(path, &html::render(&file, window, html::CURRENT_GENERATOR)?)?;
            Ok(format!("Wrote the HTML report to {}\n", path.display()))
        }
        Some((path, ReportFormat::SignedFile)) => {
            let file = ReportFile::new(slice(end - 1), keys);
            write_file(path, &(serde_json::to_string_pretty(&file)? + "\n"))?;
            Ok(format!("Wrote 1 signed report to {}\n", path.display()))
        }
        Some((_, ReportFormat::Json)) => {
            let selected = verified
                .iter()
                .filter(|c| number.is_none_or(|n| n == c.record.number));
            let reports =
                selected.map(|c| json!({ "hash": c.digest, "key": c.key_id, "record": c.record }));
            let document = json!({ "reports": reports.collect::<Vec<_>>() });
            Ok(serde_json::to_string_pretty(&document)? + "\n")
        }
        None | Some((_, ReportFormat::Text)) => {
            let model = ReportModel::from_reports(window, &wording::CURRENT)
                .context("no drill report found")?;
            let mut output = text::render(&model);
            if number.is_none() && verified.len() > 1 {
                output.push('\n');
                output.push_str(&text::render_history(&verified));
            }
            Ok(output)
        }
    }
}

fn find_report_index(verified: &[VerifiedReport], number: u64) -> anyhow::Result<usize> {
    let index = verified.iter().position(|c| c.record.number == number);
    index.with_context(|| {
        let bounds = verified.first().zip(verified.last());
        let (first, last) = bounds.map_or((0, 0), |(f, l)| (f.record.number, l.record.number));
        format!("report {number} not found: the retained reports are {first} to {last}")
    })
}

fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests;
