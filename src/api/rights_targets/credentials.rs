//! References to the Secrets that hold a target's credentials, and the files from which its
//! connector reads them. A target is a system that holds personal data. A connector is the driver
//! for one type of target.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Source of a secret value. Credentials are never written inline in a resource.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretSource {
    /// Reference to a key of a Secret in the same namespace.
    pub secret_key_ref: SecretKeyRef,
}

/// Reference to a key of a Secret in the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

/// Names of the files in a target's credentials directory.
pub mod files {
    /// Connection URL.
    pub const URL: &str = "url";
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
}
