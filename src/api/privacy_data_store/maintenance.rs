//! The maintenance window of a store.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::store_backup::{
    CRON_DAY_EXISTS_MESSAGE, CRON_DAY_EXISTS_RULE, CRON_SYNTAX_MESSAGE, CRON_SYNTAX_RULE,
};

/// A recurring period for work that interrupts clients.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceWindow {
    /// Cron schedule for the start of the window, in UTC, such as `0 3 * * 0` (Sundays at 03:00).
    #[schemars(length(min = 6, max = 64))]
    #[x_kube(
        validation = Rule::new(CRON_SYNTAX_RULE).message(CRON_SYNTAX_MESSAGE),
        validation = Rule::new(CRON_DAY_EXISTS_RULE).message(CRON_DAY_EXISTS_MESSAGE)
    )]
    pub schedule: String,

    /// Length of the window in minutes. Defaults to 120.
    #[serde(default = "default_duration")]
    #[schemars(range(min = 10, max = 1440))]
    pub duration_minutes: i32,

    /// With `AfterErasure`, tables above 16 MiB from which data was erased are rewritten in the window, which removes the erased bytes
    /// from their free space. A table can be neither read nor written during its rewrite. Defaults to `Never`.
    #[serde(default)]
    pub rewrite_tables: TableRewrites,
}

fn default_duration() -> i32 {
    120
}

/// When large tables are rewritten.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TableRewrites {
    /// Large tables are only vacuumed.
    #[default]
    Never,
    /// A large table is rewritten in the first window after an erasure.
    AfterErasure,
}
