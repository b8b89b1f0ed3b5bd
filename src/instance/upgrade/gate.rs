//! Decides whether a store is in a state in which its primary may stop for an upgrade. Does no I/O.

use std::collections::BTreeSet;

use domicile_api::PrivacyDataStore;
use domicile_api::conditions::BACKED_UP;
use domicile_api::labels;
use domicile_api::privacy_data_store::{InstanceStatus, UpgradeMode, UpgradePhase};

/// What the primary observes itself.
pub(crate) struct PrimaryState<'a> {
    pub name: &'a str,
    pub to_version: i32,
    /// The instances that stream from the primary.
    pub streaming: BTreeSet<&'a str>,
    /// The cached store may request an upgrade that the user has since canceled.
    pub is_store_current: bool,
    pub is_importing: bool,
    pub has_prepared_transactions: bool,
    pub is_archive_behind: bool,
}

/// Returns the failed attempt of any instance. An attempt is an outage, so a new primary must not
/// repeat it.
pub(crate) fn find_failure(store: &PrivacyDataStore) -> Option<&str> {
    let instances = store.status.iter().flat_map(|status| &status.instances);
    let mut upgrades = instances.filter_map(|instance| instance.upgrade.as_ref());
    let failed = upgrades.find(|upgrade| upgrade.phase == UpgradePhase::Failed)?;
    Some(&failed.message)
}

/// Returns what the upgrade waits for, if anything.
pub(crate) fn find_obstacle(
    store: &PrivacyDataStore,
    primary: &PrimaryState<'_>,
) -> Option<String> {
    let status = store.status.as_ref()?;
    let mut conditions = status.conditions.iter();
    let lacks_backups = conditions.any(|c| c.type_ == BACKED_UP && c.status != "True");
    let is_backing_up = status.backup.as_ref().is_some_and(|b| b.wanted.is_some());
    let annotations = store.metadata.annotations.iter().flatten();
    let requests = [labels::PROMOTE, labels::STAND_STILL];
    let has_request = annotations
        .into_iter()
        .any(|(name, _)| requests.contains(&name.as_str()));
    let obstacles = [
        (!primary.is_store_current, "the API server"),
        (primary.is_importing, "the import to complete"),
        (!status.drills.is_empty(), "the failover drill to end"),
        (has_request, "the switchover or failover drill to end"),
        (lacks_backups, "the BackedUp condition to become True"),
        (is_backing_up, "the base backup to complete"),
        (primary.is_archive_behind, "WAL archiving to catch up"),
        (
            primary.has_prepared_transactions,
            "the prepared transactions to end",
        ),
    ];
    let mut standbys = status.instances.iter().filter(|i| i.name != primary.name);
    standbys
        .find_map(|i| check_standby(i, primary))
        .or_else(|| {
            let (_, obstacle) = obstacles.into_iter().find(|(applies, _)| *applies)?;
            Some(obstacle.to_owned())
        })
}

fn check_standby(instance: &InstanceStatus, primary: &PrimaryState<'_>) -> Option<String> {
    let name = instance.name.as_str();
    let upgrade = instance.upgrade.as_ref();
    let goal = match upgrade.filter(|u| u.to_version == primary.to_version) {
        _ if instance.leaving == Some(true) => "be removed",
        None => "have both images",
        Some(upgrade) if upgrade.mode != UpgradeMode::Apply => "have mode Apply",
        _ if instance.ready != Some(true) || !primary.streaming.contains(name) => "stream",
        _ if instance.voter != Some(true) => "join the voters",
        _ => return None,
    };
    Some(format!("instance {name} to {goal}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn obstacle(change: impl FnOnce(&mut Value)) -> Option<String> {
        let upgrade =
            json!({"phase": "Installed", "toVersion": 18, "mode": "Apply", "message": ""});
        let mut store = json!({
            "metadata": {"name": "s"},
            "spec": {"residencyPolicyRef": {"name": "p"}, "storage": {"size": "1Gi"}},
            "status": {"instances": [{"name": "s-1"}, {"name": "s-2", "ready": true, "voter": true, "upgrade": upgrade}]},
        });
        change(&mut store["status"]);
        let primary = PrimaryState {
            name: "s-1",
            to_version: 18,
            streaming: BTreeSet::from(["s-2"]),
            is_store_current: true,
            is_importing: false,
            has_prepared_transactions: false,
            is_archive_behind: false,
        };
        find_obstacle(&serde_json::from_value(store).unwrap(), &primary)
    }

    #[test]
    fn waits_until_every_standby_has_agreed_and_streams() {
        assert_eq!(obstacle(|_| {}), None);
        for (field, value, expected) in [
            ("/upgrade/mode", json!("Check"), "s-2 to have mode Apply"),
            ("/upgrade/toVersion", json!(17), "s-2 to have both images"),
            ("/upgrade", Value::Null, "s-2 to have both images"),
            ("/ready", json!(false), "s-2 to stream"),
            ("/name", json!("s-201"), "s-201 to stream"),
        ] {
            let found =
                obstacle(|status| *status["instances"][1].pointer_mut(field).unwrap() = value);
            assert_eq!(found.unwrap(), format!("instance {expected}"));
        }
    }

    #[test]
    fn waits_for_healthy_backups() {
        let condition = json!({"type": "BackedUp", "status": "False", "reason": "LogGap", "message": "", "lastTransitionTime": "2027-01-01T00:00:00Z"});
        let found = obstacle(|status| status["conditions"] = json!([condition]));
        assert_eq!(found.unwrap(), "the BackedUp condition to become True");
    }
}
