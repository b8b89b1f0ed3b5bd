//! Adapts erasure rules to the schema of a restored backup, so that the erasures made since the
//! backup can be re-applied. A rule (`TableErasure`) selects a data subject's rows in one table,
//! which are deleted or have columns cleared.
//!
//! The rules date from the erasure, and the backup is older, so tables and columns may be missing
//! or have different names. If a table or column may exist under a former name, it is never assumed
//! to be missing.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow};
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use crate::postgres::session::redact_error;
use domicile_api::rights_targets::TableErasure;
use domicile_api::schema_pattern::is_system_schema;
use domicile_api::table_name::{self, split_or};

/// The schema of unqualified table names.
const DEFAULT_SCHEMA: &str = "public";

/// The relations in the restored database, by schema and name.
pub type RestoredTables = BTreeMap<(String, String), RestoredTable>;

/// A table, view, materialized view or foreign table.
pub struct RestoredTable {
    /// `pg_class.relkind`.
    pub kind: String,
    pub is_partition: bool,
    pub columns: BTreeSet<String>,
    /// Columns that may identify a data subject: strings, UUIDs, and columns with a unique index.
    pub identifying_columns: BTreeSet<String>,
    /// The columns with a unique index of their own.
    pub unique_columns: BTreeSet<String>,
    /// The columns whose type can hold JSON.
    pub json_columns: BTreeSet<String>,
}

/// Returns the columns of its own table that a rule uses.
pub fn rule_columns(rule: &TableErasure) -> impl Iterator<Item = &String> {
    let conditions = rule.columns.keys().chain(rule.only.keys());
    conditions
        .chain(rule.follow.keys())
        .chain(&rule.clear_columns)
        .chain(&rule.key_scope)
}

/// Returns the columns in a rule's `referencedBy` and `parentKey` that the backup lacks, as `TABLE.COLUMN`.
pub fn missing_references<'a>(
    rule: &'a TableErasure,
    tables: &'a RestoredTables,
) -> impl Iterator<Item = String> {
    let parent_key = rule.parent_column().map(|(table, column)| (column, table));
    let missing = rule
        .referenced_by
        .iter()
        .chain(parent_key)
        .filter(|(column, table)| {
            tables
                .get(&split_name(table))
                .is_some_and(|t| !t.columns.contains(*column))
        });
    missing.map(|(column, table)| format!("{table}.{column}"))
}

/// Splits a table name into schema and name.
#[must_use]
pub fn split_name(name: &str) -> (String, String) {
    split_or(DEFAULT_SCHEMA, name)
}

/// Returns the quoted, schema-qualified name for use in SQL.
#[must_use]
pub fn quote_name(schema: &str, table: &str) -> String {
    format!("{}.{}", escape_identifier(schema), escape_identifier(table))
}

/// Removes the tables and columns that the backup lacks from `rules`, and then the rules that
/// depend on removed ones.
#[must_use]
pub fn prune_rules(mut rules: Vec<TableErasure>, tables: &RestoredTables) -> Vec<TableErasure> {
    rules.retain_mut(|rule| {
        let Some(table) = tables.get(&split_name(&rule.table)) else {
            return false;
        };
        let has = |column: &String| table.columns.contains(column);
        let clears_columns = !rule.clear_columns.is_empty();
        rule.clear_columns.retain(has);
        rule.clear_with.retain(|column, _| has(column));
        let lacks_parent_key =
            rule.referenced_by.is_empty() && missing_references(rule, tables).next().is_some();
        rule.follow
            .retain(|column, _| has(column) && !lacks_parent_key);
        // Without a column of its scope, the replay runs a rule only if the values of `parentKey` are still unique.
        rule.key_scope.retain(has);
        // With one condition fewer, the rule would match other data subjects. Without any column to
        // clear, it would delete rows that must be kept.
        let mut conditions = rule.columns.keys().chain(rule.only.keys());
        conditions.all(has)
            && (rule.referenced_by.is_empty() || missing_references(rule, tables).next().is_none())
            && !(clears_columns && rule.clear_columns.is_empty())
    });
    loop {
        let listed: BTreeSet<_> = rules.iter().map(|rule| split_name(&rule.table)).collect();
        for rule in &mut rules {
            rule.follow
                .retain(|_, parent| listed.contains(&split_name(parent)));
        }
        for rule in rules
            .iter_mut()
            .filter(|rule| rule.joined_tables().next().is_none())
        {
            rule.parent_key = None;
            rule.key_scope.clear();
        }
        let previous_count = rules.len();
        rules.retain(|rule| {
            let mut referencing = rule.referenced_by.values();
            rule.selects_rows() && referencing.all(|table| listed.contains(&split_name(table)))
        });
        if rules.len() == previous_count {
            return rules;
        }
    }
}

