//! Computes the verdict of a drill run. A run never passes without a complete and reliable
//! measurement.

use domicile_api::PrivacyDataStore;
use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, DrillMeasured, DrillVerdict};

use super::copies::{absent, outside, says};
use super::spike;

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunEnd {
    Whole,
    /// The preconditions were never met. Holds the last result of [`super::start_blockers`].
    NoGoodMoment(Vec<String>),
    /// The store did not survive the fault ([`super::abort_reason`]), or would not have, so that no
    /// fault was injected ([`super::forecast()`]).
    NotSurvived(String),
    /// Writes did not resume before the timeout.
    NoWrites,
    /// A user ended the run. Holds a description of how.
    ByPerson(String),
    /// The run was stopped to limit its impact. Holds a description of the limit.
    LimitCrossed(String),
    /// The client could not measure. Holds the cause.
    NotMeasured(String),
}

/// The inputs of the verdict, collected after cleanup.
#[derive(Clone, Copy, Debug)]
pub struct DrillOutcome<'a> {
    pub end: &'a RunEnd,
    /// The expectations from the drill's spec.
    pub expect: &'a DrillExpectation,
    /// The primary that the fault was injected into. `None` if no fault was injected.
    pub broken: Option<&'a str>,
    /// The store at the end of the run, before cleanup.
    pub store: &'a PrivacyDataStore,
    /// The client's last response, if any.
    pub client: Option<&'a Progress>,
    /// The resources that cleanup could not delete, such as "pod drill-3f9a1c2e".
    pub left_behind: &'a [String],
}

/// Returns the verdict and its reasons, most severe first. For a passed run, the only reason
/// summarizes the measurements.
#[must_use]
pub fn verdict(outcome: &DrillOutcome<'_>) -> (DrillVerdict, Vec<String>) {
    let mut reasons = failures(outcome);
    let doubts = doubts(outcome);
    let verdict = match outcome.end {
        _ if !reasons.is_empty() => DrillVerdict::Failed,
        RunEnd::Whole if doubts.is_empty() => DrillVerdict::Passed,
        RunEnd::NoGoodMoment(_) => DrillVerdict::Skipped,
        RunEnd::ByPerson(_) | RunEnd::LimitCrossed(_) => DrillVerdict::Stopped,
        RunEnd::Whole | RunEnd::NotMeasured(_) | RunEnd::NotSurvived(_) | RunEnd::NoWrites => {
            DrillVerdict::Unclear
        }
    };
    match outcome.end {
        RunEnd::NoGoodMoment(missing) => reasons.extend(missing.iter().cloned()),
        RunEnd::ByPerson(why) | RunEnd::LimitCrossed(why) | RunEnd::NotMeasured(why) => {
            // A residency violation may already be among the failures.
            if !reasons.contains(why) {
                reasons.push(why.clone());
            }
        }
        RunEnd::Whole | RunEnd::NotSurvived(_) | RunEnd::NoWrites => {}
    }
    reasons.extend(doubts);
    if verdict == DrillVerdict::Passed {
        reasons.push(success(outcome));
    }
    (verdict, reasons)
}

/// Returns the confirmed failures.
fn failures(outcome: &DrillOutcome<'_>) -> Vec<String> {
    let mut all: Vec<String> = outcome.client.map(miscounted).unwrap_or_default();
    all.extend(outcome.client.map(spike::miscounted).unwrap_or_default());
    if outcome.broken.is_some() {
        all.extend(outside(outcome.store));
        all.extend(too_slow(outcome));
    }
    match outcome.end {
        RunEnd::Whole => {
            all.extend(not_back(outcome.store));
            all.extend(
                outcome
                    .client
                    .and_then(|c| spike::too_late(outcome.expect, c)),
            );
        }
        RunEnd::NotSurvived(why) => all.push(why.clone()),
        _ => {}
    }
    if !outcome.left_behind.is_empty() {
        let what = outcome.left_behind.join(", ");
        all.push(format!("failed to clean up after the drill: {what}"));
    }
    all
}

/// Reports lost or duplicated commits, once the client has finished its check.
fn miscounted(client: &Progress) -> Vec<String> {
    let DrillMeasured {
        lost,
        doubled,
        acknowledged,
        ..
    } = client.measured;
    let mut all = Vec::new();
    if client.phase == ClientPhase::Done && lost > 0 {
        all.push(format!(
            "{lost} of {acknowledged} acknowledged commits were lost"
        ));
    }
    if client.phase == ClientPhase::Done && doubled > 0 {
        all.push(format!(
            "{doubled} of {acknowledged} acknowledged commits were duplicated"
        ));
    }
    all
}

/// Reports a write outage longer than the RTO. A lagging client's timing is ignored, unless the
/// outage itself ended the run.
fn too_slow(outcome: &DrillOutcome<'_>) -> Option<String> {
    let expected = outcome.expect.writes_again_seconds;
    let client = outcome.client?;
    let certain = *outcome.end == RunEnd::NoWrites;
    // While the client is still committing, the current gap may be the longest.
    let lasts = client.phase <= ClientPhase::Steady;
    let silent = client.silent_millis.filter(|_| lasts).unwrap_or(0);
    let gap = client.measured.gap_millis.max(silent);
    let slow = gap > i64::from(expected) * 1000 && !late(client);
    (certain || slow).then(|| {
        let gap = seconds(gap);
        format!("no commit was acknowledged for {gap} s; the RTO (spec.expect.writesAgainSeconds) is {expected} s")
    })
}

fn not_back(store: &PrivacyDataStore) -> Option<String> {
    let absent = absent(store);
    let first = absent.first()?;
    Some(format!(
        "instance {} has not recovered{}",
        first.name,
        says(first)
    ))
}

/// Returns the reasons why the measurement is unreliable. Empty for a run that ended before the
/// fault was injected.
fn doubts(outcome: &DrillOutcome<'_>) -> Vec<String> {
    if outcome.broken.is_none() && *outcome.end != RunEnd::Whole {
        return Vec::new();
    }
    let mut all = Vec::new();
    let client = outcome.client;
    if client.is_none_or(|c| c.phase != ClientPhase::Done) {
        all.push("the check for lost commits did not complete".to_owned());
    }
    if let Some(client) = client.filter(|c| late(c)) {
        all.push(format!(
            "the drill client started {} commits late, so its timings are unreliable: free up CPU on its node, or lower \
             spec.load.commitsPerSecond",
            client.measured.late
        ));
    }
    all
}

/// Returns whether the client started more than 1% of its commits late.
fn late(client: &Progress) -> bool {
    let measured = &client.measured;
    let begun = measured.acknowledged.saturating_add(measured.unanswered);
    measured.late.saturating_mul(100) > begun
}

/// Summarizes the measurements of a passed run.
fn success(outcome: &DrillOutcome<'_>) -> String {
    let measured = outcome.client.map(|c| c.measured.clone());
    let measured = measured.unwrap_or_default();
    let gap = seconds(measured.gap_millis);
    let primary = measured.primary.as_deref().unwrap_or("another instance");
    let requests = outcome.client.and_then(spike::success).unwrap_or_default();
    format!(
        "{primary} became primary, writes were interrupted for at most {gap} s, and none of the {} acknowledged commits was lost{requests}",
        measured.acknowledged
    )
}

/// Formats milliseconds as seconds, without trailing zeros.
fn seconds(millis: i64) -> String {
    let text = format!("{}.{:03}", millis / 1000, millis % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
