//! Provides a stand-in connector for a target system whose real connector cannot be created, for
//! example because its erasure rules are contradictory.
//!
//! Every call fails with the same error, so the waiting privacy requests report the cause as they
//! would for any other failing target.

use futures::future::{BoxFuture, ready};

use domicile_api::rights_targets::OptOutPurpose;
use domicile_connectors::{
    Connector, ExportWriter, FailureReason, Presence, Residue, Subject, SubjectResults, TargetError,
};
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{CorrectionValues, Finding, Identifiers};
use domicile_requests::workflow_file::Resolution;

/// A connector that fails every call.
pub struct FailingConnector(TargetError);

impl FailingConnector {
    /// Creates a connector that fails with `cause`, which must not contain personal data.
    #[must_use]
    pub fn new(cause: &str) -> Self {
        let message = format!("failed to initialize the connector for this target: {cause}");
        Self(TargetError::new(FailureReason::Refused, message))
    }

    fn fail<T: Send + 'static>(&self) -> BoxFuture<'_, Result<T, TargetError>> {
        Box::pin(ready(Err(self.0.clone())))
    }
}

impl Connector for FailingConnector {
    fn erase<'a>(
        &'a self,
        _: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.fail()
    }

    fn probe<'a>(
        &'a self,
        _: &'a [Subject<'a>],
        _: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.fail()
    }

    fn export<'a>(
        &'a self,
        _: Subject<'a>,
        _: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.fail()
    }

    fn opt_out<'a>(
        &'a self,
        _subjects: &'a [Subject<'a>],
        _purposes: &'a [OptOutPurpose],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.fail()
    }

    fn correct<'a>(
        &'a self,
        _subjects: &'a [Subject<'a>],
        _values: &'a [CorrectionValues],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.fail()
    }

    fn resolve<'a>(
        &'a self,
        _: &'a Resolution,
        _: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Vec<Identifiers>>, TargetError>> {
        self.fail()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.fail()
    }

    fn residue(&self) -> Option<Residue> {
        None
    }
}
