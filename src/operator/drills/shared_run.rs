//! Keeps a run of a failover drill consistent with its record in the coordination database of a
//! multi-cluster store. For a single-cluster store, the stages in this module do nothing.

use anyhow::Context as _;
use domicile_api::PrivacyDataStore;
use domicile_api::drill_record::DrillRecord;
use domicile_api::failover_drill::FaultKind;
use domicile_coordination::drill::{
    self, CLAIM_TIMEOUT, FaultState, RunRole, StopReason, Supervision,
};
use domicile_coordination::{ClusterView, RecordError};
use domicile_rules::drill::RunEnd;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::runtime::reflector::ObjectRef;
use tokio::time::{Instant, sleep};

use super::clusters::locate_primary;
use super::run::{DrillRun, RETRY_INTERVAL, RETRY_TIMEOUT, new_run_name};
use crate::common::context::format_error;
use crate::coordination;
use crate::store::primary;

pub(super) fn inconclusive(error: impl Into<anyhow::Error>) -> RunEnd {
    RunEnd::MeasurementFailed(format_error(&error.into()))
}

impl DrillRun {
    pub(super) fn role(&self) -> Option<RunRole> {
        self.shared.as_ref().map(|(_, role)| *role)
    }

    pub(super) fn shared_name(&self) -> &str {
        self.shared.as_ref().map_or("", |(name, _)| name)
    }

    pub(super) fn cached_view(&self) -> anyhow::Result<ClusterView> {
        let store = self.store.as_ref().context("the store was deleted")?;
        Ok(coordination::view(&self.drills.ctx, store)?)
    }

    pub(super) async fn transact<R: Send>(
        &self,
        change: impl Fn(&mut ClusterView) -> Result<R, RecordError> + Send + Sync,
    ) -> anyhow::Result<R> {
        // `self.store` lists remote instances as local ones, so a new connection would look for
        // them under the wrong host names.
        let store = self.store.as_deref().and_then(|merged| {
            let local = self
                .drills
                .references
                .stores
                .get(&ObjectRef::from_obj(merged));
            local.filter(|local| local.metadata.uid == merged.metadata.uid)
        });
        let store = store.context("the store was deleted")?;
        let transaction =
            coordination::transact(&self.drills.ctx, &store, |view| Ok(change(view)?));
        Ok(Box::pin(transaction).await?)
    }

