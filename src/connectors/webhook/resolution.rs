//! Looks up the accounts of data subjects (`spec.resolve`) at a webhook's `resolveURL`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::client::Endpoint;
use super::message::SubjectIdentifiers;
use super::responses::{ResponseEntry, invalid_response};
use super::{MAX_SUBJECTS_PER_MESSAGE, WebhookConnector};
use domicile_api::rights_targets::Resolution;
use domicile_erasure::connector::{Subject, SubjectResults};
use domicile_erasure::resolution::AccountMatches;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// One data subject's entry in a response.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct AccountsEntry {
    id: String,
    accounts: Vec<BTreeMap<String, Value>>,
}

impl ResponseEntry for AccountsEntry {
    fn id(&self) -> &str {
        &self.id
    }
}

impl WebhookConnector {
    pub(super) async fn find_accounts(
        &self,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, TargetError> {
        let Some(url) = &self.service.resolve_url else {
            let message = "failed to look up accounts: set resolveURL on the webhook target";
            return Err(TargetError::new(FailureReason::Refused, message));
        };
        let endpoint = Endpoint {
            field: "resolveURL",
            url,
        };
        let fields: Vec<String> = resolution.columns.keys().cloned().collect();
        let (mut matches, batch) = AccountMatches::new(resolution, subjects);
        for chunk in batch.chunks(MAX_SUBJECTS_PER_MESSAGE) {
            let queries =
                Vec::from_iter(chunk.iter().map(|item| by_field(resolution, item.subject)));
            let queries: Vec<SubjectIdentifiers<'_>> = queries
                .iter()
                .map(|query| SubjectIdentifiers::new(&fields, query))
                .collect::<Result<_, _>>()?;
            let queries = Vec::from_iter(&queries);
            let entries: Vec<AccountsEntry> = self
                .probe_client
                .call(&self.credentials, &self.limits, endpoint, &queries)
                .await?;
            for (subject, entry) in chunk.iter().zip(entries) {
                for account in &entry.accounts {
                    let values = resolution
                        .yields
                        .values()
                        .map(|field| parse_field(account, field));
                    match values.collect::<Result<Vec<_>, _>>() {
                        Ok(values) => matches.add(subject, values),
                        Err(error) => matches.fail(subject, error),
                    }
                }
            }
        }
        Ok(matches.results)
    }
}

/// Returns the values to search by, under the names that the service expects.
fn by_field(resolution: &Resolution, subject: Subject<'_>) -> Identifiers {
    let fields = resolution.columns.iter();
    fields
        .flat_map(|(field, name)| {
            subject
                .identifiers
                .values(name)
                .iter()
                .map(move |value| (field, value))
        })
        .collect()
}

/// A missing field is an error, so that a misspelled name is not taken for a missing account.
fn parse_field(
    account: &BTreeMap<String, Value>,
    field: &str,
) -> Result<Option<String>, TargetError> {
    match account.get(field) {
        Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone())),
        Some(Value::Number(number)) if !number.is_f64() => Ok(Some(number.to_string())),
        _ => Err(invalid_response(&format!(
            "each account must have the field {field}, with a string, an integer or null"
        ))),
    }
}
