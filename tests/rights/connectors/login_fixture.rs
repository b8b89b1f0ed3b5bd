//! Helpers for the tests of login methods.

use std::path::{Path, PathBuf};
use std::time::Duration;

use domicile::api::rights_targets::files;
use domicile::connectors::{Connector, ConnectorLimits, FailureReason, build_connector};
use domicile::requests::workflow_file::{System, Target};
use domicile::shared::root_cas::EXTRA_CA_VARIABLE;
use domicile_test_support::environment::rerun_with_env;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Url;
use ring::{digest, hmac};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::server::TlsStream;

use super::suite::{TEST_LIMITS, assert_absent, erase, erase_ok, test_subject};
use super::tls::acceptor;
use crate::servers::{TestCa, temp_dir};

/// The secret that the servers accept. Every wrong secret contains it, so that one search finds any
/// leak.
pub const SECRET: &str = "hunter2";
pub const WRONG_SECRET: &str = "not-hunter2";
pub const SESSION_TOKEN: &str = "hunter2/session+token=";
const TARGET_VARIABLE: &str = "DOMICILE_TEST_TARGET";

/// A connector whose credential files a test changes while the connector is in use.
pub struct LoginFixture {
    target: Target,
    credentials: TempDir,
    pub connector: Box<dyn Connector>,
}

fn new_connector(target: &Target, credentials: &Path) -> Box<dyn Connector> {
    let mut limits: ConnectorLimits = TEST_LIMITS;
    if matches!(target.system, System::MongoDb { .. }) {
        // The driver reports a failed TLS handshake only after this timeout.
        limits.connect = Duration::from_secs(10);
    }
    build_connector(target, Path::new("/nonexistent"), credentials, "x", limits).unwrap()
}

impl LoginFixture {
    /// `login` is a serialized `TargetLogin`.
    pub fn new(system: System, login: Value, ca: &TestCa) -> Self {
        let target = Target {
            name: "hosted".into(),
            regions: vec!["here".into()],
            settle_seconds: 0,
            residue_days: None,
            withhold: Vec::new(),
            disclose: Vec::new(),
            login: serde_json::from_value(login).unwrap(),
            system,
        };
        let credentials = temp_dir();
        let connector = new_connector(&target, credentials.path());
        let fixture = Self {
            target,
            credentials,
            connector,
        };
        std::fs::create_dir(fixture.dir()).unwrap();
        fixture.write(files::CA, &ca.pem);
        fixture
    }

    /// Uses a temporary AWS access key whose signatures [`compute_signature`] reproduces.
    pub fn with_access_key(system: System, ca: &TestCa) -> Self {
        let iam = json!({"region": "eu-west-1", "sessionTokenFrom": secret_source()});
        let fixture = Self::new(system, json!({"awsIam": iam}), ca);
        fixture.write(files::ACCESS_KEY_ID, "ASIATEST1234");
        fixture.write(files::SECRET_ACCESS_KEY, SECRET);
        fixture.write(files::SESSION_TOKEN, SESSION_TOKEN);
        fixture
    }

    fn dir(&self) -> PathBuf {
        self.credentials.path().join(&self.target.name)
    }

    pub fn write(&self, file: &str, content: &str) {
        std::fs::write(self.dir().join(file), content).unwrap();
    }

    pub fn issue_certificate(&self, ca: &TestCa, name: &str) {
        let (certificate, key) = ca.issue_pem(&[name]);
        self.write(files::CLIENT_CERTIFICATE, certificate.trim());
        self.write(files::CLIENT_KEY, &key);
    }

    /// Asserts that test subject `n` has data, and that the connector erases it.
    pub async fn assert_erases(&self, n: u32) {
        let subjects = [test_subject(n)];
        let evidence = erase_ok(&*self.connector, &subjects).await;
        assert_eq!(evidence[0].found(), Some(true));
        assert_absent(&*self.connector, &subjects, &evidence).await;
    }

    /// Asserts that erasing test subject 1 fails with these phrases, and returns the reason.
    pub async fn expect_failure(&self, phrases: &[&str]) -> FailureReason {
        let results = erase(&*self.connector, &[test_subject(1)]).await;
        let failure = results.and_then(|mut each| each.remove(0)).unwrap_err();
        for phrase in phrases {
            assert!(failure.detail.contains(phrase), "no {phrase} in: {failure}");
        }
        assert!(!failure.detail.contains(SECRET), "{failure}");
        failure.reason
    }

    pub async fn assert_login_fails(&self, phrases: &[&str]) {
        assert_eq!(
            self.expect_failure(phrases).await,
            FailureReason::Credentials,
            "{phrases:?}"
        );
    }

