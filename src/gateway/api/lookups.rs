//! Handles `POST /v1/lookups`, which tells applications whether data subjects have opted out or
//! were erased.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request as HttpRequest, State};
use domicile_api::rights_targets::OptOutPurpose;
use domicile_ledger::suppression::LookupKey;
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::workflow_file::Workflow;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{SharedGateway, UNAVAILABLE_RETRY_AFTER, ledger_problem};
use crate::auth::Verb;
use crate::limits::MAX_BODY_BYTES;
use crate::problem::{Fault, Problem, ProblemKind};
use crate::strict_json::{FieldReader, parse_body};
use crate::validate::{LookupKeyParser, Values};

const MAX_SUBJECTS: usize = 1_000;
/// The maximum number of identifier values in one call. Each combination of the values of a
/// composite identifier counts as one.
pub const MAX_VALUES: NonZeroU32 = NonZeroU32::new(4_000).unwrap();
/// How long a lookup retries if no instance is current. Standbys cover the first seconds of a
/// failover, and this covers the rest.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// The data subjects to look up.
#[derive(ToSchema)]
pub struct Lookup {
    /// The identifiers of 1 to 1,000 data subjects, with at most 4,000 values in total. Case and whitespace are ignored.
    #[schema(value_type = Vec<BTreeMap<String, Values>>, example = json!([{"email": "person@example.com"}]))]
    subjects: Vec<Vec<LookupKey>>,
}

/// The result of a lookup.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LookupResponse {
    /// The results include every change that was acknowledged before this time, which is at most 5 seconds ago.
    #[schema(value_type = String, format = DateTime)]
    pub as_of: Timestamp,
    /// If not null, requests from before this time may be missing, for example because the workflow's hash key was lost.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub complete_since: Option<Timestamp>,
    /// One result for each data subject, in order.
    pub results: Vec<LookupResult>,
}

/// The status of one data subject, combined over all of their identifiers.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LookupResult {
    /// The purposes for which the data must not be used.
    #[schema(value_type = Vec<String>, example = json!(["sale", "advertising"]))]
    pub opted_out: BTreeSet<OptOutPurpose>,
    /// When the latest deletion request was completed, or null. Do not import data that was collected before this time.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub erased_at: Option<Timestamp>,
}

/// Look up opt-outs and erasures.
///
/// Standbys serve lookups during a failover. If the call fails for any reason, treat the data subjects as opted out.
#[utoipa::path(
    post, path = "/v1/lookups", tag = "opt-outs", operation_id = "lookUpSubjects",
    request_body = Lookup,
    responses(
        (status = 200, description = "One result for each data subject", body = LookupResponse),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `lookup`)"),
        (status = 422, description = "The body failed validation"),
        (status = 429, description = "The rate limit for lookups was exceeded, or the gateway is overloaded"),
        (status = 503, description = "No current result is available, or the Kubernetes API server is unavailable"),
    ),
)]
pub async fn look_up(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<LookupResponse>, Problem> {
    let caller = gateway.authorize(&request, Verb::Lookup).await?;
    let limiter = &gateway.lookup_limiter;
    let _permit = limiter.try_acquire()?;
    // The first value is charged before parsing, so that invalid calls are limited too.
    limiter.check_rate(&caller, NonZeroU32::MIN)?;
    let (body, _body_permit) = limiter.read_json(request, MAX_BODY_BYTES).await?;
    let workflow = gateway.settings.workflow();
    let lookup = parse_body(body, &["subjects"], |fields, faults| {
        parse_lookup(fields, &workflow, faults)
    })?;
    if let Some(further_values) = NonZeroU32::new(count_values(&lookup.subjects).saturating_sub(1))
    {
        limiter.check_rate(&caller, further_values)?;
    }
    let (reader, keyring) = (
        gateway.settings.suppression_reader(),
        gateway.settings.keyring(),
    );
    let result =
        retry_while_unavailable(RETRY_TIMEOUT, || reader.look_up(&keyring, &lookup.subjects)).await;
    let snapshot = result.map_err(|error| match error {
        LedgerError::Unavailable(cause) => Problem::retryable(
            ProblemKind::LedgerUnavailable,
            format!("failed to read the suppression list: {cause}. Treat the data subjects as opted out until a retry succeeds"),
            UNAVAILABLE_RETRY_AFTER,
        ),
        other => ledger_problem(&other),
    })?;
    let results = snapshot.statuses.into_iter().map(|status| LookupResult {
        opted_out: status.opted_out,
        erased_at: status.erased_at,
    });
    Ok(Json(LookupResponse {
        as_of: snapshot.as_of,
        complete_since: snapshot
            .complete_since
            .max(workflow.ledger_replacement.map(|r| r.at))
            .max(workflow.sharing.duplicate_until)
            .max(workflow.sharing.has_duplicate.then_some(snapshot.as_of)),
        results: results.collect(),
    }))
}

fn parse_lookup(
    fields: &mut FieldReader,
    workflow: &Workflow,
    faults: &mut Vec<Fault>,
) -> Option<Lookup> {
    let pointer = fields.pointer("subjects");
    let items = fields.take_array("subjects", faults).unwrap_or_default();
    let (parser, item_count) = (LookupKeyParser::new(workflow), items.len());
    let (mut subjects, mut key_count) = (Vec::new(), 0);
    for (index, item) in items.into_iter().take(MAX_SUBJECTS).enumerate() {
        let keys = parser.parse(item, format!("{pointer}/{index}"), faults)?;
        key_count += keys.len();
        // Stop early, because a small body can have very many combinations.
        if key_count > MAX_VALUES.get() as usize {
            break;
        }
        subjects.push(keys);
    }
    if item_count > 0 && subjects.len() == item_count {
        return Some(Lookup { subjects });
    }
    let detail = format!(
        "subjects must list 1 to {MAX_SUBJECTS} data subjects with at most {MAX_VALUES} identifier values or combinations in total: split a longer list"
    );
    faults.push(Fault::new(ProblemKind::Invalid, pointer, detail));
    None
}

fn count_values(subjects: &[Vec<LookupKey>]) -> u32 {
    subjects
        .iter()
        .flatten()
        .count()
        .try_into()
        .unwrap_or(u32::MAX)
}
