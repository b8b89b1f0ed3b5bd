//! Tests what the model leaves out: several keys, changes of membership, and the conditions.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};

use super::super::conditions::key_conditions;
use super::super::round::{PROPOSAL_TIMEOUT, RETAINED_TOMBSTONES};
use super::super::{AcceptedLoss, KeySetId, KeyStatus, Keys, Role, RoundInput};
use super::{CLUSTERS, SymbolicCipher, TODAY, TOMORROW, key, start_time};
use crate::view::tests::store_in;
use crate::{ClusterView, Document};
use domicile_api::conditions::reasons::{
    AS_SPECIFIED, CLUSTER_UNREACHABLE, KEY_CONFLICT, KEYS_PENDING, KEYS_REMAIN, NOT_COORDINATED,
};

const SET: KeySetId = KeySetId::Backup;

#[derive(Default)]
struct Clusters {
    document: Arc<Document>,
    inputs: [RoundInput; 3],
    one_time_keys: [Option<String>; 3],
    listed: Vec<&'static str>,
    connected: Vec<usize>,
    now: Timestamp,
    rounds: usize,
}

impl Clusters {
    fn new() -> Self {
        Self {
            inputs: CLUSTERS.map(|_| RoundInput {
                role: Role::Participant,
                ..RoundInput::default()
            }),
            listed: CLUSTERS.into(),
            now: start_time(),
            ..Self::default()
        }
    }

    fn holding(keys: Keys) -> Self {
        let mut clusters = Self::new();
        clusters.inputs[0].mounted = keys;
        clusters.settle(&[0, 1, 2]);
        clusters
    }

    fn view(&self, cluster: usize) -> ClusterView {
        let mut listed = self.listed.clone();
        listed.swap(0, cluster);
        let connected = self.connected.iter().map(|c| CLUSTERS[*c].to_owned());
        ClusterView::new(
            &store_in(&listed),
            self.document.clone(),
            connected.collect(),
        )
    }

    fn status(&self) -> KeyStatus {
        KeyStatus::read(&self.view(0), &SET).unwrap()
    }

    /// Runs rounds in the `connected` clusters until they are idle.
    fn settle(&mut self, connected: &[usize]) {
        self.connected = connected.into();
        for cluster in connected.repeat(8) {
            self.rounds += 1;
            let cipher = SymbolicCipher {
                next_key: self.rounds.to_string(),
            };
            let mut view = self.view(cluster);
            let mut status = KeyStatus::read(&view, &SET).unwrap();
            let (input, one_time_key) =
                (&mut self.inputs[cluster], &mut self.one_time_keys[cluster]);
            input.now = self.now;
            let outcome = status.run_round(input, one_time_key.as_ref(), &cipher);
            [(_, input.mounted), (_, input.staged)] = outcome.secrets;
            (input.create, input.destroy) = Default::default();
            *one_time_key = outcome.one_time_key;
            status.write(&mut view, &SET).unwrap();
            self.document = view.document().clone();
        }
    }

    #[track_caller]
    fn assert_conditions(&self, reasons: [&str; 2], text: &str) {
        let conditions = key_conditions(&store_in(&self.listed), Some(&self.view(0)));
        assert_eq!([conditions[0].reason, conditions[1].reason], reasons);
        assert!(
            conditions.iter().any(|c| c.message.contains(text)),
            "{conditions:?}"
        );
    }
}

#[test]
fn the_first_key_waits_for_a_cluster_that_has_the_secret_but_not_the_workflow() {
    let mut clusters = Clusters::new();
    clusters.inputs[2] = RoundInput {
        mounted: key("hash", "restored"),
        ..RoundInput::default()
    };
    for _ in 0..2 {
        clusters.inputs[0].create = key("hash", "fresh");
        clusters.settle(&[0, 1]);
        clusters.now += PROPOSAL_TIMEOUT;
    }
    clusters.assert_conditions(
        [KEYS_PENDING, CLUSTER_UNREACHABLE],
        "cluster c has not reported",
    );
    clusters.settle(&[0, 1, 2]);
    assert_eq!(clusters.inputs[0].mounted, key("hash", "restored"));
}

#[test]
fn an_unused_key_is_replaced_when_its_only_holder_is_unreachable() {
    let mut clusters = Clusters::holding(Keys::new());
    clusters.inputs[2].create = key(TOMORROW, "stranded");
    clusters.settle(&[2]);
    for _ in 0..2 {
        clusters.now += PROPOSAL_TIMEOUT;
        clusters.inputs[0].create = key(TOMORROW, "replacement");
        clusters.settle(&[0, 1]);
    }
    assert_eq!(clusters.inputs[1].mounted, key(TOMORROW, "replacement"));
    clusters.settle(&[0, 1, 2]);
    assert_eq!(clusters.inputs[2].mounted, key(TOMORROW, "replacement"));
    assert!(clusters.inputs[2].staged.is_empty());
}

#[test]
fn a_single_holder_activates_a_key_only_shortly_before_its_day() {
    let mut clusters = Clusters::holding(Keys::new());
    clusters.inputs[0].create = key(TOMORROW, "k");
    for (hours, mounted) in [(0, 0), (10, 0), (1, 1)] {
        clusters.now += SignedDuration::from_hours(hours);
        clusters.settle(&[0]);
        assert_eq!(clusters.inputs[0].mounted.len(), mounted);
    }
    clusters.assert_conditions([KEYS_PENDING, AS_SPECIFIED], "has not reached cluster b, c");
    clusters.settle(&[1]);
    clusters.assert_conditions([NOT_COORDINATED; 2], "not connected");
}

