//! Runs one drill on a healthy store, waits until the store is healthy again, and checks for
//! leftovers and overrun faults.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::remains;
use super::sample::Sample;
use super::standstill::LookOut;
use crate::failover::inject;
use crate::failover::run::Ground;
use crate::failover::store::healthy;

/// The parameters of one drill.
#[derive(Debug)]
pub struct Rehearsal<'a> {
    pub ground: &'a Ground,
    /// The prefix of the drill's generated name.
    pub prefix: &'a str,
    /// The spec of the `FailoverDrill`.
    pub spec: Value,
    /// How long to wait for the drill to end.
    pub patience: Duration,
}

impl Rehearsal<'_> {
    /// Runs the drill and calls `during_drill` once it has been created. Faults that the callback
    /// injects are removed after the drill has ended.
    ///
    /// Fails if the drill does not end, or if the store is not healthy afterwards.
    pub async fn carry_out<T>(
        self,
        meanwhile: impl AsyncFnOnce(&FailoverDrill) -> Result<T>,
    ) -> Result<(Sample, DrillStatus, T)> {
        let Ground {
            bed, scope, store, ..
        } = self.ground;
        let operators = inject::operators(bed).await?;
        healthy(scope, store).await?;
        let before = remains::inventory(scope, store).await?;
        let look_out = LookOut::begin(scope, store);
        let drill = FailoverDrill::begin(scope, self.prefix, &self.spec).await?;
        let went = async {
            let done = meanwhile(&drill).await?;
            Ok((done, drill.ended(self.patience).await?))
        };
        let went: Result<(T, DrillStatus)> = went.await;
        self.ground
            .mend(operators)
            .await
            .context("failed to remove the injected faults")?;
        let (done, status) = went?;
        healthy(scope, store)
            .await
            .context("the store is not healthy after the drill")?;
        let left = remains::left(scope, store, &before).await?;
        let sample = Sample::judged(&status, left, look_out.outlived()?);
        Ok((sample, status, done))
    }
}
