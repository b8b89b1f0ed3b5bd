//! Tests Signature Version 4 and API keys with a proxy that authenticates requests as AWS and Elastic
//! specify, in front of the fake OpenSearch server.

use axum::Router;
use axum::http::StatusCode;
use axum::http::request::Parts;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use domicile::api::rights_targets::files;
use domicile::cloud::http::HttpClient;
use domicile::requests::workflow_file::System;
use domicile_test_support::environment::is_rerun;
use reqwest::Url;
use serde_json::json;

use super::login_fixture::{
    LoginFixture, SECRET, SESSION_TOKEN, SignedRequest, WRONG_SECRET, check_target_of_parent,
    compute_signature, serve_https,
};
use super::opensearch::rule;
use super::opensearch_fake::FakeOpenSearch;
use super::suite::{TEST_LIMITS, export_ok, test_subject};
use crate::servers::TestCa;

/// The index pattern has characters that a signature escapes once and twice.
fn system() -> System {
    System::OpenSearch {
        erase: vec![rule("aufträge-*", &[("id", "customerId")])],
    }
}

fn encode_api_key(secret: &str) -> String {
    BASE64_STANDARD.encode(format!("key-1:{secret}"))
}

fn authenticate(request: &Parts, url: &Url, body: &[u8]) -> Result<(), (StatusCode, String)> {
    let header = |name: &str| request.headers[name].to_str().unwrap();
    let authorization = header("authorization");
    if authorization == format!("ApiKey {}", encode_api_key(SECRET)) {
        return Ok(());
    }
    let Some(fields) = authorization.strip_prefix("AWS4-HMAC-SHA256 ") else {
        return Err((StatusCode::UNAUTHORIZED, String::new()));
    };
    let field = |name: &str| {
        fields
            .split(',')
            .find_map(|f| f.trim().strip_prefix(name))
            .unwrap()
    };
    let names = field("SignedHeaders=").split(';');
    let headers: Vec<_> = names.map(|name| (name, header(name))).collect();
    assert!(headers.contains(&("host", header("host"))));
    assert!(headers.contains(&("x-amz-security-token", SESSION_TOKEN)));
    let (scope, signature) = compute_signature(&SignedRequest {
        service: "es",
        time: header("x-amz-date"),
        method: request.method.as_str(),
        url,
        headers: &headers,
        body,
    });
    if field("Credential=") == scope && field("Signature=") == signature {
        return Ok(());
    }
    let error = json!({"message": format!("The signature does not match: {headers:?}")});
    Err((StatusCode::FORBIDDEN, error.to_string()))
}

/// Returns the fake, which has a document of test subject 1, and the URL of the proxy.
async fn start_servers(ca: &TestCa) -> (FakeOpenSearch, String) {
    let fake = FakeOpenSearch::start(&[7_301_994_001]).await;
    let upstream = std::fs::read_to_string(fake.credentials.path().join("search/url"));
    let upstream = Url::parse(&upstream.unwrap()).unwrap();
    let timeout = TEST_LIMITS.response;
    let http = HttpClient::new(Some(ca.pem.as_bytes()), timeout, timeout).unwrap();
    let forward = move |request: Parts, body: Bytes| async move {
        let url = upstream.join(&request.uri.to_string()).unwrap();
        if let Err(rejection) = authenticate(&request, &url, &body) {
            return rejection;
        }
        let request = http.client().request(request.method, url).body(body);
        let reply = http.send(request).await.unwrap();
        (reply.status, String::from_utf8(reply.body).unwrap())
    };
    (fake, serve_https(ca, Router::new().fallback(forward)).await)
}

async fn assert_rejects_conflicting_urls(login: &LoginFixture, url: &str, field: &str) {
    login.write(files::URL, &url.replace("https:", "http:"));
    login.assert_login_fails(&[field, "requires TLS"]).await;
    login.write(files::URL, &url.replace("//", &format!("//user:{SECRET}@")));
    login.assert_login_fails(&[field, "remove one"]).await;
    login.write(files::URL, url);
}

#[tokio::test]
async fn signs_requests_and_names_missing_permissions() {
    let ca = TestCa::new();
    let (fake, url) = start_servers(&ca).await;
    let login = LoginFixture::with_access_key(system(), &ca);
    assert_rejects_conflicting_urls(&login, &url, "awsIam").await;
    assert_eq!(
        export_ok(&*login.connector, &test_subject(1)).await.1.len(),
        1
    );
    assert!(fake.has_received("DELETE /_search/scroll"));
    login.assert_erases(1).await;
    fake.override_responses(|request| {
        let error = json!({"Message": "User: x is not authorized to perform: es:ESHttpPost"});
        request
            .line
            .starts_with("POST")
            .then(|| (403, error.to_string()))
    });
    login.assert_refused(&["1234", "es:ESHttpPost"]).await;
    fake.override_responses(|_| {
        let reason = "no permissions for [indices:monitor/settings/get] and User [name=x]";
        Some((403, json!({"error": {"reason": reason}}).to_string()))
    });
    login
        .assert_refused(&["1234", "indices:monitor/settings/get"])
        .await;
    login.write(files::SECRET_ACCESS_KEY, WRONG_SECRET);
    login.assert_login_fails(&["1234", "awsIam.region"]).await;
}

#[tokio::test]
async fn sends_api_key_and_names_rejected_identities() {
    if is_rerun() {
        return check_target_of_parent().await;
    }
    let ca = TestCa::new();
    let (fake, url) = start_servers(&ca).await;
    let login = LoginFixture::new(system(), json!({"apiKey": true}), &ca);
    assert_rejects_conflicting_urls(&login, &url, "apiKeyFrom").await;
    login.write(files::API_KEY, &encode_api_key(WRONG_SECRET));
    login.assert_login_fails(&["API key \"key-1\""]).await;
    login.write(files::API_KEY, &format!("{}\n", encode_api_key(SECRET)));
    login.assert_erases(1).await;
    login.assert_uses_default_roots(&ca).await;
    fake.override_responses(|_| {
        let reason = "action [indices:admin/refresh[s]] is unauthorized for API key id [x]";
        Some((403, json!({"error": {"reason": reason}}).to_string()))
    });
    login
        .assert_refused(&["key-1", "indices:admin/refresh"])
        .await;

    let login = LoginFixture::new(system(), json!({}), &ca);
    login.write(
        files::URL,
        &url.replace("//", &format!("//eraser:{SECRET}@")),
    );
    login.assert_login_fails(&["user \"eraser\""]).await;
}
