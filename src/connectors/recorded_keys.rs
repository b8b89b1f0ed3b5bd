//! Wraps a SQL connector so that it also finds rows by their primary keys: those that an earlier erasure
//! recorded, and those of the accounts that staff selected among several with one address.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::{
    Connector, ExportWriter, FailureReason, Presence, Residue, Subject, SubjectResults, TargetError,
};
use domicile_api::rights_targets::TableErasure;
use domicile_erasure::export::TableColumns;
use domicile_erasure::guards::ErasureGuards;
use domicile_erasure::row_keys::{is_generated_key, is_key_name, rule_by_key};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Finding;
use domicile_requests::resolution::derived::AccountKey;

/// `build` creates a connector to the target with the given erasure rules.
pub fn use_recorded_keys(
    target: &str,
    rules: &[TableErasure],
    build: impl Fn(&[TableErasure]) -> Box<dyn Connector> + Send + Sync + 'static,
) -> Box<dyn Connector> {
    Box::new(KeyedConnector {
        target: target.to_owned(),
        inner: build(rules),
        rules: rules.to_vec(),
        build,
    })
}

struct KeyedConnector<B> {
    target: String,
    inner: Box<dyn Connector>,
    rules: Vec<TableErasure>,
    build: B,
}

impl<B: Fn(&[TableErasure]) -> Box<dyn Connector>> KeyedConnector<B> {
    /// Returns a copy of each rule of the account table that searches by the subjects' [`AccountKey`]s.
    fn selection_rules(&self, subjects: &[Subject<'_>]) -> Vec<TableErasure> {
        let pairs = subjects.iter().flat_map(|s| s.identifiers.iter());
        let names: BTreeSet<&str> = pairs
            .map(|(name, _)| name)
            .filter(|name| AccountKey::is_name(name))
            .collect();
        let by_key = |rule: &TableErasure| {
            let key = AccountKey {
                target: &self.target,
                table: &rule.table,
            };
            let columns: BTreeMap<String, String> = names
                .iter()
                .filter_map(|name| Some((key.column(name)?.to_owned(), (*name).to_owned())))
                .collect();
            (!columns.is_empty() && rule.is_plain_search()).then(|| TableErasure {
                columns,
                compare: Vec::new(),
                ..rule.clone()
            })
        };
        self.rules.iter().filter_map(by_key).collect()
    }

    /// Returns a connector that has the `added` rules too, unless there are none.
    fn extend(&self, added: &[TableErasure]) -> Option<Box<dyn Connector>> {
        (!added.is_empty()).then(|| (self.build)(&[&self.rules[..], added].concat()))
    }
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
        // Another person may have taken over a cleared row that is no account.
        let is_final = |rule: &&TableErasure| {
            rule.clear_columns.is_empty()
                || guards
                    .resolution
                    .is_some_and(|r| r.table.as_ref() == Some(&rule.table))
        };
        let mut by_key = Vec::new();
        for name in BTreeSet::from_iter(pairs().map(|(name, _)| name)) {
            if is_key_name(name)
                && pairs().all(|(other, value)| other != name || is_generated_key(value))
            {
                by_key.extend(
                    self.rules
                        .iter()
                        .filter(is_final)
                        .filter_map(|rule| rule_by_key(rule, name)),
                );
            }
        }
        async move {
            let selection = self.selection_rules(subjects);
            if !by_key.is_empty() {
                let connector = (self.build)(&[&self.rules[..], &selection, &by_key].concat());
                match connector.erase_guarded(subjects, guards).await {
                    // The key's column has been dropped or renamed since.
                    Err(error) if error.reason == FailureReason::Missing => {}
                    result => return result,
                }
            }
            let extended = self.extend(&selection);
            let connector = extended.as_ref().unwrap_or(&self.inner);
            connector.erase_guarded(subjects, guards).await
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        async move {
            let extended = self.extend(&self.selection_rules(subjects));
            let connector = extended.as_ref().unwrap_or(&self.inner);
            connector.probe(subjects, erased).await
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        async move {
            let extended = self.extend(&self.selection_rules(&[subject]));
            let connector = extended.as_ref().unwrap_or(&self.inner);
            connector.export(subject, writer).await
        }
        .boxed()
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