/// Returns a column that `rule` needs and the backup lacks, if there is one.
///
/// The column is needed to find a data subject's rows, in this table or in the tables that other
/// rules join to it. Such rows may exist, so no declaration in the restore request can override
/// this.
#[must_use]
pub fn missing_required_column<'r>(
    rule: &'r TableErasure,
    rules: &[TableErasure],
    tables: &RestoredTables,
) -> Option<&'r String> {
    let table_name = split_name(&rule.table);
    let table = tables.get(&table_name)?;
    let is_missing = |column: &&String| !table.columns.contains(*column);
    let missing_count = rule.columns.keys().filter(is_missing).count();
    if (1..rule.columns.len()).contains(&missing_count) {
        return rule.columns.keys().find(is_missing);
    }
    let is_followed = rules.iter().flat_map(TableErasure::joined_tables);
    let is_followed = is_followed
        .map(|parent| split_name(parent))
        .any(|parent| parent == table_name);
    let nothing_to_clear = rule.clear_columns.iter().all(|column| is_missing(&column));
    // A rule that cannot match anything in this backup leads to no other rows.
    let can_match =
        !rule.columns.is_empty() || rule.follow.keys().any(|c| table.columns.contains(c));
    // Without the discriminator column, rows of other kinds with the same IDs would match.
    if let Some(discriminator) = rule.only.keys().find(is_missing)
        && can_match
        && missing_count == 0
    {
        return Some(discriminator);
    }
    let is_join_path = can_match && missing_count == 0 && is_followed && nothing_to_clear;
    rule.clear_columns.first().filter(|_| is_join_path)
}

/// Rewrites `rules` to the names that tables and columns had in the backup. `renamed` maps current
/// names (`TABLE.COLUMN` for a column) to former names.
#[must_use]
pub fn apply_renames(
    rules: Vec<TableErasure>,
    renamed: &BTreeMap<String, String>,
) -> Vec<TableErasure> {
    let renamed_tables: BTreeMap<_, _> = renamed
        .iter()
        .map(|(current, former)| (split_name(current), former))
        .collect();
    let former_table = |current: String| {
        renamed_tables
            .get(&split_name(&current))
            .map_or(current, |former| (*former).clone())
    };
    let rewrite_rule = |mut rule: TableErasure| {
        let current_table = rule.table.clone();
        let former_column = |current: String| {
            let former = renamed.get(&format!("{current_table}.{current}"));
            former.cloned().unwrap_or(current)
        };
        let rename_keys = |map: BTreeMap<String, String>| -> BTreeMap<String, String> {
            map.into_iter()
                .map(|(name, value)| (former_column(name), value))
                .collect()
        };
        rule.parent_key = rule.parent_column().map(|(table, key)| {
            renamed
                .get(&format!("{table}.{key}"))
                .unwrap_or(key)
                .clone()
        });
        rule.key_scope = rule.key_scope.into_iter().map(&former_column).collect();
        rule.columns = rename_keys(rule.columns);
        rule.only = rename_keys(rule.only);
        rule.clear_with = rename_keys(rule.clear_with);
        rule.follow = rename_keys(rule.follow);
        for value in rule.follow.values_mut() {
            *value = former_table(std::mem::take(value));
        }
        let referenced_by = rule.referenced_by.into_iter().map(|(current, child)| {
            let former = renamed.get(&format!("{child}.{current}"));
            (former.cloned().unwrap_or(current), former_table(child))
        });
        rule.referenced_by = referenced_by.collect();
        for compared in &mut rule.compare {
            compared.column = former_column(std::mem::take(&mut compared.column));
        }
        rule.clear_columns = rule.clear_columns.into_iter().map(&former_column).collect();
        rule.table = former_table(rule.table);
        rule
    };
    rules.into_iter().map(rewrite_rule).collect()
}

