//! Finds the rows that erasing one data subject would change in a PostgreSQL database.
//! [`crate::dry_run`] counts them.
//!
//! All queries share one read-only snapshot and lock no rows. They return the physical positions of
//! rows, and never their values.

use std::collections::{BTreeMap, VecDeque};

use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::catalog::DEFAULT_SCHEMA;
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::{ParameterLayout, dry_run_sql};
use super::rules::refused_error;
use super::{
    BatchItem, PostgreSqlConnector, TransactionContext, server_timeout_ms, statements, with_timeout,
};
use crate::connector::Subject;
use crate::dry_run::{Cause, DryRun, ReachedRows, RowEffect, RowGroup, RowId};
use crate::retention::RetentionRules;
use domicile_api::rights_targets::RetainRule;
use domicile_api::table_name;
use domicile_shared::target_error::TargetError;

const ACTION: &str = "count the data subject's rows";

/// Selects every foreign key as PostgreSQL enforces it: once for each referenced partition, and
/// not for inheriting tables. `keys` instead attributes keys to the tables that rules name.
const FOREIGN_KEYS_SQL: &str = concat!(
    "SELECT k.confrelid, s.nspname::text, c.relname::text, x.columns, x.referenced, \
       k.confdeltype::text, k.confupdtype::text, \
       format('SELECT t.tableoid, t.ctid::text FROM ONLY %s AS p JOIN %s %s AS t ON %s WHERE p.ctid = ANY ($1::tid[])', \
         k.confrelid::regclass, CASE WHEN c.relkind <> 'p' THEN 'ONLY' END, c.oid::regclass, x.condition) \
     FROM pg_constraint AS k JOIN pg_class AS c ON c.oid = k.conrelid JOIN pg_namespace AS s ON s.oid = c.relnamespace, \
     LATERAL (SELECT array_agg(a.attname::text ORDER BY u.place) AS columns, array_agg(b.attname::text ORDER BY u.place) AS referenced, \
         string_agg(format('p.%I OPERATOR(%s.%s) t.%I', b.attname, o.oprnamespace::regnamespace, o.oprname, a.attname), ' AND ') AS condition \
       FROM unnest(k.conkey, k.confkey, k.conpfeqop) WITH ORDINALITY AS u(own, other, equals, place) \
       JOIN pg_attribute AS a ON a.attrelid = k.conrelid AND a.attnum = u.own \
       JOIN pg_attribute AS b ON b.attrelid = k.confrelid AND b.attnum = u.other \
       JOIN pg_operator AS o ON o.oid = u.equals) AS x \
     WHERE k.contype = 'f' AND NOT EXISTS (SELECT FROM pg_constraint AS i WHERE i.oid = k.conparentid AND i.conrelid <> k.conrelid) \
     AND ",
    super::keys::is_enforced!(),
    " ORDER BY 2, 3, 4"
);

/// A result row of [`FOREIGN_KEYS_SQL`].
struct EnforcedKey {
    parent: u32,
    table: String,
    columns: Vec<String>,
    referenced: Vec<String>,
    on_delete: String,
    on_update: String,
    /// Selects the rows that refer to the parent's rows at the positions in `$1`.
    children_sql: String,
}

impl EnforcedKey {
    fn from_row(row: &Row) -> Result<Self, tokio_postgres::Error> {
        Ok(Self {
            parent: row.try_get(0)?,
            table: table_name::join(DEFAULT_SCHEMA, row.try_get(1)?, row.try_get(2)?),
            columns: row.try_get(3)?,
            referenced: row.try_get(4)?,
            on_delete: row.try_get(5)?,
            on_update: row.try_get(6)?,
            children_sql: row.try_get(7)?,
        })
    }

    /// Returns the effect of a parent's change on its children, and their own change if the key
    /// cascades. Returns `None` if the change does not concern this key.
    fn propagate(&self, change: &Change) -> Option<(RowEffect, Option<Change>)> {
        let (action, effect, cascaded) = match change {
            Change::Delete => (&self.on_delete, RowEffect::Delete, Change::Delete),
            Change::Update(updated) => {
                let pairs = self.columns.iter().zip(&self.referenced);
                let pairs = pairs.filter(|(_, referenced)| updated.contains(referenced));
                let columns: Vec<String> = pairs.map(|(column, _)| column.clone()).collect();
                if columns.is_empty() {
                    return None;
                }
                (&self.on_update, RowEffect::Clear, Change::Update(columns))
            }
        };
        Some(match action.as_str() {
            "c" => (effect, Some(cascaded)),
            "n" | "d" => (RowEffect::Clear, None),
            _ => (RowEffect::Block, None),
        })
    }
}

