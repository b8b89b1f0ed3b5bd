//! Tests the CA rotation with three operators that share one coordination document.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::SignedDuration;
use proptest::prelude::*;

use super::{shared_secret_info, world_in_cluster};
use crate::coordination::CoordinationError;
use crate::store::tests::world::{World, sample_world};
use domicile_api::conditions::{CERTIFIED, STALLED, reasons};
use domicile_coordination::{ClusterView, Document};

const NAMES: [&str; 3] = ["us-west", "us-east", "eu-central"];
const ALL: [usize; 3] = [0, 1, 2];

/// The CA and the next CA of a shared Secret.
type SecretCas = (&'static str, Option<&'static str>);
const ORIGINAL: SecretCas = ("ca-1", None);
const NEXT: SecretCas = ("ca-1", Some("ca-2"));
const WRONG: SecretCas = ("ca-1", Some("ca-9"));
const FINAL: SecretCas = ("ca-2", None);

fn apply_secret(world: &mut World, (ca, next): SecretCas) {
    world.observed.secrets.shared = Some(Ok(shared_secret_info(ca, next)));
}

fn bundle(world: &World) -> &str {
    let cas = world.observed.secrets.cas.as_ref().unwrap();
    &cas.bundle_fingerprint
}

/// Makes the instances load their TLS Secrets.
fn load_certificates(world: &mut World) {
    let certificates = world.observed.secrets.certificates.clone();
    world.update_store(|store| {
        for entry in &mut store.status.as_mut().unwrap().instances {
            let certificate = &certificates[&entry.name];
            let trusted = certificate.bundle_fingerprint.split('+');
            entry.trusts = trusted.map(str::to_owned).collect();
            entry.signed_by.clone_from(&certificate.signer);
        }
    });
}

fn new_cluster(cluster: usize, secret: SecretCas) -> World {
    let mut world = world_in_cluster(NAMES[cluster]);
    world.observed.clusters = Err(CoordinationError::NotRead);
    apply_secret(&mut world, secret);
    world.settle();
    load_certificates(&mut world);
    world
}

#[derive(Clone)]
struct Clusters {
    worlds: Vec<World>,
    document: Arc<Document>,
}

impl Clusters {
    fn new() -> Self {
        let mut clusters = Self {
            worlds: ALL.map(|cluster| new_cluster(cluster, ORIGINAL)).into(),
            document: Arc::default(),
        };
        clusters.apply(&ALL, ORIGINAL);
        clusters
    }

    fn reconcile(&mut self, cluster: usize) {
        let world = &mut self.worlds[cluster];
        let connected = NAMES.map(str::to_owned).into();
        let mut view = ClusterView::new(&world.observed.store, self.document.clone(), connected);
        view.join();
        world.observed.clusters = Ok(view);
        let plan = world.plan();
        plan.steps.iter().for_each(|step| world.execute(step));
        world.write_status(&plan);
        self.document = world.observed.clusters.as_ref().unwrap().document().clone();
        self.assert_nobody_is_locked_out();
    }

    /// Checks every certificate against every bundle, both as loaded and as stored in Secrets.
    fn assert_nobody_is_locked_out(&self) {
        let (mut signers, mut bundles) = (BTreeSet::new(), BTreeSet::new());
        for world in &self.worlds {
            for entry in &world.observed.store.status.as_ref().unwrap().instances {
                signers.insert(entry.signed_by.clone().unwrap());
                bundles.insert(entry.trusts.join("+"));
            }
            for certificate in world.observed.secrets.certificates.values() {
                signers.insert(certificate.signer.clone().unwrap());
                bundles.insert(certificate.bundle_fingerprint.clone());
            }
        }
        let is_trusted = |signer: &String| bundles.iter().all(|bundle| bundle.contains(signer));
        assert!(signers.iter().all(is_trusted), "{signers:?} {bundles:?}");
    }

    fn run(&mut self, running: &[usize]) {
        for &cluster in running.iter().cycle().take(running.len() * 16) {
            self.reconcile(cluster);
            load_certificates(&mut self.worlds[cluster]);
        }
    }

