//! SASL authentication with PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512 (RFC 5802, RFC 7677).
//!
//! With SCRAM, the broker must also prove that it knows the password. Errors and `Debug` output
//! never contain the username, the password or the broker's error message.

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kafka_protocol::error::ParseResponseErrorCode as _;
use kafka_protocol::messages::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use ring::{digest, hmac, pbkdf2};

use super::connection::Connection;
use domicile_api::rights_targets::SaslMechanism;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Upper limit on the iteration count that a broker may request. It is above any real
/// configuration, and bounds the worker's CPU time.
const MOST_ROUNDS: u32 = 1_000_000;

#[derive(Clone)]
pub struct Login {
    pub mechanism: SaslMechanism,
    pub username: String,
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(..)")
    }
}

/// The hash algorithms of one SCRAM mechanism.
#[derive(Clone, Copy)]
struct Scram {
    hmac: hmac::Algorithm,
    digest: &'static digest::Algorithm,
    rounds: pbkdf2::Algorithm,
}

fn sha256() -> Scram {
    Scram {
        hmac: hmac::HMAC_SHA256,
        digest: &digest::SHA256,
        rounds: pbkdf2::PBKDF2_HMAC_SHA256,
    }
}

fn sha512() -> Scram {
    Scram {
        hmac: hmac::HMAC_SHA512,
        digest: &digest::SHA512,
        rounds: pbkdf2::PBKDF2_HMAC_SHA512,
    }
}

/// Performs the SASL handshake and authentication on a new connection.
pub async fn log_in(connection: &mut Connection, login: &Login) -> Result<(), TargetError> {
    let (name, scram) = match login.mechanism {
        SaslMechanism::Plain => ("PLAIN", None),
        SaslMechanism::ScramSha256 => ("SCRAM-SHA-256", Some(sha256())),
        SaslMechanism::ScramSha512 => ("SCRAM-SHA-512", Some(sha512())),
    };
    let question = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(name));
    let answer: SaslHandshakeResponse = connection
        .ask(ApiKey::SaslHandshake, &question, (1, 1))
        .await?;
    if answer.error_code.is_err() {
        let words = format!(
            "the Kafka broker does not accept the SASL mechanism {name}; correct sasl.mechanism"
        );
        return Err(TargetError::new(FailureReason::Credentials, words));
    }
    let Some(scram) = scram else {
        let words = format!("\0{}\0{}", login.username, login.password);
        return say(connection, words).await.map(|_| ());
    };
    let nonce = BASE64_STANDARD.encode(rand::random::<[u8; 18]>());
    let first = format!("n={},r={nonce}", escaped(&login.username));
    let challenge = say(connection, format!("n,,{first}")).await?;
    let (proof, expected) = scram
        .answer(&login.password, &first, &nonce, &challenge)
        .ok_or_else(strange)?;
    let last = say(connection, proof).await?;
    let signature = last.strip_prefix("v=").and_then(|v| v.split(',').next());
    let signature = signature.and_then(|v| BASE64_STANDARD.decode(v).ok());
    if signature.as_deref() != Some(expected.as_ref()) {
        let words = "SCRAM authentication failed: the Kafka broker's server signature does not match the password; check the broker \
            address and the password";
        return Err(TargetError::new(FailureReason::Credentials, words));
    }
    Ok(())
}

fn strange() -> TargetError {
    let words = "failed to parse the Kafka broker's SASL response";
    TargetError::new(FailureReason::Protocol, words)
}

async fn say(connection: &mut Connection, words: String) -> Result<String, TargetError> {
    let question = SaslAuthenticateRequest::default().with_auth_bytes(words.into());
    let answer: SaslAuthenticateResponse = connection
        .ask(ApiKey::SaslAuthenticate, &question, (0, 2))
        .await?;
    if answer.error_code.is_err() {
        let words =
            "SASL authentication failed: the Kafka broker rejected the username or password";
        return Err(TargetError::new(FailureReason::Credentials, words));
    }
    String::from_utf8(answer.auth_bytes.into()).map_err(|_| strange())
}

/// Escapes `=` and `,` in a SCRAM username.
fn escaped(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

impl Scram {
    /// Computes the client-final message, and the server signature that the broker must return.
    /// Returns `None` if the challenge is invalid.
    fn answer(
        self,
        password: &str,
        first: &str,
        nonce: &str,
        challenge: &str,
    ) -> Option<(String, hmac::Tag)> {
        let part = |name: &str| {
            let mut parts = challenge.split(',');
            parts.find_map(|part| part.strip_prefix(name))
        };
        let whole_nonce = part("r=").filter(|all| all.len() > nonce.len())?;
        whole_nonce.strip_prefix(nonce)?;
        let salt = BASE64_STANDARD.decode(part("s=")?).ok()?;
        let rounds: u32 = part("i=")?.parse().ok()?;
        let rounds = NonZeroU32::new(rounds).filter(|n| n.get() <= MOST_ROUNDS)?;
        let mut salted = vec![0; self.digest.output_len()];
        pbkdf2::derive(self.rounds, rounds, &salt, password.as_bytes(), &mut salted);
        let sign = |key: &[u8], text: &str| {
            let key = hmac::Key::new(self.hmac, key);
            hmac::sign(&key, text.as_bytes())
        };
        let without_proof = format!("c=biws,r={whole_nonce}");
        let all = format!("{first},{challenge},{without_proof}");
        let client = sign(&salted, "Client Key");
        let stored = digest::digest(self.digest, client.as_ref());
        let signature = sign(stored.as_ref(), &all);
        let proof = client.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = proof.map(|(a, b)| a ^ b).collect();
        let proof = BASE64_STANDARD.encode(proof);
        let server = sign(&salted, "Server Key");
        Some((
            format!("{without_proof},p={proof}"),
            sign(server.as_ref(), &all),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the example from RFC 7677.
    #[test]
    fn a_challenge_is_answered_as_the_standard_has_it() {
        let nonce = "rOprNGfwEbeRWgbNEkqO";
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let first = format!("n=user,r={nonce}");
        let answer = sha256().answer("pencil", &first, nonce, challenge);
        let (proof, signature) = answer.unwrap();
        assert_eq!(
            proof,
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(
            BASE64_STANDARD.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        for other in [
            "",
            "r=another,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "r=rOprNGfwEbeRWgbNEkqO,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "r=rOprNGfwEbeRWgbNEkqOx,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=0",
            "r=rOprNGfwEbeRWgbNEkqOx,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4000000000",
        ] {
            assert!(sha256().answer("pencil", &first, nonce, other).is_none());
        }
        assert_eq!(escaped("a=b,c"), "a=3Db=2Cc");
    }
}
