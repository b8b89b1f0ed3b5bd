//! Makes the decisions of one reconcile of a store whose backups are enabled. Performs no I/O.
//!
//! A cluster learns whether it leads only when it commits to the agreement, so planning has stages:
//! `propose`, then `merge_proposal` inside the transaction, then `plan` on the committed agreement.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::agreement::{SharedBackups, undeclared};
use super::catalog::{BackupCatalog, BaseBackupProgress};
use super::cluster_health::ClusterHealth;
use super::restore_test::RestoreTestInputs;
use super::target::BackupTarget;
use super::{health, scheduling};
use crate::common::context::format_error;
use crate::common::effective_policy::Problem;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Backup, BackupStatus, WantedBackup};
use domicile_api::{PrivacyDataStore, labels};
use domicile_backup::retention;
use domicile_coordination::backup::{self, BackupAgreement, InstanceSettings};
use domicile_coordination::{ClusterView, RecordError};
use domicile_rules::schedule::longest_interval_days;
use domicile_shared::target_error::TargetError;

/// The time that new keys need to reach the instances. A base backup that is requested sooner might
/// be encrypted with a lost key.
const KEY_PROPAGATION_DELAY: SignedDuration = SignedDuration::from_secs(25);

/// The state after listing the bucket and escrowing the keys.
pub(super) struct ObservedBackups<'a> {
    pub store: &'a PrivacyDataStore,
    pub spec: &'a Backup,
    pub target: &'a BackupTarget,
    pub shared: &'a SharedBackups,
    pub clusters: ClusterHealth<'a>,
    pub catalog: &'a BackupCatalog,
    pub refreshed: Result<RefreshResult, TargetError>,
    pub escrow_error: Option<String>,
    pub has_all_keys: bool,
    pub keys_created_at: Timestamp,
    /// The public keys that the instances may use, by day.
    pub recipients: BTreeMap<String, String>,
    pub now: Timestamp,
}

pub(super) struct RefreshResult {
    pub progress: BaseBackupProgress,
    /// Whether the whole directory was listed.
    pub fully_listed: bool,
}

/// The changes to the agreement that this cluster would make as the leader.
pub(super) struct Proposal {
    wanted: Option<WantedBackup>,
    instances: Option<InstanceSettings>,
}

pub(super) struct Plan<'a> {
    /// `None` if no restore test may start. The result of a running one is still collected.
    pub restore_test: Option<RestoreTestInputs<'a>>,
    pub bucket_problem: Option<Problem>,
    /// Set if expired backups are pruned. The keys that are needed since this time are kept.
    pub prune_window_start: Option<Timestamp>,
}

fn annotation(store: &PrivacyDataStore) -> Option<&str> {
    store.annotations().get(labels::BACKUP).map(String::as_str)
}

fn is_retention_known(shared: &SharedBackups) -> bool {
    undeclared(&shared.clusters).is_empty()
}

/// Returns whether to honor a user's request to discard the backups that no key decrypts.
pub(super) fn forgets(
    store: &PrivacyDataStore,
    shared: &SharedBackups,
    has_all_keys: bool,
) -> bool {
    annotation(store) == Some("forget") && has_all_keys && is_retention_known(shared)
}

