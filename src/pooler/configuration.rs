//! Renders PgBouncer's configuration and user list, taking the differences between PgBouncer
//! versions into account.
//!
//! PgBouncer pools by transaction and connects only to the "primary proxy", the pooler's local
//! proxy to the PostgreSQL primary. Clients must always use TLS.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use domicile_api::names::POSTGRES_PORT;
pub use domicile_api::pooling::PgBouncerVersion;

/// PgBouncer's `max_client_conn`. Further clients are rejected with an error.
const MAX_CLIENTS: u32 = 2000;

/// `server_lifetime`, in seconds, outside a switchover.
pub const SERVER_LIFETIME: u32 = 3600;
/// Ends the query that resets a session, so that the primary proxy can recognize that query.
pub const RESET_MARKER: &str = "/* pooler reset */";

/// The first version that forwards cancel requests to peers.
pub const PEERING: PgBouncerVersion = PgBouncerVersion(1, 19, 0);
/// The first version with `track_extra_parameters`.
pub const TRACKED_PARAMETERS: PgBouncerVersion = PgBouncerVersion(1, 20, 0);
/// The first version that supports protocol-level prepared statements.
const PREPARED_STATEMENTS: PgBouncerVersion = PgBouncerVersion(1, 21, 0);
/// The first version that prepares statements again after `DISCARD ALL`.
const DISCARD_TRACKING: PgBouncerVersion = PgBouncerVersion(1, 22, 0);

/// Parses the output of `pgbouncer --version`.
#[must_use]
pub fn parse_version(output: &str) -> Option<PgBouncerVersion> {
    PgBouncerVersion::parse(output.split_whitespace().nth(1)?)
}

/// Lists the known defects of a version, for the log.
#[must_use]
pub fn defects(version: PgBouncerVersion) -> Vec<&'static str> {
    let defects = [
        version.vulnerabilities(),
        (version < PEERING).then_some("it drops cancel requests that are meant for another pooler"),
        is_broken_by_discard_all(version).then_some(
            "it keeps prepared statements when it resets a session, and they can fail after a schema migration",
        ),
    ];
    defects.into_iter().flatten().collect()
}

/// Returns whether a version tracks prepared statements, but does not notice that `DISCARD ALL`
/// deallocates them.
fn is_broken_by_discard_all(version: PgBouncerVersion) -> bool {
    (PREPARED_STATEMENTS..DISCARD_TRACKING).contains(&version)
}

fn reset_query(version: PgBouncerVersion) -> &'static str {
    if is_broken_by_discard_all(version) {
        "CLOSE ALL; SET SESSION AUTHORIZATION DEFAULT; RESET ALL; UNLISTEN *; SELECT pg_catalog.pg_advisory_unlock_all(); \
         DISCARD TEMP; DISCARD SEQUENCES"
    } else {
        "DISCARD ALL"
    }
}

/// The inputs to PgBouncer's configuration.
#[derive(Clone, Copy, Debug)]
pub struct PoolSettings<'a> {
    pub version: PgBouncerVersion,
    /// Directory of the primary proxy's socket.
    pub proxy_dir: &'a Path,
    /// The address on which PgBouncer accepts clients.
    pub listen: SocketAddr,
    /// Maximum number of connections to PostgreSQL per role and database.
    pub connections: u32,
    /// Directory for PgBouncer's socket and configuration files.
    pub run_dir: &'a Path,
    /// Directory with ca.crt, tls.crt and tls.key.
    pub tls_dir: &'a Path,
    /// This pooler's `peer_id`. `None` disables peering.
    pub peer_id: Option<u16>,
    /// Startup parameters to accept and discard.
    pub ignored_parameters: &'a [String],
    /// Startup parameters to apply to each transaction.
    pub tracked_parameters: &'a [String],
}

