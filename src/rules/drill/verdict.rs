//! Computes the verdict of one run of a failover drill: `Passed`, `Failed`, `Stopped`, `Unclear` or
//! `Skipped`. A drill is a chaos test of a store: one replicated PostgreSQL cluster.
//!
//! The measurements come from the client, the pod that commits during the drill and then checks for
//! lost commits. A run never passes without a complete and reliable measurement.

use domicile_api::PrivacyDataStore;
use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, DrillMeasured, DrillVerdict};

use super::erasure_load;
use super::store_status::{message_suffix, residency_violation, unready_instances};

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunEnd {
    Completed,
    /// The preconditions were never met. Holds the last result of [`super::start_blockers`].
    NeverStarted(Vec<String>),
    /// The store did not survive the fault ([`super::abort_reason`]). Also used if the fault was
    /// not injected because [`super::forecast()`] predicted that result.
    NotSurvived(String),
    /// Writes did not resume before the timeout.
    WriteOutage,
    /// A user ended the run. Holds a description of how.
    Canceled(String),
    /// The run was stopped to limit its impact. Holds a description of the limit.
    SafetyLimit(String),
    /// The client could not measure. Holds the cause.
    MeasurementFailed(String),
}

/// The inputs of the verdict, collected after cleanup.
#[derive(Clone, Copy, Debug)]
pub struct DrillOutcome<'a> {
    pub end: &'a RunEnd,
    /// The expectations from the drill's spec.
    pub expect: &'a DrillExpectation,
    /// The primary that the fault was injected into. `None` if no fault was injected.
    pub faulted_primary: Option<&'a str>,
    /// The store at the end of the run, before cleanup.
    pub store: &'a PrivacyDataStore,
    /// The client's last response, if any.
    pub progress: Option<&'a Progress>,
    /// The resources that cleanup could not delete, such as "pod drill-3f9a1c2e".
    pub leftover_resources: &'a [String],
}

/// Returns the verdict and its reasons, most severe first. For a passed run, the only reason
/// summarizes the measurements.
#[must_use]
pub fn verdict(outcome: &DrillOutcome<'_>) -> (DrillVerdict, Vec<String>) {
    let mut reasons = failures(outcome);
    let caveats = measurement_caveats(outcome);
    let verdict = match outcome.end {
        _ if !reasons.is_empty() => DrillVerdict::Failed,
        RunEnd::Completed if caveats.is_empty() => DrillVerdict::Passed,
        RunEnd::NeverStarted(_) => DrillVerdict::Skipped,
        RunEnd::Canceled(_) | RunEnd::SafetyLimit(_) => DrillVerdict::Stopped,
        RunEnd::Completed
        | RunEnd::MeasurementFailed(_)
        | RunEnd::NotSurvived(_)
        | RunEnd::WriteOutage => DrillVerdict::Unclear,
    };
    match outcome.end {
        RunEnd::NeverStarted(blockers) => reasons.extend(blockers.iter().cloned()),
        RunEnd::Canceled(reason)
        | RunEnd::SafetyLimit(reason)
        | RunEnd::MeasurementFailed(reason) => {
            // A residency violation may already be among the failures.
            if !reasons.contains(reason) {
                reasons.push(reason.clone());
            }
        }
        RunEnd::Completed | RunEnd::NotSurvived(_) | RunEnd::WriteOutage => {}
    }
    reasons.extend(caveats);
    if verdict == DrillVerdict::Passed {
        reasons.push(success_message(outcome));
    }
    (verdict, reasons)
}

/// Returns the confirmed failures.
fn failures(outcome: &DrillOutcome<'_>) -> Vec<String> {
    let mut failures: Vec<String> = outcome.progress.map(commit_failures).unwrap_or_default();
    failures.extend(
        outcome
            .progress
            .map(erasure_load::integrity_failures)
            .unwrap_or_default(),
    );
    if outcome.faulted_primary.is_some() {
        failures.extend(residency_violation(outcome.store));
        failures.extend(rto_failure(outcome));
    }
    match outcome.end {
        RunEnd::Completed => {
            failures.extend(recovery_failure(outcome.store));
            failures.extend(
                outcome
                    .progress
                    .and_then(|c| erasure_load::timeout_failure(outcome.expect, c)),
            );
        }
        RunEnd::NotSurvived(reason) => failures.push(reason.clone()),
        _ => {}
    }
    if !outcome.leftover_resources.is_empty() {
        let resources = outcome.leftover_resources.join(", ");
        failures.push(format!("failed to clean up after the drill: {resources}"));
    }
    failures
}

