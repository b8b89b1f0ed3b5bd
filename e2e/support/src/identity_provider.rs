//! An OpenID Connect provider and a Kubernetes API server for the desk's sign-in tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Request, StatusCode};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use domicile_api::rights_desk::files;
use domicile_gateway::{server, tls};
use domicile_ledger::encryption::Keyring;
use jiff::Timestamp;
use rcgen::{KeyPair, SigningKey as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;
use tokio::sync::watch;

pub type Params = BTreeMap<String, String>;

/// The provider's behavior and state.
#[derive(Default)]
pub struct ProviderState {
    /// The claims of the user who is signed in at the provider. Unset once the user is removed.
    pub user: Option<Value>,
    /// Discovery and the token endpoint return 502.
    pub down: bool,
    /// Only the token endpoint returns 502.
    pub token_endpoint_down: bool,
    /// The status with which discovery fails.
    pub discovery_error: Option<StatusCode>,
    /// The error that the authorization endpoint returns.
    pub authorization_error: Option<&'static str>,
    /// ID tokens have only the mandatory claims, and refresh responses have no ID token.
    pub minimal: bool,
    /// The provider issues single-use refresh tokens.
    pub issues_refresh_tokens: bool,
    /// Claims that replace the correct ones in ID tokens.
    pub overrides: Value,
    /// Changes ID tokens after they are signed.
    pub alter_token: Option<fn(&str) -> String>,
    /// The parameters of every authorization request. A code is an index into this list.
    pub authorizations: Vec<Params>,
    /// The number of successful refreshes.
    pub refreshes: usize,
    /// The signing key: Ed25519 by default, or RSA with 2,048 bits. Clear it to rotate the key.
    pub key: Option<KeyPair>,
}

impl ProviderState {
    fn key(&mut self) -> &KeyPair {
        self.key
            .get_or_insert_with(|| KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap())
    }

    fn public_key(&mut self) -> String {
        URL_SAFE_NO_PAD.encode(self.key().public_key_raw())
    }

    pub(crate) fn jwk(&mut self) -> Value {
        let id = self.public_key();
        let key = self.key();
        if key.is_compatible(&rcgen::PKCS_RSA_SHA256) {
            // In the DER encoding of a 2,048-bit key, the modulus follows nine bytes of headers and padding.
            let modulus = URL_SAFE_NO_PAD.encode(&key.public_key_raw()[9..265]);
            json!({"kty": "RSA", "alg": "RS256", "use": "sig", "kid": id, "n": modulus, "e": "AQAB"})
        } else {
            json!({"kty": "OKP", "alg": "EdDSA", "crv": "Ed25519", "use": "sig", "kid": id, "x": id})
        }
    }

    pub(crate) fn sign(&mut self, claims: &Value) -> String {
        let jwk = self.jwk();
        let header = json!({"alg": jwk["alg"], "kid": jwk["kid"]});
        let input = [&header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = URL_SAFE_NO_PAD.encode(self.key().sign(input.as_bytes()).unwrap());
        let token = format!("{input}.{signature}");
        self.alter_token.map(|alter| alter(&token)).unwrap_or(token)
    }
}

pub struct IdentityProvider {
    pub issuer: String,
    state: Mutex<ProviderState>,
    _serving: watch::Sender<server::ServerPhase>,
}

impl IdentityProvider {
    /// Starts the provider, and writes the client secret and CA certificate for the desk into
    /// `dir`.
    pub async fn start(dir: &Path) -> Arc<Self> {
        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let secrets = dir.join("desk");
        let write = |path: &Path, text: &str| {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(&secrets.join(files::CLIENT_SECRET), "s:cret\n");
        write(&secrets.join(files::PROVIDER_CA), &certified.cert.pem());
        let serving = dir.join("serving");
        write(&serving.join("tls.crt"), &certified.cert.pem());
        write(
            &serving.join("tls.key"),
            &certified.signing_key.serialize_pem(),
        );
        let files = tls::TlsFiles {
            serving_dir: serving,
            ..tls::TlsFiles::default()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (phase_tx, phase) = watch::channel(server::ServerPhase::Serving);
        // Auth0 sends `updated_at` as a string, contrary to the standard.
        let user = json!({
            "sub": "7", "email": "ada@example.com", "email_verified": true, "groups": ["staff", "team"],
            "updated_at": "2026-01-01T00:00:00.000Z",
        });
        let provider = Arc::new(Self {
            issuer: format!("https://localhost:{port}/realm"),
            state: Mutex::new(ProviderState {
                user: Some(user),
                ..ProviderState::default()
            }),
            _serving: phase_tx,
        });
        let app = Router::new()
            .route("/realm/.well-known/openid-configuration", get(discovery))
            .route("/realm/keys", get(keys))
            .route("/realm/authorize", get(authorize))
            .route("/realm/token", post(token))
            .route("/realm/userinfo", get(userinfo))
            .with_state(provider.clone());
        let server = server::HttpServer {
            listener,
            tls: Some(tls::load_and_watch(files).unwrap()),
            app,
            limits: server::ConnectionLimits {
                max_connections: 32,
                max_age: Duration::from_secs(60),
            },
            phase,
            metrics: None,
        };
        tokio::spawn(server.run());
        provider
    }

    /// Reads or changes the state of the provider.
    pub fn with_state<T>(&self, access: impl FnOnce(&mut ProviderState) -> T) -> T {
        access(&mut self.state.lock().unwrap())
    }

    /// The `signIn` section of a desk that uses this provider.
    pub fn settings(&self) -> Value {
        json!({
            "issuer": self.issuer, "clientId": "desk", "groups": ["team", "leads"],
            "clientSecretFrom": {"secretKeyRef": {"name": "desk", "key": "secret"}},
        })
    }

    /// Handles an authorization request, and returns the URL to redirect the browser to.
    pub fn authorize(&self, params: Params) -> String {
        assert_eq!(params["response_type"], "code");
        assert_eq!(params["client_id"], "desk");
        assert_eq!(params["code_challenge_method"], "S256");
        let callback = format!("{}?state={}", params["redirect_uri"], params["state"]);
        let silently = params.get("prompt").is_some_and(|p| p == "none");
        let mut state = self.state.lock().unwrap();
        state.authorizations.push(params);
        match (state.authorization_error, &state.user) {
            (Some(error), _) => format!("{callback}&error={error}"),
            (None, None) if silently => format!("{callback}&error=login_required"),
            (None, None) => format!("{callback}&error=access_denied"),
            (None, Some(_)) => format!("{callback}&code={}", state.authorizations.len() - 1),
        }
    }

    /// Returns a session cookie as it would be if it had been issued `minutes` earlier.
    pub fn backdate_session(&self, keys: &Path, cookie: &str, minutes: i64) -> String {
        let keyring = Keyring::load(keys).unwrap();
        let purpose = format!("__Host-desk {} desk email", self.issuer);
        let json = keyring.decrypt_token(&purpose, &URL_SAFE_NO_PAD.decode(cookie).unwrap());
        let mut content: Value = serde_json::from_slice(&json.unwrap()).unwrap();
        for field in ["/until", "/says/next", "/says/ends_at"] {
            let time = content.pointer_mut(field).unwrap();
            *time = json!(time.as_i64().unwrap() - minutes * 60);
        }
        URL_SAFE_NO_PAD.encode(
            keyring
                .encrypt_token(&purpose, content.to_string().as_bytes())
                .unwrap(),
        )
    }
}

type Provider = State<Arc<IdentityProvider>>;

async fn discovery(State(provider): Provider) -> Response {
    if provider.with_state(|p| p.down) {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    if let Some(status) = provider.with_state(|p| p.discovery_error) {
        return status.into_response();
    }
    let issuer = &provider.issuer;
    let endpoint = |path: &str| format!("{issuer}/{path}");
    Json(json!({
        "issuer": issuer, "authorization_endpoint": endpoint("authorize"), "token_endpoint": endpoint("token"), "jwks_uri": endpoint("keys"),
        "userinfo_endpoint": endpoint("userinfo"), "end_session_endpoint": endpoint("logout"),
        "scopes_supported": ["openid", "email", "groups", "phone"], "response_types_supported": ["code"],
        "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": ["RS256", "EdDSA", "none"],
    }))
    .into_response()
}

async fn keys(State(provider): Provider) -> Json<Value> {
    let key = provider.with_state(ProviderState::jwk);
    Json(json!({"keys": [key]}))
}

async fn authorize(State(provider): Provider, Query(params): Query<Params>) -> Redirect {
    Redirect::to(&provider.authorize(params))
}

async fn token(
    State(provider): Provider,
    headers: HeaderMap,
    Form(form): Form<Params>,
) -> Response {
    let mut state = provider.state.lock().unwrap();
    if state.down || state.token_endpoint_down {
        return StatusCode::BAD_GATEWAY.into_response();
    }
    assert_eq!(
        headers["authorization"],
        format!("Basic {}", STANDARD.encode("desk:s%3Acret"))
    );
    let (valid, nonce) = if form["grant_type"] == "refresh_token" {
        (
            form["refresh_token"] == format!("refresh-{}", state.refreshes),
            None,
        )
    } else if let Ok(index) = form["code"].parse::<usize>() {
        let request = &state.authorizations[index];
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(&form["code_verifier"]));
        (
            request["code_challenge"] == challenge,
            Some(request["nonce"].clone()),
        )
    } else if form["code"].contains('\0') {
        // Simulates a provider whose database rejects the value.
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    } else {
        (false, None)
    };
    let Some(user) = state.user.clone().filter(|_| valid) else {
        return (
            StatusCode::BAD_REQUEST,
            Json(json!({"error": "invalid_grant"})),
        )
            .into_response();
    };
    state.refreshes += usize::from(nonce.is_none());
    // Entra ID's v1 endpoint sends `expires_in` as a string.
    let mut response =
        json!({"access_token": "access", "token_type": "Bearer", "expires_in": "300"});
    if state.issues_refresh_tokens {
        response["refresh_token"] = json!(format!("refresh-{}", state.refreshes));
    }
    if nonce.is_some() || !state.minimal {
        let now = Timestamp::now().as_second();
        let mut claims = json!({"iss": provider.issuer, "aud": "desk", "sub": user["sub"], "nonce": nonce, "iat": now, "exp": now + 300});
        let profile = user.as_object().filter(|_| !state.minimal);
        for (name, value) in profile
            .into_iter()
            .chain(state.overrides.as_object())
            .flatten()
        {
            claims[name] = value.clone();
        }
        response["id_token"] = json!(state.sign(&claims));
    }
    Json(response).into_response()
}

async fn userinfo(State(provider): Provider, headers: HeaderMap) -> Response {
    assert_eq!(headers["authorization"], "Bearer access");
    Json(provider.with_state(|p| p.user.clone())).into_response()
}

/// An API server at which the group `team` and one ServiceAccount may read requests, and the group
/// `leads` may do everything.
#[derive(Default)]
pub struct ApiServer {
    unavailable: AtomicBool,
}

impl ApiServer {
    pub fn set_unavailable(&self) {
        self.unavailable.store(true, Ordering::Relaxed);
    }

    pub fn client(self: &Arc<Self>) -> kube::Client {
        let shared = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let server = shared.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = to_bytes(Body::new(body), 1 << 20).await.unwrap();
                let body = serde_json::from_slice(&body).unwrap();
                Ok::<_, std::convert::Infallible>(server.respond(parts.uri.path(), body))
            }
        });
        kube::Client::new(service, "records")
    }

    fn respond(&self, path: &str, mut body: Value) -> Response {
        if self.unavailable.load(Ordering::Relaxed) {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        let spec = body["spec"].clone();
        let clerk = "system:serviceaccount:records:clerk";
        body["status"] = if path.ends_with("/tokenreviews") {
            let authenticated = spec["token"] == "clerk-token";
            json!({"authenticated": authenticated, "audiences": spec["audiences"], "user": {"username": clerk}})
        } else {
            let attributes = &spec["resourceAttributes"];
            assert_eq!(
                (&attributes["namespace"], &attributes["name"]),
                (&json!("records"), &json!("consumers"))
            );
            let groups = spec["groups"].as_array();
            let in_team = groups.is_some_and(|names| names.contains(&json!("desk:team")));
            let is_read = attributes["verb"] == "list" || attributes["verb"] == "get";
            let is_lead = groups.is_some_and(|names| names.contains(&json!("desk:leads")));
            json!({"allowed": is_lead || (is_read && (in_team || spec["user"] == clerk))})
        };
        (StatusCode::CREATED, Json(body)).into_response()
    }
}
