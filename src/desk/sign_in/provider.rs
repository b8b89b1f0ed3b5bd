//! The client with which the desk signs users in at an OpenID Connect identity provider: discovery,
//! the authorization code flow with PKCE, token refresh and sign-out.
//!
//! The `openidconnect` crate implements OpenID Connect and verifies ID tokens. Errors can quote
//! claims, so they are shown only to the user whom they concern. Only discovery errors are logged.
//!
//! The child module `types` instantiates the generic types of that crate.

mod types;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use domicile_api::rights_desk::{DeskSignIn, files};
use domicile_shared::files::read_bounded;
use openidconnect::core::{CoreAuthPrompt, CoreAuthenticationFlow, CoreClientAuthMethod};
use openidconnect::{
    AuthType, AuthorizationCode, ClaimsVerificationError, ClientId, ClientSecret, CsrfToken,
    DiscoveryError, IssuerUrl, LoginHint, LogoutRequest, Nonce, OAuth2TokenResponse as _,
    PkceCodeChallenge, PkceCodeVerifier, ProviderMetadataWithLogout, RedirectUrl, RefreshToken,
    RequestTokenError, Scope, SubjectIdentifier, TokenResponse as _, UserInfoError,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::claims::{self, Claims, Identity};
use super::clock;
use super::error::{SignInError, sanitize};
use super::session::Session;
use super::transport::Transport;
use types::{Client, IdToken, TokenErrorResponse, Tokens, UserInfo};

/// How long the discovery document and the signing keys are cached.
const DISCOVERY_TTL: Duration = Duration::from_secs(600);
/// How long a successful discovery counts as evidence that the provider is available.
const AVAILABILITY_TTL: Duration = Duration::from_secs(30);
/// How long a failed discovery is cached, so that requests do not each wait for a timeout.
const DISCOVERY_BACKOFF: Duration = Duration::from_secs(10);
/// How far the provider's clock may be behind.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// An authorization code that no provider issues. A working token endpoint rejects it with a 4xx
/// status.
const PROBE_CODE: &str = "availability-probe";
const MAX_SECRET_BYTES: u64 = 1 << 20;

/// The values that tie an authorization response to its request.
#[derive(Deserialize, Serialize)]
pub(super) struct AuthRequestSecrets {
    pub(super) state: String,
    nonce: String,
    /// The PKCE code verifier.
    verifier: String,
}

/// The provider's metadata and signing keys.
struct Discovery {
    transport: Transport,
    metadata: ProviderMetadataWithLogout,
}

type DiscoveryResult = Result<Arc<Discovery>, SignInError>;

/// A client of one identity provider.
pub(super) struct Provider {
    pub(super) settings: DeskSignIn,
    redirect_uri: String,
    secrets_dir: PathBuf,
    /// The result of the latest discovery, and when it finished.
    cached: Mutex<Option<(DiscoveryResult, Instant)>>,
}

impl Provider {
    /// `origin` is the desk's own URL.
    pub(super) fn new(settings: DeskSignIn, origin: &str, secrets_dir: PathBuf) -> Self {
        Self {
            settings,
            redirect_uri: format!("{origin}/signed-in"),
            secrets_dir,
            cached: Mutex::default(),
        }
    }

    /// Returns false only during an outage of the provider. A rejected discovery request, for
    /// example for a disabled realm, is not an outage.
    pub(super) async fn is_available(&self) -> bool {
        let discovery = self.discovery(AVAILABILITY_TTL).await;
        !matches!(discovery, Err(SignInError::Unavailable(_)))
    }

    /// Returns the URL at which a browser signs in, and the secrets with which to check the
    /// response. `silently` forbids the provider to prompt the user.
    pub(super) async fn authorization_request(
        &self,
        silently: bool,
        login_hint: Option<&str>,
    ) -> Result<(String, AuthRequestSecrets), SignInError> {
        let discovery = self.discovery(DISCOVERY_TTL).await?;
        let client = self.client(&discovery)?;
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let mut request = client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                CsrfToken::new_random,
                Nonce::new_random,
            )
            .add_scopes(self.scopes(discovery.metadata.scopes_supported()))
            .set_pkce_challenge(challenge);
        if silently {
            request = request.add_prompt(CoreAuthPrompt::None);
        }
        if let Some(hint) = login_hint {
            request = request.set_login_hint(LoginHint::new(hint.to_owned()));
        }
        let (url, state, nonce) = request.url();
        let secrets = AuthRequestSecrets {
            state: state.secret().clone(),
            nonce: nonce.secret().clone(),
            verifier: verifier.secret().clone(),
        };
        Ok((url.into(), secrets))
    }

    /// Returns the scopes to request besides `openid`.
    fn scopes(&self, advertised: Option<&Vec<Scope>>) -> Vec<Scope> {
        if !self.settings.scopes.is_empty() {
            let configured = self
                .settings
                .scopes
                .iter()
                .filter(|scope| *scope != "openid");
            return configured.cloned().map(Scope::new).collect();
        }
        // Some providers reject scopes that they do not know, and `groups` is not a standard scope.
        let mut scopes = vec!["email", "profile"];
        if advertised.is_some() && !self.settings.groups.is_empty() {
            scopes.push("groups");
        }
        let scopes = scopes.into_iter().map(|scope| Scope::new(scope.to_owned()));
        scopes
            .filter(|scope| advertised.is_none_or(|supported| supported.contains(scope)))
            .collect()
    }

    /// Redeems an authorization code.
    pub(super) async fn exchange_code(
        &self,
        code: &str,
        secrets: &AuthRequestSecrets,
    ) -> Result<Session, SignInError> {
        let discovery = self.discovery(DISCOVERY_TTL).await?;
        let client = self.client(&discovery)?;
        let tokens = match request_tokens(&client, &discovery, code, secrets).await {
            // An outage extends a session, and the user can edit the code. So a failure counts as
            // an outage only if it also occurs with a code that the desk chose.
            Err(SignInError::Unavailable(message)) => {
                let probe = request_tokens(&client, &discovery, PROBE_CODE, secrets).await;
                return Err(match probe {
                    Err(SignInError::Unavailable(_)) => SignInError::Unavailable(message),
                    _ => SignInError::Rejected(message),
                });
            }
            result => result?,
        };
        let id_token = tokens.id_token().ok_or_else(|| {
            SignInError::Rejected("the identity provider sent no ID token".to_owned())
        })?;
        let claims = self.verify(id_token, Some(&secrets.nonce)).await?;
        let identity = self.resolve_identity(&discovery, &tokens, claims).await?;
        let refresh_token = tokens.refresh_token().map(|token| token.secret().clone());
        Ok(Session::new(
            identity,
            refresh_token,
            Some(id_token.to_string()),
            clock::now().as_second(),
        ))
    }

    /// Confirms with a refresh token that the user is still admitted, and reads the groups again.
    pub(super) async fn refresh(
        &self,
        token: String,
        previous: Session,
    ) -> Result<Session, SignInError> {
        let discovery = self.discovery(DISCOVERY_TTL).await?;
        let client = self.client(&discovery)?;
        let token = RefreshToken::new(token);
        let request = client
            .exchange_refresh_token(&token)
            .map_err(|e| SignInError::failed_to("obtain tokens", &e))?;
        let tokens = request.request_async(&discovery.transport).await;
        let tokens = tokens.map_err(token_error)?;
        let claims = match tokens.id_token() {
            Some(id_token) => self.verify(id_token, None).await?,
            // The ID token is optional here. The UserInfo endpoint then supplies the claims.
            None => {
                Claims::from_iter([("sub".to_owned(), previous.identity.subject.clone().into())])
            }
        };
        let identity = self.resolve_identity(&discovery, &tokens, claims).await?;
        if identity.subject != previous.identity.subject {
            return Err(SignInError::Rejected(
                "the refreshed ID token is for another user".to_owned(),
            ));
        }
        let refresh_token = tokens.refresh_token().unwrap_or(&token).secret().clone();
        let id_token = tokens
            .id_token()
            .map(ToString::to_string)
            .or(previous.id_token);
        let now = clock::now().as_second();
        Ok(Session::new(identity, Some(refresh_token), id_token, now).limit_to(previous.ends_at))
    }

    /// Returns the URL that ends the user's session at the provider, if the provider has one.
    pub(super) async fn logout_url(&self, id_token: Option<&str>) -> Option<String> {
        let discovery = self.discovery(DISCOVERY_TTL).await.ok()?;
        let endpoint = discovery
            .metadata
            .additional_metadata()
            .end_session_endpoint
            .clone()?;
        let mut request = LogoutRequest::from(endpoint)
            .set_client_id(ClientId::new(self.settings.client_id.clone()));
        if let Some(id_token) = id_token.and_then(|token| token.parse::<IdToken>().ok()) {
            request = request.set_id_token_hint(&id_token);
        }
        Some(request.http_get_url().into())
    }

    /// Verifies an ID token and returns its claims. A refreshed token has no `nonce` to check.
    async fn verify(&self, token: &IdToken, nonce: Option<&str>) -> Result<Claims, SignInError> {
        let client = self.client(&*self.discovery(DISCOVERY_TTL).await?)?;
        let mut verified = verify_id_token(&client, token, nonce);
        if matches!(
            verified,
            Err(ClaimsVerificationError::SignatureVerification(_))
        ) {
            // The provider may have rotated its signing keys.
            let client = self.client(&*self.discovery(Duration::ZERO).await?)?;
            verified = verify_id_token(&client, token, nonce);
        }
        verified.map_err(|e| match e {
            ClaimsVerificationError::SignatureVerification(_) => {
                SignInError::failed_to("verify the ID token's signature", &e)
            }
            _ => SignInError::failed_to("verify the ID token", &e),
        })
    }

    /// Maps claims to a user. Providers may omit claims from the ID token and serve them at the
    /// UserInfo endpoint instead.
    async fn resolve_identity(
        &self,
        discovery: &Discovery,
        tokens: &Tokens,
        mut claims: Claims,
    ) -> Result<Identity, SignInError> {
        let client = self.client(discovery)?;
        let subject = claims
            .get("sub")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let subject = SubjectIdentifier::new(subject.to_owned());
        if claims::are_incomplete(&claims, &self.settings)
            && let Ok(request) = client.user_info(tokens.access_token().clone(), Some(subject))
        {
            let user_info: UserInfo =
                request
                    .request_async(&discovery.transport)
                    .await
                    .map_err(|e| match e {
                        UserInfoError::Request(error) => error,
                        other => SignInError::failed_to("read the UserInfo endpoint", &other),
                    })?;
            claims::merge(&mut claims, to_claims(&user_info));
        }
        claims::resolve_identity(&claims, &self.settings)
    }

    /// Builds a client with the current secret, which can be rotated without a restart.
    fn client(&self, discovery: &Discovery) -> Result<Client, SignInError> {
        let secret = self.read_secret(files::CLIENT_SECRET)?.ok_or_else(|| {
            SignInError::Rejected(
                "the Secret that spec.desk.signIn.clientSecretFrom names is missing".to_owned(),
            )
        })?;
        let secret = ClientSecret::new(String::from_utf8_lossy(&secret).trim().to_owned());
        let methods = discovery.metadata.token_endpoint_auth_methods_supported();
        let auth_type = if methods
            .is_none_or(|supported| supported.contains(&CoreClientAuthMethod::ClientSecretBasic))
        {
            AuthType::BasicAuth
        } else {
            AuthType::RequestBody
        };
        let redirect_uri = RedirectUrl::new(self.redirect_uri.clone())
            .map_err(|e| SignInError::failed_to("parse spec.desk.url", &e))?;
        let id = ClientId::new(self.settings.client_id.clone());
        let client = Client::from_provider_metadata(discovery.metadata.clone(), id, Some(secret));
        Ok(client
            .set_auth_type(auth_type)
            .set_redirect_uri(redirect_uri))
    }

    /// Returns the provider's metadata and signing keys, from the cache if they are younger than
    /// `max_age`. A failure is cached for `DISCOVERY_BACKOFF`.
    async fn discovery(&self, max_age: Duration) -> DiscoveryResult {
        let mut cached = self.cached.lock().await;
        if let Some((result, at)) = &*cached
            && at.elapsed()
                < if result.is_ok() {
                    max_age
                } else {
                    DISCOVERY_BACKOFF
                }
        {
            return result.clone();
        }
        let result = self.discover().await.map(Arc::new);
        if let Err(error) = &result {
            tracing::warn!(%error, "OpenID Connect discovery failed: users cannot sign in");
        }
        *cached = Some((result.clone(), Instant::now()));
        result
    }

    async fn discover(&self) -> Result<Discovery, SignInError> {
        let transport = Transport::new(self.read_secret(files::PROVIDER_CA)?.as_deref())?;
        let issuer = IssuerUrl::new(self.settings.issuer.clone())
            .map_err(|e| SignInError::failed_to("parse spec.desk.signIn.issuer", &e))?;
        let metadata = ProviderMetadataWithLogout::discover_async(issuer, &transport)
            .await
            .map_err(|e| match e {
                DiscoveryError::Request(error) => error,
                other => SignInError::failed_to(
                    "discover the identity provider at spec.desk.signIn.issuer",
                    &other,
                ),
            })?;
        let logout = metadata.additional_metadata().end_session_endpoint.as_ref();
        let browser_urls = [
            Some(metadata.authorization_endpoint().url()),
            logout.map(|endpoint| endpoint.url()),
        ];
        if browser_urls
            .iter()
            .flatten()
            .any(|url| url.scheme() != "https")
        {
            return Err(SignInError::Rejected(
                "the identity provider's sign-in or sign-out URL does not use HTTPS".to_owned(),
            ));
        }
        Ok(Discovery {
            transport,
            metadata,
        })
    }

    #[cfg(test)]
    pub(super) async fn clear_cache(&self) {
        *self.cached.lock().await = None;
    }

    fn read_secret(&self, file: &str) -> Result<Option<Vec<u8>>, SignInError> {
        let path = self.secrets_dir.join(file);
        read_bounded(&path, MAX_SECRET_BYTES)
            .map_err(|e| SignInError::Rejected(format!("failed to read {}: {e}", path.display())))
    }
}

