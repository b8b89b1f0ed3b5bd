//! Encrypted, expiring cookies that hold the sign-in state of the desk. Only the desk replicas of
//! one `RightsWorkflow` can read or issue them.
//!
//! The operator provides the keys, so every replica accepts every session without server-side
//! storage. Cookies are never visible to scripts or to other hosts.

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domicile_ledger::encryption::Keyring;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::clock;

/// The name and lifetime of a cookie.
#[derive(Clone, Copy, Debug)]
pub(super) struct CookieSpec {
    /// With the `__Host-` prefix, browsers accept the cookie only from this exact host and over
    /// TLS.
    pub(super) name: &'static str,
    pub(super) max_age_seconds: i64,
}

/// The plaintext of a cookie. `expires_at` is in Unix seconds.
#[derive(Deserialize, Serialize)]
struct CookiePayload<T> {
    #[serde(rename = "until")]
    expires_at: i64,
    #[serde(rename = "says")]
    value: T,
}

/// Encrypts and decrypts cookies.
pub(super) struct CookieCodec {
    keyring: Keyring,
    /// Binds cookies to the identity provider's configuration, so that a change invalidates them.
    provider: String,
}

impl CookieCodec {
    pub(super) fn new(keyring: Keyring, provider: String) -> Self {
        Self { keyring, provider }
    }

    /// Returns the cookie's value if it is present, authentic and not expired.
    pub(super) fn read<T: DeserializeOwned>(
        &self,
        headers: &HeaderMap,
        cookie: CookieSpec,
    ) -> Option<T> {
        let lines = headers.get_all(header::COOKIE).iter();
        let lines = lines.filter_map(|line| line.to_str().ok());
        let mut values = lines.flat_map(|line| line.split(';')).filter_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            (name == cookie.name).then_some(value)
        });
        let ciphertext = URL_SAFE_NO_PAD.decode(values.next()?).ok()?;
        let plaintext = self
            .keyring
            .decrypt_token(&self.purpose(cookie), &ciphertext);
        let payload: CookiePayload<T> = serde_json::from_slice(&plaintext.ok()?).ok()?;
        (clock::now().as_second() < payload.expires_at).then_some(payload.value)
    }

    /// Returns a `Set-Cookie` header value. Fails if there is no encryption key for today.
    pub(super) fn issue<T: Serialize>(
        &self,
        cookie: CookieSpec,
        value: &T,
    ) -> anyhow::Result<HeaderValue> {
        let CookieSpec {
            name,
            max_age_seconds,
        } = cookie;
        let expires_at = clock::now().as_second().saturating_add(max_age_seconds);
        let plaintext = serde_json::to_vec(&CookiePayload { expires_at, value })?;
        let ciphertext = self
            .keyring
            .encrypt_token(&self.purpose(cookie), &plaintext)?;
        let encoded = URL_SAFE_NO_PAD.encode(ciphertext);
        let header = format!("{name}={encoded}; Max-Age={max_age_seconds}; {COOKIE_ATTRIBUTES}");
        Ok(header.try_into()?)
    }

    /// Returns the string that binds a ciphertext to this cookie's name and to the identity
    /// provider.
    fn purpose(&self, cookie: CookieSpec) -> String {
        format!("{} {}", cookie.name, self.provider)
    }
}

/// `SameSite=Lax`, because the cookies must accompany the cross-site navigation back from the
/// provider.
const COOKIE_ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";

/// Returns a `Set-Cookie` header value that deletes the cookie.
pub(super) fn removal_header(cookie: CookieSpec) -> HeaderValue {
    let header = format!("{}=; Max-Age=0; {COOKIE_ATTRIBUTES}", cookie.name);
    // Cannot fail: the name and attributes are printable ASCII.
    header
        .try_into()
        .unwrap_or_else(|_| HeaderValue::from_static(""))
}
