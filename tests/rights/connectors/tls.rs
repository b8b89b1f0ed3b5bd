//! Tests the error messages for untrusted certificates and for servers without TLS.
//!
//! The messages must be consistent across all kinds of targets, although each kind has its own
//! client library. The fake servers implement each protocol only up to the TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use domicile::api::rights_targets::{
    CollectionErasure, IndexErasure, TableErasure, Topic, TopicErasure, files,
};
use domicile::connectors::{ConnectorLimits, FailureReason, TargetError, build_connector};
use domicile::requests::workflow_file::{KafkaCluster, ObjectStore, Service, System, Target};
use futures::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::suite::TEST_LIMITS;
use crate::servers::{TestCa, temp_dir};

const HOST: &str = "127.0.0.1";
/// The kinds whose clients report a failed handshake at once.
const FAIL_FAST_KINDS: [&str; 8] = [
    "PostgreSQL",
    "MySQL",
    "OpenSearch",
    "Redis",
    "NATS",
    "Kafka",
    "S3",
    "Webhook",
];
/// The kinds whose clients reconnect until the connect timeout expires, and only then report the
/// cause.
const RECONNECTING_KINDS: [&str; 1] = ["MongoDB"];

/// Starts a fake server of the given kind and returns its port. Without `tls`, the server does not
/// support TLS.
async fn start_fake_server(kind: &'static str, tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handle_connection(kind, stream, tls.clone()));
        }
    });
    port
}

async fn handle_connection(
    kind: &str,
    mut stream: TcpStream,
    tls: Option<TlsAcceptor>,
) -> std::io::Result<()> {
    let has_tls = tls.is_some();
    match kind {
        "PostgreSQL" => {
            stream.read_exact(&mut [0; 8]).await?;
            stream.write_all(if has_tls { b"S" } else { b"N" }).await?;
        }
        "MySQL" => {
            stream.write_all(&mysql_handshake_packet(has_tls)).await?;
            if has_tls {
                stream.read_exact(&mut [0; 36]).await?;
            }
        }
        "NATS" => {
            let info = format!(
                "INFO {{\"server_id\":\"a\",\"server_name\":\"a\",\"version\":\"2.9.0\",\"go\":\"go1\",\"host\":\"{HOST}\",\"port\":4222,\
                 \"headers\":true,\"max_payload\":1048576,\"proto\":1,\"client_id\":1,\"tls_required\":{has_tls}}}\r\n"
            );
            stream.write_all(info.as_bytes()).await?;
        }
        _ => {}
    }
    let Some(tls) = tls else {
        stream.read_exact(&mut [0; 5]).await?;
        stream.write_all(b"-ERR unknown command 'x'\r\n").await?;
        // Wait for the client to disconnect, because closing first could discard the response.
        return stream.read_to_end(&mut Vec::new()).await.map(drop);
    };
    tls.accept(stream).await.map(drop)
}

/// Builds MySQL's initial handshake packet.
fn mysql_handshake_packet(has_tls: bool) -> Vec<u8> {
    let capabilities: u32 = 0x0008_a209 | if has_tls { 0x800 } else { 0 };
    let [a, b, c, d] = capabilities.to_le_bytes();
    let mut payload = b"\x0a8.0.0\0\x01\0\0\0saltsalt\0".to_vec();
    payload.extend([a, b, 45, 2, 0, c, d, 21]);
    payload.extend([0; 10]);
    payload.extend(b"saltsaltsalt\0mysql_native_password\0");
    let length = u32::try_from(payload.len()).unwrap().to_le_bytes();
    [&length[..3], &[0], &payload].concat()
}

