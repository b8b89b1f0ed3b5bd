//! Defines the HTTP routes of a drill client.
//!
//! The status routes are read-only and unauthenticated. Commands are served on a separate port, to
//! the operator only.

use std::sync::Arc;

use axum::routing::{get, post};
use axum::{Json, Router};

use domicile_api::drill_progress::{CHECK, TIME_SERIES, HEARTBEAT, STATUS};

use crate::client::{DrillClient, Order};

/// Returns the unauthenticated, read-only routes.
pub fn to_look(client: &Arc<DrillClient>) -> Router {
    let (status, course) = (client.clone(), client.clone());
    Router::new()
        .route("/healthz", get(async || "alive\n"))
        .route(STATUS, get(async move || Json(status.progress())))
        .route(TIME_SERIES, get(async move || Json(course.course())))
}

/// Returns the routes for the operator's commands.
pub fn to_order(client: &Arc<DrillClient>) -> Router {
    let take = |order| {
        let client = client.clone();
        post(async move || Json(client.take(order)))
    };
    Router::new()
        .route(HEARTBEAT, take(Order::GoOn))
        .route(CHECK, take(Order::Check))
}
