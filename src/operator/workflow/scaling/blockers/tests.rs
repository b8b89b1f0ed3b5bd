use serde_json::{Value, json};

use super::*;
use crate::workflow::scaling::scale::ScaleOutcome;
use domicile_ledger::LedgerCounts;
use domicile_rules::scaling::{DesiredWorkers, DueSteps, PoolState, ScalingReason};

const DEADLINE: &str = "2027-01-01T09:00:00Z";

/// A workflow with 1,000 requests that wait for the target `sessions`, and are due in nine hours.
struct Scenario {
    counts: Value,
    regions: Vec<&'static str>,
    ready_workers: u32,
    is_ledger_writable: bool,
    reported: Option<&'static str>,
    tracker: BlockerTracker,
    start: Instant,
}

impl Scenario {
    fn new() -> Self {
        Self {
            counts: json!({
                "at": "2027-01-01T00:00:00Z", "epochs": [],
                "requests": [{
                    "state": "open", "count": 1000, "nearest_deadline": DEADLINE,
                    "overdue": 0, "within_day": 1000, "within_week": 1000, "within_month": 1000,
                }],
                "steps": [{
                    "target": "sessions", "regions": ["us-west"], "nearest_deadline": DEADLINE, "parked": 0, "ready": 1000,
                    "leased": 0, "waiting": 0, "settling": 0, "done": 0, "failing": 0, "raised": 0, "overdue": 0,
                }],
            }),
            regions: vec!["us-west"],
            ready_workers: 2,
            is_ledger_writable: true,
            reported: None,
            tracker: BlockerTracker::default(),
            start: Instant::now(),
        }
    }

    /// Sets or clears the failure of the whole target, as the ledger reports it.
    fn set_failure(&mut self, category: Option<&str>) {
        let steps = &mut self.counts["steps"][0];
        steps["held_up"] = json!(category.map(|reason| json!({ "reason": reason, "detail": "" })));
        steps["failing"] = json!(category.map_or(0, |_| 1000));
    }

    fn blockers_at(&mut self, seconds: u64) -> Blockers {
        let counts: LedgerCounts = serde_json::from_value(self.counts.clone()).unwrap();
        let queue = TargetQueue {
            target: "sessions/exports".into(),
            regions: self.regions.iter().map(|r| (*r).to_owned()).collect(),
            due: vec![DueSteps::default()],
            ..TargetQueue::default()
        };
        let pool = PoolScalingState {
            observed: PoolState {
                region: "us-west".into(),
                ready: self.ready_workers,
                ..PoolState::default()
            },
            desired: DesiredWorkers {
                region: "us-west".into(),
                workers: 2,
                needed: Some(9),
                reason: ScalingReason::Stabilizing,
            },
            outcome: ScaleOutcome::Applied,
        };
        let input = BlockerInput {
            summary: &LedgerSummary::from(&counts),
            queues: &[queue],
            pools: &[pool],
            is_ledger_writable: self.is_ledger_writable,
        };
        let now = self.start + Duration::from_secs(seconds);
        self.tracker.update(input, self.reported, now)
    }

    /// Returns the first blocker that is reported within an hour, and after how many seconds.
    fn first_report(&mut self) -> Option<(u64, Blocker)> {
        (0..3600).step_by(10).find_map(|seconds| {
            let (blocker, _) = self.blockers_at(seconds).pop_first()?;
            Some((seconds, blocker))
        })
    }
}

fn first_report(change: impl FnOnce(&mut Scenario)) -> Option<(u64, Blocker)> {
    let mut scenario = Scenario::new();
    change(&mut scenario);
    scenario.first_report()
}

fn sessions() -> String {
    "sessions".to_owned()
}

#[test]
fn reports_every_lasting_cause_after_its_delay() {
    assert_eq!(first_report(|_| {}), None);
    for category in ["unreachable", "holds-missing", "rules-leave-out"] {
        assert_eq!(
            first_report(|s| s.set_failure(Some(category))),
            Some((30, Blocker::TargetFails(sessions())))
        );
    }
    assert_eq!(
        first_report(|s| s.counts["steps"][0]["failing"] = json!(1)),
        Some((30, Blocker::RequestsFail(sessions())))
    );
    let finding =
        json!({ "target": "sessions", "region": "us-west", "weight": "fails", "detail": "" });
    assert_eq!(
        first_report(|s| s.counts["findings"] = json!([finding])),
        Some((30, Blocker::RequestsFail(sessions())))
    );
    assert_eq!(
        first_report(|s| s.counts["steps"][0]["retired"] = json!(true)),
        Some((30, Blocker::TargetRetired(sessions())))
    );
    assert_eq!(
        first_report(|s| s.counts["held"] = json!(1)),
        Some((30, Blocker::Omissions))
    );
    assert_eq!(
        first_report(|s| s.is_ledger_writable = false),
        Some((30, Blocker::LedgerNotWritable))
    );
    assert_eq!(
        first_report(|s| s.ready_workers = 0),
        Some((120, Blocker::NoWorkers(sessions())))
    );
    assert_eq!(
        first_report(|s| s.set_failure(Some("no-worker"))),
        Some((120, Blocker::NoWorkers(sessions())))
    );
    assert_eq!(
        first_report(|s| s.ready_workers = 1),
        Some((300, Blocker::WorkerShortage("us-west".into())))
    );
}

#[test]
fn workers_of_another_cluster_may_process_the_target() {
    let report = first_report(|s| {
        s.ready_workers = 0;
        s.regions.push("eu-central");
    });
    assert!(!report.unwrap().1.is_certain());
}

#[test]
fn ignores_causes_for_which_no_request_waits() {
    let without_requests = first_report(|s| {
        (s.counts["requests"], s.counts["steps"]) = (json!([]), json!([]));
        (s.is_ledger_writable, s.ready_workers) = (false, 0);
    });
    assert_eq!(without_requests, None);
    let awaiting_staff = first_report(|s| {
        let steps = &mut s.counts["steps"][0];
        (steps["parked"], steps["ready"], steps["failing"]) = (json!(1000), json!(0), json!(1));
    });
    assert_eq!(awaiting_staff, None);
}

#[test]
fn separate_failures_do_not_add_up() {
    let mut scenario = Scenario::new();
    for seconds in (0..600).step_by(10) {
        scenario.set_failure((seconds % 40 != 0).then_some("unreachable"));
        assert_eq!(scenario.blockers_at(seconds), Blockers::new(), "{seconds}");
    }
}

#[test]
fn reported_blocker_survives_restart_and_ends_with_its_cause() {
    let mut scenario = Scenario::new();
    scenario.set_failure(Some("unreachable"));
    scenario.reported = Some(reasons::TARGET_FAILS);
    let nine_hours = Duration::from_secs(9 * 3600);
    let expected = [(Blocker::TargetFails(sessions()), nine_hours)];
    assert_eq!(scenario.blockers_at(0), expected.into());
    scenario.set_failure(None);
    assert_eq!(scenario.blockers_at(1), Blockers::new());
}
