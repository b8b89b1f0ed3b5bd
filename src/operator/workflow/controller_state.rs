//! The in-memory state that the controller for `RightsWorkflow` shares with its background tasks.

use std::sync::Arc;

use super::backlog::cache::BacklogCache;
use super::claims::registry::ClaimRegistry;
use super::scaling::state::ScalingCache;
use crate::common::context::Context;

/// The state shared by all workflow reconciliations and background tasks.
pub struct WorkflowControllerState {
    /// The context shared with the other controllers.
    pub ctx: Arc<Context>,
    /// The last known state of each workflow's ledger (its database of requests).
    pub backlogs: BacklogCache,
    /// The data that each workflow erases.
    pub claims: ClaimRegistry,
    /// The latest decisions on the number of worker pods, which are also exported as metrics.
    pub scaling: Arc<ScalingCache>,
}
