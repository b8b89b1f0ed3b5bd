//! Tests messaging between instance managers over real TCP and TLS on loopback addresses.
//!
//! This is a separate test binary because the tests rebind ports and measure the process's memory.
//! Another test that spawns a process would briefly hold their sockets open and add to the memory
//! use.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "tests fail by panicking"
)]

mod fixture;
mod poolers;
mod remote_clusters;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use domicile::instance::peers::{MAX_MESSAGE_BYTES, PeerEvent, PeersConfig};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

use self::fixture::{
    DETECTION_TIMEOUT, PORT, SHORT_DETECTION_TIMEOUT, STABLE_CONNECTION_AGE, TestCa, TestNetwork,
    TestPeer, WAIT_TIMEOUT, peers_config, start_connected_pair, without_timers,
};

fn count_down_events(events: &[PeerEvent]) -> usize {
    let is_down = |e: &&PeerEvent| matches!(e, PeerEvent::Down { .. });
    events.iter().filter(is_down).count()
}

fn message_event(from: &str, body: &[u8]) -> PeerEvent {
    PeerEvent::Message {
        from: from.into(),
        body: body.into(),
    }
}

#[tokio::test]
async fn delivers_messages_under_name_in_sender_certificate() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut a, mut b) = start_connected_pair(&net, &ca).await;
    assert!(a.peers.send("s-2", b"one"));
    assert!(a.peers.send("s-2", b""));
    assert!(b.peers.send("s-1", &vec![7; MAX_MESSAGE_BYTES]));
    assert!(
        !a.peers.send("s-2", &vec![7; MAX_MESSAGE_BYTES + 1]),
        "too long"
    );
    assert!(!a.peers.send("s-3", b"unknown peer"));
    assert!(!a.peers.send("s-1", b"itself"));
    assert_eq!(b.next_message().await, ("s-1".into(), b"one".to_vec()));
    assert_eq!(b.next_message().await, ("s-1".into(), Vec::new()));
    assert_eq!(
        a.next_message().await,
        ("s-2".into(), vec![7; MAX_MESSAGE_BYTES])
    );
    // A shutdown releases the port immediately.
    a.peers.shutdown().await;
    TcpListener::bind(net.address(1)).await.unwrap();
}

#[tokio::test]
async fn connects_only_after_certificate_is_available() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), None);
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    b.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    a.set_peers(&[("s-2", net.address(2))]);
    b.set_peers(&[("s-1", net.address(1))]);
    assert_eq!(a.collect_events(Duration::from_millis(600)).await, []);
    assert_eq!(
        b.collect_events(Duration::from_millis(1)).await,
        [],
        "an unresponsive peer must not be reported down"
    );
    a.certificate.send_replace(Some(ca.issue("s-1")));
    a.wait_for_up("s-2").await;
    b.wait_for_up("s-1").await;
}

