//! Tests of the ownership of worker replica counts, and of how scaling appears in the status.

use std::collections::HashMap;

use super::*;
use crate::workflow::scaling::known_workflows::{
    ExplainedStanding, PoolStanding, WorkflowStanding,
};
use crate::workflow::scaling::scale::Scaled;
use domicile_rules::scaling::{Binding, Doubt, Late, Outlook, Pool, Reason, WantedWorkers};

fn decided(workers: u32, scaled: Scaled) -> ExplainedStanding {
    let pool = PoolStanding {
        found: Pool {
            region: "us-west".into(),
            ..Pool::default()
        },
        wish: WantedWorkers {
            region: "us-west".into(),
            workers,
            needed: Some(workers),
            reason: Reason::Work(Binding::Nothing),
        },
        scaled,
    };
    ExplainedStanding {
        standing: WorkflowStanding {
            pools: vec![pool],
            outlook: Some(Outlook::default()),
            doubt: None,
        },
        reasons: HashMap::from([("us-west".to_owned(), "since".to_owned())]),
    }
}

fn say(world: &mut World, change: impl FnOnce(&mut ExplainedStanding)) {
    let mut told = decided(5, Scaled::AsDecided);
    change(&mut told);
    world.seen.workers = Some(told);
    world.settle();
}

/// Returns `spec.replicas` of the us-west worker Deployment.
fn west(world: &mut World) -> &mut Value {
    let name = names::worker("consumers", "us-west");
    let found = world.seen.children.get_mut(&(ChildKind::Deployment, name));
    &mut found.unwrap().data["spec"]["replicas"]
}

#[test]
fn a_pool_begins_with_its_least_and_passes_leave_its_number_alone() {
    let mut world = settled();
    assert_eq!(*west(&mut world), 2);
    *west(&mut world) = json!(7);
    // Change another field of the Deployment.
    world.workflow(|w| w.spec.workers.priority_class_name = Some("high".into()));
    world.settle();
    assert_eq!(*west(&mut world), 7);
}

#[test]
fn the_status_says_how_many_there_should_be_and_why() {
    let mut world = settled();
    say(&mut world, |_| {});
    assert_eq!(world.condition(conditions::SCALED).0, "True");
    assert_eq!(world.condition(conditions::DEADLINES_FEASIBLE).0, "True");
    let status = world.seen.workflow.status.clone().unwrap();
    let west = status.pools.iter().find(|p| p.region == "us-west").unwrap();
    assert_eq!(
        (west.desired, west.reason.as_deref()),
        (Some(5), Some("since"))
    );
}

#[test]
fn a_number_that_somebody_else_sets_is_told_until_a_person_gives_it_back() {
    let mut world = settled();
    let autoscaler = Scaled::SetBy("kube-controller-manager".into());
    say(&mut world, |t| *t = decided(5, autoscaler.clone()));
    let (status, reason, words) = world.condition(conditions::SCALED);
    assert_eq!((&*status, &*reason), ("False", reasons::SET_ELSEWHERE));
    assert!(words.contains("an autoscaler controls") && words.contains(labels::TAKE_REPLICAS));
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::TAKE_REPLICAS.into(), "us-west".into());
    });
    world.settle();
    let asked = |w: &World| {
        let annotations = w.seen.workflow.annotations();
        annotations.contains_key(labels::TAKE_REPLICAS)
    };
    assert!(asked(&world), "the takeover is not complete yet");
    say(&mut world, |_| {});
    assert!(!asked(&world));
}

#[test]
fn late_requests_are_told_with_what_helps() {
    let mut world = settled();
    let late = |steps, more_until| Outlook {
        late: Late {
            steps,
            more_until,
            ..Late::default()
        },
        target: Some("accounts".into()),
        ..Outlook::default()
    };
    say(&mut world, |t| {
        t.standing.outlook = Some(late(30, Some(1_800_000_000.0)));
    });
    let (status, reason, words) = world.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!((&*status, &*reason), ("False", reasons::TOO_FEW_WORKERS));
    assert!(
        words.contains("raise max") && words.contains("2027-01-15"),
        "{words}"
    );
    let backlog = world.seen.workflow.status.clone().unwrap().backlog;
    assert_eq!(backlog.unwrap().projected_late, 30);
    say(&mut world, |t| t.standing.outlook = Some(late(3, None)));
    let (_, _, words) = world.condition(conditions::DEADLINES_FEASIBLE);
    assert!(words.contains("extend"), "{words}");
    // An overdue request does not hide the forecast.
    world.ledger.overdue = 1;
    say(&mut world, |t| t.standing.outlook = Some(late(3, None)));
    let (_, reason, words) = world.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(reason, reasons::TOO_FEW_WORKERS);
    assert!(
        words.contains("are past") && words.contains("others will miss"),
        "{words}"
    );
    let backlog = world.seen.workflow.status.clone().unwrap().backlog;
    assert_eq!(backlog.unwrap().projected_late, 4);
    // More workers do not help if the target is failing.
    say(&mut world, |t| {
        t.standing.outlook = Some(Outlook {
            held_up: true,
            ..late(3, None)
        });
    });
    let (_, reason, _) = world.condition(conditions::DEADLINES_FEASIBLE);
    assert_eq!(reason, reasons::TARGET_FAILS);
}

#[test]
fn one_region_is_given_back_while_another_is_kept() {
    let mut world = settled();
    let two = |west: Scaled| {
        let mut told = decided(5, west);
        let mut east = decided(1, Scaled::SetBy("kubectl".into()));
        east.standing.pools[0].wish.region = "us-east".into();
        told.standing.pools.append(&mut east.standing.pools);
        told
    };
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::TAKE_REPLICAS.into(), "us-west".into());
    });
    let asked = |w: &World| {
        let annotations = w.seen.workflow.annotations();
        annotations.contains_key(labels::TAKE_REPLICAS)
    };
    say(&mut world, |t| *t = two(Scaled::OnlyReported));
    assert!(asked(&world), "the takeover was not applied");
    say(&mut world, |t| *t = two(Scaled::AsDecided));
    assert!(!asked(&world));
}

#[test]
fn too_few_connections_are_told_with_what_helps() {
    let mut world = settled();
    say(&mut world, |t| {
        t.standing.pools[0].wish.reason = Reason::Connections(Binding::Nothing);
    });
    let (status, reason, words) = world.condition(conditions::SCALED);
    assert_eq!((&*status, &*reason), ("False", reasons::NO_CONNECTIONS));
    assert!(words.contains("max_connections") && words.contains("us-west"));
}

#[test]
fn what_was_said_of_a_pool_stays_while_nothing_is_decided() {
    let mut world = settled();
    say(&mut world, |_| {});
    world.seen.workers = None;
    world.settle();
    let status = world.seen.workflow.status.clone().unwrap();
    let west = status.pools.iter().find(|p| p.region == "us-west").unwrap();
    assert_eq!((west.desired, west.needed), (Some(5), None));
}

#[test]
fn what_is_due_may_be_unknown_though_the_ledger_answers() {
    let mut world = settled();
    say(&mut world, |t| {
        t.standing.doubt = Some(Doubt::Stale);
        t.standing.outlook = None;
    });
    let (status, reason, _) = world.condition(conditions::BACKLOG_KNOWN);
    assert_eq!((&*status, &*reason), ("False", reasons::DEMAND_UNKNOWN));
    assert_eq!(world.condition(conditions::DEADLINES_FEASIBLE).0, "Unknown");
}
