//! Limits the forms that one IPv4 address or IPv6 /64 can submit to this pod.

use std::net::IpAddr;
use std::num::NonZeroU32;

use axum::http::HeaderMap;
use domicile_gateway::auth::token_auth::rate_limit_key;
use governor::{DefaultKeyedRateLimiter, Quota};
use ipnet::IpNet;

use crate::gateway_client::Failure;

const FORMS_PER_HOUR: NonZeroU32 = NonZeroU32::MIN.saturating_add(59);
const FORWARDED_FOR: &str = "x-forwarded-for";
/// Bounds the limiter's memory. Beyond it, only the gateway's limits apply.
const MAX_TRACKED_ADDRESSES: usize = 200_000;

pub struct VisitorLimiter {
    trusted_proxies: Vec<IpNet>,
    limiter: DefaultKeyedRateLimiter<IpAddr>,
}

impl VisitorLimiter {
    /// Skips invalid ranges, which the operator reports.
    pub fn new(trusted_proxies: &[String]) -> Self {
        Self {
            trusted_proxies: Vec::from_iter(
                trusted_proxies
                    .iter()
                    .filter_map(|range| range.parse().ok()),
            ),
            limiter: DefaultKeyedRateLimiter::keyed(Quota::per_hour(FORMS_PER_HOUR)),
        }
    }

    pub fn check(&self, peer: IpAddr, headers: &HeaderMap) -> Result<(), Failure> {
        if self.limiter.len() >= MAX_TRACKED_ADDRESSES {
            return Ok(());
        }
        let client = self.client_address(peer, headers);
        self.limiter
            .check_key(&rate_limit_key(client))
            .map_err(|_| {
                // All visitors behind a proxy that is not listed share its limit.
                match client == peer
                    && (headers.contains_key(FORWARDED_FOR) || self.is_trusted(peer))
                {
                    true => Failure::ProxyLimit,
                    false => Failure::AddressLimit,
                }
            })
    }

    pub fn evict_idle(&self) {
        self.limiter.retain_recent();
    }

    fn is_trusted(&self, address: IpAddr) -> bool {
        self.trusted_proxies
            .iter()
            .any(|range| range.contains(&address.to_canonical()))
    }

    /// Follows `X-Forwarded-For` from the right, because a visitor can forge all entries before the one
    /// that the outermost trusted proxy added.
    fn client_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let values = headers.get_all(FORWARDED_FOR).iter().rev();
        let mut hops = values
            .flat_map(|value| value.to_str().unwrap_or_default().rsplit(','))
            .map(str::trim);
        let mut client = peer;
        while self.is_trusted(client)
            // Azure's gateways append the port.
            && let Some(hop) = hops.next().and_then(|hop| hop.parse().or(hop.parse::<std::net::SocketAddr>().map(|a| a.ip())).ok())
        {
            client = hop;
        }
        client
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forwarded(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(FORWARDED_FOR.parse().unwrap(), value.parse().unwrap())])
    }

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let limiter = VisitorLimiter::new(&["10.0.0.0/8".to_owned()]);
        for (peer, header, client) in [
            ("192.0.2.1", "198.51.100.7", "192.0.2.1"),
            (
                "10.0.0.1",
                "203.0.113.9, 198.51.100.7, 10.1.1.1",
                "198.51.100.7",
            ),
            ("::ffff:10.0.0.1", "198.51.100.7:4711", "198.51.100.7"),
            ("10.0.0.1", "198.51.100.7, unknown", "10.0.0.1"),
        ] {
            let found = limiter.client_address(peer.parse().unwrap(), &forwarded(header));
            assert_eq!(found.to_string(), client, "{peer} {header}");
        }
    }

    #[test]
    fn limit_names_an_unlisted_proxy() {
        let limiter = VisitorLimiter::new(&[]);
        let check = |peer: &str, headers: &HeaderMap| limiter.check(peer.parse().unwrap(), headers);
        for host in 0..60 {
            assert_eq!(
                check(&format!("2001:db8::{host}"), &HeaderMap::new()),
                Ok(())
            );
        }
        assert_eq!(
            check("2001:db8::ff", &HeaderMap::new()),
            Err(Failure::AddressLimit)
        );
        assert_eq!(
            check("2001:db8::ff", &forwarded("192.0.2.1")),
            Err(Failure::ProxyLimit)
        );
        assert_eq!(check("2001:db8:1::1", &HeaderMap::new()), Ok(()));
    }
}
