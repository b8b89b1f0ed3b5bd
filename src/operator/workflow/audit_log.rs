//! Signs the head of each workflow's audit log once a minute if it has new entries, which makes
//! tampering detectable. The log is a hash chain of users' actions on privacy requests. It is
//! kept in the workflow's ledger.
//!
//! A *checkpoint* is a signed head. The latest one is stored in the ConfigMap `WORKFLOW-record`,
//! out of reach of an attacker who controls the ledger. Public names call the audit log "record".
//! The ConfigMap has no owner reference, because the ledger outlives its workflow. The
//! `domicile_rules` crate decides what is signed and when.
//!
//! In a multi-cluster store, every cluster's operator signs with its own key and ConfigMap.
//!
//! Signing runs in the background and blocks no reconciliation. The operator never sees the content
//! of an entry.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Error, anyhow};
use futures::StreamExt as _;
use jiff::Timestamp;
use kube::{Api, ResourceExt as _};
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::backlog::connect_to_ledger;
use super::controller_state::WorkflowControllerState;
use crate::common::context::{Context, format_error};
use crate::common::envelopes::{EnvelopeConfigMap, StoredEnvelopes, entry_key};
use crate::common::keyring;
use crate::common::owned_objects::OwnedObjects;
use crate::common::references::ReferenceCaches;
use domicile_api::conditions::event_reasons;
use domicile_api::{RightsWorkflow, labels, names};
use domicile_ledger::audit_log;
use domicile_rules::audit_log::export::CheckpointSignature;
use domicile_rules::audit_log::{AuditLogOwner, Checkpoint, PAYLOAD_TYPE, next_checkpoint};
use domicile_rules::residency::attestation::signing::NamedKey;
use domicile_shared::postgres::Session;

const SIGN_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for checking and signing one audit log.
const SIGN_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_LEDGERS: usize = 4;

/// Signs the audit logs of all workflows until the process exits.
pub async fn run(controller_state: Arc<WorkflowControllerState>, references: Arc<ReferenceCaches>) {
    loop {
        let mut workflows = references.workflows.state();
        // A shadow workflow (a chaos test's temporary copy) has no user actions to audit.
        workflows.retain(|w| !w.is_shadow());
        futures::stream::iter(workflows)
            .for_each_concurrent(MAX_CONCURRENT_LEDGERS, |workflow| {
                let (controller_state, references) = (&controller_state, &references);
                async move {
                    let result = timeout(SIGN_TIMEOUT, connect_and_sign(controller_state, references, &workflow)).await;
                    let result = result.unwrap_or_else(|_| Err(anyhow!("timed out after {}s", SIGN_TIMEOUT.as_secs())));
                    if let Err(error) = result {
                        let (name, namespace) = (workflow.name_any(), workflow.namespace().unwrap_or_default());
                        tracing::warn!(workflow = %name, %namespace, error = format_error(&error), "failed to sign the audit log");
                    }
                }
            })
            .await;
        sleep(SIGN_INTERVAL).await;
    }
}

async fn connect_and_sign(
    controller_state: &WorkflowControllerState,
    references: &ReferenceCaches,
    workflow: &RightsWorkflow,
) -> anyhow::Result<()> {
    let Some(store) = references.ledger_store(workflow) else {
        return Ok(());
    };
    let ctx = &controller_state.ctx;
    let cluster = store.spec.cluster().map(|cluster| cluster.name.as_str());
    let cluster = cluster.filter(|_| store.spec.is_multi_cluster());
    match connect_to_ledger(controller_state, workflow, &store).await {
        Ok(session) => sign_head(ctx, workflow, cluster, &session, Timestamp::now()).await,
        // The `BacklogKnown` condition reports an unreachable ledger.
        Err(_) => Ok(()),
    }
}

