//! Gives SQL erasures that time out more time, without delaying the other data subjects.
//!
//! After a timeout, the steps of a batch are tried one by one. A step that times out alone runs in
//! the background on its own connections, with timeouts that double after each attempt. The erasure
//! remains one transaction, because joins and the erasure journal depend on that.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use uuid::Uuid;

use crate::lease::{LocalLease, RENEW_INTERVAL};
use crate::step_loop::LoopContext;
use domicile_connectors::{Connector, ConnectorLimits};
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::Workflow;

/// The number of timeouts after which a step runs in the background.
pub const SLOW_AFTER_TIMEOUTS: u32 = 2;
/// The server's timeout is four fifths of this: one hour.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(4500);
/// A longer attempt that fails is followed by a pause of the same length, because its locks can block other erasures.
pub const PAUSE_AFTER: Duration = Duration::from_secs(300);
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

    /// Gives every step another try with the usual timeout.
    pub fn demote_all(&self) {
        self.lock().values_mut().for_each(|count| *count = 1);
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
    workflow: &watch::Receiver<Workflow>,
    known: &[Identifiers],
    lease: &LocalLease,
) -> Infallible {
    let mut has_failed = false;
    loop {
        tokio::time::sleep(RENEW_INTERVAL).await;

        let held = context
            .ledger
            .held_subjects(&context.keys, &context.target.name)
            .await;
        // One error may be a failover of the ledger. More may be a hold that cannot be decrypted.
        let had_failed = std::mem::replace(&mut has_failed, held.is_err());
        if workflow.borrow().suspends_erasures()
            || held.map_or(had_failed, |held| {
                held != known && held.iter().any(|subject| !known.contains(subject))
            })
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
