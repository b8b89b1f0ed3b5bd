//! Runs the content scans of one target when the ledger has one due. A scan survives its worker: the next
//! one continues at the last checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tracing::{debug, info, warn};

use super::maintenance::resume_held_requests;
use super::step_loop::LoopContext;
use domicile_connectors::content_scan::{
    HashIndex, KeyedHash, ScanInput, ScanLedger, hash_prefix, scan,
};
use domicile_connectors::{Connector, FailureReason, TargetError};
use domicile_ledger::content_scans::ScanLease;
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::content_scan::{Erasure, ScanCheckpoint};
use domicile_requests::workflow_file::Workflow;
use domicile_rules::schedule::last_due;

/// The interval for polling the ledger, and for saving a checkpoint.
const INTERVAL: Duration = Duration::from_secs(2);
/// Longer than a failover of the ledger, and shorter than a lease.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(40);

pub struct ScanLoop {
    pub context: Arc<LoopContext>,
    pub workflow: watch::Receiver<Workflow>,
    pub connector: Box<dyn Connector>,
    /// Lets a worker run one scan at a time, which bounds its memory.
    pub permits: Arc<Semaphore>,
}

struct RunningScan<'a> {
    lease: ScanLease<'a>,
    unsaved: Mutex<Option<ScanCheckpoint>>,
}

fn ledger_error(error: impl std::fmt::Display) -> TargetError {
    TargetError::new(FailureReason::Unreachable, error.to_string())
}

impl ScanLedger for RunningScan<'_> {
    fn confirm(
        &self,
        hashes: BTreeSet<KeyedHash>,
    ) -> BoxFuture<'_, Result<BTreeMap<KeyedHash, Erasure>, TargetError>> {
        async move {
            retry_while_unavailable(LEDGER_TIMEOUT, || self.lease.confirm_erasures(&hashes))
                .await
                .map_err(ledger_error)
        }
        .boxed()
    }

    fn list_erasing(&self) -> BoxFuture<'_, Result<HashIndex, TargetError>> {
        async move {
            let mut index = HashIndex::default();
            self.lease
                .list_erasing(|hash| index.insert(hash_prefix(hash), 0))
                .await
                .map_err(ledger_error)?;
            Ok(index)
        }
        .boxed()
    }

    fn record_checkpoint(&self, checkpoint: &ScanCheckpoint) {
        *self.unsaved.lock().unwrap_or_else(PoisonError::into_inner) = Some(checkpoint.clone());
    }
}

impl RunningScan<'_> {
    async fn save(&self, failure: Option<&str>) -> Result<bool, LedgerError> {
        let checkpoint = self
            .unsaved
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        retry_while_unavailable(LEDGER_TIMEOUT, || {
            self.lease.save(checkpoint.as_ref(), failure)
        })
        .await
    }

    /// Returns when the lease is lost.
    async fn keep_lease(&self) -> Result<(), LedgerError> {
        while self.save(None).await? {
            tokio::time::sleep(INTERVAL).await;
        }
        Ok(())
    }
}

impl ScanLoop {
    pub async fn run(self) {
        let scans = async {
            loop {
                if let Err(error) = Box::pin(self.scan_if_due()).await {
                    debug!(%error, "ledger call of the content scan failed");
                }
                tokio::time::sleep(INTERVAL).await;
            }
        };
        self.context.stop.run_until_cancelled(scans).await;
    }

    async fn scan_if_due(&self) -> Result<(), LedgerError> {
        let LoopContext {
            ledger,
            keys,
            target,
            rules_digest,
            ..
        } = &*self.context;
        let _permit = self.permits.acquire().await;
        let schedule = target
            .system
            .content_scan()
            .and_then(|settings| settings.schedule.as_ref());
        let scheduled_at = match schedule {
            Some(schedule) => last_due(schedule, ledger.current_time().await?)
                .ok()
                .flatten(),
            None => None,
        };
        let Some(lease) = ledger
            .claim_scan(keys, &target.name, rules_digest, scheduled_at)
            .await?
        else {
            return Ok(());
        };
        let running = RunningScan {
            lease,
            unsaved: Mutex::new(None),
        };
        let result = tokio::select! {
            result = self.read_target(&running) => result,
            lost = running.keep_lease() => return lost,
        };
        match result {
            Ok(result) => {
                retry_while_unavailable(LEDGER_TIMEOUT, || running.lease.finish(&result)).await?;
                info!(
                    rows = result.progress.rows,
                    findings = result.findings.len(),
                    "finished a content scan"
                );
                resume_held_requests(ledger).await;
            }
            Err(error) => {
                warn!(detail = %error.detail, "the content scan failed, and resumes in a minute");
                running.save(Some(&error.detail)).await?;
            }
        }
        Ok(())
    }

    async fn read_target(&self, running: &RunningScan<'_>) -> Result<ScanCheckpoint, TargetError> {
        let LoopContext {
            ledger,
            keys,
            target,
            ..
        } = &*self.context;
        let (workflow, mut erased) = (self.workflow.borrow().clone(), HashIndex::default());
        running
            .lease
            .list_erased(|hash| erased.insert(hash_prefix(hash), 0))
            .await
            .map_err(ledger_error)?;
        let held = ledger
            .held_subjects(keys, &target.name)
            .await
            .map_err(ledger_error)?;
        let mut checkpoint = running.lease.checkpoint.clone();
        if let Some(replaced) = workflow
            .ledger_replacement
            .filter(|_| checkpoint.progress.tables == 0)
        {
            checkpoint.progress.limitations.push(format!(
                "the ledger may lack erasures from before {:.0}",
                replaced.at
            ));
        }
        let input = ScanInput {
            workflow: &workflow,
            target,
            erased,
            ledger: running,
            keyed_hash: &keys.hasher(),
            held: &held,
            started_at: running.lease.started_at,
        };
        scan(&*self.connector, input, checkpoint).await
    }
}
