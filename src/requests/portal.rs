//! The portal's part of the configuration files that the operator writes, and the names that the
//! portal and the gateway share.

use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_portal::PortalSpec;
use domicile_api::rights_workflow::Regime;
use serde::{Deserialize, Serialize};

/// The header with a visitor's session token.
pub const SESSION_HEADER: &str = "portal-session";

/// The files in the portal's configuration directory.
pub mod files {
    pub const CONFIG: &str = "portal.json";
    pub const GATEWAY_CA: &str = "ca.crt";
    pub const TOKEN: &str = "token";
}

/// What gateways, workers and the desk know of `spec.portal`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Portal {
    /// Without a trailing slash.
    pub url: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub auto_approve: Vec<RequestKind>,
    pub codes_per_hour: i32,
}

impl From<&PortalSpec> for Portal {
    fn from(spec: &PortalSpec) -> Self {
        let mut auto_approve = spec.auto_approve.clone();
        auto_approve.sort();
        Self {
            url: spec.base_url().to_owned(),
            auto_approve,
            codes_per_hour: spec.codes_per_hour,
        }
    }
}

/// The content of [`files::CONFIG`]. The portal learns nothing about the ledger or the targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortalConfig {
    pub namespace: String,
    pub workflow: String,
    pub url: String,
    pub gateway_url: String,
    pub regimes: Vec<Regime>,
    pub other_methods: String,
    #[serde(default)]
    pub trusted_proxies: Vec<String>,
}

/// Returns whether a visitor can choose this law. The Delete Act applies only to requests from the
/// state's registry, and would forbid the approval by staff.
#[must_use]
pub fn is_offered(regime: Regime) -> bool {
    regime != Regime::UsCaDeleteAct
}
