//! Restores the store's backups into a new store in a single cluster, as the manual describes, and
//! compares the result with the acknowledged operations.

use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::run::wait_until;
use domicile_testbed::topology::REGIONS;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use super::fixture::{
    Fixture, LOCATION, format_conditions, has_conditions, phase, poll, store_target,
};
use super::load::Operation;
use super::outage::parse_numbers;
use super::{POLICY_NAME, STORE};

/// Name of the restored store and of its target.
const RESTORED: &str = "restored";
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the target that the workflow must have before [`restore`] can complete in `cluster`.
#[must_use]
pub fn restored_target(cluster: usize) -> Value {
    let mut target = store_target(RESTORED, RESTORED);
    target["cluster"] = json!(REGIONS[cluster].name);
    target
}

/// Restores to the second of `time` in `cluster`, replacing any earlier restore. Returns the data
/// subjects that `operations` erased and that exist again. At least one of these erasures must have
/// happened after `time`.
pub async fn restore(
    fixture: &Fixture,
    cluster: usize,
    time: Timestamp,
    operations: &[Operation],
) -> Result<Vec<usize>> {
    let (scope, region) = (&fixture.scopes[cluster], REGIONS[cluster]);
    let time = Timestamp::from_second(time.as_second())?;
    phase(&format!("restoring to {time} in {region}"));
    Box::pin(delete_restored_store(scope)).await?;
    let store = scope.store_manifest(RESTORED, &[(region.name, 1)], |store| {
        let spec = &mut store["spec"];
        spec["residencyPolicyRef"]["name"] = json!(POLICY_NAME);
        spec["durability"] = json!("Preferred");
        spec["restore"] = json!({
            "locationRef": { "name": LOCATION }, "store": STORE, "to": { "type": "Time", "time": time },
        });
    });
    scope.apply(&store).await?;
    let interval = Duration::from_secs(1);
    let record = wait_until(
        "waiting for the restore",
        RESTORE_TIMEOUT,
        interval,
        || async {
            let store = scope.stores().get(RESTORED).await?;
            let record = &store.data["status"]["restored"];
            let is_done = has_conditions(&store, &["Ready"]) && record.is_object();
            ensure!(is_done, "conditions:{}", format_conditions(&store));
            Ok(record.clone())
        },
    )
    .await?;
    phase(&format!("restored: {record}"));

    let instance = scope.primary(RESTORED).await?;
    let customers = parse_numbers(
        &scope
            .sql(&instance, "app", "SELECT id FROM customer")
            .await?,
    )?;
    let ticks = parse_numbers(&scope.sql(&instance, "app", "TABLE tick").await?)?;
    let (requests, rows): (Vec<_>, Vec<_>) =
        operations.iter().partition(|o| o.request_id.is_some());
    // These checks keep an empty store, or one at the latest commit, from passing.
    for row in rows {
        match ticks.contains(&row.number) {
            true => ensure!(row.sent_at <= time, "the restore to {time} has {row:?}"),
            false => ensure!(
                row.acknowledged_at >= time,
                "the restore to {time} lacks {row:?}"
            ),
        }
        let subject = row.number;
        ensure!(
            customers.contains(&subject),
            "the restore lacks data subject {subject}, who made no request"
        );
    }
    let erased = requests.iter().map(|request| request.number);
    let resurrected: Vec<usize> = erased
        .filter(|subject| customers.contains(subject))
        .collect();
    ensure!(
        record["erased"].as_u64() > Some(0) || !resurrected.is_empty(),
        "the restore to {time} proves nothing, because it had no erasure to replay"
    );
    Ok(resurrected)
}

async fn delete_restored_store(scope: &TestNamespace) -> Result<()> {
    if scope.stores().get_opt(RESTORED).await?.is_some() {
        scope.delete_store(RESTORED).await?;
    }
    poll("the deletion of the earlier restore's PVC", || async {
        let claims = scope.owned_names::<PersistentVolumeClaim>(RESTORED).await?;
        ensure!(claims.is_empty(), "{claims:?} remain");
        Ok(())
    })
    .await
}