#[tokio::test]
async fn accepts_only_instances_of_same_store() {
    let (ca, other_ca) = (TestCa::new(), TestCa::new());
    let cases = [
        ("other CA", other_ca.issue("s-2")),
        ("expired", ca.issue_with_names("s-2", &["s-2"], true)),
        ("other instance name", ca.issue("s-3")),
        ("other store", ca.issue("other-2")),
        (
            "not an instance name",
            ca.issue_with_names("s-rw", &["s-rw"], false),
        ),
        (
            "two instance names",
            ca.issue_with_names("s-2", &["s-2", "s-3"], false),
        ),
        (
            "CN differs from SAN",
            ca.issue_with_names("s-3", &["s-2"], false),
        ),
        ("the acceptor's own name", ca.issue("s-1")),
    ];
    let runs = cases.map(async |(case, certificate)| {
        let net = TestNetwork::new();
        let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
        // `b` is configured as s-2 and listens where `a` expects s-2.
        let mut b = TestPeer::start("s-2", net.address(2), Some(certificate));
        a.set_peers(&[("s-2", net.address(2))]);
        b.set_peers(&[("s-1", net.address(1))]);
        // A queued message expires after a second, so send only after the expected connections
        // exist.
        let (ups_at_a, ups_at_b, messages_at_a, messages_at_b) = match case {
            "other instance name" => (1, 1, 1, 0),
            "two instance names" | "CN differs from SAN" => (1, 0, 0, 1),
            _ => (0, 0, 0, 0),
        };
        let mut events_at_a = a.collect_events_at_least(ups_at_a, Duration::ZERO).await;
        let mut events_at_b = b.collect_events_at_least(ups_at_b, Duration::ZERO).await;
        a.peers.send("s-2", b"secret");
        b.peers.send("s-1", b"forged");
        let (later_at_a, later_at_b) = tokio::join!(
            a.collect_events_at_least(messages_at_a, Duration::from_millis(1500)),
            b.collect_events_at_least(messages_at_b, Duration::from_millis(1500))
        );
        events_at_a.extend(later_at_a);
        events_at_b.extend(later_at_b);
        match case {
            // Both certificates are valid, but `b` is s-3 and not the peer that `a` dialed.
            "other instance name" => {
                // `a` learns of s-3 from the incoming connection and dials it under that name.
                let up = PeerEvent::Up { name: "s-3".into() };
                assert!(
                    events_at_a.len() == 2 && events_at_a.contains(&up),
                    "{case}: {events_at_a:?}"
                );
                assert!(
                    events_at_a.contains(&message_event("s-3", b"forged")),
                    "{case}"
                );
                assert_eq!(
                    events_at_b,
                    [PeerEvent::Up { name: "s-1".into() }],
                    "{case}"
                );
            }
            // The certificate is valid for s-2 when `b` is the server, but is rejected as a client
            // certificate.
            "two instance names" | "CN differs from SAN" => {
                assert_eq!(
                    events_at_a,
                    [PeerEvent::Up { name: "s-2".into() }],
                    "{case}"
                );
                assert_eq!(events_at_b, [message_event("s-1", b"secret")], "{case}");
            }
            _ => {
                assert_eq!(events_at_a, [], "{case}");
                assert_eq!(events_at_b, [], "{case}");
            }
        }
        a.peers.shutdown().await;
        b.peers.shutdown().await;
    });
    futures::future::join_all(runs).await;
}

#[tokio::test]
async fn reports_shutdown_immediately_and_then_once_per_second() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut a, b) = start_connected_pair(&net, &ca).await;
    assert_eq!(a.collect_events(STABLE_CONNECTION_AGE).await, []);
    let start = Instant::now();
    without_timers(async {
        b.peers.shutdown().await;
        a.wait_for_down("s-2").await;
    })
    .await;
    let later_events = [a.next_event().await, a.next_event().await];
    assert_eq!(count_down_events(&later_events), 2, "{later_events:?}");
    assert!(start.elapsed() >= Duration::from_secs(2));
    // The peer restarts at the same address.
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    b.set_peers(&[("s-1", net.address(1))]);
    a.wait_for_up("s-2").await;
    b.wait_for_up("s-1").await;
    a.peers.send("s-2", b"again");
    assert_eq!(b.next_message().await, ("s-1".into(), b"again".to_vec()));
}

/// Forwards TCP connections until the test ends.
struct Proxy {
    accepted: watch::Receiver<u32>,
    close: Arc<Notify>,
}

impl Proxy {
    async fn start(from: SocketAddr, to: SocketAddr) -> Self {
        let listener = TcpListener::bind(from).await.unwrap();
        let (count, accepted) = watch::channel(0);
        let close = Arc::new(Notify::new());
        let close_requested = close.clone();
        tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            loop {
                tokio::select! {
                    connection = listener.accept() => {
                        let (mut inbound, _) = connection.unwrap();
                        connections.spawn(async move {
                            let mut outbound = TcpStream::connect(to).await.unwrap();
                            let _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound).await;
                        });
                        count.send_modify(|count| *count += 1);
                    }
                    () = close_requested.notified() => connections.abort_all(),
                }
            }
        });
        Self { accepted, close }
    }

    /// Closes all connections and waits for a new one.
    async fn force_reconnect(&mut self) {
        self.accepted.mark_unchanged();
        self.close.notify_one();
        let reconnected = tokio::time::timeout(WAIT_TIMEOUT, self.accepted.changed()).await;
        reconnected.expect("a redial before the timeout").unwrap();
    }
}

