//! `spec.desk` of a `RightsWorkflow`: the settings of the desk, and the files from which it reads
//! its secrets. The desk is the web console in which staff handle privacy requests.
//!
//! Permissions are not configured here. The desk asks the API server to check them with RBAC.
//!
//! User and group names come from an OIDC identity provider and get a prefix. The schema rejects a
//! prefix that could produce Kubernetes' reserved `system:` names. Otherwise, the provider could
//! grant administrator access.

use std::collections::BTreeMap;
use std::fmt;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::https_service::HttpsService;
use super::privacy_data_store::Resources;
use super::rights_targets::{SecretKeyRef, SecretSource};
use super::scheduling::Toleration;
use super::secrets::SecretRef;

/// Settings for the desk, the web console of a workflow.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.signIn) || has(self.url)").message("signIn requires url, because the identity provider redirects browsers to it: set spec.desk.url to the external URL of the desk").field_path(".url"))]
pub struct DeskSpec {
    /// External URL of the desk, such as `https://privacy.example.com`. It must use HTTPS, have no path, and have a host name that serves
    /// only the desk. The host name can point to an Ingress. Required for `signIn`. If unset, the desk is reachable only through
    /// `kubectl domicile desk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 268))]
    #[x_kube(validation = Rule::new("self.matches('^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?/?$')").message("url must be an HTTPS URL with a dedicated lowercase host name and no path, such as https://privacy.example.com"))]
    pub url: Option<String>,

    /// TLS certificate for the host name in `url`. If unset, the desk uses a certificate from the workflow's own CA, as the gateways do. An
    /// Ingress can verify that certificate with the CA in the ConfigMap `WORKFLOW-gateway-ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_from: Option<CertificateSource>,

    /// Settings for the desk's Service, `WORKFLOW-desk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<HttpsService>,

    /// Single sign-on through an OpenID Connect (OIDC) identity provider. If unset, users can sign in only through `kubectl domicile desk`,
    /// with a ServiceAccount in the workflow's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<DeskSignIn>,

    /// Kinds of privacy request that need two-person approval. If a staff member submits such a request, it waits until another user
    /// approves it. This applies to requests submitted in the desk, and to requests that staff (callers with the RBAC verb `identify`)
    /// submit through the requests API. No approval is needed where the law forbids verifying the requester's identity, as for opt-outs in
    /// California.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub second_person: Vec<RequestKind>,

    /// Custom or translated templates for the letters to data subjects. If unset, the desk uses its built-in English templates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letters_from: Option<LettersSource>,

    /// Map from a name in `spec.identifiers` to the label that the desk displays for it, such as `{customerId: Customer number}`. A label
    /// has 1 to 63 characters and affects only the display. Entries for names that are not in `spec.identifiers` are ignored. If an
    /// identifier has no entry, its label is derived from its name: `customerId` is displayed as "Customer ID".
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "identifier_labels_schema")]
    pub identifier_labels: BTreeMap<String, String>,

    /// Number of desk replicas. With a single replica, the desk is unavailable while its node is down. Defaults to 2.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 10))]
    pub replicas: i32,

    /// CPU and memory requests and limits for each desk pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Tolerations for the desk pods. They never override the residency policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// Name of the PriorityClass for the desk pods, which determines their scheduling and preemption priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
}

/// Kind of privacy request.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum RequestKind {
    /// Erasure of the data subject's personal data.
    Deletion,
    /// Access to the data subject's personal data, delivered as an export.
    Access,
    /// Correction of the data subject's personal data.
    Correction,
    /// Opt-out from the sale, sharing or use of the data subject's personal data.
    OptOut,
}

impl RequestKind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Deletion, Self::Access, Self::Correction, Self::OptOut];

    /// Returns whether staff must fulfill the request by hand, because Domicile cannot know which
    /// data is correct or what is sold.
    #[must_use]
    pub fn is_manual(self) -> bool {
        match self {
            Self::Deletion | Self::Access => false,
            Self::Correction | Self::OptOut => true,
        }
    }
}

impl fmt::Display for RequestKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deletion => "deletion",
            Self::Access => "access",
            Self::Correction => "correction",
            Self::OptOut => "opt-out",
        })
    }
}

fn identifier_labels_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": { "type": "string", "minLength": 1, "maxLength": 63 }
    })
}

fn default_replicas() -> i32 {
    2
}

impl DeskSpec {
    /// Returns the desk's URL as browsers send it in the `Origin` header: without a trailing slash
    /// or the default port 443.
    #[must_use]
    pub fn origin(&self) -> Option<&str> {
        let url = self.url.as_deref()?;
        let url = url.strip_suffix('/').unwrap_or(url);
        Some(url.strip_suffix(":443").unwrap_or(url))
    }

    /// Returns the name of each credential file of the desk, with the Secret key that provides its
    /// content.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        let sign_in = self.sign_in.as_ref();
        let sources = [
            (files::CLIENT_SECRET, sign_in.map(|s| &s.client_secret_from)),
            (files::PROVIDER_CA, sign_in.and_then(|s| s.ca_from.as_ref())),
        ];
        sources
            .into_iter()
            .filter_map(|(file, source)| Some((file, &source?.secret_key_ref)))
            .collect()
    }
}

