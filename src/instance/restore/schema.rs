//! Adapts erasure rules to the schema of a restored backup.
//!
//! The rules date from the erasure, and the backup is older, so tables and columns may be missing
//! or have different names. An object that may only have been renamed is never assumed to be
//! missing.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use crate::postgres::session::without_words;
use domicile_api::rights_targets::TableErasure;
use domicile_api::table_name::{self, split_or};

/// The schema of unqualified table names.
const DEFAULT_SCHEMA: &str = "public";
/// Schemas that hold no application data.
const NOBODYS: [&str; 4] = ["pg_catalog", "information_schema", "pg_toast", "domicile"];

/// The relations in the restored database, by schema and name.
pub type Tables = BTreeMap<(String, String), RestoredTable>;

/// A table, view, materialized view or foreign table.
pub struct RestoredTable {
    /// `pg_class.relkind`.
    pub kind: String,
    pub partition: bool,
    pub columns: BTreeSet<String>,
    /// Columns that may identify a data subject: strings, UUIDs, and columns with a unique index.
    pub telling: BTreeSet<String>,
}

/// Returns the columns of its own table that a rule uses.
pub fn named_columns(rule: &TableErasure) -> impl Iterator<Item = &String> {
    let by = rule.columns.keys().chain(rule.only.keys());
    by.chain(rule.follow.keys()).chain(&rule.clear_columns)
}

/// Returns the columns in a rule's `referencedBy` that the backup lacks, as `TABLE.COLUMN`.
pub fn missing_references<'a>(
    rule: &'a TableErasure,
    there: &'a Tables,
) -> impl Iterator<Item = String> {
    let missing = rule.referenced_by.iter().filter(|(column, table)| {
        there
            .get(&split(table))
            .is_some_and(|t| !t.columns.contains(*column))
    });
    missing.map(|(column, table)| format!("{table}.{column}"))
}

/// Splits a table name into schema and name.
#[must_use]
pub fn split(name: &str) -> (String, String) {
    split_or(DEFAULT_SCHEMA, name)
}

/// Returns the quoted, schema-qualified name for use in SQL.
#[must_use]
pub fn quoted((schema, table): &(String, String)) -> String {
    format!("{}.{}", escape_identifier(schema), escape_identifier(table))
}

/// Removes the tables and columns that the backup lacks from `rules`, and then the rules that
/// depend on removed ones.
#[must_use]
pub fn without_missing(mut rules: Vec<TableErasure>, there: &Tables) -> Vec<TableErasure> {
    rules.retain_mut(|rule| {
        let Some(table) = there.get(&split(&rule.table)) else {
            return false;
        };
        let has = |column: &String| table.columns.contains(column);
        let clears = !rule.clear_columns.is_empty();
        rule.clear_columns.retain(has);
        rule.clear_with.retain(|column, _| has(column));
        rule.follow.retain(|column, _| has(column));
        // With one condition fewer, the rule would match other data subjects. Without any column to
        // clear, it would delete rows that must be kept.
        let mut conditions = rule.columns.keys().chain(rule.only.keys());
        conditions.all(has)
            && missing_references(rule, there).next().is_none()
            && !(clears && rule.clear_columns.is_empty())
    });
    loop {
        let listed: BTreeSet<_> = rules.iter().map(|rule| split(&rule.table)).collect();
        for rule in &mut rules {
            rule.follow.retain(|_, to| listed.contains(&split(to)));
        }
        let before = rules.len();
        rules.retain(|rule| {
            let mut referencing = rule.referenced_by.values();
            rule.selects_rows() && referencing.all(|table| listed.contains(&split(table)))
        });
        if rules.len() == before {
            return rules;
        }
    }
}

/// Returns a column that the backup lacks, but that is needed to identify a data subject's rows in
/// this table or in tables that follow it. Such rows may exist, so no declaration in the restore
/// request can override this.
#[must_use]
pub fn needed<'r>(
    rule: &'r TableErasure,
    rules: &[TableErasure],
    there: &Tables,
) -> Option<&'r String> {
    let own = split(&rule.table);
    let table = there.get(&own)?;
    let lacks = |column: &&String| !table.columns.contains(*column);
    let lacking = rule.columns.keys().filter(lacks).count();
    if (1..rule.columns.len()).contains(&lacking) {
        return rule.columns.keys().find(lacks);
    }
    let followed = rules.iter().flat_map(TableErasure::joined_tables);
    let followed = followed.map(|to| split(to)).any(|to| to == own);
    let nothing_left = rule.clear_columns.iter().all(|column| lacks(&column));
    // A rule that cannot match anything in this backup leads to no other rows.
    let finds = !rule.columns.is_empty() || rule.follow.keys().any(|c| table.columns.contains(c));
    // Without the discriminator column, rows of other kinds with the same IDs would match.
    if let Some(kind) = rule.only.keys().find(lacks)
        && finds
        && lacking == 0
    {
        return Some(kind);
    }
    let way = finds && lacking == 0 && followed && nothing_left;
    rule.clear_columns.first().filter(|_| way)
}

