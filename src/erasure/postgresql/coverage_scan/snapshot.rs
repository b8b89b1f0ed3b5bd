//! The catalog data that is read by the PostgreSQL coverage scan (a periodic check of a database
//! for personal data that the configured erasure rules miss): the result types of the queries in
//! [`super::queries`]. A "listed" table is one that an erasure rule names.
//!
//! These types hold object names and counts, never the contents of the application's rows.

use serde::Deserialize;

use crate::function_source::{FunctionDefinition, ReferencedTable};
use crate::tenants::TenantSchemas;
use domicile_requests::model::Finding;

/// All inputs from which the scan derives its findings.
#[derive(Clone, Debug, Default)]
pub struct CatalogSnapshot {
    /// The rules' tables, with their partitions and inheritance children.
    pub listed: Vec<ListedTable>,
    /// Unlisted parents of listed tables.
    pub parents: Vec<UnlistedParent>,
    /// Foreign keys to tables from which an erasure deletes rows.
    pub foreign_keys: Vec<IncomingKey>,
    /// Materialized views that depend on the listed tables.
    pub views: Vec<MaterializedView>,
    pub triggers: Vec<Trigger>,
    /// The functions that the triggers call, directly or indirectly.
    pub functions: Vec<FunctionDefinition>,
    /// Tables whose names appear in those functions.
    pub referenced_tables: Vec<ReferencedTable>,
    /// The search path of the worker's role.
    pub search_path: Vec<String>,
    pub rewrite_rules: Vec<RewriteRule>,
    pub publications: Vec<PublishedTable>,
    pub subscriptions: Vec<SubscribedTable>,
    pub unique_indexes: Vec<UniqueIndex>,
    /// All columns of the listed tables.
    pub columns: Vec<ListedColumn>,
    pub unmatched_filters: Vec<UnmatchedFilter>,
    pub similar: SimilarTables,
    pub extensions: Vec<NameRow>,
    /// The schemas that patterns in the rules, such as `tenant_*.orders`, matched.
    pub tenants: TenantSchemas,
    /// Other databases of the same store (a PostgreSQL cluster that Domicile runs).
    pub databases: Vec<NameRow>,
    pub inactive_slots: Vec<NameRow>,
    /// The number of prepared transactions that are older than one hour.
    pub old_prepared_transactions: i64,
    /// The findings of [`crate::coverage`].
    pub foreign_key_findings: Vec<Finding>,
}

/// The column names of a table.
#[derive(Clone, Debug, Deserialize)]
pub struct ColumnNames {
    /// The table's OID.
    pub table: u32,
    pub names: Vec<String>,
}

/// Unlisted tables that may hold data of the same data subjects.
#[derive(Clone, Debug, Default)]
pub struct SimilarTables {
    pub look_alikes: Vec<LookAlikeTable>,
    pub with_identifier_columns: Vec<TableWithIdentifier>,
    /// Whether the search timed out, in which case both lists are empty.
    pub timed_out: bool,
}

/// A table that a rule covers.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ListedTable {
    /// The index of the rule.
    pub rule: usize,
    pub oid: u32,
    pub name: String,
    /// `pg_class.relkind`.
    pub kind: String,
    /// Whether the rule names this table, rather than one of its ancestors.
    pub root: bool,
    /// Whether the table is a partition.
    pub partition: bool,
    /// The table's total size, including its indexes.
    pub bytes: u64,
}

/// An unlisted parent of a listed table.
#[derive(Clone, Debug, Deserialize)]
pub struct UnlistedParent {
    /// The name of the listed table.
    pub child: String,
    pub parent: String,
    /// Whether the child is a partition, rather than an inheritance child.
    pub partition: bool,
}

/// A foreign key to a table from which an erasure deletes rows.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct IncomingKey {
    pub name: String,
    /// The OID of the referencing table.
    pub child: u32,
    pub child_name: String,
    /// The OID of the referenced table.
    pub parent: u32,
    pub parent_name: String,
    /// The `ON DELETE` action, as in `pg_constraint.confdeltype`.
    pub action: String,
    /// The referencing columns.
    pub columns: Vec<String>,
    /// The referenced columns, in the same order.
    pub referenced: Vec<String>,
    /// The estimated row count of the referencing table.
    pub rows: f64,
    /// Whether an index on the referencing table starts with one of the key's columns.
    pub indexed: bool,
}

