//! Gives a fixture's connector the accepted omissions that a worker would pass to it.

use domicile::connectors::{
    Connector, ExportWriter, Presence, Residue, Subject, SubjectResults, TargetError,
};
use domicile::erasure::guards::ErasureGuards;
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Finding;
use futures::future::BoxFuture;

/// Applies `accepted` to the calls that bring no guards of their own.
pub struct AcceptingConnector {
    pub inner: Box<dyn Connector>,
    pub accepted: &'static [&'static str],
}

impl AcceptingConnector {
    fn guards(&self) -> ErasureGuards<'static> {
        ErasureGuards {
            accepted_omissions: self.accepted,
            ..ErasureGuards::default()
        }
    }
}

impl Connector for AcceptingConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_guarded(subjects, self.guards())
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
        self.inner.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_guarded(subject, self.guards(), writer)
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.inner.export_guarded(subject, guards, writer)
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
