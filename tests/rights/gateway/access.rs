//! Tests the gateway's authentication and authorization, by bearer token and by client certificate.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::Request;
use serde_json::Value;

use super::bed::Bed;
use super::client::{Client, post};
use super::kube::Answers;
use super::{assert_no_leak, count, deletion};
use crate::bounded;
use crate::servers::Authority;

#[tokio::test(flavor = "multi_thread")]
async fn nobody_unknown_and_nobody_without_the_right_gets_in() {
    bounded(async {
        let bed = Bed::new().await;
        let clients = Authority::new();
        let ca = bed.dir.path().join("clients.crt");
        std::fs::write(&ca, &clients.pem).unwrap();
        let ca = format!("--client-ca={}", ca.display());
        let gateway = bed.gateway(&[&ca, "--allow-cn=mailroom"]).await;
        let https = gateway.addresses.https;
        let file = deletion("1");

        // No token, a token without permission, an invalid token, and a token for another audience.
        let mut nobody = Client::new(https, &gateway.authority, None, None);
        let answer = nobody.file(None, &file).await;
        assert_eq!((answer.status, answer.problem()), (401, "unauthenticated"));
        assert!(
            answer.headers["www-authenticate"]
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
            let ask = || {
                Request::builder()
                    .method(method)
                    .uri(path)
                    .body(Body::empty())
                    .unwrap()
            };
            assert_eq!(nobody.ask(ask()).await.status, 401, "{method} {path}");
            let answer = gateway.client("stranger-token").ask(ask()).await;
            assert_eq!(
                (answer.status, answer.problem()),
                (403, "forbidden"),
                "{method} {path}"
            );
        }
        for token in ["wrong", "api-server-token"] {
            assert_eq!(
                gateway.client(token).file(None, &file).await.status,
                401,
                "{token}"
            );
        }
        let answer = gateway.client("stranger-token").file(None, &file).await;
        assert!(
            answer
                .text
                .contains("verb create on rightsworkflows/requests"),
            "{answer:?}"
        );
        let mut reader = gateway.client("reader-token");
        assert_eq!(reader.file(None, &file).await.status, 403);
        assert_eq!(reader.get("/v1/counts").await.status, 403);
        assert_eq!(count(&bed).await, 0);
        let accepted = gateway.client("forms-token").file(None, &file).await;
        assert_eq!(accepted.status, 201);
        assert_eq!(
            reader
                .get(&format!("/v1/requests/{}", accepted.id()))
                .await
                .status,
            200
        );
        // The OpenAPI document holds no personal data and needs no authentication.
        let document = nobody.get("/openapi.json").await;
        assert_eq!(document.status, 200);
        assert!(document.body["paths"]["/v1/requests"]["post"].is_object());

        // Client certificates: the trusted CA with an allowed name, the trusted CA with another
        // name, and an untrusted CA.
        let with = |pair| Client::new(https, &gateway.authority, None, Some(pair));
        assert_eq!(
            with(clients.pair(&["mailroom"]))
                .file(None, &file)
                .await
                .status,
            201
        );
        let answer = with(clients.pair(&["cellar"])).file(None, &file).await;
        assert_eq!((answer.status, answer.problem()), (403, "forbidden"));
        let forged = Authority::new().pair(&["mailroom"]);
        let refused = with(forged)
            .try_ask(post("/v1/requests", None, &file))
            .await;
        assert!(refused.is_err(), "{refused:?}");
        // A gateway without `--client-ca` ignores client certificates.
        let plain = bed.gateway(&[]).await;
        let pair = clients.pair(&["mailroom"]);
        let mut client = Client::new(plain.addresses.https, &plain.authority, None, Some(pair));
        assert_eq!(client.file(None, &file).await.status, 401);

        // Reviews are cached per token and verb, and cached callers are still served while the API
        // server is unavailable.
        let before = bed.kube.asked();
        let mut client = gateway.client("portal-token");
        for _ in 0..20 {
            assert_eq!(client.file(None, &file).await.status, 201);
        }
        let asked = bed.kube.asked() - before;
        assert!(asked <= 6, "{asked} reviews for 20 requests");
        bed.kube.answers(Answers::Refusing);
        let path = format!("/v1/requests/{}/withdraw", accepted.id());
        let answer = gateway
            .client("reader-token")
            .post(&path, &Value::Null)
            .await;
        assert_eq!(
            (answer.status, answer.problem()),
            (503, "authentication-unavailable")
        );
        assert!(answer.headers.contains_key("retry-after"));
        // Run for longer than a review is cached. Even if the API server hangs, a cached caller
        // must not wait for it.
        bed.kube.answers(Answers::Silent);
        let deadline = Instant::now() + Duration::from_secs(16);
        while Instant::now() < deadline {
            let begin = Instant::now();
            assert_eq!(client.file(None, &file).await.status, 201);
            let took = begin.elapsed();
            assert!(took < Duration::from_secs(2), "{took:?} for a cached caller");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        assert_no_leak(&bed);
    })
    .await;
}