    /// Retries for long enough to outlast a failover, even if the run was canceled.
    pub(super) async fn transact_with_retry(
        &self,
        change: impl Fn(&mut ClusterView) -> Result<(), RecordError> + Send + Sync,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let result = self.transact(&change).await;
            if result.is_ok()
                || Instant::now() >= deadline
                || self.drills.store_of(self.drill()).is_none()
            {
                return result;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Joins the due run, or opens it if `may_open`. Returns false if the drill must keep waiting.
    pub(super) async fn enter_shared_run(&mut self, may_open: bool) -> bool {
        let Some(store) = self
            .store
            .as_ref()
            .filter(|store| store.spec.is_multi_cluster())
        else {
            return may_open;
        };
        let Some(primary) = locate_primary(store) else {
            return false;
        };
        let due = self.drills.describe_due(self.drill(), store, self.due_at);
        let name = may_open.then(new_run_name);
        let entered = self
            .transact(|view| {
                drill::enter_run(
                    view,
                    &due,
                    &primary.cluster,
                    name.as_deref(),
                    Timestamp::now(),
                )
            })
            .await;
        self.shared = entered.unwrap_or_else(|error| {
            tracing::warn!(
                error = format_error(&error),
                "failed to register the drill run with the other clusters; retrying"
            );
            None
        });
        self.shared.is_some()
    }

    /// Returns what would prevent [`Self::order_fault`], according to the last known state.
    pub(super) fn remote_blockers(&self, store: &PrivacyDataStore) -> Vec<String> {
        if !store.spec.is_multi_cluster() {
            return Vec::new();
        }
        let blockers = self
            .cached_view()
            .and_then(|mut view| Ok(self.add_order(&mut view, store)?));
        blockers.unwrap_or_else(|error| vec![format_error(&error)])
    }

    /// Records the fault for the other clusters. The fault must not be injected if this fails.
    pub(super) async fn order_fault(&mut self, store: &PrivacyDataStore) -> Result<(), RunEnd> {
        if !store.spec.is_multi_cluster() {
            return Ok(());
        }
        let ordered = self.transact(|view| self.add_order(view, store)).await;
        match ordered {
            Ok(blockers) if blockers.is_empty() => Ok(()),
            Ok(blockers) => Err(self.abort_injection(&blockers.join("; "))),
            // The order may have been committed, and the victim may act on it.
            Err(error) if self.drill().spec.fault.kind == FaultKind::ClusterLost => {
                Err(inconclusive(error))
            }
            Err(error) => Err(self.abort_injection(&format_error(&error))),
        }
    }

    fn add_order(
        &self,
        view: &mut ClusterView,
        store: &PrivacyDataStore,
    ) -> Result<Vec<String>, RecordError> {
        let fault = &self.drill().spec.fault;
        let is_remote_fault = fault.kind == FaultKind::ClusterLost;
        let primary =
            locate_primary(store).filter(|p| (p.cluster != view.local()) == is_remote_fault);
        let Some(primary) = primary else {
            return Ok(vec![
                "the primary has moved to another cluster since the run started".to_owned(),
            ]);
        };
        let duration = SignedDuration::try_from(fault.duration().unwrap_or_default());
        drill::order_fault(
            view,
            self.shared_name(),
            &primary,
            duration.unwrap_or_default(),
            Timestamp::now(),
        )
    }

    /// Takes the primary and the time of the fault from the shared run, once it may have started.
    pub(super) fn adopt_fault(&mut self, run: drill::SharedRun) {
        if let Some(order) = run.fault.filter(|f| f.state != FaultState::Ordered) {
            // The victim's clock may differ.
            let at = order.claimed_at.unwrap_or(order.ordered_at);
            let at = at.clamp(order.ordered_at, order.ordered_at + CLAIM_TIMEOUT);
            self.injected_fault = Some((order.primary.instance, MicroTime(at)));
        }
    }

    /// Returns whether the other clusters let the run complete, and fails if it must stop.
    pub(super) async fn supervise(&mut self) -> Result<bool, RunEnd> {
        if self.shared.is_none() {
            return Ok(true);
        }
        let term = self
            .store
            .as_deref()
            .and_then(primary::current)
            .map_or(0, |p| p.term);
        let evaluate =
            |view: &ClusterView| drill::supervise(view, self.shared_name(), term, Timestamp::now());
        let mut view = self.cached_view().map_err(inconclusive)?;
        if matches!(evaluate(&view), Ok(Supervision::Stop(_))) {
            // The cache may predate the fault. This refreshes it, or marks it as disconnected.
            let _ = self.transact(|_| Ok(())).await;
            view = self.cached_view().map_err(inconclusive)?;
        }
        let supervision = evaluate(&view).map_err(inconclusive)?;
        if let Ok(Some(run)) = drill::current_run(&view)
            && run.name == self.shared_name()
        {
            self.adopt_fault(run);
        }
        match supervision {
            Supervision::Continue => Ok(false),
            Supervision::Confirmed => Ok(true),
            Supervision::Stop(StopReason::Aborted(cause)) => Err(RunEnd::SafetyLimit(cause)),
            Supervision::Stop(StopReason::Inconclusive(cause)) => {
                Err(RunEnd::MeasurementFailed(cause))
            }
        }
    }

    /// As the coordinator, takes back an unclaimed order or has the victim lift the fault.
    pub(super) async fn revoke_fault(&mut self) {
        if self.role() != Some(RunRole::Coordinator) {
            return;
        }
        let reason = StopReason::Inconclusive("the run is ending".to_owned());
        let revoked = self
            .transact(|view| drill::stop_run(view, self.shared_name(), reason.clone()))
            .await;
        match revoked {
            Ok(true) => self.injected_fault = None,
            Ok(false) => {}
            Err(error) => tracing::warn!(
                error = format_error(&error),
                "failed to revoke the drill's fault, which expires by itself"
            ),
        }
    }

    /// Publishes the coordinator's report, or the reason why a participant has ended early.
    pub(super) async fn leave_shared_run(&self, end: &RunEnd, record: &DrillRecord) {
        let (name, cluster) = (self.shared_name(), &self.drills.ctx.settings.cluster);
        let located = |cause| format!("in cluster {cluster}, {cause}");
        let reason = match (self.role(), end) {
            (Some(RunRole::Coordinator), _) => None,
            (Some(_), RunEnd::Canceled(cause) | RunEnd::SafetyLimit(cause)) => {
                Some(StopReason::Aborted(located(cause)))
            }
            (Some(_), RunEnd::MeasurementFailed(cause)) => {
                Some(StopReason::Inconclusive(located(cause)))
            }
            _ => return,
        };
        let published = self.transact_with_retry(|view| match &reason {
            Some(reason) => drill::leave_run(view, name, reason.clone()),
            None => drill::close_run(view, name, Some(record), Timestamp::now()),
        });
        if let Err(error) = published.await {
            tracing::warn!(
                error = format_error(&error),
                "failed to publish the end of the drill run, which expires by itself"
            );
        }
    }
}
