//! Writes and verifies opt-outs in PostgreSQL.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};

use super::error::ConnectorError;
use super::keys::KeyCache;
use super::rules::refused_error;
use super::{PostgreSqlConnector, statements, with_timeout};
use crate::connector::{Presence, Subject, SubjectResults};
use crate::guards::ErasureGuards;
use crate::opt_out::{OptOutWriter, SqlOptOuts, list_rule_identifiers};
use domicile_api::rights_targets::{IdentifierRequirements, OptOutPurpose, TableErasure};
use domicile_requests::evidence::Evidence;
use domicile_shared::target_error::TargetError;

/// The SQLSTATE class for invalid values.
const DATA_EXCEPTION_CLASS: &str = "22";

impl PostgreSqlConnector {
    #[must_use]
    pub fn with_opt_outs(self, opt_outs: Box<SqlOptOuts>) -> Self {
        Self {
            opt_outs: Some(opt_outs),
            ..self
        }
    }
}

impl OptOutWriter for PostgreSqlConnector {
    fn set_rules(&mut self, rules: Vec<TableErasure>, requirements: IdentifierRequirements) {
        self.rule_identifiers = list_rule_identifiers(&rules);
        self.rules = rules;
        self.requirements = requirements;
        self.key_cache = KeyCache::default();
        self.writes_opt_outs = true;
    }

    fn set_purposes(&mut self, purposes: Vec<Vec<OptOutPurpose>>) {
        self.opt_out_purposes = purposes;
    }

    fn write<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_all(subjects, ErasureGuards::default()).boxed()
    }

    fn read_back<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        written: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_all(subjects, written).boxed()
    }

    fn validate_rules(&self) -> BoxFuture<'_, Result<(), TargetError>> {
        let validate = async move {
            let action = "check the rules";
            let connection = self
                .connect("domicile-rights-checker")
                .await
                .map_err(ConnectorError::for_batch)?;
            let client = &connection.session.client;
            let begin_sql = self.begin_read_only_sql();
            let transaction = self
                .begin(&connection, &begin_sql, statements::NO_OP_SQL)
                .await?;
            // All tenants have the same values.
            let mut checked = BTreeSet::new();
            for rule in &transaction.rules {
                for column in &rule.cleared_columns {
                    let sql = format!("SELECT {}", column.value_sql());
                    if !checked.insert(sql.clone()) {
                        continue;
                    }
                    match with_timeout(self.limits.response, client.batch_execute(&sql), action)
                        .await?
                    {
                        Err(error)
                            if error.code().is_some_and(|state| {
                                state.code().starts_with(DATA_EXCEPTION_CLASS)
                            }) =>
                        {
                            let message = format!(
                                "the `set` value for {}.{} is not valid for the column's type: correct the value",
                                rule.name, column.column
                            );
                            return Err(ConnectorError::for_batch(refused_error(message)));
                        }
                        result => {
                            result
                                .map_err(|error| ConnectorError::from_postgres(&error, action))?;
                        }
                    }
                }
            }
            self.await_query(client.batch_execute("COMMIT"), action)
                .await
        };
        validate.map_err(|error| error.failure).boxed()
    }
}
