//! The Secret through which the operator passes the source of an import to the instances.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub const URI_FILE: &str = "uri";
pub const CA_FILE: &str = "ca.crt";
/// Holds the [`ImportClearance`].
pub const CLEARANCE_FILE: &str = "clearance.json";
/// Reverts everything that an import has done to its source.
pub const CANCEL_SQL: &str = "CALL domicile_import.cancel()";

/// What the operator knows about an import's Secrets and workflows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImportClearance {
    pub blockers: Vec<String>,
    /// Problems that stop only the cutover.
    pub cutover_blockers: Vec<String>,
    /// The roles with which workers erase at the source. They keep their access after the cutover.
    pub erasure_roles: BTreeSet<String>,
}
