//! Derives from the status of each target's store which copies of erased data it can still have.
//!
//! The operator reports this with every poll of the ledger. Workers cannot, because none may be
//! running when a date arrives.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;

use super::locality::Locality;
use crate::common::context::Context;
use crate::common::references::ReferenceCaches;
use crate::coordination;
use crate::store::primary;
use domicile_api::{PrivacyDataStore, RightsWorkflow, names};
use domicile_coordination::store_declaration::whole_store;
use domicile_ledger::residue::ResidueReport;

/// Stands for a copy of unknown age, which may contain any erased data.
const UNKNOWN_AGE: Timestamp = Timestamp::UNIX_EPOCH;

/// Returns a report for each local target whose store is missing, or known in all of its clusters.
#[must_use]
pub fn collect_reports(
    ctx: &Context,
    references: &ReferenceCaches,
    workflow: &RightsWorkflow,
) -> Vec<ResidueReport> {
    if workflow.is_shadow() {
        return Vec::new();
    }
    let namespace = workflow.namespace().unwrap_or_default();
    let ledger = references.ledger_store(workflow);
    let local = Locality::new(workflow, ledger.as_deref()).local_part();
    let reports = local.spec.targets.iter().filter_map(|target| {
        let name = &target.postgresql.as_ref()?.store_ref.as_ref()?.name;
        let key = ObjectRef::new(name).within(&namespace);
        let Some(store) = references.stores.get(&key) else {
            return Some(assess_missing_store(&target.name, name));
        };
        if !store.spec.is_multi_cluster() {
            return Some(assess_store(&target.name, &store));
        }
        let view = coordination::view(ctx, &store).ok()?;
        let whole = whole_store(&store, &view).ok()?;
        Some(assess_store(&target.name, &whole))
    });
    reports.collect()
}

/// A deleted store leaves its backups and volumes behind, and nothing reports when they are gone.
fn assess_missing_store(target: &str, store: &str) -> ResidueReport {
    ResidueReport {
        target: target.to_owned(),
        cleaned_before: None,
        copies_since: Some(UNKNOWN_AGE),
        cause: format!(
            "store {store} does not exist, so its backups and volumes do not expire; restore the store, or, if you no longer need them, \
             delete them and then remove the target or its storeRef"
        ),
    }
}

fn assess_store(target: &str, store: &PrivacyDataStore) -> ResidueReport {
    let status = store.status.clone().unwrap_or_default();
    let primary = primary::current(store).map(|leader| leader.name);
    let primary = status.instances.iter().find(|i| Some(&*i.name) == primary);
    let cleaned_before = primary.and_then(|i| Some(i.cleaned_before.as_ref()?.0));
    let has_backups = store.spec.backup.is_some() || status.backup.is_some();
    let backup = status.backup.unwrap_or_default();
    let readable_since = backup.readable_since.map_or(UNKNOWN_AGE, |since| since.0);

    let mut causes = Vec::new();
    if cleaned_before.is_none() {
        let troubles = primary.iter().flat_map(|i| &i.rights_troubles);
        causes.extend(BTreeSet::from_iter(troubles.map(|t| t.message.clone())));
        if causes.is_empty() {
            causes.push(
                "no primary has confirmed the cleanup of the data files; keep the store ready for 7 hours, and check the primary's log \
                 for \"failed to remove erased data\""
                    .to_owned(),
            );
        }
    }
    if !status.kept_volumes.is_empty() {
        causes.push(format!(
            "the volumes of removed instances are retained; delete their PVCs ({})",
            status.kept_volumes.join(", ")
        ));
    }
    if let Some(reason) = &backup.reason {
        causes.push(format!(
            "the backups may not expire while the store's BackedUp condition reports {reason}; apply the remedy in that condition"
        ));
    } else if has_backups && store.spec.backup.is_none() {
        // Only running backups tell the other clusters that a key is gone.
        let alternative = match store.spec.is_multi_cluster() {
            true => String::new(),
            false => format!(
                ", or, if you no longer need them, delete the store's folder in the bucket and then the Secret {}",
                names::backup_keys(&store.name_any())
            ),
        };
        causes.push(format!(
            "backups are turned off, so the existing ones do not expire; set spec.backup again{alternative}"
        ));
    }
    if causes.is_empty() {
        causes.push(
            "backups that may contain the data are still retained, for example after a late cleanup or a longer retention; wait until \
             they expire, or lower spec.backup.keepDays"
                .to_owned(),
        );
    }
    ResidueReport {
        target: target.to_owned(),
        cleaned_before,
        copies_since: match status.kept_volumes.is_empty() {
            true => has_backups.then_some(readable_since),
            false => Some(UNKNOWN_AGE),
        },
        cause: format!("store {}: {}", store.name_any(), causes.join(". Also, ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    const CLEANED: &str = "2027-01-20T06:00:00Z";
    const READABLE: &str = "2027-01-03T00:00:00Z";

    fn assess(is_backed_up: bool, mut status: Value) -> ResidueReport {
        status["primary"] = json!("s-1");
        if status["instances"].is_null() {
            status["instances"] = json!([{"name": "s-1", "cleanedBefore": CLEANED}]);
        }
        let backup = is_backed_up.then(|| json!({"locationRef": {"name": "l"}}));
        let store = json!({"metadata": {"name": "s"}, "status": status, "spec": {
            "residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"}, "backup": backup}});
        assess_store("t", &from_value(store).unwrap())
    }

    #[test]
    fn reports_the_oldest_copy_with_its_remedy() {
        let readable = READABLE.parse().ok();
        let unknown = Some(UNKNOWN_AGE);
        let backup =
            |reason: Option<&str>| json!({"backup": {"readableSince": READABLE, "reason": reason}});
        for (is_backed_up, status, copies_since, remedy) in [
            (false, json!({}), None, ""),
            (true, json!({}), unknown, ""),
            (true, backup(None), readable, "lower spec.backup.keepDays"),
            (true, backup(Some("BucketFails")), readable, "BucketFails"),
            (false, backup(None), readable, "Secret s-backup-keys"),
            (false, json!({"backup": {}}), unknown, "set spec.backup"),
            (false, json!({"keptVolumes": ["s-3"]}), unknown, "(s-3)"),
        ] {
            let report = assess(is_backed_up, status);
            assert_eq!(report.cleaned_before, CLEANED.parse().ok());
            assert_eq!(report.copies_since, copies_since, "{report:?}");
            assert!(report.cause.contains(remedy), "{report:?}");
        }
    }

    #[test]
    fn only_the_current_primary_confirms_a_cleanup() {
        let trouble = json!({"workflow": "w", "message": "drop the slot"});
        let instances = json!([{"name": "s-1", "rightsTroubles": [trouble]}, {"name": "s-2", "cleanedBefore": CLEANED}]);
        let report = assess(false, json!({"instances": instances}));
        assert_eq!(report.cleaned_before, None);
        assert_eq!(report.cause, "store s: drop the slot");
    }
}
