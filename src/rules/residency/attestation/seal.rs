//! Signs and verifies statements with Ed25519, in [DSSE
//! 1.0](https://github.com/secure-systems-lab/dsse/blob/master/protocol.md) envelopes.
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

use super::Statement;

/// The DSSE `payloadType` of an attestation.
pub const PAYLOAD_TYPE: &str = "application/vnd.domicile.attestation.v1+json";

/// The bytes that precede the 32-byte Ed25519 key in a `SubjectPublicKeyInfo` (RFC 8410).
const SPKI: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    #[error("not a valid Ed25519 {0}")]
    Key(&'static str),
    #[error("malformed DSSE envelope: {0}")]
    Envelope(String),
    #[error("the entry is signed with key {named}, but key {expected} was expected")]
    OtherKey {
        named: String,
        expected: String,
    },
    #[error(
        "the signature does not match the entry: the entry was modified, or it was signed with a different key"
    )]
    Signature,
    /// The payload could not be serialized or parsed, or is inconsistent with the chain.
    #[error(
        "failed to read the signed entry, which may have been written by a newer version of Domicile: {0}"
    )]
    Statement(String),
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
        hex(&Sha256::digest(self.der()))
    }

    fn der(&self) -> Vec<u8> {
        [&SPKI[..], &self.0[..]].concat()
    }

    fn from_der(der: &[u8]) -> Result<Self, SealError> {
        der.strip_prefix(&SPKI[..])
            .and_then(|raw| raw.try_into().ok())
            .map(Self)
            .ok_or(SealError::Key("public key"))
    }

    #[must_use]
    pub fn to_pem(&self) -> String {
        pem::encode_config(
            &pem::Pem::new("PUBLIC KEY", self.der()),
            pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
        )
    }

    /// Parses an Ed25519 public key from PEM.
    pub fn from_pem(text: &str) -> Result<Self, SealError> {
        let pem = pem::parse(text).map_err(|_| SealError::Key("public key in PEM format"))?;
        if pem.tag() != "PUBLIC KEY" {
            return Err(SealError::Key("public key in PEM format"));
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
    pub fn open(&self) -> Result<PublicKey, SealError> {
        let der = STANDARD
            .decode(&self.public_key)
            .map_err(|_| SealError::Key("public key"))?;
        let key = PublicKey::from_der(&der)?;
        if key.id() == self.keyid {
            Ok(key)
        } else {
            Err(SealError::OtherKey {
                named: self.keyid.clone(),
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
        reason = "a test that can't go on should say so and stop"
    )]
    pub(crate) fn of_seed(seed: u8) -> Self {
        let mut der = vec![
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22,
            0x04, 0x20,
        ];
        der.extend([seed; 32]);
        Self::from_pem(&pem::encode(&pem::Pem::new("PRIVATE KEY", der))).unwrap()
    }

    /// Parses a PKCS #8 PEM key, as written by `openssl genpkey -algorithm ed25519`. The error
    /// never includes the input.
    pub fn from_pem(text: &str) -> Result<Self, SealError> {
        let wrong = SealError::Key("private key in PEM format (PKCS #8)");
        let pem = pem::parse(text).map_err(|_| wrong.clone())?;
        if pem.tag() != "PRIVATE KEY" {
            return Err(wrong);
        }
        // OpenSSL omits the public key, so it must be derived.
        Ed25519KeyPair::from_pkcs8_maybe_unchecked(pem.contents())
            .map(Self)
            .map_err(|_| wrong)
    }

    #[must_use]
    pub fn public(&self) -> PublicKey {
        let mut raw = [0; 32];
        raw.copy_from_slice(self.0.public_key().as_ref());
        PublicKey(raw)
    }

    /// Signs an attestation.
    pub fn sign(&self, statement: &Statement) -> Result<Envelope, SealError> {
        self.sign_as(PAYLOAD_TYPE, statement)
    }

    /// Signs the JSON of `value` with the given payload type.
    pub fn sign_as(&self, kind: &str, what: &impl Serialize) -> Result<Envelope, SealError> {
        let payload = serde_json::to_vec(what).map_err(|e| SealError::Statement(e.to_string()))?;
        let signature = self.0.sign(&pae(kind, &payload));
        Ok(Envelope {
            payload_type: kind.to_owned(),
            payload: STANDARD.encode(payload),
            signatures: [Signature {
                keyid: self.public().id(),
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
    pub signatures: [Signature; 1],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signature {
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

    fn payload(&self, kind: &str) -> Result<Vec<u8>, SealError> {
        if self.payload_type != kind {
            return Err(SealError::Envelope(format!("expected payloadType {kind}")));
        }
        // The decoder accepts only canonical base64, so a payload has exactly one encoding.
        STANDARD
            .decode(&self.payload)
            .map_err(|e| SealError::Envelope(format!("payload: {e}")))
    }

    /// Returns the hex SHA-256 of the signed bytes (DSSE's pre-authentication encoding). The next
    /// entry refers to this one by this hash.
    pub fn hash(&self) -> Result<String, SealError> {
        let bytes = pae(PAYLOAD_TYPE, &self.payload(PAYLOAD_TYPE)?);
        Ok(hex(&Sha256::digest(bytes)))
    }

    /// Returns the hex SHA-256 of the payload alone. Equivalent to
    /// `jq -r .payload | base64 -d | sha256sum`.
    pub fn payload_digest(&self, kind: &str) -> Result<String, SealError> {
        Ok(hex(&Sha256::digest(self.payload(kind)?)))
    }

    /// Parses the attestation without verifying the signature.
    pub fn read(&self) -> Result<Statement, SealError> {
        self.read_as(PAYLOAD_TYPE)
    }

    /// Parses a payload of the given type without verifying the signature.
    pub fn read_as<T: DeserializeOwned>(&self, kind: &str) -> Result<T, SealError> {
        let payload = self.payload(kind)?;
        serde_json::from_slice(&payload).map_err(|e| SealError::Statement(e.to_string()))
    }

    /// Verifies the signature with `key`, and parses the attestation.
    pub fn open(&self, key: &PublicKey) -> Result<Statement, SealError> {
        self.open_as(PAYLOAD_TYPE, key)
    }

    /// Verifies the signature with `key`, and parses a payload of the given type.
    pub fn open_as<T: DeserializeOwned>(
        &self,
        kind: &str,
        key: &PublicKey,
    ) -> Result<T, SealError> {
        if self.keyid() != key.id() {
            return Err(SealError::OtherKey {
                named: self.keyid().to_owned(),
                expected: key.id(),
            });
        }
        let signature = STANDARD
            .decode(&self.signatures[0].sig)
            .map_err(|e| SealError::Envelope(format!("sig: {e}")))?;
        UnparsedPublicKey::new(&ED25519, key.0)
            .verify(&pae(kind, &self.payload(kind)?), &signature)
            .map_err(|_| SealError::Signature)?;
        self.read_as(kind)
    }
}

/// Returns DSSE's pre-authentication encoding (PAE) of a payload.
fn pae(kind: &str, body: &[u8]) -> Vec<u8> {
    let mut out = format!("DSSEv1 {} {kind} {} ", kind.len(), body.len()).into_bytes();
    out.extend_from_slice(body);
    out
}

/// Encodes bytes as lowercase hexadecimal.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// Returns the hex SHA-256 of a value's JSON.
#[must_use]
pub fn digest(value: &impl Serialize) -> String {
    hex(&Sha256::digest(
        serde_json::to_vec(value).unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the example from the DSSE specification.
    #[test]
    fn the_encoding_is_dsse() {
        let encoded = pae("http://example.com/HelloWorld", b"hello world");
        assert_eq!(
            encoded,
            b"DSSEv1 29 http://example.com/HelloWorld 11 hello world"
        );
    }

    /// The key of RFC 8032, section 7.1, TEST 1, as `openssl` would write it (without the public
    /// key).
    const SECRET: &str = "-----BEGIN PRIVATE KEY-----\n\
        MC4CAQAwBQYDK2VwBCIEIJ1hsZ3v/VpguoRK9JLsLMREScVpezJpGXA7rAMcrn9g\n\
        -----END PRIVATE KEY-----\n";

    #[test]
    fn keys_come_as_openssl_writes_them() {
        let public = SigningKey::from_pem(SECRET).unwrap().public();
        assert_eq!(
            hex(&public.0),
            "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
        );
        assert_eq!(PublicKey::from_pem(&public.to_pem()).unwrap(), public);
        assert_eq!(NamedKey::from(&public).open().unwrap(), public);
        assert!(PublicKey::from_pem(SECRET).is_err());
        assert!(SigningKey::from_pem(&public.to_pem()).is_err());
    }

    #[test]
    fn a_key_under_another_id_is_refused() {
        let public = SigningKey::from_pem(SECRET).unwrap().public();
        let mut named = NamedKey::from(&public);
        named.keyid.replace_range(0..1, "g");
        assert!(named.open().is_err());
    }
}
