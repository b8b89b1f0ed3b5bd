//! Renders the text output of `kubectl domicile import`, which submits a privacy request for each row
//! of a spreadsheet: a preview before the submission, and a summary after it.
//!
//! Only the preview's samples and the values below its questions contain personal data.

use std::path::Path;

use super::submission::SubmissionReport;
use crate::terminal_text::TerminalText;
use domicile_spreadsheet::ParsedSpreadsheet;
use domicile_spreadsheet::columns::ColumnRole;
use domicile_spreadsheet::purposes::join_purposes;
use domicile_spreadsheet::request_types::recognized_labels;
use domicile_spreadsheet::results::AWAITING_APPROVAL;
use domicile_spreadsheet::rows::RowDisposition;
use domicile_spreadsheet::settings::{Ambiguity, ImportSettings};
use domicile_spreadsheet::summary::ImportSummary;

/// Maximum number of distinct errors in the preview. The results file lists all of them.
const MAX_ERROR_GROUPS: usize = 20;

/// Formats an ambiguity (a question about how to read the spreadsheet, which the user must answer)
/// with the flags that resolve it.
pub fn format_ambiguity(ambiguity: &Ambiguity) -> String {
    let shell_quote = |value: &str| {
        let is_safe = |b: u8| b.is_ascii_alphanumeric() || b"-_=.:".contains(&b);
        if value.bytes().all(is_safe) {
            value.to_owned()
        } else {
            // Sheet names and cell values can contain any character, so quote them for the shell.
            format!("'{}'", value.replace('\'', "'\\''"))
        }
    };
    let choices = ambiguity.choices.iter().take(8);
    let choices: Vec<String> = choices
        .map(|c| format!("--{} {}", c.setting, shell_quote(&c.value)))
        .collect();
    match choices.as_slice() {
        [] => ambiguity.message.clone(),
        [only] => format!("{}\n    add {only}", ambiguity.message),
        several => format!(
            "{}\n    add one of: {}",
            ambiguity.message,
            several.join(", ")
        ),
    }
}

/// Renders the preview: the column mapping, row counts, samples and ambiguities.
pub fn render(file: &str, parsed: &ParsedSpreadsheet, with_samples: bool) -> String {
    let summary = parsed.summary();
    let mut out = TerminalText::default();
    out.push_line(format!("{file}: {}", parsed.format_details.join(", ")));
    let rows = match parsed.row_count() {
        1 => "1 row".to_owned(),
        count => format!("{count} rows"),
    };
    out.push_line(match parsed.header {
        Some(row) => format!("  {rows} below the header in row {row}"),
        None => format!("  {rows} without a header"),
    });
    out.push_line("");
    for column in &parsed.columns {
        let field = match &column.role {
            ColumnRole::Identifier(name) => name.clone(),
            ColumnRole::RequestType => "request type".to_owned(),
            ColumnRole::Law => "privacy law".to_owned(),
            ColumnRole::Received => match &summary.date_range {
                Some((first, last)) => format!("date of receipt, from {first} to {last}"),
                None => "date of receipt".to_owned(),
            },
            ColumnRole::Message => "message".to_owned(),
            ColumnRole::Status => "status".to_owned(),
            ColumnRole::Unused if column.name.is_none() => continue,
            ColumnRole::Unused => "not used".to_owned(),
        };
        out.push_line(format!("  {:<32} {field}", column.title()));
    }
    out.push_line("");
    let kinds: Vec<String> = summary
        .requests_by_type
        .iter()
        .map(|(kind, n)| format!("{n} {kind}"))
        .collect();
    out.push_line(format!(
        "  to submit       {}",
        if kinds.is_empty() {
            "nothing".to_owned()
        } else {
            kinds.join(", ")
        }
    ));
    for (purposes, count) in &summary.opt_outs {
        let purposes = join_purposes(*purposes);
        out.push_line(format!("  opt-outs        {count} for {purposes}"));
    }
    if summary.duplicates > 0 {
        out.push_line(format!(
            "  duplicates      {} (each request is submitted once)",
            summary.duplicates
        ));
    }
    if summary.skipped > 0 {
        out.push_line(format!(
            "  skipped         {} (headings, repeated headers and rows that you excluded)",
            summary.skipped
        ));
    }
    write_invalid_rows(&mut out, &summary);
    let samples = parsed.samples();
    if with_samples && !samples.is_empty() {
        out.push_line("");
        out.push_line("  Sample values, as they will be submitted:");
        for sample in samples {
            out.push_line(format!("    row {}: {}", sample.row, sample.text));
        }
    }
    if !parsed.ambiguities.is_empty() {
        out.push_line("");
        out.push_line("  Ambiguities to resolve:");
    }
    for ambiguity in &parsed.ambiguities {
        for line in format!("- {}", format_ambiguity(ambiguity)).lines() {
            out.push_line(format!("  {line}"));
        }
        if with_samples {
            for value in &ambiguity.values {
                out.push_line(format!("        {value}"));
            }
        }
    }
    out.into_string()
}

