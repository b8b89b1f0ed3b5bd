//! Tests the drill protocol with three clusters. The primary starts in `west`.

mod simulation;

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use jiff::{SignedDuration, Timestamp};
use serde_json::{from_value, json};

use super::*;
use crate::store_declaration::whole_store;
use crate::view::tests::store_in;
use crate::{ClusterView, Document, RecordError};
use domicile_api::PrivacyDataStore;
use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::{DrillPhase, DrillVerdict, FaultKind};

const NAMES: [&str; 3] = ["central", "east", "west"];
const CENTRAL: usize = 0;
const EAST: usize = 1;
const WEST: usize = 2;
const RUN: &str = "drill-0badf00d";
const FAULT_DURATION: SignedDuration = SignedDuration::from_secs(30);

static STORES: LazyLock<[PrivacyDataStore; 3]> = LazyLock::new(|| {
    std::array::from_fn(|local| store_in(&[0, 1, 2].map(|n| NAMES[(local + n) % 3])))
});

fn due(fault: FaultKind) -> DueDrill {
    DueDrill {
        name: "monthly".into(),
        uid: "uid".into(),
        spec_digest: "digest".into(),
        fault,
        due_at: Timestamp::UNIX_EPOCH,
        is_scheduled: true,
        start_window: SignedDuration::from_mins(15),
        lacks_workers: false,
    }
}

fn primary_in(cluster: usize, term: i64) -> Primary {
    Primary {
        cluster: NAMES[cluster].into(),
        instance: format!("s-{cluster}01"),
        term,
    }
}

fn report(verdict: DrillVerdict) -> DrillRecord {
    from_value(json!({
        "namespace": "n", "drill": "monthly", "store": "s", "storeUid": "u", "number": 0,
        "fault": {}, "load": {}, "expect": {}, "verdict": verdict, "reasons": [], "version": "0",
        "dueAt": "2026-12-01T03:00:00.000000Z", "endedAt": "2026-12-01T03:02:00.000000Z",
    }))
    .unwrap()
}

#[derive(Clone, Default)]
struct Database {
    document: Arc<Document>,
    connected: BTreeSet<String>,
    now: Timestamp,
}

impl Database {
    /// Every cluster is connected, and `drill` is due in the clusters `willing`.
    fn new(drill: &DueDrill, willing: &[usize]) -> Self {
        let mut database = Self {
            connected: NAMES.map(String::from).into(),
            ..Self::default()
        };
        for cluster in 0..3 {
            database.declare(cluster, |d| {
                d.due
                    .extend(willing.contains(&cluster).then(|| drill.clone()));
            });
        }
        database
    }

    /// `central` has opened a `ClusterLost` run, and the others have joined it.
    fn with_run() -> Self {
        let drill = due(FaultKind::ClusterLost);
        let mut database = Self::new(&drill, &[CENTRAL, EAST, WEST]);
        let roles = [CENTRAL, EAST, WEST].map(|c| database.enter(c, &drill, WEST).unwrap());
        assert_eq!(
            roles,
            [
                RunRole::Coordinator,
                RunRole::Participant,
                RunRole::Participant
            ]
        );
        database
    }

    fn with_order() -> Self {
        let mut database = Self::with_run();
        database.declare(EAST, |_| {});
        database.declare(WEST, |_| {});
        assert_eq!(database.order(), "");
        database
    }

    fn view(&self, cluster: usize) -> ClusterView {
        ClusterView::new(
            &STORES[cluster],
            self.document.clone(),
            self.connected.clone(),
        )
    }

    fn transact<R>(
        &mut self,
        cluster: usize,
        change: impl FnOnce(&mut ClusterView, Timestamp) -> Result<R, RecordError>,
    ) -> R {
        let mut view = self.view(cluster);
        view.join();
        let result = change(&mut view, self.now).unwrap();
        self.document = view.document().clone();
        result
    }

    fn declare(&mut self, cluster: usize, edit: impl FnOnce(&mut DrillDeclaration)) {
        self.transact(cluster, |view, now| {
            let mut declaration = DrillDeclaration {
                acknowledged: current_run(view)?.map(|run| run.name),
                ..DrillDeclaration::default()
            };
            edit(&mut declaration);
            participate(view, Some(&declaration), None, now)
        });
    }

    fn enter(&mut self, cluster: usize, drill: &DueDrill, victim: usize) -> Option<RunRole> {
        let entered = self.transact(cluster, |view, now| {
            enter_run(view, drill, NAMES[victim], Some(RUN), now)
        });
        entered.map(|(_, role)| role)
    }

    fn order(&mut self) -> String {
        let primary = primary_in(WEST, 1);
        self.transact(CENTRAL, |view, now| {
            order_fault(view, RUN, &primary, FAULT_DURATION, now)
        })
        .join("; ")
    }

