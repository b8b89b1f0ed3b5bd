//! Tests the error messages for untrusted certificates and for servers without TLS.
//!
//! The messages must be consistent across all kinds of targets, although each kind has its own
//! client library. The fake servers implement each protocol only up to the TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use domicile::api::rights_targets::{
    CollectionErasure, IndexErasure, TableErasure, Topic, TopicErasure, files,
};
use domicile::connectors::{TargetError, ConnectorLimits, FailureReason, build_connector};
use domicile::ledger::workflow_file::{KafkaCluster, ObjectStore, Service, System, Target};
use futures::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::servers::{Authority, folder};

const HOST: &str = "127.0.0.1";
const KINDS: [&str; 9] = [
    "PostgreSQL",
    "MySQL",
    "MongoDB",
    "OpenSearch",
    "Redis",
    "NATS",
    "Kafka",
    "S3",
    "Webhook",
];

/// Starts a fake server of the given kind and returns its port. Without `tls`, the server does not
/// support TLS.
async fn serve(kind: &'static str, tls: Option<TlsAcceptor>) -> u16 {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(talk(kind, stream, tls.clone()));
        }
    });
    port
}

async fn talk(kind: &str, mut stream: TcpStream, tls: Option<TlsAcceptor>) -> std::io::Result<()> {
    let secure = tls.is_some();
    match kind {
        "PostgreSQL" => {
            stream.read_exact(&mut [0; 8]).await?;
            stream.write_all(if secure { b"S" } else { b"N" }).await?;
        }
        "MySQL" => {
            stream.write_all(&greeting(secure)).await?;
            if secure {
                stream.read_exact(&mut [0; 36]).await?;
            }
        }
        "NATS" => {
            let info = format!(
                "INFO {{\"server_id\":\"a\",\"server_name\":\"a\",\"version\":\"2.9.0\",\"go\":\"go1\",\"host\":\"{HOST}\",\"port\":4222,\
                 \"headers\":true,\"max_payload\":1048576,\"proto\":1,\"client_id\":1,\"tls_required\":{secure}}}\r\n"
            );
            stream.write_all(info.as_bytes()).await?;
        }
        _ => {}
    }
    let Some(tls) = tls else {
        stream.read_exact(&mut [0; 5]).await?;
        stream.write_all(b"-ERR I don't understand\r\n").await?;
        // Wait for the client to disconnect, because closing first could discard the response.
        return stream.read_to_end(&mut Vec::new()).await.map(drop);
    };
    tls.accept(stream).await.map(drop)
}

/// Builds MySQL's initial handshake packet.
fn greeting(secure: bool) -> Vec<u8> {
    let capabilities: u32 = 0x0008_a209 | if secure { 0x800 } else { 0 };
    let [a, b, c, d] = capabilities.to_le_bytes();
    let mut said = b"\x0a8.0.0\0\x01\0\0\0saltsalt\0".to_vec();
    said.extend([a, b, 45, 2, 0, c, d, 21]);
    said.extend([0; 10]);
    said.extend(b"saltsaltsalt\0mysql_native_password\0");
    let length = u32::try_from(said.len()).unwrap().to_le_bytes();
    [&length[..3], &[0], &said].concat()
}

fn system(kind: &str, port: u16) -> System {
    let id = || [("id".to_owned(), "id".to_owned())].into();
    let table = || {
        vec![TableErasure {
            table: "a".into(),
            columns: id(),
            ..TableErasure::default()
        }]
    };
    let place = format!("https://{HOST}:{port}");
    match kind {
        "PostgreSQL" => System::PostgreSql {
            store: None,
            erase: table(),
        },
        "MySQL" => System::MySql { erase: table() },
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
            endpoint: Some(place),
            signing_region: "r".into(),
            prefixes: Vec::new(),
            objects: vec!["a/{id}".into()],
            listed: Vec::new(),
        }),
        _ => System::Webhook(Service {
            erase_url: place.clone(),
            probe_url: place,
            export_url: None,
            identifiers: vec!["id".into()],
            timeout_seconds: 5,
        }),
    }
}

fn url(kind: &str, port: u16) -> String {
    let (scheme, more) = match kind {
        "PostgreSQL" => ("postgresql://u:p@", "/d"),
        "MySQL" => ("mysql://u:p@", "/d"),
        "MongoDB" => ("mongodb://u:p@", "/d?tls=true"),
        "OpenSearch" => ("https://u:p@", ""),
        "Redis" => ("rediss://", ""),
        _ => ("tls://", ""),
    };
    format!("{scheme}{HOST}:{port}{more}")
}

