//! Lets tests claim steps as a worker without a rules digest.

use std::time::Duration;

use domicile::ledger::{Claim, ClaimedStep, Ledger, LedgerError};
use domicile::requests::operations::Operation;

pub trait Claiming {
    async fn claim_operation(
        &self,
        operation: Operation,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<Vec<ClaimedStep>, LedgerError>;

    async fn claim_erasures(
        &self,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease: Duration,
    ) -> Result<Vec<ClaimedStep>, LedgerError> {
        self.claim_operation(Operation::Erase, target, region, worker, limit, lease)
            .await
    }

    async fn claim_export(
        &self,
        target: &str,
        region: &str,
        worker: &str,
        lease: Duration,
    ) -> Result<Option<ClaimedStep>, LedgerError> {
        let claim = self.claim_operation(Operation::Export, target, region, worker, 1, lease);
        Ok(claim.await?.pop())
    }
}

impl Claiming for Ledger {
    async fn claim_operation(
        &self,
        operation: Operation,
        target: &str,
        region: &str,
        worker: &str,
        limit: u32,
        lease_duration: Duration,
    ) -> Result<Vec<ClaimedStep>, LedgerError> {
        let claim = Claim {
            operation,
            target,
            region,
            worker,
            limit,
            lease_duration,
            rules_digest: None,
            rule_set: None,
        };
        Ok(self.claim_steps(claim).await?.steps)
    }
}
