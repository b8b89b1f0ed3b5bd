//! Tests sequences of changes to two workflows: neither may erase data on which the other has a legal
//! hold whose loss was not accepted.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::SignedDuration;
use kube::ResourceExt;

use crate::workflow::ledger_identity;
use crate::workflow::ledger_summary::LedgerState;
use crate::workflow::tests::fake_cluster::FakeCluster;
use crate::workflow::tests::overlap::{pause, workflow_for};
use crate::workflow::tests::workflow_config;
use domicile_api::labels;

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Creates or edits the workflow, so that it erases this table.
    Apply(&'static str),
    Delete,
    Hold,
    Accept,
}

const CUSTOMER: Event = Event::Apply("customer");
const STAFF: Event = Event::Apply("staff");

#[derive(Clone)]
struct Member {
    cluster: FakeCluster,
    /// `None` while the workflow does not exist.
    table: Option<&'static str>,
    /// The tables with holds whose loss the other workflow has not accepted.
    held: BTreeSet<&'static str>,
}

impl Member {
    fn new() -> Self {
        let mut cluster = workflow_for(("", "customer"));
        cluster.update_store("main", |store| {
            store.status.get_or_insert_default().system_identifier = Some("1".into());
        });
        Self {
            cluster,
            table: None,
            held: BTreeSet::new(),
        }
    }

    fn erases(&self) -> bool {
        self.table.is_some() && !workflow_config(&self.cluster).suspends_erasures()
    }

    fn annotate(&mut self, name: &str, value: &str) {
        self.cluster.update_workflow(|w| {
            w.annotations_mut().insert(name.into(), value.into());
        });
    }

    /// Leaves the keys Secret and the ledger.
    fn delete(&mut self) {
        self.annotate(labels::ABANDON_REQUESTS, "true");
        self.cluster.delete_workflow();
        self.cluster.settle();
        self.cluster.update_workflow(|w| {
            (w.metadata.deletion_timestamp, w.metadata.annotations) = (None, None);
        });
        self.cluster.observed.children.clear();
        self.cluster.observed.pods.clear();
        self.cluster.observed.ledger = LedgerState::Unread;
    }
}

#[derive(Clone)]
struct History {
    members: [Member; 2],
    events: Vec<(usize, Event)>,
}

impl History {
    fn new(events: &[(usize, Event)]) -> Self {
        let start = Self {
            members: [Member::new(), Member::new()],
            events: Vec::new(),
        };
        let events = events.iter();
        events.fold(start, |history, &(number, event)| {
            history.then(number, event).unwrap()
        })
    }

    /// Returns `None` if the event is impossible or changes nothing.
    fn then(&self, number: usize, event: Event) -> Option<Self> {
        let mut next = self.clone();
        next.events.push((number, event));
        let member = &mut next.members[number];
        member.cluster.now += SignedDuration::from_secs(1);
        match (event, member.table) {
            (Event::Apply(table), current) if current != Some(table) => {
                let applied = workflow_for(("", table)).observed.workflow;
                let cluster = &mut member.cluster;
                cluster.update_workflow(|w| w.spec.targets.clone_from(&applied.spec.targets));
                member.table = Some(table);
            }
            (Event::Delete, Some(_)) => {
                member.delete();
                member.table = None;
            }
            (Event::Hold, Some(table)) if !workflow_config(&member.cluster).refuses_holds() => {
                let cluster = &mut member.cluster;
                cluster.ledger.last_hold_at = Some(cluster.now);
                cluster.ledger.last_active_hold_at = Some(cluster.now);
                cluster.tick();
                member.held.insert(table);
            }
            (Event::Accept, Some(_)) => {
                let problem = ledger_identity::problem(&member.cluster.observed)?;
                let (_, value) = problem.message.rsplit_once('=').unwrap();
                member.annotate(labels::ACCEPT_LOST_LEDGER, value);
                let problem = ledger_identity::problem(&member.cluster.observed);
                assert!(problem.is_none(), "{:?}", next.events);
                next.members[1 - number].held.clear();
            }
            _ => return None,
        }
        for turn in [number, 1 - number, number] {
            next.reconcile(turn);
        }
        Some(next)
    }

