//! Evaluates the erasure requests that a failover drill (a chaos test of one PostgreSQL cluster)
//! submits for synthetic data subjects, to show that no request is lost during the fault.
//!
//! `Progress` is the latest report of the drill client, the pod that generates the load.

use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, FailoverDrillSpec};
use jiff::{SignedDuration, Timestamp};

/// Returns whether the run can stop waiting for erasure requests: the drill submits none, all are
/// closed, or `spec.expect.requestsDoneMinutes` have passed since `since`.
pub(super) fn is_finished(
    drill: &FailoverDrillSpec,
    progress: &Progress,
    since: Timestamp,
    now: Timestamp,
) -> bool {
    let minutes = drill.expect.requests_done_minutes.into();
    let all_done = |c: &Progress| {
        c.requests
            .as_ref()
            .is_some_and(|r| r.done_seconds.is_some())
    };
    drill.workflow_ref.is_none()
        || all_done(progress)
        || now.duration_since(since) >= SignedDuration::from_mins(minutes)
}

/// Returns a message each for lost requests, duplicated requests and data subjects that were not
/// erased. Empty until the client has finished its final check.
pub(super) fn integrity_failures(progress: &Progress) -> Vec<String> {
    let checked = progress.phase == ClientPhase::Done;
    let Some(requests) = progress.requests.as_ref().filter(|_| checked) else {
        return Vec::new();
    };
    let accepted = requests.accepted;
    let counts = [
        (
            requests.lost,
            format!("of {accepted} accepted requests were lost"),
        ),
        (
            requests.doubled,
            format!("of {accepted} accepted requests were duplicated"),
        ),
        (
            requests.left,
            "synthetic data subjects were not erased, although their requests were closed"
                .to_owned(),
        ),
    ];
    let nonzero = counts.into_iter().filter(|(count, _)| *count > 0);
    nonzero
        .map(|(count, description)| format!("{count} {description}"))
        .collect()
}

/// Reports requests that were not completed in time. Applies only to a completed run, because an
/// aborted run does not wait for them.
pub(super) fn timeout_failure(expect: &DrillExpectation, progress: &Progress) -> Option<String> {
    let requests = progress.requests.as_ref()?;
    let minutes = expect.requests_done_minutes;
    let done = requests.done_seconds;
    if done.is_some_and(|seconds| seconds <= i64::from(minutes) * 60) {
        return None;
    }
    let accepted = requests.accepted;
    let open = requests.open;
    Some(format!(
        "not all synthetic data subjects were erased within {minutes} minutes: {open} of {accepted} accepted requests are still open"
    ))
}

/// Returns the erasure measurements as a suffix for the success message.
pub(super) fn success_suffix(progress: &Progress) -> Option<String> {
    let requests = progress.requests.as_ref()?;
    let seconds = requests.done_seconds?;
    let accepted = requests.accepted;
    Some(format!(
        "; all {accepted} synthetic data subjects were erased within {seconds} s"
    ))
}