    fn claim(&mut self, cluster: usize, term: i64) -> Option<Timestamp> {
        self.transact(cluster, |view, now| {
            claim_fault(view, RUN, &primary_in(cluster, term), now)
        })
    }

    fn supervise(&self, term: i64) -> Supervision {
        supervise(&self.view(CENTRAL), RUN, term, self.now).unwrap()
    }

    fn advance(&mut self, seconds: i64) {
        self.now += SignedDuration::from_secs(seconds);
    }
}

#[track_caller]
fn assert_mentions(value: &impl std::fmt::Debug, text: &str) {
    assert!(format!("{value:?}").contains(text), "{value:?}");
}

#[test]
fn the_primarys_cluster_must_have_the_same_drill() {
    let decide = |drill: &DueDrill, willing: &[usize], cluster| {
        decide_start(
            &Database::new(&due(drill.fault), willing).view(cluster),
            drill,
            "west",
        )
        .unwrap()
    };
    let (killed, mut lost) = (due(FaultKind::PodKilled), due(FaultKind::ClusterLost));
    assert_eq!(decide(&killed, &[WEST], WEST), StartDecision::Open);
    assert_mentions(&decide(&killed, &[EAST, WEST], EAST), "west coordinates");
    assert_eq!(decide(&lost, &[EAST, WEST], EAST), StartDecision::Open);
    assert_mentions(&decide(&lost, &[WEST], WEST), "another cluster must");
    assert_mentions(&decide(&lost, &[CENTRAL, EAST], CENTRAL), "is not due");
    lost.lacks_workers = true;
    assert_mentions(
        &decide(&lost, &[CENTRAL, EAST, WEST], CENTRAL),
        "east coordinates",
    );
    lost.spec_digest = "longer fault".into();
    assert_mentions(&decide(&lost, &[EAST, WEST], EAST), "is not due");
}

#[test]
fn a_drill_runs_once_although_the_primary_moves_to_a_cluster_where_it_is_due() {
    for is_scheduled in [true, false] {
        let mut drill = DueDrill {
            is_scheduled,
            ..due(FaultKind::PodKilled)
        };
        let mut database = Database::new(&drill, &[WEST]);
        assert_eq!(
            database.enter(WEST, &drill, WEST),
            Some(RunRole::Coordinator)
        );
        let other = DueDrill {
            name: "other".into(),
            ..drill.clone()
        };
        assert_eq!(database.enter(EAST, &other, EAST), None);
        database.transact(WEST, |view, now| close_run(view, RUN, None, now));
        assert_eq!(
            database.enter(EAST, &drill, EAST),
            Some(RunRole::Participant)
        );
        if is_scheduled {
            drill.spec_digest = "edited".into();
            assert_eq!(database.enter(EAST, &drill, EAST), None);
            drill.due_at += SignedDuration::from_hours(1);
        } else {
            drill.uid = "recreated".into();
        }
        assert_eq!(
            database.enter(EAST, &drill, EAST),
            Some(RunRole::Coordinator)
        );
    }
}

#[test]
fn a_drill_created_after_a_run_does_not_report_its_result() {
    let mut drill = DueDrill {
        is_scheduled: false,
        ..due(FaultKind::PodKilled)
    };
    let mut database = Database::new(&drill, &[WEST]);
    database.enter(WEST, &drill, WEST).unwrap();
    database.transact(WEST, |view, now| close_run(view, RUN, None, now));
    drill.due_at += SignedDuration::from_mins(1);
    assert_mentions(
        &decide_start(&database.view(EAST), &drill, "east"),
        "use another name",
    );
    drill.due_at += drill.start_window;
    assert_eq!(
        database.enter(EAST, &drill, EAST),
        Some(RunRole::Coordinator)
    );
}

#[test]
fn a_rolling_update_in_another_cluster_holds_back_the_fault() {
    let mut database = Database::with_run();
    database.declare(WEST, |_| {});
    assert_mentions(&database.order(), "east has not acknowledged");
    database.declare(EAST, |d| d.blockers.push("a pod is being replaced".into()));
    assert_eq!(database.order(), "in cluster east, a pod is being replaced");
    assert_eq!(database.claim(WEST, 1), None);
    database.declare(EAST, |_| {});
    assert!(blocks_disruption(&database.view(EAST), database.now));
    assert_eq!(database.clone().order(), "");
    database.connected.remove("east");
    assert_mentions(&database.order(), "east has not acknowledged");
}

#[test]
fn a_late_order_or_a_moved_primary_causes_no_fault() {
    let mut database = Database::with_order();
    assert_eq!(
        [database.claim(WEST, 2), database.claim(EAST, 2)],
        [None; 2]
    );
    let mut unattended = database.clone();
    unattended.advance(40);
    assert_eq!(unattended.claim(WEST, 1), None);

    database.advance(10);
    let Supervision::Stop(reason) = database.supervise(1) else {
        panic!("the order did not time out");
    };
    for is_claimed_first in [false, true] {
        let mut database = database.clone();
        if is_claimed_first {
            assert_eq!(database.claim(WEST, 1), Some(database.now + FAULT_DURATION));
        }
        let is_revoked = database.transact(CENTRAL, |view, _| stop_run(view, RUN, reason.clone()));
        assert_eq!(is_revoked, !is_claimed_first);
        assert_eq!(database.claim(WEST, 1), None);
    }
}

