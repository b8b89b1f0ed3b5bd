//! Runs drills on stores that cannot survive the fault. Such a drill must fail with the right
//! reason, without disrupting the store.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;
use tokio::time::sleep;

use super::failover_drill::FailoverDrill;
use super::runner::DrillRunner;
use super::sample::DrillSample;
use crate::failover::inject::TargetPod;
use crate::failover::run::StoreFixture;
use crate::failover::store::{StoreSnapshot, wait_for_healthy};

/// How often to check for a new WAL receiver that has replaced the suspended one.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Substring of the process title of a standby's WAL receiver.
const WAL_RECEIVER_TITLE: &str = "walreceiver";

/// The reason why a store cannot survive the drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Weakness {
    /// The primary's region is lost, and the policy permits a primary in no other region.
    NoSecondRegion,
    /// The only standby lags behind.
    StandbyLags,
}

impl Weakness {
    /// Alternates between the two weaknesses.
    fn for_run(number: usize) -> Self {
        if number % 2 == 1 {
            Self::NoSecondRegion
        } else {
            Self::StandbyLags
        }
    }

    fn fault(self) -> &'static str {
        match self {
            Self::NoSecondRegion => "RegionLost",
            Self::StandbyLags => "PodKilled",
        }
    }

    /// Returns the text that the drill's message must contain.
    fn expected_message(self) -> &'static str {
        match self {
            Self::NoSecondRegion => {
                "residency policy e2e-records does not permit promoting any standby outside us-west"
            }
            Self::StandbyLags => "would not be possible",
        }
    }
}

/// Runs one drill on a store that cannot survive it. Fails if the drill does not end or the store
/// is unhealthy afterwards.
pub async fn run(fixture: &StoreFixture, number: usize) -> Result<DrillSample> {
    let weakness = Weakness::for_run(number);
    if weakness == Weakness::NoSecondRegion {
        return run_drill(fixture, weakness).await;
    }
    let pair = create_two_instance_store(fixture).await?;
    let sample = run_drill(&pair, weakness).await?;
    pair.scope.delete_store(&pair.store).await?;
    Ok(sample)
}

/// Creates a two-instance store with `durability: Preferred`. It keeps committing without its
/// standby, and then cannot survive the loss of its primary.
async fn create_two_instance_store(fixture: &StoreFixture) -> Result<StoreFixture> {
    let pair = StoreFixture {
        store: "pair".to_owned(),
        ..fixture.clone()
    };
    let manifest = pair
        .scope
        .store_manifest(&pair.store, &[("us-west", 2)], |store| {
            store["spec"]["durability"] = json!("Preferred");
        });
    pair.scope.apply(&manifest).await?;
    pair.scope.wait_for_ready(&pair.store).await?;
    Ok(pair)
}

async fn run_drill(fixture: &StoreFixture, weakness: Weakness) -> Result<DrillSample> {
    let before = wait_for_healthy(&fixture.scope, &fixture.store).await?;
    let drill = DrillRunner {
        fixture,
        prefix: "hopeless",
        spec: json!({
            "storeRef": { "name": fixture.store }, "fault": { "type": weakness.fault() }, "startWithinMinutes": 1,
        }),
        timeout: Duration::from_secs(600),
    };
    let during_drill = async |drill: &FailoverDrill| match weakness {
        Weakness::NoSecondRegion => Ok(()),
        Weakness::StandbyLags => stall_replication(fixture, &before, drill).await,
    };
    let (sample, status, ()) = Box::pin(drill.run(during_drill)).await?;
    let after = wait_for_healthy(&fixture.scope, &fixture.store).await?;
    let mut sample = sample.with_description(format!(
        "{} on a store that cannot survive it ({weakness:?})",
        weakness.fault()
    ));
    sample.expect_verdict("Failed");
    if !sample.message.contains(weakness.expected_message()) {
        let violation = format!(
            "expected the message to contain {:?}, got: {}",
            weakness.expected_message(),
            sample.message
        );
        sample.violations.push(violation);
    }
    if status.broken.is_some() || (&after.primary, after.term) != (&before.primary, before.term) {
        let violation =
            format!("the drill disrupted the store: {status:?}; {before:?} became {after:?}");
        sample.violations.push(violation);
    }
    Ok(sample)
}

/// Keeps the standby's WAL receiver suspended until the drill has ended.
async fn stall_replication(
    fixture: &StoreFixture,
    before: &StoreSnapshot,
    drill: &FailoverDrill,
) -> Result<()> {
    let mut others = before.instances.iter();
    let standby = others.find(|i| i.name != before.primary);
    let standby = standby.context("no standby")?;
    let standby = TargetPod::find(&fixture.scope, &standby.name).await?;
    let suspend_loop = async {
        loop {
            standby.set_suspended_by_title(WAL_RECEIVER_TITLE, true)?;
            sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::select! {
        result = drill.wait_for_end(Duration::from_secs(600)) => result.map(drop),
        suspend_loop = suspend_loop => suspend_loop,
    };
    standby.set_suspended_by_title(WAL_RECEIVER_TITLE, false)?;
    result
}
