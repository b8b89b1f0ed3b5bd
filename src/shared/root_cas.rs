//! The root CAs that verify a server for which no CA is configured.

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use webpki_roots::TLS_SERVER_ROOTS;

/// The environment variable with PEM certificates that are trusted in addition to the public root
/// CAs, such as the CA of a proxy that inspects TLS. It holds the certificates instead of a path,
/// so that the operator can pass it on to pods in any namespace.
pub const EXTRA_CA_VARIABLE: &str = "DOMICILE_EXTRA_CA_CERTS";

/// Returns the built-in public root CAs, the image's CAs and those in [`EXTRA_CA_VARIABLE`].
#[must_use]
pub fn default_roots() -> RootCertStore {
    let extra = std::env::var(EXTRA_CA_VARIABLE).unwrap_or_default();
    combine_roots(rustls_native_certs::load_native_certs().certs, &extra)
}

/// Logs the size of the default trust store, which depends on an image that the user chooses.
pub fn log_default_roots() {
    let roots = default_roots().roots;
    let public = TLS_SERVER_ROOTS.iter().filter(|ca| roots.contains(ca));
    let other = roots.iter().filter(|ca| !TLS_SERVER_ROOTS.contains(ca));
    let (public, other) = (public.count(), other.count());
    tracing::info!(public, other, "loaded the root CAs");
}

/// Like [`default_roots`], as a PEM bundle for client libraries that build their own TLS
/// configuration. They run only in Domicile's image, which has the public root CAs.
///
/// Returns `None` if there are no extra CAs, so that the library's default applies.
#[must_use]
pub fn extended_bundle() -> Option<Vec<u8>> {
    let extra = std::env::var(EXTRA_CA_VARIABLE)
        .ok()
        .filter(|pem| !pem.trim().is_empty())?;
    let blocks: Vec<_> = (rustls_native_certs::load_native_certs().certs.into_iter())
        .chain(parse_bundle(&extra))
        // Some libraries reject the whole bundle if one certificate is invalid.
        .filter(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok())
        .map(|certificate| pem::Pem::new("CERTIFICATE", certificate.to_vec()))
        .collect();
    Some(pem::encode_many(&blocks).into_bytes())
}

fn parse_bundle(pem: &str) -> impl Iterator<Item = CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).flatten()
}

/// The instance manager runs in the user's PostgreSQL image, whose certificates need not include
/// any public root CA.
fn combine_roots(image: Vec<CertificateDer<'_>>, extra: &str) -> RootCertStore {
    let mut roots = RootCertStore::from_iter(TLS_SERVER_ROOTS.iter().cloned());
    roots.add_parsable_certificates(image.into_iter().filter(|der| !is_leaf(der)));
    roots.add_parsable_certificates(parse_bundle(extra));
    roots
}

/// Returns whether a certificate declares that it is not a CA. rustls would still accept anything
/// that it signs, and Debian's PostgreSQL images contain such a certificate with its private key.
fn is_leaf(der: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(der).is_ok_and(|(_, certificate)| {
        matches!(certificate.basic_constraints(), Ok(Some(constraints)) if !constraints.value.ca)
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    fn self_signed(is_ca: IsCa) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        let key = KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().pem()
    }

    /// Returns the roots for an image whose certificate directory holds only `pem`.
    fn roots_of_image(pem: &str, extra: &str) -> RootCertStore {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("only.pem"), pem).unwrap();
        let image = rustls_native_certs::load_certs_from_paths(None, Some(dir.path())).certs;
        assert_eq!(image.len(), 1);
        combine_roots(image, extra)
    }

    #[test]
    fn image_with_only_a_placeholder_certificate_trusts_exactly_the_public_roots() {
        let roots = roots_of_image(&self_signed(IsCa::ExplicitNoCa), "");
        assert_eq!(roots.roots, TLS_SERVER_ROOTS);
        for name in ["Amazon Root CA 1", "GTS Root R1", "DigiCert Global Root G2"] {
            let mut subjects = roots.roots.iter().map(|ca| ca.subject.as_ref());
            assert!(
                subjects.any(|subject| String::from_utf8_lossy(subject).contains(name)),
                "{name}"
            );
        }
    }

    #[test]
    fn private_cas_are_added_to_the_public_roots() {
        let ca = self_signed(IsCa::Ca(BasicConstraints::Unconstrained));
        let roots = roots_of_image(&ca, &self_signed(IsCa::ExplicitNoCa));
        assert_eq!(roots.len(), TLS_SERVER_ROOTS.len() + 2);
        assert_eq!(combine_roots(Vec::new(), "").roots, TLS_SERVER_ROOTS);
    }
}