fn system_config(kind: &str, port: u16) -> System {
    let id = || [("id".to_owned(), "id".to_owned())].into();
    let table = || {
        vec![TableErasure {
            table: "a".into(),
            columns: id(),
            ..TableErasure::default()
        }]
    };
    let endpoint = format!("https://{HOST}:{port}");
    match kind {
        "PostgreSQL" => System::PostgreSql {
            store: None,
            erase: table(),
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
        "MySQL" => System::MySql {
            erase: table(),
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
        "MongoDB" => {
            let rule = serde_json::json!({"collection": "a", "where": {"id": "id"}});
            let rule: CollectionErasure = serde_json::from_value(rule).unwrap();
            System::MongoDb { erase: vec![rule] }
        }
        "OpenSearch" => {
            let rule = serde_json::json!({"index": "a", "where": {"id": "id"}});
            let rule: IndexErasure = serde_json::from_value(rule).unwrap();
            System::OpenSearch { erase: vec![rule] }
        }
        "Redis" => System::Redis {
            managed: false,
            keys: vec!["a:{id}".into()],
        },
        "NATS" => System::Nats {
            stream: "A".into(),
            subjects: vec!["a.{id}".into()],
            listed: Vec::new(),
        },
        "Kafka" => System::Kafka(KafkaCluster {
            brokers: vec![format!("{HOST}:{port}")],
            tls: true,
            mechanism: None,
            topics: vec![Topic {
                name: "a".into(),
                erased_by: TopicErasure::Tombstone,
                key: Some("{id}".into()),
            }],
        }),
        "S3" => System::S3(ObjectStore {
            bucket: "photos".into(),
            endpoint: Some(endpoint),
            signing_region: "r".into(),
            objects: vec!["a/{id}".into()],
            ..ObjectStore::default()
        }),
        _ => System::Webhook(Service {
            erase_url: endpoint.clone(),
            probe_url: endpoint,
            export_url: None,
            resolve_url: None,
            opt_out_url: None,
            correct_url: None,
            identifiers: vec!["id".into()],
            timeout_seconds: 60,
        }),
    }
}

fn url(kind: &str, port: u16) -> String {
    let (scheme, suffix) = match kind {
        "PostgreSQL" => ("postgresql://u:p@", "/d"),
        "MySQL" => ("mysql://u:p@", "/d"),
        "MongoDB" => ("mongodb://u:p@", "/d?tls=true"),
        "OpenSearch" => ("https://u:p@", ""),
        "Redis" => ("rediss://", ""),
        _ => ("tls://", ""),
    };
    format!("{scheme}{HOST}:{port}{suffix}")
}

/// Starts a fake server and returns the error of a connector that trusts only `trusted_ca`.
async fn check_against_fake_server(
    kind: &'static str,
    trusted_ca: &str,
    tls: Option<TlsAcceptor>,
) -> TargetError {
    let port = start_fake_server(kind, tls).await;
    expect_check_failure(
        kind,
        trusted_ca,
        system_config(kind, port),
        &url(kind, port),
    )
    .await
}

async fn expect_check_failure(
    kind: &str,
    trusted_ca: &str,
    system: System,
    url: &str,
) -> TargetError {
    let credentials = temp_dir();
    let key = "whsec_MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIz";
    std::fs::create_dir(credentials.path().join("a")).unwrap();
    for (file, content) in [
        (files::URL, url),
        (files::CA, trusted_ca),
        (files::ACCESS_KEY_ID, "k"),
        (files::SECRET_ACCESS_KEY, "s"),
        (files::SIGNING_KEY, key),
    ] {
        std::fs::write(credentials.path().join("a").join(file), content).unwrap();
    }
    let target = Target {
        name: "a".into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system,
    };
    let limits = if RECONNECTING_KINDS.contains(&kind) {
        ConnectorLimits {
            connect: Duration::from_secs(10),
            ..TEST_LIMITS
        }
    } else {
        TEST_LIMITS
    };
    let missing_dir = std::path::Path::new("/nonexistent");
    let connector = build_connector(&target, missing_dir, credentials.path(), "x", limits).unwrap();
    connector.check().await.expect_err(kind)
}

pub fn acceptor(certificate: &str, key: &str) -> TlsAcceptor {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

/// Returns the certificate and key of a self-signed CA whose name differs from that of the shared
/// test CA.
fn unrelated_ca() -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![HOST.into()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "unrelated CA");
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

/// Checks the given kinds of targets concurrently.
async fn check_kinds(
    kinds: &[&'static str],
    trusted_ca: &str,
    tls: Option<&TlsAcceptor>,
    assert_failure: impl Fn(&str, &TargetError),
) {
    let checks = kinds
        .iter()
        .map(|&kind| check_against_fake_server(kind, trusted_ca, tls.cloned()));
    for (kind, failure) in kinds.iter().zip(join_all(checks).await) {
        assert_failure(kind, &failure);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_unknown_ca() {
    assert_reports_unknown_ca(&FAIL_FAST_KINDS).await;
}

async fn assert_reports_unknown_ca(kinds: &[&'static str]) {
    let ca = TestCa::new();
    let (certificate, key) = ca.issue_pem(&[HOST]);
    let tls = acceptor(&certificate, &key);
    check_kinds(kinds, &unrelated_ca().0, Some(&tls), |kind, failure| {
        assert_eq!(
            failure.reason,
            FailureReason::Credentials,
            "{kind}: {failure}"
        );
        let remedy = "reference its key in caFrom";
        let detail = failure.detail.as_str();
        assert!(
            detail.contains("signed by an unknown CA"),
            "{kind}: {failure}"
        );
        assert!(detail.contains(remedy), "{kind}: {failure}");
    })
    .await;
    // With the right CA the error is a different one, because the server closes the connection
    // after the handshake.
    check_kinds(kinds, &ca.pem, Some(&tls), |kind, failure| {
        assert!(!failure.detail.contains("presented"), "{kind}: {failure}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn distinguishes_wrong_host_name_from_ca_used_as_leaf() {
    assert_reports_invalid_certificate(&FAIL_FAST_KINDS).await;
}

async fn assert_reports_invalid_certificate(kinds: &[&'static str]) {
    let ca = TestCa::new();
    let (certificate, key) = ca.issue_pem(&["elsewhere.example"]);
    let tls = acceptor(&certificate, &key);
    check_kinds(kinds, &ca.pem, Some(&tls), |kind, failure| {
        assert!(
            failure.detail.contains("is not valid for its host name"),
            "{kind}: {failure}"
        );
    })
    .await;
    let (certificate, key) = unrelated_ca();
    let tls = acceptor(&certificate, &key);
    check_kinds(kinds, &certificate, Some(&tls), |kind, failure| {
        assert!(failure.detail.contains("CA:FALSE"), "{kind}: {failure}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_server_without_tls() {
    assert_reports_missing_tls(&FAIL_FAST_KINDS).await;
}

async fn assert_reports_missing_tls(kinds: &[&'static str]) {
    check_kinds(kinds, &TestCa::new().pem, None, |kind, failure| {
        assert_eq!(
            failure.reason,
            FailureReason::Credentials,
            "{kind}: {failure}"
        );
        let phrases: &[&str] = match kind {
            "PostgreSQL" | "MySQL" => &["does not support TLS"],
            "NATS" => &["offers no TLS", "does not use TLS on this port"],
            "Kafka" => &["set tls: false"],
            _ => &["does not use TLS on this port"],
        };
        assert!(
            phrases.iter().any(|phrase| failure.detail.contains(phrase)),
            "{kind}: {failure}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: waits for the connect timeout five times"]
async fn reconnecting_clients_report_the_same_errors() {
    assert_reports_unknown_ca(&RECONNECTING_KINDS).await;
    assert_reports_invalid_certificate(&RECONNECTING_KINDS).await;
    assert_reports_missing_tls(&RECONNECTING_KINDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_server_that_requires_tls() {
    let (certificate, key) = TestCa::new().issue_pem(&[HOST]);
    let tls = acceptor(&certificate, &key);
    let port = start_fake_server("Redis", Some(tls.clone())).await;
    let url = format!("redis://{HOST}:{port}");
    let failure = expect_check_failure("Redis", "", system_config("Redis", port), &url).await;
    assert!(failure.detail.contains("rediss://"), "{failure}");
    let port = start_fake_server("Kafka", Some(tls)).await;
    let mut plain = system_config("Kafka", port);
    if let System::Kafka(cluster) = &mut plain {
        cluster.tls = false;
    }
    let failure = expect_check_failure("Kafka", "", plain, "").await;
    assert!(failure.detail.contains("remove tls: false"), "{failure}");
}
