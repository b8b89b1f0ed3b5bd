//! Tests how an instance finds a working address for a peer in another Kubernetes cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::Proxy;
use crate::fixture::{SHORT_DETECTION_TIMEOUT, TestCa, TestNetwork, TestPeer, WAIT_TIMEOUT};

const REMOTE: &str = "s-101";

/// Listens with a full accept queue, so that the kernel drops further SYNs without a response.
pub async fn drop_packets(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    (listener, TcpStream::connect(address).await.unwrap())
}

fn start_local(net: &TestNetwork, ca: &TestCa) -> TestPeer {
    TestPeer::start("s-1", net.address(100), Some(ca.issue("s-1")))
}

fn start_remote(address: SocketAddr, ca: &TestCa) -> TestPeer {
    TestPeer::start(REMOTE, address, Some(ca.issue(REMOTE)))
}

async fn wait_for_connection_at(local: &TestPeer, address: SocketAddr) {
    let mut connected = local.peers.connected_addresses();
    let reached = connected.wait_for(|all| all.get(REMOTE) == Some(&address.ip()));
    let reached = timeout(WAIT_TIMEOUT, reached).await;
    assert!(reached.is_ok_and(|result| result.is_ok()), "{address}");
}

#[tokio::test]
async fn follows_peer_between_zones_whose_other_addresses_drop_packets() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let mut empty_zones = Vec::new();
    for host in 1..=5 {
        empty_zones.push(drop_packets(net.address(host)).await);
    }
    let (local, remote) = (start_local(&net, &ca), start_remote(net.address(6), &ca));
    local.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    local.set_peers(&[1, 2, 3, 4, 5, 6].map(|host| (REMOTE, net.address(host))));
    wait_for_connection_at(&local, net.address(6)).await;

    // The pod moves to another zone, and DNS does not change.
    remote.peers.shutdown().await;
    empty_zones[4] = drop_packets(net.address(6)).await;
    let _remote = start_remote(net.address(5), &ca);
    wait_for_connection_at(&local, net.address(5)).await;
}

#[tokio::test]
async fn leaves_address_that_dns_withdraws_without_an_outage() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut local, mut remote) = (start_local(&net, &ca), start_remote(net.address(9), &ca));
    let mut zones = Vec::new();
    for host in 1..=4 {
        zones.push(Proxy::start(net.address(host), net.address(9)).await);
    }
    local.set_peers(&[1, 2, 3].map(|host| (REMOTE, net.address(host))));
    local.wait_for_up(REMOTE).await;
    // The connection survives, although all three addresses lead to the peer.
    local.peers.send(REMOTE, b"first");
    assert_eq!(remote.next_message().await.1, b"first");

    local.set_peers(&[(REMOTE, net.address(4))]);
    wait_for_connection_at(&local, net.address(4)).await;
    local.peers.send(REMOTE, b"second");
    assert_eq!(remote.next_message().await.1, b"second");
    assert_eq!(local.collect_events(Duration::ZERO).await, []);
}

/// After a pod is recreated, one DNS cache can have its new address and another the previous one.
#[tokio::test]
async fn stale_dns_answer_does_not_withdraw_address_of_routable_peer() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let (mut local, remote) = (start_local(&net, &ca), start_remote(net.address(2), &ca));
    local.peers.set_routable_clusters(BTreeSet::from([1]));
    local.set_peers(&[(REMOTE, net.address(2))]);
    local.wait_for_up(REMOTE).await;
    local.set_peers(&[(REMOTE, net.address(1))]);

    // The restarted peer dials nothing, so it does not announce its address.
    remote.peers.shutdown().await;
    let mut remote = start_remote(net.address(2), &ca);
    let resend = async {
        let mut interval = tokio::time::interval(Duration::from_millis(50));
        loop {
            interval.tick().await;
            local.peers.send(REMOTE, b"again");
        }
    };
    tokio::select! {
        (_, body) = remote.next_message() => assert_eq!(body, b"again"),
        () = resend => {}
    }
}

#[tokio::test]
async fn dials_address_from_hello_only_if_cluster_is_routable() {
    let (net, ca) = (TestNetwork::new(), TestCa::new());
    let _previous_pod = drop_packets(net.address(1)).await;
    let (mut local, mut remote) = (start_local(&net, &ca), start_remote(net.address(2), &ca));
    local.peers.set_detection_timeout(SHORT_DETECTION_TIMEOUT);
    local.set_peers(&[(REMOTE, net.address(1))]);
    remote.set_peers(&[("s-1", net.address(100))]);
    remote.wait_for_up("s-1").await;
    assert_eq!(local.collect_events(Duration::from_millis(600)).await, []);

    local.peers.set_routable_clusters(BTreeSet::from([1]));
    wait_for_connection_at(&local, net.address(2)).await;

    remote.peers.shutdown().await;
    let remote = start_remote(net.address(3), &ca);
    remote.set_peers(&[("s-1", net.address(100))]);
    wait_for_connection_at(&local, net.address(3)).await;
}