/// A materialized view that depends on a listed table.
#[derive(Clone, Debug, Deserialize)]
pub struct MaterializedView {
    pub oid: u32,
    pub name: String,
    /// The name of one listed table that the view depends on.
    pub base: String,
}

/// A trigger on a listed table.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Trigger {
    pub name: String,
    /// The table's OID.
    pub table: u32,
    pub table_name: String,
    /// The bit mask `pg_trigger.tgtype`.
    #[serde(rename = "type")]
    pub kind: i32,
    /// The OID of the trigger function.
    pub function: u32,
    /// The trigger's arguments, each terminated by `\000`.
    pub arguments: String,
}

impl Trigger {
    #[must_use]
    pub fn is_row_level(&self) -> bool {
        self.kind & 1 != 0
    }

    /// Returns whether this is a `BEFORE` trigger, which can prevent the change.
    #[must_use]
    pub fn is_before(&self) -> bool {
        self.kind & 2 != 0
    }

    #[must_use]
    pub fn fires_on_delete(&self) -> bool {
        self.kind & 8 != 0
    }

    #[must_use]
    pub fn fires_on_update(&self) -> bool {
        self.kind & 16 != 0
    }
}

/// A rewrite rule (`CREATE RULE`) on a listed table.
#[derive(Clone, Debug, Deserialize)]
pub struct RewriteRule {
    pub name: String,
    /// The table's OID.
    pub table: u32,
    pub table_name: String,
    /// The event, as in `pg_rewrite.ev_type`: 2 is `UPDATE`, 3 is `INSERT` and 4 is `DELETE`.
    pub event: String,
    /// The unlisted tables that the rule refers to.
    pub others: Vec<String>,
}

/// A listed table in a publication.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PublishedTable {
    pub publication: String,
    /// The table's OID.
    pub table: u32,
    pub table_name: String,
    /// Whether the publication includes deletes.
    pub deletes: bool,
    /// Whether the publication includes updates.
    pub updates: bool,
    /// Whether the table has a replica identity.
    #[serde(rename = "identity")]
    pub has_replica_identity: bool,
}

/// A listed table that a subscription replicates into.
#[derive(Clone, Debug, Deserialize)]
pub struct SubscribedTable {
    pub subscription: String,
    pub table_name: String,
}

/// A unique index on a listed table.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct UniqueIndex {
    /// The table's OID.
    pub table: u32,
    /// The index name.
    pub index: String,
    /// The key columns, including those used in expressions.
    pub columns: Vec<String>,
    /// Whether the index is `NULLS NOT DISTINCT`.
    #[serde(rename = "nulls_too")]
    pub nulls_not_distinct: bool,
}

/// A column of a listed table.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct ListedColumn {
    /// The table's OID.
    pub table: u32,
    pub table_name: String,
    pub name: String,
    /// Whether the column's domain or a check constraint forbids NULL.
    pub never_null: bool,
    /// Whether the column may refer to a large object.
    pub large_object: bool,
    #[serde(rename = "refers")]
    pub in_foreign_key: bool,
}

/// An `only` filter whose value no row has, according to the planner statistics.
#[derive(Clone, Debug, Deserialize)]
pub struct UnmatchedFilter {
    /// The table's name without its schema.
    pub table: String,
    pub column: String,
}

/// An unlisted table with the same columns as a listed one.
#[derive(Clone, Debug, Deserialize)]
pub struct LookAlikeTable {
    pub oid: u32,
    pub name: String,
    /// The name of the listed table.
    #[serde(rename = "of")]
    pub original: String,
    /// The number of columns.
    pub columns: usize,
}

/// An unlisted table with columns that are named like an identifier.
#[derive(Clone, Debug, Deserialize)]
pub struct TableWithIdentifier {
    pub oid: u32,
    pub name: String,
    /// The columns that are named like an identifier.
    #[serde(rename = "alike")]
    pub identifier_columns: Vec<String>,
    /// All columns of the table.
    pub columns: Vec<String>,
}

/// The result row of a query that selects only a name.
#[derive(Clone, Debug, Deserialize)]
pub struct NameRow {
    pub name: String,
}

/// The result row of a query that selects only a count.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct CountRow {
    pub count: i64,
}
