//! Completes one run of a failover drill, regardless of why the run ended, and publishes its
//! verdict, such as `Passed` or `Failed`. In the status and the report, `broken` is the primary
//! that received the fault, and `proved_at` the end of the last run that passed or failed.
//!
//! The order is fixed: read the measurements, clean up, save the report, write the final status,
//! and remove the finalizer. The next drill can start right after the cleanup. It need not wait for
//! the report, because each drill has its own chain of signed reports.

use std::time::Duration;

use domicile_api::conditions::event_reasons;
use domicile_api::drill_progress::{ClientPhase, Second};
use domicile_api::drill_record::{DrillRecord, InstanceLocation};
use domicile_api::failover_drill::{DrillMeasured, DrillPhase, DrillVerdict, RequestsMeasured};
use domicile_api::{FailoverDrill, PrivacyDataStore, labels};
use domicile_coordination::drill::RunRole;
use domicile_rules::drill::{DrillOutcome, RunEnd, next_due, verdict};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::{Api, Resource, ResourceExt};
use tokio::time::{Instant, sleep};

use super::cleanup::RunCleanup;
use super::client::fetch_time_series;
use super::next_action::start_window;
use super::reports;
use super::run::{DrillRun, RETRY_INTERVAL, RETRY_TIMEOUT};
use crate::common::context::{call_api, format_error};
use crate::common::owned_objects::{OwnedObjects, is_conflict, is_not_found};

const CLEANUP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the cleanup waits for a store without a primary. The next primary drops the drill's
/// database in any case.
const PRIMARY_WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// Retry interval for saving a report once it has been failing for a while. The fix may need an
/// administrator.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const MAX_FINALIZER_ATTEMPTS: usize = 5;
/// Maximum number of per-second samples in a report.
const MAX_REPORT_SAMPLES: usize = 600;
/// How many seconds before the fault a report's samples start.
const SECONDS_BEFORE_FAULT: i64 = 60;

/// A run that has been cleaned up but not yet reported.
pub struct EndedRun {
    run: DrillRun,
    record: DrillRecord,
}

/// Collects the measurements, cleans up and computes the verdict. Returns once the run's objects
/// are deleted.
pub async fn finish_run(mut run: DrillRun, end: RunEnd) -> EndedRun {
    let cause = match &end {
        RunEnd::Completed => "all steps completed".to_owned(),
        RunEnd::NeverStarted(missing) => format!("skipped: {}", missing.join("; ")),
        RunEnd::WriteOutage => "writes did not resume".to_owned(),
        RunEnd::Canceled(message)
        | RunEnd::SafetyLimit(message)
        | RunEnd::MeasurementFailed(message)
        | RunEnd::NotSurvived(message) => message.clone(),
    };
    tracing::info!(run = run.name, end = %cause, "ending drill run");
    let samples = match run.client_address {
        Some(address) if run.client_progress.is_some() => fetch_time_series(address).await,
        _ => Vec::new(),
    };
    // Snapshot the store before the cleanup changes it.
    let store = run.store.clone();
    let left_behind = clean_up_run(&mut run, &end).await;
    if let Some(mut record) = run.received_report.take() {
        // Reports are compared by the store's UID, which differs between clusters.
        record.store_uid = store.and_then(|store| store.uid()).unwrap_or_default();
        return EndedRun {
            run,
            record: *record,
        };
    }
    let (verdict, reasons) = match &store {
        Some(store) => verdict(&DrillOutcome {
            end: &end,
            expect: &run.drill().spec.expect,
            faulted_primary: run.injected_fault.as_ref().map(|(name, _)| name.as_str()),
            store,
            progress: run.client_progress.as_ref(),
            leftover_resources: &left_behind,
        }),
        None => verdict_without_store(end.clone()),
    };
    let record = build_record(&run, store.as_deref(), verdict, reasons, samples);
    run.leave_shared_run(&end, &record).await;
    EndedRun { run, record }
}

impl EndedRun {
    #[must_use]
    pub fn drill(&self) -> &FailoverDrill {
        self.run.drill()
    }

