//! Tests that lost keys are reported, and are replaced only after an administrator accepts the
//! loss.

use jiff::SignedDuration;
use kube::ResourceExt;

use super::super::lost_keys::current_confirmation_code;
use super::fake_cluster::FakeCluster;
use super::{cluster_with_requests, workflow_config};
use domicile_api::conditions::{KEYS_PRESENT, READY, RECONCILING, STALLED, reasons};
use domicile_api::labels;

/// Returns a cluster with three open requests whose keys Secret was deleted.
fn cluster_without_keys() -> FakeCluster {
    let mut cluster = cluster_with_requests(3);
    cluster.observed.keys = None;
    cluster.settle();
    cluster
}

fn accept_loss(cluster: &mut FakeCluster, code: &str) {
    let code = code.to_owned();
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::ACCEPT_LOST_KEYS.into(), code);
    });
}

fn is_confirmation_removed(cluster: &FakeCluster) -> bool {
    let annotations = cluster.observed.workflow.annotations();
    !annotations.contains_key(labels::ACCEPT_LOST_KEYS)
}

/// Simulates the workers closing the unreadable requests.
fn close_unreadable_requests(cluster: &mut FakeCluster) {
    cluster.ledger.open = 0;
    cluster.ledger.epochs.clear();
    cluster.tick();
    cluster.settle();
}

#[test]
fn reports_lost_keys_without_replacing_them() {
    let mut cluster = cluster_with_requests(3);
    cluster.observed.keys = None;
    let before = cluster.snapshot();
    cluster.settle();
    assert_eq!(cluster.snapshot(), before);
    for kind in [STALLED, KEYS_PRESENT] {
        let (_, reason, message) = cluster.condition(kind);
        assert_eq!(reason, reasons::KEYS_LOST);
        assert!(
            message.contains("Secret consumers-rights-keys is missing"),
            "{message}"
        );
        assert!(message.contains("accept-lost-keys consumers"), "{message}");
    }
    // The keys are not replaced while the ledger is unreachable either.
    cluster.ledger_reachable = false;
    cluster.tick();
    cluster.settle();
    assert_eq!(cluster.snapshot(), before);
}

#[test]
fn accepting_loss_replaces_keys_once() {
    let mut cluster = cluster_without_keys();
    cluster.now += SignedDuration::from_hours(1);
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    assert_eq!(code, "KeysLost@2026-12-04T12:00:00Z");
    accept_loss(&mut cluster, &code);
    // The gateways still encrypt with the old keys, so they must stop first.
    let plan = cluster.plan();
    assert!(cluster.observed.keys.is_none() && cluster.has_frontends());
    cluster.write_status(&plan);
    let (status, _, message) = cluster.condition(RECONCILING);
    assert_eq!(status, "True");
    assert!(
        message.contains("waiting for the gateways to stop"),
        "{message}"
    );
    assert_eq!(cluster.condition(STALLED).0, "False");
    cluster.settle();
    assert!(is_confirmation_removed(&cluster));
    assert!(cluster.has_frontends(), "gateways accept requests again");
    assert_eq!(workflow_config(&cluster).keys_lost_at, Some(cluster.now));
    assert_eq!(cluster.condition(READY).0, "True");
    let (status, _, message) = cluster.condition(KEYS_PRESENT);
    assert_eq!(status, "True");
    assert!(
        message.contains("before 2026-12-04T13:00:00Z were lost"),
        "{message}"
    );
    assert!(
        cluster.events.iter().any(|t| t.contains(
            "open requests submitted before 2026-12-04T13:00:00Z end in the unreadable state"
        )),
        "{:?}",
        cluster.events
    );
    close_unreadable_requests(&mut cluster);
    assert_eq!(cluster.planned_steps(), [""; 0]);

    // The same confirmation code does not apply to a later loss.
    cluster.now += SignedDuration::from_hours(1);
    cluster.ledger.open = 1;
    cluster.observed.keys = None;
    cluster.tick();
    cluster.settle();
    accept_loss(&mut cluster, &code);
    cluster.settle();
    assert!(is_confirmation_removed(&cluster) && cluster.observed.keys.is_none());
    assert_eq!(cluster.condition(STALLED).1, reasons::KEYS_LOST);
    assert!(
        cluster
            .events
            .last()
            .unwrap()
            .contains("does not match the current key loss"),
        "{:?}",
        cluster.events
    );
}