impl ObservedBackups<'_> {
    pub fn propose(&self, status: &BackupStatus) -> Proposal {
        let requested = status.wanted.as_ref();
        let wanted = match &self.refreshed {
            Ok(refreshed) if !self.catalog.is_listing() => {
                let current = requested.filter(|_| !refreshed.progress.completed);
                match self.backup_blocker(status) {
                    Some(_) => current.cloned(),
                    None => self.schedule(current, refreshed),
                }
            }
            _ => requested.cloned(),
        };
        let instances = self.instance_settings();
        Proposal { wanted, instances }
    }

    /// Applies the parts of the proposal that this cluster decides. Returns whether it leads.
    pub fn merge_proposal(
        &self,
        proposal: &Proposal,
        view: &ClusterView,
        agreed: &mut BackupAgreement,
    ) -> Result<bool, RecordError> {
        let is_current = self.has_same_settings(agreed);
        let leads = is_current && backup::leads(view)?;
        if leads {
            agreed.instances = proposal.instances.clone().or(agreed.instances.take());
            let prune_fails = self.catalog.prune_error.is_some();
            agreed.prune_fails_in = prune_fails.then(|| view.local().to_owned());
        }
        if (leads || is_current && annotation(self.store) == Some("now"))
            && agreed.catalog_revision == self.shared.agreement.catalog_revision
            && agreed.wanted != proposal.wanted
        {
            agreed.wanted.clone_from(&proposal.wanted);
            agreed.catalog_revision += 1;
        }
        Ok(leads)
    }

    pub fn plan(&self, status: &BackupStatus, leads: bool, agreed: &BackupAgreement) -> Plan<'_> {
        let requested = annotation(self.store) == Some("drill");
        let may_test = self.refreshed.is_ok() && self.has_all_keys && (leads || requested);
        let testable = self.catalog.inventory.as_ref().filter(|_| may_test);
        let forgets =
            forgets(self.store, self.shared, self.has_all_keys) && self.has_same_settings(agreed);
        let fully_listed = self
            .refreshed
            .as_ref()
            .is_ok_and(|r| r.fully_listed || self.catalog.is_pruning());
        let prunes = (leads || forgets) && is_retention_known(self.shared) && fully_listed;
        let failure = self.bucket_failure(leads, agreed);
        let problem = self.target.problem.clone().or(failure);
        Plan {
            restore_test: testable.map(|inventory| RestoreTestInputs {
                spec: self.spec.drill.as_ref(),
                requested,
                target: self.target,
                inventory,
            }),
            bucket_problem: problem.or_else(|| self.backup_blocker(status)),
            prune_window_start: prunes.then(|| self.retention_window_start()),
        }
    }

    /// Returns the most urgent problem, or else the warning for healthy backups.
    pub fn assess(
        &self,
        status: &BackupStatus,
        bucket_problem: Option<Problem>,
        test_error: Option<anyhow::Error>,
    ) -> Result<Option<String>, Problem> {
        let inputs =
            health::HealthInputs {
                namespace: &self.store.namespace().unwrap_or_default(),
                store: &self.store.name_any(),
                spec: self.spec,
                inventory: self.catalog.inventory.as_ref(),
                status,
                instances: self.clusters.instances(),
                bucket_problem,
                bucket_config: &self.target.observed,
                last_chunk_at: self.refreshed.as_ref().ok().and_then(|r| {
                    match r.progress.completed {
                        true => Some(self.now),
                        false => r.progress.last_chunk_at,
                    }
                }),
            };
        let test_problem = test_error.map(|error| Problem {
            reason: reasons::REFUSED,
            message: format!("failed to run the restore test: {}", format_error(&error)),
        });
        let warnings = self.clusters.warnings(&self.target.region);
        match health::find_problem(&inputs, self.now).or(test_problem) {
            Some(problem) => Err(problem),
            None => Ok(health::warning_message(&inputs, warnings, self.now)),
        }
    }

    /// Returns the value of the backup annotation if its request is complete.
    pub fn handled_annotation(&self, status: &BackupStatus, test_started: bool) -> Option<&str> {
        let inventory = self.catalog.inventory.as_ref();
        annotation(self.store).filter(|value| match *value {
            "now" => status.wanted.is_some(),
            "drill" => test_started,
            // Once a decryptable backup exists, the undecryptable ones are discarded.
            "forget" => inventory.is_some_and(|inventory| inventory.undecryptable.is_none()),
            _ => false,
        })
    }

    /// A different bucket may hold backups from the same days, so the keys are kept for the whole
    /// retention window, regardless of what this bucket contains.
    fn retention_window_start(&self) -> Timestamp {
        let interval_days = longest_interval_days(&self.spec.schedule, self.now).unwrap_or(1);
        let window_days = i64::from(self.spec.keep_days) + i64::from(interval_days);
        retention::days_before(self.now, window_days)
    }

    fn bucket_failure(&self, leads: bool, agreed: &BackupAgreement) -> Option<Problem> {
        let (reason, location) = (reasons::BUCKET_FAILS, &self.spec.location_ref.name);
        let message = match (&self.refreshed, &self.escrow_error) {
            (Err(failure), _) => format!("BackupLocation {location}: {}", failure.detail),
            (_, Some(error)) => error.clone(),
            _ if leads => self.catalog.prune_error.clone()?,
            _ => format!(
                "cluster {} failed to delete expired backups; see the BackedUp condition in that cluster",
                agreed.prune_fails_in.as_ref()?
            ),
        };
        Some(Problem { reason, message })
    }

    fn backup_blocker(&self, status: &BackupStatus) -> Option<Problem> {
        self.pending_keys_problem()
            .or_else(|| self.clusters.backup_blocker(!status.backups.is_empty()))
    }

    /// Listing the bucket can take minutes, during which the settings may have changed.
    fn has_same_settings(&self, agreed: &BackupAgreement) -> bool {
        let read = &self.shared.agreement;
        agreed.spec == read.spec && agreed.bucket == read.bucket
    }

    /// Returns the base backup to request, given the `current` request that has not completed.
    fn schedule(
        &self,
        current: Option<&WantedBackup>,
        refreshed: &RefreshResult,
    ) -> Option<WantedBackup> {
        let inventory = self.catalog.inventory.as_ref()?;
        let keys_propagating =
            self.now.duration_since(self.keys_created_at) < KEY_PROPAGATION_DELAY;
        if keys_propagating && inventory.undecryptable.is_some() {
            return current.cloned();
        }
        let inputs = scheduling::SchedulingInputs {
            schedule: &self.spec.schedule,
            instances: &self.clusters.backup_candidates(),
            region: &self.target.region,
            current,
            last_chunk_at: refreshed.progress.last_chunk_at,
            newest: inventory.newest.as_ref().map(|backup| backup.begun_at),
            has_gap_or_damaged_backup: inventory.has_wal_gap || inventory.damaged_backup.is_some(),
            requested: annotation(self.store) == Some("now"),
        };
        scheduling::desired_backup(&inputs, self.now)
    }

    /// Returns the settings for the instances, or `None` until this cluster holds an active key.
    fn instance_settings(&self) -> Option<InstanceSettings> {
        let oldest = self
            .catalog
            .inventory
            .as_ref()
            .and_then(|c| c.oldest_backup);
        // The health check reports an invalid schedule.
        let interval_days = longest_interval_days(&self.spec.schedule, self.now).ok();
        let keep_days = u32::try_from(self.spec.keep_days).unwrap_or(u32::MAX);
        let escrow_days = self
            .catalog
            .key_escrow
            .residue_days(self.spec, &self.target.observed);
        // A backup that takes days holds data from its start, and delays the backup that replaces it.
        let backups = self
            .catalog
            .inventory
            .iter()
            .flat_map(|inventory| &inventory.backups);
        let backup_days = backups
            .map(|backup| {
                backup
                    .finished_at
                    .duration_since(backup.begun_at)
                    .as_hours()
                    / 24
            })
            .max();
        let extra_days =
            escrow_days.saturating_add(u32::try_from(2 * backup_days.unwrap_or(0)).unwrap_or(0));
        (!self.recipients.is_empty()).then(|| InstanceSettings {
            recipients: self.recipients.clone(),
            tail_seconds: u64::try_from(self.spec.tail_seconds).unwrap_or(1),
            gone_after_days: interval_days
                .map(|days| retention::residue_days(keep_days, days).saturating_add(extra_days)),
            oldest_day: oldest
                .filter(|_| is_retention_known(self.shared))
                .map(retention::format_day),
        })
    }

    /// A backup's key is not lost while another cluster may still supply it.
    fn pending_keys_problem(&self) -> Option<Problem> {
        self.catalog.inventory.as_ref()?.undecryptable?;
        (!self.has_all_keys).then(|| {
            Problem {
        reason: reasons::NOT_COORDINATED,
        message:
            "waiting for the backup keys of the other clusters; see the KeysReplicated condition"
                .to_owned(),
    }
        })
    }
}

#[cfg(test)]
mod tests;