/// Rewrites `rules` to the names that tables and columns had in the backup. `renamed` maps current
/// names (`TABLE.COLUMN` for a column) to former names.
#[must_use]
pub fn as_it_was(
    rules: Vec<TableErasure>,
    renamed: &BTreeMap<String, String>,
) -> Vec<TableErasure> {
    let tables: BTreeMap<_, _> = renamed
        .iter()
        .map(|(now, then)| (split(now), then))
        .collect();
    let table = |now: String| tables.get(&split(&now)).map_or(now, |then| (*then).clone());
    let renew = |mut rule: TableErasure| {
        let of = rule.table.clone();
        let column = |now: String| {
            let then = renamed.get(&format!("{of}.{now}"));
            then.cloned().unwrap_or(now)
        };
        let by_column = |all: BTreeMap<String, String>| -> BTreeMap<String, String> {
            all.into_iter()
                .map(|(name, to)| (column(name), to))
                .collect()
        };
        rule.columns = by_column(rule.columns);
        rule.only = by_column(rule.only);
        rule.clear_with = by_column(rule.clear_with);
        rule.follow = by_column(rule.follow);
        for to in rule.follow.values_mut() {
            *to = table(std::mem::take(to));
        }
        let referenced_by = rule.referenced_by.into_iter().map(|(now, child)| {
            let then = renamed.get(&format!("{child}.{now}"));
            (then.cloned().unwrap_or(now), table(child))
        });
        rule.referenced_by = referenced_by.collect();
        for compared in &mut rule.compare {
            compared.column = column(std::mem::take(&mut compared.column));
        }
        rule.clear_columns = rule.clear_columns.into_iter().map(&column).collect();
        rule.table = table(rule.table);
        rule
    };
    rules.into_iter().map(renew).collect()
}

/// A table or column in the backup that may be a missing one under its former name.
pub struct Suspect {
    /// The missing table, or `TABLE.COLUMN`.
    pub missing: String,
    /// The possible former name.
    pub there: String,
    /// Like `former_name`, but `TABLE.COLUMN` for a column.
    pub place: String,
    /// A rule that finds the data subjects' rows in the candidate, or `None` if no single rule can.
    pub rule: Option<TableErasure>,
}

/// Returns the rename candidates for the tables and columns of `rules` that the backup lacks.
///
/// Tables that any rule uses (`ruled_tables`) are not candidates, nor are the tables and columns
/// that the user has declared `unrelated`.
#[must_use]
pub fn suspects(
    rules: &[TableErasure],
    named: &BTreeSet<(String, String)>,
    there: &Tables,
    unrelated: &[String],
) -> Vec<Suspect> {
    let ruled_out: BTreeSet<_> = unrelated.iter().map(|name| split(name)).collect();
    let mut all = Vec::new();
    for rule in rules {
        // Without the referencing column, no row of the backup was reached by this rule.
        let mut referencing = rule.referenced_by.values();
        if referencing.any(|t| !there.contains_key(&split(t)))
            || missing_references(rule, there).next().is_some()
        {
            continue;
        }
        match there.get(&split(&rule.table)) {
            None => all.extend(there.iter().filter_map(|(name, table)| {
                let by = || {
                    let by = rule.columns.keys().chain(rule.only.keys());
                    let by = by.chain(rule.follow.keys());
                    by.chain(
                        rule.clear_columns
                            .iter()
                            .filter(|_| !rule.referenced_by.is_empty()),
                    )
                };
                let has_rows = ["r", "p", "m"].contains(&table.kind.as_str()) && !table.partition;
                let alike = by().all(|column| table.columns.contains(column));
                let other = named.contains(name) || ruled_out.contains(name);
                let nobodys = NOBODYS.contains(&name.0.as_str());
                let found = show(name);
                (has_rows && alike && !other && !nobodys).then(|| Suspect {
                    missing: rule.table.clone(),
                    rule: (!rule.columns.is_empty()).then(|| TableErasure {
                        table: found.clone(),
                        columns: rule.columns.clone(),
                        only: rule.only.clone(),
                        compare: rule.compare.clone(),
                        ..TableErasure::default()
                    }),
                    place: found.clone(),
                    there: found,
                })
            })),
            Some(table) => all.extend(columns_like(rule, rules, table, unrelated)),
        }
    }
    all
}

