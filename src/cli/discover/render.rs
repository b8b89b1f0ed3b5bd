//! Formats the results of `discover --check` and `discover --dry-run` for the terminal.

use super::manifests::DeclaredTarget;
use crate::terminal_text::TerminalText;
use crate::text_table::format_table;
use domicile_erasure::dry_run::{Cause, DryRun, RowEffect};
use domicile_requests::model::{Finding, Severity};

pub fn has_drift(findings: &[Finding]) -> bool {
    findings
        .iter()
        .any(|f| f.severity != Severity::Advice || f.suspected)
}

pub fn format_findings(target: &DeclaredTarget, findings: &[Finding]) -> String {
    let mut text = TerminalText::default();
    let verdict = if has_drift(findings) {
        "drift found"
    } else {
        "no drift"
    };
    text.push_line(format!("Target {target}: {verdict}"));
    for finding in findings {
        let label = match (finding.severity, &finding.about) {
            (Severity::Blocking, _) => "error".to_owned(),
            (Severity::Omission, Some(name)) => format!("omission `{name}`"),
            (Severity::Omission, None) => "omission".to_owned(),
            (Severity::Advice, _) => "advice".to_owned(),
        };
        text.push_line(format!("  {label}: {}", finding.detail));
    }
    if findings.iter().any(|f| f.severity == Severity::Omission) {
        text.push_line("Cover each omission with a rule, declare it in dataMap, or accept it in spec.acceptedOmissions.");
    }
    text.into_string()
}

pub fn format_dry_run(target: &DeclaredTarget, dry_run: &DryRun) -> String {
    let mut rows = vec![["TABLE", "REACHED BY", "EFFECT", "ROWS"].map(str::to_owned)];
    for (group, count) in &dry_run.counts {
        let cause = match &group.cause {
            Cause::Rule(index) => format!("rule {}", index + 1),
            Cause::RetainRule(index) => format!("retain rule {}", index + 1),
            Cause::ForeignKey(columns) => format!("foreign key ({})", columns.join(", ")),
        };
        let effect = match group.effect {
            RowEffect::Delete => "delete",
            RowEffect::Clear => "clear",
            RowEffect::KeepShared => "keep (shared)",
            RowEffect::Retain => "keep (retained)",
            RowEffect::AwaitRefresh => "await refresh",
            RowEffect::Block => "block",
        };
        let cells: [&str; 4] = [&group.table, &cause, effect, &count.to_string()];
        rows.push(cells.map(|cell| cell.replace('\n', " ")));
    }
    let mut text = TerminalText::default();
    text.push_line(format!("Target {target} (dry run)"));
    for line in format_table(&rows).lines() {
        text.push_line(line);
    }
    if let Some(conflict) = &dry_run.conflict {
        text.push_line(format!("The rules conflict: {conflict}."));
    } else if dry_run.is_blocked() {
        text.push_line(
            "The erasure would fail. Add a rule for each table whose foreign key blocks it.",
        );
    } else {
        text.push_line(format!(
            "Rows to delete: {}. Rows to clear: {}.",
            dry_run.deleted, dry_run.cleared
        ));
    }
    text.into_string()
}