    fn reconcile(&mut self, number: usize) {
        let Some(table) = self.members[number].table else {
            return;
        };
        let other = &self.members[1 - number];
        let key = || ("ns".to_owned(), "other".to_owned());
        let is_held = other.held.contains(table);
        let claims = other.table.map(|_| other.cluster.observed.claims());
        let keys = other.cluster.observed.keys.clone();
        let member = &mut self.members[number];
        let observed = &mut member.cluster.observed;
        observed.neighbors = claims.map(|c| (key(), Arc::new(c))).into_iter().collect();
        observed.other_ledgers = keys
            .into_iter()
            .filter_map(|keys| Some((key(), keys.ledger?)))
            .collect();
        member.cluster.settle();
        assert!(!(is_held && member.erases()), "{:?}", self.events);
    }

    fn explore(&self, depth: usize) {
        if depth == 0 {
            return;
        }
        for number in 0..2 {
            for event in [CUSTOMER, STAFF, Event::Delete, Event::Hold, Event::Accept] {
                if let Some(next) = self.then(number, event) {
                    next.explore(depth - 1);
                }
            }
        }
    }
}

const HELD: [(usize, Event); 2] = [(0, CUSTOMER), (0, Event::Hold)];

fn after_hold(events: &[(usize, Event)]) -> History {
    History::new(&[&HELD[..], events].concat())
}

#[test]
#[ignore = "make soak: reconciles every history of three changes"]
fn no_three_changes_erase_held_data() {
    History::new(&HELD).explore(3);
}

#[test]
fn undoing_a_rename_resumes_erasures_once_nothing_is_lost_silently() {
    let renamed = after_hold(&[(0, Event::Delete), (1, CUSTOMER)]);
    for has_request in [false, true] {
        for order in [
            [(0, CUSTOMER), (1, Event::Delete)],
            [(1, Event::Delete), (0, CUSTOMER)],
        ] {
            let mut history = renamed.clone();
            let cluster = &mut history.members[1].cluster;
            (cluster.ledger.empty, cluster.ledger.open) = (!has_request, has_request.into());
            cluster.tick();
            for (number, event) in order {
                history = history.then(number, event).unwrap();
            }
            assert_eq!(history.members[0].erases(), !has_request);
            let accepted = history.then(0, Event::Accept).unwrap_or(history);
            assert!(accepted.members[0].erases());
        }
    }
}

#[test]
fn suspension_outlasts_the_other_workflows_holds_and_its_secret() {
    let mut history = after_hold(&[(0, Event::Delete), (1, CUSTOMER)]);
    history.members[0] = Member::new();
    history.reconcile(1);
    assert!(!history.members[1].erases());
    let accepted = history.then(1, Event::Accept).unwrap();
    assert!(accepted.members[1].erases());
    let config = workflow_config(&accepted.members[1].cluster);
    assert!(config.ledger_replacement.is_some(), "opt-outs are missing");
}

#[test]
fn paused_workflow_stays_suspended_after_an_edit_that_is_not_deployed() {
    let mut history = after_hold(&[(1, CUSTOMER)]);
    pause(&mut history.members[1].cluster);
    let edited = history.then(1, STAFF).unwrap();
    assert!(!edited.then(0, Event::Delete).unwrap().members[1].erases());
}

#[test]
fn acceptance_covers_a_return_but_no_later_hold() {
    let accept = (1, Event::Accept);
    let returned = after_hold(&[(0, Event::Delete), (1, CUSTOMER), accept, (0, CUSTOMER)]);
    assert!(returned.members[1].erases());

    let moved = [(0, STAFF), (1, CUSTOMER)];
    let held_again = [accept, (1, Event::Delete), (0, CUSTOMER), (0, Event::Hold)];
    let history = after_hold(&[&moved[..], &held_again, &moved].concat());
    assert!(!history.members[1].erases());
}