/// Returns the rename candidates for a rule's only identifying column, if the backup lacks it.
fn columns_like(
    rule: &TableErasure,
    rules: &[TableErasure],
    table: &RestoredTable,
    unrelated: &[String],
) -> Vec<Suspect> {
    let mut by = rule.columns.iter();
    let (Some((missing, identifier)), None) = (by.next(), by.next()) else {
        return Vec::new();
    };
    if table.columns.contains(missing) {
        return Vec::new();
    }
    let same = |other: &&TableErasure| split(&other.table) == split(&rule.table);
    let used: BTreeSet<&String> = rules.iter().filter(same).flat_map(named_columns).collect();
    let open = |column: &&String| {
        !used.contains(column) && !unrelated.contains(&format!("{}.{column}", rule.table))
    };
    let suspect = |column: &String| {
        let mut compare = rule.compare.clone();
        for compared in &mut compare {
            compared.column.clone_from(column);
        }
        Suspect {
            missing: format!("{}.{missing}", rule.table),
            there: column.clone(),
            place: format!("{}.{column}", rule.table),
            rule: Some(TableErasure {
                table: rule.table.clone(),
                columns: [(column.clone(), identifier.clone())].into(),
                only: rule.only.clone(),
                compare,
                ..TableErasure::default()
            }),
        }
    };
    table.telling.iter().filter(open).map(suspect).collect()
}

/// Formats a table name as rules write it.
fn show((schema, table): &(String, String)) -> String {
    table_name::join(DEFAULT_SCHEMA, schema, table)
}

