//! Tests the gateway's authentication and authorization, by bearer token and by client certificate.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::Request;
use domicile::gateway::auth::cache::REFRESH_AFTER;
use domicile::gateway::auth::review_client::accepted_audiences;
use serde_json::{Value, json};

use super::fake_api_server::ApiServerMode;
use super::fixture::GatewayFixture;
use super::{assert_no_leak, count_open_requests, deletion_request};
use crate::gateway_client::{GatewayClient, post_request};
use crate::servers::TestCa;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread")]
async fn accepts_only_the_audience_of_its_workflow() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let submission = deletion_request("1");
        for token in ["shared-token", "foreign-token"] {
            let response = gateway.client(token).submit(None, &submission).await;
            assert_eq!(response.status, 401, "{token}");
            let remedy = "--audience domicile.dev/records/consumers";
            assert!(response.text.contains(remedy), "{response:?}");
        }
        let response = gateway
            .client("forms-token")
            .submit(None, &submission)
            .await;
        assert_eq!(response.status, 201);
        for audience in ["domicile", ""] {
            assert!(accepted_audiences(&[audience.to_owned()], "records", "consumers").is_err());
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_unauthenticated_and_unauthorized_callers() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let client_ca = TestCa::new();
        let ca = fixture.dir.path().join("clients.crt");
        std::fs::write(&ca, &client_ca.pem).unwrap();
        let ca = format!("--client-ca={}", ca.display());
        let gateway = fixture.start_gateway(&[&ca, "--allow-cn=mailroom"]).await;
        let https = gateway.addresses.https;
        let submission = deletion_request("1");

        // No token, a token without permission, an invalid token, and a token for another audience.
        let mut anonymous = GatewayClient::new(https, &gateway.ca_pem, None, None);
        let response = anonymous.submit(None, &submission).await;
        assert_eq!(
            (response.status, response.problem_type()),
            (401, "unauthenticated")
        );
        assert!(
            response.headers["www-authenticate"]
                .to_str()
                .unwrap()
                .starts_with("Bearer")
        );
        for (method, path) in [
            ("GET", "/v1/requests"),
            ("GET", "/v1/counts"),
            ("GET", "/v1/record"),
            ("POST", "/v1/requests/bulk"),
            ("GET", "/v1/requests/0197f1d2-0000-7000-8000-000000000000"),
            (
                "GET",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/archive",
            ),
            (
                "POST",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/withdraw",
            ),
            (
                "POST",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/approve",
            ),
            (
                "POST",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/extend",
            ),
            (
                "POST",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/retry",
            ),
            (
                "POST",
                "/v1/requests/0197f1d2-0000-7000-8000-000000000000/close",
            ),
            ("POST", "/v1/targets/accounts/retire"),
        ] {
            let new_request = || {
                Request::builder()
                    .method(method)
                    .uri(path)
                    .body(Body::empty())
                    .unwrap()
            };
            assert_eq!(
                anonymous.send(new_request()).await.status,
                401,
                "{method} {path}"
            );
            let response = gateway
                .client("unauthorized-token")
                .send(new_request())
                .await;
            assert_eq!(
                (response.status, response.problem_type()),
                (403, "forbidden"),
                "{method} {path}"
            );
        }
        for token in ["wrong", "api-server-token"] {
            assert_eq!(
                gateway.client(token).submit(None, &submission).await.status,
                401,
                "{token}"
            );
        }
        let response = gateway
            .client("unauthorized-token")
            .submit(None, &submission)
            .await;
        assert!(
            response
                .text
                .contains("verb create on rightsworkflows/requests"),
            "{response:?}"
        );
        let mut reader = gateway.client("reader-token");
        assert_eq!(reader.submit(None, &submission).await.status, 403);
        assert_eq!(reader.get("/v1/counts").await.status, 403);
        assert_eq!(count_open_requests(&fixture).await, 0);
        let accepted = gateway
            .client("forms-token")
            .submit(None, &submission)
            .await;
        assert_eq!(accepted.status, 201);
        // The verb `get` by itself reads only the caller's own requests.
        let path = format!("/v1/requests/{}", accepted.id());
        assert_eq!(reader.get(&path).await.status, 404);
        // The OpenAPI document holds no personal data and needs no authentication.
        let document = anonymous.get("/openapi.json").await;
        assert_eq!(document.status, 200);
        let submit = &document.body["paths"]["/v1/requests"]["post"];
        assert_eq!(submit["security"], json!([{"bearer": []}, {"mutualTLS": []}]));
        let problem = json!({"application/problem+json": {"schema": {"$ref": "#/components/schemas/Problem"}}});
        for status in ["201", "400", "401", "503"] {
            let is_problem = submit["responses"][status]["content"] == problem;
            assert_eq!(is_problem, status != "201", "{status}: {submit}");
        }
        assert!(submit["responses"]["429"].to_string().contains("Nothing was submitted"));
        assert!(document.body["components"]["schemas"]["Problem"].is_object());

        // Client certificates: the trusted CA with an allowed name, the trusted CA with another
        // name, and an untrusted CA.
        let client_with_certificate =
            |pair| GatewayClient::new(https, &gateway.ca_pem, None, Some(pair));
        assert_eq!(
            client_with_certificate(client_ca.issue_pem(&["mailroom"]))
                .submit(None, &submission)
                .await
                .status,
            201
        );
        let response = client_with_certificate(client_ca.issue_pem(&["unlisted"]))
            .submit(None, &submission)
            .await;
        assert_eq!(
            (response.status, response.problem_type()),
            (403, "forbidden")
        );
        let forged = TestCa::new().issue_pem(&["mailroom"]);
        let refused = client_with_certificate(forged)
            .try_send(post_request("/v1/requests", None, &submission))
            .await;
        assert!(refused.is_err(), "{refused:?}");
        // A gateway without `--client-ca` ignores client certificates.
        let gateway_without_ca = fixture.start_gateway(&[]).await;
        let pair = client_ca.issue_pem(&["mailroom"]);
        let mut client = GatewayClient::new(
            gateway_without_ca.addresses.https,
            &gateway_without_ca.ca_pem,
            None,
            Some(pair),
        );
        assert_eq!(client.submit(None, &submission).await.status, 401);

        // Reviews are cached per token and verb, and cached callers are still served while the API
        // server is unavailable.
        let (before, started_at) = (fixture.kube.request_count(), Instant::now());
        let mut client = gateway.client("portal-token");
        for _ in 0..20 {
            assert_eq!(client.submit(None, &submission).await.status, 201);
        }
        let reviews = fixture.kube.request_count() - before;
        // Each refresh of the cached decision takes a TokenReview and a SubjectAccessReview.
        let refreshes = started_at.elapsed().as_secs() / REFRESH_AFTER.as_secs();
        assert!(
            reviews as u64 <= 6 + 2 * refreshes,
            "{reviews} reviews for 20 requests"
        );
        fixture.kube.set_mode(ApiServerMode::Failing);
        let path = format!("/v1/requests/{}/withdraw", accepted.id());
        // No decision about this token is cached.
        let response = gateway
            .client("officer-token")
            .post(&path, &Value::Null)
            .await;
        assert_eq!(
            (response.status, response.problem_type()),
            (503, "authentication-unavailable")
        );
        assert!(response.headers.contains_key("retry-after"));
        assert_eq!(client.submit(None, &submission).await.status, 201);
        assert_no_leak(&fixture);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make soak: runs for longer than a review is cached"]
async fn cached_caller_does_not_wait_for_unresponsive_api_server() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let gateway = fixture.start_gateway(&[]).await;
        let mut client = gateway.client("portal-token");
        let submission = deletion_request("1");
        assert_eq!(client.submit(None, &submission).await.status, 201);
        fixture.kube.set_mode(ApiServerMode::Unresponsive);
        let deadline = Instant::now() + Duration::from_secs(16);
        while Instant::now() < deadline {
            let started_at = Instant::now();
            assert_eq!(client.submit(None, &submission).await.status, 201);
            let elapsed = started_at.elapsed();
            assert!(
                elapsed < Duration::from_secs(2),
                "{elapsed:?} for a cached caller"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert_no_leak(&fixture);
    })
    .await;
}
