//! Plans the CA rotation of a store whose CA comes from the Secret in `spec.sharedSecretRef`. The
//! Secret starts the rotation, and each stage waits for all of the store's Kubernetes clusters.
//!
//! The old CA is retired only after it was removed from the Secret in every cluster. A cluster that
//! is rebuilt from the current Secret can therefore always join, without knowing the stage.

use std::time::Duration;

use jiff::SignedDuration;
use kube::ResourceExt;

use super::agreement::{APPROVED_CA, CaDeclaration, CaProgress};
use super::{RotationInput, RotationStage, remaining_wait, short_id};
use crate::common::certificates::CaSet;
use crate::store::shared_secret::SharedSecretInfo;
use crate::store::step::Step;
use domicile_coordination::ClusterView;

/// The time that poolers and workflows get to load their new certificates, unless the grace period
/// is shorter. They do not report it. This covers a resync and the kubelet's update of a Secret.
const CERTIFICATE_RELOAD_TIME: SignedDuration = SignedDuration::from_mins(3);
const DECLARE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct SharedRotation<'a> {
    input: RotationInput<'a>,
    cas: &'a CaSet,
    stage: &'a RotationStage<'a>,
    secret: Option<&'a SharedSecretInfo>,
    local: CaDeclaration,
    /// The state of all clusters once `local` is recorded, unless the operator is disconnected.
    view: Option<ClusterView>,
}

impl<'a> SharedRotation<'a> {
    /// Returns `None` if the store does not use a shared Secret.
    pub(super) fn new(
        input: RotationInput<'a>,
        cas: &'a CaSet,
        stage: &'a RotationStage<'a>,
    ) -> Option<Self> {
        let secret = input.secrets.shared.as_ref()?.as_ref().ok();
        let newest = secret.map(|s| s.next_ca_id.as_ref().unwrap_or(&s.ca_id));
        let is_waiting = remaining_wait(cas, input.now).is_some();
        let progress = match stage {
            RotationStage::Announced(next, pending)
                if newest == Some(&next.id) && pending.is_empty() && !is_waiting =>
            {
                CaProgress::Trusted
            }
            _ if cas.next.is_some() || newest != Some(&cas.active.id) => CaProgress::Loading,
            RotationStage::Signing(pending) if is_waiting || !pending.is_empty() => {
                CaProgress::Trusted
            }
            _ if secret.is_some_and(|s| s.next_ca_id.is_some()) => CaProgress::InUse,
            RotationStage::Idle => CaProgress::Retired,
            _ => CaProgress::Finished,
        };
        let local = CaDeclaration {
            newest: newest.cloned(),
            progress,
        };
        let is_usable =
            |view: &&ClusterView| view.is_connected(view.local()) && !view.is_excluded();
        let view = input.clusters.filter(is_usable).cloned();
        let view = view.and_then(|mut view| local.record(&mut view).is_ok().then_some(view));
        Some(Self {
            input,
            cas,
            stage,
            secret,
            local,
            view,
        })
    }

    /// Plans the next step, and returns when to plan again.
    pub(super) fn plan(&self, steps: &mut Vec<Step>) -> Option<Duration> {
        // Nothing may follow from a declaration before it is committed.
        if let Some(view) = &self.view
            && view.is_multi_cluster()
            && Some(view) != self.input.clusters
        {
            steps.push(Step::DeclareCaProgress(self.local.clone()));
            return Some(DECLARE_RETRY_INTERVAL);
        }
        let (secret, cas, now) = (self.secret?, self.cas, self.input.now);
        match self.stage {
            RotationStage::Announced(next, pending) => match self.decide(secret, &next.id) {
                NextCaDecision::Activate if pending.is_empty() => {
                    let reload_time = secret.grace_period.min(CERTIFICATE_RELOAD_TIME);
                    super::activate(cas, next, now.saturating_add(reload_time).ok(), steps);
                }
                NextCaDecision::Remove => steps.push(Step::RemoveNextCa),
                NextCaDecision::Activate | NextCaDecision::Wait => {}
            },
            _ if secret.ca_id == cas.active.id && secret.next_ca_id.is_some() => {
                super::announce(now.saturating_add(secret.grace_period).ok()?, steps);
            }
            RotationStage::Signing(_) if self.have_all_finished() => super::retire(cas, steps),
            _ => {}
        }
        remaining_wait(cas, now)
    }

