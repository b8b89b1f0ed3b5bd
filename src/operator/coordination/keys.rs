//! Runs the key replication protocol of `domicile_coordination::keys` against the Secrets of this
//! cluster. The controllers decide when a key is created or destroyed, as they do in a single
//! cluster, and pass that change to [`replicate`] instead of writing the Secret.
//!
//! - `cipher`: encrypts keys for another operator
//! - `key_set`: the local cluster's role, and the ownership of the Secrets
//! - [`leftovers`]: mounts the staged keys of a store that has shrunk to one cluster
//! - `secret`: reads and writes one Secret
//! - [`task`]: keeps every key set in sync, independently of the controllers

mod cipher;
mod key_set;
pub mod leftovers;
mod secret;
pub mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

use self::cipher::AgeCipher;
pub use self::key_set::KeySet;
use self::secret::{KeySecret, identify, parse_accepted_loss};
use super::{Coordinators, lock, transact};
use crate::common::context::{Context, backoff, format_error};
use crate::common::key_names::NamedKeys;
use domicile_api::{PrivacyDataStore, RightsWorkflow, labels};
use domicile_coordination::keys::{KeySetId, KeyStatus, Role, RoundInput, SecretKind};
use domicile_shared::encryption::KeyPair;

/// Each write of a Secret is reported in another round. Staging and mounting a key takes three.
const MAX_ROUNDS: usize = 8;

/// The in-memory state of a store's key sets. The inner lock serializes the rounds of a set.
pub(super) type KeySetStates = Mutex<BTreeMap<KeySetId, Arc<tokio::sync::Mutex<KeySetState>>>>;

#[derive(Default)]
pub(super) struct KeySetState {
    /// Never persisted or logged: crypto-shredding depends on that.
    one_time_key: Option<Arc<KeyPair>>,
    /// The UID of the workflow that is leaving, and must not fetch its keys again.
    leaving_owner: Option<String>,
    write_failure: Option<WriteFailure>,
}

/// A failed write of a Secret discards the received keys. Requesting them again changes the
/// document, which triggers the next round, so all callers must back off.
struct WriteFailure {
    /// The number of failures since a round last wrote successfully.
    count: u32,
    at: Instant,
    message: String,
}

/// A change to a key set in all clusters.
#[derive(Default)]
pub struct KeyChange {
    /// New keys. Each is discarded if any cluster already has a key for its purpose and day.
    pub create: NamedKeys,
    pub destroy: BTreeSet<String>,
    pub loss: Option<LossAcceptance>,
}

pub struct LossAcceptance {
    /// The annotations that record the loss on the Secret in every cluster.
    pub annotations: BTreeMap<String, String>,
    /// The [`inventory_version`] in which the loss was found.
    pub version: String,
}

pub struct ReplicatedKeys {
    pub status: KeyStatus,
    /// The local Secret, which holds no destroyed key.
    pub secret: Option<Secret>,
}

/// Identifies the available keys of all clusters, as a resource version does for one Secret. It is
/// empty if there are none.
#[must_use]
pub fn inventory_version(status: &KeyStatus) -> String {
    Vec::from_iter(status.available_names()).join(",")
}

/// Returns whether the workflow's keys are replicated. A shadow workflow exists in one cluster.
#[must_use]
pub fn is_replicated(workflow: &RightsWorkflow, store: &PrivacyDataStore) -> bool {
    workflow.spec.ledger_ref.name == store.name_any()
        && store.spec.is_multi_cluster()
        && !workflow.is_shadow()
}

/// Commits `change`, and runs rounds until the local Secrets agree with the record. It does not
/// wait for other clusters, so a new key is usually not mounted yet.
pub async fn replicate(
    ctx: &Context,
    set: &KeySet<'_>,
    mut change: KeyChange,
) -> anyhow::Result<ReplicatedKeys> {
    let coordinator = Coordinators::of(ctx).get(set.store);
    let state = lock(&coordinator.key_sets)
        .entry(set.id.clone())
        .or_default()
        .clone();
    let mut state = state.lock().await;
    if let Some(failure) = &state.write_failure
        && failure.at.elapsed() < backoff(failure.count)
    {
        bail!("{}", failure.message);
    }
    for _ in 0..MAX_ROUNDS {
        let round = run_round(ctx, set, &mut state, std::mem::take(&mut change));
        if let Some(keys) = Box::pin(round).await? {
            return Ok(keys);
        }
    }
    bail!(
        "failed to replicate the keys in Secret {}: it keeps changing; check whether another controller writes it",
        set.secret_name(SecretKind::Mounted)
    )
}

