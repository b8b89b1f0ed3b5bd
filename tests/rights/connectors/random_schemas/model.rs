//! Generates a schema, its rows and erasure rules from a seed, and knows which data subject each row belongs to.
//!
//! Ownership follows from how a row was generated, not from any rule, so it is independent of the code under test. All tables
//! use the same small range of keys: a wrong join always finds somebody's row.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Map, Value, json};

/// The table of data subjects.
pub const PERSON: usize = 0;
const ROWS_PER_TENANT: u32 = 4;

/// What a foreign key means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// The row belongs to whom the referenced row belongs.
    Owner,
    /// The row names a data subject, such as a reviewer, and is not theirs.
    Mention,
    /// The referenced row, such as an address, belongs to all whose rows refer to it.
    Parent,
}

#[derive(Debug)]
pub struct ForeignKey {
    pub column: String,
    pub target: usize,
    pub meaning: Meaning,
    pub action: &'static str,
}

#[derive(Debug)]
pub struct Table {
    pub name: String,
    key: String,
    /// The column with personal data.
    pub data: String,
    pub foreign_keys: Vec<ForeignKey>,
    /// Whether other tables refer to it by [`Meaning::Parent`].
    pub is_parent: bool,
}

/// A row: its table, tenant and key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row {
    pub table: usize,
    pub tenant: u32,
    pub key: u32,
}

impl Row {
    /// The value of its `uid` column.
    pub fn uid(self) -> String {
        format!("{}/{}/{}", self.table, self.tenant, self.key)
    }
}

#[derive(Debug)]
pub struct Model {
    pub tables: Vec<Table>,
    /// Whether all keys are composite: the tenant's `code`, and the key.
    composite: bool,
    /// Each row, with the key that each of its table's foreign keys refers to.
    pub rows: Vec<(Row, Vec<Option<u32>>)>,
    pub rules: Vec<Value>,
}

impl Model {
    pub fn generate(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut model = Self {
            tables: tables(rng),
            composite: rng.random_bool(0.3),
            rows: Vec::new(),
            rules: Vec::new(),
        };
        for (index, table) in model.tables.iter().enumerate() {
            for tenant in 1..=if model.composite { 2 } else { 1 } {
                for key in 1..=ROWS_PER_TENANT {
                    let references = table.foreign_keys.iter().map(|foreign| {
                        let is_set = foreign.meaning == Meaning::Owner || rng.random_bool(0.6);
                        is_set.then(|| rng.random_range(1..=ROWS_PER_TENANT))
                    });
                    model.rows.push((
                        Row {
                            table: index,
                            tenant,
                            key,
                        },
                        references.collect(),
                    ));
                }
            }
        }
        model.rules = model.random_rules(rng);
        model
    }

    /// Creates the tables and rows, and then the foreign keys, which may form cycles.
    pub fn sql(&self) -> String {
        let tenant = if self.composite { "code, " } else { "" };
        let mut sql = String::new();
        for Table {
            name,
            key,
            data,
            foreign_keys,
            ..
        } in &self.tables
        {
            let references: String = foreign_keys
                .iter()
                .map(|k| format!("{} int, ", k.column))
                .collect();
            let _ = writeln!(
                sql,
                "CREATE TABLE {name} (uid text, code int, {key} int, {data} text, {references}PRIMARY KEY ({tenant}{key}));"
            );
        }
        for (row, references) in &self.rows {
            let references = references
                .iter()
                .map(|r| r.map_or(", NULL".to_owned(), |key| format!(", {key}")));
            let (name, references): (_, String) =
                (&self.tables[row.table].name, references.collect());
            let _ = writeln!(
                sql,
                "INSERT INTO {name} VALUES ('{}', {}, {}, 'personal'{references});",
                row.uid(),
                row.tenant,
                row.key
            );
        }
        for table in &self.tables {
            for ForeignKey {
                column,
                target,
                action,
                ..
            } in &table.foreign_keys
            {
                let columns = if *action == "SET NULL" {
                    format!(" ({column})")
                } else {
                    String::new()
                };
                let (name, target) = (&table.name, &self.tables[*target].name);
                let _ = writeln!(
                    sql,
                    "ALTER TABLE {name} ADD FOREIGN KEY ({tenant}{column}) REFERENCES {target} ON DELETE {action}{columns};"
                );
            }
        }
        sql
    }

    /// The foreign keys of a row that are set, with the rows that they refer to.
    pub fn references(&self, row: Row) -> impl Iterator<Item = (&ForeignKey, Row)> {
        let (_, values) = self.rows.iter().find(|(other, _)| *other == row).unwrap();
        let keys = self.tables[row.table].foreign_keys.iter().zip(values);
        keys.filter_map(move |(foreign, key)| {
            Some((
                foreign,
                Row {
                    table: foreign.target,
                    tenant: row.tenant,
                    key: (*key)?,
                },
            ))
        })
    }

    /// The row itself, the row that owns it, and so on up to a data subject's.
    pub fn ancestry(&self, row: Row) -> Vec<Row> {
        let owner = |row: &Row| {
            self.references(*row)
                .find(|(key, _)| key.meaning == Meaning::Owner)
                .map(|(_, to)| to)
        };
        std::iter::successors(Some(row), owner).collect()
    }

