//! Wraps a connector to record the identifiers that an erasure or export did not search by.
//!
//! A target's rules can find a data subject by alternative identifiers, such as a customer ID or an
//! email address. A request with only the customer ID misses data that is stored under the email
//! address alone. Connectors also skip the rules whose identifier identity resolution has waived.
//! The wrapper notes the missing identifier in the evidence (the stored record of the operation),
//! so that the evidence does not overstate the search.

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::{Connector, ExportWriter, Presence, Residue, Subject, SubjectResults, TargetError};
use domicile_api::rights_targets::IdentifierRequirements;
use domicile_erasure::guards::ErasureGuards;
use domicile_requests::evidence::{Evidence, Fact};
use domicile_requests::model::Finding;
use domicile_requests::workflow_file::Target;

/// Wraps `inner`, the connector of `target`.
pub fn report_unsearched(inner: Box<dyn Connector>, target: &Target) -> Box<dyn Connector> {
    Box::new(UnsearchedReporter {
        inner,
        requirements: target.system.requirements(),
    })
}

/// Delegates to `inner`, and annotates the evidence of exports and of probes (the reads that verify
/// an erasure) that find no data.
struct UnsearchedReporter {
    inner: Box<dyn Connector>,
    requirements: IdentifierRequirements,
}

impl UnsearchedReporter {
    /// Records the identifiers that the target's rules use and that this request lacks.
    fn annotate(&self, subject: Subject<'_>, evidence: &mut Evidence) {
        let has_identifier = |name: &str| subject.identifiers.has(name);
        let unsearched = self.requirements.unsearched(has_identifier);
        if !unsearched.is_empty() {
            let owned = unsearched
                .into_iter()
                .map(|(table, names)| (table.into(), names.into_iter().map(Into::into).collect()));
            evidence.record(Fact::MissingIdentifiers(owned.collect()));
        }
    }
}

impl Connector for UnsearchedReporter {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.inner.erase(subjects)
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.inner.erase_guarded(subjects, guards)
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        async move {
            let mut results = self.inner.probe(subjects, erased).await?;
            for (subject, result) in subjects.iter().zip(&mut results) {
                if let Ok(Presence::Absent { evidence, .. }) = result {
                    self.annotate(*subject, evidence);
                }
            }
            Ok(results)
        }
        .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_guarded(subject, ErasureGuards::default(), writer)
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        async move {
            let mut evidence = self.inner.export_guarded(subject, guards, writer).await?;
            self.annotate(subject, &mut evidence);
            Ok(evidence)
        }
        .boxed()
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
