//! Tests that a CA rotation completes and never locks out an instance.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use kube::ResourceExt;
use proptest::prelude::*;

use super::super::ca_rotation::grace_period::DEFAULT_CLIENT_GRACE_PERIOD;
use super::super::step::Step;
use super::world::{World, sample_world};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;

fn settled_world() -> World {
    let mut world = sample_world();
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    world
}

fn request_rotation(world: &mut World, value: &str) {
    world.update_store(|s| {
        s.annotations_mut()
            .insert(labels::ROTATE_AUTHORITY.into(), value.into());
    });
}

fn is_rotation_requested(world: &World) -> bool {
    world
        .observed
        .store
        .annotations()
        .contains_key(labels::ROTATE_AUTHORITY)
}

fn certified_condition(world: &World) -> (String, String) {
    let (status, reason, message) = world.condition(conditions::CERTIFIED);
    assert_eq!(status, "True");
    (reason, message)
}

/// Returns the trusted CAs, with the active one first.
fn bundle(world: &World) -> &str {
    &world
        .observed
        .secrets
        .cas
        .as_ref()
        .unwrap()
        .bundle_fingerprint
}

fn signers(world: &World) -> BTreeSet<String> {
    let certificates = world.observed.secrets.certificates.values();
    certificates.filter_map(|f| f.signer.clone()).collect()
}

fn only_signer(signer: &str) -> BTreeSet<String> {
    [signer.to_owned()].into()
}

fn rotation_event_reasons(world: &World) -> Vec<&str> {
    let event_reasons = world.events.iter().map(|(reason, _)| reason.as_str());
    event_reasons
        .filter(|r| r.starts_with("Authority") || r.starts_with("Rotation"))
        .collect()
}

#[test]
fn rotation_adds_and_activates_new_ca_then_retires_old_one() {
    let mut world = settled_world();
    assert_eq!(bundle(&world), "ca-1");
    assert_eq!(
        certified_condition(&world),
        (
            reasons::AS_SPECIFIED.to_owned(),
            "CA ca-1 is active and expires on 1979-12-30".to_owned()
        )
    );
    request_rotation(&mut world, "1h");
    world.settle();
    assert!(
        !is_rotation_requested(&world),
        "the annotation is removed once the rotation starts"
    );
    assert_eq!(bundle(&world), "ca-1+ca-2");
    assert_eq!(signers(&world), only_signer("ca-1"));
    assert_eq!(
        certified_condition(&world).1,
        "CA rotation in progress: CA ca-2 becomes active at 1970-01-01T01:00:00Z; clients must load the new CA bundle before then"
    );
    let app_secret_hash = world.observed.secrets.app_secret_hash.clone();
    let requeue_after = world.plan().requeue_after.unwrap();
    assert_eq!(requeue_after.as_secs(), 3600);

    world.now += SignedDuration::from_mins(59);
    assert_eq!(world.settle(), 1);
    assert_eq!(signers(&world), only_signer("ca-1"));

    world.now += SignedDuration::from_mins(1);
    world.settle();
    assert_eq!(signers(&world), only_signer("ca-2"));
    assert_eq!(bundle(&world), "ca-2");
    assert_ne!(
        world.observed.secrets.app_secret_hash, app_secret_hash,
        "the application Secret gets the new bundle"
    );
    assert_eq!(certified_condition(&world).0, reasons::AS_SPECIFIED);
    assert_eq!(
        rotation_event_reasons(&world),
        [
            "AuthorityAnnounced",
            "AuthoritySwitched",
            "AuthorityRetired"
        ]
    );
}

#[test]
fn rotation_waits_for_lagging_instances_and_names_them() {
    let mut world = settled_world();
    world.stale_tls = ["consumers-2".to_owned()].into();
    request_rotation(&mut world, "0s");
    world.settle();
    assert_eq!(bundle(&world), "ca-1+ca-2");
    assert_eq!(
        certified_condition(&world),
        (
            reasons::ROTATING.to_owned(),
            "CA rotation in progress: CA ca-2 replaces CA ca-1 once all instances trust it; waiting for consumers-2"
                .to_owned()
        )
    );
    world.stale_tls.clear();
    world.run_pods();
    world.stale_tls = ["consumers-3".to_owned()].into();
    world.settle();
    assert_eq!(bundle(&world), "ca-2+ca-1", "the old CA is still in use");
    assert_eq!(
        certified_condition(&world).1,
        "CA rotation in progress: CA ca-2 is active, and the previous CA remains trusted until all instances use new certificates; \
         waiting for consumers-3"
    );
    world.stale_tls.clear();
    world.run_pods();
    world.stale_tls = ["consumers-1".to_owned()].into();
    world.settle();
    assert_eq!(bundle(&world), "ca-2");
    assert_eq!(
        certified_condition(&world),
        (
            reasons::ROTATING.to_owned(),
            "CA rotation in progress: CA ca-2 is active; waiting for consumers-1 to stop trusting the previous CA".to_owned()
        )
    );
    request_rotation(&mut world, "0s");
    world.settle();
    assert!(
        is_rotation_requested(&world),
        "a new rotation waits for the current one"
    );
    world.stale_tls.clear();
    world.run_pods();
    world.settle();
    assert_eq!(bundle(&world), "ca-3");
}