/// Renders the type that each label in the request type column stands for. A label may contain
/// personal data, as the sample values do.
pub fn render_labels(parsed: &ParsedSpreadsheet, settings: &ImportSettings) -> String {
    let mut out = TerminalText::default();
    let labels = recognized_labels(parsed, &settings.kind_labels);
    if settings.overriding_kind().is_none() && !labels.is_empty() {
        out.push_line("");
        out.push_line("  Request types:");
        for (label, kinds) in labels {
            let kinds = Vec::from_iter(kinds.iter().map(ToString::to_string));
            out.push_line(format!("    {label:?}: {}", kinds.join(", ")));
        }
    }
    out.into_string()
}

/// Lists the invalid rows, grouped by error.
fn write_invalid_rows(out: &mut TerminalText, summary: &ImportSummary<'_>) {
    let total = summary.invalid_count();
    if total == 0 {
        return;
    }
    out.push_line(format!("  invalid         {total}"));
    for group in summary.invalid.iter().take(MAX_ERROR_GROUPS) {
        let rows = &group.rows;
        let first_rows: Vec<String> = rows.iter().take(5).map(u32::to_string).collect();
        let more = match rows.len().saturating_sub(5) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let column = group.column;
        let column = column.map_or_else(String::new, |c| format!(", column {}", c.title()));
        let noun = if rows.len() == 1 { "row" } else { "rows" };
        out.push_line(format!(
            "    {noun} {}{more}{column}: {}",
            first_rows.join(", "),
            group.reason
        ));
    }
    if summary.invalid.len() > MAX_ERROR_GROUPS {
        out.push_line("    … and more; the results file lists all of them");
    }
}

/// The number of requests by result, after a submission.
pub struct SubmissionTotals {
    pub submitted: usize,
    /// Included in `submitted`.
    pub awaiting_approval: usize,
    pub already_submitted: usize,
    pub not_submitted: usize,
}

impl SubmissionTotals {
    pub fn new(parsed: &ParsedSpreadsheet, report: &SubmissionReport) -> Self {
        let count = |result: &str| {
            report
                .outcomes
                .values()
                .filter(|o| o.result == result)
                .count()
        };
        let (submitted, already_submitted) = (count("filed"), count("filed before"));
        let candidates = parsed.rows.iter().filter(|(_, disposition)| {
            matches!(
                disposition,
                RowDisposition::Submit(_) | RowDisposition::Invalid(..)
            )
        });
        let awaiting = report
            .outcomes
            .values()
            .filter(|o| o.reason == AWAITING_APPROVAL);
        Self {
            submitted,
            awaiting_approval: awaiting.count(),
            already_submitted,
            not_submitted: candidates.count() - submitted - already_submitted,
        }
    }
}

/// Returns the summary of a submission, and whether all rows were submitted.
pub fn render_summary(
    parsed: &ParsedSpreadsheet,
    report: &SubmissionReport,
    results_path: &Path,
) -> (String, bool) {
    let totals = SubmissionTotals::new(parsed, report);
    let mut text = format!("\n{} submitted", totals.submitted);
    if totals.awaiting_approval > 0 {
        text += &format!(
            " ({} awaiting approval by another user)",
            totals.awaiting_approval
        );
    }
    if totals.already_submitted > 0 {
        text += &format!(", {} already submitted earlier", totals.already_submitted);
    }
    if totals.not_submitted > 0 {
        text += &format!(", {} not submitted", totals.not_submitted);
    }
    text += &format!(
        ". See {} for the result of each row\n",
        results_path.display()
    );
    if totals.awaiting_approval > 0 {
        text += "To start the waiting requests, verify the identities and approve them in `kubectl domicile desk`, as a user with \
                 the role domicile-desk-lead\n";
    }
    (text, totals.not_submitted == 0)
}
