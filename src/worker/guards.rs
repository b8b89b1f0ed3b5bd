//! Applies what the ledger and the workflow know to a batch of erasures: the legal holds, the URL that
//! the operator has compared, the check for several accounts, the schema that the last coverage scan saw, and
//! the keys of erased rows.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use futures::FutureExt as _;
use futures::future::BoxFuture;

use domicile_api::rights_targets::files;
use domicile_connectors::accounts::ambiguity::AccountGuard;
use domicile_connectors::credentials::read_secret;
use domicile_connectors::guards::{ErasureGuards, is_target_change};
use domicile_connectors::row_keys::take_keys;
use domicile_connectors::{
    Connector, ExportWriter, FailureReason, Presence, Residue, Subject, SubjectResults,
    TargetError, merge_results,
};
use domicile_ledger::Ledger;
use domicile_ledger::encryption::Keyring;
use domicile_requests::evidence::Evidence;
use domicile_requests::identifier_variants::{fold, normalize};
use domicile_requests::model::Identifiers;
use domicile_requests::workflow_file::{TargetLocation, Workflow};

/// The data subjects under a legal hold at one target.
#[derive(Default)]
pub struct HeldSubjects {
    /// The ledger's digest of the holds, and the workflow under whose names they were decrypted.
    version: Option<(String, Workflow)>,
    pub subjects: Vec<Identifiers>,
    spellings: BTreeSet<(String, String)>,
    /// The identifier names of each of the target's rules.
    rule_names: Vec<Vec<String>>,
    /// Set if a rule could erase a held data subject's rows without matching the hold.
    unevaluable: Option<TargetError>,
}

/// Returns an error that pauses the whole target.
fn blocked(cause: &str) -> TargetError {
    TargetError::new(
        FailureReason::Missing,
        format!("erasures are suspended, because {cause}"),
    )
}

/// Fails if the mounted URL names another location than the one that the operator has compared with those of
/// other workflows. A changed Secret can reach a worker before the suspension that it causes.
pub fn check_url(
    workflow: &Workflow,
    target: &str,
    credentials_dir: &Path,
) -> Result<(), TargetError> {
    let Some(compared) = workflow.sharing.compared_urls.get(target) else {
        return Ok(());
    };
    let url = read_secret(credentials_dir, files::URL)?;
    if TargetLocation::from_url(&url) == *compared {
        return Ok(());
    }
    Err(blocked(
        "the server or database in the target's URL has changed, and another workflow may have legal holds there. The operator \
         checks that within about two minutes. If the workflow is paused or invalid, resume or correct it",
    ))
}

impl HeldSubjects {
    /// Loads the holds that a claim has reported as `digest`. Fails if some holds may be unknown, or
    /// cannot match.
    pub async fn refresh(
        &mut self,
        (ledger, keys): (&Ledger, &Keyring),
        workflow: &Workflow,
        target: &str,
        digest: Option<String>,
    ) -> Result<(), TargetError> {
        if workflow.suspends_erasures() {
            return Err(blocked(
                "the ledger lacks legal holds that may apply, or a rule is invalid: see the Ready condition",
            ));
        }
        let Some(digest) = digest else {
            *self = Self::default();
            return Ok(());
        };
        if self
            .version
            .as_ref()
            .is_none_or(|(d, w)| *d != digest || w != workflow)
        {
            let holds = ledger.active_holds(keys, target).await;
            let holds = holds
                .map_err(|error| blocked(&format!("the legal holds cannot be read: {error}")))?;
            let targets = workflow.targets.iter().filter(|t| t.name == target);
            self.rule_names = Vec::from_iter(targets.flat_map(|t| t.system.needs()));
            self.unevaluable = holds.iter().find_map(|hold| {
                let names = self.rule_names.iter().find(|names| !hold.can_evaluate(names))?;
                Some(blocked(&format!(
                    "the legal hold {} lacks {}, by which a rule erases: place the hold again with that identifier, or as incomplete if \
                     the data subject has none, and then release the original",
                    hold.id,
                    names.join(" and ")
                )))
            });
            self.subjects = holds.into_iter().map(|hold| hold.spellings).collect();
            let pairs = self.subjects.iter().flat_map(Identifiers::iter);
            self.spellings = pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect();
            self.version = Some((digest, workflow.clone()));
        }
        let is_declared = |name: &String| {
            workflow.identifiers.contains(name)
                || workflow
                    .former_identifiers
                    .iter()
                    .any(|former| former.name == *name)
        };
        match self.spellings.iter().find(|(name, _)| !is_declared(name)) {
            None => self.unevaluable.clone().map_or(Ok(()), Err),
            Some((name, _)) => Err(blocked(&format!(
                "a legal hold uses the identifier {name}, which the workflow no longer has: add {{name: {name}, renamedTo: NEW}} to \
                 spec.formerIdentifiers"
            ))),
        }
    }

