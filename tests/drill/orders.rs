//! Tests who may control the drill client, and how the client behaves when the operator stops
//! sending commands.

use axum::Router;
use axum::routing::post;
use domicile::api::drill_progress::{ClientPhase, Progress};
use domicile::drill::identity::RunCertificate;
use domicile::drill::orders::DrillClientHandle;
use domicile::shared::http::serve_pinned_peer;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::bed::{Client, RUN, primary, sql};
use crate::postgres_server::connect;
use crate::servers::{Authority, until};
use crate::subnet::Subnet;

#[tokio::test(flavor = "multi_thread")]
async fn silence_ends_the_load_for_good_and_the_client_compares_all_the_same() {
    let authority = Authority::new();
    let server = primary(&authority).await;
    let client = Client::start(&authority, &[&server], 20);
    let operator = client.keep_going();
    client.until(ClientPhase::Steady).await;
    sql(&server, "delete from commits where number = 3").await;
    drop(operator);
    let done = client.until(ClientPhase::Done).await;
    assert_eq!(done.measured.lost, 1);
    // A later command does not restart the load.
    let last = done.measured.acknowledged;
    let after = client.orders().continue_load().await.unwrap();
    assert_eq!(
        (after.phase, after.measured.acknowledged),
        (ClientPhase::Done, last)
    );
    let admin = connect(&server.as_superuser(RUN)).await.unwrap();
    let rows = admin
        .query_one("select count(*) from commits", &[])
        .await
        .unwrap();
    assert_eq!(rows.get::<_, i64>(0), last - 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_takes_orders_by_the_certificate_of_its_run_only() {
    let authority = Authority::new();
    let server = primary(&authority).await;
    let client = Client::start(&authority, &[&server], 20);
    until("the client responds", async || client.get("/healthz").await.is_ok()).await;
    // Certificates from the same CA are rejected, even one with the same name.
    for (folder, name) in [("instance", "s-1"), ("twin", RUN)] {
        let other = client.dir.path().join(folder);
        authority.issue_for(&other, &[name]);
        assert!(client.orders_with(folder).continue_load().await.is_err());
        let read = |file| std::fs::read(other.join(file)).unwrap();
        let (ca, cert, key) = (read("ca.crt"), read("tls.crt"), read("tls.key"));
        let certificate = RunCertificate {
            ca: &ca,
            cert: &cert,
            key: &key,
        };
        // Also try a caller that does not pin the server's certificate, so that the rejection must
        // come from the server.
        let tls = tokio_rustls::TlsConnector::from(certificate.client_tls_config().unwrap());
        let stream = TcpStream::connect((&*client.address, 8443)).await.unwrap();
        let run = ServerName::try_from(RUN).unwrap();
        let mut stream = tls.connect(run, stream).await.unwrap();
        let order = b"POST /go-on HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n";
        let _ = stream.write_all(order).await;
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        assert_eq!(answer, b"");
    }
    let progress: Progress = client.look("/status").await;
    assert_eq!(progress.phase, ClientPhase::Connecting);
    // The unauthenticated port has no control routes.
    let mut stream = TcpStream::connect((&*client.address, 8008)).await.unwrap();
    let order = b"POST /go-on HTTP/1.0\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(order).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains(" 404 "), "{answer}");

    client.orders().continue_load().await.unwrap();
    client.until(ClientPhase::Rising).await;
}

/// Another pod may have taken over the client's IP address.
#[tokio::test(flavor = "multi_thread")]
async fn the_operator_orders_nobody_who_shows_another_certificate() {
    let authority = Authority::new();
    let (ours, theirs) = (authority.pair(&[RUN]), authority.pair(&[RUN]));
    let [own, other] = [&ours, &theirs].map(|(cert, key)| RunCertificate {
        ca: authority.pem.as_bytes(),
        cert: cert.as_bytes(),
        key: key.as_bytes(),
    });
    for (shown, said) in [
        (own, None),
        (other, Some("certificate is not the one issued for run")),
    ] {
        let address = Subnet::new().at(1);
        let listener = TcpListener::bind((address, 8443)).await.unwrap();
        let answer = post(async || axum::Json(Progress::default()));
        let app = Router::new().route("/go-on", answer);
        let (tls, peer) = (shown.server_tls_config().unwrap(), own.leaf().unwrap());
        tokio::spawn(serve_pinned_peer(listener, app, tls, peer));
        let orders = DrillClientHandle::new(address.into(), RUN, own.ca, own.cert, own.key).unwrap();
        match (orders.continue_load().await, said) {
            (Ok(progress), None) => assert_eq!(progress, Progress::default()),
            (Err(why), Some(said)) => assert!(format!("{why:#}").contains(said), "{why:#}"),
            (answer, _) => panic!("{answer:?}"),
        }
    }
}
