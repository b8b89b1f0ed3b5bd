//! The actions with which staff respond to the findings of content scans, and to omissions.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Form};
use domicile_ledger::content_scans::FindingRef;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::retry_while_unavailable;
use uuid::Uuid;

use super::notice::Notice;
use super::{LEDGER_TIMEOUT, UserExtension, bad_request, forbidden, ledger_unavailable, redirect};
use crate::audit_events::actor_id;
use crate::state::Desk;

/// Handles `POST /data-map/{target}`, which starts a content scan.
pub(super) async fn start_scan(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(target): Path<String>,
) -> Response {
    if !user.permissions.update {
        return forbidden(&desk, &user, "update");
    }
    if !desk.workflow.scanned_targets().contains(&target) {
        return bad_request("/data-map");
    }
    let (targets, actor) = (std::slice::from_ref(&target), actor_id(&user.name));
    match retry_while_unavailable(LEDGER_TIMEOUT, || {
        desk.writer.request_scans(targets, &actor)
    })
    .await
    {
        Ok(()) => redirect(&format!("/data-map/{target}")),
        Err(e) => ledger_unavailable(&e),
    }
}

fn finding_changed() -> Response {
    Notice::new("Finding not available")
        .paragraph("A later scan has changed this finding, or the key that encrypts it is unavailable. Review the current findings, or scan again.")
        .link("/data-map", "Go to the data map")
        .respond(StatusCode::CONFLICT)
}

/// Handles `POST /findings/rows`. A primary key can be personal data.
pub(super) async fn show_rows(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Form(finding): Form<FindingRef>,
) -> Response {
    if !user.permissions.identify {
        return forbidden(&desk, &user, "identify");
    }
    let (Ok(keys), actor) = (Keyring::load(&desk.keys_dir), actor_id(&user.name)) else {
        return finding_changed();
    };
    match retry_while_unavailable(LEDGER_TIMEOUT, || {
        desk.writer.read_finding_rows(&keys, &finding, &actor)
    })
    .await
    {
        Ok(Some(rows)) => {
            let FindingRef {
                target,
                table,
                column,
                ..
            } = &finding;
            let introduction = match rows.is_empty() {
                true => format!(
                    "{table} has no primary key by which to list the rows. Add one, and scan again."
                ),
                false => format!(
                    "These rows of {table} have an erased data subject's identifier in {column}. At most 100 are listed."
                ),
            };
            let notice = Notice::new("Rows with erased data subjects").paragraph(introduction);
            rows.into_iter()
                .fold(notice, Notice::paragraph)
                .link(format!("/data-map/{target}"), "Go to the data map")
                .respond(StatusCode::OK)
        }
        Ok(None) => finding_changed(),
        Err(e) => ledger_unavailable(&e),
    }
}

/// Handles `POST /findings/dismiss`.
pub(super) async fn dismiss(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Form(finding): Form<FindingRef>,
) -> Response {
    if !user.permissions.approve {
        return forbidden(&desk, &user, "approve");
    }
    let actor = actor_id(&user.name);
    match retry_while_unavailable(LEDGER_TIMEOUT, || {
        desk.writer.dismiss_finding(&finding, &actor)
    })
    .await
    {
        Ok(true) => redirect(&format!("/data-map/{}", finding.target)),
        Ok(false) => finding_changed(),
        Err(e) => ledger_unavailable(&e),
    }
}

/// Handles `POST /requests/{id}/omissions`.
pub(super) async fn finish_with_omissions(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    Path(id): Path<Uuid>,
) -> Response {
    if !user.permissions.approve {
        return forbidden(&desk, &user, "approve");
    }
    let actor = actor_id(&user.name);
    match retry_while_unavailable(LEDGER_TIMEOUT, || {
        desk.writer.finish_with_omissions(id, &actor)
    })
    .await
    {
        Ok(()) => super::redirect_after_action(id),
        Err(e) => ledger_unavailable(&e),
    }
}
