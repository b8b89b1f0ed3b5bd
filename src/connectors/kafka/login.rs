//! Builds the TLS and SASL settings for a Kafka cluster from the target's credential files, and
//! obtains OAUTHBEARER tokens.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rustls::ClientConfig;

use super::error::Principal;
use crate::login::{ANONYMOUS, ClientCertificate, build_tls_config, credentials_error};
use domicile_api::rights_targets::{SaslMechanism, TargetLogin, files};
use domicile_cloud::aws::AwsSigner;
use domicile_cloud::oauth::client_credentials;
use domicile_cloud::token::TokenSource;
use domicile_erasure::credentials::{
    CredentialsVersion, read_aws_signer, read_secret, read_target_ca,
};
use domicile_requests::workflow_file::KafkaCluster;
use domicile_shared::target_error::TargetError;

const MSK_CONNECT_ACTION: &str = "kafka-cluster:Connect";

/// The TLS and SASL settings for connections to brokers.
pub struct SecurityConfig {
    pub version: CredentialsVersion,
    /// `None` for plaintext connections.
    pub tls: Option<Arc<ClientConfig>>,
    /// The identity of the client certificate.
    certificate: Option<String>,
    sasl: Option<SaslSource>,
    pub principal: Principal,
}

enum SaslSource {
    Password(SaslPassword),
    OAuth {
        tokens: TokenSource,
        extensions: Vec<String>,
    },
    AwsIam {
        signer: AwsSigner,
        region: String,
    },
}

pub struct SaslPassword {
    pub mechanism: SaslMechanism,
    pub username: String,
    pub password: String,
}

/// The credentials for one SASL exchange.
pub enum SaslCredentials<'a> {
    Password(&'a SaslPassword),
    Bearer {
        token: String,
        extensions: &'a [String],
    },
}

impl SecurityConfig {
    pub fn read(
        dir: &Path,
        cluster: &KafkaCluster,
        login: &TargetLogin,
    ) -> Result<Self, TargetError> {
        let version = CredentialsVersion::read(dir);
        let certificate = login
            .client_certificate
            .then(|| ClientCertificate::read(dir))
            .transpose()?;
        let tls = if cluster.tls {
            let ca = read_target_ca(dir, login)?;
            Some(Arc::new(build_tls_config(
                ca.as_deref(),
                certificate.as_ref(),
            )?))
        } else {
            None
        };
        let certificate = certificate.map(|certificate| certificate.identity);
        let sasl = read_sasl_source(dir, cluster.mechanism, login)?;
        let identity = match &sasl {
            Some(SaslSource::Password(user)) => format!("user {:?}", user.username),
            Some(SaslSource::OAuth { tokens, .. }) => tokens.identity().to_owned(),
            Some(SaslSource::AwsIam { signer, .. }) => signer.identity().to_owned(),
            None => certificate.as_deref().unwrap_or(ANONYMOUS).to_owned(),
        };
        let principal = Principal {
            identity,
            uses_iam: login.aws_iam.is_some(),
        };
        Ok(Self {
            version,
            tls,
            certificate,
            sasl,
            principal,
        })
    }

    /// Returns the credentials for a new connection, or `None` if the target does not use SASL.
    pub async fn fetch_credentials(&self) -> Result<Option<SaslCredentials<'_>>, TargetError> {
        Ok(match &self.sasl {
            None => None,
            Some(SaslSource::Password(user)) => Some(SaslCredentials::Password(user)),
            Some(SaslSource::OAuth { tokens, extensions }) => {
                let token = tokens.token().await?.secret;
                Some(SaslCredentials::Bearer { token, extensions })
            }
            Some(SaslSource::AwsIam { signer, region }) => {
                // The host is only signed, never contacted. The user agent is not signed.
                let host = format!("kafka.{region}.amazonaws.com");
                let query = [("Action", MSK_CONNECT_ACTION)];
                let request = signer.presign("kafka-cluster", &host, &query).await?;
                let url = format!("https://{request}&User-Agent=domicile");
                Some(SaslCredentials::Bearer {
                    token: BASE64_URL_SAFE_NO_PAD.encode(url),
                    extensions: &[],
                })
            }
        })
    }

    /// Drops any temporary credentials after a failed SASL exchange, and returns the error for it.
    pub fn reject_login(&self, cause: &str) -> TargetError {
        let mut identity = self.principal.identity.as_str();
        let remedy = match &self.sasl {
            None => return credentials_error(cause),
            Some(SaslSource::Password(_)) => {
                // The rejected name is the password if the two Secret keys were swapped.
                identity = "the user in sasl.usernameFrom";
                "check the port, sasl.mechanism, the username and the password".to_owned()
            }
            Some(SaslSource::OAuth { tokens, .. }) => {
                tokens.discard();
                "check the port, oauth.scope and oauth.extensions, and that the brokers accept the token's issuer and audience".to_owned()
            }
            Some(SaslSource::AwsIam { signer, region }) => {
                signer.discard();
                format!(
                    "allow the IAM action {MSK_CONNECT_ACTION} on the cluster, and check the credentials, the port, and that the cluster \
                     is in {region}"
                )
            }
        };
        credentials_error(format!(
            "failed to authenticate to Kafka as {identity}: {cause}; {remedy}"
        ))
    }

    /// Returns the remedy for a broker that ends a connection before its first response.
    pub fn transport_remedy(&self) -> String {
        match (&self.tls, &self.certificate) {
            (None, _) => "if the port uses TLS, remove tls: false".into(),
            (_, None) => {
                "if the broker requires a client certificate, set clientCertificate".into()
            }
            (_, Some(identity)) => format!("check that the broker trusts the issuer of {identity}"),
        }
    }
}

fn read_sasl_source(
    dir: &Path,
    mechanism: Option<SaslMechanism>,
    login: &TargetLogin,
) -> Result<Option<SaslSource>, TargetError> {
    let read = |file| read_secret(dir, file);
    Ok(Some(match (mechanism, &login.oauth, &login.aws_iam) {
        (None, None, None) => return Ok(None),
        (Some(mechanism), None, None) => SaslSource::Password(SaslPassword {
            mechanism,
            username: read(files::USERNAME)?,
            password: read(files::PASSWORD)?,
        }),
        (None, Some(client), None) => {
            let secret = read(files::CLIENT_SECRET)?;
            let ca = client
                .ca_from
                .as_ref()
                .map(|_| read(files::OAUTH_CA))
                .transpose()?;
            SaslSource::OAuth {
                tokens: client_credentials(client, &secret, ca.as_deref().map(str::as_bytes)),
                extensions: client.extensions.clone(),
            }
        }
        (None, None, Some(iam)) => SaslSource::AwsIam {
            signer: read_aws_signer(dir, iam)?,
            region: iam.region.clone(),
        },
        _ => return Err(credentials_error("set only one of sasl, oauth and awsIam")),
    }))
}
