//! Maps the Secret keys that a target references to the files from which its connector reads them.
//! A target is a system that holds personal data. A connector is the driver for one type of target.

use serde::{Deserialize, Serialize};

use super::Target;
use crate::authentication::{AwsIam, ClientCertificate, OAuthClient};
use crate::secrets::{SecretKeyRef, SecretSource, files};

/// The authentication methods that a target uses in addition to its URL or SASL password. Workers
/// do not infer them from the mounted files, because a missing Secret would then select another
/// identity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TargetLogin {
    /// Whether the target sets `caFrom`, so that no other CA may verify the server.
    pub ca: bool,
    /// AWS IAM authentication.
    pub aws_iam: Option<AwsIam>,
    /// SASL OAUTHBEARER authentication.
    pub oauth: Option<OAuthClient>,
    /// Whether the credentials include a TLS client certificate.
    pub client_certificate: bool,
    /// Whether the credentials include an API key.
    pub api_key: bool,
    /// Whether the credentials include a NATS credentials file.
    pub nats_credentials: bool,
    /// Whether the access key of an S3 target has a session token.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub session_token: bool,
}

impl TargetLogin {
    /// Returns whether the target uses none of these methods.
    #[must_use]
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

impl Target {
    /// Returns the authentication methods for the worker configuration.
    #[must_use]
    pub fn login(&self) -> TargetLogin {
        TargetLogin {
            ca: self
                .credentials()
                .iter()
                .any(|(file, _)| *file == files::CA),
            aws_iam: self.aws_iam().cloned(),
            oauth: self.kafka.as_ref().and_then(|t| t.oauth.clone()),
            client_certificate: self.client_certificate().is_some(),
            api_key: self.opensearch.iter().any(|t| t.api_key_from.is_some()),
            nats_credentials: self.nats.iter().any(|t| t.credentials_from.is_some()),
            session_token: self.s3.iter().any(|t| t.session_token_from.is_some()),
        }
    }

    fn aws_iam(&self) -> Option<&AwsIam> {
        (self.postgresql.iter().flat_map(|t| &t.aws_iam))
            .chain(self.mysql.iter().flat_map(|t| &t.aws_iam))
            .chain(self.opensearch.iter().flat_map(|t| &t.aws_iam))
            .chain(self.kafka.iter().flat_map(|t| &t.aws_iam))
            .next()
    }

    fn client_certificate(&self) -> Option<&ClientCertificate> {
        (self.kafka.iter().flat_map(|t| &t.client_certificate))
            .chain(self.mongodb.iter().flat_map(|t| &t.client_certificate))
            .next()
    }

    /// Returns all Secret keys that the target references.
    #[must_use]
    pub fn secrets(&self) -> Vec<&SecretKeyRef> {
        self.credentials().into_iter().map(|(_, key)| key).collect()
    }

    /// Returns the name of each credential file that the connector reads, with the Secret key that
    /// provides its content.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        // The order is part of the worker pods' template.
        let mut sources: Vec<(&'static str, Option<&SecretSource>)> = Vec::new();
        if let Some(t) = &self.postgresql {
            sources.extend([
                (files::URL, t.url_from.as_ref()),
                (files::CA, t.ca_from.as_ref()),
            ]);
        }
        if let Some(t) = &self.mysql {
            sources.extend([
                (files::URL, Some(&t.url_from)),
                (files::CA, t.ca_from.as_ref()),
            ]);
        }
        sources.push((
            files::SCAN_URL,
            self.content_scan().and_then(|scan| scan.url_from.as_ref()),
        ));
        if let Some(t) = &self.redis {
            sources.extend([
                (files::URL, Some(&t.url_from)),
                (files::CA, t.ca_from.as_ref()),
            ]);
        }
        if let Some(t) = &self.mongodb {
            sources.extend([
                (files::URL, Some(&t.url_from)),
                (files::CA, t.ca_from.as_ref()),
            ]);
        }
        if let Some(t) = &self.nats {
            sources.extend([
                (files::URL, Some(&t.url_from)),
                (files::CA, t.ca_from.as_ref()),
                (files::NATS_CREDENTIALS, t.credentials_from.as_ref()),
            ]);
        }
        if let Some(t) = &self.opensearch {
            sources.extend([
                (files::URL, Some(&t.url_from)),
                (files::CA, t.ca_from.as_ref()),
                (files::API_KEY, t.api_key_from.as_ref()),
            ]);
        }
        if let Some(t) = self.kafka.iter().find_map(|t| t.sasl.as_ref()) {
            sources.extend([
                (files::USERNAME, Some(&t.username_from)),
                (files::PASSWORD, Some(&t.password_from)),
            ]);
        }
        if let Some(t) = self.kafka.iter().find_map(|t| t.oauth.as_ref()) {
            sources.extend([
                (files::CLIENT_SECRET, Some(&t.client_secret_from)),
                (files::OAUTH_CA, t.ca_from.as_ref()),
            ]);
        }
        if let Some(t) = &self.kafka {
            sources.extend([(files::CA, t.ca_from.as_ref())]);
        }
        if let Some(t) = &self.webhook {
            sources.extend([
                (files::SIGNING_KEY, Some(&t.signing_key_from)),
                (files::CA, t.ca_from.as_ref()),
            ]);
        }
        if let Some(t) = self.aws_iam() {
            sources.extend([
                (files::ACCESS_KEY_ID, t.access_key_id_from.as_ref()),
                (files::SECRET_ACCESS_KEY, t.secret_access_key_from.as_ref()),
                (files::SESSION_TOKEN, t.session_token_from.as_ref()),
            ]);
        }
        if let Some(t) = self.client_certificate() {
            sources.extend([
                (files::CLIENT_CERTIFICATE, Some(&t.certificate_from)),
                (files::CLIENT_KEY, Some(&t.key_from)),
            ]);
        }
        let bucket = self
            .bucket()
            .into_iter()
            .flat_map(|bucket| bucket.credentials);
        sources
            .into_iter()
            .filter_map(|(file, source)| Some((file, &source?.secret_key_ref)))
            .chain(bucket.map(|credential| (credential.file, credential.key)))
            .collect()
    }
}
