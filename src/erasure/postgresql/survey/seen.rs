//! What a survey saw in the catalogue.
//!
//! Owns the forms in which the answers to [`super::queries`] come. Names of objects and numbers, never a row's content. Pure.

use serde::Deserialize;

use super::source::{Function, Named};
use crate::tenants::TenantSchemas;
use domicile_ledger::model::Finding;

/// All of it.
#[derive(Clone, Debug, Default)]
pub struct TablesSeen {
    /// Tables of rules, and what their rows may lie in.
    pub listed: Vec<Listed>,
    /// Parents of listed tables that aren't listed.
    pub parents: Vec<Parent>,
    /// Foreign keys to tables from which rows go.
    pub keys: Vec<Key>,
    /// Materialized views over the tables.
    pub views: Vec<View>,
    /// Their triggers.
    pub triggers: Vec<Trigger>,
    /// What the triggers call.
    pub functions: Vec<Function>,
    /// Tables by whose names the functions may mean something.
    pub tables: Vec<Named>,
    /// Schemas in which the worker's role looks for names.
    pub path: Vec<String>,
    /// Rules of PostgreSQL's rule system.
    pub rules: Vec<Rewrite>,
    /// Publications of the tables.
    pub published: Vec<Published>,
    /// Subscriptions that fill them.
    pub subscribed: Vec<Subscribed>,
    /// Their unique indexes.
    pub unique: Vec<Unique>,
    /// Columns that are special.
    pub columns: Vec<Column>,
    /// Columns that seem never to have what a rule says.
    pub unseen: Vec<Unseen>,
    /// Tables that look like them.
    pub alike: Alike,
    /// Extensions.
    pub extensions: Vec<Name>,
    /// The schemas that the rules' patterns matched.
    pub tenants: TenantSchemas,
    /// Other databases of the same store.
    pub databases: Vec<Name>,
    /// Slots that nobody reads.
    pub slots: Vec<Name>,
    /// How many prepared transactions are old.
    pub prepared: i64,
    /// The findings of [`crate::coverage`].
    pub coverage: Vec<Finding>,
}

/// The column names of a table.
#[derive(Clone, Debug, Deserialize)]
pub struct ColumnNames {
    /// The table's OID.
    pub table: u32,
    /// The names.
    pub names: Vec<String>,
}

/// Tables that look as if they had the same people.
#[derive(Clone, Debug, Default)]
pub struct Alike {
    /// Tables of the same form.
    pub twins: Vec<Twin>,
    /// Tables with a column that is named like an identifier.
    pub namesakes: Vec<Namesake>,
    /// Whether they weren't looked for, since it took too long.
    pub hasty: bool,
}

/// A table that a rule reaches.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Listed {
    /// The rule's place.
    pub rule: usize,
    /// Its number.
    pub oid: u32,
    /// Its name.
    pub name: String,
    /// `relkind`.
    pub kind: String,
    /// Whether the rule names it; otherwise it is a part of such a table.
    pub root: bool,
    /// Whether it is a partition.
    pub partition: bool,
    /// How large it is, with its indexes.
    pub bytes: u64,
}

/// A listed table's parent.
#[derive(Clone, Debug, Deserialize)]
pub struct Parent {
    /// The listed one.
    pub child: String,
    /// The other.
    pub parent: String,
    /// Whether it is a partition of it.
    pub partition: bool,
}

/// A foreign key.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Key {
    /// Its name.
    pub name: String,
    /// The table that has it.
    pub child: u32,
    /// That table's name.
    pub child_name: String,
    /// The table to which it refers.
    pub parent: u32,
    /// That table's name.
    pub parent_name: String,
    /// `confdeltype`.
    pub action: String,
    /// The columns that refer.
    pub columns: Vec<String>,
    /// To which columns, in the same order.
    pub referenced: Vec<String>,
    /// About how many rows the table has that has it.
    pub rows: f64,
    /// Whether an index leads from what is referred to to the rows.
    pub indexed: bool,
}