#[test]
fn accepted_loss_waits_for_ledger_and_survives_operator_crash() {
    let mut cluster = cluster_without_keys();
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    accept_loss(&mut cluster, &code);
    cluster.ledger_reachable = false;
    cluster.tick();
    cluster.settle();
    assert!(!is_confirmation_removed(&cluster) && cluster.observed.keys.is_none());
    cluster.ledger_reachable = true;
    cluster.tick();
    // If the operator crashes after any step, the restarted operator reaches the same state.
    let mut checkpoints = vec![cluster.clone()];
    for _ in 0..4 {
        let mut next = checkpoints.last().unwrap().clone();
        for step in next.plan().steps {
            next.apply_step(&step);
        }
        next.tick();
        checkpoints.push(next);
    }
    for checkpoint in checkpoints {
        for k in 0..=checkpoint.plan().steps.len() {
            let mut cluster = checkpoint.clone();
            for step in cluster.plan().steps.iter().take(k) {
                cluster.apply_step(step);
            }
            cluster.tick();
            cluster.settle();
            assert!(is_confirmation_removed(&cluster), "{k}");
            assert!(cluster.observed.keys.as_ref().unwrap().lost_at.is_some());
            let refused = cluster
                .events
                .iter()
                .any(|t| t.contains("ignored the annotation"));
            assert!(!refused, "{:?}", cluster.events);
        }
    }
}

#[test]
fn removes_confirmation_when_no_key_is_lost() {
    let mut cluster = cluster_with_requests(3);
    accept_loss(&mut cluster, "KeysLost@2026-12-04T12:00:00Z");
    let before = cluster.observed.keys.clone();
    cluster.settle();
    assert!(is_confirmation_removed(&cluster));
    assert_eq!(cluster.observed.keys, before);
    assert!(cluster.events.last().unwrap().contains("no key is missing"));
}

/// An older backup of the Secret was restored, which lacks some daily keys.
#[test]
fn reports_missing_daily_key_while_workflow_stays_ready() {
    let mut cluster = cluster_with_requests(3);
    let day = |d: &str| d.parse().unwrap();
    cluster.ledger.epochs = [day("2026-11-20"), day("2026-12-04")].into();
    let keys = cluster.observed.keys.as_mut().unwrap();
    keys.epochs = [day("2026-11-20")].into();
    cluster.tick();
    cluster.settle();
    let today = day("2026-12-04");
    let epochs = |cluster: &FakeCluster| cluster.observed.keys.clone().unwrap().epochs;
    assert!(
        !epochs(&cluster).contains(&today),
        "requests were encrypted with the lost key"
    );
    assert!(
        epochs(&cluster).contains(&day("2026-12-05")),
        "new requests can be encrypted"
    );
    assert_eq!(cluster.condition(READY).0, "True");
    let (status, reason, message) = cluster.condition(KEYS_PRESENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::KEYS_DAMAGED)
    );
    assert!(message.contains("encrypted with (2026-12-04)"), "{message}");
    // A restarted operator that has not read the ledger yet keeps the condition's transition time.
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    let ledger_state = std::mem::take(&mut cluster.observed.ledger);
    cluster.now += SignedDuration::from_mins(5);
    let plan = cluster.plan();
    cluster.write_status(&plan);
    assert_eq!(
        current_confirmation_code(&cluster.observed.workflow),
        Some(code.clone())
    );
    cluster.observed.ledger = ledger_state;

    accept_loss(&mut cluster, &code);
    cluster.settle();
    assert!(is_confirmation_removed(&cluster) && epochs(&cluster).contains(&today));
    assert!(
        epochs(&cluster).contains(&day("2026-11-20")),
        "valid keys are kept"
    );
    let config = workflow_config(&cluster);
    assert_eq!(config.keys_lost_at, None);
    assert_eq!(config.lost_days, [(today, cluster.now)].into());
    assert_eq!(cluster.condition(KEYS_PRESENT).0, "True");

    // Losing the replacement key of the same day is a new loss.
    let keys = cluster.observed.keys.as_mut().unwrap();
    keys.epochs.remove(&today);
    cluster.tick();
    cluster.settle();
    assert_eq!(cluster.condition(KEYS_PRESENT).1, reasons::KEYS_DAMAGED);
}

