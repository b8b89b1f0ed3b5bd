//! Completes a drill run, regardless of why it ended.
//!
//! The order is fixed: read the measurements, clean up, save the report, write the final status,
//! and remove the finalizer. Other drills wait only until the cleanup has finished, because each
//! drill has its own chain of reports.

use std::time::Duration;

use domicile_api::conditions::event_reasons;
use domicile_api::drill_progress::{ClientPhase, Second};
use domicile_api::drill_record::{CopyPlace, DrillRecord};
use domicile_api::failover_drill::{DrillMeasured, DrillPhase, DrillVerdict, RequestsMeasured};
use domicile_api::{FailoverDrill, PrivacyDataStore, labels};
use domicile_rules::drill::{DrillOutcome, RunEnd, next_due, verdict};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::{Api, Resource, ResourceExt};
use tokio::time::{Instant, sleep};

use super::client::course;
use super::duty::patience;
use super::removal::Removal;
use super::reports;
use super::run::{AGAIN, PATIENCE, Run};
use crate::common::context::{bounded, words};
use crate::common::owned_objects::{OwnedObjects, is_conflict, is_not_found};

const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// How long the cleanup waits for a store without a primary. The next primary drops the drill's
/// database in any case.
const PRIMARY_WITHIN: Duration = Duration::from_secs(300);
/// Retry interval for saving a report once it has been failing for a while. The fix may need an
/// administrator.
const KEEP_AGAIN: Duration = Duration::from_secs(10);
const ATTEMPTS: usize = 5;
/// Maximum number of per-second samples in a report.
const SECONDS: usize = 600;
/// How many seconds before the fault a report's samples start.
const BEFORE: i64 = 60;

/// A run that has been cleaned up but not yet reported.
pub struct EndedRun {
    run: Run,
    record: DrillRecord,
}

/// Collects the measurements, cleans up and computes the verdict. Returns once the run's objects
/// are deleted.
pub async fn end(mut run: Run, end: RunEnd) -> EndedRun {
    let cause = match &end {
        RunEnd::Whole => "all steps completed".to_owned(),
        RunEnd::NoGoodMoment(missing) => format!("skipped: {}", missing.join("; ")),
        RunEnd::NoWrites => "writes did not resume".to_owned(),
        RunEnd::ByPerson(why)
        | RunEnd::LimitCrossed(why)
        | RunEnd::NotMeasured(why)
        | RunEnd::NotSurvived(why) => why.clone(),
    };
    tracing::info!(run = run.name, end = %cause, "ending drill run");
    let seconds = match run.address {
        Some(address) if run.client.is_some() => course(address).await,
        _ => Vec::new(),
    };
    // Snapshot the store before the cleanup changes it.
    let store = run.store.clone();
    let left_behind = remove(&mut run, &end).await;
    let (verdict, reasons) = match &store {
        Some(store) => verdict(&DrillOutcome {
            end: &end,
            expect: &run.drill().spec.expect,
            broken: run.broken.as_ref().map(|(name, _)| name.as_str()),
            store,
            client: run.client.as_ref(),
            left_behind: &left_behind,
        }),
        None => without_store(end),
    };
    let record = record(&run, store.as_deref(), verdict, reasons, seconds);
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
        let unkept = keep(&mut run, &record).await;
        let mut message = record.reasons.join("; ");
        if let Some(why) = unkept {
            message = format!("{message}; no report was saved: {why}");
        }
        if conclude(&mut run, &record, message.clone()).await {
            let (owned, verdict) = (run.owned(), record.verdict);
            let warning = !matches!(verdict, DrillVerdict::Passed | DrillVerdict::Skipped);
            let note = format!("{verdict:?}: {message}");
            owned.tell(event_reasons::DRILL_ENDED, warning, &note).await;
        }
        release(&run).await;
    }
}

/// Returns the verdict of a run whose store never existed or was deleted.
fn without_store(end: RunEnd) -> (DrillVerdict, Vec<String>) {
    match end {
        RunEnd::NoGoodMoment(missing) => (DrillVerdict::Skipped, missing),
        RunEnd::ByPerson(why) => (DrillVerdict::Stopped, vec![why]),
        RunEnd::NotMeasured(why) => (DrillVerdict::Unclear, vec![why]),
        _ => (
            DrillVerdict::Unclear,
            vec!["the store no longer exists".to_owned()],
        ),
    }
}

