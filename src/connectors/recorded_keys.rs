//! Wraps a SQL connector so that a repeated erasure also acts on the keys that an earlier one recorded.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::{
    Connector, ExportWriter, FailureReason, Presence, Residue, Subject, SubjectResults, TargetError,
};
use domicile_api::rights_targets::TableErasure;
use domicile_erasure::export::TableColumns;
use domicile_erasure::guards::ErasureGuards;
use domicile_erasure::row_keys::{is_key_name, rule_by_key};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Finding;

/// `build` creates a connector to the target with the given erasure rules.
pub fn use_recorded_keys(
    rules: &[TableErasure],
    build: impl Fn(&[TableErasure]) -> Box<dyn Connector> + Send + Sync + 'static,
) -> Box<dyn Connector> {
    Box::new(KeyedConnector {
        inner: build(rules),
        rules: rules.to_vec(),
        build,
    })
}

struct KeyedConnector<B> {
    inner: Box<dyn Connector>,
    rules: Vec<TableErasure>,
    build: B,
}

impl<B: Fn(&[TableErasure]) -> Box<dyn Connector> + Send + Sync> Connector for KeyedConnector<B> {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_guarded(subjects, ErasureGuards::default())
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let pairs = || {
            subjects
                .iter()
                .flat_map(|subject| subject.identifiers.iter())
        };
        // Another person may have taken over a user name, or a cleared row that is no account.
        let is_generated =
            |value: &str| value.parse::<i64>().is_ok() || uuid::Uuid::try_parse(value).is_ok();
        let is_final = |rule: &&TableErasure| {
            rule.clear_columns.is_empty()
                || guards
                    .resolution
                    .is_some_and(|r| r.table.as_ref() == Some(&rule.table))
        };
        let mut by_key = Vec::new();
        for name in BTreeSet::from_iter(pairs().map(|(name, _)| name)) {
            if is_key_name(name)
                && pairs().all(|(other, value)| other != name || is_generated(value))
            {
                by_key.extend(
                    self.rules
                        .iter()
                        .filter(is_final)
                        .filter_map(|rule| rule_by_key(rule, name)),
                );
            }
        }
        if by_key.is_empty() {
            return self.inner.erase_guarded(subjects, guards);
        }
        async move {
            let connector = (self.build)(&[&self.rules[..], &by_key].concat());
            match connector.erase_guarded(subjects, guards).await {
                // The key's column has been dropped or renamed since.
                Err(error) if error.reason == FailureReason::Missing => {
                    self.inner.erase_guarded(subjects, guards).await
                }
                result => result,
            }
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.inner.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.inner.export(subject, writer)
    }

    fn table_columns<'a>(
        &'a self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        self.inner.table_columns(tables)
    }

    fn inner(&self) -> Option<&dyn Connector> {
        Some(&*self.inner)
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.inner.check()
    }

    fn residue(&self) -> Option<Residue> {
        self.inner.residue()
    }
}
