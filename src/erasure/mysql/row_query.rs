//! Builds the MySQL queries that find data subjects' rows, and attributes each row to its data
//! subjects.
//!
//! An erasure rule selects rows of one table, either by identifier columns or through the rows of
//! another rule. `follow` selects the children of those rows, and `referencedBy` their parents. The
//! query then joins tables until it reaches one with an identifier column.
//!
//! Each row is returned with the values that it matched on. The connector compares these values
//! itself to find the row's data subjects, because MySQL's comparison is too lenient.
//!
//! `SearchCriteria` holds the values to search for. A `JoinTree` is one way to join a rule's table
//! to tables with identifier columns, and a `RowQuery` is the SQL for one such tree.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use mysql_async::Value;

use super::cleared_column::{ClearedColumn, SqlFragment};
use super::columns::{ColumnType, pad_in_list};
use super::quote_identifier;
use super::rules::{IdentifierColumn, ResolvedRule};
use crate::bisection::BatchItem;
use crate::joins::Join;

/// The values that one rule's identifier columns may hold for a batch of data subjects.
#[derive(Default)]
struct RuleCandidates {
    /// For each column, the candidate values of all data subjects.
    values: Vec<Vec<String>>,
    /// Each combination of column values, with the indexes of the data subjects that it belongs to.
    subjects_by_values: HashMap<Vec<String>, Vec<usize>>,
    /// The indexes of the data subjects whose identifiers the column types cannot hold.
    unrepresentable: BTreeSet<usize>,
}

/// Rows by their [`row_key_string`]: the values of the primary key, and the indexes of the data
/// subjects that they belong to.
pub type KeyedRows = BTreeMap<String, (Vec<Value>, BTreeSet<usize>)>;

/// Formats the values of a row's primary key as one string.
#[must_use]
pub fn row_key_string(key: &[Value]) -> String {
    let values: Vec<String> = key.iter().map(|value| value.as_sql(true)).collect();
    values.join(" ")
}

/// Returns a condition that selects `rows` by primary key. `prefix` is prepended to each column
/// name.
#[must_use]
pub fn primary_key_condition(
    key: &[(String, ColumnType)],
    rows: &[&[Value]],
    prefix: &str,
) -> SqlFragment {
    let rows = pad_in_list(rows);
    let quote = |name: &str| format!("{prefix}{}", quote_identifier(name));
    let values = rows.iter().flat_map(|row| row.iter().cloned()).collect();
    let sql = if let [(name, kind)] = key {
        let placeholders = vec![kind.placeholder(); rows.len()];
        format!("{} IN ({})", quote(name), placeholders.join(", "))
    } else {
        let equalities = key
            .iter()
            .map(|(name, kind)| format!("{} = {}", quote(name), kind.placeholder()));
        let equalities = format!("({})", equalities.collect::<Vec<_>>().join(" AND "));
        vec![equalities; rows.len()].join(" OR ")
    };
    (sql, values)
}

/// The values and keys by which the rules search for a batch of data subjects.
pub struct SearchCriteria {
    by_rule: Vec<RuleCandidates>,
    /// The rows of `referencedBy` rules, by the rule's index. They are collected before anything is
    /// erased: see [`super::shared_rows`].
    pub collected: HashMap<usize, KeyedRows>,
}

