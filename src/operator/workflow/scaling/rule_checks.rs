//! Decides when a pool with `min: 0` needs a worker to check the rules. Does no I/O.

use std::time::{Duration, Instant};

use domicile_api::RightsWorkflow;
use domicile_api::conditions::{RULES_COMPLETE, TARGETS_READY, reasons};
use domicile_rules::scaling::PoolState;
use domicile_shared::backoff::Backoff;

/// How long ready workers repeat a failed check. This outlasts a store's pending grant.
const ATTEMPT_DURATION: Duration = Duration::from_secs(90);
/// The time between two attempts, during which the pools can scale to zero.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(120), Duration::from_secs(3600));

#[derive(Default)]
pub struct RuleCheckSchedule {
    failed_attempts: u32,
    paused_until: Option<Instant>,
    /// When the workers of the current attempt became ready.
    ready_since: Option<Instant>,
}

impl RuleCheckSchedule {
    /// Gives each pool a minimum of one worker until the current rules are checked, and from time to time
    /// while the check fails.
    pub fn keep_workers(
        &mut self,
        workflow: &RightsWorkflow,
        pools: &mut [PoolState],
        now: Instant,
    ) {
        let conditions = workflow.status.iter().flat_map(|status| &status.conditions);
        let mut checks =
            conditions.filter(|c| [TARGETS_READY, RULES_COMPLETE].contains(&&*c.type_));
        let is_unchecked = checks.clone().any(|c| c.reason == reasons::RULES_UNCHECKED);
        let needs_workers = if !is_unchecked && checks.any(|c| c.status == "False") {
            self.is_attempt_running(pools, now)
        } else {
            *self = Self::default();
            is_unchecked
        };
        for pool in pools {
            pool.min = pool.min.max(u32::from(needs_workers));
        }
    }

    fn is_attempt_running(&mut self, pools: &[PoolState], now: Instant) -> bool {
        if self.paused_until.is_some_and(|until| now < until) {
            return false;
        }
        if pools.iter().all(|pool| pool.ready > 0) {
            self.ready_since.get_or_insert(now);
        }
        let is_over = self
            .ready_since
            .take_if(|since| now >= *since + ATTEMPT_DURATION)
            .is_some();
        if is_over {
            self.failed_attempts = self.failed_attempts.saturating_add(1);
            self.paused_until = Some(now + RETRY_BACKOFF.delay_after(self.failed_attempts));
        }
        !is_over
    }
}
