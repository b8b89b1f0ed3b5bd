//! Reports large PostgreSQL tables in which no index supports an erasure rule (the configured
//! conditions that select a data subject's rows), so that each erasure would scan the whole table.
//!
//! The check asks PostgreSQL's planner with `EXPLAIN`, and never executes the query. Email addresses
//! need an index of their own, so it samples the table to find the columns that hold them.

use super::PostgreSqlConnector;
use super::comparison::EMAIL_ADDRESS_REGEX;
use super::connection::TargetConnection;
use super::error::ConnectorError;
use super::queries::qualified_table;
use super::rules::{MatchColumn, ResolvedRule};
use super::statements::quote_ident;
use domicile_requests::model::{Finding, Severity};

/// Tables with fewer rows are cheap to scan and are not checked.
const LARGE_TABLE_ROWS: f32 = 10_000.0;
/// The number of rows in which to look for an email address.
const SAMPLE_ROWS: u32 = 1000;
const ACTION: &str = "check for missing indexes";
/// PostgreSQL cannot index a partitioned table `CONCURRENTLY`, but it attaches matching indexes
/// that the partitions already have.
const PARTITIONED_TABLE_HINT: &str = ". Creating the index blocks all writes to the partitioned table, unless you first create the index CONCURRENTLY on \
    each partition";

impl PostgreSqlConnector {
    /// Returns advice for each large table that lacks a usable index. Runs in the caller's open
    /// read-only transaction.
    pub(super) async fn find_missing_indexes(
        &self,
        connection: &TargetConnection,
        rules: &[ResolvedRule],
    ) -> Result<Vec<Finding>, ConnectorError> {
        let client = &connection.session.client;
        let mut findings = Vec::new();
        let disable_seqscan = client.batch_execute("SET LOCAL enable_seqscan = off");
        self.await_query(disable_seqscan, ACTION).await?;
        for rule in rules {
            let size = table_size_sql(rule);
            let size = self
                .await_query(client.query_typed(&size, &[]), ACTION)
                .await?;
            let size = size.first().map_or(Ok((0.0, false)), |row| {
                Ok((row.try_get::<_, f32>(0)?, row.try_get(1)?))
            });
            let (rows, partitioned) =
                size.map_err(|e| ConnectorError::from_postgres(&e, ACTION))?;
            if rows < LARGE_TABLE_ROWS {
                continue;
            }
            let address_columns = self.find_address_columns(connection, rule).await?;
            let plan = explain_sql(rule, rules, &address_columns);
            let plan = self
                .await_query(client.query_typed(&plan, &[]), ACTION)
                .await?;
            let is_index_cond = |line: &str| line.trim_start().starts_with("Index Cond:");
            if !plan
                .iter()
                .any(|row| row.try_get(0).is_ok_and(is_index_cond))
            {
                findings.push(Finding::new(
                    Severity::Advice,
                    format!(
                        "each erasure scans all of {}, because no index supports the rule's conditions{}. To create the index, run: {}",
                        rule.name,
                        if partitioned { PARTITIONED_TABLE_HINT } else { "" },
                        create_index_sql(rule, &address_columns, partitioned)
                    ),
                ));
            }
        }
        let reset_seqscan = client.batch_execute("SET LOCAL enable_seqscan TO DEFAULT");
        self.await_query(reset_seqscan, ACTION).await?;
        Ok(findings)
    }

    /// Returns the rule's columns that hold email addresses and need another index for them.
    async fn find_address_columns<'r>(
        &self,
        connection: &TargetConnection,
        rule: &'r ResolvedRule,
    ) -> Result<Vec<&'r MatchColumn>, ConnectorError> {
        let mut address_columns = Vec::new();
        for column in &rule.columns {
            if !column.comparison.distinguishes_addresses() {
                continue;
            }
            let sql = format!(
                "SELECT FROM (SELECT {}::pg_catalog.text AS v FROM {} AS t LIMIT {SAMPLE_ROWS}) AS s \
                 WHERE v COLLATE pg_catalog.\"C\" OPERATOR(pg_catalog.~) {EMAIL_ADDRESS_REGEX} LIMIT 1",
                rule.operand(format!("t.{}", quote_ident(&column.name))),
                qualified_table(rule)
            );
            let sample = connection.session.client.query_typed(&sql, &[]);
            if !self.await_query(sample, ACTION).await?.is_empty() {
                address_columns.push(column);
            }
        }
        Ok(address_columns)
    }
}

