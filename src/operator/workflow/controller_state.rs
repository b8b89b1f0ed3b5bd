//! The shared state of the workflow controller.

use std::sync::Arc;

use super::backlog::cache::BacklogCache;
use super::scaling::state::ScalingCache;
use crate::common::context::Context;

/// The state shared by all workflow reconciliations and background tasks.
pub struct WorkflowControllerState {
    /// The context shared with the other controllers.
    pub ctx: Arc<Context>,
    /// The last known state of each ledger.
    pub backlogs: BacklogCache,
    /// The latest scaling decisions, which are also exported as metrics.
    pub scaling: Arc<ScalingCache>,
}
