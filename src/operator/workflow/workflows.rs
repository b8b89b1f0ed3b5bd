//! The shared state of the workflow controller.

use std::sync::Arc;

use super::backlog::Backlogs;
use super::scaling::known_workflows::Standings;
use crate::common::context::Context;

/// The state shared by all workflow reconciliations and background tasks.
pub struct Workflows {
    /// The context shared with the other controllers.
    pub ctx: Arc<Context>,
    /// The last known state of each ledger.
    pub backlogs: Backlogs,
    /// The latest scaling decisions, which are also exported as metrics.
    pub standings: Arc<Standings>,
}
