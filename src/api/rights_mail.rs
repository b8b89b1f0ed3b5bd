//! `spec.mail` of a `RightsWorkflow`: the SMTP relay through which workers send acknowledgments and
//! responses to data subjects.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::secrets::{SecretKeyRef, SecretSource, files};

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

impl MailSpec {
    /// Returns the name of the identifier that holds the data subject's email address.
    #[must_use]
    pub fn email_identifier(&self) -> &str {
        self.email_identifier.as_deref().unwrap_or("email")
    }

    /// Returns the name of each credential file, with the Secret key that provides its content.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        let mut credentials = vec![(files::URL, &self.url_from.secret_key_ref)];
        credentials.extend(
            self.ca_from
                .iter()
                .map(|ca| (files::CA, &ca.secret_key_ref)),
        );
        credentials
    }
}
