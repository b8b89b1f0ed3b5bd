//! Signs and verifies the operator's statements for auditors: attestations (of where data is
//! located), reports of failover drills, and audit log checkpoints. They are signed with Ed25519,
//! in Dead Simple Signing Envelopes ([DSSE
//! 1.0](https://github.com/secure-systems-lab/dsse/blob/master/protocol.md)).
//!
//! DSSE signs the exact payload bytes, so verification does not depend on JSON formatting. It also
//! signs the payload type, so a drill report signed with the same key cannot pass as an
//! attestation. The implementation is `ring`, as for TLS.
//!
//! The private key type has no `Debug` implementation and is never serialized here.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::AttestationStatement;

/// The DSSE `payloadType` of an attestation.
pub const PAYLOAD_TYPE: &str = "application/vnd.domicile.attestation.v1+json";

/// The bytes that precede the 32-byte Ed25519 key in a `SubjectPublicKeyInfo` (RFC 8410).
const SPKI_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SigningError {
    #[error("not a valid Ed25519 {0}")]
    InvalidKey(&'static str),
    #[error("malformed DSSE envelope: {0}")]
    MalformedEnvelope(String),
    #[error("the entry is signed with key {actual}, but key {expected} was expected")]
    KeyMismatch { actual: String, expected: String },
    #[error(
        "the signature does not match the entry: the entry was modified, or it was signed with a different key"
    )]
    InvalidSignature,
    /// The payload could not be serialized or parsed, or is inconsistent with the chain.
    #[error(
        "failed to read the signed entry, which may have been written by a newer version of Domicile: {0}"
    )]
    InvalidPayload(String),
}

/// An Ed25519 public key.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKey([u8; 32]);

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKey({})", self.id())
    }
}

impl PublicKey {
    /// Returns the hex SHA-256 of the key's `SubjectPublicKeyInfo`. Equivalent to `openssl pkey
    /// -pubin -in KEY.pem -outform DER | sha256sum`.
    #[must_use]
    pub fn id(&self) -> String {
        hex::encode(Sha256::digest(self.der()))
    }

    fn der(&self) -> Vec<u8> {
        [&SPKI_PREFIX[..], &self.0[..]].concat()
    }

    fn from_der(der: &[u8]) -> Result<Self, SigningError> {
        der.strip_prefix(&SPKI_PREFIX[..])
            .and_then(|raw| raw.try_into().ok())
            .map(Self)
            .ok_or(SigningError::InvalidKey("public key"))
    }

    #[must_use]
    pub fn to_pem(&self) -> String {
        pem::encode_config(
            &pem::Pem::new("PUBLIC KEY", self.der()),
            pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
        )
    }

    /// Parses an Ed25519 public key from PEM.
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        let pem =
            pem::parse(text).map_err(|_| SigningError::InvalidKey("public key in PEM format"))?;
        if pem.tag() != "PUBLIC KEY" {
            return Err(SigningError::InvalidKey("public key in PEM format"));
        }
        Self::from_der(pem.contents())
    }
}

/// A public key with its ID, in the form that documents contain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NamedKey {
    /// [`PublicKey::id`].
    pub keyid: String,
    /// The base64 `SubjectPublicKeyInfo`.
    pub public_key: String,
}

impl From<&PublicKey> for NamedKey {
    fn from(key: &PublicKey) -> Self {
        Self {
            keyid: key.id(),
            public_key: STANDARD.encode(key.der()),
        }
    }
}

impl NamedKey {
    /// Decodes the key. Fails if it is not an Ed25519 key or does not match `keyid`.
    pub fn decode(&self) -> Result<PublicKey, SigningError> {
        let der = STANDARD
            .decode(&self.public_key)
            .map_err(|_| SigningError::InvalidKey("public key"))?;
        let key = PublicKey::from_der(&der)?;
        if key.id() == self.keyid {
            Ok(key)
        } else {
            Err(SigningError::KeyMismatch {
                actual: self.keyid.clone(),
                expected: key.id(),
            })
        }
    }
}