#[test]
fn a_fault_counts_only_once_the_victim_confirms_it() {
    let mut database = Database::with_order();
    database.claim(WEST, 1).unwrap();
    database.advance(55);
    assert_mentions(&database.supervise(1), "west to inject");
    assert_eq!(database.supervise(2), Supervision::Continue);
    database.advance(65);
    assert_mentions(&database.supervise(2), "west to confirm");
    database.transact(WEST, |view, _| complete_fault(view, RUN));
    assert_eq!(database.supervise(2), Supervision::Confirmed);
}

#[test]
fn a_user_or_a_safety_limit_in_any_cluster_stops_the_run() {
    let stops = |cluster, reason: fn(String) -> StopReason| {
        let mut database = Database::with_order();
        database.transact(cluster, |view, _| {
            leave_run(view, RUN, reason(String::new()))
        });
        database.supervise(1) != Supervision::Continue
    };
    assert!(stops(EAST, StopReason::Aborted) && stops(WEST, StopReason::Inconclusive));
    assert!(!stops(EAST, StopReason::Inconclusive));
    let mut database = Database::with_order();
    database.declare(EAST, |d| d.safety_limit = Some("requests are late".into()));
    assert_mentions(&database.supervise(1), "in cluster east, requests are late");
}

#[test]
fn the_run_of_a_dead_coordinator_expires_with_its_database() {
    let mut database = Database::with_order();
    let until = database.claim(WEST, 1);
    let mut store = STORES[CENTRAL].clone();
    store.status = from_value(json!({ "drills": [RUN] })).unwrap();
    let databases = |d: &Database| {
        whole_store(&store, &d.view(CENTRAL))
            .unwrap()
            .status
            .unwrap()
            .drills
    };
    for _ in 0..10 {
        database.advance(100);
        database.transact(CENTRAL, |view, now| {
            participate(view, None, Some((RUN, DrillPhase::Broken)), now)
        });
    }
    assert_eq!(databases(&database), [RUN]);

    database.advance(300);
    let step = participant_step(&database.view(WEST), "monthly", RUN, until, database.now);
    assert_eq!(step, Ok(ParticipantStep::Finish(None)));
    assert!(!blocks_disruption(&database.view(EAST), database.now));
    database.declare(EAST, |_| {});
    assert!(databases(&database).is_empty());
    assert_mentions(&database.supervise(2), "has expired");
}

#[test]
fn a_cluster_whose_instances_are_suspended_observes_the_failover() {
    let (mut east, mut west) = (STORES[EAST].clone(), STORES[WEST].clone());
    east.status = from_value(json!({
        "instances": [{ "name": "s-101", "role": "Primary", "ready": true, "term": 2 }],
        "configuration": { "term": 2 }, "lastFailover": { "term": 2, "primary": "s-101", "reason": "PrimarySilent" },
    })).unwrap();
    west.status = from_value(
        json!({ "instances": [{ "name": "s-101", "term": 1 }], "configuration": { "term": 1 } }),
    )
    .unwrap();
    let merged = |database: &Database| {
        let mut store = west.clone();
        merge_observations(&mut store, &database.view(WEST)).unwrap();
        store.status
    };
    let mut database = Database::with_run();
    database.declare(EAST, |d| d.observation = StoreObservation::new(&east));
    assert_eq!(merged(&database), east.status);
    database.connected.remove("east");
    assert_eq!(merged(&database), west.status);
}

#[test]
fn an_unparsable_run_blocks_drills_only_until_it_expires() {
    let drill = due(FaultKind::ClusterLost);
    let with_lease = json!({ "endsAt": "1970-01-01T00:05:00Z", "phase": "Unknown" });
    for (record, content, blocked_minutes) in [
        ("drill-run", &with_lease, 5),
        ("drill-run", &json!("damaged"), 0),
        ("drill-result/monthly", &with_lease, 25 * 60 + 5),
    ] {
        let mut view = Database::new(&drill, &[CENTRAL, EAST, WEST]).view(CENTRAL);
        view.set_shared(record, content).unwrap();
        let expires_at = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(blocked_minutes);
        if blocked_minutes > 0 {
            expire_runs(&mut view, expires_at - SignedDuration::from_secs(1)).unwrap();
            assert!(decide_start(&view, &drill, "west").is_err());
        }
        expire_runs(&mut view, expires_at).unwrap();
        assert_eq!(decide_start(&view, &drill, "west"), Ok(StartDecision::Open));
    }
}
