//! Authenticates to an SMTP relay with the password in its URL, or with an OAuth token (XOAUTH2).

use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use domicile_api::authentication::OAuthClient;
use domicile_api::secrets::files;
use domicile_cloud::oauth::client_credentials;
use domicile_cloud::token::TokenSource;
use lettre::Address;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use percent_encoding::percent_decode_str;
use url::Url;

use super::{read_secret, redact};

pub(super) enum Login {
    Password(Credentials),
    OAuth {
        mailbox: String,
        tokens: TokenSource,
    },
}

impl Login {
    /// Returns `None` if neither `url` nor `oauth` has credentials.
    pub(super) fn load(
        dir: &Path,
        url: &Url,
        oauth: Option<&OAuthClient>,
        sender: &Address,
    ) -> anyhow::Result<Option<Self>> {
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = Some(decode(url.username())).filter(|user| !user.is_empty());
        let Some(client) = oauth else {
            let password = decode(url.password().unwrap_or_default());
            return Ok(user.map(|user| Self::Password(Credentials::new(user, password))));
        };
        ensure!(
            url.password().is_none(),
            "spec.mail.oauth is set, but the URL in spec.mail.urlFrom has a password: remove one of them"
        );
        let secret = read_secret(dir, files::CLIENT_SECRET, "oauth.clientSecretFrom")?;
        let ca = client.ca_from.as_ref();
        let ca = ca
            .map(|_| read_secret(dir, files::OAUTH_CA, "oauth.caFrom"))
            .transpose()?;
        Ok(Some(Self::OAuth {
            mailbox: user.unwrap_or_else(|| sender.to_string()),
            tokens: client_credentials(client, &secret, ca.as_deref().map(str::as_bytes)),
        }))
    }

    /// Waits for the token endpoint only if no valid token is cached.
    pub(super) async fn credentials(&self) -> anyhow::Result<Credentials> {
        match self {
            Self::Password(credentials) => Ok(credentials.clone()),
            Self::OAuth { mailbox, tokens } => {
                let token = tokens.token().await.map_err(|error| {
                    anyhow!(
                        "failed to get a token for spec.mail.oauth: {}",
                        error.detail
                    )
                })?;
                Ok(Credentials::new(mailbox.clone(), token.secret))
            }
        }
    }

    pub(super) async fn authenticate(
        &self,
        connection: &mut AsyncSmtpConnection,
        credentials: &Credentials,
    ) -> anyhow::Result<()> {
        let offers_oauth = connection
            .server_info()
            .supports_auth_mechanism(Mechanism::Xoauth2);
        let Self::OAuth { tokens, .. } = self else {
            let reply = connection.auth(DEFAULT_MECHANISMS, credentials).await;
            // Microsoft 365 rejects a correct password if the tenant has disabled password logins.
            let hint = if offers_oauth {
                ", or set spec.mail.oauth if the relay requires OAuth"
            } else {
                ""
            };
            return reply.map(drop).map_err(|error| redact(&error)).with_context(|| {
                format!("failed to authenticate to the SMTP relay (check the user and password in spec.mail.urlFrom{hint})")
            });
        };
        ensure!(
            offers_oauth,
            "failed to authenticate to the SMTP relay: it does not offer XOAUTH2; check the host in spec.mail.urlFrom, or remove spec.mail.oauth"
        );
        let reply = connection.auth(&[Mechanism::Xoauth2], credentials).await;
        reply.map(drop).map_err(|error| {
            // A token carries the permissions that the client had when it was issued.
            tokens.discard();
            redact(&error).context(format!(
                "failed to authenticate to the SMTP relay with the token of {} (check spec.mail.oauth.scope, that the client may send \
                 as the mailbox, and that the mailbox allows SMTP AUTH)",
                tokens.identity()
            ))
        })
    }
}