#[test]
fn rotates_ca_automatically_180_days_before_expiry() {
    let mut world = settled_world();
    world.now += SignedDuration::from_hours(24 * (3650 - 181));
    world.settle();
    assert_eq!(bundle(&world), "ca-1", "only the certificates were renewed");
    world.now += SignedDuration::from_hours(48);
    world.settle();
    assert_eq!(bundle(&world), "ca-1+ca-2");
    world.now += DEFAULT_CLIENT_GRACE_PERIOD;
    world.settle();
    assert_eq!(bundle(&world), "ca-2");
}

#[test]
fn renews_certificates_while_paused_or_without_policy() {
    let pause: fn(&mut World) = |world| {
        world.update_store(|s| {
            let annotations = s.annotations_mut();
            annotations.insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
        });
    };
    for suspend in [pause, |world| world.observed.residency.policy = None] {
        let mut world = settled_world();
        suspend(&mut world);
        assert!(world.plan().steps.is_empty());
        world.now += SignedDuration::from_hours(24 * 61);
        let renewed = world.plan().steps;
        assert_eq!(renewed.len(), world.observed.secrets.certificates.len());
        let issues_certificate = |step: &Step| matches!(step, Step::IssueCertificate { .. });
        assert!(renewed.iter().all(issues_certificate), "{renewed:?}");
    }
}

#[test]
fn recreates_lost_ca_without_breaking_mutual_trust() {
    let mut world = settled_world();
    world.observed.secrets.cas = None;
    world.observed.secrets.uids.remove("consumers-ca");
    world.stale_tls = ["consumers-2".to_owned()].into();
    world.settle();
    assert_eq!(bundle(&world), "ca-2+ca-1");
    assert_eq!(
        signers(&world),
        only_signer("ca-1"),
        "consumers-2 does not trust the new CA yet"
    );
    world.stale_tls.clear();
    world.run_pods();
    world.settle();
    assert_eq!(signers(&world), only_signer("ca-2"));
    assert_eq!(bundle(&world), "ca-2");
}

#[test]
fn rejects_invalid_grace_period_with_event() {
    for (value, cause) in [
        ("tomorrow", "the value is not a duration"),
        ("-1h", "the duration must not be negative"),
        ("1000h", "the duration must not exceed 30 days (720h)"),
        ("", "the value is not a duration"),
    ] {
        let mut world = settled_world();
        request_rotation(&mut world, value);
        world.settle();
        assert!(!is_rotation_requested(&world));
        assert_eq!(bundle(&world), "ca-1");
        let (_, note) = world.events.last().unwrap();
        assert_eq!(
            *note,
            format!(
                "invalid value {value:?} for the annotation domicile.dev/rotate-authority: {cause}. Specify how long clients have to \
                 load the new CA bundle, for example \"10m\""
            )
        );
    }
}

#[test]
fn reports_certificate_that_is_about_to_expire() {
    let mut world = settled_world();
    world.now += SignedDuration::from_hours(24 * 85);
    let plan = world.plan();
    world.write_status(&plan);
    let (status, reason, message) = world.condition(conditions::CERTIFIED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::ENDS_SOON)
    );
    assert!(message.contains("the certificate of consumers-1 expires on 1970-04-01"));
}

#[derive(Clone, Debug)]
enum Action {
    RequestRotation(u8),
    WaitHours(u16),
    ReloadSecret(usize),
    ReloadAllSecrets,
    LoseCa,
    KillPod(usize),
    Reconcile(u8),
}

