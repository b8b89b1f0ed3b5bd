//! Runs the worker's background maintenance of the ledger.
//!
//! The tasks publish the workflow's targets and accepted omissions, resume held requests, close
//! requests whose keys are lost, expire exports that were not downloaded, purge old requests, and
//! re-encrypt contact addresses.
//!
//! Every worker runs all tasks, and they are safe to run concurrently. A worker never decides that
//! keys are lost: an administrator declares that in the configuration.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::{LostKeys, Workflow};
use domicile_ledger::{Ledger, LedgerError};

/// Average interval between purges. The first purge runs about a minute after startup.
const FORGET: Duration = Duration::from_secs(3_600);
/// Interval between checks for unreadable requests, while the configuration declares lost keys.
const UNREADABLE: Duration = Duration::from_secs(60);
/// How often the targets are published again. The ledger accepts an older revision only if no
/// worker keeps publishing the newer one.
const REPEAT: Duration = Duration::from_secs(30);
/// Delay after a failed call, and between calls while more work remains.
const AGAIN: Duration = Duration::from_secs(1);
/// How often the worker polls for contact addresses to re-encrypt or delete.
const CONTACT_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Runs all maintenance tasks with the latest workflow configuration until `stop` is canceled.
pub async fn keep_up(
    ledger: Ledger,
    keys: Keyring,
    workflow: watch::Receiver<Workflow>,
    stop: CancellationToken,
) {
    let all = async {
        tokio::join!(
            adopt(&ledger, workflow.clone()),
            give_up(&ledger, workflow.clone()),
            forget(&ledger, workflow),
            rotate_contacts(&ledger, &keys),
        )
    };
    tokio::select! {
        () = stop.cancelled() => {}
        _ = all => {}
    }
}

/// Resumes held requests whose omissions are now covered by the rules or accepted.
pub async fn resume(ledger: &Ledger) {
    let mut all = 0;
    loop {
        match ledger.resume_held_requests().await {
            Ok(0) => break,
            Ok(resumed) => all += resumed,
            // No retry is needed, because this function is called periodically.
            Err(error) => {
                debug!(%error, "failed to resume held requests");
                break;
            }
        }
    }
    if all > 0 {
        info!(
            requests = all,
            "resumed held requests because all omissions are now covered by the rules or accepted"
        );
    }
}

/// Publishes the workflow's targets periodically and on every change, so that open requests are
/// executed in all of them.
async fn adopt(ledger: &Ledger, mut workflow: watch::Receiver<Workflow>) {
    loop {
        let current = workflow.borrow_and_update().clone();
        // An operator from an earlier release sets no revision. Without one, the ledger could not
        // determine which configuration is newer.
        if current.revision > 0 {
            while let Err(error) = tell(ledger, &current).await {
                if let LedgerError::Rejected(code) = &error {
                    warn!(%code, "the ledger rejected the workflow's target list");
                    break;
                }
                debug!(%error, "failed to record the workflow's targets in the ledger");
                tokio::time::sleep(AGAIN).await;
                if workflow.has_changed().unwrap_or(false) {
                    break;
                }
            }
        }
        resume(ledger).await;
        tokio::select! {
            () = tokio::time::sleep(REPEAT) => {}
            changed = workflow.changed() => if changed.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

async fn tell(ledger: &Ledger, workflow: &Workflow) -> Result<(), LedgerError> {
    let revision = workflow.revision;
    // First, because steps are claimed and requests can close as soon as the ledger knows the targets.
    ledger.track_responses(revision, workflow.has_desk).await?;
    ledger.publish_targets(revision, &workflow.targets).await?;
    ledger.publish_accepted_omissions(revision, &workflow.accepted_omissions).await
}

/// Closes the requests whose keys the configuration declares as lost.
async fn give_up(ledger: &Ledger, mut workflow: watch::Receiver<Workflow>) {
    loop {
        let lost: Vec<LostKeys> = workflow.borrow_and_update().lost_keys().collect();
        let mut pause = if lost.is_empty() {
            Duration::MAX
        } else {
            UNREADABLE
        };
        for keys in lost {
            match ledger.close_unreadable_requests(&keys).await {
                Ok(0) => {}
                Ok(ended) => {
                    info!(
                        ended,
                        "marked requests as unreadable because their encryption keys are lost"
                    );
                    pause = Duration::ZERO;
                }
                Err(error) => {
                    debug!(%error, "failed to mark requests with lost encryption keys as unreadable");
                    pause = pause.min(AGAIN);
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = workflow.changed() => if changed.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Periodically expires exports that were not downloaded in time, and deletes finished requests
/// that are past the retention period.
async fn forget(ledger: &Ledger, workflow: watch::Receiver<Workflow>) {
    let mut pause = Duration::from_secs(60);
    loop {
        // Jitter keeps workers that started together from purging at the same time.
        tokio::time::sleep(pause.mul_f64(0.5 + rand::random::<f64>())).await;
        match ledger.expire_exports().await {
            Ok(0) => {}
            Ok(expired) => info!(
                expired,
                "marked access requests as expired because their export archives were not downloaded in time"
            ),
            Err(error) => {
                debug!(%error, "failed to expire access requests whose export archive was not downloaded");
            }
        }
        let months = workflow.borrow().closed_requests_months;
        let Ok(months) = u32::try_from(months) else {
            pause = FORGET;
            continue;
        };
        pause = match ledger.purge_closed_requests(months).await {
            Ok(0) => FORGET,
            Ok(gone) => {
                debug!(
                    gone,
                    "deleted finished requests that are past the retention period"
                );
                AGAIN
            }
            Err(error) => {
                debug!(%error, "failed to delete finished requests that are past the retention period");
                FORGET
            }
        };
    }
}

/// Re-encrypts and expires contact addresses. Also runs without a desk, because addresses remain when the desk is removed.
async fn rotate_contacts(ledger: &Ledger, keys: &Keyring) {
    loop {
        let pause = match ledger.rotate_contacts(keys).await {
            Ok(0) => CONTACT_POLL_INTERVAL,
            // The pause between batches leaves the ledger's capacity to erasures.
            Ok(_) => AGAIN,
            Err(error) => {
                debug!(%error, "failed to re-encrypt contact addresses");
                CONTACT_POLL_INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}
