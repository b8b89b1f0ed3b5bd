//! Derives what a drill report shows: headline, objectives, failover timeline and run details. The
//! text and HTML renderers both use this model. A failover drill is a chaos test of one PostgreSQL
//! cluster.
//!
//! Everything is derived from the record of the run that the operator signed. An objective that the
//! drill did not check is reported as not measured, never as met.
//!
//! The record's field names mean:
//!
//! - `broken`: the primary into which the fault was injected
//! - `gap_millis`: the write downtime
//! - `doubled`: the number of duplicates
//! - `copies`: the instances
//! - `spike`: the burst of synthetic erasure requests
//! - `left`: the number of data subjects that were not erased

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::{DrillMeasured, DrillVerdict};
use domicile_rules::drill::reports::VerifiedReport;

use super::wording::{Wording, fill};

/// A verified report, with the earlier run that it is compared to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportModel<'a> {
    pub(super) report: &'a VerifiedReport,
    /// The latest earlier report with the same settings.
    pub(super) baseline: Option<&'a VerifiedReport>,
    /// The texts of the report layout (version) that is rendered.
    pub(super) wording: &'static Wording,
}

/// One objective of the drill, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Objective {
    pub(super) expected: String,
    pub(super) measured: String,
    /// The result of the baseline run, or empty if there is none.
    pub(super) previous: String,
    /// Whether the objective was met, or `None` if it was not measured.
    pub(super) met: Option<bool>,
}

/// An event in the failover timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Milestone {
    /// Time since the fault was injected.
    pub(super) offset: SignedDuration,
    pub(super) description: String,
}

/// Returns the suffix of `reports` that is needed to render the last one. It starts at the latest
/// comparable earlier report, if there is one.
pub(super) fn comparison_window(reports: &[VerifiedReport]) -> &[VerifiedReport] {
    let Some((last, earlier)) = reports.split_last() else {
        return reports;
    };
    // Do not go back past a key rotation, so that a single key verifies the exported file.
    let same_key = earlier.iter().rev().take_while(|b| b.key_id == last.key_id);
    let distance = same_key
        .enumerate()
        .find(|(_, earlier)| is_comparable(&earlier.record, &last.record));
    let start = distance.map_or(earlier.len(), |(distance, _)| earlier.len() - 1 - distance);
    reports.get(start..).unwrap_or_default()
}

/// Returns whether `earlier` has measurements that can be compared with `current`, which requires
/// identical settings.
fn is_comparable(earlier: &DrillRecord, current: &DrillRecord) -> bool {
    let settings = |r: &DrillRecord| {
        let (fault, load, expect) = (r.fault.clone(), r.load.clone(), r.expect.clone());
        (r.store_uid.clone(), fault, load, r.spike.clone(), expect)
    };
    earlier.broken.is_some() && earlier.measured.is_some() && settings(earlier) == settings(current)
}

impl<'a> ReportModel<'a> {
    /// Creates the model for the last of `reports`, a slice as returned by [`comparison_window`].
    pub(super) fn from_reports(
        reports: &'a [VerifiedReport],
        wording: &'static Wording,
    ) -> Option<Self> {
        let (report, earlier) = reports.split_last()?;
        let earlier = earlier.first();
        Some(Self {
            report,
            baseline: earlier.filter(|b| is_comparable(&b.record, &report.record)),
            wording,
        })
    }

