//! The webhook connector, with which a worker erases and exports a data subject's data by calling a
//! user's HTTP service. A probe is the call that verifies an erasure. The contract is documented in
//! docs/targets/webhook.md.
//!
//! A message is one signed HTTP request about one or more data subjects. It gives each of them an
//! ID that no other message uses. A data subject counts as erased only if the service confirms it
//! for that ID.
//!
//! A message carries only the identifiers (such as an email address) that the target lists in
//! `identifiers`. They are never put in a URL.
//!
//! - `message`: builds and signs messages
//! - `client`: sends them and classifies the HTTP status
//! - `responses`: validates the responses to erasures and probes
//! - `changes`: sends opt-outs and corrections
//! - `resolution`: looks up a data subject's accounts
//! - `export`: forwards the response to an export request

mod changes;
mod client;
mod export;
mod message;
mod resolution;
mod responses;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;

use self::client::{Endpoint, WebhookClient};
use self::export::ExportReader;
use self::message::{RequestedChange, SubjectIdentifiers};
use self::responses::{EraseEntry, EraseState, ProbeEntry, ProbeState, ResponseEntry};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    residue_or_unbounded,
};
use domicile_erasure::export::ExportWriter;
use domicile_requests::evidence::{Evidence, Fact, FactKind};
use domicile_requests::model::{CorrectionValues, Finding, Identifiers, Severity};
use domicile_requests::workflow_file::{Resolution, Service, Target};
use domicile_shared::target_error::{FailureReason, TargetError};

const MAX_SUBJECTS_PER_MESSAGE: usize = 100;

/// The connector for one webhook service.
pub struct WebhookConnector {
    service: Service,
    /// The directory that holds `signing-key` and optionally `ca.crt`.
    credentials: PathBuf,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_client: WebhookClient,
    probe_client: WebhookClient,
}