    fn decide(&self, secret: &SharedSecretInfo, next: &str) -> NextCaDecision {
        let status = self.input.store.status.as_ref();
        let approved = match &self.view {
            Some(view) => view.shared::<String>(APPROVED_CA).ok(),
            // A new cluster that was given the wrong Secret cannot connect until it has adopted the
            // corrected one, and no other cluster depends on it yet.
            None if status.is_none_or(|s| s.system_identifier.is_none()) => {
                Some(Some(secret.ca_id.clone()))
            }
            None => None,
        };
        match approved {
            Some(Some(approved)) if approved == next => NextCaDecision::Activate,
            Some(_) if !secret.has_ca(next) => NextCaDecision::Remove,
            _ => NextCaDecision::Wait,
        }
    }

    fn have_all_finished(&self) -> bool {
        self.view.as_ref().is_some_and(|view| {
            let lagging = self.local.clusters_before(CaProgress::Finished, view);
            lagging.is_ok_and(|lagging| lagging.is_empty())
        })
    }

    /// Describes what the rotation waits for. Returns `None` if it waits for nothing, or for local
    /// instances or the grace period.
    pub(super) fn waiting_message(&self) -> Option<String> {
        let is_idle = match self.stage {
            RotationStage::Idle => true,
            RotationStage::Announced(_, pending)
            | RotationStage::Signing(pending)
            | RotationStage::Retiring(pending) => pending.is_empty().then_some(false)?,
        };
        if remaining_wait(self.cas, self.input.now).is_some() {
            let message = "poolers and workflows are loading their new certificates";
            return self.cas.next.is_none().then(|| message.to_owned());
        }
        let Some(view) = &self.view else {
            let message =
                "the state of the other clusters is unknown; see the condition ClustersAgree";
            return (!is_idle).then(|| message.to_owned());
        };
        if self.local.progress == CaProgress::Loading {
            let message =
                "the shared Secret in this cluster is unusable or has other CAs than the store";
            return (!is_idle).then(|| message.to_owned());
        }
        let mut lagging = self.local.clusters_before(self.local.progress, view).ok()?;
        // Outside a rotation, a new cluster or one with an older release delays nothing.
        lagging.retain(|(_, other)| !is_idle || other.as_ref().is_some_and(|o| o.newest.is_some()));
        let mut causes: Vec<String> = lagging
            .iter()
            .map(|(cluster, other)| {
                let connected = other.as_ref().filter(|_| view.is_connected(cluster));
                format!("cluster {cluster} {}", self.describe_lag(connected))
            })
            .collect();
        if causes.is_empty() && self.local.progress == CaProgress::InUse {
            causes.push(format!(
                "to retire the previous CA, apply the output of `kubectl domicile shared-secret {} --finish` in every cluster",
                self.input.store.name_any()
            ));
        }
        (!causes.is_empty()).then(|| causes.join("; "))
    }

    fn describe_lag(&self, other: Option<&CaDeclaration>) -> String {
        let cause = match other.map(|other| (&other.newest, other.progress)) {
            None => {
                "is not reporting: start or upgrade its operator, or remove it from spec.clusters"
            }
            Some((None, _)) => "has no usable shared Secret",
            Some((Some(newest), _)) if Some(newest) != self.local.newest.as_ref() => {
                return format!(
                    "has a different shared Secret, whose newest CA is {}: apply the same Secret in every cluster",
                    short_id(newest)
                );
            }
            Some((_, CaProgress::Loading)) => {
                "is waiting for its instances and clients to load the new CA"
            }
            Some((_, CaProgress::Trusted)) => "is replacing its certificates",
            Some((_, CaProgress::InUse)) => {
                "still has the previous CA in its shared Secret: apply the final Secret there"
            }
            Some((_, CaProgress::Finished | CaProgress::Retired)) => "still trusts the previous CA",
        };
        cause.to_owned()
    }
}

/// What to do with an announced CA. An approved CA is activated even if the Secret no longer holds
/// it, because other clusters may already use it.
enum NextCaDecision {
    Activate,
    Remove,
    Wait,
}
