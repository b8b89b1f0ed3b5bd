//! Runs drills on stores that cannot survive the fault. Such a drill must fail with the right
//! reason, without disrupting the store.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;
use tokio::time::sleep;

use super::failover_drill::FailoverDrill;
use super::rehearsal::Rehearsal;
use super::sample::Sample;
use crate::failover::inject::Victim;
use crate::failover::run::Ground;
use crate::failover::store::{Status, healthy};

/// How often to check for a new WAL receiver that has replaced the suspended one.
const LOOK: Duration = Duration::from_millis(200);

/// Substring of the process title of a standby's WAL receiver.
const RECEIVER: &str = "walreceiver";

/// The reason why a store cannot survive the drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// The primary's region is lost, and the policy permits a primary in no other region.
    NoSecondRegion,
    /// The only standby lags behind.
    StandbyLags,
}

impl Flaw {
    /// Alternates between the two weaknesses.
    fn of(number: usize) -> Self {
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
    fn reason(self) -> &'static str {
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
pub async fn run(ground: &Ground, number: usize) -> Result<Sample> {
    let flaw = Flaw::of(number);
    if flaw == Flaw::NoSecondRegion {
        return drill(ground, flaw).await;
    }
    let pair = pair(ground).await?;
    let sample = drill(&pair, flaw).await?;
    pair.scope.delete_store(&pair.store).await?;
    Ok(sample)
}

/// Creates a two-instance store with `durability: Preferred`. It keeps committing without its
/// standby, and then cannot survive the loss of its primary.
async fn pair(ground: &Ground) -> Result<Ground> {
    let pair = Ground {
        store: "pair".to_owned(),
        ..ground.clone()
    };
    let manifest = pair
        .scope
        .manifest(&pair.store, &[("us-west", 2)], |store| {
            store["spec"]["durability"] = json!("Preferred");
        });
    pair.scope.apply(&manifest).await?;
    pair.scope.wait_ready(&pair.store).await?;
    Ok(pair)
}

async fn drill(ground: &Ground, flaw: Flaw) -> Result<Sample> {
    let before = healthy(&ground.scope, &ground.store).await?;
    let drill = Rehearsal {
        ground,
        prefix: "hopeless",
        spec: json!({
            "storeRef": { "name": ground.store }, "fault": { "type": flaw.fault() }, "startWithinMinutes": 1,
        }),
        patience: Duration::from_secs(600),
    };
    let meanwhile = async |drill: &FailoverDrill| match flaw {
        Flaw::NoSecondRegion => Ok(()),
        Flaw::StandbyLags => lag(ground, &before, drill).await,
    };
    let (sample, status, ()) = Box::pin(drill.carry_out(meanwhile)).await?;
    let after = healthy(&ground.scope, &ground.store).await?;
    let mut sample = sample.of(format!(
        "{} on a store that cannot survive it ({flaw:?})",
        flaw.fault()
    ));
    sample.expect("Failed");
    if !sample.message.contains(flaw.reason()) {
        let said = format!(
            "expected the message to contain {:?}, got: {}",
            flaw.reason(),
            sample.message
        );
        sample.violations.push(said);
    }
    if status.broken.is_some() || (&after.primary, after.term) != (&before.primary, before.term) {
        let said =
            format!("the drill disrupted the store: {status:?}; {before:?} became {after:?}");
        sample.violations.push(said);
    }
    Ok(sample)
}

/// Keeps the standby's WAL receiver suspended until the drill has ended.
async fn lag(ground: &Ground, before: &Status, drill: &FailoverDrill) -> Result<()> {
    let mut others = before.instances.iter();
    let standby = others.find(|i| i.name != before.primary);
    let standby = standby.context("no standby")?;
    let standby = Victim::find(&ground.scope, &standby.name).await?;
    let stopped = async {
        loop {
            standby.stall_titled(RECEIVER, true)?;
            sleep(LOOK).await;
        }
    };
    let ended = tokio::select! {
        ended = drill.ended(Duration::from_secs(600)) => ended.map(drop),
        stopped = stopped => stopped,
    };
    standby.stall_titled(RECEIVER, false)?;
    ended
}