    fn record(&self) -> &'a DrillRecord {
        &self.report.record
    }

    /// Returns the verdict as a sentence.
    pub(super) fn headline(&self) -> String {
        let record = self.record();
        let reason = record
            .reasons
            .first()
            .map_or("", |r| r.trim_end_matches('.'));
        let fault_injected = record.broken.is_some();
        let prefix = match record.verdict {
            DrillVerdict::Passed => {
                let gap = record.measured.as_ref().map_or(0, |m| m.gap_millis);
                let requests = record.requests.as_ref().map(|r| r.accepted);
                let template = match requests {
                    Some(_) => self.wording.passed_with_requests,
                    None => self.wording.passed,
                };
                let values = [
                    (
                        "fault",
                        self.wording.describe_fault(record.fault.kind).to_owned(),
                    ),
                    ("requests", format_thousands(requests.unwrap_or(0))),
                    ("store", record.store.clone()),
                    ("gap", format_millis(gap)),
                ];
                return fill(template, &values);
            }
            DrillVerdict::Failed if fault_injected => self.wording.failed,
            DrillVerdict::Failed => self.wording.failed_before_fault,
            DrillVerdict::Stopped => self.wording.stopped,
            DrillVerdict::Unclear => self.wording.unclear,
            DrillVerdict::Skipped => self.wording.skipped,
        };
        if reason.is_empty() {
            format!("{prefix}.")
        } else {
            format!("{prefix}: {reason}.")
        }
    }

    /// Returns the reasons after the first, which the headline does not include.
    pub(super) fn additional_reasons(&self) -> &'a [String] {
        self.record().reasons.get(1..).unwrap_or_default()
    }

    /// Returns the line with the time, store, report number and drill name.
    pub(super) fn subtitle(&self) -> String {
        let record = self.record();
        let at = record.broken_at.as_ref().unwrap_or(&record.ended_at);
        format!(
            "{} · {}/{} · report {} of drill {}",
            format_time(at),
            record.namespace,
            record.store,
            record.number,
            record.drill
        )
    }

    /// Returns the date of the baseline run.
    pub(super) fn baseline_date(&self) -> Option<String> {
        let baseline = &self.baseline?.record;
        let at = baseline.broken_at.as_ref().unwrap_or(&baseline.ended_at);
        Some(format_date(at))
    }

    /// Returns each objective with its result. The list is empty if no fault was injected.
    pub(super) fn objectives(&self) -> Vec<Objective> {
        let record = self.record();
        if record.broken.is_none() {
            return Vec::new();
        }
        let wording = self.wording;
        let row = |expected: String, evaluate: &dyn Fn(&DrillRecord) -> Option<(String, bool)>| {
            let (current, previous) = (
                evaluate(record),
                self.baseline.and_then(|b| evaluate(&b.record)),
            );
            Objective {
                expected,
                met: current.as_ref().map(|(_, met)| *met),
                measured: current.map_or_else(|| "not measured".to_owned(), |(text, _)| text),
                previous: previous.map(|(text, _)| text).unwrap_or_default(),
            }
        };
        let expected_primary = record.expected.clone();
        let expected_primary = expected_primary.unwrap_or_else(|| wording.new_primary.to_owned());
        let rto = format_millis(i64::from(record.expect.writes_again_seconds) * 1000);
        let mut objectives = vec![
            row(expected_primary, &evaluate_new_primary),
            row(fill(wording.rto, &[("limit", rto)]), &evaluate_rto),
            row(wording.rpo.to_owned(), &evaluate_rpo),
            row(wording.no_duplicates.to_owned(), &evaluate_duplicates),
            row(wording.instances_ready.to_owned(), &evaluate_instances),
        ];
        if record.requests.is_some() {
            let minutes = record.expect.requests_done_minutes.to_string();
            let all_erased = fill(wording.subjects_erased, &[("minutes", minutes)]);
            objectives.extend([
                row(wording.requests_intact.to_owned(), &evaluate_requests),
                row(all_erased, &|run: &DrillRecord| {
                    evaluate_erasures(run, wording)
                }),
            ]);
        }
        objectives
    }

    /// Returns the failover timeline, starting with the fault.
    pub(super) fn milestones(&self) -> Vec<Milestone> {
        let record = self.record();
        let Some(fault_time) = &record.broken_at else {
            return Vec::new();
        };
        let mut milestones = vec![Milestone {
            offset: SignedDuration::ZERO,
            description: self.wording.describe_fault(record.fault.kind).to_owned(),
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
            milestones.extend(steps.into_iter().filter_map(|(at, template)| {
                let offset = at.as_ref()?.0.duration_since(fault_time.0);
                let description = fill(template, &names);
                Some(Milestone {
                    offset,
                    description,
                })
            }));
        }
        milestones.sort_by_key(|m| m.offset);
        milestones
    }

    /// Returns the run's settings and statistics as label and value pairs.
    pub(super) fn run_details(&self) -> Vec<(&'static str, String)> {
        let record = self.record();
        let wording = self.wording;
        let rate = format_thousands(record.load.commits_per_second.into());
        let fault = record.fault.kind;
        let mut details = vec![
            (
                "Fault",
                format!("{fault:?}: {}", wording.describe_fault(fault)),
            ),
            ("Load", fill(wording.load_value, &[("rate", rate)])),
        ];
        details.extend(record.spike.as_ref().map(|spike| {
            let values = [
                ("count", format_thousands(spike.requests.into())),
                ("seconds", spike.within_seconds.to_string()),
                ("workflow", record.workflow.clone().unwrap_or_default()),
            ];
            ("Requests", fill(wording.requests_value, &values))
        }));
        details.extend([
            (wording.due_label, format_time(&record.due_at)),
            (wording.ended_label, format_time(&record.ended_at)),
            (
                "Store",
                format!("{}, uid {}", record.store, record.store_uid),
            ),
        ]);
        details.extend(
            record
                .broken
                .clone()
                .map(|former_primary| (wording.former_primary_label, former_primary)),
        );
        if let Some(measured) = &record.measured {
            let values = [
                ("acknowledged", format_thousands(measured.acknowledged)),
                ("unanswered", format_thousands(measured.unanswered)),
                ("late", format_thousands(measured.late)),
                ("median", format_micros(measured.median_micros)),
            ];
            details.push(("Commits", fill(wording.commits_value, &values)));
            details.push((wording.median_label, fill(wording.median_value, &values)));
        }
        details.extend(record.run.clone().map(|run| ("Run", run)));
        let coordinator = record.coordinator.clone();
        details.extend(coordinator.map(|cluster| ("Measured in cluster", cluster)));
        details.push(("Operator", format!("domicile {}", record.version)));
        details
    }
}

