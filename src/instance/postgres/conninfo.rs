//! Builds the libpq connection strings with which a standby connects to its upstream (the instance
//! that it streams WAL from).
//!
//! The kernel of a hung primary still accepts connections and acknowledges data, so TCP connections
//! set `connect_timeout` as well as `tcp_user_timeout`. The strings contain no secrets, only the
//! path of the key file.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use domicile_api::names;
use domicile_shared::postgres::pinned::{self, REPLICATION_OPTIONS};

/// The database to which the replication role connects, and in which it may read the primary's
/// files.
pub const DATABASE: &str = "postgres";

/// The instance to stream from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The instance name, against which its certificate is verified.
    pub name: String,
    /// The address to connect to. Certificates contain instance names, not addresses.
    pub address: IpAddr,
    pub port: u16,
}

/// The client-side settings of a replication connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Downstream {
    /// The name that the upstream matches against `synchronous_standby_names`.
    pub application_name: String,
    /// The path of the CA bundle.
    pub ca: PathBuf,
    /// The path of the client certificate.
    pub cert: PathBuf,
    /// The path of the client key. The file exists only while this instance is allowed to stream.
    pub key: PathBuf,
    /// Seconds without a response after which the upstream is considered dead.
    pub timeout_seconds: u32,
    /// Whether to use `sslnegotiation=direct`. This saves a round trip, which is a significant part
    /// of a cross-region failover. It needs PostgreSQL 17 or later on both sides, and all instances
    /// of a store run the same major version.
    pub direct_tls: bool,
}

/// The first major version that supports direct TLS negotiation.
pub const DIRECT_TLS_SINCE: u32 = 17;

/// Returns the connection string for replication.
#[must_use]
pub fn render(upstream: &Upstream, downstream: &Downstream) -> String {
    // Physical replication ignores the database. The slot sync worker uses the same string and connects to it.
    render_tcp(upstream, downstream, DATABASE, REPLICATION_OPTIONS)
}

/// Returns the connection string for SQL queries to `database`.
#[must_use]
pub fn render_database(upstream: &Upstream, downstream: &Downstream, database: &str) -> String {
    render_tcp(upstream, downstream, database, &pinned::options(""))
}

fn render_tcp(
    upstream: &Upstream,
    downstream: &Downstream,
    database: &str,
    options: &str,
) -> String {
    let timeout = downstream.timeout_seconds.max(2);
    let idle = (timeout / 3).max(1).to_string();
    let pairs: [(&str, String); 19] = [
        ("host", upstream.name.clone()),
        ("hostaddr", upstream.address.to_string()),
        ("port", upstream.port.to_string()),
        ("user", names::REPLICATION_ROLE.to_owned()),
        ("dbname", database.to_owned()),
        ("sslmode", "verify-full".to_owned()),
        ("sslrootcert", downstream.ca.display().to_string()),
        ("sslcert", downstream.cert.display().to_string()),
        ("sslkey", downstream.key.display().to_string()),
        // GSSAPI is tried before TLS where libpq has it; it can only cost a round trip here.
        ("gssencmode", "disable".to_owned()),
        ("sslnegotiation", "direct".to_owned()),
        ("application_name", downstream.application_name.clone()),
        ("connect_timeout", timeout.to_string()),
        ("keepalives", "1".to_owned()),
        ("keepalives_idle", idle.clone()),
        ("keepalives_interval", idle),
        ("keepalives_count", "3".to_owned()),
        ("tcp_user_timeout", (timeout * 1000).to_string()),
        ("options", options.to_owned()),
    ];
    let mut out = String::new();
    for (key, value) in pairs {
        // Older libpq versions reject the whole string if it contains this keyword.
        if key == "sslnegotiation" && !downstream.direct_tls {
            continue;
        }
        if !out.is_empty() {
            out.push(' ');
        }
        // Writing to a String can't fail.
        let _ = write!(out, "{key}={}", quote(&value));
    }
    out
}