/// A materialized view.
#[derive(Clone, Debug, Deserialize)]
pub struct View {
    /// Its number.
    pub oid: u32,
    /// Its name.
    pub name: String,
    /// A listed table that it reads.
    pub base: String,
}

/// A trigger.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Trigger {
    /// Its name.
    pub name: String,
    /// Its table.
    pub table: u32,
    /// That table's name.
    pub table_name: String,
    /// `tgtype`.
    #[serde(rename = "type")]
    pub kind: i32,
    /// What it calls.
    pub function: u32,
    /// With what, each ended by `\000`.
    pub arguments: String,
}

impl Trigger {
    /// Whether it fires for each row.
    #[must_use]
    pub fn of_rows(&self) -> bool {
        self.kind & 1 != 0
    }

    /// Whether it fires before the change, and so can prevent it.
    #[must_use]
    pub fn before(&self) -> bool {
        self.kind & 2 != 0
    }

    /// Whether it fires when rows are deleted.
    #[must_use]
    pub fn on_delete(&self) -> bool {
        self.kind & 8 != 0
    }

    /// Whether it fires when rows are changed.
    #[must_use]
    pub fn on_update(&self) -> bool {
        self.kind & 16 != 0
    }
}

/// A rule of the rule system.
#[derive(Clone, Debug, Deserialize)]
pub struct Rewrite {
    /// Its name.
    pub name: String,
    /// Its table.
    pub table: u32,
    /// That table's name.
    pub table_name: String,
    /// `ev_type`.
    pub event: String,
    /// Other tables that it names.
    pub others: Vec<String>,
}

/// A table that is published.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Published {
    /// By what.
    pub publication: String,
    /// The table.
    pub table: u32,
    /// Its name.
    pub table_name: String,
    /// Whether subscribers hear of deleted rows.
    pub deletes: bool,
    /// Whether they hear of changed ones.
    pub updates: bool,
    /// Whether it can be said to them which row it was.
    pub identity: bool,
}

/// A table that is filled from elsewhere.
#[derive(Clone, Debug, Deserialize)]
pub struct Subscribed {
    /// By what.
    pub subscription: String,
    /// The table's name.
    pub table_name: String,
}

/// A unique index.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Unique {
    /// Its table.
    pub table: u32,
    /// Its name.
    pub index: String,
    /// The columns that together may not be the same twice.
    pub columns: Vec<String>,
    /// Whether that holds for NULL, too.
    pub nulls_too: bool,
}

/// A column that is special.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Column {
    /// Its table.
    pub table: u32,
    /// That table's name.
    pub table_name: String,
    /// Its name.
    pub name: String,
    /// Whether its type, or a constraint of the table, refuses NULL.
    pub never_null: bool,
    /// Whether it may name a large object.
    pub large_object: bool,
    /// Whether it is a part of a foreign key.
    pub refers: bool,
}

/// A column that seems never to have the value that a rule names.
#[derive(Clone, Debug, Deserialize)]
pub struct Unseen {
    /// Its table, without the schema.
    pub table: String,
    /// Its name.
    pub column: String,
}

/// A table with the same columns as a listed one.
#[derive(Clone, Debug, Deserialize)]
pub struct Twin {
    /// Its number.
    pub oid: u32,
    /// Its name.
    pub name: String,
    /// The listed one.
    pub of: String,
    /// How many columns.
    pub columns: i64,
}

/// A table with columns that are named like an identifier.
#[derive(Clone, Debug, Deserialize)]
pub struct Namesake {
    /// Its number.
    pub oid: u32,
    /// Its name.
    pub name: String,
    /// These columns.
    pub alike: Vec<String>,
    /// All of its columns.
    pub columns: Vec<String>,
}

/// Something of which the name is enough.
#[derive(Clone, Debug, Deserialize)]
pub struct Name {
    /// The name.
    pub name: String,
}

/// A number.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Count {
    /// The number.
    pub count: i64,
}