    /// The data subjects that a row belongs to.
    pub fn owners(&self, row: Row) -> BTreeSet<Row> {
        if !self.tables[row.table].is_parent {
            return self.ancestry(row).pop().into_iter().collect();
        }
        let referrers = self.rows.iter().map(|(other, _)| *other);
        let referrers = referrers.filter(|other| self.references(*other).any(|(_, to)| to == row));
        referrers.flat_map(|other| self.owners(other)).collect()
    }

    /// A rule that matches `column` by `field` (`where`, `follow` or `referencedBy`), and the tenant if keys are composite.
    fn rule(
        &self,
        table: usize,
        field: &str,
        column: &str,
        other: usize,
        clear: Option<&str>,
    ) -> Value {
        let other = &self.tables[other].name;
        let (value, tenant) = if field == "where" {
            ("personId", "code")
        } else {
            (other.as_str(), other.as_str())
        };
        let mut columns = Map::from_iter([(column.to_owned(), json!(value))]);
        if self.composite {
            columns.insert("code".into(), json!(tenant));
        }
        json!({"table": self.tables[table].name, field: columns, "clearColumns": Vec::from_iter(clear)})
    }

    /// Mostly right rules, with omissions and the mistakes that administrators make.
    fn random_rules(&self, rng: &mut StdRng) -> Vec<Value> {
        let mut rules = Vec::new();
        let mut listed: BTreeSet<usize> = BTreeSet::new();
        let owned = (0..self.tables.len()).filter(|t| !self.tables[*t].is_parent);
        let parents = (0..self.tables.len()).filter(|t| self.tables[*t].is_parent);
        for index in owned.chain(parents) {
            let table = &self.tables[index];
            let clear = rng.random_bool(0.3).then_some(table.data.as_str());
            let field = *["follow", "where"].choose(rng).unwrap();
            let owner = table
                .foreign_keys
                .iter()
                .find(|key| key.meaning == Meaning::Owner);
            let before = rules.len();
            if index == PERSON {
                rules.push(self.rule(index, "where", &table.key, PERSON, clear));
            } else if rng.random_bool(0.08) {
                let column = owner
                    .filter(|_| rng.random_bool(0.5))
                    .map_or(&table.key, |key| &key.column);
                rules.push(self.rule(index, field, column, PERSON, clear));
            } else if let Some(owner) = owner {
                let needs_no_rule = owner.action == "CASCADE" && rng.random_bool(0.6);
                if listed.contains(&owner.target) && !needs_no_rule && rng.random_bool(0.9) {
                    let field = if owner.target == PERSON {
                        field
                    } else {
                        "follow"
                    };
                    rules.push(self.rule(index, field, &owner.column, owner.target, clear));
                }
            } else {
                for child in listed.iter().copied() {
                    let keys = &self.tables[child].foreign_keys;
                    for key in keys.iter().filter(|key| key.target == index) {
                        if rng.random_bool(0.9) {
                            rules.push(self.rule(index, "referencedBy", &key.column, child, clear));
                        }
                    }
                }
            }
            for key in table
                .foreign_keys
                .iter()
                .filter(|key| key.meaning == Meaning::Mention)
            {
                if rng.random_bool(0.8) {
                    rules.push(self.rule(index, field, &key.column, PERSON, Some(&key.column)));
                }
            }
            if rules.len() > before {
                listed.insert(index);
            }
        }
        rules
    }
}

fn tables(rng: &mut StdRng) -> Vec<Table> {
    let (owned, parents) = (rng.random_range(1..=4), rng.random_range(0..=2));
    let generic_keys = rng.random_bool(0.5);
    let mut tables = Vec::new();
    for index in 0..=owned + parents {
        let is_parent = index > owned;
        let name = if index == PERSON {
            "person".to_owned()
        } else {
            format!("t{index}")
        };
        let mut targets = Vec::new();
        if !is_parent {
            if index != PERSON {
                targets.push((Meaning::Owner, rng.random_range(0..index)));
            }
            if rng.random_bool(0.35) {
                targets.push((Meaning::Mention, PERSON));
            }
            let chance = if index == PERSON { 0.7 } else { 0.25 };
            targets.extend(
                (owned + 1..=owned + parents)
                    .filter(|_| rng.random_bool(chance))
                    .map(|p| (Meaning::Parent, p)),
            );
        }
        let foreign_keys = targets
            .into_iter()
            .enumerate()
            .map(|(n, (meaning, target))| ForeignKey {
                column: format!("ref{n}"),
                target,
                meaning,
                action: ["CASCADE", "CASCADE", "SET NULL", "NO ACTION"]
                    .choose(rng)
                    .unwrap(),
            });
        tables.push(Table {
            key: if generic_keys {
                "id".to_owned()
            } else {
                format!("{name}_id")
            },
            data: format!("{}_{index}", if is_parent { "street" } else { "data" }),
            foreign_keys: foreign_keys.collect(),
            name,
            is_parent,
        });
    }
    tables
}
