//! Stores the reports of a failover drill, one per run, as a hash chain of signed records in the
//! ConfigMap `DRILL-reports`.
//!
//! The ConfigMap has no owner reference, so it outlives the drill, and a new drill of the same name
//! continues the chain. [`domicile_rules::drill::reports`] defines how records are linked.
//! Concurrent writes are never overwritten, and a ConfigMap that does not belong to the drill is
//! never modified.

use anyhow::Context as _;
use kube::{Api, ResourceExt as _};

use crate::common::context::Context;
use crate::common::envelopes::{
    EnvelopeConfigMap, ForeignConfigMapError, StoredEnvelopes, entry_key, is_concurrent_write,
};
use crate::common::keyring::{self, Keyring};
use crate::common::owned_objects;
use domicile_api::drill_record::DrillRecord;
use domicile_api::{FailoverDrill, labels, names};
use domicile_rules::drill::reports::PAYLOAD_TYPE;
use domicile_rules::residency::attestation::chain::{MAX_CHAIN_BYTES, count_to_prune};
use domicile_rules::residency::attestation::signing::Envelope;

/// Signs the record of a finished run and appends it to the chain, overwriting its `number` and
/// `previous` fields.
///
/// A drill is not complete until this succeeds. It is safe to retry after an error or a restart: a
/// record with the same run, due time and verdict as the latest one is not stored again.
///
/// Errors are worded for the drill's status, and [`is_refused`] identifies those that need user
/// action. In a terminating namespace the record is discarded without an error.
pub async fn save_report(
    ctx: &Context,
    drill: &FailoverDrill,
    record: DrillRecord,
) -> anyhow::Result<()> {
    match ReportChain::new(ctx, drill).save(ctx, &record).await {
        Err(error) if is_namespace_terminating(&error) => Ok(()),
        result => result.context("failed to save the drill report"),
    }
}

/// Returns whether a user must act before reports can be saved: another ConfigMap has the same
/// name, or a quota or policy forbids creating it.
#[must_use]
pub fn is_refused(error: &anyhow::Error) -> bool {
    error.is::<ForeignConfigMapError>() || owned_objects::is_admission_denied(error)
}

/// The report chain of one drill.
struct ReportChain {
    config_map: EnvelopeConfigMap,
    max_reports: usize,
}

impl ReportChain {
    fn new(ctx: &Context, drill: &FailoverDrill) -> Self {
        let name = drill.name_any();
        Self {
            config_map: EnvelopeConfigMap {
                api: Api::namespaced(
                    ctx.client.clone(),
                    drill.namespace().as_deref().unwrap_or_default(),
                ),
                name: names::drills::reports(&name),
                owner_label: (labels::DRILL_REPORTS_OF, name),
            },
            max_reports: usize::try_from(drill.spec.keep_reports).unwrap_or(1).max(1),
        }
    }

    async fn save(&self, ctx: &Context, record: &DrillRecord) -> anyhow::Result<()> {
        let keyring = keyring::load_or_create(&ctx.client, &ctx.namespace).await?;
        match self.append(&keyring, record.clone()).await {
            Err(error) if is_concurrent_write(&error) => {
                self.append(&keyring, record.clone()).await
            }
            result => result,
        }
    }

    async fn append(&self, keyring: &Keyring, mut record: DrillRecord) -> anyhow::Result<()> {
        let existing = self.config_map.read("drill").await?;
        let empty = StoredEnvelopes::default();
        let stored = existing.as_ref().unwrap_or(&empty);
        let last = LatestReport::from_stored(stored);
        if last.is_duplicate_of(&record) {
            return Ok(());
        }
        record.number = last.number.saturating_add(1);
        record.previous = last.digest;
        let signer = keyring.current();
        let envelope = signer.sign_as(PAYLOAD_TYPE, &record)?;
        let hash = envelope.payload_digest(PAYLOAD_TYPE)?;
        let (key, text) = (entry_key(record.number), serde_json::to_string(&envelope)?);
        let sizes: Vec<usize> = stored
            .entries
            .iter()
            .map(|(k, t)| k.len() + t.len())
            .collect();
        let added_bytes = stored.bytes_needed(&key, &text, &signer.public_key());
        let prune_count = entries_to_prune(&sizes, added_bytes, self.max_reports);
        let data = stored.append_patch(prune_count, key, text, &signer.public_key());
        self.config_map.write(existing.as_ref(), data).await?;
        // The log holds a second copy of the hash, which lets an auditor detect a truncated chain.
        // The manual tells auditors to search their logs for this message, so it must not change.
        tracing::info!(
            drill = %record.drill, namespace = %record.namespace, number = record.number, %hash, verdict = ?record.verdict,
            "report kept"
        );
        Ok(())
    }
}

/// Returns how many of the oldest entries to remove so that a new entry of `added_bytes` fits the
/// size budget and at most `max_reports` remain.
fn entries_to_prune(sizes: &[usize], added_bytes: usize, max_reports: usize) -> usize {
    let sizes: Vec<(usize, bool)> = sizes.iter().map(|size| (*size, true)).collect();
    let over_limit = (sizes.len() + 1).saturating_sub(max_reports);
    count_to_prune(&sizes, added_bytes, MAX_CHAIN_BYTES).max(over_limit)
}

/// The newest stored report.
#[derive(Default)]
struct LatestReport {
    /// The sequence number, or 0 if there is no report.
    number: u64,
    /// The payload digest. `None` also if the report is unreadable, which leaves a visible gap in
    /// the chain.
    digest: Option<String>,
    record: Option<DrillRecord>,
}

impl LatestReport {
    fn from_stored(stored: &StoredEnvelopes) -> Self {
        let number = |key: &String| key.strip_suffix(".json")?.parse::<u64>().ok();
        let numbered = |(key, text)| Some((number(key)?, text));
        let Some((number, text)) = stored.entries.iter().rev().find_map(numbered) else {
            return Self::default();
        };
        let envelope: Option<Envelope> = serde_json::from_str(text).ok();
        Self {
            number,
            digest: envelope
                .as_ref()
                .and_then(|e| e.payload_digest(PAYLOAD_TYPE).ok()),
            record: envelope.and_then(|e| e.read_unverified_as(PAYLOAD_TYPE).ok()),
        }
    }

    fn is_duplicate_of(&self, record: &DrillRecord) -> bool {
        self.record.as_ref().is_some_and(|last| {
            last.run == record.run && last.due_at == record.due_at && last.verdict == record.verdict
        })
    }
}

fn is_namespace_terminating(error: &anyhow::Error) -> bool {
    let Some(kube::Error::Api(status)) = error.downcast_ref::<kube::Error>() else {
        return false;
    };
    let causes = status.details.iter().flat_map(|d| &d.causes);
    causes
        .into_iter()
        .any(|c| c.reason == "NamespaceTerminating")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_oldest_reports_by_count_and_size() {
        assert_eq!(entries_to_prune(&[], 10, 1), 0);
        assert_eq!(entries_to_prune(&[10, 10], 10, 3), 0);
        assert_eq!(entries_to_prune(&[10, 10, 10], 10, 3), 1);
        assert_eq!(entries_to_prune(&[10; 24], 10, 2), 23);
        let third = MAX_CHAIN_BYTES / 3;
        assert_eq!(entries_to_prune(&[third, third, third], third, 24), 1);
        assert_eq!(entries_to_prune(&[third, third], MAX_CHAIN_BYTES, 24), 2);
    }
}
