//! Renders the preview of a spreadsheet and the summary after submission. Only the samples contain identifiers.

use std::path::Path;

use super::filing::Filed;
use crate::cli::requests::page::Page;
use domicile_table::ParsedSpreadsheet;
use domicile_table::columns::ColumnRole;
use domicile_table::rows::RowDisposition;
use domicile_table::settings::Ambiguity;
use domicile_table::summary::ImportSummary;

/// Maximum number of distinct errors in the preview. The results file lists all of them.
const REASONS: usize = 20;

/// Formats an ambiguity with the flags that resolve it.
pub fn doubt(doubt: &Ambiguity) -> String {
    let quoted = |value: &str| {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_=.:".contains(&b);
        if value.bytes().all(plain) {
            value.to_owned()
        } else {
            // Sheet names and cell values can contain any character, so quote them for the shell.
            format!("'{}'", value.replace('\'', "'\\''"))
        }
    };
    let choices = doubt.choices.iter().take(8);
    let choices: Vec<String> = choices
        .map(|c| format!("--{} {}", c.setting, quoted(&c.value)))
        .collect();
    match choices.as_slice() {
        [] => doubt.message.clone(),
        [one] => format!("{}\n    add {one}", doubt.message),
        several => format!("{}\n    add one of: {}", doubt.message, several.join(", ")),
    }
}

/// Renders the preview: the column mapping, row counts, samples and ambiguities.
pub fn render(file: &str, understood: &ParsedSpreadsheet, with_samples: bool) -> String {
    let summary = understood.summary();
    let mut page = Page::default();
    page.line(format!("{file}: {}", understood.format_details.join(", ")));
    let rows = match understood.row_count() {
        1 => "1 row".to_owned(),
        many => format!("{many} rows"),
    };
    page.line(match understood.header {
        Some(row) => format!("  {rows} below the header in row {row}"),
        None => format!("  {rows} without a header"),
    });
    page.line("");
    for column in &understood.columns {
        let says = match &column.role {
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
        page.line(format!("  {:<32} {says}", column.title()));
    }
    page.line("");
    let kinds: Vec<String> = summary
        .requests_by_type
        .iter()
        .map(|(kind, n)| format!("{n} {kind}"))
        .collect();
    page.line(format!(
        "  to submit       {}",
        if kinds.is_empty() {
            "nothing".to_owned()
        } else {
            kinds.join(", ")
        }
    ));
    if summary.duplicates > 0 {
        page.line(format!(
            "  duplicates      {} (each request is submitted once)",
            summary.duplicates
        ));
    }
    if summary.skipped > 0 {
        page.line(format!(
            "  skipped         {} (headings, repeated headers and rows that you excluded)",
            summary.skipped
        ));
    }
    refused(&mut page, &summary);
    let samples = understood.samples();
    if with_samples && !samples.is_empty() {
        page.line("");
        page.line("  Sample values, as they will be submitted:");
        for sample in samples {
            page.line(format!("    row {}: {}", sample.row, sample.text));
        }
    }
    if !understood.ambiguities.is_empty() {
        page.line("");
        page.line("  Ambiguities to resolve:");
    }
    for one in &understood.ambiguities {
        for line in format!("- {}", doubt(one)).lines() {
            page.line(format!("  {line}"));
        }
    }
    page.text()
}

/// Lists the invalid rows, grouped by error.
fn refused(page: &mut Page, summary: &ImportSummary<'_>) {
    let all = summary.invalid_count();
    if all == 0 {
        return;
    }
    page.line(format!("  invalid         {all}"));
    for refused in summary.invalid.iter().take(REASONS) {
        let rows = &refused.rows;
        let some: Vec<String> = rows.iter().take(5).map(u32::to_string).collect();
        let more = match rows.len().saturating_sub(5) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let place = refused.column;
        let place = place.map_or_else(String::new, |c| format!(", column {}", c.title()));
        let word = if rows.len() == 1 { "row" } else { "rows" };
        page.line(format!(
            "    {word} {}{more}{place}: {}",
            some.join(", "),
            refused.reason
        ));
    }
    if summary.invalid.len() > REASONS {
        page.line("    … and more; the results file lists all of them");
    }
}

/// The number of requests by result, after a submission.
pub struct Totals {
    pub submitted: usize,
    /// Included in `submitted`.
    pub awaiting_approval: usize,
    pub already_submitted: usize,
    pub not_submitted: usize,
}

impl Totals {
    pub fn of(understood: &ParsedSpreadsheet, filed: &Filed) -> Self {
        let count = |result: &str| {
            filed
                .outcomes
                .values()
                .filter(|o| o.result == result)
                .count()
        };
        let (submitted, already_submitted) = (count("filed"), count("filed before"));
        let meant = understood
            .rows
            .iter()
            .filter(|(_, fate)| matches!(fate, RowDisposition::Submit(_) | RowDisposition::Invalid(..)));
        let awaiting = filed
            .outcomes
            .values()
            .filter(|o| o.reason == super::filing::AWAITING_APPROVAL);
        Self {
            submitted,
            awaiting_approval: awaiting.count(),
            already_submitted,
            not_submitted: meant.count() - submitted - already_submitted,
        }
    }
}

/// Returns the summary of a submission, and whether all rows were submitted.
pub fn ended(understood: &ParsedSpreadsheet, filed: &Filed, place: &Path) -> (String, bool) {
    let totals = Totals::of(understood, filed);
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
    text += &format!(". See {} for the result of each row\n", place.display());
    (text, totals.not_submitted == 0)
}
