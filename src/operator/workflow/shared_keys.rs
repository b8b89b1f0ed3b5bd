//! Adapts the key planners and their steps to a workflow whose ledger spans Kubernetes clusters.
//! The planners get the keys of all clusters as their inventory, so a key that another cluster holds
//! is neither created again nor reported as lost. This module does no I/O.

use anyhow::ensure;
use jiff::Timestamp;
use kube::ResourceExt;

use super::key_material::{generate, loss_annotations};
use super::keys::{self, KeyInventory, KeyLoss, KeyPresence};
use super::observe::ObservedState;
use super::step::{AcceptedKeyLoss, Step};
use crate::common::key_names::{HASH_KEY, daily_key_name, parse_daily_key_name};
use crate::coordination::keys::{KeyChange, LossAcceptance, inventory_version};
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{KeySetId, KeyStatus};

/// Returns the status of a replicated key set, or `None` if the workflow's keys are local. Fails
/// while no key can be created or destroyed.
fn read_status(
    observed: &ObservedState,
    set: fn(String) -> KeySetId,
) -> anyhow::Result<Option<KeyStatus>> {
    // Without the store, only the pods' configuration shows whether other clusters share the keys.
    ensure!(
        observed.ledger_store().is_some()
            || observed
                .running_config()
                .is_some_and(|c| c.cluster.is_none()),
        "the ledger's store does not exist"
    );
    let Some(view) = observed.shared_view() else {
        return Ok(None);
    };
    let view = view.map_err(Clone::clone)?;
    ensure!(
        view.is_connected(view.local()),
        "the operator is not connected to the store's coordination database"
    );
    let status = KeyStatus::read(view, &set(observed.workflow.name_any()))?;
    if !status.accepts_proposals() {
        require_reports(&status)?;
    }
    Ok(Some(status))
}

fn require_reports(status: &KeyStatus) -> anyhow::Result<()> {
    let clusters = status.unreported().join(", ");
    ensure!(
        clusters.is_empty(),
        "the operator of cluster {clusters} has not reported its keys"
    );
    Ok(())
}

/// Returns the keys of all clusters, or `None` if no cluster has any.
fn merge_inventory(
    local: Option<&KeyInventory>,
    status: Option<&KeyStatus>,
) -> Option<KeyInventory> {
    let Some(status) = status else {
        return local.cloned();
    };
    let available = status.available_names();
    let is_unavailable = |name: &&str| !available.contains(name);
    let damaged = local
        .iter()
        .flat_map(|local| &local.damaged)
        .map(String::as_str);
    let lost = status.registered_names().filter(is_unavailable);
    let loss = status
        .accepted_loss()
        .map(|loss| KeyInventory::from_annotations(&loss.annotations));
    (local.is_some() || !available.is_empty()).then(|| KeyInventory {
        has_hash_key: available.contains(HASH_KEY),
        epochs: available
            .iter()
            .copied()
            .filter_map(parse_daily_key_name)
            .collect(),
        lost_epochs: lost.filter_map(parse_daily_key_name).collect(),
        damaged: damaged.filter(is_unavailable).map(str::to_owned).collect(),
        version: inventory_version(status),
        ..loss.unwrap_or_default()
    })
}

/// Runs [`keys::plan_keys`], and also returns the inventory that it used. Fails while it is unknown
/// which keys the other clusters hold.
pub fn plan_request_keys(
    observed: &ObservedState,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> anyhow::Result<(KeyPresence, Option<KeyInventory>)> {
    let status = read_status(observed, KeySetId::Requests)?;
    let inventory = merge_inventory(observed.keys.as_ref(), status.as_ref());
    let presence = keys::plan_keys(inventory.as_ref(), &observed.ledger, now, steps);
    if let (KeyPresence::Lost(_), Some(status)) = (&presence, &status) {
        require_reports(status)?;
    }
    Ok((presence, inventory))
}

/// Fails while it is unknown which keys the other clusters hold.
pub fn cookie_inventory(observed: &ObservedState) -> anyhow::Result<Option<KeyInventory>> {
    let status = read_status(observed, KeySetId::Cookies)?;
    Ok(merge_inventory(
        observed.cookie_keys.as_ref(),
        status.as_ref(),
    ))
}

/// Returns whether the local pods have to wait for the hash key, today's key or the desk's cookie
/// keys to be replicated.
#[must_use]
pub fn awaits_replication(observed: &ObservedState, now: Timestamp) -> bool {
    let today = keys::required_days(now).pop_first();
    let is_usable = |local: &KeyInventory| {
        KeyLoss::detect(local, None).is_none()
            && today.is_some_and(|day| local.epochs.contains(&day))
    };
    let lacks_cookie_keys = observed.workflow.spec.desk.is_some() && observed.cookie_keys.is_none();
    observed.shared_view().is_some()
        && (lacks_cookie_keys || !observed.keys.as_ref().is_some_and(is_usable))
}

/// Converts a step that writes a keys Secret into a change for all clusters.
pub fn to_change(
    step: &Step,
    workflow: &str,
    view: &ClusterView,
) -> anyhow::Result<(KeySetId, KeyChange)> {
    let (mut set, mut change) = (
        KeySetId::Requests(workflow.to_owned()),
        KeyChange::default(),
    );
    let acceptance = |accepted: &AcceptedKeyLoss, version: &str| LossAcceptance {
        annotations: loss_annotations(accepted),
        version: version.to_owned(),
    };
    match step {
        Step::CreateKeys { epochs, accepted } => {
            change.create = generate(epochs);
            change.loss = accepted.as_ref().map(|accepted| acceptance(accepted, ""));
        }
        Step::ReplaceLostKeys {
            damaged,
            epochs,
            accepted,
            version,
        } => {
            change.create = generate(epochs);
            change.destroy.clone_from(damaged);
            change.loss = Some(acceptance(accepted, version));
        }
        Step::AddDailyKeys { epochs, .. } => {
            change.create = generate(epochs);
            change.create.remove(HASH_KEY);
        }
        Step::DestroyDailyKeys { epochs, .. } => {
            change.destroy = epochs.iter().copied().map(daily_key_name).collect();
        }
        Step::RenewCookieKeys { epochs } => {
            set = KeySetId::Cookies(workflow.to_owned());
            // Yesterday's key is not created and no future key is destroyed, because an operator
            // whose clock is past midnight would undo that.
            let mut required = epochs.clone();
            let yesterday = required.pop_first();
            change.create = generate(&required);
            let status = KeyStatus::read(view, &set)?;
            let days = status.registered_names().filter_map(parse_daily_key_name);
            change.destroy = days
                .filter(|day| Some(*day) < yesterday)
                .map(daily_key_name)
                .collect();
        }
        _ => {}
    }
    Ok((set, change))
}
