//! Additional client authentication rules (`pg_hba.conf`) of a store.

use std::net::IpAddr;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Exact for IPv4. [`HbaRule::has_valid_address`] checks the groups of an IPv6 address.
const ADDRESS_RULE: &str = "self.matches('^((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])[.]){3}(25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])/(3[0-2]|[12]?[0-9])$') \
    || self.matches('^[0-9a-fA-F]{0,4}(:[0-9a-fA-F]{0,4}){2,7}/(12[0-8]|(1[01]|[1-9])?[0-9])$')";

/// A rule for TLS connections of application roles.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HbaRule {
    /// Databases to which the rule applies. Defaults to all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(length(min = 1, max = 63), regex(pattern = r"^[-A-Za-z0-9_]+$"))
    )]
    #[x_kube(
        merge_strategy = ListMerge::Atomic,
        validation = Rule::new("!self.exists(d, d in ['all', 'replication', 'sameuser', 'samerole'])")
            .message("list only names of databases, and omit the list for all databases: a rule cannot permit replication")
    )]
    pub databases: Vec<String>,

    /// Roles to which the rule applies. Defaults to all application roles.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(min = 1, max = 63), regex(pattern = r"^[-A-Za-z0-9_]+$"))
    )]
    #[x_kube(
        merge_strategy = ListMerge::Atomic,
        validation = Rule::new("!self.exists(r, r.matches('^(all$|postgres$|domicile|rights-|drill-)'))")
            .message("list only application roles, and omit the list for all of them: a rule cannot affect postgres or Domicile's roles")
    )]
    pub roles: Vec<String>,

    /// Client addresses to which the rule applies, in CIDR notation. Clients of the pooler have the pooler's address. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 4, max = 43))]
    #[x_kube(validation = Rule::new(ADDRESS_RULE).message("invalid address: use CIDR notation, such as 10.2.0.0/16 or fd00::/8"))]
    pub address: Option<String>,

    /// How matching clients authenticate: `Password` (SCRAM-SHA-256), `Certificate` (signed by the store's CA, with `role:NAME` as its common
    /// name) or `Reject`.
    pub method: HbaMethod,
}

impl HbaRule {
    /// Returns whether PostgreSQL can parse `address`.
    #[must_use]
    pub fn has_valid_address(&self) -> bool {
        let is_valid = |cidr: &str| {
            let (address, bits) = cidr.split_once('/')?;
            Some(
                bits.parse::<u8>().ok()?
                    <= if address.parse::<IpAddr>().ok()?.is_ipv4() {
                        32
                    } else {
                        128
                    },
            )
        };
        self.address
            .as_deref()
            .is_none_or(|cidr| is_valid(cidr) == Some(true))
    }
}

/// Authentication method of a rule.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HbaMethod {
    /// The client needs the role's password.
    Password,
    /// The client needs a certificate.
    Certificate,
    /// The client cannot connect.
    Reject,
}
