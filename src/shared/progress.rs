//! Measures the progress of a long copy, and estimates the time remaining.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The route on which a restore serves its [`Progress`].
pub const PROGRESS_PATH: &str = "/progress";
/// Each new measurement can cause a status update.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    Copy,
    WalReplay,
    ErasureReplay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub stage: Stage,
    pub done_bytes: u64,
    pub total_bytes: u64,
    /// The time that the stage has taken so far.
    pub elapsed_seconds: u64,
    /// Whether a restore is making the temporary copy for its ledgers, which the actual copy follows.
    #[serde(default)]
    pub is_ledger_copy: bool,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The total is an estimate.
        let (done, total) = (
            u128::from(self.done_bytes),
            u128::from(self.total_bytes.max(self.done_bytes).max(1)),
        );
        let (percent, mebibytes) = (done * 100 / total, total.div_ceil(1 << 20));
        if self.is_ledger_copy {
            f.write_str("pass 1 of 2, for the ledgers: ")?;
        }
        match self.stage {
            Stage::Copy => write!(f, "copied {percent}% of {mebibytes} MiB")?,
            Stage::WalReplay => write!(f, "replayed {percent}% of at most {mebibytes} MiB of WAL")?,
            Stage::ErasureReplay => return f.write_str("re-applying erasures"),
        }
        let seconds = ((total - done) * u128::from(self.elapsed_seconds)).checked_div(done);
        match seconds.unwrap_or(0).div_ceil(60) {
            0 => Ok(()),
            minutes @ ..120 => write!(f, ", about {minutes} min remaining"),
            minutes => write!(f, ", about {} h remaining", (minutes + 30) / 60),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    progress: Progress,
    started_at: Instant,
    taken_at: Instant,
}

/// The latest progress of a job. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ProgressMeter {
    latest: Arc<Mutex<Option<Measurement>>>,
    is_ledger_copy: bool,
}

impl ProgressMeter {
    /// Returns a clone whose measurements have [`Progress::is_ledger_copy`].
    #[must_use]
    pub fn for_ledger_copy(&self) -> Self {
        Self {
            is_ledger_copy: true,
            ..self.clone()
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Measurement>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record(&self, stage: Stage, done_bytes: u64, total_bytes: u64) {
        let (mut latest, now) = (self.lock(), Instant::now());
        let earlier =
            latest.filter(|m| m.progress.stage == stage && m.progress.done_bytes <= done_bytes);
        if earlier.is_some_and(|m| now - m.taken_at < MEASUREMENT_INTERVAL) {
            return;
        }
        let started_at = earlier.map_or(now, |m| m.started_at);
        let progress = Progress {
            stage,
            done_bytes,
            total_bytes,
            elapsed_seconds: (now - started_at).as_secs(),
            is_ledger_copy: self.is_ledger_copy,
        };
        *latest = Some(Measurement {
            progress,
            started_at,
            taken_at: now,
        });
    }

    #[must_use]
    pub fn get(&self) -> Option<Progress> {
        self.lock().map(|m| m.progress)
    }

    /// Completes once nothing has been recorded for a whole `period`.
    pub async fn wait_for_stall(&self, period: Duration) {
        let mut since = Instant::now();
        while since.elapsed() < period {
            tokio::time::sleep_until(since + period).await;
            since = self.lock().map_or(since, |m| m.taken_at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn estimates_each_stage_from_its_own_rate() {
        let meter = ProgressMeter::default();
        for (seconds, stage, mebibytes, expected) in [
            (0, Stage::Copy, 0, "copied 0% of 1000 MiB"),
            (1, Stage::Copy, 5, "copied 0% of 1000 MiB"),
            (
                59,
                Stage::Copy,
                250,
                "copied 25% of 1000 MiB, about 3 min remaining",
            ),
            (60, Stage::Copy, 1100, "copied 100% of 1100 MiB"),
            (
                1,
                Stage::WalReplay,
                0,
                "replayed 0% of at most 1000 MiB of WAL",
            ),
            (
                3600,
                Stage::WalReplay,
                100,
                "replayed 10% of at most 1000 MiB of WAL, about 9 h remaining",
            ),
        ] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            meter.record(stage, mebibytes << 20, 1000 << 20);
            assert_eq!(meter.get().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn announces_the_second_pass_of_a_restore() {
        let meter = ProgressMeter::default();
        meter
            .for_ledger_copy()
            .record(Stage::Copy, 1 << 20, 1 << 20);
        let text = || meter.get().unwrap().to_string();
        assert_eq!(text(), "pass 1 of 2, for the ledgers: copied 100% of 1 MiB");
        meter.record(Stage::Copy, 0, 1 << 20);
        assert_eq!(text(), "copied 0% of 1 MiB");
    }

    #[tokio::test(start_paused = true)]
    async fn progress_postpones_a_stall() {
        let (meter, start, hour) = (
            ProgressMeter::default(),
            Instant::now(),
            Duration::from_secs(3600),
        );
        let work = async {
            for done in 0..30 {
                tokio::time::sleep(hour).await;
                meter.record(Stage::Copy, done, 100);
            }
        };
        tokio::join!(work, meter.wait_for_stall(hour * 24));
        assert_eq!(start.elapsed(), hour * 54);
    }
}