/// Starts a fake server and returns the error of a connector that trusts only `trusted_ca`.
async fn said(kind: &'static str, known: &str, tls: Option<TlsAcceptor>) -> TargetError {
    let port = serve(kind, tls).await;
    ask(kind, known, system(kind, port), &url(kind, port)).await
}

async fn ask(kind: &str, known: &str, system: System, url: &str) -> TargetError {
    let credentials = folder();
    let key = "whsec_MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIz";
    std::fs::create_dir(credentials.path().join("a")).unwrap();
    for (file, content) in [
        (files::URL, url),
        (files::CA, known),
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
        system,
    };
    // Some clients report the cause only after the connect timeout, so the response timeout must be
    // longer.
    let limits = ConnectorLimits {
        connect: Duration::from_secs(3),
        response: Duration::from_secs(10),
        ..ConnectorLimits::default()
    };
    let none = std::path::Path::new("/nonexistent");
    let connector = build_connector(&target, none, credentials.path(), "x", limits).unwrap();
    connector.check().await.expect_err(kind)
}

fn acceptor(certificate: &str, key: &str) -> TlsAcceptor {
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
fn stranger() -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(vec![HOST.into()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let name = &mut params.distinguished_name;
    name.push(DnType::CommonName, "another authority");
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

/// Checks all kinds of targets concurrently, because some of them fail only after a timeout.
async fn all(known: &str, tls: Option<&TlsAcceptor>, expected: impl Fn(&str, &TargetError)) {
    let said = KINDS.map(|kind| said(kind, known, tls.cloned()));
    for (kind, failure) in KINDS.iter().zip(join_all(said).await) {
        expected(kind, &failure);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_of_ones_own_is_named_as_the_cause() {
    let authority = Authority::new();
    let (certificate, key) = authority.pair(&[HOST]);
    let tls = acceptor(&certificate, &key);
    all(&stranger().0, Some(&tls), |kind, failure| {
        assert_eq!(failure.reason, FailureReason::Credentials, "{kind}: {failure}");
        let place = match kind {
            "PostgreSQL" | "Redis" | "NATS" => "as ca.crt to the Secret that holds the URL",
            _ => "reference its key in caFrom",
        };
        let words = failure.detail.as_str();
        assert!(
            words.contains("signed by an unknown CA"),
            "{kind}: {failure}"
        );
        assert!(words.contains(place), "{kind}: {failure}");
    })
    .await;
    // With the right CA the error is a different one, because the server closes the connection
    // after the handshake.
    all(&authority.pem, Some(&tls), |kind, failure| {
        assert!(!failure.detail.contains("certificate"), "{kind}: {failure}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_for_somebody_else_is_told_from_one_of_an_authority() {
    let authority = Authority::new();
    let (certificate, key) = authority.pair(&["elsewhere.example"]);
    let tls = acceptor(&certificate, &key);
    all(&authority.pem, Some(&tls), |kind, failure| {
        assert!(
            failure.detail.contains("is not valid for its host name"),
            "{kind}: {failure}"
        );
    })
    .await;
    let (certificate, key) = stranger();
    let tls = acceptor(&certificate, &key);
    all(&certificate, Some(&tls), |kind, failure| {
        assert!(failure.detail.contains("CA:FALSE"), "{kind}: {failure}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_tls_is_told_as_such() {
    all(&Authority::new().pem, None, |kind, failure| {
        assert_eq!(failure.reason, FailureReason::Credentials, "{kind}: {failure}");
        let phrases: &[&str] = match kind {
            "PostgreSQL" | "MySQL" => &["does not support TLS"],
            "NATS" => &["offers no TLS", "does not use TLS on this port"],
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
async fn a_server_that_wants_tls_is_told_as_such() {
    let (certificate, key) = Authority::new().pair(&[HOST]);
    let tls = acceptor(&certificate, &key);
    let port = serve("Redis", Some(tls.clone())).await;
    let url = format!("redis://{HOST}:{port}");
    let failure = ask("Redis", "", system("Redis", port), &url).await;
    assert!(failure.detail.contains("rediss://"), "{failure}");
    let port = serve("Kafka", Some(tls)).await;
    let mut plain = system("Kafka", port);
    if let System::Kafka(cluster) = &mut plain {
        cluster.tls = false;
    }
    let failure = ask("Kafka", "", plain, "").await;
    assert!(failure.detail.contains("caFrom"), "{failure}");
}
