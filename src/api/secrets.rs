//! References to a Secret, and to a password in a Secret.
//!
//! Unlike the names in other object references, a Secret's name may contain dots.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Reference to a Secret in the same namespace.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRef {
    /// Name of the Secret.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub name: String,
}

/// Reference to a password in a Secret in the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PasswordRef {
    /// Name of the Secret.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Key in the Secret under which the password is stored. Defaults to `password`.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub key: String,
}

fn default_key() -> String {
    "password".to_owned()
}

/// Source of a secret value. Credentials are never written inline in a resource.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretSource {
    /// Reference to a key of a Secret in the same namespace.
    pub secret_key_ref: SecretKeyRef,
}

impl SecretSource {
    /// Returns whether this is the default value, which stands for an omitted field. Fields that
    /// were once required use it instead of an `Option`, so that they keep their Rust type.
    #[must_use]
    pub fn is_unset(&self) -> bool {
        self.secret_key_ref.name.is_empty()
    }
}

/// Reference to a key of a Secret in the same namespace.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretKeyRef {
    /// Name of the Secret.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Key in the Secret under which the value is stored.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub key: String,
}

/// Names of the files from which pods read the credentials of a target or bucket.
pub mod files {
    /// Connection URL.
    pub const URL: &str = "url";
    /// Connection URL for the content scan.
    pub const SCAN_URL: &str = "scan-url";
    /// PEM-encoded CA certificates for verifying the server.
    pub const CA: &str = "ca.crt";
    /// SASL username.
    pub const USERNAME: &str = "username";
    /// SASL password.
    pub const PASSWORD: &str = "password";
    /// Access key ID for an object store.
    pub const ACCESS_KEY_ID: &str = "access-key-id";
    /// Secret access key for an object store.
    pub const SECRET_ACCESS_KEY: &str = "secret-access-key";
    /// Key with which workers sign webhook calls.
    pub const SIGNING_KEY: &str = "signing-key";
    /// Session token of a temporary AWS access key.
    pub const SESSION_TOKEN: &str = "session-token";
    /// JSON key of a Google Cloud service account.
    pub const SERVICE_ACCOUNT_KEY: &str = "service-account-key";
    /// Secret of an OAuth client or a Microsoft Entra application.
    pub const CLIENT_SECRET: &str = "client-secret";
    /// PEM-encoded CA certificates for verifying the authorization server.
    pub const OAUTH_CA: &str = "oauth-ca.crt";
    /// PEM-encoded TLS client certificate.
    pub const CLIENT_CERTIFICATE: &str = "tls.crt";
    /// PEM-encoded private key of the TLS client certificate.
    pub const CLIENT_KEY: &str = "tls.key";
    /// Elasticsearch API key.
    pub const API_KEY: &str = "api-key";
    /// NATS user JWT and NKey seed.
    pub const NATS_CREDENTIALS: &str = "user.creds";
}
