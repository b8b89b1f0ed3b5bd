//! Expands erasure rules with a schema pattern, such as `tenant_*.orders`, to the tenant schemas
//! that exist in the PostgreSQL catalog.
//!
//! Every erasure, probe (the read-back that verifies an erasure) and export expands them again.
//! Nothing is cached, so a verified erasure covers each tenant that existed at the time of the
//! probe.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio_postgres::types::Type;

use super::PostgreSqlConnector;
use super::catalog::split_table_name;
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::keys::KeyCache;
use super::rules::{ResolvedRule, refused_error};
use crate::tenants::{ExpandedRules, SchemaTables, check_join_patterns, expand_rules, has_pattern};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

const ACTION: &str = "list the tenant schemas";

/// Selects each schema that stores rows, with those of its tables that are named in `$1`. Requires
/// no privileges.
const SCHEMAS_SQL: &str = "SELECT s.nspname::pg_catalog.text, pg_catalog.array_agg(c.relname::pg_catalog.text) \
       FILTER (WHERE c.relname OPERATOR(pg_catalog.=) ANY ($1::pg_catalog.name[])) \
     FROM pg_catalog.pg_class AS c JOIN pg_catalog.pg_namespace AS s ON s.oid OPERATOR(pg_catalog.=) c.relnamespace \
     WHERE c.relkind OPERATOR(pg_catalog.=) ANY ('{r,p,m,f}') GROUP BY s.nspname";

/// Selects the 1-based positions of the given columns (`$1` to `$3`: schemas, tables, columns)
/// whose values come from a per-tenant sequence: `serial` and identity columns, and foreign keys to
/// such a column in the same schema.
///
/// Each lookup is a separate subquery, so that it uses the catalog's unique index. Right after many
/// tenants were created, the statistics are stale and a join would be planned as repeated scans.
const TENANT_SEQUENCE_COLUMNS_SQL: &str = "SELECT w.n \
     FROM ROWS FROM (pg_catalog.unnest($1), pg_catalog.unnest($2), pg_catalog.unnest($3)) WITH ORDINALITY AS w(s, t, c, n), \
     LATERAL (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname OPERATOR(pg_catalog.=) w.s::pg_catalog.name OFFSET 0) AS s, \
     LATERAL (SELECT oid, tableoid AS class FROM pg_catalog.pg_class WHERE relnamespace OPERATOR(pg_catalog.=) s.oid \
       AND relname OPERATOR(pg_catalog.=) w.t::pg_catalog.name OFFSET 0) AS c, \
     LATERAL (SELECT attnum FROM pg_catalog.pg_attribute WHERE attrelid OPERATOR(pg_catalog.=) c.oid \
       AND attname OPERATOR(pg_catalog.=) w.c::pg_catalog.name OFFSET 0) AS a, \
     LATERAL (SELECT c.oid, a.attnum UNION SELECT confrelid, confkey[pg_catalog.array_position(conkey, a.attnum)] \
       FROM pg_catalog.pg_constraint WHERE conrelid OPERATOR(pg_catalog.=) c.oid AND contype OPERATOR(pg_catalog.=) 'f') AS o(owner, number), \
     LATERAL (SELECT classid, objid FROM pg_catalog.pg_depend WHERE refclassid OPERATOR(pg_catalog.=) c.class \
       AND refobjid OPERATOR(pg_catalog.=) o.owner AND refobjsubid OPERATOR(pg_catalog.=) o.number OFFSET 0) AS d \
     WHERE d.classid OPERATOR(pg_catalog.=) c.class AND (SELECT relkind OPERATOR(pg_catalog.=) 'S' \
       AND relnamespace OPERATOR(pg_catalog.=) s.oid FROM pg_catalog.pg_class WHERE oid OPERATOR(pg_catalog.=) d.objid)";

impl PostgreSqlConnector {
    pub(super) fn has_patterns(&self) -> bool {
        self.rules.iter().any(has_pattern)
    }