    /// Returns the held subjects. A hold that has only a part of a rule's identifiers, such as a customer
    /// ID without a tenant, gets the rest from the `batch`, whose erasure could reach its rows there.
    fn complete(&self, batch: &[Subject<'_>]) -> Vec<Identifiers> {
        let is_partial = |name: &&String| {
            !self
                .rule_names
                .iter()
                .any(|names| names == &[name.as_str()])
        };
        let complete = |held: &Identifiers| {
            let rules = self
                .rule_names
                .iter()
                .filter(|names| names.iter().any(|name| held.has(name)));
            let missing = Vec::from_iter(
                rules
                    .flatten()
                    .filter(|name| !held.has(name))
                    .filter(is_partial),
            );
            let mut completed = held.clone();
            for subject in batch.iter().filter(|_| !missing.is_empty()) {
                completed.merge(
                    &subject
                        .identifiers
                        .only(|name| missing.iter().any(|m| *m == name)),
                );
            }
            completed
        };
        self.subjects.iter().map(complete).collect()
    }

    /// The ledger withholds such requests, unless they were submitted before a rename was declared.
    fn covers(&self, subject: &Identifiers) -> bool {
        !self.spellings.is_empty()
            && subject.iter().any(|(name, value)| {
                let mut forms = fold(value).into_iter().chain([normalize(value)]);
                forms.any(|form| self.spellings.contains(&(name.to_owned(), form)))
            })
    }
}

/// A target's connector for the duration of one batch.
pub struct GuardedConnector<'g> {
    connector: &'g dyn Connector,
    credentials_dir: &'g Path,
    holds: Result<&'g HeldSubjects, TargetError>,
    accounts: AccountGuard<'g>,
    guards: ErasureGuards<'g>,
    row_keys: Mutex<BTreeMap<Identifiers, Identifiers>>,
    target_changed: AtomicBool,
}

impl<'g> GuardedConnector<'g> {
    #[must_use]
    pub fn new(
        connector: &'g dyn Connector,
        credentials_dir: &'g Path,
        holds: Result<&'g HeldSubjects, TargetError>,
        accounts: AccountGuard<'g>,
        guards: ErasureGuards<'g>,
    ) -> Self {
        let guards = ErasureGuards {
            returns_keys: true,
            ..guards
        };
        Self {
            connector,
            credentials_dir,
            holds,
            accounts,
            guards,
            row_keys: Mutex::default(),
            target_changed: AtomicBool::new(false),
        }
    }

    /// Returns whether an erasure was rolled back because the last coverage scan is outdated.
    pub fn has_target_changed(&self) -> bool {
        self.target_changed.load(Ordering::Relaxed)
    }

    /// Returns the keys of the rows that this batch has erased for a data subject.
    pub fn row_keys(&self, subject: &Identifiers) -> Identifiers {
        let keys = self.row_keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.get(subject).cloned().unwrap_or_default()
    }

    async fn erase_unless_held(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let holds = self.holds.clone()?;
        let held = || {
            TargetError::new(
                FailureReason::LegalHold,
                "the data subject is under a legal hold",
            )
        };
        let mut failures = Box::pin(self.accounts.check(self.connector, subjects)).await?;
        for (subject, failure) in subjects.iter().zip(&mut failures) {
            if holds.covers(subject.identifiers) {
                *failure = Some(held());
            }
        }
        let allowed = subjects
            .iter()
            .zip(&failures)
            .filter(|(_, failure)| failure.is_none());
        let allowed = Vec::from_iter(allowed.map(|(subject, _)| *subject));
        let note = |error: &TargetError| {
            self.target_changed
                .fetch_or(is_target_change(error), Ordering::Relaxed);
        };
        let guards = ErasureGuards {
            held: &holds.complete(&allowed),
            ..self.guards
        };
        // The connector reads the URL again for each call.
        let (workflow, target) = (self.accounts.workflow, self.accounts.target);
        check_url(workflow, target, self.credentials_dir)?;
        let mut results = self
            .connector
            .erase_guarded(&allowed, guards)
            .await
            .inspect_err(note)?;
        let mut row_keys = self.row_keys.lock().unwrap_or_else(PoisonError::into_inner);
        for (subject, result) in allowed.iter().zip(&mut results) {
            match result.as_mut().map(take_keys) {
                Ok(keys) if keys.is_empty() => {}
                Ok(keys) => row_keys
                    .entry(subject.identifiers.clone())
                    .or_default()
                    .merge(&keys),
                Err(error) => note(error),
            }
        }
        // The caller rejects a response with too many or too few results.
        Ok(if results.len() == allowed.len() {
            merge_results(failures, results)
        } else {
            Vec::new()
        })
    }
}

impl Connector for GuardedConnector<'_> {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_unless_held(subjects).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.connector.probe(subjects, erased)
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.connector.export(subject, writer)
    }

    fn residue(&self) -> Option<Residue> {
        self.connector.residue()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn hold_gets_its_missing_tenant_from_the_batch_but_no_identifier_of_a_person() {
        let holds = HeldSubjects {
            subjects: from_value(json!([{"id": "1"}])).unwrap(),
            rule_names: from_value(json!([["id", "tenant"], ["email", "id"], ["email"]])).unwrap(),
            ..HeldSubjects::default()
        };
        let identifiers =
            &from_value(json!({"id": "2", "tenant": "north", "email": "two"})).unwrap();
        assert_eq!(
            json!(holds.complete(&[Subject { identifiers }])),
            json!([{"id": "1", "tenant": "north"}])
        );
    }
}
