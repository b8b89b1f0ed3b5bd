//! Decides how long an erasure loop pauses between batches, so that a backlog does not slow down
//! the foreground: the applications, gateways and desks that write to the ledger's store (its
//! PostgreSQL cluster). This module performs no I/O.
//!
//! A worker claims steps only in the first part of each second, its duty cycle. The duty cycle
//! shrinks multiplicatively while the foreground is writing and commits are slow, and otherwise
//! grows additively. Seconds are those of the store's clock, so the workers of all workflows pause
//! at the same time, and an additional worker does not fill the pauses of the others.
//!
//! Several workers can still overload the store by starting together, so that commits *stall*. A
//! worker then backs off after every batch, for a random time that spreads the workers out.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;

use super::clock::BootInstant;
use domicile_ledger::store_load::LoadSample;

/// Smaller batches cause little load. They are never followed by a pause, so that occasional
/// requests stay fast.
pub const MIN_BULK_STEPS: u32 = 16;
/// Guarantees progress on a store that is always busy. An application that saturates the store
/// loses most of its commit rate during the duty cycle.
const MIN_DUTY_CYCLE: f64 = 0.12;
/// With these two values, the duty cycle falls if more than a tenth of the commits are slow.
const DECREASE_FACTOR: f64 = 0.8;
const INCREASE_STEP: f64 = 0.02;
/// The baseline latency is the minimum of this many samples. It must adapt, because a failover can
/// change the distance to the synchronous standbys.
const BASELINE_SAMPLES: usize = 240;
/// A commit is slow if it takes longer than the baseline times the factor, plus the margin.
const SLOW_FACTOR: f64 = 1.5;
const SLOW_MARGIN: Duration = Duration::from_millis(1);
/// A commit has stalled if it takes longer than the lower quartile of the samples times the factor,
/// plus the margin. Unlike the baseline, that quartile includes the foreground's own load.
const STALL_FACTOR: u32 = 3;
const STALL_MARGIN: Duration = Duration::from_millis(10);
/// With these two values, the backoff grows if more than one commit in eleven stalls.
const BACKOFF_INCREASE_SECS: f64 = 0.5;
const BACKOFF_DECREASE_SECS: f64 = 0.05;
/// A backoff up to this length is ignored, because a checkpoint also stalls a commit or two.
const MIN_BACKOFF_SECS: f64 = 1.0;
/// Throttling ends this long after the last sample that showed a foreground write. At ten short
/// transactions per second, only one sample in thirty shows one.
const FOREGROUND_TTL: Duration = Duration::from_secs(30);
/// The ledger's total work for a batch, as a multiple of its work for the claim.
const LEDGER_WORK_PER_CLAIM: f64 = 5.0;
const MAX_PAUSE_SECS: f64 = 4.0;
/// The time before a deadline that is reserved for retries and outages.
const DEADLINE_RESERVE_SECS: f64 = 86_400.0;

/// A batch that an erasure loop has just executed.
#[derive(Clone, Copy, Debug)]
pub struct ExecutedBatch {
    pub steps: u32,
    /// The time of the claim, by the store's clock.
    pub claimed_at: Timestamp,
    pub claim_duration: Duration,
    /// The time since the claim was sent.
    pub elapsed: Duration,
    /// The time from the claim until the batch's most urgent step had to be erased. Claims are in
    /// deadline order, so no queued step has less.
    pub time_left: Duration,
    /// A random number from 0 to 1.
    pub jitter: f64,
}

/// The state of the throttle, which all erasure loops of a worker share.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    samples: VecDeque<LoadSample>,
    sampled_at: BootInstant,
    foreground_until: BootInstant,
    /// Valid only before `foreground_until`.
    duty_cycle: f64,
    backoff_secs: f64,
}

impl Throttle {
    /// Adjusts the duty cycle and the backoff to a new sample.
    pub fn record_sample(&mut self, now: BootInstant, sample: LoadSample) {
        // The store may have failed over while the worker was idle.
        if now.duration_since(self.sampled_at) > FOREGROUND_TTL {
            self.samples.clear();
            self.backoff_secs = 0.0;
        }
        self.sampled_at = now;
        let baseline = self.baseline();
        let limit = baseline.map(|baseline| baseline.mul_f64(SLOW_FACTOR) + SLOW_MARGIN);
        self.duty_cycle = if limit.is_some_and(|limit| sample.commit_latency > limit) {
            (self.duty_cycle_at(now) * DECREASE_FACTOR).max(MIN_DUTY_CYCLE)
        } else {
            (self.duty_cycle_at(now) + INCREASE_STEP).min(1.0)
        };
        let change = if self.is_stall(sample.commit_latency) {
            BACKOFF_INCREASE_SECS
        } else {
            -BACKOFF_DECREASE_SECS
        };
        self.backoff_secs = (self.backoff_secs + change).clamp(0.0, MAX_PAUSE_SECS);
        // A transaction that merely stays open is not waiting for the store.
        let previous_writers = self.samples.back().and_then(|s| s.writers);
        if sample.writers.is_some() && sample.writers != previous_writers {
            self.foreground_until = now.saturating_add(FOREGROUND_TTL);
        }
        if self.samples.len() == BASELINE_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }

