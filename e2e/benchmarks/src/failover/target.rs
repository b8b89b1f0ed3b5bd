//! Describes how a client connects to a PostgreSQL cluster (hosts, credentials and timeouts), and
//! parses the application Secret's URI.
//!
//! Host names are never resolved here. The caller supplies the addresses.

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// One server of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The host name, used for certificate verification and in events.
    pub name: String,
    pub address: IpAddr,
    pub port: u16,
}

/// The connection settings for a PostgreSQL cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionTarget {
    /// The servers, in the order in which a client tries them.
    pub hosts: Vec<Host>,
    pub user: String,
    pub password: String,
    pub database: String,
    /// The PEM-encoded CA that signed the servers' certificates. If unset, TLS is not used.
    #[serde(default)]
    pub ca: Option<String>,
    /// Timeout for opening a session to one host, like libpq's `connect_timeout`.
    pub connect_timeout_ms: u64,
    /// How long sent data may remain unacknowledged, like libpq's `tcp_user_timeout`.
    pub tcp_user_timeout_ms: u64,
    /// The table that the clients write to.
    #[serde(default = "default_table")]
    pub table: String,
}

fn default_table() -> String {
    "failover_bench".to_owned()
}

impl std::fmt::Debug for ConnectionTarget {
    // Implemented manually to keep the password out of logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Target")
            .field("hosts", &self.hosts)
            .field("user", &self.user)
            .field("database", &self.database)
            .finish_non_exhaustive()
    }
}

impl ConnectionTarget {
    /// Creates a target without TLS, with the same timeouts as Domicile's connection URIs.
    #[must_use]
    pub fn new(hosts: Vec<Host>, user: &str, password: &str, database: &str) -> Self {
        Self {
            hosts,
            user: user.to_owned(),
            password: password.to_owned(),
            database: database.to_owned(),
            ca: None,
            connect_timeout_ms: 2000,
            tcp_user_timeout_ms: 1500,
            table: default_table(),
        }
    }

    /// Parses a libpq URI, taking the hosts' addresses from `addresses`.
    ///
    /// Fails if the URI is incomplete, if it does not require a primary and verified TLS, or if a
    /// host has no address.
    pub fn from_uri(uri: &str, ca: &str, addresses: &BTreeMap<String, IpAddr>) -> Result<Self> {
        let Uri {
            user,
            password,
            hosts,
            database,
            options,
        } = parse_uri(uri)?;
        let option = |key: &str| options.get(key).map(String::as_str);
        ensure!(
            option("target_session_attrs") == Some("read-write"),
            "the URI does not require a primary (target_session_attrs=read-write)"
        );
        ensure!(
            option("sslmode") == Some("verify-full"),
            "the URI does not verify the server (sslmode=verify-full)"
        );
        let number = |key: &str| -> Result<u64> {
            option(key)
                .with_context(|| format!("the URI has no {key}"))?
                .parse()
                .with_context(|| format!("the URI's {key}"))
        };
        let hosts = hosts.into_iter().map(|(name, port)| {
            let address = *addresses
                .get(&name)
                .with_context(|| format!("no address of {name} is known"))?;
            Ok(Host {
                name,
                address,
                port,
            })
        });
        Ok(Self {
            hosts: hosts.collect::<Result<_>>()?,
            ca: Some(ca.to_owned()),
            connect_timeout_ms: number("connect_timeout")? * 1000,
            tcp_user_timeout_ms: number("tcp_user_timeout")?,
            ..Self::new(Vec::new(), &user, &password, &database)
        })
    }

    /// Returns a copy that connects only to the host `name`, at `address`.
    #[must_use]
    pub fn with_single_host(&self, name: &str, address: IpAddr) -> Self {
        let mut single = self.clone();
        single.hosts.retain(|h| h.name == name);
        for host in &mut single.hosts {
            host.address = address;
        }
        single
    }

