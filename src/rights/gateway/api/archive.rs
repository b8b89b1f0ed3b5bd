//! Fetching the copy that somebody asked for.
//!
//! Owns who may have it, and that the request ends when it has arrived. Never: ends a request over a download that broke off.

use std::time::Duration;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::response::Response;
use futures::FutureExt as _;
use tracing::Instrument as _;
use uuid::Uuid;

use super::{Shared, act, id_of, patiently, unknown};
use crate::gateway::archive::Contents;
use crate::gateway::auth::{Caller, Verb};
use crate::gateway::limits::Limits;
use crate::gateway::problem::{Problem, ProblemKind};
use crate::gateway::sending::send;
use crate::log_fields::call_is_about;
use domicile_ledger::Act;
use domicile_ledger::model::{Kind as Asked, State as Stand};
use domicile_rules::deadlines::received_on;

/// Archives that a gateway sends at a time: each takes a thread, and some MiB.
pub const AT_A_TIME: usize = 4;

/// Fetch the archive of an access request.
///
/// A ZIP with everything that the targets have of the person, for people (`index.html`) and for programs. For requests in state
/// `ready`. It is given once: when it has arrived, the request is closed and the archive deleted. A download that broke off can be
/// repeated.
#[utoipa::path(
    get, path = "/v1/requests/{id}/archive", tag = "requests", operation_id = "fetchArchive",
    params(("id" = Uuid, Path, description = "The request's id")),
    responses(
        (status = 200, description = "The archive", body = [u8], content_type = "application/zip"),
        (status = 401, description = "Nobody known asks", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 403, description = "Who asks may not", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 404, description = "There is none", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 409, description = "It isn't ready, or is no access request", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 410, description = "The request has ended, and its archive is deleted", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 429, description = "Too much at a time", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
        (status = 503, description = "The ledger or the API server can't be reached", body = crate::gateway::problem::Document, content_type = "application/problem+json"),
    ),
    security(("bearer" = []), ("mutualTLS" = [])),
)]
pub async fn fetch(
    State(gateway): State<Shared>,
    Path(id): Path<String>,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let caller = gateway
        .admit(request.headers(), request.extensions().get(), Verb::Fetch)
        .await?;
    Limits::none(&request)?;
    let id = id_of(&id)?;
    let view = patiently(
        &gateway.settings,
        |ledger| async move { ledger.read(id).await },
    )
    .await?
    .ok_or_else(unknown)?;
    call_is_about(id);
    if view.kind != Asked::Access {
        let why = "only access requests have an archive, and this one asks for something else";
        return Err(Problem::new(ProblemKind::WrongState, why));
    }
    let place = gateway.archives.clone().try_acquire_owned().map_err(|_| {
        let why = format!("this gateway sends {AT_A_TIME} archives already, the most at a time");
        Problem::passing(ProblemKind::Overloaded, why, Duration::from_secs(10))
    })?;
    let archive = match view.state {
        Stand::Ready => {
            // Who had it stands in the record before they have it.
            act(&gateway, id, &caller, &Act::Fetch).await?;
            patiently(&gateway.settings, |ledger| async move {
                ledger.archive(id).await
            })
            .await?
        }
        open if !open.has_ended() => {
            let why = "the archive isn't ready: GET the request to see what it waits for";
            return Err(Problem::new(ProblemKind::WrongState, why));
        }
        _ => None,
    };
    let archive = archive.ok_or_else(|| {
        Problem::new(
            ProblemKind::ArchiveGone,
            "the request has ended, and its archive is deleted: if the person still needs a copy, file their request again",
        )
    })?;
    let key = gateway
        .settings
        .keyring()
        .piece_key(id, archive.key_epoch, &archive.wrapped_key)
        .map_err(|why| {
            tracing::error!("an archive can't be opened: {why}");
            Problem::new(
                ProblemKind::Internal,
                format!("the archive can't be opened: {why}"),
            )
        })?;

    let contents = Contents {
        request: id,
        received_at: view.received_at,
        received_on: received_on(&view.regimes, view.kind, view.received_at),
        ready_at: archive.ready_at,
        parts: archive.parts,
        omitted: view.export_omissions(),
    };
    let settings = gateway.settings.clone();
    let fetch = move |lane, first| {
        let settings = settings.clone();
        async move {
            let fetching = patiently(&settings, |ledger| async move {
                ledger.pieces(id, lane, first).await
            });
            fetching.await.map_err(|problem| problem.detail)
        }
        .boxed()
    };
    let (response, arrived) = send(contents, key, Box::new(fetch), place);
    let closing = async move {
        if arrived.await.is_ok() {
            close(&gateway, id, &caller).await;
        }
    };
    tokio::spawn(closing.in_current_span());
    Ok(response)
}

/// Ends the request, since the caller has the archive.
async fn close(gateway: &Shared, id: Uuid, caller: &Caller) {
    match act(gateway, id, caller, &Act::Close { outcome: None }).await {
        Ok(_) => tracing::info!("the archive was fetched"),
        Err(_) => tracing::warn!(
            "an archive was fetched, and its request can't be closed: it stays ready"
        ),
    }
}
