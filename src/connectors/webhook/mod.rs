//! Connector for services that erase data themselves. The contract is documented in
//! docs/targets/webhook.md.
//!
//! A data subject counts as erased only if the service confirms it under an ID that is unique to
//! the message. Only the identifiers that the workflow lists are sent, and never in a URL.

mod answers;
mod caller;
mod exporting;
mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Map, json};

use self::answers::{Being, Erased, Erasure, OfPerson, Probed};
use self::caller::{Caller, Endpoint};
use self::exporting::Lines;
use self::message::Person;
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, declared_residue, residue_or_default,
};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding, Severity};
use domicile_ledger::workflow_file::{Service, Target};

const MOST_PEOPLE: usize = 100;

/// The connector for one webhook service.
pub struct Webhook {
    service: Service,
    /// The directory that holds `signing-key` and optionally `ca.crt`.
    credentials: PathBuf,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Caller,
    prober: Caller,
}

impl Webhook {
    /// Creates the connector without connecting. Fails if the target lists no identifiers.
    pub fn new(
        target: &Target,
        service: &Service,
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !service.identifiers.is_empty(),
            "the webhook target lists no identifiers, so the service cannot look up a data subject"
        );
        let seconds = u64::try_from(service.timeout_seconds).unwrap_or(0).max(1);
        Ok(Self {
            service: service.clone(),
            credentials: credentials.join(&target.name),
            residue: declared_residue(target),
            limits: ConnectorLimits {
                response: Duration::from_secs(seconds),
                ..limits
            },
            eraser: Caller::default(),
            prober: Caller::default(),
        })
    }

    fn eraser(&self) -> (&Caller, Endpoint<'_>) {
        let (field, url) = ("eraseURL", &self.service.erase_url);
        (&self.eraser, Endpoint { field, url })
    }

    fn prober(&self) -> (&Caller, Endpoint<'_>) {
        let (field, url) = ("probeURL", &self.service.probe_url);
        (&self.prober, Endpoint { field, url })
    }

    /// Calls the endpoint for all data subjects, in as many messages as needed, and returns one
    /// result per data subject.
    async fn ask<S: OfPerson>(
        &self,
        (caller, endpoint): (&Caller, Endpoint<'_>),
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<S>, TargetError> {
        let names = &self.service.identifiers;
        let people = subjects.iter().map(|s| Person::new(names, s.identifiers));
        let people: Vec<Result<Person<'_>, TargetError>> = people.collect();
        // Send duplicates only once.
        let different: BTreeSet<&Person<'_>> = people.iter().flatten().collect();
        let different: Vec<&Person<'_>> = different.into_iter().collect();
        let mut said: BTreeMap<&Person<'_>, S> = BTreeMap::new();
        let mut end = None;
        let begun = Instant::now();
        for some in different.chunks(MOST_PEOPLE) {
            if begun.elapsed() > self.limits.operation {
                let words = format!(
                    "timed out after {}s before all data subjects of the batch were sent to the webhook",
                    self.limits.operation.as_secs()
                );
                end = Some(TargetError::new(FailureReason::Timeout, words));
                break;
            }
            let answer = caller.ask(&self.credentials, &self.limits, endpoint, some);
            match answer.await {
                Ok(answer) => said.extend(some.iter().copied().zip(answer)),
                Err(failure) if said.is_empty() => return Err(failure),
                Err(failure) => {
                    end = Some(failure);
                    break;
                }
            }
        }
        let unasked = || {
            let words = "the webhook was not called for this data subject";
            TargetError::new(FailureReason::Protocol, words)
        };
        let answers = people.iter().map(|person| {
            let person = person.as_ref().map_err(Clone::clone)?;
            let said = said.get(person).cloned();
            said.ok_or_else(|| end.clone().unwrap_or_else(unasked))
        });
        Ok(answers.collect())
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let answers = self.ask::<Erased>(self.eraser(), subjects).await?;
        let evidence = answers.into_iter().map(|answer| {
            let found = match answer?.state {
                Erasure::Erased => Some(true),
                Erasure::NotFound => Some(false),
                Erasure::Started => None,
                Erasure::Refused => {
                    let words = "the webhook refused to erase this data subject (state: refused); check the service's logs";
                    return Err(TargetError::new(FailureReason::Refused, words));
                }
            };
            let mut said = Map::new();
            said.extend(found.map(|found| (Evidence::FOUND.into(), json!(found))));
            said.insert("answeredAt".into(), json!(Timestamp::now()));
            Ok(Evidence(said))
        });
        Ok(evidence.collect())
    }

    async fn probe_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Presence>, TargetError> {
        let answers = self.ask::<Probed>(self.prober(), subjects).await?;
        let now = Timestamp::now();
        let presences = answers.into_iter().map(|answer| {
            let answer = answer?;
            Ok(match answer.state {
                Being::Gone => self.absent(answer.until, now),
                Being::StillThere => Presence::Present,
            })
        });
        Ok(presences.collect())
    }

    /// Returns the probe result for a data subject whom the service reports as gone. An `until` in
    /// the past means that the service retains no backup.
    fn absent(&self, until: Option<Timestamp>, now: Timestamp) -> Presence {
        let mut said = Map::new();
        said.insert("readAt".into(), json!(now));
        said.insert("readFrom".into(), json!("the service's probeURL"));
        let own = self.residue.map(|residue| residue.expires_at(now));
        let bounded = match until {
            Some(until) => own.max(Some(until)).filter(|until| *until > now),
            None => Some(residue_or_default(self.residue, &mut said).expires_at(now)),
        };
        Presence::Absent {
            evidence: Evidence(said),
            residue_until: bounded,
        }
    }

    async fn hand_on(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let Some(url) = &self.service.export_url else {
            let words = "failed to export from the webhook target: exportURL is not set. Set it to an endpoint that implements \
                docs/targets/webhook.md, or export the data from the service manually";
            return Err(TargetError::new(FailureReason::Refused, words));
        };
        let person = Person::new(&self.service.identifiers, subject.identifiers)?;
        let endpoint = Endpoint {
            field: "exportURL",
            url,
        };
        let asking = self
            .prober
            .export(&self.credentials, &self.limits, endpoint, &person);
        let lines = Lines::new(to);
        lines.all(asking.await?, self.limits.operation).await
    }

    /// Sends empty erase and probe requests to check that the service is reachable, accepts the
    /// signing key and responds correctly.
    async fn try_out(&self) -> Result<Vec<Finding>, TargetError> {
        let (credentials, limits) = (&self.credentials, &self.limits);
        let (eraser, endpoint) = self.eraser();
        let erasing = eraser.ask::<Erased>(credentials, limits, endpoint, &[]);
        let (prober, endpoint) = self.prober();
        let probing = prober.ask::<Probed>(credentials, limits, endpoint, &[]);
        let (erased, probed) = tokio::join!(erasing, probing);
        let mut findings = Vec::new();
        for failure in [erased.err(), probed.err()].into_iter().flatten() {
            match failure.reason {
                FailureReason::Missing | FailureReason::Refused | FailureReason::Protocol => {
                    findings.push(Finding::new(Severity::Blocking, failure.detail));
                }
                _ => return Err(failure),
            }
        }
        Ok(findings)
    }
}

impl Connector for Webhook {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_all(subjects).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        _: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_all(subjects).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.hand_on(subject, to).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.try_out().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
