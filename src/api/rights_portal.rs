//! `spec.portal` of a `RightsWorkflow`: the public pages on which data subjects submit requests, opt
//! out and download their exports.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::https_service::HttpsService;
use super::privacy_data_store::Resources;
use super::rights_desk::{CertificateSource, ConfigMapRef, RequestKind};
use super::scheduling::Toleration;

/// Settings for the portal, the public website for data subjects.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.replicas == 0 || self.url.matches('^https://[^/]+/?$')").message("url has a path: remove it, or set replicas to 0 if your own website serves the pages").field_path(".url"))]
pub struct PortalSpec {
    /// External HTTPS URL of the portal, such as `https://rights.example.com`. Emails link to it. It needs a host name of its own, and can
    /// have a path only if `replicas` is 0.
    #[schemars(
        length(max = 268),
        regex(
            pattern = r"^https://[a-z0-9]([-a-z0-9.]*[a-z0-9])?(:[1-9][0-9]{0,4})?(/[-._~A-Za-z0-9]+)*/?$"
        )
    )]
    pub url: String,

    /// The other ways to make a request, such as `Call 1-800-555-0100.` Every page shows this text, also while the gateway is unavailable.
    #[schemars(length(min = 1, max = 1000))]
    #[x_kube(validation = Rule::new("self.trim() != ''").message("otherMethods is blank: state a phone number or an address"))]
    pub other_methods: String,

    /// Translations, logo and stylesheet. If unset, the portal has its built-in English texts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub texts_from: Option<PortalTextsSource>,

    /// CIDR ranges of the proxies in front of the portal, such as the Ingress controller's pods. Only their `X-Forwarded-For` header is
    /// trusted. Without them, all visitors share the proxy's limit of 60 forms an hour.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 43)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    #[x_kube(validation = Rule::new("self.all(r, r.matches('^[0-9a-fA-F:.]+/[0-9]+$'))").message("an entry is not a CIDR range: write it like 10.0.0.0/8, or 10.1.2.3/32 for one address"))]
    pub trusted_proxies: Vec<String>,

    /// Kinds of request that start without approval by staff. Only `deletion` and `access` are accepted here. A verified mailbox is
    /// then the only proof of the requester's identity. Staff still release each export.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    #[x_kube(validation = Rule::new("self.all(k, k in ['deletion', 'access'])").message("autoApprove can list only deletion and access"))]
    pub auto_approve: Vec<RequestKind>,

    /// Maximum number of codes per hour for new requests. Codes for downloads, and opt-outs, each have a limit of the same size. Defaults
    /// to 1,000.
    #[serde(default = "default_codes_per_hour")]
    #[schemars(range(min = 1, max = 100_000))]
    pub codes_per_hour: i32,

    /// TLS certificate for the host name in `url`. If unset, the portal uses a certificate from the workflow's own CA, which an Ingress can
    /// verify with the CA in the ConfigMap `WORKFLOW-gateway-ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_from: Option<CertificateSource>,

    /// Settings for the portal's Service, `WORKFLOW-portal`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<HttpsService>,

    /// Number of portal replicas. With 0, your own website serves the pages at `url` and calls the gateway. Defaults to 2.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 0, max = 10))]
    pub replicas: i32,

    /// CPU and memory requests and limits for each portal pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Tolerations for the portal pods. They never override the residency policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub tolerations: Vec<Toleration>,

    /// Name of the PriorityClass for the portal pods, which determines their scheduling and preemption priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
}

/// Source of the portal's texts and design.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortalTextsSource {
    /// Reference to a ConfigMap in the workflow's namespace with any of the keys `texts.LANGUAGE`, `logo.svg`, `logo.png` and `style.css`.
    pub config_map_ref: ConfigMapRef,
}

fn default_codes_per_hour() -> i32 {
    1_000
}

fn default_replicas() -> i32 {
    2
}

impl PortalSpec {
    /// Returns the URL without a trailing slash or the default port.
    #[must_use]
    pub fn base_url(&self) -> &str {
        let url = self.url.trim_end_matches('/');
        url.strip_suffix(":443").unwrap_or(url)
    }
}

/// Returns the host name in an HTTPS URL.
#[must_use]
pub fn host_of(url: &str) -> &str {
    let rest = url.trim_start_matches("https://");
    rest.split([':', '/']).next().unwrap_or(rest)
}
