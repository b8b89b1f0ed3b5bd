//! The session of a user who signed in to the desk at an OpenID Connect provider: the content of
//! the session cookie, and when it expires. Times are Unix seconds.
//!
//! A session expires one hour after the provider last confirmed the user. A refresh token renews it
//! in the background. If the session has no refresh token, a page load shortly before the expiry
//! redirects the browser through the provider instead.
//!
//! A session also has an absolute limit: it ends ten hours after the browser signed in, despite
//! refreshes and provider outages. This limits the use of a copied cookie.

use serde::{Deserialize, Serialize};

use super::claims::Identity;

/// How long a confirmation by the provider is valid.
const VALIDITY_SECONDS: i64 = 3600;
/// How long after sign-in a session ends, regardless of refreshes.
const MAX_LIFETIME_SECONDS: i64 = 10 * 3600;
/// The age at which the refresh token is used. Must stay below providers' idle timeouts (30 minutes
/// by default in Keycloak).
const REFRESH_AGE_SECONDS: i64 = 600;
/// How long before the expiry a page load re-authenticates, so that a form is usable for at least
/// this long.
const RENEWAL_WINDOW_SECONDS: i64 = 600;
/// The maximum size of a session as JSON, which makes a cookie of about 3,000 bytes. By default,
/// nginx limits all response headers together to 4 KiB.
const MAX_JSON_BYTES: usize = 2150;

/// A signed-in user.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Session {
    #[serde(rename = "person")]
    pub(super) identity: Identity,
    /// When the provider must confirm the user again.
    #[serde(rename = "next")]
    pub(super) expires_at: i64,
    /// The absolute limit.
    pub(super) ends_at: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refresh_token: Option<String>,
    /// Some providers require it for sign-out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) id_token: Option<String>,
}

impl Session {
    /// Starts a session for a user whom the provider confirmed at `now`. Tokens that do not fit
    /// into the cookie are dropped.
    pub(super) fn new(
        identity: Identity,
        refresh_token: Option<String>,
        id_token: Option<String>,
        now: i64,
    ) -> Self {
        let mut session = Self {
            identity,
            expires_at: now.saturating_add(VALIDITY_SECONDS),
            ends_at: now.saturating_add(MAX_LIFETIME_SECONDS),
            refresh_token,
            id_token: None,
        };
        if !session.fits_in_cookie() {
            session.refresh_token = None;
        }
        session.id_token = id_token;
        if !session.fits_in_cookie() {
            session.id_token = None;
        }
        session
    }

    /// Applies the absolute limit of the session that this one renews. Drops the refresh token once
    /// it cannot extend the session.
    pub(super) fn limit_to(mut self, ends_at: i64) -> Self {
        self.ends_at = ends_at;
        if self.expires_at >= ends_at {
            self.expires_at = ends_at;
            self.refresh_token = None;
        }
        self
    }

    /// Whether the absolute limit is reached.
    pub(super) fn is_past_max_lifetime(&self, now: i64) -> bool {
        now >= self.ends_at
    }

    fn fits_in_cookie(&self) -> bool {
        serde_json::to_vec(self).is_ok_and(|json| json.len() <= MAX_JSON_BYTES)
    }

    /// Whether the provider must confirm the user again. Unlike the absolute limit, this expiry
    /// moves with each renewal.
    pub(super) fn is_expired(&self, now: i64) -> bool {
        now >= self.expires_at
    }

    /// Whether the session has expired or expires within `RENEWAL_WINDOW_SECONDS`.
    pub(super) fn expires_soon(&self, now: i64) -> bool {
        self.is_expired(now + RENEWAL_WINDOW_SECONDS)
    }

    /// Returns the refresh token if it is time to use it.
    pub(super) fn due_refresh_token(&self, now: i64) -> Option<&str> {
        let due = self.is_expired(now + VALIDITY_SECONDS - REFRESH_AGE_SECONDS);
        self.refresh_token
            .as_deref()
            .filter(|_| due && !self.is_past_max_lifetime(now))
    }
}
