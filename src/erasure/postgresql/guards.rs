//! Reads what [`crate::guards`] and [`crate::row_keys`] need within the transaction of an erasure.

use futures::join;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::catalog::split_table_name;
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::guards::{
    fingerprints_sql, remaining_tuples_sql, surviving_tuples_sql, tuples_sql,
};
use super::queries::{ParameterLayout, account_lookup_sql};
use super::rules::{ResolvedRule, refused_error};
use super::table_joins::{TableJoin, build_graph};
use super::{
    BatchItem, PostgreSqlConnector, TransactionContext, server_timeout_ms, statements, with_timeout,
};
use crate::guards::{ErasureGuards, HeldRows, TargetVersion, check_held_rows, retained_rows_error};
use crate::held_rows::HeldRowsPlan;
use crate::joins::Join;
use crate::row_keys::{KeyedRule, keyed_rules, usable_keys};
use domicile_requests::model::Identifiers;

const ACTION: &str = "check the rows that the erasure must not change";

/// Selects the database's identity, and a fingerprint of its tables, columns, foreign keys and triggers.
/// Temporary tables and partitions come and go without a migration. A store's setting keeps the identity
/// across a major version upgrade.
const VERSION_SQL: &str = "SELECT pg_catalog.concat(COALESCE(pg_catalog.current_setting('domicile.system_identifier', true), \
       s.system_identifier::pg_catalog.text), '/', pg_catalog.current_database()), pg_catalog.concat( \
       (SELECT pg_catalog.concat(pg_catalog.sum(c.oid::pg_catalog.int8), ' ', pg_catalog.sum(c.relnatts)) FROM pg_catalog.pg_class AS c \
         WHERE c.oid OPERATOR(pg_catalog.>=) 16384::pg_catalog.oid AND c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,m}') \
           AND c.relpersistence OPERATOR(pg_catalog.<>) 't' AND NOT c.relispartition), ' ', \
       (SELECT pg_catalog.concat(pg_catalog.sum(k.oid::pg_catalog.int8), ' ', pg_catalog.count(*) FILTER (WHERE k.convalidated)) \
         FROM pg_catalog.pg_constraint AS k \
         WHERE k.contype OPERATOR(pg_catalog.=) 'f' AND k.conparentid OPERATOR(pg_catalog.=) 0::pg_catalog.oid), ' ', \
       (SELECT pg_catalog.sum(t.oid::pg_catalog.int8) FROM pg_catalog.pg_trigger AS t \
         WHERE NOT t.tgisinternal AND t.tgparentid OPERATOR(pg_catalog.=) 0::pg_catalog.oid)) \
     FROM pg_catalog.pg_control_system() AS s";

/// Selects the triggers whose function mentions the name `$1`.
const SUSPECT_TRIGGERS_SQL: &str = "SELECT DISTINCT t.tgname::pg_catalog.text FROM pg_catalog.pg_trigger AS t \
     JOIN pg_catalog.pg_proc AS p ON p.oid OPERATOR(pg_catalog.=) t.tgfoid \
     WHERE NOT t.tgisinternal AND pg_catalog.strpos(p.prosrc, $1) OPERATOR(pg_catalog.>) 0 ORDER BY 1 LIMIT 3";

/// The retained rows before the erasure: each result row of [`tuples_sql`], with its rule.
type RetainedRows = Vec<(ResolvedRule, Row)>;

/// The rules that select the rows of held data subjects.
struct HeldRowRules {
    /// The workflow's rules, and then one for each key of `plan`. The `primary_key` of each also has the
    /// foreign key columns that its fingerprints cover.
    rules: Vec<ResolvedRule>,
    plan: HeldRowsPlan,
    /// The indexes of the rules of each query.
    groups: Vec<Vec<usize>>,
}

impl PostgreSqlConnector {
    pub(super) async fn query_version(
        &self,
        connection: &TargetConnection,
    ) -> Result<TargetVersion, ConnectorError> {
        let query = async {
            let row = connection.query_one(VERSION_SQL, &[]).await?;
            Ok(TargetVersion {
                system: row.try_get(0)?,
                schema: row.try_get(1)?,
            })
        };
        self.await_query(query, "read the version of the schema")
            .await
    }