/// Names of the files in [`paths::DESK`](super::names::rights::paths::DESK).
pub mod files {
    /// The workflow's [`DeskSpec`](super::DeskSpec), as JSON.
    pub const SPEC: &str = "desk.json";
    /// The desk's OAuth client secret.
    pub const CLIENT_SECRET: &str = "sign-in/client-secret";
    /// PEM-encoded CA certificates for verifying the identity provider.
    pub const PROVIDER_CA: &str = "sign-in/ca.crt";
}

/// Source of custom letter templates.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LettersSource {
    /// Reference to a ConfigMap in the workflow's namespace that has one key per letter and language, such as `receipt.de`.
    pub config_map_ref: ConfigMapRef,
}

/// Reference to a ConfigMap in the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapRef {
    /// Name of the ConfigMap.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub name: String,
}

/// Source of a TLS certificate and its private key.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSource {
    /// Reference to a Secret in the workflow's namespace that has the keys `tls.crt` and `tls.key`, such as one that cert-manager issues.
    pub secret_ref: SecretRef,
}

/// Single sign-on through an OpenID Connect (OIDC) identity provider.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeskSignIn {
    /// Issuer URL of the identity provider, exactly as it appears in the `iss` claim of its tokens. At the provider, register the desk's
    /// `url` followed by `/signed-in` as the redirect URI, for example `https://privacy.example.com/signed-in`.
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub issuer: String,

    /// OAuth client ID of the desk at the identity provider.
    #[schemars(length(min = 1, max = 256))]
    pub client_id: String,

    /// Reference to the Secret that holds the desk's OAuth client secret.
    pub client_secret_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the identity provider. If unset, the public root CAs
    /// are trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Names of the identity provider's groups to which RoleBindings can grant desk permissions. The desk ignores a user's membership in
    /// any other group. If unset, permissions can be granted only to individual users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub groups: Vec<String>,

    /// OAuth scopes to request in addition to `openid`. Add `offline_access` if the provider issues refresh tokens only with that scope. If
    /// unset, the desk requests `email` and `profile`. It also requests the scope `groups` if `signIn.groups` is set. A default scope that
    /// the provider does not advertise is left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(length(min = 1, max = 256), regex(pattern = r"^[!#-\[\]-~]+$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub scopes: Vec<String>,

    /// Whether the identity provider must confirm the user's email address. Defaults to `Required`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email_verification: Option<EmailVerification>,

    /// Token claim that identifies a user in RoleBindings and in the audit log. Users must not be able to change its value. For Microsoft
    /// Entra ID, use `oid`. Defaults to `email`.
    #[serde(default = "default_user_claim")]
    #[schemars(length(min = 1, max = 256))]
    pub user_claim: String,

    /// Token claim that lists a user's groups. Defaults to `groups`.
    #[serde(default = "default_groups_claim")]
    #[schemars(length(min = 1, max = 256))]
    pub groups_claim: String,

    /// Prefix that is added to user and group names for RBAC. For example, with `desk:`, the user `ada@example.com` is
    /// `desk:ada@example.com` in RoleBindings. If the Kubernetes API server uses the same identity provider, set this to the API server's
    /// prefix. Defaults to `desk:`.
    #[serde(default = "default_prefix")]
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("!self.startsWith('system:') && !'system:'.startsWith(self)").message("this prefix could produce user or group names that start with 'system:'. Kubernetes reserves those names, and the identity provider could use them to grant administrator access: use a different prefix, such as 'desk:'"))]
    pub prefix: String,
}

/// Whether users need a verified email address to sign in. Applies only if `userClaim` is `email`. With `Required`, the token must confirm
/// the address in the claim `email_verified` or `xms_edov`. `Optional` also accepts tokens that have neither claim; use it only if users
/// cannot change their address at the identity provider. An address that the provider reports as unverified is always rejected. Defaults to
/// `Required`.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EmailVerification {
    /// The provider must report the address as verified.
    Required,
    /// The provider may omit the verification claim.
    Optional,
}

fn default_user_claim() -> String {
    "email".to_owned()
}

fn default_groups_claim() -> String {
    "groups".to_owned()
}

fn default_prefix() -> String {
    "desk:".to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use std::collections::BTreeSet;

    use super::*;

    fn desk(spec: Value) -> DeskSpec {
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn origin_omits_trailing_slash_and_default_port() {
        for (url, origin) in [
            ("https://desk.example", "https://desk.example"),
            ("https://desk.example/", "https://desk.example"),
            ("https://desk.example:443/", "https://desk.example"),
            ("https://desk.example:8443", "https://desk.example:8443"),
        ] {
            assert_eq!(desk(json!({ "url": url })).origin(), Some(origin));
        }
        assert_eq!(desk(json!({})).origin(), None);
    }

    #[test]
    fn each_credential_has_a_distinct_file() {
        let secret_source = |key: &str| json!({ "secretKeyRef": { "name": "desk", "key": key } });
        let spec = desk(json!({
            "url": "https://desk.example",
            "signIn": {
                "issuer": "https://login.example", "clientId": "desk", "clientSecretFrom": secret_source("a"), "caFrom": secret_source("b"),
            },
        }));
        let credentials = spec.credentials();
        let keys: Vec<&str> = credentials
            .iter()
            .map(|(_, key)| key.key.as_str())
            .collect();
        assert_eq!(keys, ["a", "b"]);
        let files: BTreeSet<&str> = credentials.iter().map(|(file, _)| *file).collect();
        assert_eq!(files.len(), credentials.len());
        assert!(desk(json!({})).credentials().is_empty());
    }
}