    /// Saves the report, writes the final status and removes the finalizer. Retries can take
    /// indefinitely long.
    pub async fn report(self) {
        let Self { mut run, record } = self;
        let save_error = save_report_with_retry(&mut run, &record).await;
        let mut message = record.reasons.join("; ");
        if let Some(error) = save_error {
            message = format!("{message}; no report was saved: {error}");
        }
        if write_final_status(&mut run, &record, message.clone()).await {
            let (owned, verdict) = (run.owned(), record.verdict);
            let warning = !matches!(verdict, DrillVerdict::Passed | DrillVerdict::Skipped);
            let note = format!("{verdict:?}: {message}");
            owned
                .emit_event(event_reasons::DRILL_ENDED, warning, &note)
                .await;
        }
        remove_finalizer(&run).await;
    }
}

/// Returns the verdict of a run whose store never existed or was deleted.
fn verdict_without_store(end: RunEnd) -> (DrillVerdict, Vec<String>) {
    match end {
        RunEnd::NeverStarted(missing) => (DrillVerdict::Skipped, missing),
        RunEnd::Canceled(message) => (DrillVerdict::Stopped, vec![message]),
        RunEnd::MeasurementFailed(message) => (DrillVerdict::Unclear, vec![message]),
        _ => (
            DrillVerdict::Unclear,
            vec!["the store no longer exists".to_owned()],
        ),
    }
}

/// Deletes the run's objects, retrying indefinitely. Returns what had to be left behind: a database
/// that no primary is available to drop.
async fn clean_up_run(run: &mut DrillRun, end: &RunEnd) -> Vec<String> {
    let mut cleanup = RunCleanup::default();
    let started_at = Instant::now();
    let cause = match end {
        RunEnd::Canceled(cause)
        | RunEnd::SafetyLimit(cause)
        | RunEnd::MeasurementFailed(cause)
        | RunEnd::NotSurvived(cause) => format!("{cause}; "),
        RunEnd::WriteOutage => "writes did not resume; ".to_owned(),
        RunEnd::Completed | RunEnd::NeverStarted(_) => String::new(),
    };
    loop {
        let (drills, drill) = (run.drills.clone(), run.drill().clone());
        let within_timeout = started_at.elapsed() < PRIMARY_WAIT_TIMEOUT;
        let wait_for_database =
            run.role() != Some(RunRole::Participant) && !run.is_deleted() && within_timeout;
        let step = cleanup.advance(&drills.ctx, &drill, run.name.as_deref(), wait_for_database);
        let remaining = match step.await {
            Ok(remaining) if remaining.is_empty() => {
                let database = cleanup.pending_database.take();
                return database.filter(|_| !within_timeout).into_iter().collect();
            }
            Ok(remaining) => remaining.join(", "),
            Err(error) => format_error(&error),
        };
        let message = format!("{cause}cleaning up the drill's resources, waiting for: {remaining}");
        run.report_progress(DrillPhase::Removing, message).await;
        sleep(CLEANUP_POLL_INTERVAL).await;
    }
}

