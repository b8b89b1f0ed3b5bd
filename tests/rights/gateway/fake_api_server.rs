//! A fake Kubernetes API server that serves TokenReviews and SubjectAccessReviews and can simulate
//! an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use axum::body::to_bytes;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse as _, Response};
use serde_json::{Value, json};

/// How the fake API server responds.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum ApiServerMode {
    #[default]
    Healthy,
    /// Responds with status 500.
    Failing,
    /// Never responds.
    Unresponsive,
}

#[derive(Default)]
pub struct FakeApiServer {
    state: Mutex<State>,
}

struct State {
    /// The user and audience of each token.
    tokens: BTreeMap<String, (String, String)>,
    /// The RBAC grants, as (user, namespace, workflow name, verb).
    grants: BTreeSet<(String, String, String, String)>,
    mode: ApiServerMode,
    request_count: usize,
}

fn own_audience() -> String {
    format!("domicile.dev/records/{}", super::fixture::WORKFLOW)
}

impl Default for State {
    fn default() -> Self {
        let mut state = Self {
            tokens: BTreeMap::new(),
            grants: BTreeSet::new(),
            mode: ApiServerMode::default(),
            request_count: 0,
        };
        for (token, user) in [("forms-token", "forms"), ("portal-token", "portal")] {
            let identity = (user.to_owned(), own_audience());
            state.tokens.insert(token.to_owned(), identity);
            for verb in ["create", "get", "list", "update", "approve"] {
                let grant = ["records", super::fixture::WORKFLOW, verb].map(str::to_owned);
                let [namespace, name, verb] = grant;
                state
                    .grants
                    .insert((user.to_owned(), namespace, name, verb));
            }
        }
        // A user with the same verbs, but in another namespace.
        let identity = ("unauthorized".to_owned(), own_audience());
        state
            .tokens
            .insert("unauthorized-token".to_owned(), identity);
        for verb in ["create", "get", "list", "update"] {
            let grant = [
                "unauthorized",
                "other-namespace",
                super::fixture::WORKFLOW,
                verb,
            ]
            .map(str::to_owned);
            let [user, namespace, name, verb] = grant;
            state.grants.insert((user, namespace, name, verb));
        }
        // A read-only user.
        let identity = ("reader".to_owned(), own_audience());
        state.tokens.insert("reader-token".to_owned(), identity);
        let grant = ["reader", "records", super::fixture::WORKFLOW, "get"].map(str::to_owned);
        let [user, namespace, name, verb] = grant;
        state.grants.insert((user, namespace, name, verb));
        // A user who may read requests and download exports.
        let identity = ("officer".to_owned(), own_audience());
        state.tokens.insert("officer-token".to_owned(), identity);
        for verb in ["get", "fetch"] {
            let grant = ["officer", "records", super::fixture::WORKFLOW, verb].map(str::to_owned);
            let [user, namespace, name, verb] = grant;
            state.grants.insert((user, namespace, name, verb));
        }
        // A token whose audience is the API server instead of the gateway.
        let identity = ("forms".to_owned(), "kubernetes".to_owned());
        state.tokens.insert("api-server-token".to_owned(), identity);
        for (token, audience) in [
            ("shared-token", "domicile"),
            ("foreign-token", "domicile.dev/records/other"),
        ] {
            let identity = ("forms".to_owned(), audience.to_owned());
            state.tokens.insert(token.to_owned(), identity);
        }
        state
    }
}

impl FakeApiServer {
    pub fn set_mode(&self, mode: ApiServerMode) {
        self.state.lock().unwrap().mode = mode;
    }

    /// Grants verbs on the workflow's requests to a user whose token is `USER-token`.
    pub fn grant(&self, user: &str, verbs: &[&str]) {
        let mut state = self.state.lock().unwrap();
        state
            .tokens
            .insert(format!("{user}-token"), (user.to_owned(), own_audience()));
        for verb in verbs {
            state.grants.insert(
                [user, "records", super::fixture::WORKFLOW, verb]
                    .map(str::to_owned)
                    .into(),
            );
        }
    }

    pub fn request_count(&self) -> usize {
        self.state.lock().unwrap().request_count
    }

    pub fn client(self: &Arc<Self>) -> kube::Client {
        let shared = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let fake = shared.clone();
            async move {
                if fake.state.lock().unwrap().mode == ApiServerMode::Unresponsive {
                    std::future::pending::<()>().await;
                }
                let (parts, body) = request.into_parts();
                let bytes = to_bytes(axum::body::Body::new(body), 1 << 20)
                    .await
                    .unwrap();
                let body = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
                Ok::<_, std::convert::Infallible>(fake.handle_request(parts.uri.path(), body))
            }
        });
        kube::Client::new(service, "records")
    }

    fn handle_request(&self, path: &str, mut body: Value) -> Response {
        let mut state = self.state.lock().unwrap();
        state.request_count += 1;
        let error_response = |code: u16| {
            let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code,
                "reason": "InternalError", "message": "no"});
            (StatusCode::from_u16(code).unwrap(), axum::Json(status)).into_response()
        };
        if state.mode == ApiServerMode::Failing {
            return error_response(500);
        }
        let spec = body["spec"].clone();
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        body["status"] = match path {
            "/apis/authentication.k8s.io/v1/tokenreviews" => {
                let requested: Vec<String> = spec["audiences"]
                    .as_array()
                    .map(|a| a.iter().map(text).collect())
                    .unwrap_or_default();
                match state.tokens.get(&text(&spec["token"])) {
                    Some((user, audience)) if requested.contains(audience) => json!({
                        "authenticated": true, "audiences": [audience],
                        "user": {"username": user, "groups": ["system:authenticated"]}}),
                    _ => json!({"authenticated": false, "error": "unknown"}),
                }
            }
            "/apis/authorization.k8s.io/v1/subjectaccessreviews" => {
                let attributes = &spec["resourceAttributes"];
                let resource = [
                    &attributes["group"],
                    &attributes["resource"],
                    &attributes["subresource"],
                ]
                .map(text);
                assert_eq!(resource, ["domicile.dev", "rightsworkflows", "requests"]);
                let requested = (
                    text(&spec["user"]),
                    text(&attributes["namespace"]),
                    text(&attributes["name"]),
                    text(&attributes["verb"]),
                );
                json!({"allowed": state.grants.contains(&requested)})
            }
            _ => return error_response(404),
        };
        (StatusCode::CREATED, axum::Json(body)).into_response()
    }
}