#[tokio::test]
async fn does_not_report_down_if_redial_succeeds() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    // `b` advertises the proxy, so that `a` does not learn an address that bypasses it.
    let config = PeersConfig {
        advertise: net.address(9),
        ..peers_config("s-2", net.address(2))
    };
    let mut b = TestPeer::start_with_config(config, Some(ca.issue("s-2")), 256);
    let mut proxy = Proxy::start(net.address(9), net.address(2)).await;
    a.set_peers(&[("s-2", net.address(9))]);
    a.wait_for_up("s-2").await;
    b.wait_for_up("s-1").await;
    assert_eq!(a.collect_events(STABLE_CONNECTION_AGE).await, []);
    without_timers(async {
        proxy.force_reconnect().await;
        a.peers.send("s-2", b"still");
        assert_eq!(b.next_message().await, ("s-1".into(), b"still".to_vec()));
    })
    .await;
    assert_eq!(a.collect_events(Duration::ZERO).await, []);
}

#[tokio::test]
async fn reports_down_on_refused_connection_but_not_on_timeout() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    a.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    // Only the kernel accepts connections on this listener, as for a frozen process.
    let frozen = TcpListener::bind(net.address(2)).await.unwrap();
    a.set_peers(&[("s-2", net.address(2)), ("s-3", net.address(3))]);
    let events = a
        .collect_events_at_least(2, Duration::from_millis(1500))
        .await;
    println!("{events:?}");
    assert!(
        events
            .iter()
            .all(|e| matches!(e, PeerEvent::Down { name, .. } if name == "s-3"))
    );
    // Finally, s-2 is also reported down if an established connection closes and the next handshake
    // hangs.
    drop(frozen);
    a.wait_for_down("s-2").await;
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    a.wait_for_up("s-2").await;
    drop(b.collect_events(Duration::from_millis(1)).await);
    b.peers.shutdown().await;
    let frozen = TcpListener::bind(net.address(2)).await.unwrap();
    println!("{}", a.wait_for_down("s-2").await);
    drop(frozen);
}

