//! Connects to a PostgreSQL instance whose DNS name has several addresses.
//!
//! Some of the addresses may drop packets, such as those of a load balancer in zones without the
//! instance. tokio-postgres tries addresses in sequence, so it would time out on the first of them.
//! This module overlaps the attempts, as in RFC 8305 (Happy Eyeballs).

use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres::{Client, Config, Connection, Error, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

/// How long an attempt runs before the next address is tried as well.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

pub type TlsConnection = Connection<Socket, <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream>;

/// Returns the addresses of `host`, or none if the lookup fails.
pub async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = tokio::net::lookup_host((host, 0)).await;
    found.into_iter().flatten().map(|a| a.ip()).collect()
}

/// Connects to the one host of `config` at the first of its `addresses` that responds. Without
/// addresses, the driver resolves the name and reports why that fails.
pub async fn connect_to_any(
    config: &Config,
    addresses: &[IpAddr],
    tls: &MakeRustlsConnect,
) -> Result<(Client, TlsConnection), Error> {
    let connect = |address: Option<IpAddr>| {
        let (mut config, tls) = (config.clone(), tls.clone());
        if let Some(address) = address {
            config.hostaddr(address);
        }
        async move { config.connect(tls).await }
    };
    let mut untried = addresses.iter();
    let mut attempts = FuturesUnordered::new();
    attempts.push(connect(untried.next().copied()));
    loop {
        let has_untried = !untried.as_slice().is_empty();
        tokio::select! {
            Some(result) = attempts.next() => match result {
                // An error from the server is final, because all addresses lead to that server.
                Err(e) if e.as_db_error().is_none() && (has_untried || !attempts.is_empty()) => {}
                result => return result,
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if has_untried => {}
        }
        if let Some(address) = untried.next() {
            attempts.push(connect(Some(*address)));
        }
    }
}