/// Deletes the run's objects, retrying indefinitely. Returns what had to be left behind: a database
/// that no primary is available to drop.
async fn remove(run: &mut Run, end: &RunEnd) -> Vec<String> {
    let mut removal = Removal::default();
    let begun = Instant::now();
    let why = match end {
        RunEnd::ByPerson(why)
        | RunEnd::LimitCrossed(why)
        | RunEnd::NotMeasured(why)
        | RunEnd::NotSurvived(why) => format!("{why}; "),
        RunEnd::NoWrites => "writes did not resume; ".to_owned(),
        RunEnd::Whole | RunEnd::NoGoodMoment(_) => String::new(),
    };
    loop {
        let (drills, drill) = (run.drills.clone(), run.drill().clone());
        let patient = begun.elapsed() < PRIMARY_WITHIN;
        let waits = !run.is_deleted() && patient;
        let step = removal.step(&drills.ctx, &drill, run.name.as_deref(), waits);
        let left = match step.await {
            Ok(left) if left.is_empty() => {
                let database = removal.undropped.take();
                return database.filter(|_| !patient).into_iter().collect();
            }
            Ok(left) => left.join(", "),
            Err(error) => words(&error),
        };
        let message = format!("{why}cleaning up the drill's resources, waiting for: {left}");
        run.tell(DrillPhase::Removing, message).await;
        sleep(LOOK_AGAIN).await;
    }
}