/// Reports lost or duplicated commits, once the client has finished its check.
fn commit_failures(progress: &Progress) -> Vec<String> {
    let DrillMeasured {
        lost,
        doubled,
        acknowledged,
        ..
    } = progress.measured;
    let mut failures = Vec::new();
    if progress.phase == ClientPhase::Done && lost > 0 {
        failures.push(format!(
            "{lost} of {acknowledged} acknowledged commits were lost"
        ));
    }
    if progress.phase == ClientPhase::Done && doubled > 0 {
        failures.push(format!(
            "{doubled} of {acknowledged} acknowledged commits were duplicated"
        ));
    }
    failures
}

/// Reports a write outage that ended the run or exceeded the recovery time objective (RTO). The
/// comparison with the RTO is skipped if the client was lagging, because its timing is unreliable.
fn rto_failure(outcome: &DrillOutcome<'_>) -> Option<String> {
    let expected = outcome.expect.writes_again_seconds;
    let progress = outcome.progress?;
    let ended_by_outage = *outcome.end == RunEnd::WriteOutage;
    // While the client is still committing, the current gap may be the longest.
    let committing = progress.phase <= ClientPhase::Steady;
    let current_gap = progress.silent_millis.filter(|_| committing).unwrap_or(0);
    let gap = progress.measured.gap_millis.max(current_gap);
    let slow = gap > i64::from(expected) * 1000 && !is_client_lagging(progress);
    (ended_by_outage || slow).then(|| {
        let gap = format_seconds(gap);
        format!("no commit was acknowledged for {gap} s; the RTO (spec.expect.writesAgainSeconds) is {expected} s")
    })
}

/// Reports the first instance that is still not ready at the end of the run.
fn recovery_failure(store: &PrivacyDataStore) -> Option<String> {
    let unready = unready_instances(store);
    let first = unready.first()?;
    Some(format!(
        "instance {} has not recovered{}",
        first.name,
        message_suffix(first)
    ))
}

/// Returns the reasons why the measurement is unreliable. Empty for a run that ended before the
/// fault was injected.
fn measurement_caveats(outcome: &DrillOutcome<'_>) -> Vec<String> {
    if outcome.faulted_primary.is_none() && *outcome.end != RunEnd::Completed {
        return Vec::new();
    }
    let mut caveats = Vec::new();
    let progress = outcome.progress;
    if progress.is_none_or(|c| c.phase != ClientPhase::Done) {
        caveats.push("the check for lost commits did not complete".to_owned());
    }
    if let Some(progress) = progress.filter(|c| is_client_lagging(c)) {
        caveats.push(format!(
            "the drill client started {} commits late, so its timings are unreliable: free up CPU on its node, or lower \
             spec.load.commitsPerSecond",
            progress.measured.late
        ));
    }
    caveats
}

/// Returns whether the client started more than 1% of its commits late.
fn is_client_lagging(progress: &Progress) -> bool {
    let measured = &progress.measured;
    let started = measured.acknowledged.saturating_add(measured.unanswered);
    measured.late.saturating_mul(100) > started
}

/// Summarizes the measurements of a passed run.
fn success_message(outcome: &DrillOutcome<'_>) -> String {
    let measured = outcome.progress.map(|c| c.measured.clone());
    let measured = measured.unwrap_or_default();
    let gap = format_seconds(measured.gap_millis);
    let primary = measured.primary.as_deref().unwrap_or("another instance");
    let requests = outcome
        .progress
        .and_then(erasure_load::success_suffix)
        .unwrap_or_default();
    format!(
        "{primary} became primary, writes were interrupted for at most {gap} s, and none of the {} acknowledged commits was lost{requests}",
        measured.acknowledged
    )
}

/// Formats milliseconds as seconds, without trailing zeros.
fn format_seconds(millis: i64) -> String {
    let text = format!("{}.{:03}", millis / 1000, millis % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
