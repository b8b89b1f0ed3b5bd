//! Shares one OpenID Connect token refresh among the concurrent HTTP requests of a user's session
//! in the desk.
//!
//! Providers that rotate refresh tokens accept each only once, while a browser may send several
//! requests with the same cookie.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::time::Instant;

use super::RefreshOutcome;
use super::provider::Provider;
use super::session::Session;

/// How long an outcome is reused. Also the delay before a failed refresh is retried.
const OUTCOME_TTL: Duration = Duration::from_secs(60);

type SharedRefresh = Shared<BoxFuture<'static, RefreshOutcome>>;

/// Recent refreshes with their start times, by refresh token.
#[derive(Default)]
pub(super) struct Refresher {
    recent: Mutex<HashMap<String, (Instant, SharedRefresh)>>,
}

impl Refresher {
    /// Starts a refresh with `token`, or joins a recent one. A refresh whose request is cancelled
    /// continues with the next request.
    pub(super) fn refresh(
        &self,
        provider: &Arc<Provider>,
        token: &str,
        session: &Session,
    ) -> SharedRefresh {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, (started, _)| started.elapsed() < OUTCOME_TTL);
        let (_, refresh) = recent.entry(token.to_owned()).or_insert_with(|| {
            let (provider, token, session) = (provider.clone(), token.to_owned(), session.clone());
            let refresh = async move { provider.refresh(token, session).await };
            (Instant::now(), refresh.boxed().shared())
        });
        refresh.clone()
    }
}
