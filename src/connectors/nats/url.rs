//! Parses a NATS URL with one or more hosts, and optionally a username and password or a token.
//!
//! Credentials are removed from the server addresses, which the client would log. The URL never
//! appears in errors.

use async_nats::ServerAddr;
use percent_encoding::percent_decode_str;

#[derive(Clone, PartialEq, Eq)]
pub enum NatsCredentials {
    Anonymous,
    Token(String),
    /// A username and a password.
    UserPassword(String, String),
}

/// A parsed NATS URL.
pub struct NatsUrl {
    /// The servers, which belong to one cluster.
    pub hosts: Vec<ServerAddr>,
    pub credentials: NatsCredentials,
    /// Whether TLS is required.
    pub tls: bool,
}

impl NatsUrl {
    /// Parses `nats://USER:PASSWORD@HOST:PORT,HOST:PORT`, or the same with `tls://`. Returns `None`
    /// if the URL is invalid.
    pub fn parse(url: &str) -> Option<Self> {
        let url = url.trim();
        let (scheme, tls) = match url.split_once("://")?.0 {
            "nats" => ("nats://", false),
            "tls" => ("tls://", true),
            _ => return None,
        };
        let (mut hosts, mut credentials) = (Vec::new(), NatsCredentials::Anonymous);
        for entry in url.split(',') {
            // Each entry may be a complete URL.
            let entry = entry.trim().strip_prefix(scheme).unwrap_or(entry.trim());
            let host = match entry.rsplit_once('@') {
                Some((userinfo, host)) => {
                    let parsed = parse_credentials(userinfo)?;
                    if credentials != NatsCredentials::Anonymous && credentials != parsed {
                        return None;
                    }
                    credentials = parsed;
                    host
                }
                None => entry,
            };
            let host = host.strip_suffix('/').unwrap_or(host);
            if host.is_empty() || host.contains(['/', '?', '#', ':']) && !has_valid_port(host) {
                return None;
            }
            hosts.push(format!("{scheme}{host}").parse().ok()?);
        }
        Some(Self {
            hosts,
            credentials,
            tls,
        })
    }
}

/// Returns whether a host name or bracketed IPv6 address is followed by a valid port. A bracketed
/// address may also have no port.
fn has_valid_port(host: &str) -> bool {
    let rest = host.split_once(']').map_or(host, |(_, rest)| rest);
    match rest.rsplit_once(':') {
        Some((name, port)) => !name.contains([':', '/', '?', '#']) && port.parse::<u16>().is_ok(),
        None => rest.is_empty(),
    }
}

fn parse_credentials(text: &str) -> Option<NatsCredentials> {
    let decoded = |text: &str| {
        let text = percent_decode_str(text).decode_utf8().ok()?;
        Some(text.into_owned())
    };
    Some(match text.split_once(':') {
        Some((user, password)) => NatsCredentials::UserPassword(decoded(user)?, decoded(password)?),
        None => NatsCredentials::Token(decoded(text).filter(|token| !token.is_empty())?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(url: &str) -> Vec<String> {
        let hosts = NatsUrl::parse(url).unwrap().hosts;
        let host = |h: &ServerAddr| format!("{}:{}", h.host(), h.port());
        hosts.iter().map(host).collect()
    }

    #[test]
    fn parses_one_or_several_hosts() {
        assert_eq!(hosts("nats://a"), ["a:4222"]);
        assert_eq!(hosts(" nats://a.b.svc:4333/\n"), ["a.b.svc:4333"]);
        assert_eq!(hosts("tls://u:p@a:1,b:2, c"), ["a:1", "b:2", "c:4222"]);
        assert_eq!(hosts("nats://u:p@a,nats://u:p@b:2"), ["a:4222", "b:2"]);
        assert_eq!(hosts("nats://[::1]:5,[::2]"), ["::1:5", "::2:4222"]);
        assert!(NatsUrl::parse("tls://a").unwrap().tls);
        assert!(!NatsUrl::parse("nats://a").unwrap().tls);
    }

    #[test]
    fn separates_credentials_from_hosts() {
        let credentials_of = |url: &str| {
            let address = NatsUrl::parse(url).unwrap();
            let urls = address.hosts.iter().map(ServerAddr::as_url_str);
            assert!(urls.clone().all(|url| !url.contains('@')));
            address.credentials
        };
        let user = |name: &str, password: &str| {
            NatsCredentials::UserPassword(name.into(), password.into())
        };
        assert!(credentials_of("nats://a") == NatsCredentials::Anonymous);
        assert!(credentials_of("nats://u:p@a") == user("u", "p"));
        assert!(credentials_of("nats://u:p%40%2C%3a%25@a,b") == user("u", "p@,:%"));
        assert!(credentials_of("nats://u:p@q@a") == user("u", "p@q"));
        assert!(credentials_of("nats://u:@a") == user("u", ""));
        assert!(credentials_of("nats://t0k%65n@a") == NatsCredentials::Token("t0ken".into()));
    }

    #[test]
    fn rejects_invalid_urls() {
        for invalid in [
            "",
            "a",
            "a:4222",
            "http://a",
            "ws://a",
            "nats://",
            "nats://u:p@",
            "nats://@a",
            "nats://a,",
            "nats://a/b",
            "nats://a?b",
            "nats://a:b",
            "nats://a:99999",
            "nats://u:p@a,v:q@b",
            "nats://a,tls://b",
            "nats://u:%ff@a",
        ] {
            assert!(NatsUrl::parse(invalid).is_none(), "{invalid}");
        }
    }
}