    /// Returns the keyed rules, and each subject's keys.
    pub(super) async fn read_row_keys(
        &self,
        connection: &TargetConnection,
        transaction: &TransactionContext,
        batch: &[BatchItem<'_>],
        guards: ErasureGuards<'_>,
    ) -> Result<(Vec<KeyedRule>, Vec<Identifiers>), ConnectorError> {
        // With schema patterns, this would take a query for each tenant.
        let rules = transaction
            .rules
            .iter()
            .filter(|_| transaction.expansion.is_none());
        let own_key = |rule: &ResolvedRule| {
            Vec::from_iter(
                rule.primary_key
                    .iter()
                    .filter(|_| !rule.clears_reference)
                    .cloned(),
            )
        };
        let keyed = keyed_rules(
            &self.rules,
            &Vec::from_iter(rules.map(own_key)),
            guards.resolution,
        );
        let mut keys = vec![Identifiers::default(); batch.len()];
        for KeyedRule {
            index,
            column,
            name,
        } in &keyed
        {
            let Some(rule) = transaction.rules.get(*index) else {
                continue;
            };
            let layout = ParameterLayout::new(std::slice::from_ref(rule), batch);
            let sql = account_lookup_sql(rule, &layout, std::iter::once(column));
            let parameters = BatchParameters::new(&layout, batch);
            let query = async {
                for row in connection
                    .session
                    .client
                    .query_typed(&sql, &parameters.parameters())
                    .await?
                {
                    let position = usize::try_from(row.try_get::<_, i32>(0)?).ok();
                    let values: Vec<String> = row.try_get(1)?;
                    if let Some(keys) = position.and_then(|position| keys.get_mut(position)) {
                        keys.add(name, values.concat());
                    }
                }
                Ok(())
            };
            self.await_query(query, &format!("read the keys of {}", rule.name))
                .await?;
        }
        Ok((keyed, keys.iter().map(usable_keys).collect()))
    }

    pub(super) async fn read_retained_rows(
        &self,
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
    ) -> Result<RetainedRows, ConnectorError> {
        let Some(reader) = &self.retained else {
            return Ok(Vec::new());
        };
        let reading = Box::pin(reader.begin(connection, "", statements::NO_OP_SQL)).await?;
        let retained = self
            .query_groups(
                connection,
                &reading.rules,
                &reading.groups,
                batch,
                tuples_sql,
            )
            .await?;
        Ok(retained
            .into_iter()
            .map(|(rule, row)| (rule.clone(), row))
            .collect())
    }

    /// Fails if the erasure must be rolled back. The erasure's table locks keep a migration from
    /// adding a foreign key between this check and the commit.
    pub(super) async fn check_guards(
        &self,
        connection: &TargetConnection,
        transaction: &TransactionContext,
        retained: &RetainedRows,
        guards: ErasureGuards<'_>,
    ) -> Result<(), ConnectorError> {
        let check_version = async {
            match guards.scanned {
                Some(_) => guards.check_version(&self.query_version(connection).await?),
                None => Ok(()),
            }
        };
        // Deferred foreign keys and triggers can take as long as the erasure. In `COMMIT`, they would
        // have no statement timeout, and could change rows after the checks below.
        let run_deferred = async {
            let (client, action) = (&connection.session.client, "commit the erasure");
            let statement = client.batch_execute("SET CONSTRAINTS ALL IMMEDIATE");
            let result = with_timeout(self.statement_timeout(), statement, action).await?;
            result.map_err(|e| ConnectorError::from_postgres(&e, action))
        };
        // Both statements are pipelined in one round trip.
        let (checked, deferred) = join!(check_version, run_deferred);
        checked.and(deferred)?;
        if !guards.held.is_empty() {
            let held = Box::pin(self.plan_held_rows(connection, transaction)).await?;
            let committed = self.read_committed_held_rows(&held, guards).await?;
            if !committed.is_empty() {
                let remaining = self.read_held_rows(connection, &held, guards).await?;
                check_held_rows(&committed, &remaining)?;
            }
        }
        for (rule, row) in retained {
            if let Some(triggers) = self
                .await_query(find_deleted(connection, rule, row), ACTION)
                .await?
            {
                return Err(retained_rows_error(&rule.name, &triggers));
            }
        }
        Ok(())
    }

    /// Extends the transaction's rules to the rows that foreign keys would delete or unlink.
    async fn plan_held_rows(
        &self,
        connection: &TargetConnection,
        transaction: &TransactionContext,
    ) -> Result<HeldRowRules, ConnectorError> {
        let expansion = transaction.expansion.as_ref();
        let listed = expansion.map_or(&self.rules, |e| &e.rules);
        let keys = self.cached_descendant_keys(connection, listed).await?;
        let mut rules = transaction.rules.clone();
        let graph = build_graph(listed, rules.iter().map(|rule| rule.oid), &keys);
        let plan = HeldRowsPlan::new(&graph);
        if let Some(table) = &plan.unreadable {
            return Err(ConnectorError::for_batch(refused_error(format!(
                "erasures wait, because a legal hold may protect rows of {table}, which the worker's role cannot read: {}",
                self.grantor().choose_remedy("GRANT SELECT on that table")
            ))));
        }
        for key in &plan.keys {
            let (schema, table) = split_table_name(&key.child_name);
            let join = Join {
                rules: Vec::new(),
                column_pairs: key.column_pairs.clone(),
            };
            rules.push(ResolvedRule {
                name: key.child_name.clone(),
                schema,
                table,
                oid: key.child,
                joins: vec![TableJoin::new(&graph, key.child, Some(key.parent), join)],
                ..ResolvedRule::default()
            });
        }
        for (index, rule) in rules.iter_mut().enumerate() {
            // A listed table without a primary key is compared by tuple ID, which any update changes.
            if index >= listed.len() || !rule.primary_key.is_empty() {
                rule.primary_key.extend(plan.key_columns(rule.oid).cloned());
            }
        }
        let groups = transaction.groups.clone();
        Ok(HeldRowRules {
            rules,
            plan,
            groups,
        })
    }

    /// Reads the held rows in another session, which does not see the erasure's changes.
    async fn read_committed_held_rows(
        &self,
        rules: &HeldRowRules,
        guards: ErasureGuards<'_>,
    ) -> Result<HeldRows<i64>, ConnectorError> {
        let begin_sql = &statements::begin_read_only_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.statement_timeout()),
        );
        let read = |connection: TargetConnection| async move {
            let held = async {
                let begin = connection.session.client.batch_execute(begin_sql);
                self.await_query(begin, ACTION).await?;
                let held = self.read_held_rows(&connection, rules, guards).await?;
                let commit = connection.session.client.batch_execute("COMMIT");
                self.await_query(commit, ACTION).await?;
                Ok(held)
            };
            (held.await, connection)
        };
        self.with_connection(&self.probe_connection, "domicile-rights-prober", read)
            .await
    }

    async fn read_held_rows(
        &self,
        connection: &TargetConnection,
        HeldRowRules {
            rules,
            plan,
            groups,
        }: &HeldRowRules,
        guards: ErasureGuards<'_>,
    ) -> Result<HeldRows<i64>, ConnectorError> {
        let (mut held, subjects) = (HeldRows::new(), guards.held_subjects());
        for (rule, row) in self
            .query_groups(connection, rules, groups, &subjects, |rules, layout| {
                fingerprints_sql(rules, plan, layout)
            })
            .await?
        {
            let fingerprints: Option<Vec<i64>> = row
                .try_get(1)
                .map_err(|e| ConnectorError::from_postgres(&e, ACTION))?;
            for fingerprint in fingerprints.into_iter().flatten() {
                *held.entry((rule.name.clone(), fingerprint)).or_default() += 1;
            }
        }
        Ok(held)
    }

    /// Runs a query for each group of rules, whose rows start with a rule's index.
    async fn query_groups<'t>(
        &self,
        connection: &TargetConnection,
        rules: &'t [ResolvedRule],
        groups: &[Vec<usize>],
        subjects: &[BatchItem<'_>],
        build_sql: impl Fn(&[ResolvedRule], &ParameterLayout<'_>) -> String + Send + Sync,
    ) -> Result<Vec<(&'t ResolvedRule, Row)>, ConnectorError> {
        let mut results = Vec::new();
        if subjects.is_empty() {
            return Ok(results);
        }
        let layout = ParameterLayout::new(rules, subjects);
        let parameters = BatchParameters::new(&layout, subjects);
        let query = async {
            for group in groups {
                let sql = build_sql(rules, &layout.for_group(group));
                for row in connection
                    .session
                    .client
                    .query_typed(&sql, &parameters.parameters())
                    .await?
                {
                    let index = usize::try_from(row.try_get::<_, i32>(0)?).ok();
                    results.extend(index.and_then(|i| rules.get(i)).zip(Some(row)));
                }
            }
            Ok(())
        };
        let result = with_timeout(self.statement_timeout(), query, ACTION).await?;
        result.map_err(|e| ConnectorError::from_postgres(&e, ACTION))?;
        Ok(results)
    }
}

