//! Parses a NATS URL with one or more hosts, and optionally a username and password or a token.
//!
//! Credentials are removed from the server addresses, which the client would log. The URL never
//! appears in errors.

use async_nats::ServerAddr;
use percent_encoding::percent_decode_str;

#[derive(Clone, PartialEq, Eq)]
pub enum Login {
    Anybody,
    Token(String),
    /// A username and a password.
    User(String, String),
}

/// A parsed NATS URL.
pub struct Address {
    /// The servers, which belong to one cluster.
    pub hosts: Vec<ServerAddr>,
    pub login: Login,
    /// Whether TLS is required.
    pub tls: bool,
}

impl Address {
    /// Parses `nats://USER:PASSWORD@HOST:PORT,HOST:PORT`, or the same with `tls://`. Returns `None`
    /// if the URL is invalid.
    pub fn understand(url: &str) -> Option<Self> {
        let url = url.trim();
        let (scheme, tls) = match url.split_once("://")?.0 {
            "nats" => ("nats://", false),
            "tls" => ("tls://", true),
            _ => return None,
        };
        let (mut hosts, mut login) = (Vec::new(), Login::Anybody);
        for one in url.split(',') {
            // Each entry may be a complete URL.
            let one = one.trim().strip_prefix(scheme).unwrap_or(one.trim());
            let host = match one.rsplit_once('@') {
                Some((user, host)) => {
                    let said = understand_login(user)?;
                    if login != Login::Anybody && login != said {
                        return None;
                    }
                    login = said;
                    host
                }
                None => one,
            };
            let host = host.strip_suffix('/').unwrap_or(host);
            if host.is_empty() || host.contains(['/', '?', '#', ':']) && !has_port(host) {
                return None;
            }
            hosts.push(format!("{scheme}{host}").parse().ok()?);
        }
        Some(Self { hosts, login, tls })
    }
}

/// Returns whether a host name or bracketed IPv6 address is followed by a valid port. A bracketed
/// address may also have no port.
fn has_port(host: &str) -> bool {
    let rest = host.split_once(']').map_or(host, |(_, rest)| rest);
    match rest.rsplit_once(':') {
        Some((name, port)) => !name.contains([':', '/', '?', '#']) && port.parse::<u16>().is_ok(),
        None => rest.is_empty(),
    }
}

fn understand_login(text: &str) -> Option<Login> {
    let decoded = |text: &str| {
        let text = percent_decode_str(text).decode_utf8().ok()?;
        Some(text.into_owned())
    };
    Some(match text.split_once(':') {
        Some((user, password)) => Login::User(decoded(user)?, decoded(password)?),
        None => Login::Token(decoded(text).filter(|token| !token.is_empty())?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(url: &str) -> Vec<String> {
        let hosts = Address::understand(url).unwrap().hosts;
        let host = |h: &ServerAddr| format!("{}:{}", h.host(), h.port());
        hosts.iter().map(host).collect()
    }

    #[test]
    fn urls_have_one_host_or_several() {
        assert_eq!(hosts("nats://a"), ["a:4222"]);
        assert_eq!(hosts(" nats://a.b.svc:4333/\n"), ["a.b.svc:4333"]);
        assert_eq!(hosts("tls://u:p@a:1,b:2, c"), ["a:1", "b:2", "c:4222"]);
        assert_eq!(hosts("nats://u:p@a,nats://u:p@b:2"), ["a:4222", "b:2"]);
        assert_eq!(hosts("nats://[::1]:5,[::2]"), ["::1:5", "::2:4222"]);
        assert!(Address::understand("tls://a").unwrap().tls);
        assert!(!Address::understand("nats://a").unwrap().tls);
    }

    #[test]
    fn who_connects_is_kept_apart_from_the_hosts() {
        let of = |url: &str| {
            let address = Address::understand(url).unwrap();
            let all = address.hosts.iter().map(ServerAddr::as_url_str);
            assert!(all.clone().all(|url| !url.contains('@')));
            address.login
        };
        let user = |name: &str, word: &str| Login::User(name.into(), word.into());
        assert!(of("nats://a") == Login::Anybody);
        assert!(of("nats://u:p@a") == user("u", "p"));
        assert!(of("nats://u:p%40%2C%3a%25@a,b") == user("u", "p@,:%"));
        assert!(of("nats://u:p@q@a") == user("u", "p@q"));
        assert!(of("nats://u:@a") == user("u", ""));
        assert!(of("nats://t0k%65n@a") == Login::Token("t0ken".into()));
    }

    #[test]
    fn what_is_no_url_is_refused() {
        for bad in [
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
            assert!(Address::understand(bad).is_none(), "{bad}");
        }
    }
}
