//! Turns the TLS errors of any client library into actionable messages.
//!
//! The original error text is never passed on, because it may contain a URL.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rustls::CertificateError;

/// Why a TLS handshake with a server failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsTrouble {
    /// The problem and its remedy, phrased to follow the server's name.
    pub words: String,
    /// Whether a retry would fail in the same way.
    pub lasts: bool,
}

impl TlsTrouble {
    /// Searches an error's source chain for a TLS failure. `remedy` tells the user where to
    /// configure an unknown CA.
    #[must_use]
    pub fn find(error: &(dyn Error + 'static), remedy: &str) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(error) = error.downcast_ref::<rustls::Error>() {
                return Some(Self::of(error, remedy));
            }
            let io = error.downcast_ref::<io::Error>();
            if io.is_some_and(|e| e.to_string() == EOF) {
                return Some(Self::ended());
            }
            // Neither `io::Error` nor `Arc` returns the error that it wraps from `source()`.
            let within = io.and_then(io::Error::get_ref);
            let shared = error.downcast_ref::<Arc<dyn Error + Send + Sync>>();
            let within = within.or(shared.map(|shared| &**shared));
            cause = match within {
                Some(within) => Some(within),
                None => error.source(),
            };
        }
        None
    }

    /// Like [`Self::from_error`], for clients that expose only an error message.
    #[must_use]
    pub fn read(text: &str, remedy: &str) -> Option<Self> {
        use CertificateError as Why;
        if text.contains(EOF) {
            return Some(Self::ended());
        }
        if text.contains("received corrupt message") {
            return Some(Self::speaks_none());
        }
        let (_, text) = text.split_once("invalid peer certificate: ")?;
        let whys = [
            ("UnknownIssuer", Why::UnknownIssuer),
            ("BadSignature", Why::BadSignature),
            ("certificate not valid for name", Why::NotValidForName),
            ("certificate expired", Why::Expired),
            ("certificate not valid yet", Why::NotValidYet),
        ];
        let why = whys.into_iter().find(|(start, _)| text.starts_with(start));
        Some(match why {
            Some((_, why)) => Self::of_certificate(&why, remedy),
            None if text.contains(CA_ITSELF) => Self::lasting(AUTHORITY_ITSELF),
            None => Self::lasting(UNUSABLE),
        })
    }

    fn of(error: &rustls::Error, remedy: &str) -> Self {
        match error {
            rustls::Error::InvalidCertificate(why) => Self::of_certificate(why, remedy),
            rustls::Error::InvalidMessage(_) => Self::speaks_none(),
            rustls::Error::AlertReceived(_) => Self::lasting(
                "aborted the TLS handshake; check whether it requires a client certificate or a different TLS version",
            ),
            _ => Self::lasting("did not negotiate TLS 1.2 or 1.3"),
        }
    }

    fn of_certificate(why: &CertificateError, remedy: &str) -> Self {
        use CertificateError as Why;
        let words = match why {
            // `BadSignature` means that the trusted CA has the issuer's name but a different key.
            Why::UnknownIssuer | Why::BadSignature => {
                let words = format!("presented a certificate signed by an unknown CA; {remedy}");
                return Self { words, lasts: true };
            }
            Why::NotValidForName | Why::NotValidForNameContext { .. } => {
                "presented a certificate that is not valid for its host name; connect with a name that the certificate lists"
            }
            Why::Expired | Why::ExpiredContext { .. } => {
                "presented an expired certificate; renew the certificate"
            }
            Why::NotValidYet | Why::NotValidYetContext { .. } => {
                "presented a certificate that is not yet valid; check this node's clock"
            }
            why if format!("{why:?}").contains(CA_ITSELF) => AUTHORITY_ITSELF,
            _ => UNUSABLE,
        };
        Self::lasting(words)
    }

    fn speaks_none() -> Self {
        Self::lasting(
            "does not use TLS on this port; enable TLS on the server, or connect without TLS",
        )
    }

    /// Not permanent, because a server that is shutting down also closes the connection.
    fn ended() -> Self {
        Self {
            words: "closed the connection during the TLS handshake; check that it uses TLS on this port".into(),
            lasts: false,
        }
    }

    fn lasting(words: &str) -> Self {
        Self {
            words: words.to_owned(),
            lasts: true,
        }
    }
}

/// The error text of tokio-rustls when the connection closes during the handshake.
const EOF: &str = "tls handshake eof";
const CA_ITSELF: &str = "CaUsedAsEndEntity";
const AUTHORITY_ITSELF: &str = "presented a CA certificate as its server certificate (`openssl req -x509` creates CA certificates by \
    default); use a separate server certificate that is signed by the CA and has basicConstraints=CA:FALSE";
const UNUSABLE: &str = "presented an invalid certificate";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_wrap_the_error_in_their_own_ways() {
        let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let io = || io::Error::new(io::ErrorKind::InvalidData, unknown());
        let shared: Arc<dyn Error + Send + Sync> = Arc::new(io());
        let twice = io::Error::other(io());
        let all: [&(dyn Error + 'static); 4] = [&unknown(), &io(), &shared, &twice];
        for error in all {
            let found = TlsTrouble::find(error, "do this").unwrap();
            assert!(
                found.lasts && found.words.ends_with("; do this"),
                "{found:?}"
            );
        }
        assert_eq!(TlsTrouble::find(&io::Error::other("x"), ""), None);
    }

    #[test]
    fn a_text_says_the_same_as_the_error_that_it_is_of() {
        use CertificateError as Why;
        for why in [
            Why::UnknownIssuer,
            Why::BadSignature,
            Why::ExpiredContext {
                time: rustls::pki_types::UnixTime::now(),
                not_after: rustls::pki_types::UnixTime::now(),
            },
            Why::Revoked,
        ] {
            let error = rustls::Error::InvalidCertificate(why);
            let read = TlsTrouble::read(&format!("I/O error: {error}"), "x").unwrap();
            assert_eq!(read, TlsTrouble::of(&error, "x"));
        }
        assert_eq!(TlsTrouble::read("connection refused", "x"), None);
    }
}
