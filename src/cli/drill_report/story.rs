//! The contents of a drill report, shared by the text and HTML renderers.
//!
//! Everything is derived from the signed record. An objective that the drill did not check is
//! reported as not measured, never as met.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::{DrillMeasured, DrillVerdict};
use domicile_rules::drill::reports::VerifiedReport;

use super::wording::{Wording, fill};

/// A verified report, with the earlier run that it is compared to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Story<'a> {
    pub(super) report: &'a VerifiedReport,
    /// The latest earlier report with the same settings.
    pub(super) before: Option<&'a VerifiedReport>,
    /// The wording of the layout that is rendered.
    pub(super) wording: &'static Wording,
}

/// One objective of the drill, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expectation {
    pub(super) expected: String,
    pub(super) measured: String,
    /// The result of the baseline run, or empty if there is none.
    pub(super) before: String,
    /// Whether the objective was met, or `None` if it was not measured.
    pub(super) held: Option<bool>,
}

/// An event in the failover timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Milestone {
    /// Time since the fault was injected.
    pub(super) after: SignedDuration,
    pub(super) what: String,
}

/// Returns the suffix of `reports` that is needed to render the last one. It starts at the latest
/// comparable earlier report, if there is one.
pub(super) fn told(reports: &[VerifiedReport]) -> &[VerifiedReport] {
    let Some((last, before)) = reports.split_last() else {
        return reports;
    };
    // Do not go back past a key rotation, so that a single key verifies the exported file.
    let same_key = before.iter().rev().take_while(|b| b.key_id == last.key_id);
    let back = same_key
        .enumerate()
        .find(|(_, before)| comparable(&before.record, &last.record));
    let from = back.map_or(before.len(), |(back, _)| before.len() - 1 - back);
    reports.get(from..).unwrap_or_default()
}

/// Returns whether `earlier` has measurements that can be compared with `current`, which requires
/// identical settings.
fn comparable(before: &DrillRecord, now: &DrillRecord) -> bool {
    let settings = |r: &DrillRecord| {
        let (fault, load, expect) = (r.fault.clone(), r.load.clone(), r.expect.clone());
        (r.store_uid.clone(), fault, load, r.spike.clone(), expect)
    };
    before.broken.is_some() && before.measured.is_some() && settings(before) == settings(now)
}

impl<'a> Story<'a> {
    /// Creates the model for the last of `reports`, a slice as returned by [`comparison_window`].
    pub(super) fn of(reports: &'a [VerifiedReport], wording: &'static Wording) -> Option<Self> {
        let (report, before) = reports.split_last()?;
        let before = before.first();
        Some(Self {
            report,
            before: before.filter(|b| comparable(&b.record, &report.record)),
            wording,
        })
    }

