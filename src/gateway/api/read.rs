//! Handles the gateway's read-only endpoints for privacy requests: get one request, list requests
//! page by page, and get statistics (`/v1/counts`). All of them read from the ledger.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, Request as HttpRequest, State};
use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde::Deserialize as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::casework::CALLER_ALIAS;
use super::ownership::RequestReader;
use super::{LEDGER_TIMEOUT, SharedGateway, parse_request_id, with_ledger};
use crate::api_types::{self, Entry, Page, RequestCounts};
use crate::auth::Verb;
use crate::backlog;
use crate::limits::RequestLimiter;
use crate::problem::{Problem, ProblemKind};
use domicile_ledger::log_fields::record_request_id;
use domicile_ledger::{Cursor, ListFilter};
use domicile_requests::model::RequestState;

/// How long request counts are cached. Counting a million requests is expensive.
const COUNTS_CACHE_TTL: Duration = Duration::from_secs(5);
const MAX_PAGE_SIZE: u32 = 500;
const DEFAULT_PAGE_SIZE: u32 = 100;

/// The most recent request counts, and when they were read.
pub type CountsCache = Mutex<Option<(Instant, RequestCounts)>>;

/// Get a request.
///
/// A caller that has none of the RBAC verbs `list`, `update`, `approve` and `fetch` finds only the requests that it submitted.
#[utoipa::path(
    get, path = "/v1/requests/{id}", tag = "requests", operation_id = "readRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request, with its state and the evidence for each completed step", body = api_types::Request),
        (status = 403, description = "The caller is not authorized"),
        (status = 404, description = "The request does not exist, or the caller may not read it"),
    ),
)]
pub async fn get_request(
    State(gateway): State<SharedGateway>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let caller = gateway.admit(&request, Verb::Get).await?;
    RequestLimiter::reject_large_body(&request)?;
    let id = parse_request_id(&id)?;
    let reader = RequestReader::new(&caller, &request);
    let view = reader.get_request(&gateway, id).await?;
    record_request_id(id);
    Ok(Json(view.into()))
}

/// List requests.
///
/// Unfinished requests are sorted by legal deadline, earliest first. If the `state` parameter selects finished requests, they are sorted by
/// the time they finished.
#[utoipa::path(
    get, path = "/v1/requests", tag = "requests", operation_id = "listRequests",
    params(
        ("state" = Option<String>, Query, description = "Filter by state: `awaiting-approval`, `open`, `in-review` or `ready` for \
             unfinished requests; `closed`, `nobody-found`, `withdrawn`, `unreadable` or `expired` for finished requests. Defaults to \
             all unfinished requests"),
        ("due-before" = Option<String>, Query, description = "Return only requests whose deadline is before this RFC 3339 timestamp. \
             Cannot be combined with a finished state"),
        ("assignee" = Option<String>, Query, description = "`me` returns only the unfinished requests that are assigned to the caller"),
        ("after" = Option<String>, Query, description = "The pagination cursor: the `next` value of the previous page"),
        ("limit" = Option<u32>, Query, description = "The page size, from 1 to 500. Defaults to 100"),
    ),
    responses(
        (status = 200, description = "One page of requests", body = Page),
        (status = 400, description = "A parameter is malformed"),
        (status = 403, description = "The caller is not authorized"),
    ),
)]
pub async fn list(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<Page>, Problem> {
    let caller = gateway.admit(&request, Verb::List).await?;
    RequestLimiter::reject_large_body(&request)?;
    let params = parse_list_query(request.uri())?;
    let actor: &str = &caller.name;
    let summaries = with_ledger(&gateway.settings, |ledger| async move {
        if params.assigned_to_caller {
            ledger
                .list_assigned(actor, &params.filter, params.after, params.limit)
                .await
        } else {
            ledger
                .list_requests(&params.filter, params.after, params.limit)
                .await
        }
    })
    .await?;
    let is_full_page = summaries.len() >= params.limit as usize;
    let next = summaries
        .last()
        .filter(|_| is_full_page)
        .map(|l| encode_cursor(l.cursor()));
    Ok(Json(Page {
        items: summaries.into_iter().map(Entry::from).collect(),
        next,
    }))
}

/// Get request statistics.
///
/// Returns the counts and deadlines of unfinished requests, the number of requests that finished in the last 24 hours, and the errors of
/// failing targets. The response is cached for up to five seconds.
#[utoipa::path(
    get, path = "/v1/counts", tag = "requests", operation_id = "countRequests",
    responses(
        (status = 200, description = "The request statistics", body = RequestCounts),
        (status = 403, description = "The caller is not authorized"),
    ),
)]
pub async fn counts(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<RequestCounts>, Problem> {
    gateway.admit(&request, Verb::List).await?;
    RequestLimiter::reject_large_body(&request)?;
    // Hold the lock during the query, so that concurrent callers share its result.
    let mut cached = timeout(LEDGER_TIMEOUT, gateway.counts_cache.lock())
        .await
        .map_err(|_| super::ledger_unavailable())?;
    if let Some((at, counts)) = &*cached
        && at.elapsed() < COUNTS_CACHE_TTL
    {
        return Ok(Json(counts.clone()));
    }
    let counts = with_ledger(&gateway.settings, |ledger| async move {
        backlog::read_counts(&ledger).await
    })
    .await?;
    *cached = Some((Instant::now(), counts.clone()));
    Ok(Json(counts))
}

/// The query parameters of `GET /v1/requests`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListParams {
    pub(super) filter: ListFilter,
    pub(super) assigned_to_caller: bool,
    pub(super) after: Option<Cursor>,
    pub(super) limit: u32,
}