/// A change to rows that can fire the actions of foreign keys.
enum Change {
    Delete,
    /// An update of these columns.
    Update(Vec<String>),
}

type PendingChanges = VecDeque<(Change, Vec<RowId>)>;

impl PostgreSqlConnector {
    /// Counts the rows that erasing `subject` would change or retain, without changing any. The
    /// effects of triggers are not included.
    pub async fn dry_run(
        &self,
        subject: Subject<'_>,
        retain: &[RetainRule],
    ) -> Result<DryRun, TargetError> {
        let subjects = [subject];
        let (batch, mut results) = self.validate_batch::<()>(&subjects);
        results.pop().flatten().transpose()?;
        let (_, mut results) = self
            .retention_reader(retain)
            .validate_batch::<()>(&subjects);
        results.pop().flatten().transpose()?;
        let connection = self.connect("domicile-dry-run").await?;
        let counting = Box::pin(self.count_rows(&connection, &batch, retain));
        let result = with_timeout(self.limits.operation, counting, ACTION).await;
        result.flatten().map_err(|error| error.failure)
    }

    async fn count_rows(
        &self,
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
        retain: &[RetainRule],
    ) -> Result<DryRun, ConnectorError> {
        let retention = Box::pin(self.resolve_retain_rules(connection, retain)).await?;
        let mut conflict = None;
        if retention.is_some() {
            let rules = RetentionRules {
                erase: self.rules.clone(),
                retain: retain.to_vec(),
            };
            conflict = rules.find_conflict(&Box::pin(self.query_schema(connection)).await?.into());
        }
        let begin_sql = statements::begin_export_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.limits.operation),
        ) + "; SET LOCAL search_path = pg_catalog, pg_temp";
        let transaction = self
            .begin(connection, &begin_sql, statements::NO_OP_SQL)
            .await?;
        let counts = async {
            let mut reached = ReachedRows::default();
            if let Some(retention) = &retention {
                let selected = select_rule_rows(connection, retention, batch).await?;
                add_retained_rows(retain, retention, &selected, &mut reached);
            }
            let selected = select_rule_rows(connection, &transaction, batch).await?;
            let pending = self.apply_rules(&transaction, selected, &mut reached);
            follow_foreign_keys(connection, &transaction, &mut reached, pending).await?;
            connection.session.client.batch_execute("COMMIT").await?;
            Ok(reached.into_counts(conflict))
        };
        counts.await.map_err(|error| classify_error(&error))
    }

    /// Records the result of [`select_rule_rows`], and returns the changes that the rules make.
    fn apply_rules<'a>(
        &'a self,
        transaction: &TransactionContext,
        mut selected: BTreeMap<usize, Vec<RowId>>,
        reached: &mut ReachedRows<'a>,
    ) -> PendingChanges {
        let mut pending = PendingChanges::new();
        let mut rules = Vec::from_iter(transaction.rules.iter().enumerate());
        // A row that one rule deletes and another clears is only deleted.
        rules.sort_by_key(|(_, rule)| !rule.cleared_columns.is_empty());
        for (index, rule) in rules {
            let origin = declared_index(transaction, index);
            let Some(declared) = self.rules.get(origin) else {
                continue;
            };
            let group = |effect| RowGroup {
                cause: Cause::Rule(origin),
                table: declared.table.clone(),
                effect,
            };
            let shared = selected.remove(&(transaction.rules.len() + index));
            reached.add(group(RowEffect::KeepShared), shared.unwrap_or_default());
            let rows = selected.remove(&index).unwrap_or_default();
            if rule.is_materialized_view {
                reached.add(group(RowEffect::AwaitRefresh), rows);
            } else if declared.clear_columns.is_empty() {
                pending.push_back((Change::Delete, reached.add(group(RowEffect::Delete), rows)));
            } else {
                reached.clear_columns(&declared.clear_columns, &rows);
                let change = Change::Update(declared.clear_columns.clone());
                pending.push_back((change, reached.add(group(RowEffect::Clear), rows)));
            }
        }
        pending
    }
}

