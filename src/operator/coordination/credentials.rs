//! Derives the operator's credentials for a coordination database from the store's CAs.
//!
//! The document carries an HMAC whose key derives from the CA's private key, which only operators
//! hold. An instance or a database administrator therefore cannot forge a document, for example to
//! request an encryption key. During a CA rotation, the document carries one MAC for each CA.

use anyhow::ensure;
use jiff::Timestamp;
use kube::ResourceExt;
use ring::hmac;

use crate::common::certificates::{self, CertKeyPair, keys};
use crate::common::client_identity;
use crate::common::context::Context;
use domicile_api::PrivacyDataStore;
use domicile_coordination::schema;
use domicile_shared::postgres::ClientIdentity;

pub(super) struct Credentials {
    /// The active CA, followed by its successor if there is one.
    cas: Vec<CertKeyPair>,
    bundle: String,
    mac_keys: Vec<hmac::Key>,
}

impl Credentials {
    pub(super) async fn load(ctx: &Context, store: &PrivacyDataStore) -> anyhow::Result<Self> {
        let secret = client_identity::get_ca_secret(ctx, store).await?;
        let cas = [keys::ACTIVE, keys::NEXT]
            .into_iter()
            .filter(|(crt, key)| certificates::parse_certificate(&secret, crt, key).is_some())
            .map(|entries| certificates::read_cert_key_pair(&secret, entries))
            .collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(
            !cas.is_empty(),
            "Secret {} has no valid CA",
            secret.name_any()
        );
        Self::new(cas, certificates::ca_bundle(&secret), &store.name_any())
    }

    pub(super) fn new(cas: Vec<CertKeyPair>, bundle: String, store: &str) -> anyhow::Result<Self> {
        let derive = |ca: &CertKeyPair| {
            // The decoded key is the same regardless of the PEM file's line endings.
            let key = hmac::Key::new(hmac::HMAC_SHA256, pem::parse(&ca.key)?.contents());
            let derived = hmac::sign(&key, format!("domicile coordination {store}").as_bytes());
            anyhow::Ok(hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref()))
        };
        let mac_keys = cas.iter().map(derive).collect::<Result<_, _>>()?;
        Ok(Self {
            cas,
            bundle,
            mac_keys,
        })
    }

    /// Issues a client certificate from each CA. A cluster that was rebuilt during a rotation does
    /// not know which of them the primary trusts.
    pub(super) fn identities(&self, now: Timestamp) -> anyhow::Result<Vec<ClientIdentity>> {
        let issue = |ca| client_identity::issue(ca, self.bundle.clone(), schema::ROLE, now);
        self.cas.iter().map(issue).collect()
    }

    pub(super) fn sign(&self, document: &str) -> Vec<String> {
        let sign = |key| hex::encode(hmac::sign(key, document.as_bytes()));
        self.mac_keys.iter().map(sign).collect()
    }

    pub(super) fn verify(&self, document: &str, macs: &[String]) -> bool {
        let is_valid = |mac: Vec<u8>| {
            let mut keys = self.mac_keys.iter();
            keys.any(|key| hmac::verify(key, document.as_bytes(), &mac).is_ok())
        };
        document == schema::INITIAL_DOCUMENT || macs.iter().flat_map(hex::decode).any(is_valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_verifies_only_for_its_store_and_with_a_ca_that_signed_it() {
        let [old, new] = [(); 2].map(|()| certificates::generate_ca("s", "n", Timestamp::now()));
        let (old, new) = (old.unwrap(), new.unwrap());
        let holding = |cas: &[&CertKeyPair], store| {
            let copy = |ca: &&CertKeyPair| CertKeyPair {
                certificate: ca.certificate.clone(),
                key: ca.key.clone(),
            };
            Credentials::new(cas.iter().map(copy).collect(), String::new(), store).unwrap()
        };
        let during_rotation = holding(&[&old, &new], "s").sign("text");
        for ca in [&old, &new] {
            assert!(holding(&[ca], "s").verify("text", &during_rotation));
            assert!(!holding(&[ca], "s").verify("edited", &during_rotation));
            assert!(!holding(&[ca], "other").verify("text", &during_rotation));
        }
        let retired = holding(&[&old], "s").sign("text");
        assert!(!holding(&[&new], "s").verify("text", &retired));
    }
}