/// Returns the suspect triggers if the transaction has deleted some of the tuples in `before`. An
/// update replaces a tuple too, as when a foreign key is set to NULL.
async fn find_deleted(
    connection: &TargetConnection,
    rule: &ResolvedRule,
    before: &Row,
) -> Result<Option<Vec<String>>, tokio_postgres::Error> {
    let client = &connection.session.client;
    let (oid, tuples): (u32, Vec<String>) = (before.try_get(1)?, before.try_get(2)?);
    let parameters: [Parameter<'_>; 2] = [(&oid, Type::OID), (&tuples, Type::TEXT_ARRAY)];
    let after = client
        .query_typed_one(&remaining_tuples_sql(rule), &parameters)
        .await?;
    let count = |row: &Row, index: usize| row.try_get::<_, i64>(index);
    let total = i64::try_from(tuples.len()).unwrap_or(i64::MAX);
    let missing = total - count(&after, 0)?;
    let (deleted, updated) = (
        count(&after, 1)? - count(before, 3)?,
        count(&after, 2)? - count(before, 4)?,
    );
    if deleted == 0 || missing == 0 {
        return Ok(None);
    }
    let surviving = client
        .query_typed_one(&surviving_tuples_sql(rule), &parameters)
        .await?;
    if surviving
        .try_get::<_, Option<i64>>(0)?
        .map_or(missing <= updated, |n| n >= total)
    {
        return Ok(None);
    }
    let triggers = client
        .query_typed(SUSPECT_TRIGGERS_SQL, &[(&rule.table, Type::TEXT)])
        .await?;
    triggers
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, _>>()
        .map(Some)
}
