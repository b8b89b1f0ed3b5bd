//! Polls the coordination database of every multi-cluster store. Each poll keeps the operator's
//! session alive and its store declaration current, and publishes the values of [`keep_declared`].
//! While the store is idle, the only write is that of its hourly attestation.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use tokio_util::task::AbortOnDropHandle;

use super::{CoordinationError, Coordinators, LatestRead, agreement, keys, lock, transact};
use crate::common::context::Context;
use crate::common::references::{ReferenceCaches, referenced_stores};
use crate::common::triggers::Triggers;
use crate::common::work_queue::{Priority, object_key};
use domicile_api::PrivacyDataStore;
use domicile_coordination::store_declaration::{self, StoreDeclaration};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs one polling task for each initialized multi-cluster store, until the process exits.
pub async fn run(ctx: Arc<Context>, references: Arc<ReferenceCaches>, triggers: &Triggers) {
    let mut tasks = HashMap::new();
    loop {
        let mut previous = std::mem::take(&mut tasks);
        let stores = references.stores.state_filter(|store| {
            let status = store.status.as_ref();
            store.spec.is_multi_cluster() && status.is_some_and(|s| s.system_identifier.is_some())
        });
        *lock(&Coordinators::of(&ctx).polled) =
            stores.iter().map(|s| ObjectRef::from_obj(&**s)).collect();
        for store in stores {
            let uid = store.uid().unwrap_or_default();
            let task = previous.remove(&uid).unwrap_or_else(|| {
                let store = ObjectRef::from_obj(&*store);
                let keys = keys::task::run(ctx.clone(), references.clone(), store.clone());
                let task = poll_store(ctx.clone(), references.clone(), triggers.clone(), store);
                AbortOnDropHandle::new(tokio::spawn(futures::future::join(task, keys)))
            });
            tasks.insert(uid, task);
        }
        drop(previous);
        lock(&Coordinators::of(&ctx).by_store).retain(|uid, _| tasks.contains_key(uid));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the initialized multi-cluster stores, without scanning all stores.
pub(crate) fn polled_stores(
    ctx: &Context,
    references: &ReferenceCaches,
) -> Vec<Arc<PrivacyDataStore>> {
    let coordinators = Coordinators::of(ctx);
    let polled = lock(&coordinators.polled);
    let stores = polled.iter().filter_map(|key| references.stores.get(key));
    // A store may have shrunk to one cluster since the last scan.
    stores.filter(|s| s.spec.is_multi_cluster()).collect()
}

async fn poll_store(
    ctx: Arc<Context>,
    references: Arc<ReferenceCaches>,
    triggers: Triggers,
    store: ObjectRef<PrivacyDataStore>,
) {
    let mut previous = LatestRead::default();
    loop {
        if let Some(store) = references.stores.get(&store) {
            let declared = declare_store(&ctx, &store).await;
            let latest = lock(&Coordinators::of(&ctx).get(&store).latest).clone();
            if latest != previous {
                if let Err(error) = declared {
                    let (namespace, store) = object_key(&*store);
                    tracing::warn!(%namespace, %store, %error, "failed to coordinate with the other clusters");
                }
                queue_dependents(&references, &triggers, &store);
            }
            previous = latest;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes every following poll declare `value` as `record`. The caller never waits for the primary,
/// and the declaration returns after a reset of the database. Requires an available view.
pub fn keep_declared(
    ctx: &Context,
    store: &PrivacyDataStore,
    record: &'static str,
    value: serde_json::Value,
) {
    lock(&Coordinators::of(ctx).get(store).kept_declarations).insert(record, value);
}

/// Publishes the parts of the store that the other clusters need.
pub async fn declare_store(
    ctx: &Context,
    store: &PrivacyDataStore,
) -> Result<(), CoordinationError> {
    let declaration = StoreDeclaration::new(store, agreement::spec_digests(&store.spec));
    let coordinator = Coordinators::of(ctx).get(store);
    transact(ctx, store, |view| {
        for (record, value) in lock(&coordinator.kept_declarations).iter() {
            view.declare(record, value)?;
        }
        Ok(view.declare(store_declaration::RECORD, &declaration)?)
    })
    .await
}

fn queue_dependents(references: &ReferenceCaches, triggers: &Triggers, store: &PrivacyDataStore) {
    for queue in [&triggers.stores, &triggers.backups] {
        queue.add(object_key(store), Priority::Converging);
    }
    for workflow in references.workflows.state() {
        if workflow.metadata.namespace == store.metadata.namespace
            && referenced_stores(&workflow).contains(store.name_any().as_str())
        {
            let key = object_key(&*workflow);
            triggers.workflows.add(key, Priority::Converging);
        }
    }
}
