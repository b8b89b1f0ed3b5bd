//! `kubectl domicile drill-report DRILL`: shows or exports the signed reports of a failover drill.
//!
//! The command reads only one ConfigMap, so it works while the operator is down and after the drill
//! is deleted. It never presents a report as valid unless the report has passed verification.

mod check;
mod course;
mod legacy_text;
mod page;
mod story;
mod text;
mod wording;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client};
use serde_json::json;

use super::errors;
use domicile_api::names;
use domicile_operator::common::envelopes::StoredEnvelopes;
use domicile_rules::drill::reports::{self, VerifiedReport, ReportFile};
use domicile_rules::residency::attestation::chain::TrustAnchors;
use domicile_rules::residency::attestation::seal::{Envelope, PublicKey};
use story::Story;

pub(super) use check::{is_of_drills, verify, verify_json};

/// Options of `drill-report`.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "drill-report-options")]
pub struct DrillReport {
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
enum Form {
    /// A self-contained HTML file.
    Page,
    /// A JSON file with the signed records.
    Records,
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
    args: DrillReport,
) -> anyhow::Result<String> {
    let out = args
        .out
        .as_deref()
        .map(|out| Ok::<_, anyhow::Error>((out, form(out)?)));
    let out = out.transpose()?;
    let name = names::drills::reports(drill);
    let maps: Api<ConfigMap> = Api::namespaced(client, namespace);
    let Some(found) = errors::find(&maps, &name).await? else {
        bail!(
            "ConfigMap {name} not found in namespace {namespace}: no FailoverDrill named {drill} has completed a run there. \
             List the drills with `kubectl get failoverdrills -A`"
        );
    };
    let kept = StoredEnvelopes::from_config_map(&found)
        .parse()
        .with_context(|| format!("failed to parse the drill reports in ConfigMap {name}"))?;
    answer(&name, &kept.envelopes, &kept.keys, args.number, out)
}

fn form(out: &Path) -> anyhow::Result<Form> {
    let extension = out.extension().and_then(|e| e.to_str());
    match extension.map(str::to_ascii_lowercase).as_deref() {
        Some("html" | "htm") => Ok(Form::Page),
        Some("json") => Ok(Form::Records),
        _ if out.as_os_str() == "text" => Ok(Form::Text),
        _ if out.as_os_str() == "json" => Ok(Form::Json),
        _ => bail!(
            "invalid --out {}: use `text`, `json`, or a file name that ends in .html (HTML report) or .json (signed records)",
            out.display()
        ),
    }
}

/// Renders or exports the report with this `number`, or by default the latest. JSON output defaults
/// to all reports.
fn answer(
    map: &str,
    envelopes: &[Envelope],
    keys: &BTreeMap<String, PublicKey>,
    number: Option<u64>,
    out: Option<(&Path, Form)>,
) -> anyhow::Result<String> {
    let all = ReportFile::new(envelopes.to_vec(), keys);
    // Trust the keys in the ConfigMap, although anyone with write access could have replaced them.
    // Only `verify --key` establishes who signed the reports.
    let known = TrustAnchors {
        keys: keys.keys().cloned().collect(),
        ..TrustAnchors::default()
    };
    let checked = reports::verify_reports(&all, &known);
    if let (Some((path, Form::Records)), None) = (out, number) {
        write(path, &(serde_json::to_string_pretty(&all)? + "\n"))?;
        let checked = checked.with_context(|| {
            format!(
                "wrote {}, but its reports failed verification",
                path.display()
            )
        })?;
        return Ok(format!(
            "Wrote {} signed reports to {}\n",
            checked.len(),
            path.display()
        ));
    }
    let checked = checked.with_context(|| {
        format!("the reports in ConfigMap {map} failed verification (save them unchanged as evidence with `--out FILE.json`)")
    })?;
    let last = match number {
        None => checked.len(),
        Some(number) => position(&checked, number)? + 1,
    };
    let upto = checked.get(..last).unwrap_or_default();
    let told = story::told(upto);
    let from = upto.len() - told.len();
    let slice = |from: usize| envelopes.get(from..last).unwrap_or_default().to_vec();
    match out {
        Some((path, Form::Page)) => {
            let file = ReportFile::new(slice(from), keys);
            write(path, &page::page(&file, told, page::MAKER)?)?;
            Ok(format!("Wrote the HTML report to {}\n", path.display()))
        }
        Some((path, Form::Records)) => {
            let file = ReportFile::new(slice(last - 1), keys);
            write(path, &(serde_json::to_string_pretty(&file)? + "\n"))?;
            Ok(format!("Wrote 1 signed report to {}\n", path.display()))
        }
        Some((_, Form::Json)) => {
            let selected = checked
                .iter()
                .filter(|c| number.is_none_or(|n| n == c.record.number));
            let reports =
                selected.map(|c| json!({ "hash": c.digest, "key": c.key_id, "record": c.record }));
            let document = json!({ "reports": reports.collect::<Vec<_>>() });
            Ok(serde_json::to_string_pretty(&document)? + "\n")
        }
        None | Some((_, Form::Text)) => {
            let story = Story::of(told, &wording::CURRENT).context("no drill report found")?;
            let mut shown = text::text(&story);
            if number.is_none() && checked.len() > 1 {
                shown.push('\n');
                shown.push_str(&text::kept(&checked));
            }
            Ok(shown)
        }
    }
}

fn position(checked: &[VerifiedReport], number: u64) -> anyhow::Result<usize> {
    let found = checked.iter().position(|c| c.record.number == number);
    found.with_context(|| {
        let ends = checked.first().zip(checked.last());
        let (first, last) = ends.map_or((0, 0), |(f, l)| (f.record.number, l.record.number));
        format!("report {number} not found: the retained reports are {first} to {last}")
    })
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
}

#[cfg(test)]
mod tests;
