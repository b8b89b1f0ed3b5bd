//! Handles the gateway's endpoints for the tasks of manual targets: systems without an API, in
//! which staff carry out privacy requests.

use axum::Json;
use axum::extract::{Path, Request as HttpRequest, State};
use domicile_api::rights_targets::ManualTarget;
use domicile_ledger::ListFilter;
use domicile_ledger::casework::CaseworkError;
use domicile_ledger::manual_tasks::TASK_NOT_COMPLETED;
use domicile_requests::evidence::TaskResult;
use jiff::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use super::read::{encode_cursor, parse_list_query};
use super::staff::{admit_casework, changed_request};
use super::{SharedGateway, parse_request_id, single_header, with_ledger};
use crate::api_types;
use crate::auth::Verb;
use crate::limits::{MAX_BODY_BYTES, MAX_BULK_BODY_BYTES, RequestLimiter};
use crate::problem::{Problem, ProblemKind};
use crate::strict_json::parse_body;
use crate::validate::wire_name;

/// One page of the open tasks of a manual target.
#[derive(Serialize, ToSchema)]
pub struct TaskPage {
    /// The person or team that is responsible for the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<String>,
    /// How to carry out a request in the target.
    #[serde(skip_serializing_if = "Option::is_none")]
    instructions: Option<String>,
    /// The tasks, earliest deadline first.
    items: Vec<Task>,
    /// The cursor to pass as `after` to get the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A request that staff must carry out in a manual target.
#[derive(Serialize, ToSchema)]
pub struct Task {
    /// The request ID.
    request: Uuid,
    /// The request kind: `deletion`, `access`, `correction` or `opt-out`.
    kind: String,
    /// The purposes of an opt-out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    purposes: Vec<String>,
    /// The legal deadline, including any extension.
    #[schema(value_type = String, format = DateTime)]
    deadline: Timestamp,
    /// The staff member to whom the request is assigned.
    #[serde(skip_serializing_if = "Option::is_none")]
    assignee: Option<String>,
}

/// A statement that completes tasks.
#[derive(ToSchema)]
pub struct TaskCompletion {
    /// The IDs of the requests.
    #[schema(min_items = 1, max_items = 1000)]
    requests: Vec<Uuid>,
    /// `done` (the request was carried out), `nothing-held` (the system holds no data on the data subject) or `notified` (the system's
    /// owner was instructed to carry out the request). For an access request, only `nothing-held` is allowed: otherwise, upload a file.
    #[schema(value_type = String, example = "done")]
    result: TaskResult,
}

/// The result of completing tasks.
#[derive(Serialize, ToSchema)]
pub struct CompletedTasks {
    /// The requests whose task was not completed, because it is not open, needs a file, or has corrected values that changed since the
    /// caller read them.
    skipped: Vec<Uuid>,
}

fn find_target(gateway: &SharedGateway, name: &str) -> Result<ManualTarget, Problem> {
    let workflow = gateway.settings.workflow();
    workflow.manual_target(name).cloned().ok_or_else(|| {
        let detail = "the workflow has no target of type Manual with this name; check spec.targets";
        Problem::new(ProblemKind::UnknownTarget, detail)
    })
}

/// List the open tasks of a manual target.
///
/// A task is not listed while its request awaits approval, identity resolution or corrected values, or while a legal hold covers it. To
/// read the identifiers for a task, call `POST /v1/requests/{id}/reveal`.
#[utoipa::path(
    get, path = "/v1/targets/{name}/tasks", tag = "targets", operation_id = "listTasks",
    params(
        ("name" = String, Path, description = "The name of a manual target"),
        ("after" = Option<String>, Query, description = "The pagination cursor: the `next` value of the previous page"),
        ("limit" = Option<u32>, Query, description = "The page size, from 1 to 500. Defaults to 100"),
    ),
    responses(
        (status = 200, description = "One page of tasks", body = TaskPage),
        (status = 400, description = "A parameter is malformed"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `list`)"),
        (status = 404, description = "The workflow has no manual target with this name"),
    ),
)]
pub async fn list(
    State(gateway): State<SharedGateway>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Result<Json<TaskPage>, Problem> {
    gateway.admit(&request, Verb::List).await?;
    RequestLimiter::reject_large_body(&request)?;
    let target = find_target(&gateway, &name)?;
    let params = parse_list_query(request.uri())?;
    if params.filter != ListFilter::default() || params.assigned_to_caller {
        let detail = "tasks cannot be filtered; valid parameters are: after, limit";
        return Err(Problem::new(ProblemKind::MalformedRequest, detail));
    }
    let name = name.as_str();
    let rows = with_ledger(&gateway.settings, |ledger| async move {
        ledger
            .list_manual_tasks(name, params.after, params.limit)
            .await
    })
    .await?;
    let last = rows.last().filter(|_| rows.len() >= params.limit as usize);
    let next = last.map(|row| encode_cursor(row.cursor()));
    let items = rows.into_iter().map(|row| Task {
        request: row.id,
        kind: wire_name(row.kind),
        purposes: row.purposes,
        deadline: row.deadline,
        assignee: row.assignee,
    });
    Ok(Json(TaskPage {
        owner: target.owner,
        instructions: target.instructions,
        items: items.collect(),
        next,
    }))
}

/// Complete tasks of a manual target.
///
/// Each step gets the outcome `attested`, and the audit log records the caller's statement. Repeating the call has no further effect.
#[utoipa::path(
    post, path = "/v1/targets/{name}/tasks", tag = "targets", operation_id = "completeTasks",
    params(("name" = String, Path, description = "The name of a manual target")),
    request_body = TaskCompletion,
    responses(
        (status = 200, description = "All tasks are completed, except those in `skipped`", body = CompletedTasks),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The workflow has no manual target with this name"),
        (status = 409, description = "None of the tasks could be completed"),
        (status = 422, description = "The body failed validation"),
    ),
)]
pub async fn complete(
    State(gateway): State<SharedGateway>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Result<Json<CompletedTasks>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Update).await?;
    find_target(&gateway, &name)?;
    let (body, _body_permit) = gateway.limiter.read_json(request, MAX_BODY_BYTES).await?;
    let body = parse_body(body, &["requests", "result"], |fields, faults| {
        let requests = fields.take_typed("requests", "an array of request IDs", faults);
        let result = fields.take_typed("result", "done, nothing-held or notified", faults);
        Some(TaskCompletion {
            requests: requests?,
            result: result?,
        })
    })?;
    let skipped = casework
        .complete_tasks(&body.requests, &name, body.result)
        .await?;
    if skipped.len() == body.requests.len() {
        return Err(CaseworkError::Conflict(TASK_NOT_COMPLETED).into());
    }
    Ok(Json(CompletedTasks { skipped }))
}