fn action_strategy() -> impl Strategy<Value = Action> {
    prop_oneof![
        2 => (0..3u8).prop_map(Action::RequestRotation),
        3 => (0..2000u16).prop_map(Action::WaitHours),
        3 => (0..3usize).prop_map(Action::ReloadSecret),
        2 => Just(Action::ReloadAllSecrets),
        1 => Just(Action::LoseCa),
        1 => (0..3usize).prop_map(Action::KillPod),
        4 => (1..8u8).prop_map(Action::Reconcile),
    ]
}

/// Returns the trusted CAs and the certificate's signer that each running instance reports.
fn reported_tls(world: &World) -> BTreeMap<String, (Vec<String>, String)> {
    let entries = world
        .observed
        .store
        .status
        .iter()
        .flat_map(|s| &s.instances);
    entries
        .filter(|e| {
            world
                .observed
                .workload
                .pods
                .iter()
                .any(|p| p.name_any() == e.name)
        })
        .filter_map(|e| {
            let signer = e.signed_by.clone()?;
            Some((e.name.clone(), (e.trusts.clone(), signer)))
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// For any sequence of rotation requests, lost CAs and slow Secret updates, all instances trust
    /// each other after every step. Once all Secrets have been reloaded, one CA remains and has
    /// signed every certificate.
    #[test]
    fn instances_trust_each_other_after_every_step(actions in proptest::collection::vec(action_strategy(), 1..30)) {
        let mut world = settled_world();
        let instances: BTreeSet<String> = world.observed.workload.pods.iter().map(ResourceExt::name_any).collect();
        world.stale_tls.clone_from(&instances);
        let check_mutual_trust = |world: &World| {
            let reported = reported_tls(world);
            for (a, (_, signer)) in &reported {
                for (b, (trusts, _)) in &reported {
                    prop_assert!(trusts.contains(signer), "{} trusts {:?} but {} is signed by {}", b, trusts, a, signer);
                }
            }
            Ok(())
        };
        for action in &actions {
            match action {
                Action::RequestRotation(n) => request_rotation(&mut world, ["0s", "5m", "soon"][usize::from(*n)]),
                Action::WaitHours(hours) => world.now += SignedDuration::from_hours(i64::from(*hours)),
                Action::ReloadSecret(n) => {
                    let name = format!("consumers-{}", n + 1);
                    world.stale_tls.remove(&name);
                    world.run_pods();
                    world.stale_tls.clone_from(&instances);
                }
                Action::ReloadAllSecrets => {
                    world.stale_tls.clear();
                    world.run_pods();
                    world.stale_tls.clone_from(&instances);
                }
                Action::LoseCa => {
                    world.observed.secrets.cas = None;
                    world.observed.secrets.uids.remove("consumers-ca");
                }
                Action::KillPod(n) => {
                    // The recreated pod starts with the current content of its Secret.
                    let name = format!("consumers-{}", n + 1);
                    world.observed.workload.pods.retain(|p| p.name_any() != name);
                    world.stale_tls.remove(&name);
                    for _ in 0..2 {
                        for step in world.plan().steps {
                            world.execute(&step);
                        }
                        world.run_pods();
                    }
                    world.stale_tls.insert(name);
                }
                Action::Reconcile(steps) => {
                    // The reconciliation may be interrupted after any step.
                    let plan = world.plan();
                    for step in plan.steps.iter().take(usize::from(*steps)) {
                        world.execute(step);
                        world.run_pods();
                        check_mutual_trust(&world)?;
                    }
                    world.write_status(&plan);
                }
            }
            let renewal_overdue = matches!(action, Action::WaitHours(_)) && world.observed.secrets.certificates.values().any(|f| f.is_about_to_expire(world.now));
            if renewal_overdue {
                // No certificate was renewed for two months, which is outside the scope of this
                // property.
                return Ok(());
            }
            check_mutual_trust(&world)?;
        }
        world.stale_tls.clear();
        world.update_store(|s| { s.annotations_mut().clear(); });
        for _ in 0..3 {
            world.run_pods();
            world.settle();
            world.now += DEFAULT_CLIENT_GRACE_PERIOD;
        }
        let cas = world.observed.secrets.cas.clone().unwrap();
        prop_assert_eq!(&cas.bundle_fingerprint, &cas.active.id);
        prop_assert_eq!(signers(&world), only_signer(&cas.active.id));
        let issues_certificate = |s: &Step| matches!(s, Step::IssueCertificate { .. });
        prop_assert!(!world.plan().steps.iter().any(issues_certificate));
    }
}
