//! Reports large tables in which no index supports a rule, so that each erasure would scan the
//! whole table.
//!
//! The check asks PostgreSQL's planner with `EXPLAIN`, and never executes the query.

use super::PostgreSql;
use super::connection::Connection;
use super::fault::Fault;
use super::queries::table;
use super::rules::Rule;
use super::statements::quote;
use domicile_ledger::model::{Finding, Severity};

/// Tables with fewer rows are cheap to scan and are not checked.
const MANY_ROWS: f32 = 10_000.0;
const DOING: &str = "check for missing indexes";
/// PostgreSQL cannot index a partitioned table `CONCURRENTLY`, but it attaches matching indexes
/// that the partitions already have.
const BLOCKS: &str = ". Creating the index blocks all writes to the partitioned table, unless you first create the index CONCURRENTLY on \
    each partition";

impl PostgreSql {
    /// Returns advice for each large table that lacks a usable index. Runs in the caller's open
    /// read-only transaction.
    pub(super) async fn missing_indexes(
        &self,
        connection: &Connection,
        rules: &[Rule],
    ) -> Result<Vec<Finding>, Fault> {
        let client = &connection.session.client;
        let mut findings = Vec::new();
        let avoid = client.batch_execute("SET LOCAL enable_seqscan = off");
        self.asked(avoid, DOING).await?;
        for rule in rules {
            let (size, plan) = (size(rule), plan(rule, rules));
            let size = self.asked(client.query_typed(&size, &[]), DOING).await?;
            let size = size.first().map_or(Ok((0.0, false)), |row| {
                Ok((row.try_get::<_, f32>(0)?, row.try_get(1)?))
            });
            let (rows, partitioned) = size.map_err(|e| Fault::of(&e, DOING))?;
            if rows < MANY_ROWS {
                continue;
            }
            let plan = self.asked(client.query_typed(&plan, &[]), DOING).await?;
            let leads = |line: &str| line.trim_start().starts_with("Index Cond:");
            if !plan.iter().any(|row| row.try_get(0).is_ok_and(leads)) {
                findings.push(Finding::new(
                    Severity::Advice,
                    format!(
                        "each erasure scans all of {}, because no index supports the rule's conditions{}. To create the index, run: {}",
                        rule.name,
                        if partitioned { BLOCKS } else { "" },
                        index(rule, partitioned)
                    ),
                ));
            }
        }
        let again = client.batch_execute("SET LOCAL enable_seqscan TO DEFAULT");
        self.asked(again, DOING).await?;
        Ok(findings)
    }
}

/// Returns a query for a table's estimated row count, including its partitions, and for whether it
/// is partitioned.
fn size(rule: &Rule) -> String {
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
fn plan(rule: &Rule, rules: &[Rule]) -> String {
    let columns = rule.columns.iter().map(|column| {
        let value = format!("(SELECT (NULL{})[1])", column.comparing.cast());
        let name = format!("t.{}", quote(&column.name));
        column.comparing.condition(&name, &value)
    });
    let links = rule.follows.iter().flat_map(|follow| {
        let followed = follow.rules.first().and_then(|at| rules.get(*at));
        follow.links.iter().filter_map(move |link| {
            let value = format!(
                "(SELECT p.{} FROM {} AS p LIMIT 1)",
                quote(&link.referenced),
                table(followed?)
            );
            Some(format!("t.{} {} {value}", quote(&link.column), link.equals))
        })
    });
    let all: Vec<String> = columns.chain(links).collect();
    format!(
        "EXPLAIN (COSTS off) SELECT FROM {} AS t WHERE {}",
        table(rule),
        all.join(" AND ")
    )
}

/// Returns the `CREATE INDEX` statement to recommend. Uses `CONCURRENTLY` where possible, so that
/// writes are not blocked.
fn index(rule: &Rule, partitioned: bool) -> String {
    let columns = rule.columns.iter().map(|c| c.comparing.index_key(&c.name));
    let links = rule.follows.iter().flat_map(|f| &f.links);
    let keys: Vec<String> = columns.chain(links.map(|l| quote(&l.column))).collect();
    let at_leisure = if partitioned { "" } else { " CONCURRENTLY" };
    format!(
        "CREATE INDEX{at_leisure} ON {} ({})",
        table(rule),
        keys.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::super::comparing::Comparing;
    use super::super::rules::Column;
    use super::super::values::Kind;
    use super::*;
    use domicile_api::rights_targets::{Comparison, ComparisonMode};

    #[test]
    fn an_index_is_made_on_what_is_compared() {
        let any_case = Comparison {
            column: "mail".into(),
            like: ComparisonMode::AnyCase,
            country_code: None,
        };
        let column = |name: &str, kind, comparison| Column {
            name: name.into(),
            identifier: "x".into(),
            comparing: Comparing::new(kind, comparison, None).unwrap(),
        };
        let rule = Rule {
            name: "shop.member".into(),
            schema: "shop".into(),
            table: "member".into(),
            oid: 1,
            is_view: false,
            columns: vec![
                column("tenant", Kind::Integer, None),
                column("mail", Kind::Text, Some(&any_case)),
            ],
            ..Rule::default()
        };
        assert_eq!(
            index(&rule, false),
            "CREATE INDEX CONCURRENTLY ON \"shop\".\"member\" (\"tenant\", lower(btrim(\"mail\")))"
        );
    }
}