#[tokio::test]
async fn rotates_certificates_without_losing_messages() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut a, mut b) = start_connected_pair(&net, &ca).await;
    // Move both peers to a new CA at different times, as Secret updates reach the pods.
    let new_ca = TestCa::new();
    let (mut events_at_a, mut events_at_b) = (Vec::new(), Vec::new());
    for round in 0..20u8 {
        if round == 4 {
            a.certificate.send_replace(Some(new_ca.issue("s-1")));
        }
        if round == 10 {
            b.certificate.send_replace(Some(new_ca.issue("s-2")));
        }
        a.peers.send("s-2", &[round]);
        b.peers.send("s-1", &[round]);
        events_at_a.extend(
            a.collect_events_at_least(1, Duration::from_millis(50))
                .await,
        );
        events_at_b.extend(
            b.collect_events_at_least(1, Duration::from_millis(50))
                .await,
        );
    }
    events_at_a.extend(a.collect_events(Duration::from_millis(3000)).await);
    events_at_b.extend(b.collect_events(Duration::from_millis(10)).await);
    let events = [events_at_a, events_at_b].concat();
    for round in 0..20u8 {
        for from in ["s-1", "s-2"] {
            let expected = message_event(from, &[round]);
            assert_eq!(
                events.iter().filter(|e| **e == expected).count(),
                1,
                "message {round} from {from}"
            );
        }
    }
    assert_eq!(
        events.len(),
        40,
        "expected no up or down events: {events:?}"
    );
    // Only the new CA is accepted for new connections, and the old connections have been replaced.
    assert!(
        connect_with_hello(&ca.client_config("s-3"), net.address(1), "s-1")
            .await
            .is_err()
    );
    assert!(
        connect_with_hello(&new_ca.client_config("s-3"), net.address(1), "s-1")
            .await
            .is_ok()
    );
    let port = format!("{PORT:04X}");
    let count_sockets = |host: u8| {
        let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
        let SocketAddr::V4(address) = net.address(host) else {
            panic!("IPv4")
        };
        let ip = u32::from_ne_bytes(address.ip().octets());
        let local = format!(" {ip:08X}:{port} ");
        sockets
            .lines()
            .filter(|l| l.contains(&local) && l.contains(" 01 "))
            .count()
    };
    // Expect one connection in each direction. Both of its ends are listed in `/proc/net/tcp`.
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while (count_sockets(1), count_sockets(2)) != (2, 2) {
        assert!(
            Instant::now() < deadline,
            "{} and {} established sockets",
            count_sockets(1),
            count_sockets(2)
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Opens a raw TLS connection to the peer `name` and exchanges hello frames.
async fn connect_with_hello(
    client: &Arc<rustls::ClientConfig>,
    address: SocketAddr,
    name: &str,
) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let stream = TcpStream::connect(address).await?;
    let server = ServerName::try_from(name.to_owned()).unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(client.clone())
        .connect(server, stream)
        .await?;
    let body = br#"{"address":"127.0.0.1:9"}"#;
    stream.write_u32(u32::try_from(body.len()).unwrap()).await?;
    stream.write_all(body).await?;
    stream.flush().await?;
    let length = tokio::time::timeout(WAIT_TIMEOUT, stream.read_u32()).await??;
    let mut response = vec![0; usize::try_from(length).unwrap()];
    stream.read_exact(&mut response).await?;
    Ok(stream)
}

#[tokio::test]
async fn learns_new_address_from_incoming_connection() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    a.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    // `a` is never configured with an address for s-2.
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    b.set_peers(&[("s-1", net.address(1))]);
    b.wait_for_up("s-1").await;
    a.wait_for_up("s-2").await;
    // The pod restarts at a new address, and the old address goes to a listener that never
    // responds.
    b.peers.shutdown().await;
    let unresponsive = TcpListener::bind(net.address(2)).await.unwrap();
    a.wait_for_down("s-2").await;
    let mut b = TestPeer::start("s-2", net.address(3), Some(ca.issue("s-2")));
    b.set_peers(&[("s-1", net.address(1))]);
    let start = Instant::now();
    a.wait_for_up("s-2").await;
    println!("reconnected after {:?}", start.elapsed());
    a.peers.set_detection_timeout(DETECTION_TIMEOUT);
    a.peers.send("s-2", b"found");
    assert_eq!(b.next_message().await, ("s-1".into(), b"found".to_vec()));
    drop(unresponsive);

    // Another process also connects as s-2. Messages go to the one that connected last, and no up
    // or down event occurs.
    let mut c = TestPeer::start("s-2", net.address(4), Some(ca.issue("s-2")));
    c.set_peers(&[("s-1", net.address(1))]);
    c.wait_for_up("s-1").await;
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        assert!(Instant::now() < deadline);
        a.peers.send("s-2", b"to the latest");
        let events = c.collect_events(Duration::from_millis(50)).await;
        if events.contains(&message_event("s-1", b"to the latest")) {
            break;
        }
    }
    assert_eq!(a.collect_events(Duration::from_millis(300)).await, []);
}

/// Each killed pod leaves an address that does not respond. Detecting the next failure must not
/// wait for those addresses.
#[tokio::test]
async fn stale_addresses_do_not_delay_failure_detection() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    a.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    let mut unresponsive = Vec::new();
    for host in 2..6 {
        let b = TestPeer::start("s-2", net.address(host), Some(ca.issue("s-2")));
        b.set_peers(&[("s-1", net.address(1))]);
        a.wait_for_up("s-2").await;
        assert_eq!(a.collect_events(STABLE_CONNECTION_AGE).await, []);
        // A dial to a stale address would end only with its timeout.
        without_timers(async {
            b.peers.shutdown().await;
            a.wait_for_down("s-2").await;
        })
        .await;
        unresponsive.push(TcpListener::bind(net.address(host)).await.unwrap());
    }
}

