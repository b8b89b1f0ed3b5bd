//! Parses and validates a target's `withhold` and `disclose` lists. Each entry is a field path, such as
//! `users.risk_score`, whose values are kept out of a data subject's export, or let into it.
//!
//! An entry must be able to match something that the target returns: one of its configured
//! collections or, for SQL, a table column.
//!
//! - `Layout` describes how a type of target names its collections and fields.
//! - `Selector` is one way to split an entry into a collection and a field.
//! - `Cursor` tracks how much of a selector remains to be matched within a record.

use std::collections::BTreeSet;

use crate::export::TableColumns;
use domicile_api::table_name::{split, split_path};
use domicile_requests::export_omissions::WITHHOLD_ALL;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::workflow_file::{System, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Matches any one name in an entry.
pub const WILDCARD: &str = "*";

/// How a target names the collections and fields of its exported records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Layout {
    /// SQL tables, which the catalog describes.
    Tables,
    /// MongoDB collections with these names.
    Collections(Vec<String>),
    /// OpenSearch indices. Documents are exported under the concrete index, which the rules may not
    /// name.
    Indices,
    /// Redis keys.
    Keys,
    /// NATS streams or Kafka topics with these names, and the fields of their records.
    Messages(Vec<String>, &'static [&'static str]),
    /// Objects, which have no fields.
    Objects,
    /// A webhook, which chooses its own names.
    Service,
}

impl Layout {
    /// Returns the layout of a system's exports.
    #[must_use]
    pub fn from_system(system: &System) -> Self {
        match system {
            System::PostgreSql { .. } | System::MySql { .. } => Self::Tables,
            System::MongoDb { erase } => {
                Self::Collections(erase.iter().map(|rule| rule.collection.clone()).collect())
            }
            System::OpenSearch { .. } => Self::Indices,
            System::Redis { .. } => Self::Keys,
            System::Nats { stream, .. } => Self::Messages(
                vec![stream.clone()],
                &["json", "headers", "subject", "sequence", "time"],
            ),
            System::Kafka(cluster) => Self::Messages(
                cluster
                    .topics
                    .iter()
                    .map(|topic| topic.name.clone())
                    .collect(),
                &["json", "headers", "key", "partition", "offset", "time"],
            ),
            System::S3(_) => Self::Objects,
            System::Webhook(_) | System::Manual(_) => Self::Service,
        }
    }

    /// Returns whether a selector can match an exported record.
    fn accepts(&self, selector: &Selector<'_>, catalog: &[TableColumns]) -> bool {
        let in_any =
            |names: &[String]| names.iter().any(|name| matches(&selector.collection, name));
        match self {
            Self::Tables => selector.is_in_catalog(catalog),
            Self::Collections(names) => in_any(names),
            Self::Indices => selector.collection == WILDCARD,
            Self::Keys => {
                matches(&selector.collection, "keys")
                    && ["key", "type", "value"]
                        .iter()
                        .any(|name| selector.starts_with(name))
            }
            Self::Messages(names, fields) => {
                in_any(names) && fields.iter().any(|name| selector.starts_with(name))
            }
            Self::Objects => false,
            Self::Service => true,
        }
    }

    /// Returns the error for an entry that cannot match, with the form that this layout expects.
    fn rejection(&self, entry: &str) -> TargetError {
        let cause = match self {
            Self::Tables => "the column is missing from an exported table that the entry names, or is not visible to the worker's \
             database role. Use TABLE.COLUMN or SCHEMA.TABLE.COLUMN; names are case-sensitive"
                .to_owned(),
            Self::Collections(_) => "no rule lists the collection that the entry names. Use COLLECTION.FIELD".to_owned(),
            Self::Indices => "index names are not supported, because aliases and rollover change them. Use *.FIELD".to_owned(),
            Self::Keys => "the entry must be keys.value.FIELD, keys.value or keys.key".to_owned(),
            Self::Messages(_, fields) => format!(
                "the entry must be the name of a stream or topic of this target, followed by a dot and one of: json.FIELD, {}",
                fields.join(", ")
            ),
            Self::Objects => "S3 objects have no fields, so only \"*\" is supported".to_owned(),
            Self::Service => "the entry must have the form COLLECTION.FIELD".to_owned(),
        };
        TargetError::new(
            FailureReason::Missing,
            format!(
                "failed to apply disclose or withhold entry {entry}, so access requests cannot complete: {cause}"
            ),
        )
    }
}

/// One interpretation of an entry. `a.b.c` can be a schema, table and column, or a table, column
/// and nested field.
#[derive(Clone, Debug)]
pub struct Selector<'a> {
    entry: &'a str,
    schema: Option<String>,
    collection: String,
    /// Never empty.
    field: Vec<String>,
}

/// Returns whether one name of an entry matches a name in the target.
#[must_use]
pub fn matches(pattern: &str, name: &str) -> bool {
    pattern == WILDCARD || pattern == name
}

