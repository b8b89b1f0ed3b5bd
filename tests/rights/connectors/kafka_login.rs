//! Tests client certificates and OAUTHBEARER against Kafka. Amazon MSK and Confluent Cloud cannot be
//! installed, so a fake broker verifies their tokens and SASL extensions.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, StatusCode};
use axum::{Form, Json, Router};
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::{Buf as _, BufMut as _};
use domicile::api::rights_targets::files;
use domicile::requests::workflow_file::{KafkaCluster, System};
use domicile_test_support::environment::is_rerun;
use jiff::Timestamp;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use reqwest::Url;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use super::kafka::{KafkaFixture, topic};
use super::login_fixture::{
    LoginFixture, SECRET, SESSION_TOKEN, SignedRequest, WRONG_SECRET, check_target_of_parent,
    compute_signature, secret_source, serve_https, serve_tls,
};
use super::suite::{TargetFixture as _, erase_ok, test_subject};
use crate::servers::{TestCa, wait_until};

const TOKEN_LIFETIME_SECONDS: i64 = 30;

fn cluster(broker: &str, tls: bool) -> System {
    System::Kafka(KafkaCluster {
        brokers: vec![broker.to_owned()],
        tls,
        mechanism: None,
        topics: vec![topic("mails", Some("{email}"))],
    })
}