/// Returns a query for a table's estimated row count, including its partitions, and for whether it
/// is partitioned.
fn table_size_sql(rule: &ResolvedRule) -> String {
    format!(
        "SELECT GREATEST(c.reltuples, (SELECT pg_catalog.sum(p.reltuples) FROM pg_catalog.pg_partition_tree(c.oid) AS t \
         JOIN pg_catalog.pg_class AS p ON p.oid OPERATOR(pg_catalog.=) t.relid::pg_catalog.oid WHERE t.isleaf)), \
         c.relkind::pg_catalog.text OPERATOR(pg_catalog.=) 'p' \
         FROM pg_catalog.pg_class AS c WHERE c.oid OPERATOR(pg_catalog.=) {}::pg_catalog.oid",
        rule.oid
    )
}

/// Returns an `EXPLAIN` of a lookup by all of a rule's columns, with values that are unknown to the
/// planner.
fn explain_sql(
    rule: &ResolvedRule,
    rules: &[ResolvedRule],
    address_columns: &[&MatchColumn],
) -> String {
    let columns = rule.columns.iter().map(|column| {
        let value = format!("(SELECT (NULL{})[1])", column.comparison.array_cast());
        let name = rule.operand(format!("t.{}", quote_ident(&column.name)));
        let has_addresses = address_columns.contains(&column);
        column.comparison.condition(&name, &value, has_addresses)
    });
    let join_conditions = rule.joins.iter().flat_map(|join| {
        let followed = join.rules.first().and_then(|index| rules.get(*index));
        join.column_pairs.iter().filter_map(move |pair| {
            let value = format!(
                "(SELECT p.{} FROM {} AS p LIMIT 1)",
                quote_ident(&pair.referenced),
                qualified_table(followed?)
            );
            Some(rule.join_condition(pair, &value))
        })
    });
    let conditions: Vec<String> = columns.chain(join_conditions).collect();
    format!(
        "EXPLAIN (COSTS off) SELECT FROM {} AS t WHERE {}",
        qualified_table(rule),
        conditions.join(" AND ")
    )
}

/// Returns the `CREATE INDEX` statement to recommend. Uses `CONCURRENTLY` where possible, so that
/// writes are not blocked.
fn create_index_sql(
    rule: &ResolvedRule,
    address_columns: &[&MatchColumn],
    partitioned: bool,
) -> String {
    let columns = rule.columns.iter().map(|column| {
        let operand = rule.operand(quote_ident(&column.name));
        column
            .comparison
            .index_key(operand, address_columns.contains(&column))
    });
    let pairs = rule.joins.iter().flat_map(|f| &f.column_pairs);
    let keys: Vec<String> = columns
        .chain(pairs.map(|l| rule.operand(quote_ident(&l.column))))
        .collect();
    let concurrently = if partitioned { "" } else { " CONCURRENTLY" };
    format!(
        "CREATE INDEX{concurrently} ON {} ({})",
        qualified_table(rule),
        keys.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::super::column_types::MatchableType;
    use super::super::comparison::ColumnComparison;
    use super::*;
    use domicile_api::rights_targets::{Comparison, ComparisonMode};

    #[test]
    fn recommends_index_on_compared_expressions() {
        let any_case = Comparison {
            column: "mail".into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        };
        let column = |name: &str, column_type, comparison| MatchColumn {
            name: name.into(),
            identifier: "x".into(),
            comparison: ColumnComparison::new(column_type, comparison, None).unwrap(),
        };
        let rule = ResolvedRule {
            name: "shop.member".into(),
            schema: "shop".into(),
            table: "member".into(),
            oid: 1,
            is_materialized_view: false,
            columns: vec![
                column("tenant", MatchableType::Integer, None),
                column("mail", MatchableType::Text, Some(&any_case)),
            ],
            ..ResolvedRule::default()
        };
        assert_eq!(
            create_index_sql(&rule, &[], false),
            "CREATE INDEX CONCURRENTLY ON \"shop\".\"member\" (\"tenant\", lower(btrim(\"mail\")))"
        );
    }
}
