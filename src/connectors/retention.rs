//! Wraps a SQL connector to apply the target's `retain` rules.
//!
//! The connector that erases never sees these rules, so neither it nor the erasure journal can
//! mistake one for an erasure rule.

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::{
    Connector, ExportWriter, FailureReason, Presence, Residue, Subject, SubjectResults, TargetError,
};
use domicile_api::rights_targets::{OptOutPurpose, Resolution, RetainRule, TableErasure};
use domicile_erasure::export::TableColumns;
use domicile_erasure::retention::{RetentionRules, SqlReader};
use domicile_ledger::corrections::CorrectionValues;
use domicile_ledger::model::{Evidence, Finding, Identifiers, Severity};

/// Wraps `eraser` if there are `retain` rules. `build_reader` creates a connector to the same
/// database that is used only to read.
pub fn apply_retention<R: SqlReader + 'static>(
    eraser: Box<dyn Connector>,
    erase: &[TableErasure],
    retain: &[RetainRule],
    build_reader: impl Fn(&[TableErasure]) -> R,
) -> Box<dyn Connector> {
    if retain.is_empty() {
        return eraser;
    }
    let retained = Vec::from_iter(retain.iter().map(RetainRule::to_table_rule));
    Box::new(RetainingConnector {
        eraser,
        all_rows: Box::new(build_reader(&[erase, &retained].concat())),
        retained_rows: Box::new(build_reader(&retained)),
        rules: RetentionRules {
            erase: erase.to_vec(),
            retain: retain.to_vec(),
        },
    })
}

struct RetainingConnector {
    eraser: Box<dyn Connector>,
    all_rows: Box<dyn SqlReader>,
    retained_rows: Box<dyn SqlReader>,
    rules: RetentionRules,
}

impl Connector for RetainingConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            if let Some(conflict) = self
                .rules
                .find_conflict(&self.all_rows.read_foreign_keys().await?)
            {
                return Err(TargetError::new(FailureReason::Refused, conflict));
            }
            // Count first, because the erasure may clear the column that leads to the rows.
            let counts = self.retained_rows.count_rows(subjects).await?;
            let mut results = self.eraser.erase(subjects).await?;
            for (index, result) in results.iter_mut().enumerate() {
                let retained = self.rules.to_evidence(&counts, index);
                if let Ok(Evidence(fields)) = result
                    && !retained.is_empty()
                {
                    fields.insert(Evidence::RETAINED.into(), retained.into());
                    fields.insert(Evidence::FOUND.into(), true.into());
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

    fn opt_out<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        purposes: &'a [OptOutPurpose],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.eraser.opt_out(subjects, purposes)
    }

    fn correct<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        values: &'a [CorrectionValues],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.eraser.correct(subjects, values)
    }

    fn resolve<'a>(
        &'a self,
        resolution: &'a Resolution,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Vec<Identifiers>>, TargetError>> {
        self.eraser.resolve(resolution, subjects)
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        async move {
            let mut findings = self.eraser.check().await?;
            let foreign_keys = async {
                self.retained_rows.count_rows(&[]).await?;
                self.all_rows.read_foreign_keys().await
            };
            match foreign_keys.await {
                Ok(foreign_keys) => self.rules.revise_findings(&foreign_keys, &mut findings),
                Err(error)
                    if matches!(
                        error.reason,
                        FailureReason::Missing | FailureReason::Refused
                    ) =>
                {
                    findings.insert(0, Finding::new(Severity::Blocking, error.detail));
                }
                Err(error) => return Err(error),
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
