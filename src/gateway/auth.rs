//! Authenticates and authorizes the callers of the gateway (the HTTPS API for privacy requests).
//!
//! A caller is either a service integration or staff. Staff are users who may see data subjects'
//! identifiers in the desk. Their submissions are audited and subject to two-person approval.
//!
//! A caller presents either a bearer token or a client certificate. The Kubernetes API server
//! verifies tokens. The command line lists the accepted CA and common names of certificates. Access
//! is denied by default.
//!
//! - [`token_auth`]: checks bearer tokens, and limits the rate of those checks
//! - [`review_client`]: sends TokenReview and SubjectAccessReview requests
//! - [`cache`]: caches the API server's decisions
//!
//! Tokens, token hashes and user names must never be logged. User names are email addresses in many
//! clusters.

pub mod cache;
pub mod review_client;
pub mod token_auth;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, header};

use super::problem::{Problem, ProblemKind};
use token_auth::TokenAuthenticator;

/// An RBAC verb on the subresource `rightsworkflows/requests`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verb {
    /// Submit requests.
    Create,
    /// Read a request.
    Get,
    /// List and count requests.
    List,
    /// Act on a request, for example withdraw or extend it.
    Update,
    /// Download an export, and record it as delivered. This is a separate verb because users who
    /// manage requests do not need to see the exported data.
    Fetch,
    /// Ask whether a data subject has opted out or was erased, which reveals who made a request.
    Lookup,
    /// Download the audit log.
    Audit,
    /// See a data subject's identifiers and a request's notes. A caller with this verb is staff.
    Identify,
    /// Approve and refuse requests, select accounts and record exceptions.
    Approve,
    /// Place, read and release legal holds.
    Hold,
    /// Act for anonymous visitors, who must prove that they control a mailbox.
    Portal,
}

impl Verb {
    /// Returns the verb as it is written in RBAC rules.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Verb::Create => "create",
            Verb::Get => "get",
            Verb::List => "list",
            Verb::Update => "update",
            Verb::Fetch => "fetch",
            Verb::Lookup => "lookup",
            Verb::Audit => "audit",
            Verb::Identify => "identify",
            Verb::Approve => "approve",
            Verb::Hold => "hold",
            Verb::Portal => "portal",
        }
    }

    /// Returns the narrowest of the chart's ClusterRoles that grants the verb.
    #[must_use]
    pub fn role(self) -> &'static str {
        match self {
            Verb::Create | Verb::Get => "domicile-requests",
            Verb::List | Verb::Update => "domicile-casework",
            Verb::Fetch => "domicile-archives",
            Verb::Lookup => "domicile-lookups",
            Verb::Audit => "domicile-auditor",
            Verb::Identify => "domicile-desk",
            Verb::Approve => "domicile-approvals",
            Verb::Hold => "domicile-desk-lead",
            Verb::Portal => "domicile-portal",
        }
    }
}

/// An authenticated caller: a Kubernetes user, or the holder of a client certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct Caller {
    /// The name in the audit log.
    pub name: Arc<str>,
    /// Set if the caller is staff, that is, has the verb `identify`. Determined only when the verb
    /// `create` is authorized, because only submissions treat staff differently.
    pub staff: Option<StaffPermissions>,
}

/// The verbs of a staff member that affect their submissions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StaffPermissions {
    /// Has the verb `approve`: may approve and refuse requests.
    pub approve: bool,
}

impl Caller {
    /// Creates a caller that is a service integration rather than staff.
    #[must_use]
    pub fn service(name: impl Into<Arc<str>>) -> Self {
        Self {
            name: name.into(),
            staff: None,
        }
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Caller(..)")
    }
}

/// The client side of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The remote address. Behind a load balancer, this is the load balancer's address.
    pub address: IpAddr,
    /// The client certificate, if the client presented one that the configured CA signed.
    pub certificate: PeerCertificate,
}

/// The identity in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerCertificate {
    /// The client presented no certificate.
    None,
    /// The certificate's subject has exactly one common name.
    Named(Arc<str>),
    /// The certificate has no usable common name, or more than one.
    Unnamed,
}

impl PeerCertificate {
    /// Extracts the common name from a certificate that the TLS handshake has verified.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Self {
        let Ok((_, cert)) = x509_parser::parse_x509_certificate(der) else {
            return Self::Unnamed;
        };
        let mut names = cert.subject().iter_common_name();
        match (names.next().map(|n| n.as_str()), names.next()) {
            (Some(Ok(name)), None) if !name.is_empty() => Self::Named(name.into()),
            _ => Self::Unnamed,
        }
    }
}

