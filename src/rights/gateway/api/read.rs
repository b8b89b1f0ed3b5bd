//! Handles the read-only endpoints: get a request, list requests, and get statistics.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, Request as HttpRequest, State};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde::Deserialize as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{LEDGER, Shared, id_of, patiently, unknown};
use crate::gateway::answers::{self, Entry, Page, Tally};
use crate::gateway::auth::Verb;
use crate::gateway::backlog;
use crate::gateway::limits::Limits;
use crate::gateway::problem::{Problem, ProblemKind};
use crate::log_fields::call_is_about;
use domicile_ledger::model::RequestState as Stand;
use domicile_ledger::{Cursor, ListFilter};

/// How long request counts are cached. Counting a million requests is expensive.
const COUNTED: Duration = Duration::from_secs(5);
const PAGE_MAX: u32 = 500;
const PAGE: u32 = 100;

/// The most recent request counts, and when they were read.
pub type Counted = Mutex<Option<(Instant, Tally)>>;

/// Get a request.
#[utoipa::path(
    get, path = "/v1/requests/{id}", tag = "requests", operation_id = "readRequest",
    params(("id" = Uuid, Path, description = "The request ID")),
    responses(
        (status = 200, description = "The request, with its state and the evidence for each completed step", body = answers::Request),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "The request does not exist", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn one(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Json<answers::Request>, Problem> {
    gateway
        .admit(request.headers(), request.extensions().get(), Verb::Get)
        .await?;
    Limits::none(&request)?;
    let id = id_of(&id)?;
    let view = patiently(
        &gateway.settings,
        |ledger| async move { ledger.get_request(id).await },
    )
    .await?;
    let view = view.ok_or_else(unknown)?;
    call_is_about(id);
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
        ("after" = Option<String>, Query, description = "The pagination cursor: the `next` value of the previous page"),
        ("limit" = Option<u32>, Query, description = "The page size, from 1 to 500. Defaults to 100"),
    ),
    responses(
        (status = 200, description = "One page of requests", body = Page),
        (status = 400, description = "A parameter is malformed", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn list(
    State(gateway): State<Shared>,
    request: HttpRequest,
) -> Result<Json<Page>, Problem> {
    gateway
        .admit(request.headers(), request.extensions().get(), Verb::List)
        .await?;
    Limits::none(&request)?;
    let pairs = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).map_err(|_| {
        malformed("failed to parse the query string: use the format ?name=value&name=value")
    })?;
    let wanted = wanted(pairs.0)?;
    let listed = patiently(&gateway.settings, |ledger| async move {
        ledger
            .list_requests(&wanted.filter, wanted.after, wanted.limit)
            .await
    })
    .await?;
    let full = listed.len() >= wanted.limit as usize;
    let next = listed.last().filter(|_| full).map(|l| text_of(l.cursor()));
    Ok(Json(Page {
        items: listed.into_iter().map(Entry::from).collect(),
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
        (status = 200, description = "The request statistics", body = Tally),
        (status = 401, description = "The caller is not authenticated", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "The caller is not authorized", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "The rate limit was exceeded, or the gateway is overloaded", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the Kubernetes API server is unavailable", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn counts(
    State(gateway): State<Shared>,
    request: HttpRequest,
) -> Result<Json<Tally>, Problem> {
    gateway
        .admit(request.headers(), request.extensions().get(), Verb::List)
        .await?;
    Limits::none(&request)?;
    // Hold the lock during the query, so that concurrent callers share its result.
    let mut last = timeout(LEDGER, gateway.counts.lock())
        .await
        .map_err(|_| super::away())?;
    if let Some((at, counts)) = &*last
        && at.elapsed() < COUNTED
    {
        return Ok(Json(counts.clone()));
    }
    let counts = patiently(&gateway.settings, |ledger| async move {
        backlog::count(&ledger).await
    })
    .await?;
    *last = Some((Instant::now(), counts.clone()));
    Ok(Json(counts))
}

/// The query parameters of `GET /v1/requests`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wanted {
    filter: ListFilter,
    after: Option<Cursor>,
    limit: u32,
}

fn malformed(detail: &str) -> Problem {
    Problem::new(ProblemKind::MalformedRequest, detail)
}

fn wanted(pairs: Vec<(String, String)>) -> Result<Wanted, Problem> {
    let mut wanted = Wanted {
        filter: ListFilter::default(),
        after: None,
        limit: PAGE,
    };
    let mut seen = std::collections::BTreeSet::new();
    for (name, value) in pairs {
        match name.as_str() {
            "state" => {
                let text =
                    serde::de::value::StrDeserializer::<serde::de::value::Error>::new(&value);
                let state = Stand::deserialize(text).map_err(|_| {
                    malformed("the state parameter must be awaiting-approval, open, in-review, ready, closed, nobody-found, withdrawn, \
                         unreadable or expired")
                })?;
                wanted.filter.state = Some(state);
            }
            "due-before" => {
                let at: Timestamp = value.parse().map_err(|_| {
                    malformed("the due-before parameter must be an RFC 3339 timestamp, such as 2026-03-01T00:00:00Z (encode + as %2B)")
                })?;
                wanted.filter.due_before = Some(at);
            }
            "after" => {
                let cursor = cursor_of(&value)
                    .ok_or_else(|| malformed("the after parameter must be the value of the next field from the previous page"))?;
                wanted.after = Some(cursor);
            }
            "limit" => {
                wanted.limit = value
                    .parse()
                    .ok()
                    .filter(|n| (1..=PAGE_MAX).contains(n))
                    .ok_or_else(|| {
                        malformed("the limit parameter must be an integer from 1 to 500")
                    })?;
            }
            _ => {
                return Err(malformed(
                    "unknown query parameter; valid parameters are: state, due-before, after, limit",
                ));
            }
        }
        if !seen.insert(name) {
            return Err(malformed("a query parameter appears more than once"));
        }
    }
    let ended = wanted.filter.state.is_some_and(Stand::is_terminal);
    if ended && wanted.filter.due_before.is_some() {
        return Err(malformed(
            "the due-before parameter applies only to unfinished requests: omit it, or filter by an unfinished state",
        ));
    }
    Ok(wanted)
}

/// Encodes a pagination cursor as an opaque string.
fn text_of(cursor: Cursor) -> String {
    let mut bytes = cursor.at.as_microsecond().to_be_bytes().to_vec();
    bytes.extend(cursor.id.as_bytes());
    URL_SAFE_NO_PAD.encode(bytes)
}

fn cursor_of(text: &str) -> Option<Cursor> {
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

    fn of(query: &str) -> Result<Wanted, Problem> {
        let uri = format!("/v1/requests?{query}").parse().unwrap();
        wanted(
            Query::<Vec<(String, String)>>::try_from_uri(&uri)
                .unwrap()
                .0,
        )
    }

    #[test]
    fn parameters() {
        let all = of("state=open&due-before=2026-03-01T00:00:00Z&limit=7").unwrap();
        assert_eq!(all.filter.state, Some(Stand::Open));
        assert_eq!(all.limit, 7);
        assert_eq!(of("").unwrap().limit, PAGE);
        for wrong in [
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
                of(wrong).unwrap_err().kind,
                ProblemKind::MalformedRequest,
                "{wrong}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_cursor_is_read_back(micros in -1_000_000_000_000_000i64..4_000_000_000_000_000, id: u128) {
            let cursor = Cursor {
                at: Timestamp::from_microsecond(micros).unwrap(),
                id: Uuid::from_u128(id),
            };
            prop_assert_eq!(cursor_of(&text_of(cursor)), Some(cursor));
        }

        #[test]
        fn anything_else_is_no_cursor_or_one(text in ".{0,60}") {
            let _ = cursor_of(&text);
        }
    }
}
