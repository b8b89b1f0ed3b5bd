//! Renders the report of a failover drill (a chaos test of one PostgreSQL cluster) as plain text
//! for `kubectl domicile drill-report`, and the table of the drill's retained reports.

use jiff::SignedDuration;

use super::model::{self, ReportModel, format_thousands};
use super::time_series::TimeSeries;
use super::wording::CURRENT;
use crate::terminal_text::TerminalText;
use crate::text_table::format_table;
use domicile_api::drill_record::InstanceLocation;
use domicile_api::failover_drill::{DrillVerdict, FaultKind};
use domicile_operator::drills::status;
use domicile_rules::drill::reports::VerifiedReport;

/// Column at which sentences are wrapped.
const WRAP_WIDTH: usize = 88;
/// Maximum width of a sparkline, in columns.
const SPARKLINE_WIDTH: usize = 60;

/// Renders one report.
pub(super) fn render(model: &ReportModel<'_>) -> String {
    let record = &model.report.record;
    let mut out = TerminalText::default();
    let verdict = status::verdict_reason(record.verdict).to_uppercase();
    let indent = " ".repeat(verdict.len() + 2);
    let mut lines = wrap(&model.headline());
    lines.extend(model.additional_reasons().iter().flat_map(|r| wrap(r)));
    lines.extend(record.purpose.iter().flat_map(|p| wrap(p)));
    lines.push(model.subtitle());
    for (n, line) in lines.iter().enumerate() {
        let prefix = if n == 0 {
            format!("{verdict}  ")
        } else {
            indent.clone()
        };
        out.push_line(format!("{prefix}{line}"));
    }
    write_objectives(&mut out, model);
    let milestones = model.milestones();
    if !milestones.is_empty() {
        out.push_line("");
    }
    for milestone in milestones {
        out.push_line(format!(
            "  {:>7}  {}",
            format_offset(milestone.offset),
            milestone.description
        ));
    }
    if let Some(series) = TimeSeries::from_record(record) {
        write_sparklines(&mut out, &series, record.fault.kind);
    }
    write_instances(&mut out, &record.copies);
    out.push_line("");
    for (name, value) in model.run_details() {
        out.push_line(format!("  {name:<22}{value}"));
    }
    out.push_line(format!("  {:<22}{}", "Record SHA-256", model.report.digest));
    out.push_line(format!("  {:<22}{}", "Signing key", model.report.key_id));
    out.into_string()
}

/// Renders a table of all retained reports, newest first.
pub(super) fn render_history(reports: &[VerifiedReport]) -> String {
    let mut rows = vec![["REPORT", "SCHEDULED", "VERDICT", "RTO", "REASON"].map(str::to_owned)];
    for report in reports.iter().rev() {
        let record = &report.record;
        let measured = record.measured.as_ref().filter(|_| record.broken.is_some());
        let passed = record.verdict == DrillVerdict::Passed;
        let reason = record.reasons.first().filter(|_| !passed);
        rows.push([
            record.number.to_string(),
            model::format_time(&record.due_at),
            status::verdict_reason(record.verdict).to_owned(),
            measured.map_or_else(|| "-".to_owned(), |m| model::format_millis(m.gap_millis)),
            reason.cloned().unwrap_or_default(),
        ]);
    }
    render_table(&rows)
}

fn write_objectives(out: &mut TerminalText, model: &ReportModel<'_>) {
    let objectives = model.objectives();
    if objectives.is_empty() {
        return;
    }
    let previous_heading = model
        .baseline_date()
        .map(|day| format!("PREVIOUS RUN, {day}"));
    let header = ["", "OBJECTIVE", "RESULT"].map(str::to_owned);
    let [mark, expected, measured] = header;
    let mut rows = vec![[
        mark,
        expected,
        measured,
        previous_heading.unwrap_or_default(),
    ]];
    for objective in objectives {
        let mark = match objective.met {
            Some(true) => "ok",
            Some(false) => "FAIL",
            None => "?",
        };
        rows.push([
            mark.to_owned(),
            objective.expected,
            objective.measured,
            objective.previous,
        ]);
    }
    out.push_line("");
    for line in format_table(&rows).lines() {
        out.push_line(line);
    }
}

fn write_sparklines(out: &mut TerminalText, series: &TimeSeries<'_>, fault: FaultKind) {
    out.push_line("");
    if let Some(column) = series.fault_column(SPARKLINE_WIDTH) {
        out.push_line(format!(
            "  {:<18}{}v {}",
            "",
            " ".repeat(column),
            CURRENT.describe_fault(fault)
        ));
    }
    for (name, sparkline, peak) in [
        (
            "commits/s",
            series.rate_sparkline(SPARKLINE_WIDTH),
            format!("peak {}", format_thousands(series.peak_rate().into())),
        ),
        (
            "max latency",
            series.latency_sparkline(SPARKLINE_WIDTH),
            format!(
                "peak {}",
                model::format_millis(series.max_latency_millis().into())
            ),
        ),
    ] {
        out.push_line(format!("  {name:<18}{sparkline}  {peak}"));
    }
}

fn write_instances(out: &mut TerminalText, instances: &[InstanceLocation]) {
    if instances.is_empty() {
        return;
    }
    let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let mut rows = vec![["INSTANCE", "REGION", "ZONE", "READY"].map(str::to_owned)];
    for instance in instances {
        let ready = if instance.ready { "yes" } else { "no" };
        rows.push([
            instance.instance.clone(),
            or_dash(&instance.region),
            or_dash(&instance.zone),
            ready.to_owned(),
        ]);
    }
    out.push_line("");
    for line in format_table(&rows).lines() {
        out.push_line(line);
    }
}

fn render_table<const N: usize>(rows: &[[String; N]]) -> String {
    let mut out = TerminalText::default();
    for line in format_table(rows).lines() {
        out.push_line(line);
    }
    out.into_string()
}

/// Formats the time since the fault.
pub(super) fn format_offset(offset: SignedDuration) -> String {
    format!("{:.2} s", offset.as_secs_f64())
}

/// Wraps text at [`WRAP_WIDTH`].
fn wrap(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < WRAP_WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
