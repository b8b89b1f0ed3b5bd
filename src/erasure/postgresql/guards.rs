//! Reads what [`crate::guards`] and [`crate::row_keys`] need within the transaction of an erasure.

use futures::join;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::guards::{
    fingerprints_sql, remaining_tuples_sql, surviving_tuples_sql, tuples_sql,
};
use super::queries::{ParameterLayout, account_lookup_sql};
use super::rules::ResolvedRule;
use super::{
    BatchItem, PostgreSqlConnector, TransactionContext, server_timeout_ms, statements, with_timeout,
};
use crate::guards::{ErasureGuards, HeldRows, TargetVersion, check_held_rows, retained_rows_error};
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
            let layout = ParameterLayout::new(std::slice::from_ref(rule));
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
            .query_groups(connection, &reading, batch, tuples_sql)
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
        let committed = self.read_committed_held_rows(guards).await?;
        if !committed.is_empty() {
            let remaining = self.read_held_rows(connection, transaction, guards).await?;
            check_held_rows(&committed, &remaining)?;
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

    /// Reads the held rows in another session, which does not see the erasure's changes.
    async fn read_committed_held_rows(
        &self,
        guards: ErasureGuards<'_>,
    ) -> Result<HeldRows<i64>, ConnectorError> {
        if guards.held.is_empty() {
            return Ok(HeldRows::new());
        }
        let begin_sql = &statements::begin_read_only_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.statement_timeout()),
        );
        let read = |connection: TargetConnection| async move {
            let held = async {
                let reading = self
                    .begin(&connection, begin_sql, statements::NO_OP_SQL)
                    .await?;
                let held = self.read_held_rows(&connection, &reading, guards).await?;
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
        transaction: &TransactionContext,
        guards: ErasureGuards<'_>,
    ) -> Result<HeldRows<i64>, ConnectorError> {
        let (mut held, subjects) = (HeldRows::new(), guards.held_subjects());
        for (rule, row) in self
            .query_groups(connection, transaction, &subjects, fingerprints_sql)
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
        transaction: &'t TransactionContext,
        subjects: &[BatchItem<'_>],
        build_sql: fn(&[ResolvedRule], &ParameterLayout<'_>) -> String,
    ) -> Result<Vec<(&'t ResolvedRule, Row)>, ConnectorError> {
        let mut results = Vec::new();
        if subjects.is_empty() {
            return Ok(results);
        }
        let layout = ParameterLayout::new(&transaction.rules);
        let parameters = BatchParameters::new(&layout, subjects);
        let query = async {
            for group in &transaction.groups {
                let sql = build_sql(&transaction.rules, &layout.for_group(group));
                for row in connection
                    .session
                    .client
                    .query_typed(&sql, &parameters.parameters())
                    .await?
                {
                    let index = usize::try_from(row.try_get::<_, i32>(0)?).ok();
                    results.extend(index.and_then(|i| transaction.rules.get(i)).zip(Some(row)));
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