/// Sends an authorization code to the token endpoint.
async fn request_tokens(
    client: &Client,
    discovery: &Discovery,
    code: &str,
    secrets: &AuthRequestSecrets,
) -> Result<Tokens, SignInError> {
    let request = client
        .exchange_code(AuthorizationCode::new(code.to_owned()))
        .map_err(|e| SignInError::failed_to("obtain tokens", &e))?
        .set_pkce_verifier(PkceCodeVerifier::new(secrets.verifier.clone()));
    let tokens = request.request_async(&discovery.transport).await;
    tokens.map_err(token_error)
}

fn verify_id_token(
    client: &Client,
    token: &IdToken,
    nonce: Option<&str>,
) -> Result<Claims, ClaimsVerificationError> {
    let verifier = client
        .id_token_verifier()
        .set_time_fn(|| (SystemTime::from(clock::now()) - MAX_CLOCK_SKEW).into())
        // Further audiences are acceptable if `azp` names this client. The crate does not check
        // `azp`.
        .set_other_audience_verifier_fn(|_| true);
    let claims = match nonce {
        Some(nonce) => token.claims(&verifier, &Nonce::new(nonce.to_owned()))?,
        None => token.claims(&verifier, |_: Option<&Nonce>| Ok(()))?,
    };
    let party = claims.authorized_party();
    if party.map_or(claims.audiences().len() > 1, |party| {
        party != client.client_id()
    }) {
        return Err(ClaimsVerificationError::InvalidAudience(
            "azp does not name this client".to_owned(),
        ));
    }
    Ok(to_claims(claims))
}

fn to_claims(claims: &impl Serialize) -> Claims {
    match serde_json::to_value(claims) {
        Ok(Value::Object(claims)) => claims,
        _ => Claims::new(),
    }
}

fn token_error(error: RequestTokenError<SignInError, TokenErrorResponse>) -> SignInError {
    match error {
        RequestTokenError::Request(error) => error,
        RequestTokenError::ServerResponse(response) => SignInError::Rejected(format!(
            "failed to obtain tokens: the identity provider returned {}. If this affects all users, check spec.desk.signIn",
            sanitize(response.error().as_ref())
        )),
        other => SignInError::failed_to("obtain tokens", &other),
    }
}