impl Selector<'_> {
    fn starts_with(&self, name: &str) -> bool {
        self.field.first().is_some_and(|first| matches(first, name))
    }

    /// A missing schema on either side matches any schema, because rules may or may not qualify
    /// their tables.
    fn matches_table(&self, schema: Option<&str>, table: &str) -> bool {
        let schemas = self.schema.as_deref().zip(schema);
        matches(&self.collection, table)
            && schemas.is_none_or(|(pattern, schema)| matches(pattern, schema))
    }

    fn is_in_catalog(&self, catalog: &[TableColumns]) -> bool {
        let named = || {
            catalog
                .iter()
                .filter(|t| self.matches_table(Some(&t.schema), &t.table))
        };
        // A table of the same name in another schema must not hide that the exported table lacks
        // the column.
        let exported = named().any(|table| table.exported);
        let has_column = |table: &TableColumns| table.columns.iter().any(|c| self.starts_with(c));
        let found = named().filter(|table| table.exported == exported && has_column(table));
        let found: BTreeSet<&String> = found.map(|table| &table.table).collect();
        // Nor must one tenant's table hide that another tenant has renamed the column.
        !found.is_empty()
            && named().all(|t| !t.exported || !found.contains(&t.table) || has_column(t))
    }

    /// Returns this selector again for each partition of its table. They are needed because a
    /// partition that a rule lists is exported under its own name.
    fn partition_variants(&self, catalog: &[TableColumns]) -> Vec<Self> {
        let partitions = catalog.iter().filter(|table| {
            let mut parents = table.partition_of.iter();
            !self.matches_table(Some(&table.schema), &table.table)
                && parents.any(|(schema, name)| self.matches_table(Some(schema), name))
        });
        let variants = partitions.map(|table| Self {
            schema: Some(table.schema.clone()),
            collection: table.table.clone(),
            ..self.clone()
        });
        variants.collect()
    }

    /// A message payload is exported as `json`, `text`, `base64` or `file`, depending on its
    /// content and size. Returns the selectors for the other three forms. The last two cannot be
    /// inspected, so they are selected whole.
    fn payload_variants(&self) -> [Self; 3] {
        let nested = self.field.get(1..).unwrap_or_default();
        [("text", nested), ("base64", &[][..]), ("file", &[][..])].map(|(form, nested)| Self {
            field: [&[form.to_owned()][..], nested].concat(),
            ..self.clone()
        })
    }
}

/// Returns every way to split an entry into a collection and a field.
fn interpretations<'a>(entry: &'a str, layout: &Layout) -> Vec<Selector<'a>> {
    let names = split_path(entry);
    let splits = (1..names.len()).filter_map(|at| names.split_at_checked(at));
    let selectors = splits.filter_map(|(collection, field)| {
        let (schema, collection) = match (layout, collection) {
            (Layout::Tables, [schema, table]) => (Some(schema.clone()), table.clone()),
            (Layout::Tables, [_, _, _, ..]) => return None,
            _ => (None, collection.join(".")),
        };
        Some(Selector {
            entry,
            schema,
            collection,
            field: field.to_vec(),
        })
    });
    selectors.collect()
}

/// Returns the names that the entries may use for tables.
#[must_use]
pub fn table_names(entries: &[String]) -> Vec<String> {
    let selectors = entries
        .iter()
        .flat_map(|entry| interpretations(entry, &Layout::Tables));
    selectors.map(|selector| selector.collection).collect()
}

/// Resolves all entries except `*` to selectors. Fails if an entry cannot match anything: a
/// misspelled name must not disclose the value that it was meant to withhold.
pub fn resolve<'a>(
    entries: &'a [String],
    layout: &Layout,
    catalog: &[TableColumns],
) -> Result<Vec<Selector<'a>>, TargetError> {
    let mut resolved = Vec::new();
    for entry in entries.iter().filter(|entry| *entry != WITHHOLD_ALL) {
        let mut selectors = interpretations(entry, layout);
        selectors.retain(|selector| layout.accepts(selector, catalog));
        if selectors.is_empty() {
            return Err(layout.rejection(entry));
        }
        for selector in selectors {
            if matches!(layout, Layout::Messages(..)) && selector.starts_with("json") {
                resolved.extend(selector.payload_variants());
            }
            resolved.extend(selector.partition_variants(catalog));
            resolved.push(selector);
        }
    }
    Ok(resolved)
}

/// The position of a `withhold` entry during the walk through a record.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a> {
    /// The entry as written in the spec.
    pub entry: &'a str,
    /// The names that remain to be matched. If empty, the current value is selected.
    pub rest: &'a [String],
}

/// Returns a cursor at the record's root for each selector of this collection.
#[must_use]
pub fn cursors<'a>(
    selectors: &'a [Selector<'a>],
    layout: &Layout,
    collection: &str,
) -> Vec<Cursor<'a>> {
    let (schema, name) = match layout {
        Layout::Tables => split(collection),
        _ => (None, collection.to_owned()),
    };
    let selectors = selectors
        .iter()
        .filter(|s| s.matches_table(schema.as_deref(), &name));
    selectors
        .map(|s| Cursor {
            entry: s.entry,
            rest: &s.field,
        })
        .collect()
}

/// Returns the entries of both lists of a target.
#[must_use]
pub fn all_entries(target: &Target) -> Vec<String> {
    [target.withhold.as_slice(), &target.disclose].concat()
}

/// Reports an entry that cannot match.
#[must_use]
pub fn check(entries: &[String], layout: &Layout, catalog: &[TableColumns]) -> Option<Finding> {
    let failure = resolve(entries, layout, catalog).err()?;
    Some(Finding::new(Severity::Blocking, failure.detail))
}

/// Quotes a table or column name if an entry would otherwise split it.
#[must_use]
pub fn quote(name: &str) -> String {
    match name.contains(['.', '"']) {
        true => format!("\"{}\"", name.replace('"', "\"\"")),
        false => name.to_owned(),
    }
}