impl WebhookConnector {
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
            erase_client: WebhookClient::new(&target.login),
            probe_client: WebhookClient::new(&target.login),
        })
    }

    fn erase_endpoint(&self) -> Endpoint<'_> {
        Endpoint {
            field: "eraseURL",
            url: &self.service.erase_url,
        }
    }

    fn probe_endpoint(&self) -> Endpoint<'_> {
        Endpoint {
            field: "probeURL",
            url: &self.service.probe_url,
        }
    }

    /// Calls the endpoint for all data subjects, in as many messages as needed, and returns one
    /// result per data subject.
    async fn call_in_batches<S: ResponseEntry>(
        &self,
        client: &WebhookClient,
        endpoint: Endpoint<'_>,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<S>, TargetError> {
        let names = &self.service.identifiers;
        let batch = subjects
            .iter()
            .map(|s| SubjectIdentifiers::new(names, s.identifiers));
        let batch = batch.collect();
        self.send_entries(client, endpoint, batch).await
    }

    async fn send_entries<S: ResponseEntry>(
        &self,
        client: &WebhookClient,
        endpoint: Endpoint<'_>,
        batch: SubjectResults<SubjectIdentifiers<'_>>,
    ) -> Result<SubjectResults<S>, TargetError> {
        // Send duplicates only once.
        let unique: BTreeSet<&SubjectIdentifiers<'_>> = batch.iter().flatten().collect();
        let unique: Vec<&SubjectIdentifiers<'_>> = unique.into_iter().collect();
        let mut entries: BTreeMap<&SubjectIdentifiers<'_>, S> = BTreeMap::new();
        let mut abort_cause = None;
        let started_at = Instant::now();
        for chunk in unique.chunks(MAX_SUBJECTS_PER_MESSAGE) {
            if started_at.elapsed() > self.limits.operation {
                let message = format!(
                    "timed out after {}s before all data subjects of the batch were sent to the webhook",
                    self.limits.operation.as_secs()
                );
                abort_cause = Some(TargetError::new(FailureReason::Timeout, message));
                break;
            }
            let response = client.call(&self.credentials, &self.limits, endpoint, chunk);
            match response.await {
                Ok(response) => entries.extend(chunk.iter().copied().zip(response)),
                Err(failure) if entries.is_empty() => return Err(failure),
                Err(failure) => {
                    abort_cause = Some(failure);
                    break;
                }
            }
        }
        let not_called = || {
            let message = "the webhook was not called for this data subject";
            TargetError::new(FailureReason::Protocol, message)
        };
        let results = batch.iter().map(|member| {
            let member = member.as_ref().map_err(Clone::clone)?;
            let entries = entries.get(member).cloned();
            entries.ok_or_else(|| abort_cause.clone().unwrap_or_else(not_called))
        });
        Ok(results.collect())
    }

    /// Calls `eraseURL`, and converts each data subject's entry to evidence (the stored JSON record
    /// of the erasure) or an error.
    async fn erase_batch(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let results = self
            .call_in_batches::<EraseEntry>(&self.erase_client, self.erase_endpoint(), subjects)
            .await?;
        let evidence = results.into_iter().map(|entry| {
            let found = match entry?.state {
                EraseState::Erased => Some(true),
                EraseState::NotFound => Some(false),
                EraseState::Started => None,
                EraseState::Refused => {
                    let message = "the webhook refused to erase this data subject (state: refused); check the service's logs";
                    return Err(TargetError::new(FailureReason::Refused, message));
                }
            };
            let mut details = Evidence::from_iter(found.map(Fact::Found));
            details.record(Fact::RespondedAt(Timestamp::now()));
            Ok(details)
        });
        Ok(evidence.collect())
    }

    /// Calls `probeURL`, and reports for each data subject whether the service still has data.
    async fn probe_batch(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let results = self
            .call_in_batches::<ProbeEntry>(&self.probe_client, self.probe_endpoint(), subjects)
            .await?;
        let now = Timestamp::now();
        // Only the state `started` leaves open whether the service had data.
        let has_started = |n: usize| {
            erased
                .get(n)
                .is_some_and(|erased| erased.has(FactKind::RespondedAt) && erased.found().is_none())
        };
        let presences = results.into_iter().enumerate().map(|(n, entry)| {
            let entry = entry?;
            Ok(match entry.state {
                ProbeState::Gone => self.probe_result_without_data(entry.until, now),
                ProbeState::StillThere if has_started(n) => {
                    let message =
                        "the service has started the erasure, and has not finished it yet";
                    return Err(TargetError::new(FailureReason::InProgress, message));
                }
                ProbeState::StillThere => Presence::Present,
            })
        });
        Ok(presences.collect())
    }

    /// Returns the probe result for a data subject whom the service reports as gone.
    ///
    /// `until` is when the data leaves the service's backups, according to the service. A time in
    /// the past means that none of them retains it. A longer `residueDays` takes precedence.
    fn probe_result_without_data(&self, until: Option<Timestamp>, now: Timestamp) -> Presence {
        let mut evidence = Evidence::from([Fact::ReadAt(now)]);
        evidence.record(Fact::ReadFrom("the service's probeURL".into()));
        let configured = self.residue.map(|residue| residue.expires_at(now));
        let residue_until = match until {
            Some(until) => configured.max(Some(until)).filter(|until| *until > now),
            None => Some(residue_or_unbounded(self.residue, &mut evidence).expires_at(now)),
        };
        Presence::Absent {
            evidence,
            residue_until,
        }
    }

    async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let Some(url) = &self.service.export_url else {
            let message = "failed to export from the webhook target: exportURL is not set. Set it to an endpoint that implements \
                docs/targets/webhook.md, or export the data from the service manually";
            return Err(TargetError::new(FailureReason::Refused, message));
        };
        let identifiers = SubjectIdentifiers::new(&self.service.identifiers, subject.identifiers)?;
        let endpoint = Endpoint {
            field: "exportURL",
            url,
        };
        let request =
            self.probe_client
                .export(&self.credentials, &self.limits, endpoint, &identifiers);
        let reader = ExportReader::new(writer);
        reader.forward(request.await?, self.limits.operation).await
    }

    /// Sends empty requests to check that the service is reachable, accepts the
    /// signing key and responds correctly.
    async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let (credentials, limits) = (&self.credentials, &self.limits);
        let erase_request =
            self.erase_client
                .call::<EraseEntry>(credentials, limits, self.erase_endpoint(), &[]);
        let probe_request =
            self.probe_client
                .call::<ProbeEntry>(credentials, limits, self.probe_endpoint(), &[]);
        let (erased, probed, opt_out_error, correction_error) = tokio::join!(
            erase_request,
            probe_request,
            self.check_change_endpoint(self.opt_out_endpoint().ok()),
            self.check_change_endpoint(self.correction_endpoint().ok()),
        );
        let mut findings = Vec::new();
        for failure in [erased.err(), probed.err(), opt_out_error, correction_error]
            .into_iter()
            .flatten()
        {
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

impl Connector for WebhookConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_batch(subjects).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_batch(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_subject(subject, writer).boxed()
    }

    fn resolve<'a>(
        &'a self,
        resolution: &'a Resolution,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Vec<Identifiers>>, TargetError>> {
        self.find_accounts(resolution, subjects).boxed()
    }

    fn opt_out<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        purposes: &'a [OptOutPurpose],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let changes = vec![RequestedChange::Purposes(purposes); subjects.len()];
        async move {
            self.send_changes(self.opt_out_endpoint()?, subjects, changes)
                .await
        }
        .boxed()
    }

    fn correct<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        values: &'a [CorrectionValues],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        let changes = values
            .iter()
            .map(|values| RequestedChange::Values(&values.0))
            .collect();
        async move {
            self.send_changes(self.correction_endpoint()?, subjects, changes)
                .await
        }
        .boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_target().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