    fn apply(&mut self, clusters: &[usize], secret: SecretCas) {
        for &cluster in clusters {
            apply_secret(&mut self.worlds[cluster], secret);
        }
        self.run(&ALL);
    }

    #[track_caller]
    fn assert_waiting(&self, cluster: usize, expected_bundle: &str, cause: &str) {
        let world = &self.worlds[cluster];
        let (_, reason, message) = world.condition(CERTIFIED);
        assert!(message.contains(cause), "{message}");
        assert_eq!(
            (bundle(world), &*reason),
            (expected_bundle, reasons::ROTATING)
        );
        assert_eq!(world.condition(STALLED).0, "False");
    }

    #[track_caller]
    fn assert_idle_with(&self, ca: &str) {
        for world in &self.worlds {
            let (_, reason, message) = world.condition(CERTIFIED);
            let state = (bundle(world), &*reason, world.plan().steps.len());
            assert_eq!(state, (ca, reasons::AS_SPECIFIED, 0), "{message}");
        }
    }
}

#[test]
fn a_late_wrong_or_missing_secret_stalls_and_is_named() {
    let mut clusters = Clusters::new();
    clusters.assert_idle_with("ca-1");
    clusters.apply(&[0, 1], NEXT);
    clusters.assert_waiting(0, "ca-1+ca-2", "eu-central has a different shared Secret");
    clusters.assert_waiting(2, "ca-1", "us-west has a different shared Secret");
    clusters.apply(&[2], WRONG);
    clusters.assert_waiting(0, "ca-1+ca-2", "whose newest CA is ca-9");
    let missing = crate::store::shared_secret::inspect("shared", None, clusters.worlds[2].now);
    clusters.worlds[2].observed.secrets.shared = Some(missing);
    clusters.run(&ALL);
    clusters.assert_waiting(0, "ca-1+ca-2", "eu-central has no usable shared Secret");

    clusters.apply(&[2], NEXT);
    clusters.assert_waiting(2, "ca-2+ca-1", "shared-secret consumers --finish");
    clusters.apply(&[0, 2], FINAL);
    clusters.assert_waiting(0, "ca-2+ca-1", "us-east still has the previous CA");
    apply_secret(&mut clusters.worlds[1], FINAL);
    clusters.reconcile(1);
    clusters.run(&[0, 2]);
    clusters.assert_waiting(0, "ca-2", "us-east still trusts the previous CA");
    clusters.run(&ALL);
    clusters.assert_idle_with("ca-2");
}

#[test]
fn a_lost_cluster_blocks_the_switch_until_it_is_unlisted() {
    let mut clusters = Clusters::new();
    clusters.worlds.pop();
    clusters.document = Arc::default();
    for world in &mut clusters.worlds {
        apply_secret(world, NEXT);
    }
    for cluster in [0, 1] {
        clusters.run(&[0, 1]);
        clusters.assert_waiting(0, "ca-1+ca-2", "eu-central is not reporting");
        clusters.worlds[cluster].update_store(|s| s.spec.clusters.retain(|c| c.name != NAMES[2]));
    }
    clusters.run(&[0, 1]);
    clusters.assert_waiting(0, "ca-2+ca-1", "--finish");
}

#[test]
fn a_withdrawn_ca_is_removed_unless_it_was_approved() {
    let mut clusters = Clusters::new();
    clusters.apply(&[0, 1], NEXT);
    let mut canceled = clusters.clone();
    canceled.apply(&ALL, ORIGINAL);
    canceled.assert_idle_with("ca-1");

    apply_secret(&mut clusters.worlds[2], NEXT);
    clusters.run(&[2]);
    clusters.apply(&[0], ORIGINAL);
    assert_eq!(bundle(&clusters.worlds[0]), "ca-2+ca-1");
    assert!(
        clusters.worlds[0]
            .condition(STALLED)
            .2
            .contains("can no longer be canceled")
    );
    clusters.apply(&ALL, NEXT);
    clusters.assert_waiting(0, "ca-2+ca-1", "--finish");
}