impl PoolSettings<'_> {
    /// Renders `pgbouncer.ini`, with the poolers' addresses by peer ID.
    #[must_use]
    pub fn render(&self, peers: &BTreeMap<u16, IpAddr>) -> String {
        let Self {
            listen,
            connections,
            ..
        } = self;
        let (run_dir, tls_dir, proxy_dir) = (
            self.run_dir.display(),
            self.tls_dir.display(),
            self.proxy_dir.display(),
        );
        let mut text = format!(
            "; Written by Domicile; changes are overwritten.\n\
             [databases]\n\
             * = host={proxy_dir} port={POSTGRES_PORT}\n\
             [pgbouncer]\n\
             listen_addr = {address}\n\
             listen_port = {listen_port}\n\
             unix_socket_dir = {run_dir}\n\
             unix_socket_mode = 0700\n\
             auth_type = scram-sha-256\n\
             auth_file = {run_dir}/users.txt\n\
             pool_mode = transaction\n\
             ; Without this, one client's session state reaches the next client of the same connection.\n\
             server_reset_query_always = 1\n\
             server_reset_query = {reset_query} {RESET_MARKER}\n\
             server_lifetime = {SERVER_LIFETIME}\n\
             max_client_conn = {MAX_CLIENTS}\n\
             default_pool_size = {connections}\n\
             client_tls_sslmode = require\n\
             client_tls_ca_file = {tls_dir}/ca.crt\n\
             client_tls_cert_file = {tls_dir}/tls.crt\n\
             client_tls_key_file = {tls_dir}/tls.key\n\
             ; The proxy uses TLS to PostgreSQL.\n\
             server_tls_sslmode = disable\n\
             ; The proxy responds once there is a primary. After a login timeout, PgBouncer would reject clients.\n\
             server_login_retry = 1\n\
             server_connect_timeout = 86400\n\
             ; Release idle connections, because another pooler may need them to stay within a role's limit.\n\
             server_idle_timeout = 30\n\
             ; A new client may wait for a primary as long as a transaction does.\n\
             client_login_timeout = 120\n\
             ignore_startup_parameters = extra_float_digits{ignored}\n\
             log_connections = 0\n\
             log_disconnections = 0\n\
             log_stats = 0\n",
            address = listen.ip(),
            listen_port = listen.port(),
            reset_query = reset_query(self.version),
            ignored = prefix_with_commas(self.ignored_parameters),
        );
        if self.version >= PREPARED_STATEMENTS {
            text.push_str("max_prepared_statements = 200\n");
        }
        // Writing to a `String` cannot fail.
        if !self.tracked_parameters.is_empty() {
            // IntervalStyle is PgBouncer's default for this setting.
            let tracked = prefix_with_commas(self.tracked_parameters);
            let _ = writeln!(text, "track_extra_parameters = IntervalStyle{tracked}");
        }
        if let Some(id) = self.peer_id {
            let _ = writeln!(text, "peer_id = {id}\n[peers]");
            for (id, address) in peers {
                let _ = writeln!(text, "{id} = host={address} port={}", listen.port());
            }
        }
        text
    }
}

fn prefix_with_commas(names: &[String]) -> String {
    names.iter().flat_map(|name| [",", name.as_str()]).collect()
}

/// Renders PgBouncer's `auth_file` from pairs of role name and password.
#[must_use]
pub fn render_auth_file<'a>(users: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let quoted = |text: &str| text.replace('"', "\"\"");
    let mut text = String::new();
    for (name, password) in users {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "\"{}\" \"{}\"", quoted(name), quoted(password));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_version_output() {
        assert_eq!(
            parse_version("PgBouncer 1.18.0\nlibevent 2.1.12\n"),
            Some(PgBouncerVersion(1, 18, 0))
        );
        assert_eq!(
            parse_version("PgBouncer 1.25rc1"),
            Some(PgBouncerVersion(1, 25, 0))
        );
        assert_eq!(parse_version("pgbouncer"), None);
    }

    #[test]
    fn versions_before_1_26_1_have_known_defects() {
        let count = |version| defects(PgBouncerVersion::parse(version).unwrap()).len();
        let versions = [
            "1.18.0", "1.19.1", "1.21.0", "1.22.0", "1.25.2", "1.26.0", "1.26.1",
        ];
        assert_eq!(versions.map(count), [2, 1, 2, 1, 1, 1, 0]);
    }

    #[test]
    fn omits_settings_that_old_versions_reject() {
        let render = |minor| {
            PoolSettings {
                version: PgBouncerVersion(1, minor, 0),
                proxy_dir: Path::new("/run/domicile/door"),
                listen: ([0, 0, 0, 0], 5432).into(),
                connections: 20,
                run_dir: Path::new("/run/domicile"),
                tls_dir: Path::new("/etc/domicile/tls"),
                peer_id: None,
                ignored_parameters: &[],
                tracked_parameters: &[],
            }
            .render(&BTreeMap::new())
        };
        assert!(!render(18).contains("max_prepared_statements"));
        assert!(render(21).contains("max_prepared_statements"));
        let discards = [20, 21, 22].map(|minor| render(minor).contains("DISCARD ALL"));
        assert_eq!(discards, [true, false, true]);
        assert!(render(18).contains("* = host=/run/domicile/door port=5432\n"));
        assert!(render(18).contains("client_tls_sslmode = require\n"));
    }

    #[test]
    fn auth_file_escapes_only_double_quotes() {
        assert_eq!(
            render_auth_file([("app", "a \"b\" \\c")]),
            "\"app\" \"a \"\"b\"\" \\c\"\n"
        );
    }
}