/// Returns the connection string with which a WAL receiver connects to the
/// [`crate::replication::relay`] (a local replication proxy) through its socket in `socket_dir`.
#[must_use]
pub fn render_relay(
    socket_dir: &Path,
    port: u16,
    application_name: &str,
    timeout_seconds: u32,
) -> String {
    let pairs = [
        ("host", socket_dir.display().to_string()),
        ("port", port.to_string()),
        ("user", names::REPLICATION_ROLE.to_owned()),
        ("dbname", DATABASE.to_owned()),
        ("gssencmode", "disable".to_owned()),
        ("application_name", application_name.to_owned()),
        ("connect_timeout", timeout_seconds.max(2).to_string()),
        ("options", REPLICATION_OPTIONS.to_owned()),
    ];
    let pairs = pairs.map(|(key, value)| format!("{key}={}", quote(&value)));
    pairs.join(" ")
}

/// Quotes and escapes a value for a libpq connection string.
#[must_use]
pub fn quote(value: &str) -> String {
    let mut out = String::with_capacity(value.len() + 2);
    out.push('\'');
    for c in value.chars() {
        if matches!(c, '\'' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
    out.push('\'');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::str::FromStr;

    fn endpoints() -> (Upstream, Downstream) {
        (
            Upstream {
                name: "consumers-1".into(),
                address: "10.0.0.7".parse().unwrap(),
                port: 5432,
            },
            Downstream {
                application_name: "consumers-2".into(),
                ca: "/run/ca.crt".into(),
                cert: "/run/tls.crt".into(),
                key: "/run/tls.key".into(),
                timeout_seconds: 6,
                direct_tls: false,
            },
        )
    }

    #[test]
    fn uses_instance_name_as_host_and_ip_as_hostaddr() {
        let (upstream, downstream) = endpoints();
        assert_eq!(
            render(&upstream, &downstream),
            "host='consumers-1' hostaddr='10.0.0.7' port='5432' user='domicile_replication' \
             dbname='postgres' sslmode='verify-full' sslrootcert='/run/ca.crt' sslcert='/run/tls.crt' \
             sslkey='/run/tls.key' gssencmode='disable' application_name='consumers-2' connect_timeout='6' \
             keepalives='1' keepalives_idle='2' keepalives_interval='2' keepalives_count='3' \
             tcp_user_timeout='6000' options='-c client_encoding=UTF8 -c idle_session_timeout=0 -c statement_timeout=0'"
        );
    }

    #[test]
    fn relay_uses_socket_directory_as_host() {
        assert_eq!(
            render_relay(Path::new("/run/relay/s-1"), 5432, "s-2/v", 6),
            "host='/run/relay/s-1' port='5432' user='domicile_replication' dbname='postgres' \
             gssencmode='disable' application_name='s-2/v' connect_timeout='6' \
             options='-c client_encoding=UTF8 -c idle_session_timeout=0 -c statement_timeout=0'"
        );
    }

    #[test]
    fn sets_sslnegotiation_only_for_direct_tls() {
        let (upstream, mut downstream) = endpoints();
        assert!(!render(&upstream, &downstream).contains("sslnegotiation"));
        downstream.direct_tls = true;
        assert!(render(&upstream, &downstream).contains(" sslnegotiation='direct' "));
    }

    proptest! {
        #[test]
        fn quoted_values_round_trip(value in "[ a-z'\\\\=]{0,20}") {
            let (upstream, mut downstream) = endpoints();
            downstream.application_name.clone_from(&value);
            // tokio-postgres parses the same syntax but rejects unknown keywords, so use a minimal
            // string.
            let minimal = format!("host='x' application_name={}", quote(&value));
            let parsed = tokio_postgres::Config::from_str(&minimal).unwrap();
            prop_assert_eq!(parsed.get_application_name(), Some(value.as_str()));
            prop_assert!(render(&upstream, &downstream).contains(&quote(&value)));
        }
    }
}
