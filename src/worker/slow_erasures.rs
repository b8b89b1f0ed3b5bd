//! Gives SQL erasures that time out more time, without delaying the other data subjects.
//!
//! After a timeout, the steps of a batch are tried one by one. A step that times out alone runs in
//! the background on its own connections, with timeouts that double after each attempt. The erasure
//! remains one transaction, because joins and the erasure journal depend on that.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use uuid::Uuid;

use crate::lease::{LocalLease, RENEW_INTERVAL};
use crate::step_loop::LoopContext;
use domicile_connectors::{Connector, ConnectorLimits};
use domicile_requests::model::Identifiers;

/// The number of timeouts after which a step runs in the background.
pub const SLOW_AFTER_TIMEOUTS: u32 = 2;
/// The server's timeout is four fifths of this: one hour.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(4500);
/// Steps that other workers complete are never removed, so their number needs a limit.
const MAX_TRACKED_STEPS: usize = 10_000;

pub type ConnectorFactory = Box<dyn Fn(ConnectorLimits) -> Box<dyn Connector> + Send + Sync>;

/// How often the step of each request has timed out in this worker. Clones share the counts.
#[derive(Clone, Default)]
pub struct TimeoutCounts(Arc<Mutex<BTreeMap<Uuid, u32>>>);

impl TimeoutCounts {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Uuid, u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn get(&self, request: Uuid) -> u32 {
        self.lock().get(&request).copied().unwrap_or(0)
    }

    pub fn increment(&self, request: Uuid) {
        let mut counts = self.lock();
        if counts.len() >= MAX_TRACKED_STEPS {
            counts.clear();
        }
        *counts.entry(request).or_default() += 1;
    }

    pub fn remove(&self, request: Uuid) {
        self.lock().remove(&request);
    }
}

/// Returns the limits for a step that has failed this often.
pub fn extended_limits(failures: u32) -> ConnectorLimits {
    let usual = ConnectorLimits::default();
    let extend = |timeout: Duration| {
        timeout
            .saturating_mul(2_u32.saturating_pow(failures))
            .min(MAX_TIMEOUT)
    };
    ConnectorLimits {
        response: extend(usual.response),
        operation: extend(usual.operation),
        ..usual
    }
}

/// Interrupts an erasure when a legal hold appears that is not among the `known` ones. The hold may
/// cover the data subject, or rows that the erasure reaches.
pub async fn abandon_on_new_hold(
    context: &LoopContext,
    known: &[Identifiers],
    lease: &LocalLease,
) -> Infallible {
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;
        // While the ledger is unavailable, no hold can be placed and the lease expires.
        let held = context
            .ledger
            .held_subjects(&context.keys, &context.target.name)
            .await;
        if held
            .is_ok_and(|held| held != known && held.iter().any(|subject| !known.contains(subject)))
        {
            lease.abandon();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_double_up_to_the_limit() {
        let seconds =
            [2, 3, 7, 8, u32::MAX].map(|failures| extended_limits(failures).response.as_secs());
        assert_eq!(seconds, [120, 240, 3840, 4500, 4500]);
    }
}