impl SearchCriteria {
    /// Builds the criteria for `batch`. Data subjects are identified by their index in it.
    #[must_use]
    pub fn new(rules: &[ResolvedRule], batch: &[BatchItem<'_>]) -> Self {
        let by_rule = rules.iter().map(|rule| {
            let mut candidates = RuleCandidates {
                values: vec![Vec::new(); rule.columns.len()],
                ..RuleCandidates::default()
            };
            for (subject_index, subject) in batch.iter().enumerate() {
                let value_sets = value_combinations(&rule.columns, subject);
                let has_identifier =
                    |column: &IdentifierColumn| subject.subject.identifiers.has(&column.identifier);
                if value_sets.is_empty() && rule.columns.iter().all(has_identifier) {
                    candidates.unrepresentable.insert(subject_index);
                }
                for value_set in value_sets {
                    for (values, value) in candidates.values.iter_mut().zip(&value_set) {
                        values.push(value.clone());
                    }
                    candidates
                        .subjects_by_values
                        .entry(value_set)
                        .or_default()
                        .push(subject_index);
                }
            }
            for values in &mut candidates.values {
                values.sort_unstable();
                values.dedup();
            }
            candidates
        });
        Self {
            by_rule: by_rule.collect(),
            collected: HashMap::new(),
        }
    }

    /// Returns whether a rule's column types cannot hold a data subject's identifiers.
    #[must_use]
    pub fn is_unrepresentable(&self, rule_index: usize, subject_index: usize) -> bool {
        let candidates = self.by_rule.get(rule_index);
        candidates.is_some_and(|candidates| candidates.unrepresentable.contains(&subject_index))
    }
}

/// Returns the Cartesian product of a data subject's candidate values for `columns`. Without
/// columns, that is one empty combination.
fn value_combinations(columns: &[IdentifierColumn], subject: &BatchItem<'_>) -> Vec<Vec<String>> {
    let mut product = vec![Vec::with_capacity(columns.len())];
    for column in columns {
        let identifiers = subject.subject.identifiers.values(&column.identifier);
        let values: BTreeSet<String> = identifiers
            .iter()
            .flat_map(|identifier| column.matcher.candidate_values(identifier))
            .collect();
        product = product
            .into_iter()
            .flat_map(|row| {
                values.iter().map(move |value| {
                    let mut row = row.clone();
                    row.push(value.clone());
                    row
                })
            })
            .collect();
    }
    product
}

/// A rule, with one choice of rules for each of its joins.
#[derive(Clone)]
struct JoinTree {
    rule: usize,
    /// One subtree for each of the rule's joins.
    branches: Vec<JoinTree>,
    /// Whether the rule's rows are looked up by the keys in [`SearchCriteria::collected`] instead
    /// of by its joins.
    collected: bool,
}

/// Returns the join trees for the rule at `rule_index`. If the primary keys of its rows were
/// already collected, returns a single tree that looks the rows up by key. The recursion through
/// `expand_joins` ends because joins between rules are acyclic.
fn join_trees(
    rules: &[ResolvedRule],
    criteria: &SearchCriteria,
    rule_index: usize,
) -> Vec<JoinTree> {
    if !criteria.collected.contains_key(&rule_index) {
        return expand_joins(rules, criteria, rule_index);
    }
    vec![JoinTree {
        rule: rule_index,
        branches: Vec::new(),
        collected: true,
    }]
}

/// Returns the join trees for the rule at index `rule`, ignoring any keys collected for that rule.
/// A join can lead to several rules, and each combination of choices yields one tree.
fn expand_joins(rules: &[ResolvedRule], criteria: &SearchCriteria, rule: usize) -> Vec<JoinTree> {
    let mut product = vec![Vec::new()];
    for join in rules.get(rule).into_iter().flat_map(|rule| &rule.joins) {
        let branches = join
            .rules
            .iter()
            .flat_map(|index| join_trees(rules, criteria, *index));
        let branches: Vec<JoinTree> = branches.collect();
        product = product
            .into_iter()
            .flat_map(|prefix: Vec<JoinTree>| {
                branches.iter().map(move |branch| {
                    let mut product = prefix.clone();
                    product.push(branch.clone());
                    product
                })
            })
            .collect();
    }
    let product = product.into_iter().map(|branches| JoinTree {
        rule,
        branches,
        collected: false,
    });
    product.collect()
}

/// A query for rows of the table with the alias `t0`.
pub struct RowQuery<'r> {
    rules: &'r [ResolvedRule],
    criteria: &'r SearchCriteria,
    tables: Vec<String>,
    conditions: Vec<String>,
    parameters: Vec<Value>,
    /// The expressions for the values that a row matched on.
    match_expressions: Vec<String>,
    /// The indexes of the rules that contribute to `match_expressions`, in order.
    source_rules: Vec<usize>,
    has_embedded_key: bool,
    /// The `source_rules` whose rows are looked up by previously collected primary keys.
    collected: BTreeSet<usize>,
}

/// Returns the queries that find a rule's rows, omitting those that cannot match any row.
#[must_use]
pub fn rule_queries<'r>(
    rules: &'r [ResolvedRule],
    criteria: &'r SearchCriteria,
    rule_index: usize,
) -> Vec<RowQuery<'r>> {
    build_queries(rules, criteria, join_trees(rules, criteria, rule_index))
}

