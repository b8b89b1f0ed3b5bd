//! Copies the fingerprints of a workflow's keys from the coordination document to the ledger, which
//! then refuses other keys. Every cluster's operator does so whenever it polls the ledger.

use kube::ResourceExt as _;

use super::clusters::connected_view;
use crate::common::context::Context;
use crate::coordination;
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_coordination::ClusterView;
use domicile_coordination::keys::{KeySetId, KeyStatus};
use domicile_ledger::key_pins::{are_keys_pinned, pin_keys};
use domicile_shared::postgres::Session;

/// Pins the workflow's active keys. `session` must use the observer role. Writes nothing if the
/// pins are current, or if the keys are not replicated.
pub async fn update_key_pins(
    ctx: &Context,
    workflow: &RightsWorkflow,
    store: &PrivacyDataStore,
    session: &Session,
) -> anyhow::Result<()> {
    let key_set = KeySetId::Requests(workflow.name_any());
    let read_fingerprints =
        |view: &ClusterView| anyhow::Ok(KeyStatus::read(view, &key_set)?.fingerprints());
    let Some(view) = connected_view(ctx, workflow, store) else {
        return Ok(());
    };
    let cached = read_fingerprints(&view)?;
    if cached.is_empty() || are_keys_pinned(session, &cached).await? {
        return Ok(());
    }
    // The cached document may predate a forced promotion, and name a superseded key.
    let current = coordination::transact(ctx, store, |view| read_fingerprints(view)).await?;
    Ok(pin_keys(session, &current).await?)
}