/// A table or column in the backup that may be a missing one under its former name.
pub struct RenameCandidate {
    /// The missing table, or `TABLE.COLUMN`.
    pub missing: String,
    /// The possible former name.
    pub former_name: String,
    /// Like `former_name`, but `TABLE.COLUMN` for a column.
    pub qualified_name: String,
    /// A rule that finds the data subjects' rows in the candidate, or `None` if no single rule can.
    pub rule: Option<TableErasure>,
}

/// Returns the rename candidates for the tables and columns of `rules` that the backup lacks.
///
/// The candidates exclude the tables that any rule uses (`rule_tables`), and the tables and columns
/// that the user has declared `unrelated`.
#[must_use]
pub fn find_rename_candidates(
    rules: &[TableErasure],
    rule_tables: &BTreeSet<(String, String)>,
    tables: &RestoredTables,
    unrelated: &[String],
) -> Vec<RenameCandidate> {
    let unrelated_tables: BTreeSet<_> = unrelated.iter().map(|name| split_name(name)).collect();
    let mut candidates = Vec::new();
    for rule in rules {
        // Without the referencing column, no row of the backup was reached by this rule.
        let mut referencing = rule.referenced_by.values();
        if referencing.any(|t| !tables.contains_key(&split_name(t)))
            || (rule.columns.is_empty() || !rule.referenced_by.is_empty())
                && missing_references(rule, tables).next().is_some()
        {
            continue;
        }
        match tables.get(&split_name(&rule.table)) {
            None => candidates.extend(tables.iter().filter_map(|(name, table)| {
                let required_columns = || {
                    let required_columns = rule.columns.keys().chain(rule.only.keys());
                    let required_columns = required_columns.chain(rule.follow.keys());
                    required_columns.chain(
                        rule.clear_columns
                            .iter()
                            .filter(|_| !rule.referenced_by.is_empty()),
                    )
                };
                let has_rows =
                    ["r", "p", "m"].contains(&table.kind.as_str()) && !table.is_partition;
                let has_columns = required_columns().all(|column| table.columns.contains(column));
                let excluded = rule_tables.contains(name) || unrelated_tables.contains(name);
                let is_system = is_system_schema(&name.0);
                let candidate_name = table_name::join(DEFAULT_SCHEMA, &name.0, &name.1);
                (has_rows && has_columns && !excluded && !is_system).then(|| RenameCandidate {
                    missing: rule.table.clone(),
                    rule: (!rule.columns.is_empty()).then(|| TableErasure {
                        table: candidate_name.clone(),
                        columns: rule.columns.clone(),
                        json_path: rule.json_path.clone(),
                        only: rule.only.clone(),
                        compare: rule.compare.clone(),
                        ..TableErasure::default()
                    }),
                    qualified_name: candidate_name.clone(),
                    former_name: candidate_name,
                })
            })),
            Some(table) => {
                candidates.extend(column_rename_candidates(rule, rules, table, unrelated));
            }
        }
    }
    candidates
}

