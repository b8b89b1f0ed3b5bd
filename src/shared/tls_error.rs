//! Turns the TLS handshake errors of any rustls-based client library into messages that name the
//! problem and its remedy.
//!
//! The original error text is never passed on, because it may contain a URL.

use std::error::Error;
use std::io;
use std::sync::Arc;

use rustls::CertificateError;

/// Why a TLS handshake with a server failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsHandshakeError {
    /// The problem and its remedy, phrased to follow the server's name.
    pub message: String,
    /// Whether a retry would fail in the same way.
    pub permanent: bool,
}

impl TlsHandshakeError {
    /// Searches an error's source chain for a TLS failure. `remedy` tells the user where to
    /// configure an unknown CA.
    #[must_use]
    pub fn from_error(error: &(dyn Error + 'static), remedy: &str) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(error) = error.downcast_ref::<rustls::Error>() {
                return Some(Self::from_rustls(error, remedy));
            }
            let io = error.downcast_ref::<io::Error>();
            if io.is_some_and(|e| e.to_string() == HANDSHAKE_EOF) {
                return Some(Self::connection_closed());
            }
            // Neither `io::Error` nor `Arc` returns the error that it wraps from `source()`.
            let inner = io.and_then(io::Error::get_ref);
            let shared = error.downcast_ref::<Arc<dyn Error + Send + Sync>>();
            let inner = inner.or(shared.map(|shared| &**shared));
            cause = match inner {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        None
    }

    /// Like [`Self::from_error`], for clients that expose only an error message.
    #[must_use]
    pub fn from_message(text: &str, remedy: &str) -> Option<Self> {
        if text.contains(HANDSHAKE_EOF) {
            return Some(Self::connection_closed());
        }
        if text.contains("received corrupt message") {
            return Some(Self::not_tls());
        }
        let (_, text) = text.split_once("invalid peer certificate: ")?;
        let known_errors = [
            ("UnknownIssuer", CertificateError::UnknownIssuer),
            ("BadSignature", CertificateError::BadSignature),
            (
                "certificate not valid for name",
                CertificateError::NotValidForName,
            ),
            ("certificate expired", CertificateError::Expired),
            ("certificate not valid yet", CertificateError::NotValidYet),
        ];
        let cert_error = known_errors
            .into_iter()
            .find(|(start, _)| text.starts_with(start));
        Some(match cert_error {
            Some((_, cert_error)) => Self::from_certificate_error(&cert_error, remedy),
            None if text.contains(CA_USED_AS_END_ENTITY) => {
                Self::new_permanent(CA_AS_SERVER_CERT_MESSAGE)
            }
            None => Self::new_permanent(INVALID_CERT_MESSAGE),
        })
    }

    fn from_rustls(error: &rustls::Error, remedy: &str) -> Self {
        match error {
            rustls::Error::InvalidCertificate(cert_error) => {
                Self::from_certificate_error(cert_error, remedy)
            }
            rustls::Error::InvalidMessage(_) => Self::not_tls(),
            rustls::Error::AlertReceived(_) => Self::new_permanent(
                "aborted the TLS handshake; check whether it requires a client certificate or a different TLS version",
            ),
            _ => Self::new_permanent("did not negotiate TLS 1.2 or 1.3"),
        }
    }

    fn from_certificate_error(cert_error: &CertificateError, remedy: &str) -> Self {
        let message = match cert_error {
            // `BadSignature` means that the trusted CA has the issuer's name but a different key.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                let message = format!("presented a certificate signed by an unknown CA; {remedy}");
                return Self {
                    message,
                    permanent: true,
                };
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "presented a certificate that is not valid for its host name; connect with a name that the certificate lists"
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "presented an expired certificate; renew the certificate"
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "presented a certificate that is not yet valid; check this node's clock"
            }
            cert_error if format!("{cert_error:?}").contains(CA_USED_AS_END_ENTITY) => {
                CA_AS_SERVER_CERT_MESSAGE
            }
            _ => INVALID_CERT_MESSAGE,
        };
        Self::new_permanent(message)
    }

    fn not_tls() -> Self {
        Self::new_permanent(
            "does not use TLS on this port; enable TLS on the server, or connect without TLS",
        )
    }

    /// Not permanent, because a server that is shutting down also closes the connection.
    fn connection_closed() -> Self {
        Self {
            message: "closed the connection during the TLS handshake; check that it uses TLS on this port".into(),
            permanent: false,
        }
    }

    fn new_permanent(message: &str) -> Self {
        Self {
            message: message.to_owned(),
            permanent: true,
        }
    }
}

/// The error text of tokio-rustls when the connection closes during the handshake.
const HANDSHAKE_EOF: &str = "tls handshake eof";
const CA_USED_AS_END_ENTITY: &str = "CaUsedAsEndEntity";
const CA_AS_SERVER_CERT_MESSAGE: &str = "presented a CA certificate as its server certificate (`openssl req -x509` creates CA certificates by \
    default); use a separate server certificate that is signed by the CA and has basicConstraints=CA:FALSE";
const INVALID_CERT_MESSAGE: &str = "presented an invalid certificate";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_tls_error_through_wrappers() {
        let unknown = || rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let io = || io::Error::new(io::ErrorKind::InvalidData, unknown());
        let shared: Arc<dyn Error + Send + Sync> = Arc::new(io());
        let nested = io::Error::other(io());
        let errors: [&(dyn Error + 'static); 4] = [&unknown(), &io(), &shared, &nested];
        for error in errors {
            let found = TlsHandshakeError::from_error(error, "add the CA").unwrap();
            assert!(
                found.permanent && found.message.ends_with("; add the CA"),
                "{found:?}"
            );
        }
        assert_eq!(
            TlsHandshakeError::from_error(&io::Error::other("x"), ""),
            None
        );
    }

    #[test]
    fn message_parsing_matches_typed_error() {
        for cert_error in [
            CertificateError::UnknownIssuer,
            CertificateError::BadSignature,
            CertificateError::ExpiredContext {
                time: rustls::pki_types::UnixTime::now(),
                not_after: rustls::pki_types::UnixTime::now(),
            },
            CertificateError::Revoked,
        ] {
            let error = rustls::Error::InvalidCertificate(cert_error);
            let parsed =
                TlsHandshakeError::from_message(&format!("I/O error: {error}"), "x").unwrap();
            assert_eq!(parsed, TlsHandshakeError::from_rustls(&error, "x"));
        }
        assert_eq!(
            TlsHandshakeError::from_message("connection refused", "x"),
            None
        );
    }
}
