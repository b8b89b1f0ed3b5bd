//! Sends opt-outs to a webhook's `optOutURL`, and corrections to its `correctURL`. Neither has a
//! probe, so the evidence is the service's response.

use jiff::Timestamp;
use serde::Deserialize;

use super::WebhookConnector;
use super::client::Endpoint;
use super::message::{RequestedChange, SubjectIdentifiers};
use super::responses::ResponseEntry;
use domicile_erasure::connector::{Subject, SubjectResults};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

/// One data subject's entry in a response.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeEntry {
    id: String,
    state: ChangeState,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ChangeState {
    Applied,
    NotFound,
    Refused,
}

impl ResponseEntry for ChangeEntry {
    fn id(&self) -> &str {
        &self.id
    }
}

impl WebhookConnector {
    pub(super) fn opt_out_endpoint(&self) -> Result<Endpoint<'_>, TargetError> {
        require_endpoint("optOutURL", self.service.opt_out_url.as_deref())
    }

    pub(super) fn correction_endpoint(&self) -> Result<Endpoint<'_>, TargetError> {
        require_endpoint("correctURL", self.service.correct_url.as_deref())
    }

    /// `changes` has one element for each subject.
    pub(super) async fn send_changes(
        &self,
        endpoint: Endpoint<'_>,
        subjects: &[Subject<'_>],
        changes: Vec<RequestedChange<'_>>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let batch = subjects.iter().zip(changes).map(|(subject, change)| {
            Ok(
                SubjectIdentifiers::new(&self.service.identifiers, subject.identifiers)?
                    .with_change(change),
            )
        });
        let batch = batch.collect();
        let entries = self
            .send_entries::<ChangeEntry>(&self.erase_client, endpoint, batch)
            .await?;
        let results = entries.into_iter().map(|entry| {
            let state = entry?.state;
            if state == ChangeState::Refused {
                let message = format!("the webhook at {} refused the change for this data subject (state: refused); check the service's logs", endpoint.field);
                return Err(TargetError::new(FailureReason::Refused, message));
            }
Ok(Evidence::from([Fact::Found(state == ChangeState::Applied), Fact::RespondedAt(Timestamp::now())]))
        });
        Ok(results.collect())
    }

    /// Sends an empty request to the endpoint if it is configured, and returns any failure.
    pub(super) async fn check_change_endpoint(
        &self,
        endpoint: Option<Endpoint<'_>>,
    ) -> Option<TargetError> {
        self.erase_client
            .call::<ChangeEntry>(&self.credentials, &self.limits, endpoint?, &[])
            .await
            .err()
    }
}

fn require_endpoint<'a>(field: &'a str, url: Option<&'a str>) -> Result<Endpoint<'a>, TargetError> {
    let missing = || {
        TargetError::new(
            FailureReason::Missing,
            format!("the webhook target has no {field}: set it in the workflow"),
        )
    };
    Ok(Endpoint {
        field,
        url: url.ok_or_else(missing)?,
    })
}