/// Returns the queries that find a rule's rows. Unlike [`rule_queries`], they also find the rows
/// that other data subjects share.
#[must_use]
pub fn rule_queries_with_shared<'r>(
    rules: &'r [ResolvedRule],
    criteria: &'r SearchCriteria,
    rule_index: usize,
) -> Vec<RowQuery<'r>> {
    build_queries(rules, criteria, expand_joins(rules, criteria, rule_index))
}

fn build_queries<'r>(
    rules: &'r [ResolvedRule],
    criteria: &'r SearchCriteria,
    trees: Vec<JoinTree>,
) -> Vec<RowQuery<'r>> {
    let queries = trees.into_iter().filter_map(|tree| {
        let mut query = RowQuery {
            rules,
            criteria,
            tables: Vec::new(),
            conditions: Vec::new(),
            parameters: Vec::new(),
            match_expressions: Vec::new(),
            source_rules: Vec::new(),
            has_embedded_key: false,
            collected: BTreeSet::new(),
        };
        query.add_tree(&tree)?;
        Some(query)
    });
    queries.collect()
}

impl RowQuery<'_> {
    /// Adds a tree's table and its joined tables, and returns the table's alias. Returns `None` if
    /// no row can match.
    fn add_tree(&mut self, tree: &JoinTree) -> Option<String> {
        let (rules, criteria) = (self.rules, self.criteria);
        let rule = rules.get(tree.rule)?;
        let alias = format!("t{}", self.tables.len());
        self.tables
            .push(format!("{} AS {alias}", rule.quoted_table));
        if tree.collected {
            let rows = criteria
                .collected
                .get(&tree.rule)
                .filter(|rows| !rows.is_empty())?;
            let keys: Vec<&[Value]> = rows.values().map(|(key, _)| key.as_slice()).collect();
            let (condition, parameters) =
                primary_key_condition(&rule.primary_key, &keys, &format!("{alias}."));
            self.conditions.push(format!("({condition})"));
            self.parameters.extend(parameters);
            self.match_expressions.extend(rule.key_expressions(&alias));
            self.source_rules.push(tree.rule);
            self.collected.insert(tree.rule);
            return Some(alias);
        }
        self.has_embedded_key |= rule.embedded_key.is_some();
        for key in &rule.exclusions.null_keys {
            // A foreign key refers to nothing as soon as one of its columns is NULL.
            let nulls: Vec<String> = key
                .iter()
                .map(|c| format!("{alias}.{} IS NULL", quote_identifier(c)))
                .collect();
            self.conditions.push(format!("({})", nulls.join(" OR ")));
        }
        if !rule.columns.is_empty() {
            self.add_candidates(
                tree.rule,
                rule.columns.iter().map(|c| rule.operand(&alias, &c.name)),
                false,
            )?;
        }
        for only in &rule.only {
            let (condition, parameters) = only.condition(&alias);
            self.conditions.push(condition);
            self.parameters.extend(parameters);
        }
        for (join, branch) in rule.joins.iter().zip(&tree.branches) {
            if let Some(columns) = self.child_columns(join, branch) {
                self.add_candidates(
                    branch.rule,
                    columns.iter().map(|name| rule.operand(&alias, name)),
                    rule.embedded_key.is_some(),
                )?;
                continue;
            }
            let joined_alias = self.add_tree(branch)?;
            for (index, (column, referenced)) in join.column_pairs.iter().enumerate() {
                let mut key = format!("{joined_alias}.{}", quote_identifier(referenced));
                // Applications without foreign keys write an empty text in place of NULL.
                self.conditions.extend(
                    (rule.has_parent_key && index == 0).then(|| format!("LENGTH({key}) > 0")),
                );
                if rule.embedded_key.is_some() {
                    key = format!("CAST(CONVERT({key} USING utf8mb4) AS BINARY)");
                }
                self.conditions
                    .push(format!("{} = {key}", rule.operand(&alias, column)));
            }
        }
        Some(alias)
    }

    /// Compares `operands` with the values for a rule's identifier
    /// columns. Returns `None` if there are no values.
    fn add_candidates(
        &mut self,
        rule: usize,
        operands: impl Iterator<Item = String>,
        is_embedded: bool,
    ) -> Option<()> {
        let candidates = self.criteria.by_rule.get(rule)?;
        if candidates.subjects_by_values.is_empty() {
            return None;
        }
        let columns = self.rules.get(rule)?.columns.iter().zip(operands);
        for ((column, expression), values) in columns.zip(&candidates.values) {
            let mut matcher = column.matcher.clone();
            if is_embedded && matcher.kind.is_text() {
                matcher.kind = ColumnType::embedded_key();
            }
            let (condition, parameters) = matcher.condition(&expression, values);
            self.conditions.push(condition);
            self.parameters.extend(parameters);
            self.match_expressions
                .push(column.matcher.kind.select_expression(&expression));
        }
        self.source_rules.push(rule);
        Some(())
    }

    /// Returns the child's column for each identifier column of the parent's rule, if the join refers
    /// to exactly those. Child rows are then found even if their parent was erased before their rule
    /// was added.
    fn child_columns<'j>(&self, join: &'j Join, parent: &JoinTree) -> Option<Vec<&'j String>> {
        let rule = self.rules.get(parent.rule)?;
        let is_plain = !parent.collected
            && rule.only.is_empty()
            && rule.joins.is_empty()
            && rule.exclusions.null_keys.is_empty();
        if !is_plain || rule.columns.len() != join.column_pairs.len() {
            return None;
        }
        let child_column = |column: &IdentifierColumn| {
            let pair = join
                .column_pairs
                .iter()
                .find(|(_, referenced)| *referenced == column.name)?;
            column.matcher.is_indexable().then_some(&pair.0)
        };
        rule.columns.iter().map(child_column).collect()
    }

    /// Returns whether indexes lead to the rows, so that no full table scan is needed.
    #[must_use]
    pub fn is_indexed(&self) -> bool {
        let can_use_index = |index: &usize| {
            let columns = self.rules.get(*index).into_iter().flat_map(|r| &r.columns);
            let candidates = self.criteria.by_rule.get(*index).into_iter();
            let mut columns = columns.zip(candidates.flat_map(|c| &c.values));
            columns.any(|(column, values)| column.indexed && column.matcher.can_use_index(values))
        };
        let mut sources = self
            .source_rules
            .iter()
            .filter(|index| !self.collected.contains(index));
        !self.has_embedded_key && sources.all(can_use_index)
    }

    /// Returns the SQL that follows `SELECT`, which selects `extra_columns` and then the values
    /// that the row matched on.
    ///
    /// If `cleared` is not empty, selects only rows in which one of these columns has not been
    /// cleared yet.
    #[must_use]
    pub fn to_sql(&self, extra_columns: &[String], cleared: &[ClearedColumn]) -> SqlFragment {
        let columns: Vec<&str> = extra_columns
            .iter()
            .chain(&self.match_expressions)
            .map(String::as_str)
            .collect();
        let (tables, conditions) = (self.tables.join(", "), self.conditions.join(" AND "));
        let mut sql = format!("{} FROM {tables} WHERE {conditions}", columns.join(", "));
        let mut parameters = self.parameters.clone();
        if !cleared.is_empty() {
            let (cleared, extra_columns): (Vec<String>, Vec<Vec<Value>>) = cleared
                .iter()
                .map(|clear| clear.uncleared_condition("t0"))
                .unzip();
            sql.push_str(&format!(" AND ({})", cleared.join(" OR ")));
            parameters.extend(extra_columns.into_iter().flatten());
        }
        (sql, parameters)
    }

    /// Returns the indexes of the data subjects that own a row with these match values.
    #[must_use]
    pub fn owners(&self, match_values: &[Value]) -> Vec<usize> {
        let mut values = match_values.iter();
        let mut owners: Option<Vec<usize>> = None;
        for index in &self.source_rules {
            let rule_owners = self.owners_for_rule(*index, &mut values);
            owners = Some(match owners {
                None => rule_owners,
                Some(prefix) => prefix
                    .into_iter()
                    .filter(|p| rule_owners.contains(p))
                    .collect(),
            });
        }
        owners.unwrap_or_default()
    }

    /// Consumes the match values of the rule at `index`, and returns the data subjects that they
    /// belong to.
    fn owners_for_rule(
        &self,
        index: usize,
        values: &mut std::slice::Iter<'_, Value>,
    ) -> Vec<usize> {
        let Some(rule) = self.rules.get(index) else {
            return Vec::new();
        };
        if self.collected.contains(&index) {
            let key: Vec<Value> = values.take(rule.primary_key.len()).cloned().collect();
            let row = self
                .criteria
                .collected
                .get(&index)
                .and_then(|rows| rows.get(&row_key_string(&key)));
            return row
                .into_iter()
                .flat_map(|(_, owners)| owners)
                .copied()
                .collect();
        }
        let normalized: Vec<Option<String>> = rule
            .columns
            .iter()
            .zip(values)
            .map(|(c, v)| c.matcher.normalize_value(v))
            .collect();
        let normalized: Option<Vec<String>> = normalized.into_iter().collect();
        let owners = normalized.and_then(|normalized| {
            self.criteria
                .by_rule
                .get(index)?
                .subjects_by_values
                .get(&normalized)
        });
        owners.cloned().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::columns::ColumnMatcher;
    use super::*;
    use crate::connector::Subject;
    use domicile_requests::model::Identifiers;

    fn rule(table: &str, columns: &[&str], follows: &[(&[usize], &str)]) -> ResolvedRule {
        let text = ColumnType::Text {
            charset: "utf8mb4".into(),
            collation: "utf8mb4_general_ci".into(),
        };
        let columns = columns.iter().map(|name| IdentifierColumn {
            name: (*name).to_owned(),
            identifier: (*name).to_owned(),
            matcher: ColumnMatcher::new(text.clone(), None).unwrap(),
            indexed: true,
        });
        let follows = follows.iter().map(|(rules, column)| Join {
            rules: rules.to_vec(),
            column_pairs: vec![((*column).to_owned(), "id".to_owned())],
        });
        ResolvedRule {
            name: table.into(),
            quoted_table: table.into(),
            columns: columns.collect(),
            joins: follows.collect(),
            ..ResolvedRule::default()
        }
    }

    fn bytes(text: &str) -> Value {
        Value::Bytes(text.as_bytes().to_vec())
    }

    #[test]
    fn attributes_rows_by_exact_match_values() {
        let rules = [
            rule("customer", &["mail"], &[]),
            rule("ticket", &["site"], &[(&[0], "of")]),
        ];
        let identifiers_of =
            |mail: &str, site: &str| Identifiers::from_iter([("mail", mail), ("site", site)]);
        let identifiers = [
            identifiers_of("Ada", "a"),
            identifiers_of("ada", "a"),
            identifiers_of("Bob", "b"),
        ];
        let batch = identifiers
            .iter()
            .enumerate()
            .map(|(place, identifiers)| BatchItem {
                index: place,
                subject: Subject { identifiers },
            });
        let batch: Vec<BatchItem<'_>> = batch.collect();
        let criteria = SearchCriteria::new(&rules, &batch);
        let query = rule_queries(&rules, &criteria, 1).remove(0);
        let (sql, parameters) = query.to_sql(&["t0.`id`".into()], &[]);
        assert!(
            sql.contains("FROM ticket AS t0, customer AS t1 WHERE"),
            "{sql}"
        );
        assert!(sql.ends_with("t0.`of` = t1.`id`"), "{sql}");
        assert_eq!(parameters.len(), 16);
        // The rule's own column comes before the joined one.
        assert_eq!(query.owners(&[bytes("a"), bytes("Ada")]), [0]);
        assert_eq!(query.owners(&[bytes("a"), bytes("ada")]), [1]);
        for unmatched in [["a", "ADA"], ["b", "Ada"], ["A", "Ada"]] {
            assert!(query.owners(&unmatched.map(bytes)).is_empty());
        }
    }

    #[test]
    fn builds_one_query_per_join_alternative() {
        let rules = [
            rule("customer", &["mail"], &[]),
            rule("customer", &["site"], &[]),
            rule("ticket", &[], &[(&[0, 1], "of"), (&[0], "by")]),
        ];
        let identifiers = Identifiers::from_iter([("mail", "a"), ("site", "b")]);
        let subject = Subject {
            identifiers: &identifiers,
        };
        let criteria = SearchCriteria::new(&rules, &[BatchItem { index: 0, subject }]);
        assert_eq!(rule_queries(&rules, &criteria, 2).len(), 2);
    }
}
