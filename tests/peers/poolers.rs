//! Tests how a connection pooler polls the peer port of an instance in another Kubernetes cluster.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use domicile::api::pooling::{ALPN_PROTOCOL, PoolerPoll, PrimaryStatus};
use domicile::instance::poolers::PollResponder;
use domicile::pooler::status_client::{InstanceDialer, StatusConnection, Transport};
use domicile::shared::tls::Certificate;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::fixture::{PORT, TestCa, TestNetwork, TestPeer, WAIT_TIMEOUT, without_timers};
use crate::remote_clusters::drop_packets;
use crate::{Proxy, connect_with_hello};

const POLL: PoolerPoll = PoolerPoll {
    version: None,
    pooler: 7,
    paused: true,
};

/// Starts an instance whose status echoes the poll.
fn start_instance(name: &str, address: SocketAddr, ca: &TestCa) -> TestPeer {
    let instance = TestPeer::start(name, address, Some(ca.issue(name)));
    instance
        .peers
        .serve_poolers(PollResponder::new(|poll| PrimaryStatus {
            serves: true,
            term: poll.pooler,
            leaves: poll.paused,
        }));
    instance
}

/// A pooler's client for the instance `s-101`.
struct TestPooler {
    dialer: InstanceDialer,
    _secret: TempDir,
}

impl TestPooler {
    fn new(certificate: &Certificate) -> Self {
        let secret = tempfile::tempdir().unwrap();
        certificate.install_server(secret.path()).unwrap();
        let dialer = InstanceDialer::new(Transport::MutualTls {
            port: PORT,
            server_name: "s-101".into(),
            tls_dir: secret.path().join("tls"),
        });
        Self {
            dialer,
            _secret: secret,
        }
    }

    /// Connects and polls once. The lookup fails if `dns` is `None`.
    async fn poll(&mut self, dns: Option<&[SocketAddr]>) -> anyhow::Result<StatusConnection> {
        let lookup = async { dns.map(<[_]>::to_vec).ok_or(io::Error::other("no DNS")) };
        let mut connection = self.dialer.connect(lookup).await?;
        let status = connection.fetch_status(POLL).await?;
        assert_eq!((status.term, status.leaves), (POLL.pooler, POLL.paused));
        Ok(connection)
    }

    /// Retries as a pooler does, because an attempt can time out on a busy machine.
    async fn wait_for_status(&mut self, dns: Option<&[SocketAddr]>) -> StatusConnection {
        let retries = Box::pin(async {
            let mut interval = tokio::time::interval(Duration::from_millis(100));
            loop {
                interval.tick().await;
                if let Ok(connection) = self.poll(dns).await {
                    return connection;
                }
            }
        });
        timeout(WAIT_TIMEOUT, retries).await.unwrap()
    }
}

#[tokio::test]
async fn pooler_certificate_cannot_vote() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let address = net.address(1);
    let mut instance = start_instance("s-101", address, &ca);
    let as_peer = ca.client_config("s-pooler");
    assert!(
        connect_with_hello(&as_peer, address, "s-101")
            .await
            .is_err()
    );

    // Under the pooler protocol, the hello counts as a poll, and a message closes the connection.
    let mut as_pooler = (*as_peer).clone();
    as_pooler.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
    let mut stream = connect_with_hello(&as_pooler.into(), address, "s-101")
        .await
        .unwrap();
    stream.write_all(b"\0\0\0\x04vote").await.unwrap();
    stream.flush().await.unwrap();
    assert!(
        timeout(WAIT_TIMEOUT, stream.read_u8())
            .await
            .unwrap()
            .is_err()
    );
    assert_eq!(instance.collect_events(Duration::ZERO).await, []);
}

#[tokio::test]
async fn answers_only_poolers_with_a_currently_trusted_certificate() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let dns = [net.address(1)];
    let instance = start_instance("s-101", dns[0], &ca);
    let mut pooler = TestPooler::new(&ca.issue("s-pooler"));
    let mut connection = pooler.wait_for_status(Some(&dns)).await;
    let expired = ca.issue_with_names("s-pooler", &["s-pooler"], true);
    for certificate in [ca.issue("other-pooler"), ca.issue("s-1"), expired] {
        assert!(
            TestPooler::new(&certificate)
                .poll(Some(&dns))
                .await
                .is_err()
        );
    }

    instance
        .certificate
        .send_replace(Some(TestCa::new().issue("s-101")));
    let closed = async { while connection.fetch_status(POLL).await.is_ok() {} };
    timeout(WAIT_TIMEOUT, closed).await.unwrap();
}

#[tokio::test]
async fn pooler_keeps_a_working_address_and_survives_a_dns_outage() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let dns = [1, 2, 3, 4].map(|host| net.address(host));
    let _empty_zone = drop_packets(dns[0]).await;
    let _reused_address = start_instance("s-102", dns[1], &ca);
    let instance = start_instance("s-101", dns[2], &ca);
    let mut pooler = TestPooler::new(&ca.issue("s-pooler"));
    assert_eq!(pooler.wait_for_status(Some(&dns)).await.address, dns[2]);
    assert_eq!(pooler.wait_for_status(None).await.address, dns[2]);

    // The pod moves to another zone while DNS is down.
    instance.peers.shutdown().await;
    let _instance = start_instance("s-101", dns[3], &ca);
    assert_eq!(pooler.wait_for_status(None).await.address, dns[3]);

    // A change of address would close the pooler's sessions.
    let _other_zone = Proxy::start(dns[2], dns[3]).await;
    let connection = without_timers(pooler.poll(Some(&dns[2..3]))).await;
    assert_eq!(connection.unwrap().address, dns[3]);
}
