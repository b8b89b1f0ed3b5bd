//! Identifies CAs by their key identifiers (RFC 5280, 4.2.1.1 and 4.2.1.2), so that the operator
//! can track which CAs are trusted and in use during a CA rotation.
//!
//! This module only reads identifiers from certificates. It does not verify chains or handle
//! private keys.

use std::collections::BTreeSet;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::Pem;

/// Maximum number of CAs that are reported. A rotation involves two, or three if another rotation
/// interrupts it.
pub const MAX_CAS: usize = 8;

/// Returns the hex key identifiers of the CAs in a PEM bundle, sorted and deduplicated. Entries
/// that are not certificates are skipped.
#[must_use]
pub fn bundle_key_ids(bundle: &[u8]) -> Vec<String> {
    let ids = Pem::iter_from_buffer(bundle)
        .filter_map(Result::ok)
        .filter_map(|pem| subject_key_id(&pem.parse_x509().ok()?));
    let ids: BTreeSet<String> = ids.collect();
    ids.into_iter().take(MAX_CAS).collect()
}

/// Returns the hex key identifier of the CA that signed the first certificate.
#[must_use]
pub fn issuer_key_id(certificate: &[u8]) -> Option<String> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate).ok()?;
    let parsed = pem.parse_x509().ok()?;
    parsed
        .extensions()
        .iter()
        .find_map(|e| match e.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(extension) => extension
                .key_identifier
                .as_ref()
                .map(|id| hex::encode(id.0)),
            _ => None,
        })
}

/// Returns the hex identifier of a CA's own key.
#[must_use]
pub fn subject_key_id(ca: &X509Certificate<'_>) -> Option<String> {
    ca.extensions()
        .iter()
        .find_map(|e| match e.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key_id) => Some(hex::encode(key_id.0)),
            _ => None,
        })
}