fn malformed_request(detail: &str) -> Problem {
    Problem::new(ProblemKind::MalformedRequest, detail)
}

pub(super) fn parse_list_query(uri: &Uri) -> Result<ListParams, Problem> {
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|_| {
        malformed_request("failed to parse the query string: use the format ?name=value&name=value")
    })?;
    parse_list_params(pairs.0)
}

/// Parses and validates the query string's `(name, value)` pairs.
fn parse_list_params(pairs: Vec<(String, String)>) -> Result<ListParams, Problem> {
    let mut params = ListParams {
        filter: ListFilter::default(),
        assigned_to_caller: false,
        after: None,
        limit: DEFAULT_PAGE_SIZE,
    };
    let mut seen_names = std::collections::BTreeSet::new();
    for (name, value) in pairs {
        match name.as_str() {
            "state" => {
                let text =
                    serde::de::value::StrDeserializer::<serde::de::value::Error>::new(&value);
                let state = RequestState::deserialize(text).map_err(|_| {
                    malformed_request("the state parameter must be awaiting-approval, open, in-review, ready, closed, nobody-found, withdrawn, \
                         unreadable or expired")
                })?;
                params.filter.state = Some(state);
            }
            "due-before" => {
                let at: Timestamp = value.parse().map_err(|_| {
                    malformed_request("the due-before parameter must be an RFC 3339 timestamp, such as 2026-03-01T00:00:00Z (encode + as %2B)")
                })?;
                params.filter.due_before = Some(at);
            }
            "assignee" if value == CALLER_ALIAS => params.assigned_to_caller = true,
            "assignee" => return Err(malformed_request("the assignee parameter must be me")),
            "after" => {
                let cursor = decode_cursor(&value)
                    .ok_or_else(|| malformed_request("the after parameter must be the value of the next field from the previous page"))?;
                params.after = Some(cursor);
            }
            "limit" => {
                params.limit = value
                    .parse()
                    .ok()
                    .filter(|n| (1..=MAX_PAGE_SIZE).contains(n))
                    .ok_or_else(|| {
                        malformed_request("the limit parameter must be an integer from 1 to 500")
                    })?;
            }
            _ => {
                return Err(malformed_request(
                    "unknown query parameter; valid parameters are: state, due-before, assignee, after, limit",
                ));
            }
        }
        if !seen_names.insert(name) {
            return Err(malformed_request(
                "a query parameter appears more than once",
            ));
        }
    }
    let is_terminal = params.filter.state.is_some_and(RequestState::is_terminal);
    if is_terminal && params.filter.due_before.is_some() {
        return Err(malformed_request(
            "the due-before parameter applies only to unfinished requests: omit it, or filter by an unfinished state",
        ));
    }
    Ok(params)
}

/// Encodes a pagination cursor as an opaque string.
pub(super) fn encode_cursor(cursor: Cursor) -> String {
    let mut bytes = cursor.at.as_microsecond().to_be_bytes().to_vec();
    bytes.extend(cursor.id.as_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

fn decode_cursor(text: &str) -> Option<Cursor> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (at, id) = bytes.split_first_chunk::<8>()?;
    Some(Cursor {
        at: Timestamp::from_microsecond(i64::from_be_bytes(*at)).ok()?,
        id: Uuid::from_slice(id).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse_query(query: &str) -> Result<ListParams, Problem> {
        let uri = format!("/v1/requests?{query}").parse().unwrap();
        parse_list_params(
            Query::<Vec<(String, String)>>::try_from_uri(&uri)
                .unwrap()
                .0,
        )
    }

    #[test]
    fn parses_list_params_and_rejects_invalid_ones() {
        let params = parse_query("state=open&due-before=2026-03-01T00:00:00Z&limit=7").unwrap();
        assert_eq!(params.filter.state, Some(RequestState::Open));
        assert_eq!(params.limit, 7);
        assert_eq!(parse_query("").unwrap().limit, DEFAULT_PAGE_SIZE);
        for invalid in [
            "state=lost",
            "limit=0",
            "limit=501",
            "limit=x",
            "due-before=tomorrow",
            "after=x",
            "order=asc",
            "limit=1&limit=2",
            "state=closed&due-before=2026-03-01T00:00:00Z",
            "state=nobody-found&due-before=2026-03-01T00:00:00Z",
        ] {
            assert_eq!(
                parse_query(invalid).unwrap_err().kind,
                ProblemKind::MalformedRequest,
                "{invalid}"
            );
        }
    }

    proptest! {
        #[test]
        fn cursor_round_trips(micros in -1_000_000_000_000_000i64..4_000_000_000_000_000, id: u128) {
            let cursor = Cursor {
                at: Timestamp::from_microsecond(micros).unwrap(),
                id: Uuid::from_u128(id),
            };
            prop_assert_eq!(decode_cursor(&encode_cursor(cursor)), Some(cursor));
        }

        #[test]
        fn decoding_arbitrary_cursor_does_not_panic(text in ".{0,60}") {
            let _ = decode_cursor(&text);
        }
    }
}
