//! `kubectl domicile scan WORKFLOW`: runs content scans, and shows their progress and findings.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use domicile_gateway::api::scans::Scans;
use domicile_requests::content_scan::{FindingKind, ScanProgress, ScanState, ScanStatus};
use reqwest::Method;

use super::ClusterArgs;
use super::gateway_session::{GatewaySession, require_success};
use super::output::{OutputArgs, OutputFormat, print_json, print_text};
use super::terminal_text::TerminalText;
use super::text_table::format_table;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EXIT_FINDINGS: u8 = 3;
const EXIT_INCOMPLETE: u8 = 4;

/// The command line of `scan`.
#[derive(Debug, clap::Args)]
pub struct ScanCommand {
    /// Name of the RightsWorkflow.
    workflow: String,
    /// Target to scan. Defaults to all targets that have `contentScan`.
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    /// Start no scan. Wait for one that is running, or show the last result.
    #[arg(long)]
    last: bool,
    /// ServiceAccount to authenticate to the gateway as. It needs the verb `list` on the workflow's requests, and `update` to start a scan.
    #[arg(long = "as-account", value_name = "NAME")]
    account: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ScanCommand {
    pub(crate) async fn execute(self) -> anyhow::Result<ExitCode> {
        let (client, namespace) = self.cluster.connect().await?;
        let connect = || {
            GatewaySession::open(
                &client,
                &namespace,
                &self.workflow,
                &self.account,
                &self.cluster,
            )
        };
        let mut session = connect().await?;
        for scan in self
            .read_scans(&session)
            .await?
            .iter()
            .filter(|_| !self.last)
        {
            require_success(
                session
                    .call(Method::POST, &format!("/v1/scans/{}", scan.target))
                    .await?,
            )
            .await?;
        }
        let mut shown = Vec::new();
        let scans = loop {
            // A scan can outlast the token and the gateway's pod.
            let scans = match self.read_scans(&session).await {
                Ok(scans) => scans,
                Err(_) => {
                    session = connect().await?;
                    self.read_scans(&session)
                        .await
                        .context("the scan continues; follow it with --last")?
                }
            };
            let lines = Vec::from_iter(scans.iter().filter_map(describe_progress));
            if lines.is_empty() {
                break scans;
            }
            lines
                .iter()
                .filter(|line| !shown.contains(*line))
                .for_each(|line| eprintln!("{line}"));
            shown = lines;
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let status = exit_status(&scans);
        match self.output.format {
            OutputFormat::Text => print_text(&String::from_iter(scans.iter().map(render)))?,
            OutputFormat::Json => print_json(&Scans { scans })?,
        }
        Ok(status.into())
    }

    async fn read_scans(&self, session: &GatewaySession) -> anyhow::Result<Vec<ScanStatus>> {
        let response = require_success(session.call(Method::GET, "/v1/scans").await?).await?;
        let Scans { mut scans } = response
            .json()
            .await
            .context("failed to parse the gateway's response")?;
        ensure!(
            !scans.is_empty(),
            "no target has a content scan: set contentScan in a PostgreSQL or MySQL target. The desk shows earlier findings"
        );
        let names = Vec::from_iter(scans.iter().map(|scan| scan.target.clone())).join(", ");
        scans.retain(|scan| {
            self.target
                .as_ref()
                .is_none_or(|target| *target == scan.target)
        });
        ensure!(
            !scans.is_empty(),
            "no target of that name has a content scan; pass --target with one of {names}"
        );
        Ok(scans)
    }
}

fn exit_status(scans: &[ScanStatus]) -> u8 {
    // The findings of a failed scan are those of an earlier one.
    if scans
        .iter()
        .filter(|scan| scan.error.is_none())
        .flat_map(|scan| &scan.findings)
        .any(|finding| finding.dismissed_by.is_none())
    {
        return EXIT_FINDINGS;
    }
    scans
        .iter()
        .find_map(ScanStatus::shortfall)
        .map_or(0, |_| EXIT_INCOMPLETE)
}

fn format_amounts(read: &ScanProgress) -> String {
    format!(
        "{} of {} tables, {} rows, {} MiB",
        read.tables_done,
        read.tables,
        read.rows,
        read.bytes >> 20
    )
}

/// Returns `None` if there is nothing to wait for.
fn describe_progress(scan: &ScanStatus) -> Option<String> {
    let progress = match (scan.state, &scan.current) {
        (ScanState::Idle | ScanState::Failed, _) => return None,
        (ScanState::Pending, _) => "waiting for a worker".to_owned(),
        (ScanState::Running, Some(read)) if read.tables > 0 => format_amounts(read),
        (ScanState::Running, _) => "loading the data subjects".to_owned(),
    };
    Some(format!("{}: {progress}", scan.target))
}

fn render(scan: &ScanStatus) -> String {
    let mut text = TerminalText::default();
    if let Some((read, at)) = scan.last.as_ref().zip(scan.finished_at) {
        text.push_line(format!(
            "Target {}, scanned at {at:.0}: {}. Findings: {}.",
            scan.target,
            format_amounts(read),
            scan.findings.len()
        ));
    }
    if let Some(at) = scan.last.as_ref().and_then(|read| read.started_at) {
        text.push_line(format!(
            "  It covers the rows that were last written before {at:.0}."
        ));
    }
    let mut rows = vec![["TABLE", "COLUMN", "ROWS", "FINDING"].map(str::to_owned)];
    rows.extend(scan.findings.iter().map(|finding| {
        let kind = match (finding.kind, &finding.dismissed_by) {
            (FindingKind::UncoveredIdentifiers, _) => "identifiers that no erasure would reach",
            (FindingKind::ErasedSubjects, None) => "erased data subjects",
            (FindingKind::ErasedSubjects, Some(_)) => "erased data subjects (dismissed)",
        };
        [
            &finding.table,
            &finding.column,
            &finding.rows.to_string(),
            kind,
        ]
        .map(|cell| cell.replace('\n', " "))
    }));
    for line in format_table(&rows).lines().filter(|_| rows.len() > 1) {
        text.push_line(line);
    }
    if let Some(shortfall) = scan.shortfall() {
        text.push_line(format!(
            "Target {} is not verified, because {shortfall}.",
            scan.target
        ));
    }
    text.into_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_complete_scan_without_findings_succeeds() {
        let finding = json!({"kind": "erased-subjects", "table": "a\u{1b}", "column": "b", "rows": 2, "requests": [], "fingerprint": 1});
        for (change, status, expected) in [
            (json!({}), 0, "Findings: 0."),
            (
                json!({"findings": [finding]}),
                EXIT_FINDINGS,
                "erased data subjects",
            ),
            (
                json!({"last": {"limitations": ["locked"]}}),
                EXIT_INCOMPLETE,
                "partial: locked",
            ),
            (
                json!({"error": "timed out"}),
                EXIT_INCOMPLETE,
                "failed: timed out",
            ),
            (
                json!({"last": null}),
                EXIT_INCOMPLETE,
                "no scan has finished",
            ),
        ] {
            let mut scan = json!({"target": "app", "state": "idle", "last": {}, "finishedAt": "2027-01-02T00:00:00Z", "findings": []});
            json_patch::merge(&mut scan, &change);
            let scans = [serde_json::from_value(scan).unwrap()];
            let text = render(&scans[0]);
            assert!(
                text.contains(expected) && !text.contains('\u{1b}'),
                "{text}"
            );
            assert_eq!(exit_status(&scans), status, "{text}");
        }
    }
}