/// Reads all relations and their columns from the catalog.
pub async fn tables(client: &Client) -> Result<Tables, String> {
    let sql = "SELECT n.nspname::text, c.relname::text, c.relkind::text, \
         ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped), \
         c.relispartition, \
         ARRAY(SELECT a.attname::text FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
           WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND (t.typcategory = 'S' OR t.typname = 'uuid' OR EXISTS (\
             SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indnkeyatts = 1 AND i.indkey[0] = a.attnum))) \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'm', 'v', 'f')";
    let rows = client.query(sql, &[]).await;
    let rows = rows.map_err(|e| {
        format!(
            "failed to list the tables of the restored database: {}",
            without_words(&e)
        )
    })?;
    let tables = rows.iter().map(|row| {
        let name = (row.try_get(0)?, row.try_get(1)?);
        let columns: Vec<String> = row.try_get(3)?;
        let telling: Vec<String> = row.try_get(5)?;
        let table = RestoredTable {
            kind: row.try_get(2)?,
            partition: row.try_get(4)?,
            columns: columns.into_iter().collect(),
            telling: telling.into_iter().collect(),
        };
        Ok((name, table))
    });
    let tables: Result<_, tokio_postgres::Error> = tables.collect();
    tables.map_err(|_| "failed to decode the table list of the restored database".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(columns: &[&str]) -> RestoredTable {
        let columns: BTreeSet<String> = columns.iter().map(|c| (*c).to_owned()).collect();
        RestoredTable {
            kind: "r".to_owned(),
            partition: false,
            telling: columns.clone(),
            columns,
        }
    }

    #[test]
    fn what_only_a_missing_table_leads_to_is_left_out() {
        let rule = |table: &str, column: Option<&str>, follow: &[(&str, &str)]| TableErasure {
            table: table.into(),
            columns: column
                .map(|c| (c.to_owned(), "id".to_owned()))
                .into_iter()
                .collect(),
            follow: follow
                .iter()
                .map(|(c, t)| ((*c).to_owned(), (*t).to_owned()))
                .collect(),
            ..TableErasure::default()
        };
        let rules = vec![
            rule("customer", Some("id"), &[]),
            rule("shop.booking", Some("customer"), &[]),
            rule("ticket", None, &[("booking", "shop.booking")]),
            rule("note", Some("customer"), &[("booking", "shop.booking")]),
        ];
        let there = ["customer", "ticket", "public.note"]
            .map(|name| (split(name), table(&["id", "customer", "booking"])));
        let there = there.into();
        let left = without_missing(rules, &there);
        assert_eq!(
            left,
            [
                rule("customer", Some("id"), &[]),
                rule("note", Some("customer"), &[])
            ]
        );
        // A column that was added later. Without it, the rule would match other data subjects.
        let mut two = rule("customer", Some("id"), &[]);
        two.columns.insert("mail".into(), "mail".into());
        let mut clears = rule("note", Some("customer"), &[]);
        clears.clear_columns = vec!["text".into()];
        let mut follows = rule("ticket", None, &[("booking", "note")]);
        let all = [two.clone(), clears.clone(), follows.clone()];
        assert_eq!(needed(&two, &all, &there), Some(&"mail".to_owned()));
        // The same holds for rows of other kinds with the same IDs.
        let mut kinds = rule("note", Some("id"), &[]);
        kinds.only = [("kind".to_owned(), "User".to_owned())].into();
        assert_eq!(needed(&kinds, &[], &there), Some(&"kind".to_owned()));
        assert_eq!(without_missing(vec![kinds], &there), []);
        // The table had no column to clear yet, but it is the join path to the tickets.
        assert_eq!(needed(&clears, &all, &there), Some(&"text".to_owned()));
        assert_eq!(needed(&clears, &all[..2], &there), None);
        let mut itself = rule("note", None, &[("reply_to", "note")]);
        itself.clear_columns = vec!["reply_to".into()];
        assert_eq!(needed(&itself, &[itself.clone()], &there), None);
        assert_eq!(without_missing(all.into(), &there), []);
        follows.columns.insert("customer".into(), "id".into());
        let left = without_missing(vec![clears, follows], &there);
        assert_eq!(left, [rule("ticket", Some("customer"), &[])]);
    }

    #[test]
    fn rules_of_today_find_what_had_another_name() {
        let rules = r#"[
            {"table": "purchase", "where": {"customer_ref": "id"}, "compare": [{"column": "customer_ref", "like": "Code"}],
             "clearColumns": ["note"], "clearWith": {"note": "-"}},
            {"table": "shop.ticket", "follow": {"purchase_id": "purchase"}}
        ]"#;
        let then = r#"[
            {"table": "orders", "where": {"customer": "id"}, "compare": [{"column": "customer", "like": "Code"}],
             "clearColumns": ["text"], "clearWith": {"text": "-"}},
            {"table": "shop.pass", "follow": {"order_id": "orders"}}
        ]"#;
        let read = |text| serde_json::from_str::<Vec<TableErasure>>(text).unwrap();
        let renamed = [
            ("public.purchase", "orders"),
            ("purchase.customer_ref", "customer"),
            ("purchase.note", "text"),
            ("shop.ticket", "shop.pass"),
            ("shop.ticket.purchase_id", "order_id"),
        ];
        let renamed = renamed.map(|(now, then)| (now.to_owned(), then.to_owned()));
        assert_eq!(as_it_was(read(rules), &renamed.into()), read(then));
    }

    #[test]
    fn what_may_be_a_missing_table_under_another_name_is_looked_into() {
        let rules = r#"[
            {"table": "customer", "where": {"id": "id"}},
            {"table": "purchase", "where": {"customer_id": "id"}, "clearColumns": ["address"]},
            {"table": "ticket", "follow": {"purchase_id": "purchase"}}
        ]"#;
        let rules: Vec<TableErasure> = serde_json::from_str(rules).unwrap();
        let there: Tables = [
            ("customer", &["id", "mail"][..]),
            ("orders", &["customer_id", "address"]),
            ("newsletter", &["customer_id"]),
            ("pass", &["purchase_id"]),
            ("stock", &["id"]),
        ]
        .map(|(name, columns)| (split(name), table(columns)))
        .into();
        let found = |unrelated: &[&str]| -> Vec<(String, String, bool)> {
            let unrelated: Vec<String> = unrelated.iter().map(|t| (*t).to_owned()).collect();
            let named = rules.iter().map(|rule| split(&rule.table)).collect();
            let all = suspects(&rules, &named, &there, &unrelated).into_iter();
            all.map(|s| (s.missing, s.there, s.rule.is_some()))
                .collect()
        };
        let told = |missing: &str, there: &str, told| (missing.to_owned(), there.to_owned(), told);
        assert_eq!(
            found(&["newsletter"]),
            [
                told("purchase", "orders", true),
                told("ticket", "pass", false)
            ]
        );
        assert_eq!(found(&["newsletter", "public.orders", "pass"]), []);
    }

    #[test]
    fn what_may_be_a_missing_column_under_another_name_is_looked_into() {
        let rules = r#"[{"table": "customer", "where": {"email": "mail"}}]"#;
        let rules: Vec<TableErasure> = serde_json::from_str(rules).unwrap();
        let there: Tables = [(split("customer"), table(&["mail", "referrer"]))].into();
        let (named, unrelated) = ([split("customer")].into(), ["customer.referrer".to_owned()]);
        let found = suspects(&rules, &named, &there, &unrelated);
        let [found] = &found[..] else {
            panic!("{}", found.len());
        };
        assert_eq!((&*found.missing, &*found.there), ("customer.email", "mail"));
        let columns = &found.rule.as_ref().unwrap().columns;
        assert_eq!(columns, &[("mail".to_owned(), "mail".to_owned())].into());
    }
}
