//! Decides which parent rows a MySQL erasure may erase. An erasure rule with `referencedBy` selects
//! the rows that a data subject's rows point to, such as a customer's address. Such a row is kept
//! if another data subject's row points to it too.
//!
//! MySQL checks foreign keys row by row, so the referencing rows are erased first, and no join
//! leads to their parents afterwards. The parents' primary keys are therefore collected before
//! anything changes.

use std::collections::BTreeSet;

use mysql_async::{Row, Value};

use super::connection::MySqlConnection;
use super::row_query::{
    KeyedRows, SearchCriteria, primary_key_condition, row_key_string, rule_queries,
};
use super::rules::ResolvedRule;
use super::{MySqlConnector, quote_identifier, quote_table_name};
use crate::bisection::ConnectorError;
use crate::joins::{Referrer, RuleJoins, dependency_order};

/// Whether the rows found are locked until the transaction ends.
///
/// Locking matters if the last two data subjects who share a row are erased concurrently. The
/// erasures then run one after the other, and the second one erases the row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locking {
    ForUpdate,
    None,
}

impl MySqlConnector {
    /// Records in `criteria` the rows that each `referencedBy` rule erases. Returns the pairs of
    /// rule index and data subject index for which a shared row is kept.
    pub(super) async fn collect_unshared_rows(
        &self,
        connection: &mut MySqlConnection,
        rules: &[ResolvedRule],
        criteria: &mut SearchCriteria,
        locking: Locking,
    ) -> Result<BTreeSet<(usize, usize)>, ConnectorError> {
        let mut kept = BTreeSet::new();
        if rules
            .iter()
            .all(|rule| rule.exclusions.referrers.is_empty())
        {
            return Ok(kept);
        }
        let joins = rules.iter().map(|rule| RuleJoins {
            joins: rule.joins.clone(),
            exclusions: rule.exclusions.clone(),
            clears_reference: rule.clears_reference,
        });
        for index in dependency_order(&joins.collect::<Vec<_>>()) {
            let Some(rule) = rules
                .get(index)
                .filter(|r| !r.exclusions.referrers.is_empty())
            else {
                continue;
            };
            let mut rows = self
                .find_keyed_rows(connection, rules, criteria, &[index], locking)
                .await?;
            for referrer in &rule.exclusions.referrers {
                if rows.is_empty() {
                    break;
                }
                let own_rows = self
                    .find_keyed_rows(
                        connection,
                        rules,
                        criteria,
                        &referrer.own_rules,
                        Locking::None,
                    )
                    .await?;
                let own_rule = referrer.own_rules.first().and_then(|at| rules.get(*at));
                let (sql, parameters) =
                    shared_rows_query(rule, &rows, referrer, own_rule.map(|r| (r, &own_rows)));
                let on_row = |row: Row| {
                    let shared = rows.remove(&row_key_string(&row.unwrap()));
                    kept.extend(
                        shared
                            .into_iter()
                            .flat_map(|(_, owners)| owners)
                            .map(|subject_index| (index, subject_index)),
                    );
                    true
                };
                let action = format!("check whether rows of {} are shared", rule.name);
                connection
                    .for_each_row(&sql, parameters, self.query_timeout(), &action, on_row)
                    .await?;
            }
            criteria.collected.insert(index, rows);
        }
        Ok(kept)
    }

    /// Returns the rows that any of the given rules of one table finds.
    pub(super) async fn find_keyed_rows(
        &self,
        connection: &mut MySqlConnection,
        rules: &[ResolvedRule],
        criteria: &SearchCriteria,
        indexes: &[usize],
        locking: Locking,
    ) -> Result<KeyedRows, ConnectorError> {
        let mut rows = KeyedRows::new();
        let lock = if locking == Locking::ForUpdate {
            " FOR UPDATE"
        } else {
            ""
        };
        for (index, rule) in indexes.iter().filter_map(|at| Some((*at, rules.get(*at)?))) {
            let (key, action) = (rule.key_expressions("t0"), format!("read {}", rule.name));
            for query in rule_queries(rules, criteria, index) {
                let (sql, parameters) = query.to_sql(&key, &[]);
                let on_row = |row: Row| {
                    let mut row = row.unwrap();
                    let owners = query.owners(&row.split_off(key.len()));
                    if !owners.is_empty() {
                        let entry = rows.entry(row_key_string(&row));
                        entry
                            .or_insert_with(|| (row, BTreeSet::new()))
                            .1
                            .extend(owners);
                    }
                    true
                };
                let sql = format!("SELECT {sql}{lock}");
                connection
                    .for_each_row(&sql, parameters, self.query_timeout(), &action, on_row)
                    .await?;
            }
        }
        Ok(rows)
    }
}

/// Builds a query for the primary keys of those `rows` that are shared. A row is shared if a row of
/// the `referrer` table references it. References from `own`, the data subjects' own rows in that
/// table, do not count.
fn shared_rows_query(
    rule: &ResolvedRule,
    rows: &KeyedRows,
    referrer: &Referrer,
    own: Option<(&ResolvedRule, &KeyedRows)>,
) -> (String, Vec<Value>) {
    let key_condition = |rule: &ResolvedRule, rows: &KeyedRows, alias| {
        let keys: Vec<&[Value]> = rows.values().map(|(key, _)| key.as_slice()).collect();
        primary_key_condition(&rule.primary_key, &keys, alias)
    };
    let (candidates, mut parameters) = key_condition(rule, rows, "t0.");
    let links = referrer.column_pairs.iter();
    let mut conditions: Vec<String> = links
        .map(|(referenced, referencing)| {
            format!(
                "r.{} = t0.{}",
                quote_identifier(referencing),
                quote_identifier(referenced)
            )
        })
        .collect();
    if let Some((rule, own)) = own.filter(|(_, own)| !own.is_empty()) {
        let (is_own, keys) = key_condition(rule, own, "r.");
        conditions.push(format!("NOT ({is_own})"));
        parameters.extend(keys);
    }
    let sql = format!(
        "SELECT {} FROM {} AS t0 WHERE ({candidates}) AND EXISTS (SELECT 1 FROM {} AS r WHERE {})",
        rule.key_expressions("t0").join(", "),
        rule.quoted_table,
        quote_table_name(&referrer.name),
        conditions.join(" AND ")
    );
    (sql, parameters)
}
