//! The access that each `RightsWorkflow` needs in a store, as recorded in the store's status.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::rights_targets::TableErasure;

/// Access that one RightsWorkflow needs in the store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RightsAccess {
    /// Name of the RightsWorkflow.
    #[schemars(
        length(min = 1, max = 40),
        regex(pattern = r"^[a-z]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub workflow: String,

    /// Whether this store hosts the workflow's ledger, the database of its privacy requests.
    #[serde(default)]
    pub ledger: bool,

    /// Tables in the application database that the workflow's workers read or erase from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4096))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tables: Vec<TableAccess>,

    /// Whether this entry is for a shadow workflow, which erases synthetic data subjects during a failover drill. A shadow workflow keeps
    /// its ledger and tables in the drill's temporary database, and has no access to the application database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,

    /// Whether a target of the workflow reaches the application database through `urlFrom` instead of `storeRef`. The owner of the
    /// database can then add entries to the erasure journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub owner_login: bool,

    /// The store's additional databases from which the workflow erases through `urlFrom`. Each gets its own erasure journal.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub databases: Vec<DatabaseAccess>,

    /// Whether the workers log in to the ledger as `rights-WORKFLOW-ledger`. The role `rights-WORKFLOW-worker`, which runs the
    /// application's triggers, then cannot connect to the ledger. Unset for the workers of a failover drill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ledger_login: bool,

    /// Whether the workflow scans the content of the application database. The role `rights-WORKFLOW-scanner` can then read all of its
    /// tables.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub content_scan: bool,
}

impl RightsAccess {
    /// Returns whether the workflow erases from any database of the store.
    #[must_use]
    pub fn erases(&self) -> bool {
        !self.drill && (!self.tables.is_empty() || self.owner_login || !self.databases.is_empty())
    }
}

/// An additional database from which a workflow erases.
#[derive(
    KubeSchema, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct DatabaseAccess {
    /// Name of the database, from `spec.databases`.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// The role in the target's URL, which can add entries to the database's erasure journal.
    #[schemars(length(min = 1, max = 63))]
    pub role: String,
}

/// Privileges that a workflow's workers need on one table.
#[derive(
    KubeSchema, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub struct TableAccess {
    /// Name of the table, qualified with its schema unless that is `public`.
    #[schemars(length(min = 1, max = 140))]
    pub table: String,

    /// Whether workers delete rows from the table.
    #[serde(default)]
    pub delete: bool,

    /// Columns that workers overwrite when a rule clears a row's personal data instead of deleting the row, or records an opt-out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 1600), inner(length(min = 1, max = 64)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub clear_columns: Vec<String>,

    /// Whether a `referencedBy` rule erases from the table. If so, workers can also read the foreign key columns that reference this table.
    /// They use them to check whether another data subject still references a row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub referenced: bool,
}

impl From<&TableErasure> for TableAccess {
    fn from(rule: &TableErasure) -> Self {
        Self {
            table: rule.table.clone(),
            delete: rule.clear_columns.is_empty(),
            clear_columns: rule.clear_columns.clone(),
            referenced: !rule.referenced_by.is_empty(),
        }
    }
}
