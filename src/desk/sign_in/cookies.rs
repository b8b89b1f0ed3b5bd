//! Encrypted, expiring cookies that only the desk replicas of one workflow can read or issue.
//!
//! The operator provides the keys, so every replica accepts every session without server-side
//! storage. Cookies are never visible to scripts or to other hosts.

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use domicile_ledger::sealing::Keyring;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The name and lifetime of a cookie.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cookie {
    /// With the `__Host-` prefix, browsers accept the cookie only from this exact host and over
    /// TLS.
    pub(super) name: &'static str,
    pub(super) seconds: i64,
}

/// The plaintext of a cookie. `expires_at` is in Unix seconds.
#[derive(Deserialize, Serialize)]
struct Content<T> {
    until: i64,
    says: T,
}

/// Encrypts and decrypts cookies.
pub(super) struct Cookies {
    keyring: Keyring,
    /// Binds cookies to the identity provider's configuration, so that a change invalidates them.
    provider: String,
}

impl Cookies {
    pub(super) fn new(keyring: Keyring, provider: String) -> Self {
        Self { keyring, provider }
    }

    /// Returns the cookie's value if it is present, authentic and not expired.
    pub(super) fn read<T: DeserializeOwned>(
        &self,
        headers: &HeaderMap,
        cookie: Cookie,
    ) -> Option<T> {
        let all = headers.get_all(header::COOKIE).iter();
        let all = all.filter_map(|line| line.to_str().ok());
        let mut found = all.flat_map(|line| line.split(';')).filter_map(|pair| {
            let (name, value) = pair.trim().split_once('=')?;
            (name == cookie.name).then_some(value)
        });
        let sealed = URL_SAFE_NO_PAD.decode(found.next()?).ok()?;
        let text = self.keyring.decrypt_token(&self.purpose(cookie), &sealed);
        let content: Content<T> = serde_json::from_slice(&text.ok()?).ok()?;
        (Timestamp::now().as_second() < content.until).then_some(content.says)
    }

    /// Returns a `Set-Cookie` header value. Fails if there is no encryption key for today.
    pub(super) fn make<T: Serialize>(
        &self,
        cookie: Cookie,
        says: &T,
    ) -> anyhow::Result<HeaderValue> {
        let Cookie { name, seconds } = cookie;
        let until = Timestamp::now().as_second().saturating_add(seconds);
        let text = serde_json::to_vec(&Content { until, says })?;
        let sealed = self.keyring.encrypt_token(&self.purpose(cookie), &text)?;
        let value = URL_SAFE_NO_PAD.encode(sealed);
        let header = format!("{name}={value}; Max-Age={seconds}; {ATTRIBUTES}");
        Ok(header.try_into()?)
    }

    fn purpose(&self, cookie: Cookie) -> String {
        format!("{} {}", cookie.name, self.provider)
    }
}

/// `SameSite=Lax`, because the cookies must accompany the cross-site navigation back from the
/// provider.
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Lax";

/// Returns a `Set-Cookie` header value that deletes the cookie.
pub(super) fn ended(cookie: Cookie) -> HeaderValue {
    let header = format!("{}=; Max-Age=0; {ATTRIBUTES}", cookie.name);
    // Cannot fail: the name and attributes are printable ASCII.
    header
        .try_into()
        .unwrap_or_else(|_| HeaderValue::from_static(""))
}
