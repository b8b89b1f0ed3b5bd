//! Runs the worker's background maintenance of the ledger.
//!
//! An omission is data in a target that no erasure rule covers. It holds requests open until an
//! administrator accepts it or adds a rule. The tasks:
//!
//! - publish the configured targets and the accepted omissions
//! - resume requests that were held open by an omission
//! - close requests whose encryption keys are lost
//! - expire exports that were not downloaded, and purge old requests
//! - re-encrypt or delete the stored contact addresses of data subjects, and delete expired codes
//! - re-encrypt legal holds and their requests
//!
//! Every worker runs all tasks, and they are safe to run concurrently. A worker never decides that
//! keys are lost: an administrator declares that in the configuration.

use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use domicile_ledger::encryption::Keyring;
use domicile_ledger::legal_holds::today;
use domicile_ledger::{Ledger, LedgerError};
use domicile_requests::workflow_file::{LostKeys, Workflow};

/// Average interval between purges. The first purge runs about a minute after startup.
const PURGE_INTERVAL: Duration = Duration::from_secs(3_600);
/// Interval between checks for unreadable requests, while the configuration declares lost keys.
const LOST_KEYS_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How often the targets are published again. Publishing keeps this revision of the workflow
/// configuration in effect: the ledger accepts an older revision once all workers stop publishing
/// the newer one.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(30);
/// Delay after a failed call, and between calls while more work remains.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the worker polls for contact addresses to re-encrypt or delete.
const CONTACT_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// How often the worker polls for legal holds to re-encrypt.
const HOLD_POLL_INTERVAL: Duration = Duration::from_secs(120);

/// Runs all maintenance tasks with the latest workflow configuration until `stop` is canceled.
pub async fn run_maintenance(
    ledger: Ledger,
    keys: Keyring,
    workflow: watch::Receiver<Workflow>,
    stop: CancellationToken,
) {
    let tasks = async {
        tokio::join!(
            publish_workflow_loop(&ledger, workflow.clone()),
            close_unreadable_loop(&ledger, workflow.clone()),
            purge_loop(&ledger, workflow),
            rotate_contacts(&ledger, &keys),
            rotate_hold_keys(&ledger, &keys),
        )
    };
    tokio::select! {
        () = stop.cancelled() => {}
        _ = tasks => {}
    }
}

/// Resumes held requests whose omissions are now covered by the rules or accepted.
pub async fn resume_held_requests(ledger: &Ledger) {
    let mut total = 0;
    loop {
        match ledger.resume_held_requests().await {
            Ok(0) => break,
            Ok(resumed) => total += resumed,
            // No retry is needed, because this function is called periodically.
            Err(error) => {
                debug!(%error, "failed to resume held requests");
                break;
            }
        }
    }
    if total > 0 {
        info!(
            requests = total,
            "resumed held requests because all omissions are now covered by the rules or accepted"
        );
    }
}

/// Publishes the workflow's targets periodically and on every change, so that open requests are
/// executed in all of them.
async fn publish_workflow_loop(ledger: &Ledger, mut workflow: watch::Receiver<Workflow>) {
    loop {
        let current = workflow.borrow_and_update().clone();
        // With several Kubernetes clusters, the operators publish, because a worker's list can be
        // arbitrarily stale.
        if current.cluster.is_none() {
            while let Err(error) = publish_workflow(ledger, &current).await {
                if let LedgerError::Rejected(code) = &error {
                    warn!(%code, "the ledger rejected the workflow's target list");
                    break;
                }
                debug!(%error, "failed to record the workflow's targets in the ledger");
                tokio::time::sleep(RETRY_DELAY).await;
                if workflow.has_changed().unwrap_or(false) {
                    break;
                }
            }
        }
        resume_held_requests(ledger).await;
        tokio::select! {
            () = tokio::time::sleep(REPUBLISH_INTERVAL) => {}
            changed = workflow.changed() => if changed.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

async fn publish_workflow(ledger: &Ledger, workflow: &Workflow) -> Result<(), LedgerError> {
    let revision = workflow.revision;
    // First, because steps are claimed and requests can close as soon as the ledger knows the targets.
    ledger.track_responses(revision, workflow.has_desk).await?;
    let lookup = workflow.lookup_scope();
    ledger
        .publish_targets_with(revision, &workflow.targets, lookup.as_ref())
        .await?;
    ledger
        .publish_accepted_omissions(revision, &workflow.accepted_omissions)
        .await
}

/// Closes the requests whose keys the configuration declares as lost.
async fn close_unreadable_loop(ledger: &Ledger, mut workflow: watch::Receiver<Workflow>) {
    loop {
        let lost: Vec<LostKeys> = workflow.borrow_and_update().lost_keys().collect();
        let mut delay = if lost.is_empty() {
            Duration::MAX
        } else {
            LOST_KEYS_POLL_INTERVAL
        };
        for keys in lost {
            match ledger.close_unreadable_requests(&keys).await {
                Ok(0) => {}
                Ok(ended) => {
                    info!(
                        ended,
                        "marked requests as unreadable because their encryption keys are lost"
                    );
                    delay = Duration::ZERO;
                }
                Err(error) => {
                    debug!(%error, "failed to mark requests with lost encryption keys as unreadable");
                    delay = delay.min(RETRY_DELAY);
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            changed = workflow.changed() => if changed.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Periodically expires exports that were not downloaded in time, and deletes finished requests
/// that are past the retention period.
async fn purge_loop(ledger: &Ledger, workflow: watch::Receiver<Workflow>) {
    let mut delay = Duration::from_secs(60);
    loop {
        // Jitter keeps workers that started together from purging at the same time.
        tokio::time::sleep(delay.mul_f64(0.5 + rand::random::<f64>())).await;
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
        while let Ok(1..) = ledger.backfill_outcome_keys().await {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let months = workflow.borrow().closed_requests_months;
        let Ok(months) = u32::try_from(months) else {
            delay = PURGE_INTERVAL;
            continue;
        };
        delay = match ledger.purge_closed_requests(months).await {
            Ok(0) => PURGE_INTERVAL,
            Ok(gone) => {
                debug!(
                    gone,
                    "deleted finished requests that are past the retention period"
                );
                RETRY_DELAY
            }
            Err(error) => {
                debug!(%error, "failed to delete finished requests that are past the retention period");
                PURGE_INTERVAL
            }
        };
    }
}

async fn rotate_hold_keys(ledger: &Ledger, keys: &Keyring) {
    loop {
        if let Err(error) = ledger.rotate_hold_keys(keys, today()).await {
            debug!(%error, "failed to re-encrypt legal holds");
        }
        tokio::time::sleep(HOLD_POLL_INTERVAL).await;
    }
}

/// Re-encrypts and expires contact addresses. Also runs without a desk (the web console), because
/// addresses remain when the desk is removed.
async fn rotate_contacts(ledger: &Ledger, keys: &Keyring) {
    loop {
        if let Err(error) = ledger.purge_verifications().await {
            debug!(%error, "failed to delete expired codes");
        }
        let delay = match ledger.rotate_contacts(keys).await {
            Ok(0) => CONTACT_POLL_INTERVAL,
            // The pause between batches leaves the ledger's capacity to erasures.
            Ok(_) => RETRY_DELAY,
            Err(error) => {
                debug!(%error, "failed to re-encrypt contact addresses");
                CONTACT_POLL_INTERVAL
            }
        };
        tokio::time::sleep(delay).await;
    }
}
