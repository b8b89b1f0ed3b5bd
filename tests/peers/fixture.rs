//! A test CA, loopback addresses, and peers whose events a test can await.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use domicile::instance::peers::{PeerEvent, Peers, PeersConfig};
use domicile::shared::tls::Certificate;
use domicile_test_support::subnet::Subnet;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::sync::{mpsc, watch};

pub const PORT: u16 = 18109;
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Long enough that a stalled machine causes no dial or write to time out.
pub const DETECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// For tests in which a dial must time out.
pub const SHORT_DETECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that has lasted this long is redialed without a backoff.
pub const STABLE_CONNECTION_AGE: Duration = Duration::from_millis(1100);

pub struct TestCa {
    cert: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params
            .distinguished_name
            .push(DnType::CommonName, "test CA");
        let cert = params.self_signed(&key).unwrap().pem();
        Self {
            cert,
            issuer: Issuer::new(params, key),
        }
    }

    pub fn issue(&self, name: &str) -> Certificate {
        self.issue_with_names(name, &[name, "s-rw", "s-ro"], false)
    }

    pub fn issue_with_names(
        &self,
        common_name: &str,
        names: &[&str],
        expired: bool,
    ) -> Certificate {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        if expired {
            params.not_before = rcgen::date_time_ymd(2020, 1, 1);
            params.not_after = rcgen::date_time_ymd(2020, 2, 1);
        }
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.crt"), &self.cert).unwrap();
        std::fs::write(dir.path().join("tls.crt"), cert.pem()).unwrap();
        std::fs::write(dir.path().join("tls.key"), key.serialize_pem()).unwrap();
        Certificate::read(dir.path()).unwrap().unwrap()
    }

    /// Issues a certificate for `name` and returns a TLS client configuration that presents it, for
    /// raw test connections.
    pub fn client_config(&self, name: &str) -> Arc<rustls::ClientConfig> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(self.cert.as_bytes()).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![cert.der().clone()],
                PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            )
            .unwrap();
        config.alpn_protocols = vec![b"domicile-peers/1".to_vec()];
        Arc::new(config)
    }
}

/// The loopback addresses of one test.
pub struct TestNetwork(Subnet);

impl TestNetwork {
    pub fn new() -> Self {
        Self(Subnet::new())
    }

    pub fn address(&self, host: u8) -> SocketAddr {
        (self.0.address(host), PORT).into()
    }
}

pub fn peers_config(name: &str, address: SocketAddr) -> PeersConfig {
    PeersConfig {
        store: "s".into(),
        instance: name.into(),
        listen: address,
        advertise: address,
        detection_timeout: DETECTION_TIMEOUT,
    }
}

/// The peer transport of one instance manager, with its event stream and its replaceable
/// certificate.
pub struct TestPeer {
    pub peers: Peers,
    events: mpsc::Receiver<PeerEvent>,
    pub certificate: watch::Sender<Option<Certificate>>,
}

impl TestPeer {
    pub fn start(name: &str, address: SocketAddr, certificate: Option<Certificate>) -> Self {
        Self::start_with_capacity(name, address, certificate, 256)
    }

    pub fn start_with_capacity(
        name: &str,
        address: SocketAddr,
        certificate: Option<Certificate>,
        event_capacity: usize,
    ) -> Self {
        Self::start_with_config(peers_config(name, address), certificate, event_capacity)
    }

    pub fn start_with_config(
        config: PeersConfig,
        certificate: Option<Certificate>,
        event_capacity: usize,
    ) -> Self {
        let (certificate, receiver) = watch::channel(certificate);
        let (sender, events) = mpsc::channel(event_capacity);
        Self {
            peers: Peers::start(config, receiver, sender).unwrap(),
            events,
            certificate,
        }
    }

    pub fn set_peers(&self, peers: &[(&str, SocketAddr)]) {
        let mut addresses = BTreeMap::<String, BTreeSet<SocketAddr>>::new();
        for (name, address) in peers {
            addresses
                .entry((*name).to_owned())
                .or_default()
                .insert(*address);
        }
        self.peers.set_peers(addresses);
    }

    pub async fn next_event(&mut self) -> PeerEvent {
        tokio::time::timeout(WAIT_TIMEOUT, self.events.recv())
            .await
            .expect("an event before the timeout")
            .unwrap()
    }

    pub async fn wait_for_up(&mut self, peer: &str) {
        let up = PeerEvent::Up { name: peer.into() };
        while self.next_event().await != up {}
    }

    /// Returns the sender and body of the next message, skipping other events.
    pub async fn next_message(&mut self) -> (String, Vec<u8>) {
        loop {
            if let PeerEvent::Message { from, body } = self.next_event().await {
                return (from, body);
            }
        }
    }

    /// Waits until `peer` is reported down and returns the reason.
    pub async fn wait_for_down(&mut self, peer: &str) -> String {
        loop {
            if let PeerEvent::Down { name, reason } = self.next_event().await
                && name == peer
            {
                return reason;
            }
        }
    }

    /// Waits for `count` events, which may be late on a busy machine, then also collects the events
    /// of the following `window`.
    pub async fn collect_events_at_least(
        &mut self,
        count: usize,
        window: Duration,
    ) -> Vec<PeerEvent> {
        let mut events = Vec::new();
        while events.len() < count {
            events.push(self.next_event().await);
        }
        events.extend(self.collect_events(window).await);
        events
    }

    /// Returns all events that arrive within `window`.
    pub async fn collect_events(&mut self, window: Duration) -> Vec<PeerEvent> {
        let deadline = tokio::time::Instant::now() + window;
        let mut events = Vec::new();
        while let Ok(Some(event)) = tokio::time::timeout_at(deadline, self.events.recv()).await {
            events.push(event);
        }
        events
    }
}

/// Starts `s-1` and `s-2` and waits until they are connected in both directions.
pub async fn start_connected_pair(net: &TestNetwork, ca: &TestCa) -> (TestPeer, TestPeer) {
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    a.set_peers(&[("s-2", net.address(2))]);
    b.set_peers(&[("s-1", net.address(1))]);
    a.wait_for_up("s-2").await;
    b.wait_for_up("s-1").await;
    (a, b)
}

/// Runs `future` with Tokio's clock stopped, and asserts that it completes without waiting for any
/// timer. No timeout can expire meanwhile, however slow the machine is.
pub async fn without_timers<T>(future: impl Future<Output = T>) -> T {
    tokio::time::pause();
    // A paused clock does not advance while a blocking task runs.
    let (done, wait_for_done) = std::sync::mpsc::channel::<()>();
    let blocker = tokio::task::spawn_blocking(move || wait_for_done.recv_timeout(WAIT_TIMEOUT));
    let start = tokio::time::Instant::now();
    let output = future.await;
    assert_eq!(start.elapsed(), Duration::ZERO, "a timer was awaited");
    tokio::time::resume();
    drop(done);
    let _ = blocker.await;
    output
}