/// Signs the head of a workflow's audit log if it has changed. `session` must use the observer
/// role. `cluster` is the operator's cluster if the store has several. It is safe to retry after an
/// error.
pub async fn sign_head(
    ctx: &Context,
    workflow: &RightsWorkflow,
    cluster: Option<&str>,
    session: &Session,
    now: Timestamp,
) -> anyhow::Result<()> {
    let name = workflow.name_any();
    let namespace = workflow.namespace().unwrap_or_default();
    let config_map = EnvelopeConfigMap {
        api: Api::namespaced(ctx.client.clone(), &namespace),
        name: names::rights::record(&name),
        owner_label: (labels::RECORD_OF, name.clone()),
    };
    let stored = config_map.read("workflow").await?;
    let last = latest_checkpoint(stored.as_ref()).with_context(|| {
        format!(
            "failed to verify the audit log checkpoint in ConfigMap {} (delete the ConfigMap to have the operator sign the audit log \
             again)",
            config_map.name
        )
    })?;
    let number = last.as_ref().map_or(0, |(checkpoint, _)| checkpoint.number);
    let head = audit_log::read_chain_head(session, number)
        .await
        .map_err(Error::msg)?;
    if let (Some((checkpoint, signature)), Some(in_ledger)) = (&last, &head.signed)
        && in_ledger.hash == checkpoint.hash
        && in_ledger.signature_of(checkpoint.cluster.as_deref())
            != Some(&serde_json::to_value(signature)?)
    {
        // The ledger was unreachable when this checkpoint was signed, or has since lost the
        // signature.
        let stored = audit_log::store_signature(session, checkpoint, signature).await;
        stored.map_err(Error::msg)?;
    }
    let owner = AuditLogOwner {
        namespace: &namespace,
        workflow: &name,
        cluster,
        retention_months: workflow.spec.retention.closed_requests_months,
    };
    let previous = last.as_ref().map(|(checkpoint, _)| checkpoint);
    let Some(next) = next_checkpoint(previous, &head, owner, now) else {
        return Ok(());
    };
    let keyring = keyring::load_or_create(&ctx.client, &ctx.namespace).await?;
    let key = keyring.current();
    let signature = CheckpointSignature {
        key: NamedKey::from(&key.public_key()),
        envelope: key.sign_as(PAYLOAD_TYPE, &next)?,
    };
    let old = stored.clone().unwrap_or_default();
    let envelope = serde_json::to_string(&signature.envelope)?;
    let mut data = old.append_patch(
        old.entries.len(),
        entry_key(next.number),
        envelope,
        &key.public_key(),
    );
    // For administrators, and for `verify --head`.
    data.insert("head".to_owned(), Value::String(next.hash.clone()));
    config_map.write(stored.as_ref(), data).await?;
    // Auditors filter the operator's log by this message, so it must not change.
    tracing::info!(workflow = %name, %namespace, number = next.number, hash = %next.hash, "record signed");
    let loss = next.losses.last();
    if let Some(loss) = loss.filter(|loss| previous.and_then(|b| b.losses.last()) != Some(*loss)) {
        let note = format!(
            "audit log entry {}, which the operator signed at {}, is no longer in the ledger: entries were modified or deleted, or \
             the ledger was restored to an earlier point in time",
            loss.number, loss.signed_at
        );
        tracing::warn!(
            workflow = %name, %namespace, number = loss.number, signed_at = %loss.signed_at,
            "a signed audit log entry is no longer in the ledger"
        );
        OwnedObjects::new(ctx, workflow, "workflow", labels::WORKFLOW)
            .emit_event(event_reasons::RECORD_BROKEN, true, &note)
            .await;
    }
    let stored = audit_log::store_signature(session, &next, &signature).await;
    stored.map_err(Error::msg)
}

/// Returns the most recent stored checkpoint and its signature, after verifying the signature.
fn latest_checkpoint(
    stored: Option<&StoredEnvelopes>,
) -> anyhow::Result<Option<(Checkpoint, CheckpointSignature)>> {
    let Some(stored) = stored else {
        return Ok(None);
    };
    let mut entries = stored.parse()?;
    let Some(envelope) = entries.envelopes.pop() else {
        return Ok(None);
    };
    let key = entries.keys.get(envelope.keyid());
    let key = key.context("the public key for its signature is missing")?;
    let checkpoint = envelope.verify_as(PAYLOAD_TYPE, key)?;
    let key = NamedKey::from(key);
    Ok(Some((checkpoint, CheckpointSignature { key, envelope })))
}