/// Builds the report of a run.
fn record(
    run: &Run,
    store: Option<&PrivacyDataStore>,
    verdict: DrillVerdict,
    reasons: Vec<String>,
    seconds: Vec<Second>,
) -> DrillRecord {
    let (drill, written) = (run.drill(), run.status.written());
    let spec = drill.spec.clone();
    let (broken, broken_at) = run.broken.clone().unzip();
    let status = store.and_then(|s| s.status.as_ref());
    let failover = status.and_then(|s| s.last_failover.clone());
    let caused = |at: &MicroTime| {
        let promoted = failover.as_ref().and_then(|f| f.promoted_at.as_ref());
        promoted.is_some_and(|promoted| promoted.0 >= at.0)
    };
    let since = run.client.as_ref().and_then(|c| c.since.clone());
    let (seconds_from, seconds) = around(since, broken_at.as_ref(), seconds);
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
        due_at: MicroTime(run.due),
        ended_at: MicroTime(Timestamp::now()),
        expected: written.expected.clone().filter(|_| run.name.is_some()),
        failover: broken_at
            .as_ref()
            .filter(|at| caused(at))
            .and(failover.clone()),
        broken,
        broken_at,
        measured: measured(run),
        requests: requests(run),
        seconds_from,
        seconds,
        copies: status
            .iter()
            .flat_map(|s| &s.instances)
            .map(place)
            .collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

fn place(entry: &domicile_api::privacy_data_store::InstanceStatus) -> CopyPlace {
    CopyPlace {
        instance: entry.name.clone(),
        region: entry.region.clone(),
        zone: entry.zone.clone(),
        ready: entry.ready == Some(true),
    }
}

/// Returns the measurements once the client has verified its commits. Earlier values would wrongly
/// show no data loss.
fn measured(run: &Run) -> Option<DrillMeasured> {
    let client = run.client.as_ref()?;
    (client.phase == ClientPhase::Done).then(|| client.measured.clone())
}

/// Like [`final_measurements`], for the requests of the synthetic data subjects.
fn requests(run: &Run) -> Option<RequestsMeasured> {
    let client = run.client.as_ref()?;
    let compared = client.phase == ClientPhase::Done;
    client.requests.clone().filter(|_| compared)
}

/// Returns the start time and the samples of the window around the fault.
fn around(
    since: Option<MicroTime>,
    broken_at: Option<&MicroTime>,
    seconds: Vec<Second>,
) -> (Option<MicroTime>, Vec<Second>) {
    let Some(since) = since.filter(|_| !seconds.is_empty()) else {
        return (None, Vec::new());
    };
    let before = broken_at.map_or(0, |at| at.0.duration_since(since.0).as_secs() - BEFORE);
    let skipped = usize::try_from(before).unwrap_or(0).min(seconds.len());
    let offset = SignedDuration::from_secs(i64::try_from(skipped).unwrap_or(0));
    let from = since.0.saturating_add(offset).unwrap_or(since.0);
    let kept = seconds.into_iter().skip(skipped).take(SECONDS).collect();
    (Some(MicroTime(from)), kept)
}

/// Saves the report, with retries. Returns the error if it gives up, because publishing the verdict
/// matters more than signing it.
async fn keep(run: &mut Run, record: &DrillRecord) -> Option<String> {
    let until = Instant::now() + PATIENCE;
    loop {
        let (ctx, drill) = (run.drills.ctx.clone(), run.drill().clone());
        let error = match reports::keep(&ctx, &drill, record.clone()).await {
            Ok(()) => return None,
            Err(error) => error,
        };
        let (refused, late) = (reports::is_refused(&error), Instant::now() >= until);
        let deleted = run.is_deleted();
        let error = words(&error);
        // Other errors are transient, or get fixed for all drills. A denial by this namespace's
        // admission rules may be permanent, and its users are waiting for the verdict.
        if refused && (late || deleted) || late && deleted {
            return Some(error);
        }
        run.tell(
            DrillPhase::Removing,
            format!(
                "the verdict is {:?} and cleanup is complete, but the report is not saved yet: {error}",
                record.verdict
            ),
        )
        .await;
        sleep(if late { KEEP_AGAIN } else { AGAIN }).await;
    }
}

/// Writes the final status, with retries. Returns false if the drill no longer exists.
async fn conclude(run: &mut Run, record: &DrillRecord, message: String) -> bool {
    let next = next(run.drill(), record.ended_at.0);
    loop {
        let written = run.status.write(|s| {
            s.phase = Some(DrillPhase::Ended);
            s.verdict = Some(record.verdict);
            s.message = Some(message.clone());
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
        match written.await {
            Ok(()) => return true,
            Err(error) if is_not_found(&error) || is_conflict(&error) => return false,
            Err(error) => tracing::warn!(
                error = words(&error),
                "failed to write the final drill status; retrying"
            ),
        }
        sleep(AGAIN).await;
    }
}

fn next(drill: &FailoverDrill, ended: Timestamp) -> Option<MicroTime> {
    let spec = &drill.spec;
    let schedule = spec.schedule.as_ref().filter(|_| !spec.suspend)?;
    let next = next_due(schedule, &spec.except, ended, patience(drill), ended);
    next.ok().map(MicroTime)
}

/// Removes the finalizer after the cleanup. If all attempts fail, the next reconcile retries.
pub async fn release(run: &Run) {
    let drill = run.drill();
    let namespace = drill.namespace().unwrap_or_default();
    let api: Api<FailoverDrill> = Api::namespaced(run.drills.ctx.client.clone(), &namespace);
    for _ in 0..ATTEMPTS {
        // Read the latest version, because the removal is conditional on `resourceVersion`.
        match bounded("get the FailoverDrill", api.get_opt(&drill.name_any())).await {
            Ok(Some(found)) if found.uid() == drill.uid() => {
                let ours = |f: &String| f == labels::FAILOVER_DRILL_FINALIZER;
                if !found.finalizers().iter().any(ours) {
                    return;
                }
                let ctx = &run.drills.ctx;
                let owned = OwnedObjects::of(ctx, &found, "drill", labels::FAILOVER_DRILL);
                let done = owned.remove_finalizer(labels::FAILOVER_DRILL_FINALIZER);
                if let Err(error) = done.await {
                    tracing::warn!(
                        error = words(&error),
                        "failed to remove the drill finalizer; retrying"
                    );
                }
            }
            Ok(_) => return,
            Err(error) => tracing::warn!(
                error = words(&error),
                "failed to remove the drill finalizer; retrying"
            ),
        }
        sleep(AGAIN).await;
    }
}

impl Run {
    /// Returns whether the drill has been deleted or is terminating.
    fn is_deleted(&self) -> bool {
        let current = self.drills.current(self.drill());
        current.is_none_or(|drill| drill.meta().deletion_timestamp.is_some())
    }

    fn owned(&self) -> OwnedObjects<'_> {
        let drill: &FailoverDrill = self.drill();
        OwnedObjects::of(&self.drills.ctx, drill, "drill", labels::FAILOVER_DRILL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seconds_of_a_report_are_those_around_the_fault() {
        let at = |second: i64| MicroTime(Timestamp::from_second(second).unwrap());
        let course = |count: u32| -> Vec<Second> {
            let second = |acknowledged| Second {
                acknowledged,
                ..Second::default()
            };
            (0..count).map(second).collect()
        };
        let (from, kept) = around(Some(at(1000)), Some(&at(1100)), course(1000));
        assert_eq!(
            (from, kept.len(), kept[0].acknowledged),
            (Some(at(1040)), SECONDS, 40)
        );
        let (from, kept) = around(Some(at(1000)), Some(&at(1010)), course(30));
        assert_eq!((from, kept.len()), (Some(at(1000)), 30));
        let (from, kept) = around(Some(at(1000)), None, course(5));
        assert_eq!((from, kept.len()), (Some(at(1000)), 5));
        assert_eq!(around(None, None, course(5)), (None, Vec::new()));
    }
}
