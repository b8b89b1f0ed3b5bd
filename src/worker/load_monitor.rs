//! Feeds the [`Throttle`] with samples of the load on the ledger's store (its PostgreSQL cluster).
//! Each sample costs a commit, so the monitor runs only while the worker executes large batches.

use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tracing::debug;

use super::clock::BootInstant;
use super::throttle::{ExecutedBatch, MIN_BULK_STEPS, Throttle};
use domicile_ledger::Ledger;

/// Average interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Sampling continues through the pause after a batch, which shows the baseline latency.
const SAMPLES_PER_WAKEUP: u32 = 8;

/// Connects a worker's erasure loops to their shared throttle.
#[derive(Debug, Default)]
pub struct LoadMonitor {
    throttle: Mutex<Throttle>,
    bulk_work: Notify,
}

impl LoadMonitor {
    /// Returns how long to pause after `batch`, and keeps the sampling active if it was large.
    pub async fn pause_after(&self, batch: &ExecutedBatch) -> Duration {
        if batch.steps >= MIN_BULK_STEPS {
            self.bulk_work.notify_one();
        }
        let throttle = self.throttle.lock().await;
        throttle.pause_after(BootInstant::now(), batch)
    }

    /// Samples the load until the future is dropped.
    pub async fn run(&self, ledger: &Ledger) {
        loop {
            self.bulk_work.notified().await;
            for _ in 0..SAMPLES_PER_WAKEUP {
                // Jitter spreads the samples over all phases of the duty cycle.
                tokio::time::sleep(SAMPLE_INTERVAL.mul_f64(0.5 + rand::random::<f64>())).await;
                match ledger.sample_load().await {
                    Ok(sample) => {
                        let mut throttle = self.throttle.lock().await;
                        throttle.record_sample(BootInstant::now(), sample);
                    }
                    Err(error) => debug!(%error, "failed to sample the store's load"),
                }
            }
        }
    }
}