#[test]
fn a_conflict_is_reported_until_the_entry_is_removed() {
    let mut clusters = Clusters::holding(key(TODAY, "first"));
    clusters.inputs[1].mounted = key(TODAY, "second");
    clusters.settle(&[0, 1, 2]);
    assert_eq!(clusters.inputs[1].mounted, key(TODAY, "second"));
    assert_eq!(clusters.status().fingerprints()[TODAY], "first");
    clusters.assert_conditions(
        [KEY_CONFLICT, AS_SPECIFIED],
        "s-backup-keys of cluster b differs",
    );
    clusters.inputs[1].mounted.clear();
    clusters.settle(&[0, 1, 2]);
    assert_eq!(clusters.inputs[1].mounted, key(TODAY, "first"));
}

#[test]
fn a_key_that_only_an_unreachable_cluster_holds_is_neither_lost_nor_destroyed() {
    let mut clusters = Clusters::holding(
        [key(TODAY, "k"), key(TOMORROW, "l")]
            .into_iter()
            .flatten()
            .collect(),
    );
    clusters.inputs[0].mounted.clear();
    clusters.inputs[1].mounted.clear();
    clusters.inputs[0].destroy = [TOMORROW.into()].into();
    clusters.settle(&[0, 1]);
    let status = clusters.status();
    assert!(status.is_held(TODAY) && !status.is_complete() && !status.is_destroyed(TODAY));

    clusters.listed.pop();
    clusters.settle(&[0, 1]);
    let status = clusters.status();
    assert!(!status.is_held(TODAY) && !status.is_destroyed(TODAY) && status.is_destroyed(TOMORROW));
}

#[test]
fn a_removed_cluster_is_named_until_its_disposal_is_confirmed() {
    let days = (1900..1950).map(|year| format!("epoch-{year}-01-01"));
    let mut clusters = Clusters::holding(days.clone().flat_map(|day| key(&day, &day)).collect());
    clusters.inputs[0].destroy = days.collect();
    // The confirmation has no effect on a member.
    clusters.inputs[1].destroyed_clusters = ["c".into()].into();
    clusters.settle(&[0, 1]);
    clusters.listed.pop();
    clusters.settle(&[0]);
    clusters.assert_conditions([AS_SPECIFIED, KEYS_REMAIN], "s-backup-keys of cluster c.");
    assert_eq!(clusters.status().registry.tombstones.len(), 50);

    clusters.settle(&[0, 1]);
    clusters.assert_conditions([AS_SPECIFIED; 2], "every cluster has deleted");
    assert_eq!(
        clusters.status().registry.tombstones.len(),
        RETAINED_TOMBSTONES
    );
    assert!(clusters.status().is_destroyed("epoch-1900-01-01"));
    assert!(!clusters.status().is_destroyed(TODAY));
}

#[test]
fn a_removed_cluster_receives_no_key() {
    let mut clusters = Clusters::holding(key(TODAY, "k"));
    clusters.inputs[2].mounted.clear();
    clusters.settle(&[2]);
    clusters.listed.pop();
    clusters.settle(&[0, 1]);
    let removed = &clusters.status().registry.clusters["c"];
    assert!(removed.request.is_some() && removed.envelope.is_none());
}

#[test]
fn a_rollback_does_not_revive_the_release_of_a_cluster_that_has_left() {
    let mut clusters = Clusters::new();
    clusters.inputs[0].mounted = key(TODAY, "k");
    clusters.settle(&[0, 1]);
    clusters.inputs[0].role = Role::Leaving;
    clusters.settle(&[0]);
    clusters.settle(&[1]);
    let released = clusters.document.clone();
    clusters.inputs[0].role = Role::Participant;
    clusters.inputs[1].role = Role::Leaving;
    clusters.settle(&[0, 1]);
    assert!(clusters.inputs[1].mounted.is_empty());

    clusters.document = released;
    clusters.inputs[0].role = Role::Leaving;
    clusters.settle(&[0, 1]);
    assert_eq!(clusters.inputs[0].mounted, key(TODAY, "k"));
}

#[test]
fn publishes_the_recent_public_keys_and_always_the_newest() {
    let days = ["2026-11-30", "2026-12-01", "2026-12-05"];
    let keys = days.map(|day| key(&format!("{day}.x"), &format!("private {day}")));
    let mut clusters = Clusters::holding(keys.into_iter().flatten().collect());
    assert_eq!(
        Vec::from_iter(clusters.status().recipients().into_keys()),
        days[1..]
    );
    clusters.now += SignedDuration::from_hours(1000);
    clusters.settle(&[0]);
    assert_eq!(
        Vec::from_iter(clusters.status().recipients().into_values()),
        days[2..]
    );
}

#[test]
fn the_latest_accepted_loss_wins() {
    let mut clusters = Clusters::new();
    let loss = |at| {
        Some(AcceptedLoss {
            at,
            annotations: [].into(),
        })
    };
    clusters.inputs[0].accepted_loss = loss(start_time());
    clusters.inputs[1].accepted_loss = loss(Timestamp::UNIX_EPOCH);
    clusters.settle(&[0, 1, 2]);
    assert_eq!(clusters.status().accepted_loss().unwrap().at, start_time());
}