    /// Returns the rules for the tenants that currently exist. Returns `None`, without a query, if
    /// no rule has a pattern.
    pub(super) async fn expand_patterns(
        &self,
        connection: &TargetConnection,
    ) -> Result<Option<ExpandedRules>, ConnectorError> {
        if !self.has_patterns() {
            return Ok(None);
        }
        check_join_patterns(&self.rules).map_err(ConnectorError::for_batch)?;
        let expansion = expand_rules(&self.rules, &self.read_schemas(connection).await?);
        if let Some(rule) = expansion.rules.iter().find(|rule| has_pattern(rule)) {
            let detail = format!(
                "no schema has a table that matches {}: create the first tenant, or correct the pattern",
                rule.table
            );
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Missing,
                detail,
            )));
        }
        self.reject_per_tenant_ids(connection, &expansion).await?;
        Ok(Some(expansion))
    }

    /// Returns a connector with the expanded rules, for the checks that read the catalog. It shares
    /// this connector's coverage scan cache.
    pub(super) async fn with_expanded_rules(
        &self,
        connection: &TargetConnection,
    ) -> Result<Option<Self>, ConnectorError> {
        let expansion = self.expand_patterns(connection).await?;
        Ok(expansion.map(|expansion| Self {
            source: self.source.clone(),
            rules: expansion.rules,
            tenants: expansion.tenants,
            requirements: self.requirements.clone(),
            rule_identifiers: self.rule_identifiers.clone(),
            residue: self.residue,
            limits: self.limits,
            erase_connection: None.into(),
            probe_connection: None.into(),
            detected_wal_statements: None.into(),
            reverse_order: false.into(),
            scan_cache: Arc::clone(&self.scan_cache),
            key_cache: KeyCache::default(),
            descendant_key_cache: KeyCache::default(),
            is_read_only: self.is_read_only,
            opt_outs: None,
            writes_opt_outs: self.writes_opt_outs,
            opt_out_purposes: Vec::new(),
            retained: None,
        }))
    }

    async fn read_schemas(
        &self,
        connection: &TargetConnection,
    ) -> Result<SchemaTables, ConnectorError> {
        let tables: Vec<String> = self
            .rules
            .iter()
            .map(|rule| split_table_name(&rule.table).1)
            .collect();
        let parameters: [Parameter<'_>; 1] = [(&tables, Type::TEXT_ARRAY)];
        let rows = self
            .await_query(connection.query(SCHEMAS_SQL, &parameters), ACTION)
            .await?;
        let schemas = rows.iter().map(|row| {
            let tables: Option<Vec<String>> = row.try_get(1)?;
            Ok((row.try_get(0)?, tables.into_iter().flatten().collect()))
        });
        let schemas: Result<SchemaTables, tokio_postgres::Error> = schemas.collect();
        schemas.map_err(|e| ConnectorError::from_postgres(&e, ACTION))
    }

    /// Rejects a rule that matches only columns with per-tenant sequences. Customer 12 of one
    /// tenant is not customer 12 of another, so the rule would erase both.
    async fn reject_per_tenant_ids(
        &self,
        connection: &TargetConnection,
        expansion: &ExpandedRules,
    ) -> Result<(), ConnectorError> {
        let declared = expansion
            .origins
            .iter()
            .filter_map(|origin| self.rules.get(*origin));
        let candidates = declared.zip(&expansion.rules);
        let candidates = candidates.filter(|(declared, rule)| {
            has_pattern(declared) && rule.joined_tables().next().is_none()
        });
        let candidates: Vec<(&TableErasure, &TableErasure)> = candidates.collect();
        let each_column = candidates.iter().flat_map(|(_, rule)| {
            let columns = rule.columns.keys();
            columns.map(|column| (split_table_name(&rule.table), column.as_str()))
        });
        let ((schemas, tables), columns): ((Vec<String>, Vec<String>), Vec<&str>) =
            each_column.unzip();
        let parameters: [Parameter<'_>; 3] = [
            (&schemas, Type::TEXT_ARRAY),
            (&tables, Type::TEXT_ARRAY),
            (&columns, Type::TEXT_ARRAY),
        ];
        let rows = self
            .await_query(
                connection.query(TENANT_SEQUENCE_COLUMNS_SQL, &parameters),
                ACTION,
            )
            .await?;
        let sequence_columns: Result<BTreeSet<i64>, _> =
            rows.iter().map(|row| row.try_get(0)).collect();
        let sequence_columns =
            sequence_columns.map_err(|e| ConnectorError::from_postgres(&e, ACTION))?;
        let mut positions = 1..;
        for (declared, rule) in candidates {
            let rule_positions = positions.by_ref().take(rule.columns.len());
            let sequence_count = rule_positions
                .filter(|position| sequence_columns.contains(position))
                .count();
            if let Some(column) = rule.columns.keys().next()
                && sequence_count == rule.columns.len()
            {
                return Err(ConnectorError::for_batch(refused_error(format!(
                    "{}.{column} is generated by a per-tenant sequence, so the rule for {} would match a different data subject in each \
                     tenant. Match a value that is unique across tenants, such as an email address or a UUID, and use `follow` in the \
                     rules for related tables",
                    rule.table, declared.table
                ))));
            }
        }
        Ok(())
    }

    /// Gives expanded rules their declared names, so that the evidence has one count per rule
    /// instead of one per tenant.
    pub(super) fn with_declared_names(
        &self,
        mut rules: Vec<ResolvedRule>,
        expansion: Option<&ExpandedRules>,
    ) -> Vec<ResolvedRule> {
        let origins = expansion.iter().flat_map(|expansion| &expansion.origins);
        let declared = origins.filter_map(|origin| self.rules.get(*origin));
        for (rule, declared) in rules.iter_mut().zip(declared) {
            rule.name.clone_from(&declared.table);
        }
        rules
    }

    /// Removes the tables without rows from an export's evidence, to keep it short. Exports use the
    /// real table names rather than the declared ones, because `withhold` (the columns to keep out
    /// of exports) is matched against them.
    pub(super) fn without_empty_tenants(&self, mut evidence: Evidence) -> Evidence {
        if self.has_patterns()
            && let Some(mut counts) = evidence.rows()
        {
            counts.retain(|_, count| *count > 0);
            evidence.record(Fact::Rows(counts));
        }
        evidence
    }
}