    fn record(&self) -> &'a DrillRecord {
        &self.report.record
    }

    /// Returns the verdict as a sentence.
    pub(super) fn headline(&self) -> String {
        let record = self.record();
        let why = record
            .reasons
            .first()
            .map_or("", |r| r.trim_end_matches('.'));
        let broken = record.broken.is_some();
        let begin = match record.verdict {
            DrillVerdict::Passed => {
                let gap = record.measured.as_ref().map_or(0, |m| m.gap_millis);
                let requests = record.requests.as_ref().map(|r| r.accepted);
                let template = match requests {
                    Some(_) => self.wording.passed_with_requests,
                    None => self.wording.passed,
                };
                let values = [
                    ("fault", self.wording.fault(record.fault.kind).to_owned()),
                    ("requests", grouped(requests.unwrap_or(0))),
                    ("store", record.store.clone()),
                    ("gap", seconds(gap)),
                ];
                return fill(template, &values);
            }
            DrillVerdict::Failed if broken => self.wording.failed,
            DrillVerdict::Failed => self.wording.failed_before_fault,
            DrillVerdict::Stopped => self.wording.stopped,
            DrillVerdict::Unclear => self.wording.unclear,
            DrillVerdict::Skipped => self.wording.skipped,
        };
        if why.is_empty() {
            format!("{begin}.")
        } else {
            format!("{begin}: {why}.")
        }
    }

    /// Returns the reasons after the first, which the headline does not include.
    pub(super) fn more_reasons(&self) -> &'a [String] {
        self.record().reasons.get(1..).unwrap_or_default()
    }

    /// Returns the line with the time, store, report number and drill name.
    pub(super) fn occasion(&self) -> String {
        let record = self.record();
        let at = record.broken_at.as_ref().unwrap_or(&record.ended_at);
        format!(
            "{} · {}/{} · report {} of drill {}",
            moment(at),
            record.namespace,
            record.store,
            record.number,
            record.drill
        )
    }

    /// Returns the date of the baseline run.
    pub(super) fn last_time(&self) -> Option<String> {
        let before = &self.before?.record;
        let at = before.broken_at.as_ref().unwrap_or(&before.ended_at);
        Some(day(at))
    }

    /// Returns each objective with its result. The list is empty if no fault was injected.
    pub(super) fn expectations(&self) -> Vec<Expectation> {
        let record = self.record();
        if record.broken.is_none() {
            return Vec::new();
        }
        let wording = self.wording;
        let row = |expected: String, of: &dyn Fn(&DrillRecord) -> Option<(String, bool)>| {
            let (now, before) = (of(record), self.before.and_then(|b| of(&b.record)));
            Expectation {
                expected,
                held: now.as_ref().map(|(_, held)| *held),
                measured: now.map_or_else(|| "not measured".to_owned(), |(said, _)| said),
                before: before.map(|(said, _)| said).unwrap_or_default(),
            }
        };
        let takes_over = record.expected.clone();
        let takes_over = takes_over.unwrap_or_else(|| wording.new_primary.to_owned());
        let within = seconds(i64::from(record.expect.writes_again_seconds) * 1000);
        let mut all = vec![
            row(takes_over, &successor),
            row(fill(wording.rto, &[("limit", within)]), &gap),
            row(wording.rpo.to_owned(), &lost),
            row(wording.no_duplicates.to_owned(), &doubled),
            row(wording.instances_ready.to_owned(), &copies),
        ];
        if record.requests.is_some() {
            let minutes = record.expect.requests_done_minutes.to_string();
            let all_erased = fill(wording.subjects_erased, &[("minutes", minutes)]);
            all.extend([
                row(wording.requests_intact.to_owned(), &requests),
                row(all_erased, &|run: &DrillRecord| erased(run, wording)),
            ]);
        }
        all
    }

    /// Returns the failover timeline, starting with the fault.
    pub(super) fn milestones(&self) -> Vec<Milestone> {
        let record = self.record();
        let Some(begin) = &record.broken_at else {
            return Vec::new();
        };
        let mut all = vec![Milestone {
            after: SignedDuration::ZERO,
            what: self.wording.fault(record.fault.kind).to_owned(),
        }];
        if let Some(failover) = &record.failover {
            let steps = [
                (&failover.detected_at, self.wording.detected),
                (&failover.fenced_at, self.wording.fenced),
                (&failover.elected_at, self.wording.elected),
                (&failover.promoted_at, self.wording.promoted),
                (&failover.routed_at, self.wording.routed),
            ];
            let names = [
                ("primary", failover.primary.clone()),
                ("store", record.store.clone()),
            ];
            all.extend(steps.into_iter().filter_map(|(at, template)| {
                let after = at.as_ref()?.0.duration_since(begin.0);
                let what = fill(template, &names);
                Some(Milestone { after, what })
            }));
        }
        all.sort_by_key(|m| m.after);
        all
    }

    /// Returns the run's settings and statistics as label and value pairs.
    pub(super) fn settings(&self) -> Vec<(&'static str, String)> {
        let record = self.record();
        let wording = self.wording;
        let rate = grouped(record.load.commits_per_second.into());
        let fault = record.fault.kind;
        let mut all = vec![
            ("Fault", format!("{fault:?}: {}", wording.fault(fault))),
            ("Load", fill(wording.load_value, &[("rate", rate)])),
        ];
        all.extend(record.spike.as_ref().map(|spike| {
            let values = [
                ("count", grouped(spike.requests.into())),
                ("seconds", spike.within_seconds.to_string()),
                ("workflow", record.workflow.clone().unwrap_or_default()),
            ];
            ("Requests", fill(wording.requests_value, &values))
        }));
        all.extend([
            (wording.due_label, moment(&record.due_at)),
            (wording.ended_label, moment(&record.ended_at)),
            (
                "Store",
                format!("{}, uid {}", record.store, record.store_uid),
            ),
        ]);
        all.extend(
            record
                .broken
                .clone()
                .map(|broken| (wording.former_primary_label, broken)),
        );
        if let Some(measured) = &record.measured {
            let values = [
                ("acknowledged", grouped(measured.acknowledged)),
                ("unanswered", grouped(measured.unanswered)),
                ("late", grouped(measured.late)),
                ("median", seconds_of_micros(measured.median_micros)),
            ];
            all.push(("Commits", fill(wording.commits_value, &values)));
            all.push((wording.median_label, fill(wording.median_value, &values)));
        }
        all.extend(record.run.clone().map(|run| ("Run", run)));
        all.push(("Operator", format!("domicile {}", record.version)));
        all
    }
}

