//! Decides whose privacy requests a caller may read. A caller that can only submit and get requests,
//! such as a web form, reads those that it submitted. To that caller, no other request exists.

use std::sync::Arc;

use axum::extract::Request as HttpRequest;
use axum::http::HeaderMap;
use uuid::Uuid;

use super::{Gateway, request_not_found, with_ledger};
use crate::auth::{Caller, Peer, Verb};
use crate::problem::{Problem, ProblemKind};
use domicile_requests::view::RequestView;

/// The verbs that reach the requests of all callers anyway.
const VERBS_FOR_ALL_REQUESTS: [Verb; 4] = [Verb::List, Verb::Update, Verb::Approve, Verb::Fetch];

/// An admitted caller with its credentials, which are reviewed again only for a request that is not
/// its own. A form that polls therefore causes no further reviews.
pub(super) struct RequestReader {
    name: Arc<str>,
    headers: HeaderMap,
    peer: Option<Peer>,
}

impl RequestReader {
    pub(super) fn new(caller: &Caller, request: &HttpRequest) -> Self {
        Self {
            name: caller.name.clone(),
            headers: request.headers().clone(),
            peer: request.extensions().get::<Peer>().cloned(),
        }
    }

    /// Returns a request, or the same 404 whether it does not exist or the caller may not read it.
    pub(super) async fn get_request(
        &self,
        gateway: &Gateway,
        id: Uuid,
    ) -> Result<RequestView, Problem> {
        let view = with_ledger(&gateway.settings, |ledger| async move {
            ledger.get_request(id).await
        })
        .await?;
        // A request without a submitter may be this caller's, from before an upgrade.
        let is_own = view.as_ref().is_some_and(|view| {
            let submitter = view.submitter.as_deref();
            submitter.is_none_or(|name| name == &*self.name)
        });
        if !is_own {
            self.authorize_for_all_requests(gateway).await?;
        }
        view.ok_or_else(request_not_found)
    }

    async fn authorize_for_all_requests(&self, gateway: &Gateway) -> Result<(), Problem> {
        let peer = self.peer.as_ref().ok_or_else(request_not_found)?;
        let mut failure = None;
        for verb in VERBS_FOR_ALL_REQUESTS {
            match Box::pin(gateway.authenticator.authorize(&self.headers, peer, verb)).await {
                Ok(_) => return Ok(()),
                Err(denial) if denial.kind == ProblemKind::Forbidden => {}
                // The cache may still allow another verb while the API server is unavailable.
                Err(problem) => failure = Some(problem),
            }
        }
        Err(failure.unwrap_or_else(|| {
            let detail = format!(
                "the caller has submitted no request with this ID, or it was deleted at the end of the workflow's retention period. To \
                 read the requests of others, the caller needs the verb list: bind it to the ClusterRole {}",
                Verb::List.role()
            );
            Problem::new(ProblemKind::UnknownRequest, detail)
        }))
    }
}