/// Returns the rename candidates for a rule's only identifying column, if the backup lacks it.
fn column_rename_candidates(
    rule: &TableErasure,
    rules: &[TableErasure],
    table: &RestoredTable,
    unrelated: &[String],
) -> Vec<RenameCandidate> {
    let mut conditions = rule.columns.iter();
    let (Some((missing, identifier)), None) = (conditions.next(), conditions.next()) else {
        return Vec::new();
    };
    if table.columns.contains(missing) {
        return Vec::new();
    }
    let same_table = |other: &&TableErasure| split_name(&other.table) == split_name(&rule.table);
    let used: BTreeSet<&String> = rules
        .iter()
        .filter(same_table)
        .flat_map(rule_columns)
        .collect();
    let is_candidate = |column: &&String| {
        !used.contains(column) && !unrelated.contains(&format!("{}.{column}", rule.table))
    };
    let to_candidate = |column: &String| {
        let mut compare = rule.compare.clone();
        for compared in &mut compare {
            compared.column.clone_from(column);
        }
        RenameCandidate {
            missing: format!("{}.{missing}", rule.table),
            former_name: column.clone(),
            qualified_name: format!("{}.{column}", rule.table),
            rule: Some(TableErasure {
                table: rule.table.clone(),
                columns: [(column.clone(), identifier.clone())].into(),
                json_path: rule.json_path.clone(),
                only: rule.only.clone(),
                compare,
                ..TableErasure::default()
            }),
        }
    };
    let columns = if rule.json_path.is_some() {
        &table.json_columns
    } else {
        &table.identifying_columns
    };
    columns
        .iter()
        .filter(is_candidate)
        .map(to_candidate)
        .collect()
}

