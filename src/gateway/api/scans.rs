//! Handles `/v1/scans`, which starts content scans and reports their results.

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use domicile_requests::content_scan::ScanStatus;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{SharedGateway, with_ledger};
use crate::auth::Verb;
use crate::problem::{Problem, ProblemKind};

/// The content scans of a workflow.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Scans {
    /// One object for each target with `contentScan`. docs/targets/content-scan.md describes its fields.
    #[schema(value_type = Vec<Object>)]
    pub scans: Vec<ScanStatus>,
}

/// List the content scans.
///
/// Returns the progress and the findings for each target. A finding names a table, a column and a number of rows, and never a value.
#[utoipa::path(
    get, path = "/v1/scans", tag = "targets", operation_id = "listScans",
    responses(
        (status = 200, description = "The scans", body = Scans),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `list`)"),
    ),
)]
pub async fn list(
    State(gateway): State<SharedGateway>,
    request: HttpRequest,
) -> Result<Json<Scans>, Problem> {
    gateway.admit(&request, Verb::List).await?;
    let stored = with_ledger(&gateway.settings, |ledger| async move {
        ledger.content_scans().await
    })
    .await?;
    Ok(Json(Scans {
        scans: ScanStatus::of_targets(&stored, gateway.settings.workflow().scanned_targets()),
    }))
}

/// Start a content scan.
///
/// A scan that is already running starts again, so that the result includes every earlier change.
#[utoipa::path(
    post, path = "/v1/scans/{target}", tag = "targets", operation_id = "startScan",
    params(("target" = String, Path, description = "The name of a target with `contentScan`")),
    responses(
        (status = 202, description = "The scan waits for a worker"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "No target of this name has `contentScan`"),
    ),
)]
pub async fn start(
    State(gateway): State<SharedGateway>,
    Path(target): Path<String>,
    request: HttpRequest,
) -> Result<StatusCode, Problem> {
    let caller = gateway.admit(&request, Verb::Update).await?;
    if !gateway
        .settings
        .workflow()
        .scanned_targets()
        .contains(&target)
    {
        return Err(Problem::new(
            ProblemKind::UnknownTarget,
            "no target of this name has a content scan: correct the name, or set contentScan in the target",
        ));
    }
    let (targets, actor) = (&[target], &caller.name);
    with_ledger(&gateway.settings, |ledger| async move {
        ledger.request_scans(targets, actor).await
    })
    .await?;
    Ok(StatusCode::ACCEPTED)
}
