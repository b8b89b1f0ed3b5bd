//! What a `RightsWorkflow` says of its desk: the web console of those who answer its requests.
//!
//! Owns the types, and in which files the desk finds its secrets. Who may do what there isn't said here: the API server is asked.
//! Never lets a provider's people have names of Kubernetes' own: whoever runs the provider could make administrators.
// `kubectl explain` shows descriptions as they are written: brackets around addresses would be read as part of them.
#![allow(rustdoc::bare_urls)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::privacy_data_store::Resources;
use super::rights_targets::{SecretKeyRef, SecretSource};
use super::scheduling::Toleration;
use super::secrets::SecretRef;

/// The desk of a workflow.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.signIn) || has(self.url)").message("signIn needs url, since the identity provider sends browsers back there: say in url at which address people open the desk").field_path(".url"))]
pub struct DeskSpec {
    /// The address at which people open the desk: https:// and a host of its own, such as https://privacy.example.com. An Ingress may
    /// stand before it. Absent: the desk is reached by kubectl domicile desk alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 268))]
    #[x_kube(validation = Rule::new("self.matches('^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?/?$')").message("the desk needs a host of its own, and no path: write https:// and the host in lower case, as in https://privacy.example.com"))]
    pub url: Option<String>,

    /// The certificate for the host of url. Absent: one of the workflow's own authority, as gateways have, which an Ingress before
    /// the desk can check by the ConfigMap WORKFLOW-gateway-ca.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_from: Option<CertificateSource>,

    /// How people sign in. Absent: only by kubectl domicile desk, with a ServiceAccount of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<DeskSignIn>,

    /// Request kinds that need two-person approval: a request that a staff member submits waits until another user approves it. Applies at
    /// the desk, and at the gateway to callers with the verb identify. Does not apply where a law forbids identity verification, such as
    /// opt-outs in California.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub second_person: Vec<RequestKind>,

    /// Letters of your own to the people who asked, in their languages, in place of the desk's, which are in English. Absent: the desk's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub letters_from: Option<LettersSource>,

    /// How many replicas there are. With 1, nobody can work at the desk while its node is down.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 10))]
    pub replicas: i32,

    /// What each replica may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Taints in spite of which the desk may run on a node. Residency is not among them: where the policy forbids it, nothing is
    /// tolerated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// PriorityClass of the desk: who stays, and who is scheduled first, where there isn't room for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
}

/// What people ask for.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestKind {
    /// To be deleted.
    Deletion,
    /// A copy of their data.
    Access,
    /// To have it corrected.
    Correction,
    /// Not to have it sold, shared or used.
    OptOut,
}

fn default_replicas() -> i32 {
    2
}

impl DeskSpec {
    /// The desk's address as browsers send it in `Origin`: without a slash at its end, and without the port that https has anyway.
    #[must_use]
    pub fn origin(&self) -> Option<&str> {
        let url = self.url.as_deref()?;
        let url = url.strip_suffix('/').unwrap_or(url);
        Some(url.strip_suffix(":443").unwrap_or(url))
    }

    /// The files in which the desk finds its secrets, and the key of a Secret that each is made of.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        let sign_in = self.sign_in.as_ref();
        let all = [
            (files::CLIENT_SECRET, sign_in.map(|s| &s.client_secret_from)),
            (files::PROVIDER_CA, sign_in.and_then(|s| s.ca_from.as_ref())),
        ];
        all.into_iter()
            .filter_map(|(file, source)| Some((file, &source?.secret_key_ref)))
            .collect()
    }
}

/// Names of the files in [`paths::DESK`](super::names::rights::paths::DESK).
pub mod files {
    /// The workflow's [`DeskSpec`](super::DeskSpec), as JSON.
    pub const SPEC: &str = "desk.json";
    /// The secret by which the identity provider knows the desk.
    pub const CLIENT_SECRET: &str = "sign-in/client-secret";
    /// Authorities (PEM) that the provider's certificate is checked against.
    pub const PROVIDER_CA: &str = "sign-in/ca.crt";
}

/// Where letters come from.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LettersSource {
    /// A ConfigMap in the workflow's namespace with a key for each letter and language, such as receipt.de.
    pub config_map_ref: ConfigMapRef,
}

/// A ConfigMap in the same namespace.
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

/// Where a certificate and its key come from.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSource {
    /// A Secret in the workflow's namespace with tls.crt and tls.key, such as cert-manager makes.
    pub secret_ref: SecretRef,
}

/// Sign-in by an identity provider that speaks OpenID Connect.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeskSignIn {
    /// The provider's address, as it writes it itself in its tokens. Give it the desk's url and /signed-in as the address to return to:
    /// https://privacy.example.com/signed-in.
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub issuer: String,

    /// What the provider calls the desk.
    #[schemars(length(min = 1, max = 256))]
    pub client_id: String,

    /// The secret by which the provider knows the desk.
    pub client_secret_from: SecretSource,

    /// Certificate authority (PEM) of the provider. Absent: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// The groups that give rights at the desk, as the provider names them. Of a person's groups all others are left out. Absent:
    /// people have rights by their own names alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 128)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub groups: Vec<String>,

    /// The OAuth scopes to request in addition to openid. Add offline_access if the provider issues refresh tokens only with that scope.
    /// Defaults to email, profile and, if groups is set, groups, as far as the provider advertises them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(length(min = 1, max = 256), regex(pattern = r"^[!#-\[\]-~]+$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub scopes: Vec<String>,

    /// Whether the provider must confirm the address, with the claim email_verified or xms_edov, if userClaim is email. Defaults to
    /// Required. Optional also accepts tokens that have neither claim: use it only if users cannot change their address at the provider.
    /// An address that the provider reports as unverified is always rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email_verification: Option<EmailVerification>,

    /// The claim that identifies a user in RoleBindings and in the audit log. Users must not be able to change its value. For Microsoft
    /// Entra ID, use oid.
    #[serde(default = "default_user_claim")]
    #[schemars(length(min = 1, max = 256))]
    pub user_claim: String,

    /// The claim with a person's groups.
    #[serde(default = "default_groups_claim")]
    #[schemars(length(min = 1, max = 256))]
    pub groups_claim: String,

    /// What stands before names of people and groups in RoleBindings: ada@example.com is the User desk:ada@example.com there. If the API
    /// server knows the same provider, give its prefix.
    #[serde(default = "default_prefix")]
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("!self.startsWith('system:') && !'system:'.startsWith(self)").message("names that begin with system: are Kubernetes' own, and the provider could make anybody an administrator: choose another prefix, such as desk:"))]
    pub prefix: String,
}

/// Whether an identity provider must confirm that it verified an email address.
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
    fn the_origin_is_what_browsers_send() {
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
    fn each_secret_has_a_file_of_its_own() {
        let from = |key: &str| json!({ "secretKeyRef": { "name": "desk", "key": key } });
        let all = desk(json!({
            "url": "https://desk.example",
            "signIn": {
                "issuer": "https://login.example", "clientId": "desk", "clientSecretFrom": from("a"), "caFrom": from("b"),
            },
        }));
        let found = all.credentials();
        let keys: Vec<&str> = found.iter().map(|(_, key)| key.key.as_str()).collect();
        assert_eq!(keys, ["a", "b"]);
        let files: BTreeSet<&str> = found.iter().map(|(file, _)| *file).collect();
        assert_eq!(files.len(), found.len());
        assert!(desk(json!({})).credentials().is_empty());
    }
}
