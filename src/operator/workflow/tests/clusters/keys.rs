//! Gives the in-memory clusters the key replication protocol, and tests the key planners with it.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use serde_json::{from_value, json};

use super::{CENTRAL, EAST, FakeCluster, WEST, WORKFLOW, World, assert_condition, workflow_config};
use crate::coordination::CoordinationError;
use crate::coordination::keys::KeyChange;
use crate::workflow::keys::KeyInventory;
use crate::workflow::lost_keys::current_confirmation_code;
use domicile_api::conditions::{KEYS_PRESENT, READY, reasons};
use domicile_api::labels;
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{
    AcceptedLoss, Cipher, KeyId, KeySetId, KeyStatus, Keys, Role, RoundInput,
};

/// Sends keys in plaintext. A key's fingerprint is its hexadecimal value.
struct NoCipher;

impl Cipher for NoCipher {
    type OneTimeKey = ();

    fn generate(&self) {}

    fn recipient<'a>(&self, (): &'a ()) -> &'a str {
        ""
    }

    fn encrypt(&self, _: &str, keys: &[&[u8]]) -> Option<String> {
        Some(json!(keys).to_string())
    }

    fn decrypt(&self, (): &(), envelope: &str) -> Option<BTreeMap<String, Vec<u8>>> {
        let keys: Vec<Vec<u8>> = serde_json::from_str(envelope).unwrap();
        Some(
            keys.into_iter()
                .map(|key| (hex::encode(&key), key))
                .collect(),
        )
    }

    fn public_key(&self, _: &[u8]) -> Option<String> {
        None
    }
}

/// The mounted and the staged keys of one cluster.
#[derive(Default)]
pub(super) struct KeySecrets(BTreeMap<KeySetId, (Keys, Keys)>);

impl KeySecrets {
    pub(super) fn sync(&mut self, cluster: &mut FakeCluster, view: &mut ClusterView) {
        for set in [KeySetId::Requests, KeySetId::Cookies] {
            self.apply(cluster, view, (set(WORKFLOW.into()), KeyChange::default()));
        }
    }

    pub(super) fn apply(
        &mut self,
        cluster: &mut FakeCluster,
        view: &mut ClusterView,
        (set, change): (KeySetId, KeyChange),
    ) {
        let observed = &mut cluster.observed;
        let inventory = match set {
            _ if !observed.locality().is_shared() => return,
            KeySetId::Cookies(_) if observed.workflow.spec.desk.is_none() => return,
            KeySetId::Cookies(_) => &mut observed.cookie_keys,
            _ => &mut observed.keys,
        };
        let (mounted, staged) = self.0.entry(set.clone()).or_default();
        let identify = |(name, ByteString(key))| {
            (
                KeyId {
                    name,
                    fingerprint: hex::encode(&key),
                },
                key,
            )
        };
        let input = RoundInput {
            role: Role::Participant,
            mounted: mounted.clone(),
            staged: staged.clone(),
            create: change.create.into_iter().map(identify).collect(),
            destroy: change.destroy,
            accepted_loss: change.loss.map(|loss| AcceptedLoss {
                at: cluster.now,
                annotations: loss.annotations,
            }),
            now: cluster.now,
            ..RoundInput::default()
        };
        let mut status = KeyStatus::read(view, &set).unwrap();
        [(_, *mounted), (_, *staged)] = status.run_round(&input, Some(&()), &NoCipher).secrets;
        status.write(view, &set).unwrap();

        let data = mounted
            .iter()
            .map(|(id, key)| (id.name.clone(), ByteString(key.clone())));
        let mut secret = Secret {
            data: Some(data.collect()),
            ..Secret::default()
        };
        secret.metadata.annotations = status.accepted_loss().map(|loss| loss.annotations.clone());
        *inventory = (!mounted.is_empty()).then(|| KeyInventory::from_secret(&secret));
        if inventory.is_some() {
            observed
                .secrets
                .insert(set.secret_name("main"), "uid".into());
        }
    }
}