/// Starts handing a deleted workflow's keys to the clusters in which it continues. [`task`] deletes
/// the local copies once one of them has confirmed its own. The last cluster keeps the keys, because
/// the ledger remains.
pub async fn leave(
    ctx: &Context,
    store: &PrivacyDataStore,
    workflow: &RightsWorkflow,
) -> anyhow::Result<()> {
    if !is_replicated(workflow, store) {
        return Ok(());
    }
    let mut set = KeySet::new(
        store,
        KeySetId::Requests(workflow.name_any()),
        Some(workflow),
    );
    set.role = Role::Leaving;
    replicate(ctx, &set, KeyChange::default()).await.map(drop)
}

/// Returns `None` if it wrote a Secret.
async fn run_round(
    ctx: &Context,
    set: &KeySet<'_>,
    state: &mut KeySetState,
    change: KeyChange,
) -> anyhow::Result<Option<ReplicatedKeys>> {
    // A failed round forgets the key, because its transaction may have closed the request.
    let one_time_key = state.one_time_key.take();
    let owner = set.workflow.and_then(ResourceExt::uid);
    let is_leaving = set.role == Role::Leaving || owner.is_some() && owner == state.leaving_owner;
    state.leaving_owner = owner.filter(|_| is_leaving);

    let mounted = KeySecret::read(ctx, set, SecretKind::Mounted).await?;
    let staged = KeySecret::read(ctx, set, SecretKind::Staged).await?;
    let destroyed_clusters = set.store.annotations().get(labels::CLUSTER_DESTROYED);
    let destroyed_clusters = destroyed_clusters.map_or("", String::as_str).split(',');
    let report = || RoundInput {
        role: if is_leaving { Role::Leaving } else { set.role },
        mounted: mounted.keys.clone(),
        staged: staged.keys.clone(),
        now: Timestamp::now(),
        ..RoundInput::default()
    };
    let annotations = change.loss.as_ref().map(|loss| &loss.annotations);
    let annotations = annotations.or(mounted.existing.as_ref().map(ResourceExt::annotations));
    let input = RoundInput {
        create: change.create.iter().map(identify).collect(),
        destroy: change.destroy,
        accepted_loss: annotations.and_then(parse_accepted_loss),
        destroyed_clusters: destroyed_clusters
            .map(|name| name.trim().to_owned())
            .collect(),
        ..report()
    };
    let (status, outcome) = transact(ctx, set.store, |view| {
        let mut status = KeyStatus::read(view, &set.id)?;
        if let Some(loss) = &change.loss {
            let mut current = status.clone();
            current.run_round(&report(), one_time_key.as_ref(), &AgeCipher);
            ensure!(
                current.unreported().is_empty() && inventory_version(&current) == loss.version,
                "the clusters' keys have changed since the loss was reported"
            );
        }
        let outcome = status.run_round(&input, one_time_key.as_ref(), &AgeCipher);
        status.write(view, &set.id)?;
        Ok((status, outcome))
    })
    .await?;
    drop(one_time_key);
    state.one_time_key = outcome.one_time_key;

    let mut has_written = false;
    for (kind, keys) in outcome.secrets {
        let secret = match kind {
            SecretKind::Mounted => &mounted,
            SecretKind::Staged => &staged,
        };
        let written = secret
            .write(keys, &status, &input.destroy, status.accepted_loss())
            .await;
        if let Err(error) = &written {
            let earlier = state.write_failure.as_ref().map_or(0, |f| f.count);
            state.write_failure = Some(WriteFailure {
                count: earlier.saturating_add(1),
                at: Instant::now(),
                message: format_error(error),
            });
        }
        has_written |= written?;
    }
    if has_written {
        state.write_failure = None;
    }
    Ok((!has_written).then_some(ReplicatedKeys {
        status,
        secret: mounted.existing,
    }))
}