/// Losing the key of an earlier day does not affect requests encrypted with other keys.
#[test]
fn accepting_loss_spares_requests_of_other_days() {
    let mut cluster = cluster_with_requests(3);
    let day = |d: &str| d.parse().unwrap();
    cluster.ledger.epochs = [day("2026-11-20"), day("2026-12-04")].into();
    cluster.tick();
    cluster.settle();
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    accept_loss(&mut cluster, &code);
    cluster.settle();
    let config = workflow_config(&cluster);
    assert_eq!(config.keys_lost_at, None);
    assert_eq!(config.lost_days, [(day("2026-11-20"), cluster.now)].into());
    let (status, _, message) = cluster.condition(KEYS_PRESENT);
    assert_eq!(status, "True");
    assert!(
        message.contains("the daily keys for 2026-11-20 were lost"),
        "{message}"
    );
}

#[test]
fn corrupt_keys_stall_workflow_until_loss_is_accepted() {
    let mut cluster = cluster_with_requests(0);
    let keys = cluster.observed.keys.as_mut().unwrap();
    keys.has_hash_key = false;
    keys.damaged = ["hash".to_owned(), "epoch-2026-12-1".to_owned()].into();
    cluster.settle();
    let (_, reason, message) = cluster.condition(STALLED);
    assert_eq!(reason, reasons::KEYS_LOST);
    assert!(
        message.contains("has no valid \"hash\" key and has corrupt keys (epoch-2026-12-1)"),
        "{message}"
    );
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    accept_loss(&mut cluster, &code);
    cluster.settle();
    assert_eq!(cluster.condition(READY).0, "True");
    // All open requests remain readable.
    assert_eq!(workflow_config(&cluster).keys_lost_at, None);
}

#[test]
fn open_requests_block_deletion_even_if_keys_are_lost() {
    let mut cluster = cluster_without_keys();
    cluster.delete_workflow();
    cluster.settle();
    assert!(!cluster.observed.workflow.finalizers().is_empty());
    let code = current_confirmation_code(&cluster.observed.workflow).unwrap();
    accept_loss(&mut cluster, &code);
    cluster.settle();
    assert!(!cluster.observed.workflow.finalizers().is_empty());
    close_unreadable_requests(&mut cluster);
    // The gateways stop first.
    cluster.tick();
    cluster.settle();
    assert!(cluster.observed.workflow.finalizers().is_empty());
}

/// This happens if the Secret was restored with `kubectl create secret`, for example.
#[test]
fn unlabeled_keys_secret_is_not_a_key_loss() {
    let mut cluster = cluster_without_keys();
    cluster.observed.keys_unlabeled = true;
    cluster.settle();
    for kind in [STALLED, KEYS_PRESENT] {
        let (_, reason, message) = cluster.condition(kind);
        assert_eq!(reason, reasons::NAME_TAKEN);
        assert!(
            message.contains("domicile.dev/workflow=consumers"),
            "{message}"
        );
    }
    assert_eq!(current_confirmation_code(&cluster.observed.workflow), None);
}