/// Authenticates callers by bearer token or client certificate, and authorizes them.
#[derive(Debug)]
pub struct Authenticator {
    tokens: TokenAuthenticator,
    allowed_common_names: BTreeSet<String>,
}

impl Authenticator {
    /// Creates an authenticator. Client certificates with one of the `allowed_common_names` have
    /// full access.
    #[must_use]
    pub fn new(tokens: TokenAuthenticator, allowed_common_names: BTreeSet<String>) -> Self {
        Self {
            tokens,
            allowed_common_names,
        }
    }

    /// Drops the rate limiter state of idle clients. Call this periodically.
    pub fn evict_idle(&self) {
        self.tokens.evict_idle();
    }

    /// Authenticates the caller and checks that it is authorized for `verb`.
    ///
    /// # Errors
    /// Returns 401 for missing or invalid credentials, 403 if the caller is not authorized, and 503
    /// if the API server is unavailable.
    pub async fn authorize(
        &self,
        headers: &HeaderMap,
        peer: &Peer,
        verb: Verb,
    ) -> Result<Caller, Problem> {
        // A token takes precedence over the certificate, because the connection may belong to a
        // proxy.
        if let Some(token) = bearer_token(headers)? {
            return self.tokens.authorize(token, verb, peer.address).await;
        }
        match &peer.certificate {
            PeerCertificate::Named(name) if self.allowed_common_names.contains(&**name) => {
                // Kubernetes users have the prefix "user/", so the two kinds of name never collide.
                Ok(Caller::service(format!("certificate/{name}")))
            }
            PeerCertificate::None => Err(Problem::new(
                ProblemKind::Unauthenticated,
                "no credentials were provided: send a Kubernetes token in the header `Authorization: Bearer TOKEN`, for example a \
                 service account token from a projected volume or from `kubectl create token --audience`",
            )),
            PeerCertificate::Named(_) | PeerCertificate::Unnamed => Err(Problem::new(
                ProblemKind::Forbidden,
                "the client certificate's common name is not allowed to use this gateway: ask the administrator to add it to \
                 --allow-cn, or send a bearer token",
            )),
        }
    }
}

/// Returns the request's bearer token, or `None` if there is no `Authorization` header. Fails if
/// the header is repeated or does not hold a bearer token.
pub fn bearer_token(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let reject = |reason: &str| {
        Err(Problem::new(
            ProblemKind::Unauthenticated,
            format!("{reason}: send a single `Authorization: Bearer TOKEN` header"),
        ))
    };
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return reject("the request has more than one Authorization header");
    }
    let parts = value.to_str().ok().and_then(|text| text.split_once(' '));
    match parts {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            let token = token.trim();
            if token.is_empty() || token.len() > 16 << 10 {
                return reject("the bearer token is empty or longer than 16 KiB");
            }
            Ok(Some(token))
        }
        _ => reject("the Authorization header does not contain a bearer token"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    fn auth_headers(values: &[&'static str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for v in values {
            headers.append(header::AUTHORIZATION, HeaderValue::from_static(v));
        }
        headers
    }

    #[test]
    fn parses_bearer_token_and_rejects_malformed_headers() {
        assert_eq!(bearer_token(&auth_headers(&[])), Ok(None));
        assert_eq!(
            bearer_token(&auth_headers(&["Bearer abc"])),
            Ok(Some("abc"))
        );
        assert_eq!(
            bearer_token(&auth_headers(&["bearer  abc"])),
            Ok(Some("abc"))
        );
        for invalid in [
            &["Basic abc"][..],
            &["Bearer "],
            &["Bearer"],
            &["Bearer a", "Bearer b"],
        ] {
            let problem = bearer_token(&auth_headers(invalid)).unwrap_err();
            assert_eq!(problem.kind, ProblemKind::Unauthenticated, "{invalid:?}");
        }
    }

    #[test]
    fn certificate_requires_exactly_one_common_name() {
        let parse = |names: &[&str]| {
            let mut params = rcgen::CertificateParams::default();
            params.distinguished_name = rcgen::DistinguishedName::new();
            for name in names {
                params
                    .distinguished_name
                    .push(rcgen::DnType::CommonName, *name);
            }
            let key = rcgen::KeyPair::generate().unwrap();
            PeerCertificate::from_der(params.self_signed(&key).unwrap().der())
        };
        assert_eq!(parse(&["forms"]), PeerCertificate::Named("forms".into()));
        assert_eq!(parse(&[]), PeerCertificate::Unnamed);
        assert_eq!(parse(&[""]), PeerCertificate::Unnamed);
        assert_eq!(
            PeerCertificate::from_der(b"no certificate"),
            PeerCertificate::Unnamed
        );
    }
}