// The `evaluate_*` functions return the text of a result and whether the objective was met, or
// `None` if it was not measured.
fn successor(record: &DrillRecord) -> Option<(String, bool)> {
    let followed = record.failover.as_ref().map(|f| f.primary.clone());
    let primary = followed.or(record.measured.as_ref()?.primary.clone())?;
    let other = record.broken.as_ref() != Some(&primary);
    Some((primary, other))
}

fn gap(record: &DrillRecord) -> Option<(String, bool)> {
    let gap = record.measured.as_ref()?.gap_millis;
    let most = i64::from(record.expect.writes_again_seconds) * 1000;
    Some((format!("after {}", seconds(gap)), gap <= most))
}

/// Returns the measurements only if the acknowledged commits were checked against the database.
/// `primary` is set only in that case.
fn compared(record: &DrillRecord) -> Option<&DrillMeasured> {
    record.measured.as_ref().filter(|m| m.primary.is_some())
}

fn lost(record: &DrillRecord) -> Option<(String, bool)> {
    let measured = compared(record)?;
    let (lost, all) = (grouped(measured.lost), grouped(measured.acknowledged));
    Some((format!("{lost} of {all}"), measured.lost == 0))
}

fn doubled(record: &DrillRecord) -> Option<(String, bool)> {
    let doubled = compared(record)?.doubled;
    Some((grouped(doubled), doubled == 0))
}

fn requests(record: &DrillRecord) -> Option<(String, bool)> {
    let requests = record.requests.as_ref()?;
    let wrong = requests.lost + requests.doubled;
    let (wrong, all) = (grouped(wrong), grouped(requests.accepted));
    let held = requests.lost + requests.doubled == 0;
    Some((format!("{wrong} of {all}"), held))
}

fn erased(record: &DrillRecord, wording: &Wording) -> Option<(String, bool)> {
    let requests = record.requests.as_ref()?;
    let Some(done) = requests.done_seconds else {
        return Some((
            fill(wording.requests_open, &[("count", grouped(requests.open))]),
            false,
        ));
    };
    let within = i64::from(record.expect.requests_done_minutes) * 60;
    Some((seconds(done * 1000), done <= within && requests.left == 0))
}

fn copies(record: &DrillRecord) -> Option<(String, bool)> {
    let (all, ready) = (
        record.copies.len(),
        record.copies.iter().filter(|c| c.ready).count(),
    );
    (all > 0).then(|| (format!("{ready} of {all}"), ready == all))
}

/// Formats milliseconds as seconds, with fewer decimals for larger values: 0.34 s, 3.4 s, 34 s.
pub(super) fn seconds(millis: i64) -> String {
    let (whole, rest) = (millis / 1000, millis % 1000);
    match millis {
        ..1000 => format!("0.{:02} s", (rest.max(0) / 10)),
        1000..10_000 => format!("{whole}.{} s", rest / 100),
        _ => format!("{} s", grouped(whole)),
    }
}

fn seconds_of_micros(micros: i64) -> String {
    format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
}

/// Formats a number with thousands separators: 129,400.
pub(super) fn grouped(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut out = String::from(if number < 0 { "-" } else { "" });
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

pub(super) fn moment(at: &MicroTime) -> String {
    at.0.strftime("%-d %b %Y, %H:%M UTC").to_string()
}

pub(super) fn day(at: &MicroTime) -> String {
    at.0.strftime("%-d %b %Y").to_string()
}
