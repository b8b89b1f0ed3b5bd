//! A client that writes to whichever instance is primary and records which rows were acknowledged.
//!
//! It inserts keys from 1 upward into the table `t` and tries each key once, so a duplicate row can
//! only come from the store.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{Fixture, Node, PASSWORD, PORT};

/// A background client that inserts a row every few milliseconds.
pub struct Writer {
    stop: watch::Sender<bool>,
    task: JoinHandle<(Vec<i64>, Duration)>,
}

impl Writer {
    /// Starts writing to the primary among instances 1 to `instances`.
    pub fn start(fixture: &Fixture, instances: u8) -> Self {
        Self::start_on(fixture, 1..=instances)
    }

    /// Starts writing to the primary among the instances with these numbers.
    pub fn start_on(fixture: &Fixture, instances: impl IntoIterator<Item = u8>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let instances = instances.into_iter();
        let hosts = instances.map(|n| (format!("s-{n}"), fixture.address(n)));
        let hosts = hosts.collect();
        let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
        let task = tokio::spawn(write_loop(hosts, ca, stopped));
        Self { stop, task }
    }

    /// Stops the writer and asserts that every acknowledged row exists exactly once. Returns the
    /// longest gap between acknowledgments.
    pub async fn finish(self, label: &str, node: &Node) -> Duration {
        self.stop.send_replace(true);
        let (acknowledged, gap) = self.task.await.unwrap();
        println!("{label}: {} rows, longest gap {gap:?}", acknowledged.len());
        assert!(!acknowledged.is_empty());
        let sql = "SELECT string_agg(v::text, ',' ORDER BY v) FROM t WHERE v > 0";
        let output = node.sql_in("app", sql).await.unwrap();
        let stored: Vec<i64> = output.split(',').map(|v| v.parse().unwrap()).collect();
        let lost: Vec<&i64> = acknowledged
            .iter()
            .filter(|k| stored.binary_search(k).is_err())
            .collect();
        assert!(lost.is_empty(), "acknowledged rows were lost: {lost:?}");
        assert!(stored.windows(2).all(|w| w[0] < w[1]), "a row was written twice");
        gap
    }
}

async fn write_loop(
    hosts: Vec<(String, IpAddr)>,
    ca: Vec<u8>,
    stopped: watch::Receiver<bool>,
) -> (Vec<i64>, Duration) {
    let mut acknowledged = Vec::new();
    let (mut gap, mut last_ack) = (Duration::ZERO, Instant::now());
    let mut key = 0_i64;
    let mut client: Option<tokio_postgres::Client> = None;
    while !*stopped.borrow() {
        if client.is_none() {
            for (name, address) in &hosts {
                client = connect(name, *address, &ca).await;
                if client.is_some() {
                    break;
                }
            }
        }
        let Some(session) = &client else {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        key += 1;
        let parameters: [&(dyn tokio_postgres::types::ToSql + Sync); 1] = [&key];
        let insert = session.execute("INSERT INTO t VALUES ($1)", &parameters);
        match tokio::time::timeout(Duration::from_secs(1), insert).await {
            Ok(Ok(1)) => {
                acknowledged.push(key);
                gap = gap.max(last_ack.elapsed());
                last_ack = Instant::now();
            }
            _ => client = None,
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    (acknowledged, gap)
}

/// Returns a TLS connector that trusts `ca`.
pub fn tls_connector(ca: &[u8]) -> tokio_postgres_rustls::MakeRustlsConnect {
    use rustls::pki_types::pem::PemObject as _;
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(rustls::pki_types::CertificateDer::from_pem_slice(ca).unwrap())
        .unwrap();
    let tls = rustls::ClientConfig::builder()
        .with_root_certificates(roots)
        .with_no_client_auth();
    tokio_postgres_rustls::MakeRustlsConnect::new(tls)
}

/// Opens a TLS session as the application. Returns `None` unless the server accepts writes and
/// responds in time.
pub async fn connect(name: &str, address: IpAddr, ca: &[u8]) -> Option<tokio_postgres::Client> {
    let mut config = tokio_postgres::Config::new();
    config
        .host(name)
        .hostaddr(address)
        .port(PORT)
        .user("app")
        .dbname("app")
        .password(PASSWORD)
        .ssl_mode(tokio_postgres::config::SslMode::Require)
        .target_session_attrs(tokio_postgres::config::TargetSessionAttrs::ReadWrite)
        .connect_timeout(Duration::from_millis(500));
    let connecting = config.connect(tls_connector(ca));
    let (client, connection) = tokio::time::timeout(Duration::from_secs(1), connecting)
        .await
        .ok()?
        .ok()?;
    tokio::spawn(async move {
        let _ = connection.await;
    });
    Some(client)
}
