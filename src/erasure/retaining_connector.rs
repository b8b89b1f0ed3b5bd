//! Wraps a SQL connector to apply the target's `retain` rules.
//!
//! The connector that erases has these rules only inside a reader, so neither it nor the erasure
//! journal can mistake one for an erasure rule.

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::connector::rule_error_to_finding;
use crate::export::TableColumns;
use crate::guards::ErasureGuards;
use crate::retention::{RetentionRules, SqlReader};
use crate::{Connector, ExportWriter, Presence, Residue, Subject, SubjectResults};
use domicile_api::rights_targets::{RetainRule, TableErasure};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_requests::model::Finding;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Wraps `eraser` if there are `retain` rules. `build_reader` creates a connector to the same
/// database that is used only to read.
pub fn apply_retention<R: SqlReader + 'static>(
    eraser: R,
    erase: &[TableErasure],
    retain: &[RetainRule],
    build_reader: impl Fn(&[TableErasure]) -> R,
) -> Box<dyn Connector> {
    if retain.is_empty() {
        return Box::new(eraser);
    }
    let retained = Vec::from_iter(retain.iter().map(RetainRule::to_table_rule));
    Box::new(RetainingConnector {
        eraser: Box::new(eraser.protecting(build_reader(&retained))),
        all_rows: build_reader(&[erase, &retained].concat()),
        retained_rows: build_reader(&retained),
        rules: RetentionRules {
            erase: erase.to_vec(),
            retain: retain.to_vec(),
        },
    })
}

struct RetainingConnector<R> {
    eraser: Box<dyn Connector>,
    all_rows: R,
    retained_rows: R,
    rules: RetentionRules,
}

impl<R: SqlReader> Connector for RetainingConnector<R> {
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
        async move {
            // Count first, because the erasure may clear the column that leads to the rows.
            let (foreign_keys, counts) = self
                .retained_rows
                .read_retention(&self.all_rows, subjects)
                .await?;
            if let Some(conflict) = self.rules.find_conflict(&foreign_keys) {
                return Err(TargetError::new(FailureReason::Refused, conflict));
            }
            let mut results = self.eraser.erase_guarded(subjects, guards).await?;
            for (index, result) in results.iter_mut().enumerate() {
                let retained = self.rules.to_evidence(&counts, index);
                if let Ok(evidence) = result
                    && !retained.is_empty()
                {
                    evidence.extend([Fact::Retained(retained), Fact::Found(true)]);
                }
            }
            Ok(results)
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.eraser.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.all_rows.export(subject, writer)
    }

    fn table_columns<'a>(
        &'a self,
        tables: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<TableColumns>, TargetError>> {
        self.all_rows.table_columns(tables)
    }

    fn inner(&self) -> Option<&dyn Connector> {
        Some(&*self.eraser)
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        async move {
            let mut findings = self.eraser.check().await?;
            match self.retained_rows.read_retention(&self.all_rows, &[]).await {
                Ok((foreign_keys, _)) => self.rules.revise_findings(&foreign_keys, &mut findings),
                Err(error) => findings.insert(0, rule_error_to_finding(error)?),
            }
            findings.dedup();
            Ok(findings)
        }
        .boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.eraser.residue()
    }
}
