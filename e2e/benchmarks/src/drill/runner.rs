//! Runs one drill on a healthy store, waits until the store is healthy again, and checks for
//! leftovers and overrun faults.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::failover_drill::{DrillStatus, FailoverDrill};
use super::freeze_monitor::FreezeMonitor;
use super::leftovers;
use super::sample::DrillSample;
use crate::failover::inject;
use crate::failover::run::StoreFixture;
use crate::failover::store::wait_for_healthy;

/// The parameters of one drill.
#[derive(Debug)]
pub struct DrillRunner<'a> {
    pub fixture: &'a StoreFixture,
    /// The prefix of the drill's generated name.
    pub prefix: &'a str,
    /// The spec of the `FailoverDrill`.
    pub spec: Value,
    /// How long to wait for the drill to end.
    pub timeout: Duration,
}

impl DrillRunner<'_> {
    /// Runs the drill and calls `during_drill` once it has been created. Faults that the callback
    /// injects are removed after the drill has ended.
    ///
    /// Fails if the drill does not end, or if the store is not healthy afterwards.
    pub async fn run<T>(
        self,
        during_drill: impl AsyncFnOnce(&FailoverDrill) -> Result<T>,
    ) -> Result<(DrillSample, DrillStatus, T)> {
        let StoreFixture {
            testbed,
            scope,
            store,
            ..
        } = self.fixture;
        let operator_replicas = inject::operator_replicas(testbed).await?;
        wait_for_healthy(scope, store).await?;
        let before = leftovers::inventory(scope, store).await?;
        let monitor = FreezeMonitor::start(scope, store);
        let drill = FailoverDrill::create(scope, self.prefix, &self.spec).await?;
        let result = async {
            let output = during_drill(&drill).await?;
            Ok((output, drill.wait_for_end(self.timeout).await?))
        };
        let result: Result<(T, DrillStatus)> = result.await;
        self.fixture
            .remove_faults(operator_replicas)
            .await
            .context("failed to remove the injected faults")?;
        let (output, status) = result?;
        wait_for_healthy(scope, store)
            .await
            .context("the store is not healthy after the drill")?;
        let leftovers = leftovers::find(scope, store, &before).await?;
        let sample = DrillSample::from_status(&status, leftovers, monitor.overrun_seconds()?);
        Ok((sample, status, output))
    }
}
