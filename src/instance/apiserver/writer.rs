//! Writes a PostgreSQL instance's entry in the status of its store (the `PrivacyDataStore`
//! resource), and the EndpointSlices of the store's Services, to the API server.
//!
//! The status is applied under the instance's own field manager, either immediately or after a
//! short debounce. The writer skips unchanged values, and never writes to a store with another UID
//! or to an EndpointSlice from a later term (a later election of the primary).

use std::time::Duration;

use anyhow::Context as _;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::endpoint_slices::sync_slice;
use super::store_view::{self, Endpoints, StatusPatch};
use super::{REQUEST_TIMEOUT, RESYNC_INTERVAL, RETRY_BACKOFF, StoreView, truncate_error};
use crate::config::InstanceConfig;
use crate::manager::readiness;
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceElsewhere, InstanceStatus, LastFailover,
};
use domicile_api::{GROUP, PrivacyDataStore, VERSION, names};

const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay for status changes that are not urgent. During a failover, each instance goes through
/// several states, and each write costs the API server far more than a commit costs PostgreSQL. A
/// zone outage fails over many stores at once. Most intermediate states are gone after this delay.
pub(super) const STATUS_DEBOUNCE: Duration = Duration::from_millis(1500);
/// How long the watch may lag behind this instance's write before a difference is attributed to
/// another client.
const MAX_WATCH_LAG: Duration = Duration::from_secs(10);

/// Waits for `MIN_WRITE_INTERVAL`, or until the desired read-write endpoints differ from `routed`,
/// the ones last synced.
async fn throttle(desired: &mut watch::Receiver<Option<StatusPatch>>, routed: Option<&Endpoints>) {
    let endpoints_changed = desired.wait_for(|w| {
        w.as_ref()
            .is_some_and(|w| w.read_write.is_some() && w.read_write.as_ref() != routed)
    });
    let _ = tokio::time::timeout(MIN_WRITE_INTERVAL, endpoints_changed).await;
}

/// Reconciles the API server with the latest [`StatusPatch`].
pub(super) struct StatusWriter {
    stores: Api<PrivacyDataStore>,
    slices: Api<EndpointSlice>,
    config: InstanceConfig,
    /// The status that was last written, and when.
    pub(super) written: Option<(StatusReport, Instant)>,
    /// When a status change that is not urgent was first deferred.
    deferred_since: Option<Instant>,
    /// The endpoints last synced to the read-write EndpointSlice, and when.
    read_write: Option<(Endpoints, Instant)>,
    /// The same for the read-only EndpointSlice.
    read_only: Option<(Endpoints, Instant)>,
    /// The term of the last failover, and when the read-write Service was first pointed at this
    /// instance in that term.
    routed_at: Option<(i64, jiff::Timestamp)>,
}

/// What an instance writes into the store's status.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StatusReport {
    entry: InstanceStatus,
    configuration: Option<AgreedConfiguration>,
    failover: Option<LastFailover>,
    remote_instances: Option<Vec<InstanceElsewhere>>,
}

impl StatusWriter {
    pub(super) fn new(client: Client, config: InstanceConfig) -> Self {
        Self {
            stores: Api::namespaced(client.clone(), &config.namespace),
            slices: Api::namespaced(client, &config.namespace),
            config,
            written: None,
            deferred_since: None,
            routed_at: None,
            read_write: None,
            read_only: None,
        }
    }

    /// Writes changes until one of the channels is closed.
    pub(super) async fn run(
        mut self,
        mut desired: watch::Receiver<Option<StatusPatch>>,
        mut store: watch::Receiver<StoreView>,
    ) {
        let mut backoff = RETRY_BACKOFF;
        loop {
            let patch = desired.borrow_and_update().clone();
            let view = store.borrow_and_update().clone();
            let mut failed = false;
            if let Some(patch) = patch {
                match self.sync(&patch, view.as_deref()).await {
                    Ok(wrote) => {
                        backoff.reset();
                        if wrote {
                            throttle(&mut desired, patch.read_write.as_ref()).await;
                        }
                    }
                    Err(e) => {
                        failed = true;
                        warn!(
                            error = %truncate_error(&format!("{e:#}")),
                            "failed to write the instance status or endpoints to the API server"
                        );
                    }
                }
            }
            if failed {
                backoff.wait().await;
                continue;
            }
            tokio::select! {
                changed = desired.changed() => if changed.is_err() { return },
                changed = store.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(self.next_sync_delay()) => {}
            }
        }
    }

