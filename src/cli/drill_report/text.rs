//! Renders drill reports as plain text.

use jiff::SignedDuration;

use super::course::Course;
use super::story::{self, Story, grouped};
use super::wording::CURRENT;
use crate::cli::requests::page::Page;
use crate::cli::status::columns;
use domicile_api::drill_record::InstanceLocation;
use domicile_api::failover_drill::{DrillVerdict, FaultKind};
use domicile_operator::drills::status;
use domicile_rules::drill::reports::VerifiedReport;

/// Column at which sentences are wrapped.
const WIDTH: usize = 88;
/// Maximum width of a sparkline, in columns.
const COURSE: usize = 60;

/// Renders one report.
pub(super) fn text(story: &Story<'_>) -> String {
    let record = &story.report.record;
    let mut page = Page::default();
    let verdict = status::verdict_reason(record.verdict).to_uppercase();
    let indent = " ".repeat(verdict.len() + 2);
    let mut lines = wrapped(&story.headline());
    lines.extend(story.more_reasons().iter().flat_map(|r| wrapped(r)));
    lines.extend(record.purpose.iter().flat_map(|p| wrapped(p)));
    lines.push(story.occasion());
    for (n, line) in lines.iter().enumerate() {
        let begin = if n == 0 {
            format!("{verdict}  ")
        } else {
            indent.clone()
        };
        page.line(format!("{begin}{line}"));
    }
    expectations(&mut page, story);
    let milestones = story.milestones();
    if !milestones.is_empty() {
        page.line("");
    }
    for milestone in milestones {
        page.line(format!(
            "  {:>7}  {}",
            after(milestone.after),
            milestone.what
        ));
    }
    if let Some(course) = Course::of(record) {
        draw(&mut page, &course, record.fault.kind);
    }
    places(&mut page, &record.copies);
    page.line("");
    for (name, value) in story.settings() {
        page.line(format!("  {name:<22}{value}"));
    }
    page.line(format!("  {:<22}{}", "Record SHA-256", story.report.digest));
    page.line(format!("  {:<22}{}", "Signing key", story.report.key_id));
    page.text()
}

/// Renders a table of all retained reports, newest first.
pub(super) fn kept(reports: &[VerifiedReport]) -> String {
    let mut rows = vec![["REPORT", "SCHEDULED", "VERDICT", "RTO", "REASON"].map(str::to_owned)];
    for report in reports.iter().rev() {
        let record = &report.record;
        let gap = record.measured.as_ref().filter(|_| record.broken.is_some());
        let passed = record.verdict == DrillVerdict::Passed;
        let why = record.reasons.first().filter(|_| !passed);
        rows.push([
            record.number.to_string(),
            story::moment(&record.due_at),
            status::verdict_reason(record.verdict).to_owned(),
            gap.map_or_else(|| "-".to_owned(), |m| story::seconds(m.gap_millis)),
            why.cloned().unwrap_or_default(),
        ]);
    }
    lines(&rows)
}

fn expectations(page: &mut Page, story: &Story<'_>) {
    let all = story.expectations();
    if all.is_empty() {
        return;
    }
    let last = story.last_time().map(|day| format!("PREVIOUS RUN, {day}"));
    let head = ["", "OBJECTIVE", "RESULT"].map(str::to_owned);
    let [mark, expected, measured] = head;
    let mut rows = vec![[mark, expected, measured, last.unwrap_or_default()]];
    for it in all {
        let mark = match it.held {
            Some(true) => "ok",
            Some(false) => "FAIL",
            None => "?",
        };
        rows.push([mark.to_owned(), it.expected, it.measured, it.before]);
    }
    page.line("");
    for line in columns(&rows).lines() {
        page.line(line);
    }
}

fn draw(page: &mut Page, course: &Course<'_>, fault: FaultKind) {
    page.line("");
    if let Some(block) = course.fault_in_blocks(COURSE) {
        page.line(format!(
            "  {:<18}{}v {}",
            "",
            " ".repeat(block),
            CURRENT.fault(fault)
        ));
    }
    for (name, blocks, top) in [
        (
            "commits/s",
            course.rate_in_blocks(COURSE),
            format!("peak {}", grouped(course.most().into())),
        ),
        (
            "max latency",
            course.slowest_in_blocks(COURSE),
            format!("peak {}", story::seconds(course.slowest().into())),
        ),
    ] {
        page.line(format!("  {name:<18}{blocks}  {top}"));
    }
}

fn places(page: &mut Page, copies: &[InstanceLocation]) {
    if copies.is_empty() {
        return;
    }
    let or = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    let mut rows = vec![["INSTANCE", "REGION", "ZONE", "READY"].map(str::to_owned)];
    for copy in copies {
        let ready = if copy.ready { "yes" } else { "no" };
        rows.push([
            copy.instance.clone(),
            or(&copy.region),
            or(&copy.zone),
            ready.to_owned(),
        ]);
    }
    page.line("");
    for line in columns(&rows).lines() {
        page.line(line);
    }
}

fn lines<const N: usize>(rows: &[[String; N]]) -> String {
    let mut page = Page::default();
    for line in columns(rows).lines() {
        page.line(line);
    }
    page.text()
}

/// Formats the time since the fault.
pub(super) fn after(time: SignedDuration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

/// Wraps text at [`WRAP_WIDTH`].
fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}
