//! Issues and inspects the TLS certificates of a store: its own CA, and the leaf certificates of
//! its instances and their clients.
//!
//! This module decides when to renew a leaf certificate. The store controller's `rotation` module
//! decides when to rotate the CA. Each store has its own CA, so its certificates are not valid at
//! any other store. Key material is never logged or cached.

use std::collections::BTreeMap;

use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use sha2::{Digest, Sha256};

use domicile_shared::ca_ids;

const CA_VALIDITY: SignedDuration = SignedDuration::from_hours(24 * 3650);
const LEAF_VALIDITY: SignedDuration = SignedDuration::from_hours(24 * 90);
/// How long before expiry a certificate is renewed. An administrator has this long to notice a
/// failing renewal.
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 30);
/// Certificates are backdated by this much, for clocks that are behind.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);

/// This close to expiry, a certificate is always reissued, even though some instances may not trust
/// the signing CA yet. No peer would accept an expired certificate either.
const FORCE_RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 7);

/// The public properties of a certificate in a Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The [`fingerprint`] of the CA bundle in the same Secret.
    pub bundle_fingerprint: String,
    /// The ID of the CA that signed the certificate.
    pub signer: Option<String>,
    /// The DNS names, sorted.
    pub dns_names: Vec<String>,
}

impl CertificateInfo {
    /// Returns whether the certificate must be reissued: it expires soon, is not valid yet, lacks
    /// one of `names`, or has another signer than the active CA `signer`.
    ///
    /// `trusted` is whether all instances are known to trust `signer`. Until they do, a certificate
    /// from another CA is renewed only if it is about to expire or is not valid yet.
    #[must_use]
    pub fn needs_renewal(
        &self,
        now: Timestamp,
        signer: &str,
        trusted: bool,
        names: &[String],
    ) -> bool {
        let same_signer = self.signer.as_deref() == Some(signer);
        // `not_before` is in the future if the clock was set back after issuance. No peer would
        // accept the certificate.
        let unusable = self.not_before > now || self.is_about_to_expire(now);
        let is_stale = !same_signer
            || self.expires_within(RENEW_BEFORE, now)
            || names.iter().any(|name| !self.dns_names.contains(name));
        unusable || (is_stale && (same_signer || trusted))
    }

    /// Returns whether the certificate is so close to expiry that its renewal must have been
    /// failing for weeks.
    #[must_use]
    pub fn is_about_to_expire(&self, now: Timestamp) -> bool {
        self.expires_within(FORCE_RENEW_BEFORE, now)
    }

    fn expires_within(&self, period: SignedDuration, now: Timestamp) -> bool {
        now.saturating_add(period)
            .is_ok_and(|soon| soon >= self.not_after)
    }
}

/// The public properties of a CA certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaInfo {
    /// The ID by which certificates name this CA as their signer.
    pub id: String,
    pub not_after: Timestamp,
}

/// A store's CAs: the active one and, during a rotation, its successor or predecessors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaSet {
    /// The CA that signs certificates.
    pub active: CaInfo,
    /// The CA that becomes active once it is trusted.
    pub next: Option<CaInfo>,
    /// The IDs of previous CAs that are still trusted.
    pub old: Vec<String>,
    /// The earliest time at which `next` may become active. Clients have until then to load its
    /// certificate. Without `next`, the earliest time at which `old` may be retired.
    pub switch_after: Option<Timestamp>,
    /// The [`fingerprint`] of the CA bundle that instances and clients receive.
    pub bundle_fingerprint: String,
}

/// The data keys and annotation of a store's CA Secret.
pub mod keys {
    /// The entry names for the certificate and the private key of the active CA.
    pub const ACTIVE: (&str, &str) = ("ca.crt", "ca.key");
    /// The entry names for the certificate and the private key of the next CA.
    pub const NEXT: (&str, &str) = ("next.crt", "next.key");
    /// Certificates of the previous CAs.
    pub const OLD: &str = "old.crt";
    /// The annotation with the earliest time at which the next CA may become active.
    pub const SWITCH_AFTER: &str = "domicile.dev/switch-after";
}