/// Reads all relations and their columns from the catalog.
pub async fn read_tables(client: &Client) -> anyhow::Result<RestoredTables> {
    let sql = "SELECT n.nspname::text, c.relname::text, c.relkind::text, \
         ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped), \
         c.relispartition, \
         ARRAY(SELECT a.attname::text FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid \
           WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND (t.typcategory = 'S' OR t.typname = 'uuid' OR EXISTS (\
             SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indnkeyatts = 1 AND i.indkey[0] = a.attnum))), \
         ARRAY(SELECT a.attname::text FROM pg_index i JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[0] \
           WHERE i.indrelid = c.oid AND i.indisunique AND i.indnkeyatts = 1), \
         ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.atttypid = ANY ('{json,jsonb,text,varchar}'::regtype[])) \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind IN ('r', 'p', 'm', 'v', 'f')";
    let rows = client
        .query(sql, &[])
        .await
        .map_err(|e| redact_error(&e))
        .context("failed to list the tables of the restored database")?;
    let tables = rows.iter().map(|row| {
        let name = (row.try_get(0)?, row.try_get(1)?);
        let columns: Vec<String> = row.try_get(3)?;
        let identifying_columns: Vec<String> = row.try_get(5)?;
        let table = RestoredTable {
            kind: row.try_get(2)?,
            is_partition: row.try_get(4)?,
            columns: columns.into_iter().collect(),
            identifying_columns: identifying_columns.into_iter().collect(),
            json_columns: row.try_get::<_, Vec<String>>(7)?.into_iter().collect(),
            unique_columns: row.try_get::<_, Vec<String>>(6)?.into_iter().collect(),
        };
        Ok((name, table))
    });
    let tables: Result<_, tokio_postgres::Error> = tables.collect();
    tables.map_err(|_| anyhow!("failed to decode the table list of the restored database"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(columns: &[&str]) -> RestoredTable {
        let columns: BTreeSet<String> = columns.iter().map(|c| (*c).to_owned()).collect();
        RestoredTable {
            kind: "r".to_owned(),
            is_partition: false,
            identifying_columns: columns.clone(),
            unique_columns: BTreeSet::new(),
            json_columns: columns.clone(),
            columns,
        }
    }

    #[test]
    fn missing_parent_key_or_json_column_hides_no_rows() {
        let rules: Vec<TableErasure> = serde_json::from_value(serde_json::json!([
            {"table": "users", "where": {"id": "id"}},
            {"table": "post", "where": {"email": "email"}, "follow": {"author": "users"}, "parentKey": "uuid"},
            {"table": "event", "where": {"payload": "email"}, "jsonPath": "to"},
        ])).unwrap();
        for (users, post) in [
            (&["id", "uuid"][..], &["email"][..]),
            (&["id"], &["email", "author"]),
        ] {
            let tables = [("users", users), ("post", post), ("event", &["data"])]
                .map(|(name, columns)| (split_name(name), table(columns)))
                .into();
            assert_eq!(
                serde_json::json!(prune_rules(rules.clone(), &tables)[1]),
                serde_json::json!({"table": "post", "where": {"email": "email"}})
            );
            let candidates = find_rename_candidates(&rules, &BTreeSet::new(), &tables, &[]);
            assert_eq!(
                candidates[0].rule.as_ref().unwrap().json_path,
                rules[2].json_path
            );
        }
    }

    #[test]
    fn scope_stays_as_long_as_the_child_has_it() {
        let rules: Vec<TableErasure> = serde_json::from_value(serde_json::json!([
            {"table": "users", "where": {"name": "name"}},
            {"table": "login", "follow": {"who": "users"}, "parentKey": "name", "keyScope": ["realm", "site"]},
        ])).unwrap();
        let tables = [("users", ["name", "site"]), ("login", ["who", "realm"])]
            .map(|(name, columns)| (split_name(name), table(&columns)))
            .into();
        assert_eq!(prune_rules(rules, &tables)[1].key_scope, ["realm"]);
    }

    #[test]
    fn prunes_rules_that_depend_on_missing_tables() {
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
        let tables = ["customer", "ticket", "public.note"]
            .map(|name| (split_name(name), table(&["id", "customer", "booking"])));
        let tables = tables.into();
        let pruned = prune_rules(rules, &tables);
        assert_eq!(
            pruned,
            [
                rule("customer", Some("id"), &[]),
                rule("note", Some("customer"), &[])
            ]
        );
        // A column that was added later. Without it, the rule would match other data subjects.
        let mut two_conditions = rule("customer", Some("id"), &[]);
        two_conditions.columns.insert("mail".into(), "mail".into());
        let mut clears = rule("note", Some("customer"), &[]);
        clears.clear_columns = vec!["text".into()];
        let mut follows = rule("ticket", None, &[("booking", "note")]);
        let all_rules = [two_conditions.clone(), clears.clone(), follows.clone()];
        assert_eq!(
            missing_required_column(&two_conditions, &all_rules, &tables),
            Some(&"mail".to_owned())
        );
        // The same holds for rows of other kinds with the same IDs.
        let mut polymorphic = rule("note", Some("id"), &[]);
        polymorphic.only = [("kind".to_owned(), "User".to_owned())].into();
        assert_eq!(
            missing_required_column(&polymorphic, &[], &tables),
            Some(&"kind".to_owned())
        );
        assert_eq!(prune_rules(vec![polymorphic], &tables), []);
        // The table had no column to clear yet, but it is the join path to the tickets.
        assert_eq!(
            missing_required_column(&clears, &all_rules, &tables),
            Some(&"text".to_owned())
        );
        assert_eq!(
            missing_required_column(&clears, &all_rules[..2], &tables),
            None
        );
        let mut self_referencing = rule("note", None, &[("reply_to", "note")]);
        self_referencing.clear_columns = vec!["reply_to".into()];
        assert_eq!(
            missing_required_column(&self_referencing, &[self_referencing.clone()], &tables),
            None
        );
        assert_eq!(prune_rules(all_rules.into(), &tables), []);
        follows.columns.insert("customer".into(), "id".into());
        let pruned = prune_rules(vec![clears, follows], &tables);
        assert_eq!(pruned, [rule("ticket", Some("customer"), &[])]);
    }

    #[test]
    fn rewrites_rules_to_former_names() {
        let rules = r#"[
            {"table": "purchase", "where": {"customer_ref": "id"}, "compare": [{"column": "customer_ref", "like": "Code"}],
             "clearColumns": ["note"], "clearWith": {"note": "-"}},
            {"table": "shop.ticket", "follow": {"purchase_id": "purchase"}}
        ]"#;
        let former = r#"[
            {"table": "orders", "where": {"customer": "id"}, "compare": [{"column": "customer", "like": "Code"}],
             "clearColumns": ["text"], "clearWith": {"text": "-"}},
            {"table": "shop.pass", "follow": {"order_id": "orders"}}
        ]"#;
        let parse = |text| serde_json::from_str::<Vec<TableErasure>>(text).unwrap();
        let renamed = [
            ("public.purchase", "orders"),
            ("purchase.customer_ref", "customer"),
            ("purchase.note", "text"),
            ("shop.ticket", "shop.pass"),
            ("shop.ticket.purchase_id", "order_id"),
        ];
        let renamed = renamed.map(|(current, former)| (current.to_owned(), former.to_owned()));
        assert_eq!(apply_renames(parse(rules), &renamed.into()), parse(former));
    }

    #[test]
    fn finds_rename_candidates_for_missing_table() {
        let rules = r#"[
            {"table": "customer", "where": {"id": "id"}},
            {"table": "purchase", "where": {"customer_id": "id"}, "clearColumns": ["address"]},
            {"table": "ticket", "follow": {"purchase_id": "purchase"}}
        ]"#;
        let rules: Vec<TableErasure> = serde_json::from_str(rules).unwrap();
        let in_backup: RestoredTables = [
            ("customer", &["id", "mail"][..]),
            ("orders", &["customer_id", "address"]),
            ("newsletter", &["customer_id"]),
            ("pass", &["purchase_id"]),
            ("stock", &["id"]),
        ]
        .map(|(name, columns)| (split_name(name), table(columns)))
        .into();
        let found = |unrelated: &[&str]| -> Vec<(String, String, bool)> {
            let unrelated: Vec<String> = unrelated.iter().map(|t| (*t).to_owned()).collect();
            let rule_tables = rules.iter().map(|rule| split_name(&rule.table)).collect();
            let candidates =
                find_rename_candidates(&rules, &rule_tables, &in_backup, &unrelated).into_iter();
            candidates
                .map(|s| (s.missing, s.former_name, s.rule.is_some()))
                .collect()
        };
        let candidate = |missing: &str, in_backup: &str, candidate| {
            (missing.to_owned(), in_backup.to_owned(), candidate)
        };
        assert_eq!(
            found(&["newsletter"]),
            [
                candidate("purchase", "orders", true),
                candidate("ticket", "pass", false)
            ]
        );
        assert_eq!(found(&["newsletter", "public.orders", "pass"]), []);
    }

    #[test]
    fn finds_rename_candidates_for_missing_column() {
        let rules = r#"[{"table": "customer", "where": {"email": "mail"}}]"#;
        let rules: Vec<TableErasure> = serde_json::from_str(rules).unwrap();
        let tables: RestoredTables =
            [(split_name("customer"), table(&["mail", "referrer"]))].into();
        let (rule_tables, unrelated) = (
            [split_name("customer")].into(),
            ["customer.referrer".to_owned()],
        );
        let found = find_rename_candidates(&rules, &rule_tables, &tables, &unrelated);
        let [found] = &found[..] else {
            panic!("{}", found.len());
        };
        assert_eq!(
            (&*found.missing, &*found.former_name),
            ("customer.email", "mail")
        );
        let columns = &found.rule.as_ref().unwrap().columns;
        assert_eq!(columns, &[("mail".to_owned(), "mail".to_owned())].into());
    }
}
