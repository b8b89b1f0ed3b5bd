//! `spec.mail` of a `RightsWorkflow`: the SMTP relay through which workers send acknowledgments and
//! responses to data subjects.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::authentication::OAuthClient;
use crate::secrets::{SecretKeyRef, SecretSource, files};

/// The header with SendGrid's options for an email, which workers set.
pub const SENDGRID_HEADER: &str = "X-SMTPAPI";

/// Settings for sending acknowledgments and responses by email.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MailSpec {
    /// Name of the Region whose workers send the mail. It needs a pool in `spec.workers.pools` with `min` of at least 1. Only these workers
    /// mount the relay's credentials.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// Sender of the mail, as `privacy@example.com` or `Example Privacy <privacy@example.com>`. Replies go to this address.
    #[schemars(length(min = 3, max = 320))]
    #[x_kube(validation = Rule::new("self.matches('^([^<>@[:cntrl:]]*<[!-;=?A-~]+@[-.A-Za-z0-9]+>|[!-;=?A-~]+@[-.A-Za-z0-9]+)$')").message("invalid sender: use one ASCII address, as in privacy@example.com or Example Privacy <privacy@example.com>"))]
    pub from: String,

    /// Reference to the Secret that holds the relay's URL: `smtp://USER:PASSWORD@HOST` for STARTTLS (port 587 by default), or `smtps://`
    /// for implicit TLS (port 465). Workers never send mail without verified TLS.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the relay. If unset, the public root CAs are trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// OAuth client whose tokens authenticate to the relay (XOAUTH2), as Microsoft 365 requires. The mailbox is the user in the relay's
    /// URL, or else the address in `from`. The URL must have no password, and `extensions` must be unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuthClient>,

    /// Settings for mail that SendGrid delivers. If set, the gateway accepts SendGrid's reports of dropped and bounced letters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sendgrid: Option<SendGridSpec>,

    /// Headers to add to each email, for the options of a relay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub headers: Vec<MailHeader>,

    /// Name of the identifier, from `spec.identifiers`, that holds the data subject's email address. Defaults to `email`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))]
    pub email_identifier: Option<String>,

    /// Language tag of the letter templates in `spec.desk.lettersFrom` to use, such as `de`. Defaults to `en`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 2, max = 35),
        regex(pattern = r"^[a-z]{2,3}(-[A-Za-z0-9]+)*$")
    )]
    pub language: Option<String>,
}

/// Settings for mail that SendGrid delivers.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SendGridSpec {
    /// Public key of the signed Event Webhook, as SendGrid displays it: a Base64-encoded ECDSA P-256 key that starts with `MFkw`.
    #[schemars(
        length(max = 124),
        regex(pattern = r"^MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE[A-Za-z0-9+/]{86}==$")
    )]
    pub verification_key: String,
}

/// A header of an email.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailHeader {
    /// Name of the header. It must start with `X-`, so that it cannot replace a standard header, and must not be `X-SMTPAPI`.
    #[schemars(length(max = 64), regex(pattern = r"^[Xx]-[-A-Za-z0-9]+$"))]
    pub name: String,

    /// Value of the header, in printable ASCII.
    #[schemars(length(min = 1, max = 900), regex(pattern = r"^[ -~]+$"))]
    pub value: String,
}

impl MailSpec {
    /// Returns the name of the identifier that holds the data subject's email address.
    #[must_use]
    pub fn email_identifier(&self) -> &str {
        self.email_identifier.as_deref().unwrap_or("email")
    }

    /// Returns the name of each credential file, with the Secret key that provides its content.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        let oauth = self.oauth.as_ref();
        [
            (files::URL, Some(&self.url_from)),
            (files::CA, self.ca_from.as_ref()),
            (files::CLIENT_SECRET, oauth.map(|o| &o.client_secret_from)),
            (files::OAUTH_CA, oauth.and_then(|o| o.ca_from.as_ref())),
        ]
        .into_iter()
        .filter_map(|(file, source)| Some((file, &source?.secret_key_ref)))
        .collect()
    }
}
