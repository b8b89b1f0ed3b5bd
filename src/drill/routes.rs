//! Defines the HTTP routes of the drill client, the load generator of a failover drill.
//!
//! The status routes are read-only and unauthenticated. Commands are served on a separate port, to
//! the operator only.

use std::sync::Arc;

use axum::routing::{get, post};
use axum::{Json, Router};

use domicile_api::drill_progress::{CHECK, HEARTBEAT, STATUS, TIME_SERIES};

use crate::client::{DrillClient, DrillCommand};

/// Returns the unauthenticated, read-only routes.
pub fn status_router(client: &Arc<DrillClient>) -> Router {
    let (status, timeline) = (client.clone(), client.clone());
    Router::new()
        .route("/healthz", get(async || "alive\n"))
        .route(STATUS, get(async move || Json(status.progress())))
        .route(TIME_SERIES, get(async move || Json(timeline.timeline())))
}

/// Returns the routes for the operator's commands.
pub fn command_router(client: &Arc<DrillClient>) -> Router {
    let handler = |command| {
        let client = client.clone();
        post(async move || Json(client.handle_command(command)))
    };
    Router::new()
        .route(HEARTBEAT, handler(DrillCommand::Continue))
        .route(CHECK, handler(DrillCommand::Check))
}