    fn baseline(&self) -> Option<Duration> {
        self.samples.iter().map(|s| s.commit_latency).min()
    }

    fn is_stall(&self, latency: Duration) -> bool {
        let limits = self
            .samples
            .iter()
            .map(|s| s.commit_latency * STALL_FACTOR + STALL_MARGIN);
        limits.filter(|limit| latency > *limit).count() > self.samples.len() / 4
    }

    fn duty_cycle_at(&self, now: BootInstant) -> f64 {
        if now < self.foreground_until {
            self.duty_cycle
        } else {
            1.0
        }
    }

    /// Returns how long to pause before the next claim.
    #[must_use]
    pub fn pause_after(&self, now: BootInstant, batch: &ExecutedBatch) -> Duration {
        let duty_cycle = self.duty_cycle_at(now);
        if duty_cycle >= 1.0 || batch.steps < MIN_BULK_STEPS {
            return Duration::ZERO;
        }
        let secs = if self.backoff_secs > MIN_BACKOFF_SECS {
            self.backoff_secs * f64::midpoint(batch.jitter, 1.0)
        } else {
            self.secs_until_window(duty_cycle, batch)
        };
        let pause = Duration::from_secs_f64(secs.clamp(0.0, MAX_PAUSE_SECS));
        if self.deadlines_allow(pause, batch) {
            pause
        } else {
            Duration::ZERO
        }
    }

    /// Returns the time until the duty cycle permits the next claim.
    fn secs_until_window(&self, duty_cycle: f64, batch: &ExecutedBatch) -> f64 {
        // Times are relative to the start of the second in which the batch was claimed.
        let claimed = f64::from(batch.claimed_at.subsec_microsecond()) / 1e6;
        let finished = claimed + batch.elapsed.as_secs_f64();
        let next_window = if finished.fract() < duty_cycle {
            finished
        } else {
            finished.ceil()
        };
        // Many workers can saturate the store with one batch each. Their claims are then slow, and
        // they skip whole seconds. The batch's duration would also count the wait for its target.
        let round_trip = self.baseline().unwrap_or_default();
        let claim_work = batch.claim_duration.saturating_sub(round_trip);
        let ledger_work = claim_work.as_secs_f64() * LEDGER_WORK_PER_CLAIM;
        let seconds_needed = ledger_work / duty_cycle;
        let resume = if seconds_needed < 1.0 {
            next_window
        } else {
            next_window.max(seconds_needed.round())
        };
        resume - finished
    }

