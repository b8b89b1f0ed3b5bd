//! Writes the instance's status and the store's EndpointSlices to the API server.
//!
//! The status is applied under the instance's own field manager, either immediately or after a
//! short debounce. The writer skips unchanged values, and never writes to a store with another UID
//! or to an EndpointSlice from a later term.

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

use super::slices::publish;
use super::store_view::{self, Endpoints, StatusPatch};
use super::{CALL, LOOK_EVERY, Pause, StoreView, reason};
use crate::config::Config;
use crate::manager::own_entry;
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceElsewhere, InstanceStatus, LastFailover,
};
use domicile_api::{GROUP, PrivacyDataStore, VERSION, names};

const WRITE_EVERY: Duration = Duration::from_secs(1);
/// Delay for status changes that are not urgent. During a failover, each instance goes through
/// several states, and each write costs the API server far more than a commit costs PostgreSQL. A
/// zone outage fails over many stores at once. Most intermediate states are gone after this delay.
pub(super) const PATIENCE: Duration = Duration::from_millis(1500);
/// How long the watch may lag behind this instance's write before a difference is attributed to
/// another client.
const SETTLE: Duration = Duration::from_secs(10);

/// Waits for `MIN_WRITE_INTERVAL`, or until the read-write endpoints change.
async fn rest(wish: &mut watch::Receiver<Option<StatusPatch>>, routed: Option<&Endpoints>) {
    let moved = wish.wait_for(|w| {
        w.as_ref()
            .is_some_and(|w| w.read_write.is_some() && w.read_write.as_ref() != routed)
    });
    let _ = tokio::time::timeout(WRITE_EVERY, moved).await;
}

/// Reconciles the API server with the latest [`StatusPatch`].
pub(super) struct Writer {
    stores: Api<PrivacyDataStore>,
    slices: Api<EndpointSlice>,
    config: Config,
    pub(super) written: Option<(StatusReport, Instant)>,
    /// When a status change that is not urgent was first deferred.
    held: Option<Instant>,
    read_write: Option<(Endpoints, Instant)>,
    read_only: Option<(Endpoints, Instant)>,
    /// The term of the last failover, and when the read-write Service was first pointed at this
    /// instance in that term.
    routed: Option<(i64, jiff::Timestamp)>,
}

/// What an instance writes into the store's status.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct StatusReport {
    entry: InstanceStatus,
    configuration: Option<AgreedConfiguration>,
    failover: Option<LastFailover>,
    elsewhere: Option<Vec<InstanceElsewhere>>,
}

impl Writer {
    pub(super) fn new(client: Client, config: Config) -> Self {
        Self {
            stores: Api::namespaced(client.clone(), &config.namespace),
            slices: Api::namespaced(client, &config.namespace),
            config,
            written: None,
            held: None,
            routed: None,
            read_write: None,
            read_only: None,
        }
    }

    /// Writes changes until one of the channels is closed.
    pub(super) async fn run(
        mut self,
        mut wish: watch::Receiver<Option<StatusPatch>>,
        mut store: watch::Receiver<StoreView>,
    ) {
        let mut pause = Pause::default();
        loop {
            let now = wish.borrow_and_update().clone();
            let view = store.borrow_and_update().clone();
            let mut failed = false;
            if let Some(now) = now {
                match self.fulfil(&now, view.as_deref()).await {
                    Ok(wrote) => {
                        pause.reset();
                        if wrote {
                            rest(&mut wish, now.read_write.as_ref()).await;
                        }
                    }
                    Err(e) => {
                        failed = true;
                        warn!(
                            error = %reason(&format!("{e:#}")),
                            "failed to write the instance status or endpoints to the API server"
                        );
                    }
                }
            }
            if failed {
                pause.wait().await;
                continue;
            }
            tokio::select! {
                changed = wish.changed() => if changed.is_err() { return },
                changed = store.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(self.until_due()) => {}
            }
        }
    }

