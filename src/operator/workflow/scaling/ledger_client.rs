//! The worker autoscaler's connection to the ledger of one `RightsWorkflow`: reads the backlog of
//! pending work, and receives notifications of new requests.
//!
//! This module only sets up the operator's connection. [`demand`] implements the query.

use std::time::Duration;

use futures::TryFutureExt as _;

use crate::workflow::backlog;
use crate::workflow::controller_state::WorkflowControllerState;
use crate::workflow::ledger_summary::LedgerReadError;
use domicile_api::{PrivacyDataStore, RightsWorkflow};
use domicile_ledger::demand;
use domicile_rules::scaling::{BacklogError, BacklogSample};

/// Queries and listens to one workflow's ledger.
#[derive(Default)]
pub struct LedgerClient(demand::DemandClient);

impl LedgerClient {
    /// Reads the current backlog, connecting first if necessary.
    pub async fn read(
        &mut self,
        controller_state: &WorkflowControllerState,
        workflow: &RightsWorkflow,
        store: &PrivacyDataStore,
    ) -> Result<BacklogSample, BacklogError> {
        let connect = backlog::connect_to_ledger(controller_state, workflow, store)
            .map_err(|LedgerReadError(cause)| BacklogError::Unavailable(cause));
        self.0.read(connect).await
    }

    /// Returns the duration of the last query, excluding the time to connect.
    #[must_use]
    pub fn last_latency(&self) -> Duration {
        self.0.last_latency
    }

    /// Waits until a request has been submitted since the last notification, or the connection has
    /// closed. Never completes without a connection.
    pub async fn wait_for_notification(&self) {
        self.0.notified().await;
    }
}