/// An Ed25519 private key. Does not implement `Debug`, so that it cannot be logged.
pub struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Creates a test key in which every byte is `seed`. Omits the public key, as OpenSSL does.
    #[cfg(test)]
    #[allow(
        clippy::unwrap_used,
        reason = "a test should panic if its key is invalid"
    )]
    pub(crate) fn from_seed(seed: u8) -> Self {
        let mut der = vec![
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22,
            0x04, 0x20,
        ];
        der.extend([seed; 32]);
        Self::from_pem(&pem::encode(&pem::Pem::new("PRIVATE KEY", der))).unwrap()
    }

    /// Parses a PKCS #8 PEM key, as written by `openssl genpkey -algorithm ed25519`. The error
    /// never includes the input.
    pub fn from_pem(text: &str) -> Result<Self, SigningError> {
        let error = SigningError::InvalidKey("private key in PEM format (PKCS #8)");
        let pem = pem::parse(text).map_err(|_| error.clone())?;
        if pem.tag() != "PRIVATE KEY" {
            return Err(error);
        }
        // OpenSSL omits the public key, so it must be derived.
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(pem.contents())
            .map(Self)
            .map_err(|_| error)
    }

    #[must_use]
    pub fn public_key(&self) -> PublicKey {
        let mut raw = [0; 32];
        raw.copy_from_slice(self.0.public_key().as_ref());
        PublicKey(raw)
    }

    /// Signs an attestation.
    pub fn sign(&self, statement: &AttestationStatement) -> Result<Envelope, SigningError> {
        self.sign_as(PAYLOAD_TYPE, statement)
    }

    /// Signs the JSON of `value` with the given payload type.
    pub fn sign_as(
        &self,
        payload_type: &str,
        value: &impl Serialize,
    ) -> Result<Envelope, SigningError> {
        let payload =
            serde_json::to_vec(value).map_err(|e| SigningError::InvalidPayload(e.to_string()))?;
        let signature = self.0.sign(&pae(payload_type, &payload));
        Ok(Envelope {
            payload_type: payload_type.to_owned(),
            payload: STANDARD.encode(payload),
            signatures: [EnvelopeSignature {
                keyid: self.public_key().id(),
                sig: STANDARD.encode(signature.as_ref()),
            }],
        })
    }
}

/// A DSSE envelope: a payload and its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Envelope {
    /// [`PAYLOAD_TYPE`] for an attestation.
    pub payload_type: String,
    /// The signed JSON, in base64.
    pub payload: String,
    /// Exactly one signature is supported.
    pub signatures: [EnvelopeSignature; 1],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EnvelopeSignature {
    /// The [`PublicKey::id`] of the signing key.
    pub keyid: String,
    /// The base64 Ed25519 signature of the pre-authentication encoding.
    pub sig: String,
}

impl Envelope {
    /// Returns the ID of the key that the envelope claims to be signed with.
    #[must_use]
    pub fn keyid(&self) -> &str {
        &self.signatures[0].keyid
    }

    fn decode_payload(&self, payload_type: &str) -> Result<Vec<u8>, SigningError> {
        if self.payload_type != payload_type {
            return Err(SigningError::MalformedEnvelope(format!(
                "expected payloadType {payload_type}"
            )));
        }
        // The decoder accepts only canonical base64, so a payload has exactly one encoding.
        STANDARD
            .decode(&self.payload)
            .map_err(|e| SigningError::MalformedEnvelope(format!("payload: {e}")))
    }

    /// Returns the hex SHA-256 of the signed bytes (DSSE's pre-authentication encoding). The next
    /// entry refers to this one by this hash.
    pub fn hash(&self) -> Result<String, SigningError> {
        let bytes = pae(PAYLOAD_TYPE, &self.decode_payload(PAYLOAD_TYPE)?);
        Ok(hex::encode(Sha256::digest(bytes)))
    }