/// Issues the unsigned JWTs that Kafka's default validator checks for expiry and scope.
async fn issue_token(
    headers: HeaderMap,
    Form(form): Form<BTreeMap<String, String>>,
) -> (StatusCode, Json<serde_json::Value>) {
    let expected = BASE64_STANDARD.encode(format!("eraser:{SECRET}"));
    if headers["authorization"] != format!("Basic {expected}") {
        return (
            StatusCode::UNAUTHORIZED,
            Json(json!({"error": "invalid_client"})),
        );
    }
    assert_eq!(form["grant_type"], "client_credentials");
    let expiry = Timestamp::now().as_second() + TOKEN_LIFETIME_SECONDS;
    let claims = json!({"sub": "worker", "scope": form["scope"], "exp": expiry});
    let [header, claims] = [json!({"alg": "none"}), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    let token = format!("{header}.{claims}.");
    let body = json!({"access_token": token, "token_type": "Bearer", "expires_in": TOKEN_LIFETIME_SECONDS});
    (StatusCode::OK, Json(body))
}

/// Starts an authorization server, which has a different CA than the broker.
async fn oauth_login(broker: &str, broker_ca: &TestCa, scope: &str) -> LoginFixture {
    let ca = TestCa::new();
    let url = serve_https(&ca, Router::new().fallback(issue_token)).await;
    let oauth = json!({
        "tokenURL": url, "clientId": "eraser", "scope": scope,
        "clientSecretFrom": secret_source(), "caFrom": secret_source(),
        "extensions": ["logicalCluster=lkc-1", "identityPoolId=pool-1"],
    });
    let login = LoginFixture::new(cluster(broker, true), json!({"oauth": oauth}), broker_ca);
    login.write(files::OAUTH_CA, &ca.pem);
    login.write(files::CLIENT_SECRET, SECRET);
    login
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: Kafka is a large program that `make setup` doesn't install"]
async fn logs_in_with_certificates_and_expiring_tokens() {
    if is_rerun() {
        return check_target_of_parent().await;
    }
    let kafka = KafkaFixture::new().await;
    let (ca, admin) = (&kafka.ca, kafka.server.client());
    let [mutual, oauth] = [9096, 9097].map(|port| format!("{}:{port}", kafka.server.address));
    for (broker, tls, remedy) in [
        (&mutual, false, "remove tls: false"),
        (&mutual, true, "set clientCertificate"),
        (&oauth, true, "set sasl, oauth or awsIam"),
    ] {
        let anonymous = LoginFixture::new(cluster(broker, tls), json!({}), ca);
        anonymous.expect_failure(&[remedy]).await;
    }

    let login = LoginFixture::new(
        cluster(&mutual, true),
        json!({"clientCertificate": true}),
        ca,
    );
    login.assert_login_fails(&["tls.crt"]).await;
    login.issue_certificate(&TestCa::new(), "worker");
    login.expect_failure(&["CN=worker", "issuer"]).await;
    login.issue_certificate(ca, "worker");
    for (granted, missing) in [(8, "DescribeConfigs"), (10, "Read"), (3, "Write")] {
        admin.grant_operations("mails", &[granted]).await;
        kafka.seed(&test_subject(1)).await;
        login.assert_refused(&["CN=worker", missing]).await;
    }
    admin.grant_operations("mails", &[4]).await;
    login.assert_uses_default_roots(ca).await;
    login.assert_erases(1).await;
    // The open connections would still be authorized.
    login.issue_certificate(ca, "other");
    login.assert_refused(&["CN=other"]).await;

    let login = oauth_login(&oauth, ca, "other").await;
    login
        .assert_login_fails(&["OAuth client eraser", "rejected the token"])
        .await;
    let login = oauth_login(&oauth, ca, "kafka").await;
    kafka.seed(&test_subject(1)).await;
    login.assert_erases(1).await;
    let expiry = Timestamp::now().as_second() + TOKEN_LIFETIME_SECONDS;
    wait_until("the first token has expired", async || {
        erase_ok(&*login.connector, &[test_subject(1)]).await;
        Timestamp::now().as_second() > expiry
    })
    .await;
    kafka.seed(&test_subject(2)).await;
    login.assert_erases(2).await;
}

/// Authenticates the clients whose OAUTHBEARER message is valid, and denies them access to the topic.
async fn run_fake_broker(
    mut stream: TlsStream<TcpStream>,
    is_valid: fn(&str) -> bool,
) -> std::io::Result<()> {
    loop {
        let mut frame = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut frame).await?;
        let mut request = frame.as_slice();
        let (api, _version) = (request.get_i16(), request.get_i16());
        let mut response = request.get_i32().to_be_bytes().to_vec();
        let client_id_length = request.get_u16();
        request.advance(client_id_length.into());
        match ApiKey::try_from(api).unwrap() {
            ApiKey::ApiVersions => {
                response.put_i16(0);
                response.put_i32(4);
                for (api, version) in [
                    (ApiKey::SaslHandshake, 1),
                    (ApiKey::SaslAuthenticate, 1),
                    (ApiKey::Metadata, 4),
                    (ApiKey::DescribeConfigs, 1),
                ] {
                    response.extend(
                        [api as i16, version, version]
                            .map(i16::to_be_bytes)
                            .concat(),
                    );
                }
            }
            ApiKey::SaslHandshake => assert_eq!(&request[2..], b"OAUTHBEARER"),
            ApiKey::SaslAuthenticate if !is_valid(str::from_utf8(&request[4..]).unwrap()) => {
                response.put_i16(ResponseError::SaslAuthenticationFailed.code());
            }
            ApiKey::DescribeConfigs => {
                // No throttling and one result, which has no message and is about a topic.
                response.put_i32(0);
                response.put_i32(1);
                response.put_i16(ResponseError::TopicAuthorizationFailed.code());
                response.put_slice(b"\0\0\x02\0\x05mails");
            }
            _ => {}
        }
        // All remaining fields are zero or empty.
        response.resize(64, 0);
        stream.write_u32(64).await?;
        stream.write_all(&response).await?;
        stream.flush().await?;
    }
}

fn is_valid_msk_message(message: &str) -> bool {
    let token = message.strip_prefix("n,,\x01auth=Bearer ").unwrap();
    let url = BASE64_URL_SAFE_NO_PAD.decode(token.strip_suffix("\x01\x01").unwrap());
    let url = Url::parse(str::from_utf8(&url.unwrap()).unwrap()).unwrap();
    let host = "kafka.eu-west-1.amazonaws.com";
    assert_eq!((url.scheme(), url.host_str()), ("https", Some(host)));
    let query: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
    let (scope, signature) = compute_signature(&SignedRequest {
        service: "kafka-cluster",
        time: &query["X-Amz-Date"],
        method: "GET",
        url: &url,
        headers: &[("host", host)],
        body: b"",
    });
    [
        ("Action", "kafka-cluster:Connect"),
        ("User-Agent", "domicile"),
        ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
        ("X-Amz-Credential", &scope),
        ("X-Amz-Expires", "900"),
        ("X-Amz-Security-Token", SESSION_TOKEN),
        ("X-Amz-Signature", &signature),
        ("X-Amz-SignedHeaders", "host"),
    ]
    .iter()
    .all(|(name, value)| query[*name] == *value)
}

#[tokio::test]
async fn signs_msk_tokens_and_names_missing_iam_actions() {
    let ca = TestCa::new();
    let broker = serve_tls(&ca, |stream| run_fake_broker(stream, is_valid_msk_message)).await;
    let login = LoginFixture::with_access_key(cluster(&broker, true), &ca);
    login
        .assert_refused(&["1234", "kafka-cluster:DescribeTopicDynamicConfiguration"])
        .await;
    login.write(files::SECRET_ACCESS_KEY, WRONG_SECRET);
    login
        .assert_login_fails(&["1234", "kafka-cluster:Connect"])
        .await;
}

#[tokio::test]
async fn sends_oauth_extensions_and_reports_rejected_client() {
    let ca = TestCa::new();
    let is_valid: fn(&str) -> bool =
        |message| message.ends_with(".\x01logicalCluster=lkc-1\x01identityPoolId=pool-1\x01\x01");
    let broker = serve_tls(&ca, move |stream| run_fake_broker(stream, is_valid)).await;
    let login = oauth_login(&broker, &ca, "kafka").await;
    login
        .assert_refused(&["OAuth client eraser", "DescribeConfigs"])
        .await;
    login.write(files::CLIENT_SECRET, WRONG_SECRET);
    login
        .assert_login_fails(&["OAuth client eraser", "invalid_client"])
        .await;
}

#[tokio::test]
async fn reports_unusable_client_certificates() {
    let ca = TestCa::new();
    let broker = serve_tls(&ca, |stream| run_fake_broker(stream, |_| false)).await;
    let login = LoginFixture::new(
        cluster(&broker, true),
        json!({"clientCertificate": true}),
        &ca,
    );
    let key = rcgen::KeyPair::generate().unwrap();
    login.issue_certificate(&ca, "worker");
    login.write(files::CLIENT_KEY, &key.serialize_pem());
    login.assert_login_fails(&["does not match"]).await;
    login.write(files::CLIENT_CERTIFICATE, SECRET);
    login.assert_login_fails(&["certificateFrom"]).await;
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    let subject = &mut params.distinguished_name;
    subject.push(rcgen::DnType::OrganizationName, "Shop, Inc.");
    subject.push(rcgen::DnType::CommonName, "worker");
    params.not_after = rcgen::date_time_ymd(2000, 1, 1);
    login.write(
        files::CLIENT_CERTIFICATE,
        &params.self_signed(&key).unwrap().pem(),
    );
    login
        .assert_login_fails(&[r"CN=worker,O=Shop\, Inc.", "expired"])
        .await;
}
