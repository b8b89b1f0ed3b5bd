//! Checks a MySQL target's rules against the catalog and the binary log settings, and reports
//! findings. Changes nothing.

use std::collections::BTreeSet;

use mysql_async::{Row, Value};

use super::MySql;
use super::catalogue::{Catalogue, Name};
use super::connection::Connection;
use super::rules::{Rule, name};
use domicile_api::rights_targets::TableErasure;
use domicile_erasure::along::multi_party_warnings;
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_erasure::kinds::{discriminator_column, missing_filter_finding};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

impl MySql {
    /// Returns the findings for all rules and for the server.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let name = "domicile-rights-checker";
        let mut connection = Connection::open(&self.credentials, &self.limits, name).await?;
        let server = connection.server().await.map_err(|f| f.failure)?;
        let mut findings = Vec::new();
        // Refresh the foreign key cache. Later erasures reuse what this check reads.
        *self.foreign_keys.lock().await = None;
        match self.look(&mut connection).await.map_err(|f| f.failure) {
            Ok((rules, seen)) => {
                findings.extend(self.take_others(&seen, &connection.database));
                let coverage = Box::pin(self.coverage(&mut connection, rules.clone(), seen)).await;
                findings.extend(coverage.map_err(|fault| fault.failure)?);
                findings.extend(rules.iter().filter_map(without_index));
                findings.extend(cannot_compare(&mut connection, &rules).await?);
                findings.extend(self.go_all_the_same(&mut connection).await?);
            }
            Err(failure) if matches!(failure.reason, FailureReason::Missing | FailureReason::Refused) => {
                findings.push(Finding::new(Severity::Blocking, failure.detail));
            }
            Err(failure) => return Err(failure),
        }
        let logs = connection.logs(&server).await.map_err(|f| f.failure)?;
        findings.extend(logs.omission());
        findings.extend(
            logs.advice()
                .map(|words| Finding::new(Severity::Advice, words)),
        );
        if self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "deleted rows remain in the server's files and backups for some time. Set residueDays to the number of days that \
                     they remain. Without residueDays, Domicile assumes {DEFAULT_RESIDUE_DAYS} days"
                ),
            ));
        }
        findings.dedup();
        Ok(findings)
    }

    /// Reports rules that could erase rows that do not belong to the data subject.
    fn take_others(&self, seen: &Catalogue, database: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for rule in &self.rules {
            let Some(table) = seen.tables.get(&name(&rule.table, database)) else {
                continue;
            };
            // A foreign key column holds the IDs of one table only, so it cannot be polymorphic.
            let own = seen.keys.iter().filter(|key| key.table == table.number);
            let refers = own.filter(|key| key.refers_to.is_some());
            let refers: BTreeSet<&String> = refers.flat_map(|key| &key.columns).collect();
            let by = rule.columns.keys().chain(rule.follow.keys());
            for column in by.filter(|column| !refers.contains(column)) {
                let mut names: Vec<&str> = table.columns.keys().map(String::as_str).collect();
                names.sort_unstable();
                if let Some(kind) = discriminator_column(column, names)
                    && !rule.only.contains_key(kind)
                    && !rule.columns.contains_key(kind)
                {
                    findings.push(missing_filter_finding(&rule.table, column, kind));
                }
            }
        }
        let advice = multi_party_warnings(&self.rules).into_iter();
        findings.extend(advice.map(|words| Finding::new(Severity::Advice, words)));
        findings
    }

    /// Reports tables whose rows the rules keep, but that `ON DELETE CASCADE` deletes together with
    /// their parents.
    async fn go_all_the_same(&self, connection: &mut Connection) -> Result<Vec<Finding>, TargetError> {
        let database = connection.database.clone();
        let named = |rule: &TableErasure| name(&rule.table, &database);
        let (keeping, deleting): (Vec<_>, Vec<_>) = self
            .rules
            .iter()
            .partition(|rule| !rule.clear_columns.is_empty());
        let gone: BTreeSet<Name> = deleting.into_iter().map(named).collect();
        let kept: BTreeSet<Name> = keeping.into_iter().map(named).collect();
        let mut findings = Vec::new();
        for (schema, table) in kept.difference(&gone) {
            let parameters = vec![Value::from(schema), Value::from(table)];
            let mut keys: Vec<(String, Name)> = Vec::new();
            let take = |row: Row| {
                let (key, schema, table) = mysql_async::from_row(row);
                keys.push((key, (schema, table)));
                true
            };
            let (within, doing) = (self.patience(), "read the foreign keys");
            let read = connection.each(CASCADES, parameters, within, doing, take);
            read.await.map_err(|fault| fault.failure)?;
            for (key, parent) in keys.into_iter().filter(|(_, parent)| gone.contains(parent)) {
                let parent = parent.1;
                let words = format!(
                    "the rules keep the rows of {table} and only clear columns, but these rows are deleted with those of {parent}, \
                     because foreign key {key} is ON DELETE CASCADE. If the rows must be kept, change the foreign key to ON DELETE SET \
                     NULL"
                );
                findings.push(Finding::new(Severity::Advice, words));
            }
        }
        Ok(findings)
    }
}

const CASCADES: &str = "SELECT CONSTRAINT_NAME, UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME \
     FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = ? AND TABLE_NAME = ? AND DELETE_RULE = 'CASCADE'";

/// Reports a comparison mode that needs `REGEXP_REPLACE`, if the server lacks that function.
async fn cannot_compare(
    connection: &mut Connection,
    rules: &[Rule],
) -> Result<Option<Finding>, TargetError> {
    let mut columns = rules.iter().flat_map(|rule| &rule.columns);
    if !columns.any(|column| column.comparing.needs_patterns()) {
        return Ok(None);
    }
    let tried = connection.run(
        "SELECT REGEXP_REPLACE('', 'a', '')",
        "check for REGEXP_REPLACE support",
    );
    match tried.await {
        Err(fault) if fault.connection_broken => Err(fault.failure),
        Err(_) => {
            let words = "the server cannot normalize phone numbers for comparison, which requires REGEXP_REPLACE (MySQL 8.0 or later): \
                         store the numbers in one format, and remove the column from `compare`";
            Ok(Some(Finding::new(Severity::Blocking, words)))
        }
        Ok(()) => Ok(None),
    }
}

/// Reports a rule for which every batch scans the whole table.
fn without_index(rule: &Rule) -> Option<Finding> {
    let serves = |column: &super::rules::Column| column.indexed && column.comparing.is_plain();
    if rule.columns.is_empty() || !rule.follows.is_empty() || rule.columns.iter().any(serves) {
        return None;
    }
    let columns: Vec<&str> = rule.columns.iter().map(|c| c.name.as_str()).collect();
    let columns = columns.join(", ");
    let plain = rule.columns.iter().any(|c| c.comparing.is_plain());
    let words = if plain {
        format!(
            "each erasure scans all of {}, because no index begins with {columns}: create one",
            rule.name
        )
    } else {
        format!(
            "each erasure scans all of {}, because no index can support the `compare` setting for {columns}: store the values in one \
             format, and remove the column from `compare`",
            rule.name
        )
    };
    Some(Finding::new(Severity::Advice, words))
}