    /// Writes everything that differs from `desired`. Returns whether anything was written.
    pub(super) async fn fulfil(
        &mut self,
        wish: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> anyhow::Result<bool> {
        let mut wrote = false;
        // Write the read-write endpoints first, because clients are waiting for them.
        if let Some(endpoints) = &wish.read_write {
            let name = names::rw(&self.config.store);
            let written = publish(&self.slices, &name, endpoints, &mut self.read_write).await?;
            // Record the time only once per failover. The endpoints are also rewritten when the
            // primary raises its term, or after another client has emptied them.
            if written
                && let Some(failover) = &wish.failover
                && endpoints.term >= failover.term
                && self.routed.is_none_or(|(term, _)| term != failover.term)
            {
                self.routed = Some((failover.term, jiff::Timestamp::now()));
            }
            wrote |= written;
        }
        let report = self.wanted(wish);
        if !self.differs(&report, wish, view) {
            self.held = None;
        } else if !self.holds(&report, wish, view) {
            self.report(wish, &report).await?;
            self.written = Some((report, Instant::now()));
            self.held = None;
            wrote = true;
        }
        if let Some(endpoints) = &wish.read_only {
            let name = names::ro(&self.config.store);
            wrote |= publish(&self.slices, &name, endpoints, &mut self.read_only).await?;
        }
        Ok(wrote)
    }

    /// Returns whether to defer writing a changed report, and starts the debounce timer if so.
    fn holds(
        &mut self,
        report: &StatusReport,
        wish: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> bool {
        let status = view.and_then(|v| v.status.as_ref());
        let seen = view.and_then(|v| store_view::entry(v, &self.config.instance));
        let (Some(status), Some(seen)) = (status, seen) else {
            return false;
        };
        // Within a term, each configuration change waits until the previous one is published, so it
        // is urgent. A new term means a failover.
        let changed = report.configuration.as_ref().is_some_and(|new| {
            let old = status.configuration.as_ref();
            old.is_none_or(|old| old.term == new.term && old != new)
        });
        // The final status of an instance that is shutting down cannot be deferred.
        let can_wait =
            wish.create && !changed && own_entry::can_wait(&own_fields(seen), &report.entry);
        can_wait && self.held.get_or_insert_with(Instant::now).elapsed() < PATIENCE
    }

    /// Returns the time until the next sync, if nothing changes before then.
    pub(super) fn until_due(&self) -> Duration {
        let usual = LOOK_EVERY / 4;
        self.held
            .map_or(usual, |since| PATIENCE.saturating_sub(since.elapsed()))
    }

    fn wanted(&self, wish: &StatusPatch) -> StatusReport {
        let mut failover = wish.failover.clone();
        if let Some(failover) = &mut failover
            && let Some((term, at)) = self.routed
            && failover.term == term
        {
            failover.routed_at = Some(MicroTime(at));
        }
        StatusReport {
            entry: wish.entry.clone(),
            configuration: wish.configuration.clone(),
            failover,
            elsewhere: wish.elsewhere.clone(),
        }
    }

    fn differs(
        &self,
        report: &StatusReport,
        wish: &StatusPatch,
        view: Option<&PrivacyDataStore>,
    ) -> bool {
        let present = view.and_then(|v| store_view::entry(v, &self.config.instance));
        if present.is_none() && !wish.create {
            return false;
        }
        if let Some((written, at)) = &self.written
            && written == report
        {
            // The watch may not have delivered this instance's own write yet.
            if at.elapsed() < SETTLE {
                return false;
            }
            // Compare only the instance's own entry. If the shared fields differ, another instance
            // has taken them over.
            return present.map(own_fields).as_ref() != Some(&report.entry);
        }
        let status = view.and_then(|v| v.status.as_ref());
        let agreed = report.configuration.is_none()
            || status.is_some_and(|s| s.configuration == report.configuration);
        let told =
            report.failover.is_none() || status.is_some_and(|s| s.last_failover == report.failover);
        let abroad = report.elsewhere.as_ref();
        let abroad = abroad.is_none_or(|said| status.is_some_and(|s| s.elsewhere == *said));
        !agreed || !told || !abroad || present.map(own_fields).as_ref() != Some(&report.entry)
    }

    async fn report(&self, wish: &StatusPatch, report: &StatusReport) -> anyhow::Result<()> {
        let mut status = json!({"instances": [report.entry]});
        if let Some(configuration) = &report.configuration {
            status["configuration"] = json!(configuration);
        }
        if let Some(failover) = &report.failover {
            status["lastFailover"] = json!(failover);
        }
        if let Some(elsewhere) = &report.elsewhere {
            status["elsewhere"] = json!(elsewhere);
        }
        let mut metadata = json!({"name": self.config.store});
        if let Some(uid) = &wish.uid {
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
        tokio::time::timeout(CALL, call)
            .await
            .with_context(|| format!("timed out after {CALL:?} patching the store status"))?
            .context("failed to patch the store status")?;
        debug!("patched the store status");
        Ok(())
    }
}

/// Returns the entry without the fields that the operator owns.
pub(super) fn own_fields(entry: &InstanceStatus) -> InstanceStatus {
    InstanceStatus {
        region: None,
        zone: None,
        node: None,
        may_be_primary: None,
        leaving: None,
        disk: None,
        shared_secret: None,
        ..entry.clone()
    }
}
