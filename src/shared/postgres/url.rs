//! Parses `postgresql://` URLs for `PgConnector`, the client that connects to a cluster's primary,
//! and rejects the libpq features that it does not support.

use std::collections::BTreeSet;
use std::str::FromStr as _;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

use super::{ConnectError, NamedHost};

/// An unusable URL. The message never quotes the URL, which contains a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UrlError {
    #[error("must start with postgresql://")]
    Scheme,
    #[error(
        "is invalid; use postgresql://USER:PASSWORD@HOST:PORT/DATABASE and percent-encode special characters in the password (%XX)"
    )]
    Syntax,
    #[error("has an unsupported sslmode")]
    SslMode,
    #[error(
        "sets {0}, but certificate and key files are not supported; provide the CA certificate with \
         the target's caFrom"
    )]
    FileParameter(String),
    #[error("does not specify a user")]
    NoUser,
    #[error("does not specify a host")]
    NoHost,
    #[error("has a different number of hostaddr and host values")]
    HostaddrCount,
    #[error("specifies a Unix socket; use a host name instead")]
    UnixSocket,
}

impl From<UrlError> for ConnectError {
    fn from(error: UrlError) -> Self {
        Self::Setup(format!("the database URL {error}"))
    }
}

/// The database that a URL refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseAddress {
    /// Each `HOST:PORT`.
    pub endpoints: BTreeSet<String>,
    pub name: String,
}

impl DatabaseAddress {
    /// Returns the database and the role of any URL that `PgConnector` accepts.
    #[must_use]
    pub fn parse(url: &str) -> Option<(Self, String)> {
        let config = parse_url(url, true).ok()?;
        let (hosts, role) = (named_hosts(&config).ok()?, config.get_user()?);
        let address = Self {
            endpoints: hosts.iter().map(NamedHost::endpoint).collect(),
            name: config.get_dbname().unwrap_or(role).to_owned(),
        };
        Some((address, role.to_owned()))
    }
}

/// Parses `url`. See [`normalize_url`] for `has_ca`.
pub(super) fn parse_url(url: &str, has_ca: bool) -> Result<Config, UrlError> {
    let url = url.trim();
    if !url.starts_with("postgresql://") && !url.starts_with("postgres://") {
        return Err(UrlError::Scheme);
    }
    // After an unescaped `@`, the rest of the password would become the host, which errors name.
    let parts = Vec::from_iter(url.split('?').next().unwrap_or_default().splitn(3, '@'));
    if matches!(parts[..], [_, between, rest] if !between.contains('/') || rest.contains(['/', ':', '.']))
    {
        return Err(UrlError::Syntax);
    }
    Config::from_str(&normalize_url(url, has_ca)?).map_err(|_| UrlError::Syntax)
}

/// Reduces a libpq URL to the parameters that `Config` supports. Certificates are always fully
/// verified. If `has_ca` is set, the server's CA is already known and `sslrootcert` is ignored.
pub(super) fn normalize_url(url: &str, has_ca: bool) -> Result<String, UrlError> {
    let Some((base, query)) = url.split_once('?') else {
        return Ok(url.to_owned());
    };
    let mut params = Vec::new();
    for pair in query.split('&').filter(|p| !p.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        match (name, value) {
            ("sslmode", "disable") => params.push(pair),
            ("sslmode", "allow" | "prefer" | "require" | "verify-ca" | "verify-full") => {}
            ("sslmode", _) => return Err(UrlError::SslMode),
            ("sslrootcert", "system") => {}
            // The URLs in the connection Secrets that the operator writes have this parameter.
            ("sslrootcert", _) if has_ca => {}
            ("sslrootcert" | "sslcert" | "sslkey", _) => {
                return Err(UrlError::FileParameter(name.to_owned()));
            }
            // Overridden: the connector always looks for the primary, with its own timeout.
            ("target_session_attrs" | "connect_timeout" | "gssencmode", _) => {}
            _ => params.push(pair),
        }
    }
    Ok(if params.is_empty() {
        base.to_owned()
    } else {
        format!("{base}?{}", params.join("&"))
    })
}

/// Pairs each host name in the URL with its `hostaddr` and port. Fails for a missing host or a Unix
/// socket.
pub(super) fn named_hosts(config: &Config) -> Result<Vec<NamedHost>, UrlError> {
    let (hosts, addresses, ports) = (
        config.get_hosts(),
        config.get_hostaddrs(),
        config.get_ports(),
    );
    if hosts.is_empty() {
        return Err(UrlError::NoHost);
    }
    if !addresses.is_empty() && addresses.len() != hosts.len() {
        return Err(UrlError::HostaddrCount);
    }
    let mut named = Vec::new();
    for (i, host) in hosts.iter().enumerate() {
        let Host::Tcp(name) = host else {
            return Err(UrlError::UnixSocket);
        };
        if name.is_empty() {
            return Err(UrlError::NoHost);
        }
        named.push(NamedHost {
            name: name.clone(),
            address: addresses.get(i).copied(),
            port: ports.get(i).or(ports.first()).copied().unwrap_or(5432),
        });
    }
    Ok(named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_password_becomes_the_host() {
        for rest in ["p@ss/w@db/shop", "p@ss@db"] {
            assert_eq!(
                parse_url(&format!("postgresql://app:{rest}"), false).err(),
                Some(UrlError::Syntax)
            );
        }
        parse_url("postgresql://app:p%40ss@db/shop@2", false).unwrap();
    }
}