#[test]
fn an_expiring_ca_does_not_hide_its_rotation() {
    let mut clusters = Clusters::new();
    clusters.worlds[0].now += SignedDuration::from_hours(24 * (3650 - 179));
    clusters.apply(&[0], NEXT);
    clusters.assert_waiting(0, "ca-1+ca-2", "CA ca-1 expires on");
    assert_eq!(clusters.worlds[0].condition(CERTIFIED).0, "False");
}

#[test]
fn an_expiring_instance_certificate_does_not_hide_the_rotation() {
    let mut clusters = Clusters::new();
    clusters.apply(&[0, 1], NEXT);
    let world = &mut clusters.worlds[0];
    world.now += SignedDuration::from_hours(24 * 85);
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(world.condition(CERTIFIED).0, "False");
    clusters.assert_waiting(0, "ca-1+ca-2", "certificate renewal has been failing");
    clusters.assert_waiting(0, "ca-1+ca-2", "eu-central has a different shared Secret");
}

#[test]
fn a_cluster_can_be_rebuilt_in_each_stage() {
    let mut clusters = Clusters::new();
    for (updated, secret) in [
        (&ALL[..2], NEXT),
        (&ALL, NEXT),
        (&ALL[..2], FINAL),
        (&ALL, FINAL),
    ] {
        clusters.apply(updated, secret);
        let before = clusters.worlds[0].condition(CERTIFIED);
        clusters.worlds[1] = new_cluster(1, secret);
        clusters.assert_nobody_is_locked_out();
        clusters.run(&ALL);
        assert_eq!(clusters.worlds[0].condition(CERTIFIED), before);
    }
    clusters.assert_idle_with("ca-2");
}

#[test]
fn only_a_cluster_that_never_joined_follows_its_secret_without_the_others() {
    for (system_identifier, expected) in [(None, "ca-2+ca-1"), (Some("7".into()), "ca-1+ca-2")] {
        let mut world = new_cluster(1, NEXT);
        world.update_store(|s| s.status.as_mut().unwrap().system_identifier = system_identifier);
        apply_secret(&mut world, FINAL);
        world.settle();
        assert_eq!(bundle(&world), expected);
    }
}

#[test]
fn a_shared_ca_is_reported_before_expiry_and_rotated_with_time_for_clients() {
    let mut world = sample_world();
    apply_secret(&mut world, ORIGINAL);
    world.settle();
    for (days, status) in [(3650 - 181, "True"), (2, "False")] {
        world.now += SignedDuration::from_hours(24 * days);
        world.settle();
        assert_eq!(world.condition(CERTIFIED).0, status);
    }
    assert!(world.condition(CERTIFIED).2.contains("--next-ca"));
    for (minutes, (ca, next), expected) in [
        (0, NEXT, "ca-1+ca-2"),
        (9, FINAL, "ca-1+ca-2"),
        (1, FINAL, "ca-2+ca-1"),
        (2, FINAL, "ca-2+ca-1"),
        (1, FINAL, "ca-2"),
    ] {
        let mut secret = shared_secret_info(ca, next);
        secret.grace_period = SignedDuration::from_mins(10);
        world.observed.secrets.shared = Some(Ok(secret));
        world.now += SignedDuration::from_mins(minutes);
        world.settle();
        assert_eq!(bundle(&world), expected);
    }
    assert_eq!(world.condition(CERTIFIED).1, reasons::AS_SPECIFIED);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2))]

    #[test]
    fn no_order_of_events_locks_anybody_out(
        events in proptest::collection::vec((0usize..3, 0u8..40), 200),
    ) {
        let mut clusters = Clusters::new();
        clusters.apply(&[0, 1], NEXT);
        for (cluster, event) in events {
            let world = &mut clusters.worlds[cluster];
            match event {
                0 => apply_secret(world, if cluster == 2 { WRONG } else { ORIGINAL }),
                1..=3 => apply_secret(world, NEXT),
                4..=7 => apply_secret(world, FINAL),
                8..=15 => load_certificates(world),
                _ => clusters.reconcile(cluster),
            }
        }
        clusters.apply(&ALL, NEXT);
        clusters.apply(&ALL, FINAL);
        clusters.assert_idle_with("ca-2");
    }
}