    /// Returns the hex SHA-256 of the payload alone. Equivalent to
    /// `jq -r .payload | base64 -d | sha256sum`.
    pub fn payload_digest(&self, payload_type: &str) -> Result<String, SigningError> {
        Ok(hex::encode(Sha256::digest(
            self.decode_payload(payload_type)?,
        )))
    }

    /// Parses the attestation without verifying the signature.
    pub fn read_unverified(&self) -> Result<AttestationStatement, SigningError> {
        self.read_unverified_as(PAYLOAD_TYPE)
    }

    /// Parses a payload of the given type without verifying the signature.
    pub fn read_unverified_as<T: DeserializeOwned>(
        &self,
        payload_type: &str,
    ) -> Result<T, SigningError> {
        let payload = self.decode_payload(payload_type)?;
        serde_json::from_slice(&payload).map_err(|e| SigningError::InvalidPayload(e.to_string()))
    }

    /// Verifies the signature with `key`, and parses the attestation.
    pub fn verify(&self, key: &PublicKey) -> Result<AttestationStatement, SigningError> {
        self.verify_as(PAYLOAD_TYPE, key)
    }

    /// Verifies the signature with `key`, and parses a payload of the given type.
    pub fn verify_as<T: DeserializeOwned>(
        &self,
        payload_type: &str,
        key: &PublicKey,
    ) -> Result<T, SigningError> {
        if self.keyid() != key.id() {
            return Err(SigningError::KeyMismatch {
                actual: self.keyid().to_owned(),
                expected: key.id(),
            });
        }
        let signature = STANDARD
            .decode(&self.signatures[0].sig)
            .map_err(|e| SigningError::MalformedEnvelope(format!("sig: {e}")))?;
        UnparsedPublicKey::new(&ED25519, key.0)
            .verify(
                &pae(payload_type, &self.decode_payload(payload_type)?),
                &signature,
            )
            .map_err(|_| SigningError::InvalidSignature)?;
        self.read_unverified_as(payload_type)
    }
}

/// Returns DSSE's pre-authentication encoding (PAE) of a payload.
fn pae(payload_type: &str, body: &[u8]) -> Vec<u8> {
    let mut out = format!(
        "DSSEv1 {} {payload_type} {} ",
        payload_type.len(),
        body.len()
    )
    .into_bytes();
    out.extend_from_slice(body);
    out
}

/// Returns the hex SHA-256 of a value's JSON.
#[must_use]
pub fn json_digest(value: &impl Serialize) -> String {
    hex::encode(Sha256::digest(
        serde_json::to_vec(value).unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the example from the DSSE specification.
    #[test]
    fn pae_matches_dsse_specification() {
        let encoded = pae("http://example.com/HelloWorld", b"hello world");
        assert_eq!(
            encoded,
            b"DSSEv1 29 http://example.com/HelloWorld 11 hello world"
        );
    }

    /// The key of RFC 8032, section 7.1, TEST 1, as `openssl` would write it (without the public
    /// key).
    const PRIVATE_KEY_PEM: &str = "-----BEGIN PRIVATE KEY-----\n\
        MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g\n\
        -----END PRIVATE KEY-----\n";

    #[test]
    fn parses_keys_in_openssl_format() {
        let public = SigningKey::from_pem(PRIVATE_KEY_PEM).unwrap().public_key();
        assert_eq!(
            hex::encode(public.0),
            "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
        );
        assert_eq!(PublicKey::from_pem(&public.to_pem()).unwrap(), public);
        assert_eq!(NamedKey::from(&public).decode().unwrap(), public);
        assert!(PublicKey::from_pem(PRIVATE_KEY_PEM).is_err());
        assert!(SigningKey::from_pem(&public.to_pem()).is_err());
    }

    #[test]
    fn rejects_key_with_mismatched_id() {
        let public = SigningKey::from_pem(PRIVATE_KEY_PEM).unwrap().public_key();
        let mut named = NamedKey::from(&public);
        named.keyid.replace_range(0..1, "g");
        assert!(named.decode().is_err());
    }
}