    #[must_use]
    pub fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Uri {
    user: String,
    password: String,
    hosts: Vec<(String, u16)>,
    database: String,
    options: BTreeMap<String, String>,
}

fn parse_uri(uri: &str) -> Result<Uri> {
    let rest = uri
        .strip_prefix("postgresql://")
        .context("the URI does not begin with postgresql://")?;
    // The Secret's password is documented to be URL-safe, so nothing is percent-encoded.
    ensure!(
        !rest.contains('%'),
        "percent-encoded URIs are not supported"
    );
    let (login, rest) = rest.rsplit_once('@').context("the URI has no login")?;
    let (user, password) = login.split_once(':').context("the URI has no password")?;
    let (hosts, rest) = rest.split_once('/').context("the URI has no database")?;
    let (database, options) = rest.split_once('?').unwrap_or((rest, ""));
    let hosts = hosts.split(',').map(|host| {
        let (name, port) = host.rsplit_once(':').unwrap_or((host, "5432"));
        if name.is_empty() {
            bail!("the URI has an empty host");
        }
        Ok((
            name.to_owned(),
            port.parse()
                .with_context(|| format!("the port of {name}"))?,
        ))
    });
    let options = options
        .split('&')
        .filter_map(|o| o.split_once('='))
        .map(|(k, v)| (k.to_owned(), v.to_owned()));
    Ok(Uri {
        user: user.to_owned(),
        password: password.to_owned(),
        hosts: hosts.collect::<Result<_>>()?,
        database: database.to_owned(),
        options: options.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const URI: &str = "postgresql://app:p-w@s-1.ns.svc:5432,s-2.ns.svc:5433/db?target_session_attrs=read-write&connect_timeout=2&tcp_user_timeout=3000&sslmode=verify-full&sslrootcert=/etc/x/ca.crt";

    fn addresses() -> BTreeMap<String, IpAddr> {
        BTreeMap::from([
            ("s-1.ns.svc".to_owned(), IpAddr::from([198, 18, 64, 21])),
            ("s-2.ns.svc".to_owned(), IpAddr::from([198, 18, 64, 22])),
        ])
    }

    #[test]
    fn parses_app_secret_uri() {
        let target = ConnectionTarget::from_uri(URI, "PEM", &addresses()).unwrap();
        assert_eq!(
            (
                target.user.as_str(),
                target.password.as_str(),
                target.database.as_str()
            ),
            ("app", "p-w", "db")
        );
        assert_eq!(
            target
                .hosts
                .iter()
                .map(|h| h.name.as_str())
                .collect::<Vec<_>>(),
            ["s-1.ns.svc", "s-2.ns.svc"]
        );
        assert_eq!(target.hosts[1].port, 5433);
        assert_eq!(
            (target.connect_timeout_ms, target.tcp_user_timeout_ms),
            (2000, 3000)
        );
        assert_eq!(target.ca.as_deref(), Some("PEM"));
        assert!(!format!("{target:?}").contains("p-w"));
        let single = target.with_single_host("s-2.ns.svc", IpAddr::from([198, 19, 1, 9]));
        assert_eq!(single.hosts.len(), 1);
        assert_eq!(single.hosts[0].address, IpAddr::from([198, 19, 1, 9]));
    }

    #[test]
    fn rejects_uri_without_required_options() {
        for (removed, expected) in [
            ("target_session_attrs=read-write&", "primary"),
            ("sslmode=verify-full&", "verify"),
            ("connect_timeout=2&", "connect_timeout"),
        ] {
            let e = ConnectionTarget::from_uri(&URI.replace(removed, ""), "PEM", &addresses())
                .unwrap_err();
            assert!(format!("{e:#}").contains(expected), "{e:#}");
        }
        assert!(ConnectionTarget::from_uri(URI, "PEM", &BTreeMap::new()).is_err());
        assert!(parse_uri("mysql://x").is_err());
    }
}