/// Parses a store's CA Secret. Returns `None` if the active CA is missing or corrupt.
#[must_use]
pub fn parse_ca_set(secret: &Secret) -> Option<CaSet> {
    let parse_ca = |(certificate, key)| {
        let info = parse_certificate(secret, certificate, key)?;
        let pem = secret.data.as_ref()?.get(certificate)?;
        Some(CaInfo {
            id: ca_ids::bundle_key_ids(&pem.0).into_iter().next()?,
            not_after: info.not_after,
        })
    };
    let old = secret.data.as_ref()?.get(keys::OLD);
    Some(CaSet {
        active: parse_ca(keys::ACTIVE)?,
        next: parse_ca(keys::NEXT),
        old: old
            .map(|o| ca_ids::bundle_key_ids(&o.0))
            .unwrap_or_default(),
        switch_after: secret
            .annotations()
            .get(keys::SWITCH_AFTER)
            .and_then(|at| at.parse().ok()),
        bundle_fingerprint: fingerprint(ca_bundle(secret).as_bytes()),
    })
}

/// Returns all CA certificates of a store's CA Secret as PEM, the active one first. There is only
/// one until the first rotation.
#[must_use]
pub fn ca_bundle(secret: &Secret) -> String {
    // Omit a next CA whose key is corrupt, because it will never sign.
    let next = parse_certificate(secret, keys::NEXT.0, keys::NEXT.1).map(|_| keys::NEXT.0);
    let part = |key: &str| {
        let bytes = secret.data.as_ref()?.get(key)?;
        Some(std::str::from_utf8(&bytes.0).ok()?.to_owned())
    };
    [Some(keys::ACTIVE.0), next, Some(keys::OLD)]
        .into_iter()
        .flatten()
        .filter_map(part)
        .collect()
}

/// A certificate and its private key, in PEM format. Does not implement `Debug`, which would print
/// the key.
pub struct CertKeyPair {
    pub certificate: String,
    pub key: String,
}

/// Parses the certificate in the Secret entry `certificate`, whose private key is in the entry
/// `key`.
///
/// Returns `None` if either is invalid or they do not match, so that a corrupt Secret is recreated.
#[must_use]
pub fn parse_certificate(secret: &Secret, certificate: &str, key: &str) -> Option<CertificateInfo> {
    let data = secret.data.as_ref()?;
    let pem_bytes = &data.get(certificate)?.0;
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem_bytes).ok()?;
    let private_key = KeyPair::from_pem(std::str::from_utf8(&data.get(key)?.0).ok()?).ok()?;
    let bundle = data
        .get("ca.crt")
        .map(|ca| fingerprint(&ca.0))
        .unwrap_or_default();
    let parsed = pem.parse_x509().ok()?;
    if parsed.public_key().raw != private_key.subject_public_key_info() {
        return None;
    }
    let mut names: Vec<String> = parsed
        .subject_alternative_name()
        .ok()
        .flatten()
        .map(|san| {
            san.value
                .general_names
                .iter()
                .filter_map(|name| match name {
                    x509_parser::extensions::GeneralName::DNSName(dns) => Some((*dns).to_owned()),
                    _ => None,
                })
                .collect()
        })
        .unwrap_or_default();
    names.sort();
    Some(CertificateInfo {
        not_before: Timestamp::from_second(parsed.validity().not_before.timestamp()).ok()?,
        not_after: Timestamp::from_second(parsed.validity().not_after.timestamp()).ok()?,
        bundle_fingerprint: bundle,
        signer: ca_ids::issuer_key_id(pem_bytes),
        dns_names: names,
    })
}

/// Reads a certificate and its private key from a Secret. `keys` holds the names of the two
/// entries, in that order.
pub fn read_cert_key_pair(secret: &Secret, keys: (&str, &str)) -> anyhow::Result<CertKeyPair> {
    Ok(CertKeyPair {
        certificate: read_secret_text(secret, keys.0)?,
        key: read_secret_text(secret, keys.1)?,
    })
}

/// Reads a Secret entry as text. Fails if it is missing or not UTF-8.
pub fn read_secret_text(secret: &Secret, key: &str) -> anyhow::Result<String> {
    let bytes = secret
        .data
        .as_ref()
        .and_then(|d| d.get(key))
        .with_context(|| format!("Secret {} has no key {key}", secret.name_any()))?;
    Ok(String::from_utf8(bytes.0.clone())?)
}