    /// Writes everything that differs from `desired`. Returns whether anything was written.
    pub(super) async fn sync(
        &mut self,
        desired: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> anyhow::Result<bool> {
        let mut wrote = false;
        // Write the read-write endpoints first, because clients are waiting for them.
        if let Some(endpoints) = &desired.read_write {
            let name = names::rw(&self.config.store);
            let written = sync_slice(&self.slices, &name, endpoints, &mut self.read_write).await?;
            // Record the time only once per failover. The endpoints are also rewritten when the
            // primary raises its term, or after another client has emptied them.
            if written
                && let Some(failover) = &desired.failover
                && endpoints.term >= failover.term
                && self.routed_at.is_none_or(|(term, _)| term != failover.term)
            {
                self.routed_at = Some((failover.term, jiff::Timestamp::now()));
            }
            wrote |= written;
        }
        let report = self.build_report(desired);
        if !self.needs_write(&report, desired, view) {
            self.deferred_since = None;
        } else if !self.should_defer(&report, desired, view) {
            self.patch_status(desired, &report).await?;
            self.written = Some((report, Instant::now()));
            self.deferred_since = None;
            wrote = true;
        }
        if let Some(endpoints) = &desired.read_only {
            let name = names::ro(&self.config.store);
            wrote |= sync_slice(&self.slices, &name, endpoints, &mut self.read_only).await?;
        }
        Ok(wrote)
    }

    /// Returns whether to defer writing a changed report, and starts the debounce timer if so.
    fn should_defer(
        &mut self,
        report: &StatusReport,
        desired: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> bool {
        let status = view.and_then(|v| v.status.as_ref());
        let observed = view.and_then(|v| store_view::instance_status(v, &self.config.instance));
        let (Some(status), Some(observed)) = (status, observed) else {
            return false;
        };
        // Within a term, each configuration change waits until the previous one is published, so it
        // is urgent. A new term means a failover.
        let changed = report.configuration.as_ref().is_some_and(|new| {
            let old = status.configuration.as_ref();
            old.is_none_or(|old| old.term == new.term && old != new)
        });
        // The final status of an instance that is shutting down cannot be deferred.
        let can_wait = desired.may_create_entry
            && !changed
            && readiness::can_defer_update(&observed.instance_fields(), &report.entry);
        can_wait
            && self
                .deferred_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                < STATUS_DEBOUNCE
    }

    /// Returns the time until the next sync, if nothing changes before then.
    pub(super) fn next_sync_delay(&self) -> Duration {
        let default_delay = RESYNC_INTERVAL / 4;
        self.deferred_since.map_or(default_delay, |since| {
            STATUS_DEBOUNCE.saturating_sub(since.elapsed())
        })
    }

    fn build_report(&self, desired: &StatusPatch) -> StatusReport {
        let mut failover = desired.failover.clone();
        if let Some(failover) = &mut failover
            && let Some((term, at)) = self.routed_at
            && failover.term == term
        {
            failover.routed_at = Some(MicroTime(at));
        }
        StatusReport {
            entry: desired.entry.clone(),
            configuration: desired.configuration.clone(),
            failover,
            remote_instances: desired.remote_instances.clone(),
        }
    }

    /// Returns whether `report` must be written, given the last write and the watched store `view`.
    fn needs_write(
        &self,
        report: &StatusReport,
        desired: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> bool {
        let observed = view.and_then(|v| store_view::instance_status(v, &self.config.instance));
        if observed.is_none() && !desired.may_create_entry {
            return false;
        }
        if let Some((written, at)) = &self.written
            && written == report
        {
            // The watch may not have delivered this instance's own write yet.
            if at.elapsed() < MAX_WATCH_LAG {
                return false;
            }
            // Compare only the instance's own entry. If the shared fields differ, another instance
            // has taken them over.
            return observed.map(InstanceStatus::instance_fields).as_ref() != Some(&report.entry);
        }
        let status = view.and_then(|v| v.status.as_ref());
        let configuration_matches = report.configuration.is_none()
            || status.is_some_and(|s| s.configuration == report.configuration);
        let failover_matches =
            report.failover.is_none() || status.is_some_and(|s| s.last_failover == report.failover);
        let remote_matches = report.remote_instances.as_ref();
        let remote_matches = remote_matches
            .is_none_or(|instances| status.is_some_and(|s| s.elsewhere == *instances));
        !configuration_matches
            || !failover_matches
            || !remote_matches
            || observed.map(InstanceStatus::instance_fields).as_ref() != Some(&report.entry)
    }

    /// Writes `report` with server-side apply. The status field `elsewhere` lists the instances in
    /// other Kubernetes clusters.
    async fn patch_status(
        &self,
        desired: &StatusPatch,
        report: &StatusReport,
    ) -> anyhow::Result<()> {
        let mut status = json!({"instances": [report.entry]});
        if let Some(configuration) = &report.configuration {
            status["configuration"] = json!(configuration);
        }
        if let Some(failover) = &report.failover {
            status["lastFailover"] = json!(failover);
        }
        if let Some(remote_instances) = &report.remote_instances {
            status["elsewhere"] = json!(remote_instances);
        }
        let mut metadata = json!({"name": self.config.store});
        if let Some(uid) = &desired.uid {
            metadata["uid"] = json!(uid);
        }
        let patch = json!({
            "apiVersion": format!("{GROUP}/{VERSION}"),
            "kind": "PrivacyDataStore",
            "metadata": metadata,
            "status": status,
        });
        let params =
            PatchParams::apply(&names::instance_field_manager(&self.config.instance)).force();
        let patch = Patch::Apply(&patch);
        let call = self
            .stores
            .patch_status(&self.config.store, &params, &patch);
        tokio::time::timeout(REQUEST_TIMEOUT, call)
            .await
            .with_context(|| {
                format!("timed out after {REQUEST_TIMEOUT:?} patching the store status")
            })?
            .context("failed to patch the store status")?;
        debug!("patched the store status");
        Ok(())
    }
}
