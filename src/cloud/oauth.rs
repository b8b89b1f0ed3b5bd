//! Requests access tokens with the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).

use domicile_api::authentication::OAuthClient;
use domicile_shared::target_error::TargetError;
use jiff::Timestamp;
use oauth2::basic::BasicClient;
use oauth2::{
    AuthType, ClientId, ClientSecret, RequestTokenError, Scope, TokenResponse as _, TokenUrl,
};

use crate::cache::Expiring;
use crate::token::TokenSource;
use crate::transport::{DEFAULT_LIFETIME, credentials_error, rejection_error, send_token_request};

const JWT_ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

/// Returns the token source of a client. `ca` (PEM) verifies the authorization server.
#[must_use]
pub fn client_credentials(client: &OAuthClient, secret: &str, ca: Option<&[u8]>) -> TokenSource {
    let grant = ClientGrant {
        token_url: client.token_url.clone(),
        client_id: client.client_id.clone(),
        proof: ClientProof::Secret(secret.trim().to_owned(), AuthType::BasicAuth),
        scope: client.scope.clone(),
        ca: ca.map(<[u8]>::to_vec),
        remedy: "check the client ID, secret and scope, and that the client may use the client credentials grant".to_owned(),
    };
    grant.into_source(format!("OAuth client {}", client.client_id))
}

#[derive(Clone)]
pub(crate) enum ClientProof {
    Secret(String, AuthType),
    /// The path of a JWT (RFC 7523). The kubelet rotates the file, so each request reads it again.
    AssertionFile(String),
}

#[derive(Clone)]
pub(crate) struct ClientGrant {
    pub(crate) token_url: String,
    pub(crate) client_id: String,
    pub(crate) proof: ClientProof,
    pub(crate) scope: Option<String>,
    pub(crate) ca: Option<Vec<u8>>,
    /// Shown if the authorization server rejects the request.
    pub(crate) remedy: String,
}

impl ClientGrant {
    pub(crate) fn into_source(self, identity: String) -> TokenSource {
        let (kind, proof) = match &self.proof {
            ClientProof::Secret(secret, _) => ("secret", secret),
            ClientProof::AssertionFile(path) => ("assertion", path),
        };
        let key = [
            kind.as_bytes(),
            proof.as_bytes(),
            self.token_url.as_bytes(),
            self.client_id.as_bytes(),
            self.scope.as_deref().unwrap_or_default().as_bytes(),
            self.ca.as_deref().unwrap_or_default(),
        ];
        let grant = self.clone();
        TokenSource::new(identity, &key, move || grant.clone().request_token())
    }

    async fn request_token(self) -> Result<Expiring<String>, TargetError> {
        let url = TokenUrl::new(self.token_url)
            .map_err(|_| credentials_error("the token endpoint is not a valid URL"))?;
        let mut client = BasicClient::new(ClientId::new(self.client_id)).set_token_uri(url);
        if let ClientProof::Secret(secret, auth_type) = &self.proof {
            client = client
                .set_client_secret(ClientSecret::new(secret.clone()))
                .set_auth_type(auth_type.clone());
        }
        let mut request = client
            .exchange_client_credentials()
            .add_scopes(self.scope.map(Scope::new));
        if let ClientProof::AssertionFile(path) = &self.proof {
            let assertion = tokio::fs::read_to_string(path)
                .await
                .map_err(|error| credentials_error(format!("failed to read {path}: {error}")))?;
            request = request
                .add_extra_param("client_assertion_type", JWT_ASSERTION_TYPE)
                .add_extra_param("client_assertion", assertion.trim().to_owned());
        }
        let requested_at = Timestamp::now();
        let response = request
            .request_async(&GrantTransport(self.ca))
            .await
            .map_err(|error| match error {
                RequestTokenError::Request(failure) => failure,
                RequestTokenError::ServerResponse(response) => {
                    let mut cause = response.to_string();
                    // A server may quote the request that it rejects.
                    if let ClientProof::Secret(secret, _) = &self.proof
                        && !secret.is_empty()
                    {
                        cause = cause.replace(secret, "[redacted]");
                    }
                    // Microsoft Entra appends IDs that differ for each request, and would change the
                    // message of a condition on every attempt.
                    rejection_error(
                        cause.split(" Trace ID").next().unwrap_or_default(),
                        &self.remedy,
                    )
                }
                _ => rejection_error(
                    "the token endpoint returned no valid OAuth response",
                    &self.remedy,
                ),
            })?;
        let expires_at = response
            .expires_in()
            .and_then(|lifetime| requested_at.checked_add(lifetime).ok());
        Ok(Expiring {
            value: response.access_token().secret().clone(),
            expires_at: expires_at.unwrap_or(requested_at + DEFAULT_LIFETIME),
        })
    }
}

/// Holds the CA bundle of the authorization server.
struct GrantTransport(Option<Vec<u8>>);

impl<'c> oauth2::AsyncHttpClient<'c> for GrantTransport {
    type Error = TargetError;
    type Future = futures::future::BoxFuture<'c, Result<oauth2::HttpResponse, TargetError>>;

    fn call(&'c self, request: oauth2::HttpRequest) -> Self::Future {
        Box::pin(send_token_request(request, self.0.as_deref()))
    }
}