#[tokio::test]
async fn oversized_frame_closes_only_its_connection() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut a, b) = start_connected_pair(&net, &ca).await;
    let client = ca.client_config("s-3");
    let mut stream = connect_with_hello(&client, net.address(1), "s-1")
        .await
        .unwrap();
    stream
        .write_u32(u32::try_from(MAX_MESSAGE_BYTES + 1).unwrap())
        .await
        .unwrap();
    stream.flush().await.unwrap();
    let read_result = tokio::time::timeout(WAIT_TIMEOUT, stream.read_u8())
        .await
        .unwrap();
    assert!(read_result.is_err(), "the connection must be closed");
    b.peers.send("s-1", b"unharmed");
    assert_eq!(a.next_message().await, ("s-2".into(), b"unharmed".to_vec()));
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_peers() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    let mut stalled_connections = Vec::new();
    for _ in 0..100 {
        stalled_connections.push(TcpStream::connect(net.address(1)).await.unwrap());
    }
    let start = Instant::now();
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    b.set_peers(&[("s-1", net.address(1))]);
    b.wait_for_up("s-1").await;
    println!("connected after {:?}", start.elapsed());
    a.wait_for_up("s-2").await;
    // The handshake timeout closes all stalled connections.
    for mut connection in stalled_connections {
        let read_result = tokio::time::timeout(WAIT_TIMEOUT, connection.read_u8()).await;
        assert!(read_result.unwrap().is_err());
    }
}

fn rss_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|l| l.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn stalled_peer_does_not_block_sends_or_exhaust_memory() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    // The test never receives `b`'s events, so the connections to `b` fill up.
    let b = TestPeer::start_with_capacity("s-2", net.address(2), Some(ca.issue("s-2")), 1);
    let mut c = TestPeer::start("s-3", net.address(3), Some(ca.issue("s-3")));
    let mut a = TestPeer::start("s-1", net.address(1), Some(ca.issue("s-1")));
    a.set_peers(&[("s-2", net.address(2)), ("s-3", net.address(3))]);
    a.wait_for_up("s-3").await;
    c.wait_for_up("s-1").await;
    let rss_before = rss_kib();
    let body = vec![1; MAX_MESSAGE_BYTES];
    let mut slowest_burst = Duration::ZERO;
    for round in 0..300u32 {
        let start = Instant::now();
        for _ in 0..10 {
            a.peers.send("s-2", &body);
        }
        slowest_burst = slowest_burst.max(start.elapsed());
        a.peers.send("s-3", &round.to_be_bytes());
        assert_eq!(c.next_message().await.1, round.to_be_bytes());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let rss_growth = rss_kib().saturating_sub(rss_before);
    println!(
        "190 MiB sent to the stalled peer: RSS grew by {rss_growth} KiB, ten sends took at most {slowest_burst:?}"
    );
    assert!(rss_growth < 64 << 10);
    assert_eq!(
        count_down_events(&a.collect_events(Duration::from_millis(50)).await),
        0
    );
    drop(b);
}

#[tokio::test]
async fn flood_uses_bounded_memory_and_does_not_starve_other_peers() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut a = TestPeer::start_with_capacity("s-1", net.address(1), Some(ca.issue("s-1")), 16);
    let mut b = TestPeer::start("s-2", net.address(2), Some(ca.issue("s-2")));
    b.set_peers(&[("s-1", net.address(1))]);
    b.wait_for_up("s-1").await;
    let client = ca.client_config("s-3");
    let mut flood_stream = connect_with_hello(&client, net.address(1), "s-1")
        .await
        .unwrap();
    let flood_task = tokio::spawn(async move {
        let mut frame = 60_000u32.to_be_bytes().to_vec();
        frame.extend(vec![0; 60_000]);
        let mut sent = 0u64;
        while flood_stream.write_all(&frame).await.is_ok() {
            sent += 1;
            if sent.is_multiple_of(64) {
                tokio::task::yield_now().await;
            }
        }
    });
    // Leave the events unconsumed for a while.
    let rss_before = rss_kib();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let rss_growth = rss_kib().saturating_sub(rss_before);
    println!("RSS grew by {rss_growth} KiB while the flood was not consumed");
    assert!(rss_growth < 32 << 10);
    // Even a slow consumer receives s-2's message within a bounded number of events.
    b.peers.send("s-1", b"not starved");
    let expected = message_event("s-2", b"not starved");
    let mut received = 0;
    loop {
        let event = a.next_event().await;
        received += 1;
        if event == expected {
            break;
        }
        assert!(received < 1000, "the flood starves s-2");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    println!("received s-2's message after {received} events");
    flood_task.abort();
}