impl World {
    fn with_open_request() -> Self {
        let mut world = Self::settled();
        world.set_backlog(&["accounts"]);
        for cluster in &mut world.clusters {
            cluster.ledger.empty = false;
            cluster.ledger.epochs.insert("2026-12-04".parse().unwrap());
        }
        world
    }

    fn accept_loss(&mut self, n: usize, code: &str) {
        self.clusters[n].update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_KEYS.into(), code.into());
        });
        self.settle();
    }

    /// Returns the days of the month for which all clusters have the same key.
    fn key_days(&self, set: fn(String) -> KeySetId) -> Vec<&str> {
        assert!(self.keys.iter().all(|keys| keys.0 == self.keys[WEST].0));
        let ids = self.keys[WEST].0[&set(WORKFLOW.into())].0.keys();
        ids.filter_map(|id| id.name.strip_prefix("epoch-2026-12-"))
            .collect()
    }
}

#[test]
fn a_rebuilt_cluster_fetches_the_keys_and_cannot_accept_their_loss() {
    for is_reset in [false, true] {
        let mut world = World::with_open_request();
        let original = std::mem::take(&mut world.keys[EAST]);
        if is_reset {
            world.document = Default::default();
        }
        world.connected = vec![EAST];
        world.accept_loss(EAST, "KeysLost@2026-12-04T12:00:00Z");
        assert_eq!(world.clusters[EAST].condition(KEYS_PRESENT).0, "True");
        let (status, _, message) = world.clusters[EAST].condition(READY);
        assert!(
            status == "False" && message.contains("encryption keys"),
            "{message}"
        );

        world.connected = vec![WEST, EAST, CENTRAL];
        world.settle();
        assert_eq!(world.keys[EAST].0, original.0);
        assert_eq!(workflow_config(&world.clusters[EAST]).keys_lost_at, None);
    }
}

#[test]
fn a_loss_stops_all_gateways_and_is_accepted_in_one_cluster() {
    let mut world = World::with_open_request();
    world.keys = Default::default();
    world.settle();
    for cluster in &world.clusters {
        assert_condition(cluster, KEYS_PRESENT, reasons::KEYS_LOST, "is missing");
        assert!(!cluster.has_frontends());
    }
    let code = current_confirmation_code(&world.clusters[EAST].observed.workflow);
    world.accept_loss(EAST, &code.unwrap());
    assert_eq!(world.key_days(KeySetId::Requests), ["04", "05"]);
    for cluster in &world.clusters {
        assert_eq!(workflow_config(cluster).keys_lost_at, Some(cluster.now));
        assert!(cluster.has_frontends());
    }
}

#[test]
fn keys_rotate_although_the_clocks_are_on_different_days() {
    let mut world = World::with_open_request();
    world.edit(&[WEST, EAST, CENTRAL], |spec| {
        spec.desk = from_value(json!({})).unwrap();
    });
    for day in 4..=6 {
        for cluster in &mut world.clusters {
            cluster.now = format!("2026-12-0{day}T23:59:55Z").parse().unwrap();
        }
        world.clusters[EAST].now += SignedDuration::from_secs(10);
        world.settle();
    }
    assert_eq!(world.key_days(KeySetId::Requests), ["04", "06", "07", "08"]);
    assert_eq!(world.key_days(KeySetId::Cookies), ["06", "07", "08"]);
}

#[test]
fn no_key_changes_without_the_coordination_database_or_the_store() {
    let cluster = &mut World::settled().clusters[WEST];
    let changes_keys =
        |cluster: &FakeCluster| cluster.plan().steps.iter().any(|step| step.changes_keys());
    cluster.now += SignedDuration::from_hours(24);
    assert!(changes_keys(cluster));
    cluster
        .observed
        .clusters
        .views
        .insert("main".into(), Err(CoordinationError::NotRead));
    assert!(!changes_keys(cluster));
    cluster.observed.stores.clear();
    assert!(!changes_keys(cluster));
}