// The `evaluate_*` functions return the text of a result and whether the objective was met, or
// `None` if it was not measured.
fn evaluate_new_primary(record: &DrillRecord) -> Option<(String, bool)> {
    let promoted = record.failover.as_ref().map(|f| f.primary.clone());
    let primary = promoted.or(record.measured.as_ref()?.primary.clone())?;
    let changed = record.broken.as_ref() != Some(&primary);
    Some((primary, changed))
}

fn evaluate_rto(record: &DrillRecord) -> Option<(String, bool)> {
    let gap = record.measured.as_ref()?.gap_millis;
    let rto_millis = i64::from(record.expect.writes_again_seconds) * 1000;
    Some((format!("after {}", format_millis(gap)), gap <= rto_millis))
}

/// Returns the measurements only if the acknowledged commits were checked against the database. The
/// measurements' `primary` field is set only after that check.
fn verified_measurements(record: &DrillRecord) -> Option<&DrillMeasured> {
    record.measured.as_ref().filter(|m| m.primary.is_some())
}

fn evaluate_rpo(record: &DrillRecord) -> Option<(String, bool)> {
    let measured = verified_measurements(record)?;
    let (lost, total) = (
        format_thousands(measured.lost),
        format_thousands(measured.acknowledged),
    );
    Some((format!("{lost} of {total}"), measured.lost == 0))
}

fn evaluate_duplicates(record: &DrillRecord) -> Option<(String, bool)> {
    let duplicates = verified_measurements(record)?.doubled;
    Some((format_thousands(duplicates), duplicates == 0))
}

fn evaluate_requests(record: &DrillRecord) -> Option<(String, bool)> {
    let requests = record.requests.as_ref()?;
    let lost_or_duplicated = requests.lost + requests.doubled;
    let (lost_or_duplicated, total) = (
        format_thousands(lost_or_duplicated),
        format_thousands(requests.accepted),
    );
    let met = requests.lost + requests.doubled == 0;
    Some((format!("{lost_or_duplicated} of {total}"), met))
}

fn evaluate_erasures(record: &DrillRecord, wording: &Wording) -> Option<(String, bool)> {
    let requests = record.requests.as_ref()?;
    let Some(done_seconds) = requests.done_seconds else {
        return Some((
            fill(
                wording.requests_open,
                &[("count", format_thousands(requests.open))],
            ),
            false,
        ));
    };
    let limit_seconds = i64::from(record.expect.requests_done_minutes) * 60;
    Some((
        format_millis(done_seconds * 1000),
        done_seconds <= limit_seconds && requests.left == 0,
    ))
}

fn evaluate_instances(record: &DrillRecord) -> Option<(String, bool)> {
    let (total, ready) = (
        record.copies.len(),
        record.copies.iter().filter(|c| c.ready).count(),
    );
    (total > 0).then(|| (format!("{ready} of {total}"), ready == total))
}

/// Formats milliseconds as seconds, with fewer decimals for larger values: 0.34 s, 3.4 s, 34 s.
pub(super) fn format_millis(millis: i64) -> String {
    let (whole, rest) = (millis / 1000, millis % 1000);
    match millis {
        ..1000 => format!("0.{:02} s", (rest.max(0) / 10)),
        1000..10_000 => format!("{whole}.{} s", rest / 100),
        _ => format!("{} s", format_thousands(whole)),
    }
}

fn format_micros(micros: i64) -> String {
    format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
}

/// Formats a number with thousands separators: 129,400.
pub(super) fn format_thousands(number: i64) -> String {
    let digits = number.unsigned_abs().to_string();
    let mut out = String::from(if number < 0 { "-" } else { "" });
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

pub(super) fn format_time(at: &MicroTime) -> String {
    at.0.strftime("%-d %b %Y, %H:%M UTC").to_string()
}

pub(super) fn format_date(at: &MicroTime) -> String {
    at.0.strftime("%-d %b %Y").to_string()
}
