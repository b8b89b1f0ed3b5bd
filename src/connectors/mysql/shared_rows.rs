//! Finds the rows of `referencedBy` rules, and leaves out those that other data subjects share.
//!
//! MySQL checks foreign keys row by row, so the referencing rows are erased first, and no join leads to their parents
//! afterwards. The parents' primary keys are therefore collected before anything changes.

use std::collections::BTreeSet;

use mysql_async::{Row, Value};

use super::connection::Connection;
use super::erasing::these;
use super::finding::{Asked, KeyedRows, row_name, searches};
use super::rules::Rule;
use super::{MySql, in_statement, quote};
use domicile_erasure::halving::ConnectorError;
use domicile_erasure::joins::{Referrer, RuleJoins, dependency_order};

/// Whether the rows found are locked until the transaction ends. Two erasures of the last two data subjects of a shared row
/// then run one after the other, and the second one erases it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locking {
    ForUpdate,
    None,
}

impl MySql {
    /// Records in `criteria` the rows that each `referencedBy` rule erases. Returns the pairs of
    /// rule index and data subject index for which a shared row is kept.
    pub(super) async fn collect_unshared_rows(
        &self,
        connection: &mut Connection,
        rules: &[Rule],
        asked: &mut Asked,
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
            joins: rule.follows.clone(),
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
                .keyed_rows(connection, rules, asked, &[index], locking)
                .await?;
            for referrer in &rule.exclusions.referrers {
                if rows.is_empty() {
                    break;
                }
                let own = self
                    .keyed_rows(connection, rules, asked, &referrer.own_rules, Locking::None)
                    .await?;
                let own_key = referrer.own_rules.first().and_then(|at| rules.get(*at));
                let (sql, parameters) =
                    shared_rows_query(rule, &rows, referrer, own_key.map(|r| (r, &own)));
                let take = |row: Row| {
                    let shared = rows.remove(&row_name(&row.unwrap()));
                    kept.extend(
                        shared
                            .into_iter()
                            .flat_map(|(_, people)| people)
                            .map(|person| (index, person)),
                    );
                    true
                };
                let doing = format!("check whether rows of {} are shared", rule.name);
                connection
                    .each(&sql, parameters, self.patience(), &doing, take)
                    .await?;
            }
            asked.collected.insert(index, rows);
        }
        Ok(kept)
    }

    /// Returns the rows that any of the given rules of one table finds.
    async fn keyed_rows(
        &self,
        connection: &mut Connection,
        rules: &[Rule],
        asked: &Asked,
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
            let (key, doing) = (rule.selected_key("t0"), format!("read {}", rule.name));
            for search in searches(rules, asked, index) {
                let (sql, parameters) = search.select(&key, &[]);
                let take = |row: Row| {
                    let mut row = row.unwrap();
                    let people = search.people(&row.split_off(key.len()));
                    if !people.is_empty() {
                        let entry = rows.entry(row_name(&row));
                        entry
                            .or_insert_with(|| (row, BTreeSet::new()))
                            .1
                            .extend(people);
                    }
                    true
                };
                let sql = format!("SELECT {sql}{lock}");
                connection
                    .each(&sql, parameters, self.patience(), &doing, take)
                    .await?;
            }
        }
        Ok(rows)
    }
}

/// Builds a query for the keys of those `rows` that the referrer references from a row other than
/// the data subjects' `own` rows.
fn shared_rows_query(
    rule: &Rule,
    rows: &KeyedRows,
    referrer: &Referrer,
    own: Option<(&Rule, &KeyedRows)>,
) -> (String, Vec<Value>) {
    let among = |rule: &Rule, rows: &KeyedRows, alias| {
        let keys: Vec<&[Value]> = rows.values().map(|(key, _)| key.as_slice()).collect();
        these(&rule.key, &keys, alias)
    };
    let (candidates, mut parameters) = among(rule, rows, "t0.");
    let links = referrer.column_pairs.iter();
    let mut refers: Vec<String> = links
        .map(|(ours, theirs)| format!("r.{} = t0.{}", quote(theirs), quote(ours)))
        .collect();
    if let Some((rule, own)) = own.filter(|(_, own)| !own.is_empty()) {
        let (is_own, keys) = among(rule, own, "r.");
        refers.push(format!("NOT ({is_own})"));
        parameters.extend(keys);
    }
    let sql = format!(
        "SELECT {} FROM {} AS t0 WHERE ({candidates}) AND EXISTS (SELECT 1 FROM {} AS r WHERE {})",
        rule.selected_key("t0").join(", "),
        rule.table,
        in_statement(&referrer.name),
        refers.join(" AND ")
    );
    (sql, parameters)
}