/// Returns the index that a rule had before schema patterns were expanded.
fn declared_index(context: &TransactionContext, index: usize) -> usize {
    let origin = context
        .expansion
        .as_ref()
        .and_then(|e| e.origins.get(index));
    origin.copied().unwrap_or(index)
}

fn add_retained_rows(
    retain: &[RetainRule],
    context: &TransactionContext,
    selected: &BTreeMap<usize, Vec<RowId>>,
    reached: &mut ReachedRows<'_>,
) {
    for (origin, rule) in retain.iter().enumerate() {
        let group = RowGroup {
            cause: Cause::RetainRule(origin),
            table: rule.table.clone(),
            effect: RowEffect::Retain,
        };
        let own = selected
            .iter()
            .filter(|(index, _)| declared_index(context, **index) == origin);
        reached.add(group, own.flat_map(|(_, rows)| rows.clone()).collect());
    }
}

/// Returns the rows of each rule, indexed as in [`dry_run_sql`].
async fn select_rule_rows(
    connection: &TargetConnection,
    transaction: &TransactionContext,
    batch: &[BatchItem<'_>],
) -> Result<BTreeMap<usize, Vec<RowId>>, tokio_postgres::Error> {
    let layout = ParameterLayout::new(&transaction.rules, batch);
    let batch_params = BatchParameters::new(&layout, batch);
    let (client, parameters) = (&connection.session.client, batch_params.parameters());
    let mut selected: BTreeMap<usize, Vec<RowId>> = BTreeMap::new();
    for group in &transaction.groups {
        let sql = dry_run_sql(&transaction.rules, &layout.for_group(group));
        for row in client.query_typed(&sql, &parameters).await? {
            if let Ok(index) = usize::try_from(row.try_get::<_, i32>(2)?) {
                selected.entry(index).or_default().push(read_row_id(&row)?);
            }
        }
    }
    Ok(selected)
}

/// Adds the rows that the pending changes reach through foreign keys, to any depth.
async fn follow_foreign_keys(
    connection: &TargetConnection,
    transaction: &TransactionContext,
    reached: &mut ReachedRows<'_>,
    mut pending: PendingChanges,
) -> Result<(), tokio_postgres::Error> {
    let (client, expansion) = (&connection.session.client, transaction.expansion.as_ref());
    let keys = client.query_typed(FOREIGN_KEYS_SQL, &[]).await?;
    let keys: Vec<EnforcedKey> = keys
        .iter()
        .map(EnforcedKey::from_row)
        .collect::<Result<_, _>>()?;
    while let Some((change, rows)) = pending.pop_front() {
        let mut by_table: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for row in rows {
            by_table.entry(row.table).or_default().push(row.position);
        }
        for key in &keys {
            if let Some(positions) = by_table.get(&key.parent)
                && let Some((effect, cascaded)) = key.propagate(&change)
            {
                let parameters: [Parameter<'_>; 1] = [(positions, Type::TEXT_ARRAY)];
                let children = client.query_typed(&key.children_sql, &parameters).await?;
                let children = children.iter().map(read_row_id).collect::<Result<_, _>>()?;
                let pattern = expansion.and_then(|e| e.tenants.generalize(&key.table));
                let group = RowGroup {
                    cause: Cause::ForeignKey(key.columns.clone()),
                    table: pattern.unwrap_or_else(|| key.table.clone()),
                    effect,
                };
                let added = reached.add(group, children);
                pending.extend(cascaded.map(|change| (change, added)));
            }
        }
    }
    Ok(())
}

fn read_row_id(row: &Row) -> Result<RowId, tokio_postgres::Error> {
    Ok(RowId {
        table: row.try_get(0)?,
        position: row.try_get(1)?,
    })
}

/// Replaces the usual message for a missing privilege, which blames the worker's role.
fn classify_error(error: &tokio_postgres::Error) -> ConnectorError {
    if error.code() != Some(&SqlState::INSUFFICIENT_PRIVILEGE) {
        return ConnectorError::from_postgres(error, ACTION);
    }
    ConnectorError::for_batch(refused_error(format!(
        "failed to {ACTION}: permission denied; connect as a role that has SELECT on the tables in the rules and on the tables that \
         refer to them, and BYPASSRLS if they have row-level security"
    )))
}