    pub async fn assert_refused(&self, phrases: &[&str]) {
        assert_eq!(
            self.expect_failure(phrases).await,
            FailureReason::Refused,
            "{phrases:?}"
        );
    }

    /// Asserts that the default root CAs apply without `caFrom`. The test runs again in a process
    /// in which they include `ca`, and must call [`check_target_of_parent`] there.
    pub async fn assert_uses_default_roots(&self, ca: &TestCa) {
        std::fs::remove_file(self.dir().join(files::CA)).unwrap();
        self.assert_login_fails(&["unknown CA", "caFrom"]).await;
        // A missing Secret in `caFrom` must not have the same effect.
        let mut pinned = self.target.clone();
        pinned.login.ca = true;
        let connector = new_connector(&pinned, self.credentials.path());
        let failure = connector.check().await.unwrap_err();
        assert!(failure.detail.contains(files::CA), "{failure}");
        let target = json!([self.target, self.credentials.path()]).to_string();
        let variables = [(EXTRA_CA_VARIABLE, &ca.pem), (TARGET_VARIABLE, &target)];
        rerun_with_env(variables).await.unwrap();
        self.write(files::CA, &ca.pem);
    }
}

pub async fn check_target_of_parent() {
    let target = std::env::var(TARGET_VARIABLE).unwrap();
    let (target, credentials): (Target, PathBuf) = serde_json::from_str(&target).unwrap();
    new_connector(&target, &credentials).check().await.unwrap();
}

pub fn secret_source() -> Value {
    json!({"secretKeyRef": {"name": "secret", "key": "key"}})
}

/// Accepts TLS connections on loopback, and returns the address.
pub async fn serve_tls<F: Future<Output: Send> + Send + 'static>(
    ca: &TestCa,
    handler: impl Fn(TlsStream<TcpStream>) -> F + Send + 'static,
) -> String {
    let (certificate, key) = ca.issue_pem(&["127.0.0.1"]);
    let tls = acceptor(&certificate, &key);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            if let Ok(stream) = tls.accept(stream).await {
                tokio::spawn(handler(stream));
            }
        }
    });
    address
}

/// Serves `router` over HTTPS on loopback, and returns the URL.
pub async fn serve_https(ca: &TestCa, router: axum::Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plaintext = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    let forward = move |mut client: TlsStream<TcpStream>| async move {
        copy_bidirectional(&mut client, &mut TcpStream::connect(plaintext).await?).await
    };
    format!("https://{}", serve_tls(ca, forward).await)
}

/// A request as an AWS service receives it.
pub struct SignedRequest<'a> {
    pub service: &'a str,
    pub time: &'a str,
    pub method: &'a str,
    pub url: &'a Url,
    /// The signed headers, sorted by name.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
}

/// Returns the credential scope and the signature that Signature Version 4 specifies for a request.
/// Shares no code with the signers under test.
pub fn compute_signature(request: &SignedRequest<'_>) -> (String, String) {
    let escape = |text: &str| -> String {
        let pieces = text.chars().map(|c| match c {
            '-' | '.' | '_' | '~' => c.to_string(),
            _ => utf8_percent_encode(&c.to_string(), NON_ALPHANUMERIC).to_string(),
        });
        pieces.collect()
    };
    let hash = |bytes: &[u8]| hex::encode(digest::digest(&digest::SHA256, bytes));
    let mut query: Vec<_> = request.url.query_pairs().collect();
    query.retain(|(name, _)| name != "X-Amz-Signature" && name != "User-Agent");
    query.sort();
    let query = query
        .iter()
        .map(|(name, value)| format!("{name}={}", escape(value)));
    let headers = request.headers.iter();
    let canonical = [
        request.method.to_owned(),
        escape(request.url.path()).replace("%2F", "/"),
        query.collect::<Vec<_>>().join("&"),
        headers
            .clone()
            .flat_map(|&(name, value)| [name, ":", value, "\n"])
            .collect(),
        headers.map(|(name, _)| *name).collect::<Vec<_>>().join(";"),
        hash(request.body),
    ];
    let scope = [
        &request.time[..8],
        "eu-west-1",
        request.service,
        "aws4_request",
    ];
    let digest = hash(canonical.join("\n").as_bytes());
    let text = ["AWS4-HMAC-SHA256", request.time, &scope.join("/"), &digest].join("\n");
    let mut key = hmac::Key::new(hmac::HMAC_SHA256, format!("AWS4{SECRET}").as_bytes());
    for part in scope {
        key = hmac::Key::new(
            hmac::HMAC_SHA256,
            hmac::sign(&key, part.as_bytes()).as_ref(),
        );
    }
    (
        format!("ASIATEST1234/{}", scope.join("/")),
        hex::encode(hmac::sign(&key, text.as_bytes())),
    )
}