/// Builds the report of a run.
fn build_record(
    run: &DrillRun,
    store: Option<&PrivacyDataStore>,
    verdict: DrillVerdict,
    reasons: Vec<String>,
    samples: Vec<Second>,
) -> DrillRecord {
    let (drill, drill_status) = (run.drill(), run.status.last_written());
    let spec = drill.spec.clone();
    let (victim, injected_at) = run.injected_fault.clone().unzip();
    let status = store.and_then(|s| s.status.as_ref());
    let failover = status.and_then(|s| s.last_failover.clone());
    let promoted_after = |at: &MicroTime| {
        let promoted = failover.as_ref().and_then(|f| f.promoted_at.as_ref());
        promoted.is_some_and(|promoted| promoted.0 >= at.0)
    };
    let since = run.client_progress.as_ref().and_then(|c| c.since.clone());
    let (seconds_from, samples) = samples_around_fault(since, injected_at.as_ref(), samples);
    DrillRecord {
        namespace: drill.namespace().unwrap_or_default(),
        drill: drill.name_any(),
        store: spec.store_ref.name,
        store_uid: store.and_then(ResourceExt::uid).unwrap_or_default(),
        number: 0,
        previous: None,
        run: run.name.clone(),
        purpose: spec.purpose,
        fault: spec.fault,
        load: spec.load,
        spike: spec
            .workflow_ref
            .as_ref()
            .map(|_| spec.spike.unwrap_or_default()),
        workflow: spec.workflow_ref.map(|workflow| workflow.name),
        expect: spec.expect,
        verdict,
        reasons,
        due_at: MicroTime(run.due_at),
        ended_at: MicroTime(Timestamp::now()),
        expected: drill_status.expected.clone().filter(|_| run.name.is_some()),
        failover: injected_at
            .as_ref()
            .filter(|at| promoted_after(at))
            .and(failover.clone()),
        broken: victim,
        broken_at: injected_at,
        measured: final_measurements(run),
        requests: final_request_measurements(run),
        seconds_from,
        seconds: samples,
        copies: status
            .iter()
            .flat_map(|s| &s.instances)
            .map(instance_location)
            .collect(),
        coordinator: (run.role() == Some(RunRole::Coordinator))
            .then(|| run.drills.ctx.settings.cluster.clone()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

fn instance_location(entry: &domicile_api::privacy_data_store::InstanceStatus) -> InstanceLocation {
    InstanceLocation {
        instance: entry.name.clone(),
        region: entry.region.clone(),
        zone: entry.zone.clone(),
        ready: entry.ready == Some(true),
    }
}

/// Returns the measurements once the client has verified its commits. Earlier values would wrongly
/// show no data loss.
fn final_measurements(run: &DrillRun) -> Option<DrillMeasured> {
    let client = run.client_progress.as_ref()?;
    (client.phase == ClientPhase::Done).then(|| client.measured.clone())
}

/// Like [`final_measurements`], for the erasure requests that the drill submitted for synthetic
/// data subjects.
fn final_request_measurements(run: &DrillRun) -> Option<RequestsMeasured> {
    let client = run.client_progress.as_ref()?;
    let is_verified = client.phase == ClientPhase::Done;
    client.requests.clone().filter(|_| is_verified)
}

/// Returns the start time and the samples of the window around the fault.
fn samples_around_fault(
    since: Option<MicroTime>,
    injected_at: Option<&MicroTime>,
    samples: Vec<Second>,
) -> (Option<MicroTime>, Vec<Second>) {
    let Some(since) = since.filter(|_| !samples.is_empty()) else {
        return (None, Vec::new());
    };
    let window_start = injected_at.map_or(0, |at| {
        at.0.duration_since(since.0).as_secs() - SECONDS_BEFORE_FAULT
    });
    let skipped = usize::try_from(window_start)
        .unwrap_or(0)
        .min(samples.len());
    let offset = SignedDuration::from_secs(i64::try_from(skipped).unwrap_or(0));
    let from = since.0.saturating_add(offset).unwrap_or(since.0);
    let window = samples
        .into_iter()
        .skip(skipped)
        .take(MAX_REPORT_SAMPLES)
        .collect();
    (Some(MicroTime(from)), window)
}

/// Saves the report, with retries. Returns the error if it gives up, because publishing the verdict
/// matters more than signing it.
async fn save_report_with_retry(run: &mut DrillRun, record: &DrillRecord) -> Option<String> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let (ctx, drill) = (run.drills.ctx.clone(), run.drill().clone());
        let error = match reports::save_report(&ctx, &drill, record.clone()).await {
            Ok(()) => return None,
            Err(error) => error,
        };
        let (refused, late) = (reports::is_refused(&error), Instant::now() >= deadline);
        let deleted = run.is_deleted();
        let error = format_error(&error);
        // Other errors are transient, or get fixed for all drills. A denial by this namespace's
        // admission rules may be permanent, and its users are waiting for the verdict.
        if refused && (late || deleted) || late && deleted {
            return Some(error);
        }
        run.report_progress(
            DrillPhase::Removing,
            format!(
                "the verdict is {:?} and cleanup is complete, but the report is not saved yet: {error}",
                record.verdict
            ),
        )
        .await;
        sleep(if late {
            REPORT_RETRY_INTERVAL
        } else {
            RETRY_INTERVAL
        })
        .await;
    }
}

/// Writes the final status, with retries. Returns false if the drill no longer exists.
async fn write_final_status(run: &mut DrillRun, record: &DrillRecord, message: String) -> bool {
    let next = next_run_time(run.drill(), record.ended_at.0);
    loop {
        let update = run.status.update(|s| {
            s.phase = Some(DrillPhase::Ended);
            s.verdict = Some(record.verdict);
            s.message = Some(message.clone());
            s.expected.clone_from(&record.expected);
            s.broken.clone_from(&record.broken);
            s.broken_at.clone_from(&record.broken_at);
            s.measured.clone_from(&record.measured);
            s.requests.clone_from(&record.requests);
            s.ended_at = Some(record.ended_at.clone());
            if matches!(record.verdict, DrillVerdict::Passed | DrillVerdict::Failed) {
                s.proved_at = Some(record.ended_at.clone());
            }
            s.next.clone_from(&next);
        });
        match update.await {
            Ok(()) => return true,
            Err(error) if is_not_found(&error) || is_conflict(&error) => return false,
            Err(error) => tracing::warn!(
                error = format_error(&error),
                "failed to write the final drill status; retrying"
            ),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

fn next_run_time(drill: &FailoverDrill, ended_at: Timestamp) -> Option<MicroTime> {
    let spec = &drill.spec;
    let schedule = spec.schedule.as_ref().filter(|_| !spec.suspend)?;
    let next = next_due(
        schedule,
        &spec.except,
        ended_at,
        start_window(drill),
        ended_at,
    );
    next.ok().map(MicroTime)
}

/// Removes the finalizer after the cleanup. If all attempts fail, the next reconcile retries.
pub async fn remove_finalizer(run: &DrillRun) {
    let drill = run.drill();
    let namespace = drill.namespace().unwrap_or_default();
    let api: Api<FailoverDrill> = Api::namespaced(run.drills.ctx.client.clone(), &namespace);
    for _ in 0..MAX_FINALIZER_ATTEMPTS {
        // Read the latest version, because the removal is conditional on `resourceVersion`.
        match call_api("get the FailoverDrill", api.get_opt(&drill.name_any())).await {
            Ok(Some(latest)) if latest.uid() == drill.uid() => {
                let is_drill_finalizer = |f: &String| f == labels::FAILOVER_DRILL_FINALIZER;
                if !latest.finalizers().iter().any(is_drill_finalizer) {
                    return;
                }
                let ctx = &run.drills.ctx;
                let owned = OwnedObjects::new(ctx, &latest, "drill", labels::FAILOVER_DRILL);
                let removal = owned.remove_finalizer(labels::FAILOVER_DRILL_FINALIZER);
                if let Err(error) = removal.await {
                    tracing::warn!(
                        error = format_error(&error),
                        "failed to remove the drill finalizer; retrying"
                    );
                }
            }
            Ok(_) => return,
            Err(error) => tracing::warn!(
                error = format_error(&error),
                "failed to remove the drill finalizer; retrying"
            ),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

impl DrillRun {
    /// Returns whether the drill has been deleted or is terminating.
    fn is_deleted(&self) -> bool {
        let current = self.drills.current(self.drill());
        current.is_none_or(|drill| drill.meta().deletion_timestamp.is_some())
    }

    fn owned(&self) -> OwnedObjects<'_> {
        let drill: &FailoverDrill = self.drill();
        OwnedObjects::new(&self.drills.ctx, drill, "drill", labels::FAILOVER_DRILL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_keeps_samples_around_the_fault() {
        let at = |second: i64| MicroTime(Timestamp::from_second(second).unwrap());
        let time_series = |count: u32| -> Vec<Second> {
            let second = |acknowledged| Second {
                acknowledged,
                ..Second::default()
            };
            (0..count).map(second).collect()
        };
        let (from, window) =
            samples_around_fault(Some(at(1000)), Some(&at(1100)), time_series(1000));
        assert_eq!(
            (from, window.len(), window[0].acknowledged),
            (Some(at(1040)), MAX_REPORT_SAMPLES, 40)
        );
        let (from, window) = samples_around_fault(Some(at(1000)), Some(&at(1010)), time_series(30));
        assert_eq!((from, window.len()), (Some(at(1000)), 30));
        let (from, window) = samples_around_fault(Some(at(1000)), None, time_series(5));
        assert_eq!((from, window.len()), (Some(at(1000)), 5));
        assert_eq!(
            samples_around_fault(None, None, time_series(5)),
            (None, Vec::new())
        );
    }
}
