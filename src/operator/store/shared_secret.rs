//! Reads the Secret that all Kubernetes clusters of a multi-cluster store share, which holds the CA
//! and a seed for passwords.
//!
//! With it, each operator signs certificates with the same CA and derives the same role passwords,
//! without contacting the others. The contents of the Secret are never logged.

use base64::Engine as _;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rand::RngCore as _;
use ring::hmac;

use super::app_secret;
use crate::common::certificates::{self, Pair, keys};

/// The key of the seed from which passwords are derived unless they are set explicitly.
pub const SEED: &str = "seed";
/// The optional key of the application's password.
pub const PASSWORD: &str = "password";
/// The minimum length of the seed, in bytes.
const SHORTEST: usize = 32;

/// The prefix of the keys that hold the passwords of declared roles.
const ROLE: &str = "role.";

/// Returns the optional key of a declared role's password.
#[must_use]
pub fn key_of(role: &str) -> String {
    format!("{ROLE}{role}")
}

/// Non-sensitive information about the shared Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedFacts {
    /// The identifier of the CA.
    pub authority: String,
    /// A keyed hash for comparing the Secret between clusters. It reveals nothing without the
    /// Secret's contents.
    pub fingerprint: String,
}

/// Validates the shared Secret and returns its non-sensitive information. An error message never
/// contains the Secret's contents.
pub fn facts(name: &str, secret: Option<&Secret>) -> Result<SharedFacts, String> {
    let remedy = "generate it with `kubectl domicile shared-secret STORE`, and apply the same Secret in every cluster";
    let Some(secret) = secret else {
        return Err(format!(
            "Secret {name}, named in spec.sharedSecretRef, does not exist: {remedy}"
        ));
    };
    let unusable =
        |what: &str| format!("Secret {name}, named in spec.sharedSecretRef, {what}: {remedy}");
    let authorities = certificates::authorities(secret);
    let authorities = authorities.ok_or_else(|| {
        unusable("has no valid CA certificate and matching private key in ca.crt and ca.key")
    })?;
    if seed(secret).is_none() {
        return Err(unusable(
            "has no value of at least 32 characters under the key \"seed\"",
        ));
    }
    Ok(SharedFacts {
        authority: authorities.active.id,
        fingerprint: fingerprint(secret),
    })
}

/// Returns an HMAC of the seed and the explicit passwords, keyed with the seed and the CA's private
/// key.
fn fingerprint(secret: &Secret) -> String {
    let data = secret.data.iter().flatten();
    let key = |name: &str| data.clone().find(|(key, _)| *key == name);
    let secrets = [key(SEED), key(keys::ACTIVE.1)].into_iter().flatten();
    let secrets: Vec<u8> = secrets.flat_map(|(_, value)| value.0.clone()).collect();
    let mut all = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &secrets));
    let passwords =
        data.filter(|(key, _)| *key == SEED || *key == PASSWORD || key.starts_with(ROLE));
    for (key, value) in passwords {
        let value = match key.as_str() {
            SEED => value.0.as_slice(),
            // A trailing newline added by an editor does not change a password.
            _ => value.0.trim_ascii_end(),
        };
        for part in [key.as_bytes(), value] {
            all.update(&(part.len() as u64).to_be_bytes());
            all.update(part);
        }
    }
    let sum = all.sign();
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(sum)
}

/// Generates a random 256-bit seed for a new shared Secret.
#[must_use]
pub fn new_seed() -> String {
    let mut bytes = [0u8; 32];
    rand::rng().fill_bytes(&mut bytes);
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

fn seed(secret: &Secret) -> Option<&[u8]> {
    let seed = secret.data.as_ref()?.get(SEED)?;
    Some(seed.0.as_slice()).filter(|seed| seed.len() >= SHORTEST)
}

/// Returns the certificate and private key of the shared CA.
pub fn authority(secret: &Secret) -> anyhow::Result<Pair> {
    certificates::pair(secret, keys::ACTIVE)
}

/// Returns the password stored under `key`, or derives one from the seed. One derived password
/// reveals nothing about another. Errors are user-facing messages.
pub fn password(secret: &Secret, key: &str) -> Result<String, String> {
    if let Some(given) = app_secret::password(secret, key)? {
        return Ok(given);
    }
    let name = secret.name_any();
    let seed = seed(secret).ok_or_else(|| {
        format!("Secret {name} has no value of at least 32 characters under the key \"seed\"")
    })?;
    let made = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), key.as_bytes());
    let text = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(made.as_ref());
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    fn secret(data: &[(&str, &str)]) -> Secret {
        let data = data.iter();
        let data = data.map(|(k, v)| ((*k).to_owned(), ByteString(v.as_bytes().to_vec())));
        Secret {
            data: Some(data.collect()),
            ..Secret::default()
        }
    }

    #[test]
    fn passwords_are_the_same_everywhere_and_say_nothing_of_each_other() {
        let seed = "0123456789abcdef0123456789abcdef";
        let one = secret(&[(SEED, seed)]);
        let (app, role) = (
            password(&one, PASSWORD).unwrap(),
            password(&one, &key_of("billing")).unwrap(),
        );
        assert_eq!(app, password(&secret(&[(SEED, seed)]), PASSWORD).unwrap());
        assert!(app != role && app.len() == 43);
        assert_eq!(
            password(&secret(&[(SEED, seed), (PASSWORD, "own\n")]), PASSWORD).unwrap(),
            "own"
        );
        assert!(password(&secret(&[(SEED, "short")]), PASSWORD).is_err());
    }

    #[test]
    fn what_cannot_be_used_is_said() {
        let said = facts("shared", None).unwrap_err();
        assert!(said.contains("Secret shared") && said.contains("kubectl domicile shared-secret"));
        let authority = certificates::new_authority("s", "n", jiff::Timestamp::now()).unwrap();
        let whole = [
            ("ca.crt", authority.certificate.as_str()),
            ("ca.key", authority.key.as_str()),
        ];
        assert!(
            facts("shared", Some(&secret(&whole)))
                .unwrap_err()
                .contains("under the key \"seed\"")
        );
        let seed = [
            whole[0],
            whole[1],
            (SEED, "0123456789abcdef0123456789abcdef"),
        ];
        let fingerprint = |more: &[(&str, &str)]| {
            let all = [&seed[..], more].concat();
            facts("shared", Some(&secret(&all))).unwrap().fingerprint
        };
        let one = fingerprint(&[(PASSWORD, "own")]);
        assert_eq!(one, fingerprint(&[(PASSWORD, "own\n"), ("note", "x")]));
        assert_ne!(one, fingerprint(&[(PASSWORD, "other")]));
        assert!(
            facts("shared", Some(&secret(&[whole[0], seed[2]])))
                .unwrap_err()
                .contains("no valid CA certificate")
        );
    }
}
