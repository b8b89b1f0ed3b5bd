//! Identifies certificate authorities (CAs) by their key identifiers (RFC 5280, 4.2.1.1 and
//! 4.2.1.2).
//!
//! This module only reads identifiers from certificates. It does not verify chains or handle
//! private keys.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::Pem;

/// Maximum number of CAs that are reported. A rotation involves two, or three if another rotation
/// interrupts it.
pub const MOST: usize = 8;

/// Returns the hex key identifiers of the CAs in a PEM bundle, sorted and deduplicated. Entries
/// that are not certificates are skipped.
#[must_use]
pub fn authorities(bundle: &[u8]) -> Vec<String> {
    let all = Pem::iter_from_buffer(bundle)
        .filter_map(Result::ok)
        .filter_map(|pem| id(&pem.parse_x509().ok()?));
    let all: BTreeSet<String> = all.collect();
    all.into_iter().take(MOST).collect()
}

/// Returns the hex key identifier of the CA that signed the first certificate.
#[must_use]
pub fn signer(certificate: &[u8]) -> Option<String> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate).ok()?;
    let parsed = pem.parse_x509().ok()?;
    parsed
        .extensions()
        .iter()
        .find_map(|e| match e.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(known) => {
                known.key_identifier.as_ref().map(|id| hex(id.0))
            }
            _ => None,
        })
}

/// Returns the hex identifier of a CA's own key.
#[must_use]
pub fn id(authority: &X509Certificate<'_>) -> Option<String> {
    authority
        .extensions()
        .iter()
        .find_map(|e| match e.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(own) => Some(hex(own.0)),
            _ => None,
        })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut all, b| {
        let _ = write!(all, "{b:02x}");
        all
    })
}