/// Removes duplicate and expired CAs from a bundle. Also limits their number, leaving room for the
/// active and the next CA.
#[must_use]
pub fn prune_ca_bundle(bundle: &str, now: Timestamp) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let mut by_id = BTreeMap::new();
    for pem in pem::parse_many(bundle).unwrap_or_default() {
        let Ok((_, parsed)) = x509_parser::parse_x509_certificate(pem.contents()) else {
            continue;
        };
        if let Some(id) = ca_ids::subject_key_id(&parsed)
            && parsed.validity().not_after.timestamp() > now.as_second()
            && by_id.len() < ca_ids::MAX_CAS - 2
        {
            by_id
                .entry(id)
                .or_insert_with(|| pem::encode_config(&pem, config));
        }
    }
    by_id.into_values().collect()
}

/// SHA-256 of a PEM file's bytes, in hex.
#[must_use]
pub fn fingerprint(pem: &[u8]) -> String {
    hex::encode(Sha256::digest(pem))
}

/// Generates a self-signed CA for a store.
pub fn generate_ca(store: &str, namespace: &str, now: Timestamp) -> anyhow::Result<CertKeyPair> {
    let key = KeyPair::generate()?;
    // The hour distinguishes the CA from its successor, for clients that look up a CA by name.
    let hour = now.strftime("%Y-%m-%dT%HZ");
    let mut params = certificate_params(
        &format!("{hour} {store}.{namespace} store authority"),
        &[],
        now,
        CA_VALIDITY,
    )?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(CertKeyPair {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Issues an instance's certificate. The common name is the instance name, so that PostgreSQL can
/// map it to a role.
pub fn issue_instance_certificate(
    ca: &CertKeyPair,
    instance: &str,
    names: &[String],
    now: Timestamp,
) -> anyhow::Result<CertKeyPair> {
    issue_certificate(CertificateUsage::ServerAndClient, ca, instance, names, now)
}

/// The extended key usage of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateUsage {
    Server,
    Client,
    ServerAndClient,
}

/// Issues a leaf certificate. Fails if the CA is corrupt or a name cannot be encoded.
pub fn issue_certificate(
    usage: CertificateUsage,
    ca: &CertKeyPair,
    common_name: &str,
    names: &[String],
    now: Timestamp,
) -> anyhow::Result<CertKeyPair> {
    let issuer = Issuer::from_ca_cert_pem(&ca.certificate, KeyPair::from_pem(&ca.key)?)?;
    let key = KeyPair::generate()?;
    let mut params = certificate_params(common_name, names, now, LEAF_VALIDITY)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = match usage {
        CertificateUsage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
        CertificateUsage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        CertificateUsage::ServerAndClient => vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ],
    };
    params.use_authority_key_identifier_extension = true;
    Ok(CertKeyPair {
        certificate: params.signed_by(&key, &issuer)?.pem(),
        key: key.serialize_pem(),
    })
}

fn certificate_params(
    common_name: &str,
    names: &[String],
    now: Timestamp,
    validity: SignedDuration,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    // X.509 limits the common name to 64 characters. The full names are in the subject alternative
    // names.
    params.distinguished_name.push(
        DnType::CommonName,
        common_name.chars().take(64).collect::<String>(),
    );
    let at = |t: Timestamp| time::OffsetDateTime::from_unix_timestamp(t.as_second());
    params.not_before = at(now.saturating_sub(CLOCK_SKEW)?)?;
    params.not_after = at(now.saturating_add(validity)?)?;
    Ok(params)
}

/// Returns the DNS names for an instance's certificate: those of its own Service and of the `-rw`
/// and `-ro` Services.
#[must_use]
pub fn dns_names(store: &str, namespace: &str, instance: &str) -> Vec<String> {
    use domicile_api::names;
    if instance == names::pooler(store) {
        // The pooler is not an instance, and its certificate must not let it pass for one.
        return service_dns_names(&[instance.to_owned()], namespace);
    }
    service_dns_names(
        &[instance.to_owned(), names::rw(store), names::ro(store)],
        namespace,
    )
}

/// Returns every DNS name by which a client can address the Services, sorted.
#[must_use]
pub fn service_dns_names(services: &[String], namespace: &str) -> Vec<String> {
    let mut names: Vec<String> = services
        .iter()
        .flat_map(|service| {
            [
                service.clone(),
                format!("{service}.{namespace}"),
                format!("{service}.{namespace}.svc"),
                format!("{service}.{namespace}.svc.cluster.local"),
            ]
        })
        .collect();
    names.sort();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn secret(certificate: &str, key: &str, ca: &str) -> Secret {
        let data = [("tls.crt", certificate), ("tls.key", key), ("ca.crt", ca)];
        Secret {
            data: Some(
                data.iter()
                    .map(|(k, v)| ((*k).to_owned(), ByteString(v.as_bytes().to_vec())))
                    .collect(),
            ),
            ..Secret::default()
        }
    }

    fn parse(certificate: &str, key: &str, ca: &str) -> Option<CertificateInfo> {
        parse_certificate(&secret(certificate, key, ca), "tls.crt", "tls.key")
    }

    #[test]
    fn renews_before_expiry_and_on_ca_or_name_change() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let ca = generate_ca("consumers", "records", now).unwrap();
        let names = dns_names("consumers", "records", "consumers-1");
        let leaf = issue_instance_certificate(&ca, "consumers-1", &names, now).unwrap();
        let info = parse(&leaf.certificate, &leaf.key, &ca.certificate).unwrap();
        let id = ca_ids::bundle_key_ids(ca.certificate.as_bytes()).remove(0);
        assert_eq!(info.signer.as_deref(), Some(id.as_str()));
        let after = |days: i64| now + SignedDuration::from_hours(24 * days);

        assert!(!info.needs_renewal(now, &id, false, &names));
        assert!(!info.needs_renewal(after(59), &id, false, &names));
        assert!(info.needs_renewal(after(61), &id, false, &names));
        let before = now - SignedDuration::from_hours(2);
        assert!(
            info.needs_renewal(before, &id, false, &names),
            "the clock went back"
        );
        assert!(info.needs_renewal(now, &id, false, &["new.name".to_owned()]));
        assert!(info.needs_renewal(now, "another", true, &names));
        assert!(
            !info.needs_renewal(after(82), "another", false, &names),
            "the new CA is not trusted yet"
        );
        assert!(
            info.needs_renewal(after(84), "another", false, &names),
            "the old certificate expires within a week"
        );
        assert!(info.is_about_to_expire(after(84)) && !info.is_about_to_expire(after(82)));
    }

    #[test]
    fn parses_and_bundles_active_next_and_old_cas() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let generate = || generate_ca("consumers", "records", now).unwrap();
        let (first, second, third) = (generate(), generate(), generate());
        let id = |pair: &CertKeyPair| ca_ids::bundle_key_ids(pair.certificate.as_bytes()).remove(0);
        let mut secret = secret("", "", &first.certificate);
        let data = secret.data.as_mut().unwrap();
        for (key, value) in [
            ("ca.key", &first.key),
            ("next.crt", &second.certificate),
            ("next.key", &second.key),
            ("old.crt", &third.certificate),
        ] {
            data.insert(key.into(), ByteString(value.as_bytes().to_vec()));
        }
        let ca_set = parse_ca_set(&secret).unwrap();
        assert_eq!(ca_set.active.id, id(&first));
        assert_eq!(ca_set.next.unwrap().id, id(&second));
        assert_eq!(ca_set.old, [id(&third)]);
        let mut ids = [id(&first), id(&second), id(&third)];
        ids.sort();
        let bundle = ca_bundle(&secret);
        assert_eq!(ca_ids::bundle_key_ids(bundle.as_bytes()), ids);
        assert!(bundle.starts_with(&first.certificate));

        let data = secret.data.as_mut().unwrap();
        data.insert("next.key".into(), ByteString(third.key.into_bytes()));
        assert_eq!(parse_ca_set(&secret).unwrap().next, None, "mismatched key");
        secret.data.as_mut().unwrap().remove("ca.key");
        assert_eq!(parse_ca_set(&secret), None);
    }

    #[test]
    fn rejects_corrupt_certificate_or_key() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        let ca = generate_ca("consumers", "records", now).unwrap();
        let other = generate_ca("consumers", "records", now).unwrap();
        assert!(parse(&ca.certificate, &ca.key, "").is_some());
        assert_eq!(
            parse(&ca.certificate, &other.key, ""),
            None,
            "mismatched key"
        );
        assert_eq!(parse(&ca.certificate, "", ""), None, "no key");
        let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        assert_eq!(parse(broken, &ca.key, ""), None);
    }
}