    /// Returns whether this worker alone would finish the whole backlog in half of the time left,
    /// even with such a pause after every batch. The autoscaler also plans with half of the time,
    /// so a worker never pauses while deadlines call for a second one.
    fn deadlines_allow(&self, pause: Duration, batch: &ExecutedBatch) -> bool {
        let max_steps = self.samples.back().map_or(u64::MAX, |s| s.max_steps);
        let batches = u32::try_from(max_steps.div_ceil(batch.steps.into())).unwrap_or(u32::MAX);
        let drain_secs = f64::from(batches) * (batch.elapsed + pause).as_secs_f64();
        2.0 * drain_secs + DEADLINE_RESERVE_SECS < batch.time_left.as_secs_f64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: BootInstant = BootInstant(60_000);
    const DAY: Duration = Duration::from_secs(86_400);

    fn sample(latency_ms: u64, writers: Option<i64>) -> LoadSample {
        LoadSample {
            commit_latency: Duration::from_millis(latency_ms),
            writers,
            max_steps: 200_000,
        }
    }

    /// Returns a throttle that has seen a commit of 2 ms, and then 40 s of these samples.
    fn throttle_after(nth_sample: impl Fn(i64) -> LoadSample) -> Throttle {
        let mut throttle = Throttle::default();
        throttle.record_sample(BootInstant(0), sample(2, None));
        for n in 1..=80_u32 {
            let at = BootInstant(20_000 + u64::from(n) * 500);
            throttle.record_sample(at, nth_sample(n.into()));
        }
        throttle
    }

    fn congested() -> Throttle {
        throttle_after(|n| sample(20, Some(n)))
    }

    fn batch(claimed_at: Duration, elapsed_ms: u64) -> ExecutedBatch {
        ExecutedBatch {
            steps: 256,
            claimed_at: Timestamp::default() + claimed_at,
            claim_duration: Duration::from_millis(5),
            elapsed: Duration::from_millis(elapsed_ms),
            time_left: 30 * DAY,
            jitter: 1.0,
        }
    }

    #[test]
    fn pauses_only_while_foreground_writes_and_commits_are_slow() {
        let pause_ms = |t: Throttle| t.pause_after(NOW, &batch(DAY, 500)).as_millis();
        assert_eq!(pause_ms(congested()), 500);
        assert_eq!(pause_ms(Throttle::default()), 0);
        assert_eq!(pause_ms(throttle_after(|n| sample(4, Some(n)))), 0);
        assert_eq!(pause_ms(throttle_after(|_| sample(20, None))), 0);
        let idle_in_transaction = throttle_after(|_| sample(20, Some(7)));
        assert_eq!(pause_ms(idle_in_transaction), 0);
    }

    #[test]
    fn backs_off_only_while_many_commits_stall() {
        let stalling =
            |every| throttle_after(|n| sample(if n % every == 0 { 200 } else { 20 }, Some(n)));
        let mut batch = batch(DAY, 500);
        assert_eq!(stalling(40).pause_after(NOW, &batch).as_millis(), 500);
        let mut throttle = stalling(4);
        assert_eq!(throttle.pause_after(NOW, &batch).as_millis(), 4_000);
        batch.jitter = 0.0;
        assert_eq!(throttle.pause_after(NOW, &batch).as_millis(), 2_000);
        let urgent = ExecutedBatch {
            time_left: DAY,
            ..batch
        };
        assert!(throttle.pause_after(NOW, &urgent).is_zero());
        (0..64).for_each(|n| throttle.record_sample(NOW, sample(20, Some(n))));
        assert_eq!(throttle.pause_after(NOW, &batch).as_millis(), 500);
    }

    #[test]
    fn recovers_after_fast_commits_a_new_baseline_or_missing_samples() {
        for (latency_ms, samples) in [(2, 45), (20, 240)] {
            let mut throttle = congested();
            for n in 0..samples {
                throttle.record_sample(NOW, sample(latency_ms, Some(n)));
            }
            assert_eq!(throttle.duty_cycle_at(NOW), 1.0);
        }
        let later = NOW.saturating_add(FOREGROUND_TTL);
        assert_eq!(congested().duty_cycle_at(later), 1.0);
    }

    #[test]
    fn forgets_baseline_while_idle() {
        let mut throttle = congested();
        throttle.record_sample(NOW.saturating_add(DAY), sample(40, None));
        assert_eq!(throttle.baseline(), Some(Duration::from_millis(40)));
    }

    #[test]
    fn small_and_urgent_batches_never_pause() {
        let (mut small, mut urgent) = (batch(DAY, 500), batch(DAY, 500));
        small.steps = MIN_BULK_STEPS - 1;
        urgent.time_left = DAY;
        assert!(congested().pause_after(NOW, &small).is_zero());
        assert!(congested().pause_after(NOW, &urgent).is_zero());
    }

    /// The workers share the store, so each batch takes as many times longer as there are workers.
    #[test]
    fn more_workers_do_not_fill_the_pauses() {
        let throttle = congested();
        for workers in [1, 2, 4, 16, 40] {
            let (mut clock, mut busy) = (Duration::ZERO, Duration::ZERO);
            for _ in 0..1_000 {
                let mut batch = batch(clock, 40 * workers);
                batch.claim_duration = batch.elapsed / 5;
                busy += batch.elapsed;
                clock += batch.elapsed + throttle.pause_after(NOW, &batch);
            }
            let share = busy.div_duration_f64(clock);
            assert!((0.1..0.3).contains(&share), "{workers} workers: {share}");
        }
    }

    proptest! {
        #[test]
        fn workers_resume_in_the_same_window(claimed_ms in 0u64..5_000, elapsed_ms in 0u64..5_000) {
            let claimed_at = Duration::from_millis(claimed_ms);
            let batch = batch(claimed_at, elapsed_ms);
            let resume = claimed_at + batch.elapsed + congested().pause_after(NOW, &batch);
            prop_assert!(resume.subsec_millis() <= 120, "{resume:?}");
        }
    }

    /// At full speed, the backlog takes just under a day. With a pause after every batch, it would
    /// take almost five.
    #[test]
    fn meets_every_deadline_that_full_speed_would_meet() {
        for days in [1, 2, 4, 12] {
            let (mut throttle, mut clock) = (congested(), Duration::ZERO);
            for remaining in (1..=80_000).rev() {
                throttle.samples.back_mut().unwrap().max_steps = remaining * 256;
                let mut batch = batch(clock, 1_000);
                batch.claim_duration = batch.elapsed;
                batch.time_left = (days * DAY).saturating_sub(clock);
                clock += batch.elapsed + throttle.pause_after(NOW, &batch);
            }
            assert!(clock < days * DAY, "{days} days: {clock:?}");
            assert_eq!(clock > DAY, days > 2, "{days} days: {clock:?}");
        }
    }
}