/// Complete the task of an access request with a file.
///
/// The file is encrypted, and becomes the target's part of the export archive. It can have up to 4 MiB.
#[utoipa::path(
    post, path = "/v1/targets/{name}/tasks/{id}/file", tag = "targets", operation_id = "uploadTaskFile",
    params(
        ("name" = String, Path, description = "The name of a manual target"),
        ("id" = Uuid, Path, description = "The request ID"),
        ("File-Name" = String, Header, description = "The name of the file in the archive, in ASCII"),
    ),
    request_body(content = [u8], content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "The file is stored, and the task is completed", body = api_types::Request),
        (status = 400, description = "The `File-Name` header is missing"),
        (status = 403, description = "The caller is not authorized (requires the RBAC verb `update`)"),
        (status = 404, description = "The request or the manual target does not exist"),
        (status = 409, description = "The request has no open task at this target that takes a file"),
        (status = 413, description = "The file is too large"),
        (status = 422, description = "The file is empty, or its name is too long"),
    ),
)]
pub async fn upload(
    State(gateway): State<SharedGateway>,
    Path((name, id)): Path<(String, String)>,
    request: HttpRequest,
) -> Result<Json<api_types::Request>, Problem> {
    let casework = admit_casework(&gateway, &request, Verb::Update).await?;
    find_target(&gateway, &name)?;
    let id = parse_request_id(&id)?;
    // The name can identify the data subject, so it is not part of the URL.
    let Some(file_name) = single_header(request.headers(), "File-Name")?.map(str::to_owned) else {
        let detail =
            "the File-Name header is missing: send the name of the file, such as tickets.csv";
        return Err(Problem::new(ProblemKind::MalformedRequest, detail));
    };
    let (content, _body_permit) = gateway
        .limiter
        .read_body(request, MAX_BULK_BODY_BYTES)
        .await?;
    casework
        .upload_export(id, &name, &file_name, &content)
        .await?;
    changed_request(&gateway, id).await
}
