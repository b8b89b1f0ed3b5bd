//! Writes and verifies opt-outs in MySQL.

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};

use super::{MySqlConnector, quote_identifier, quote_table_name};
use crate::bisection::ConnectorError;
use crate::connector::{Presence, Subject, SubjectResults};
use crate::guards::ErasureGuards;
use crate::opt_out::{OptOutWriter, SqlOptOuts, list_rule_identifiers};
use domicile_api::rights_targets::{IdentifierRequirements, TableErasure};
use domicile_requests::evidence::Evidence;
use domicile_shared::target_error::TargetError;

impl MySqlConnector {
    #[must_use]
    pub fn with_opt_outs(self, opt_outs: Box<SqlOptOuts>) -> Self {
        Self {
            opt_outs: Some(opt_outs),
            ..self
        }
    }
}

impl OptOutWriter for MySqlConnector {
    fn set_rules(&mut self, rules: Vec<TableErasure>, requirements: IdentifierRequirements) {
        // The cache covers only the databases of the rules' tables.
        if !rules
            .iter()
            .map(|rule| &rule.table)
            .eq(self.rules.iter().map(|rule| &rule.table))
        {
            *self.foreign_keys.get_mut() = None;
        }
        self.rule_identifiers = list_rule_identifiers(&rules);
        self.rules = rules;
        self.requirements = requirements;
        self.writes_opt_outs = true;
    }

    fn write<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_subjects(subjects, ErasureGuards::default())
            .boxed()
    }

    fn read_back<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        written: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_subjects(subjects, written).boxed()
    }

    fn validate_rules(&self) -> BoxFuture<'_, Result<(), TargetError>> {
        let validate = async move {
            let (mut connection, _) = self
                .acquire_connection(&mut None, "domicile-rights-checker")
                .await?;
            self.load_rules(&mut connection).await?;
            for rule in &self.rules {
                for name in &rule.clear_columns {
                    // EXPLAIN requires the privileges of the statement, but does not run it.
                    let (table, column) = (quote_table_name(&rule.table), quote_identifier(name));
                    let sql = format!("EXPLAIN UPDATE {table} SET {column} = {column} WHERE FALSE");
                    connection
                        .execute(&sql, &format!("update {}.{name}", rule.table))
                        .await?;
                }
            }
            Ok(())
        };
        validate
            .map_err(|error: ConnectorError| error.failure)
            .boxed()
    }
}
