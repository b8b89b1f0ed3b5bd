//! Authenticates a connection to a Kafka broker with SASL PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512
//! (RFC 5802, RFC 7677).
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

use super::BrokerConnection;
use domicile_api::rights_targets::SaslMechanism;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Upper limit on the iteration count that a broker may request. It is above any real
/// configuration, and bounds the worker's CPU time.
const MAX_SCRAM_ITERATIONS: u32 = 1_000_000;

#[derive(Clone)]
pub struct SaslCredentials {
    pub mechanism: SaslMechanism,
    pub username: String,
    pub password: String,
}

impl fmt::Debug for SaslCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SaslCredentials(..)")
    }
}

/// The hash algorithms of one SCRAM mechanism.
#[derive(Clone, Copy)]
struct Scram {
    hmac: hmac::Algorithm,
    digest: &'static digest::Algorithm,
    pbkdf2: pbkdf2::Algorithm,
}

fn sha256() -> Scram {
    Scram {
        hmac: hmac::HMAC_SHA256,
        digest: &digest::SHA256,
        pbkdf2: pbkdf2::PBKDF2_HMAC_SHA256,
    }
}

fn sha512() -> Scram {
    Scram {
        hmac: hmac::HMAC_SHA512,
        digest: &digest::SHA512,
        pbkdf2: pbkdf2::PBKDF2_HMAC_SHA512,
    }
}

/// Performs the SASL handshake and authentication on a new connection.
pub async fn authenticate(
    connection: &mut BrokerConnection,
    credentials: &SaslCredentials,
) -> Result<(), TargetError> {
    let (name, scram) = match credentials.mechanism {
        SaslMechanism::Plain => ("PLAIN", None),
        SaslMechanism::ScramSha256 => ("SCRAM-SHA-256", Some(sha256())),
        SaslMechanism::ScramSha512 => ("SCRAM-SHA-512", Some(sha512())),
    };
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(name));
    let response: SaslHandshakeResponse = connection
        .request(ApiKey::SaslHandshake, &request, 1..=1)
        .await?;
    if response.error_code.is_err() {
        let message = format!(
            "the Kafka broker does not accept the SASL mechanism {name}; correct sasl.mechanism"
        );
        return Err(TargetError::new(FailureReason::Credentials, message));
    }
    let Some(scram) = scram else {
        let message = format!("\0{}\0{}", credentials.username, credentials.password);
        return exchange_sasl_message(connection, message).await.map(|_| ());
    };
    let nonce = BASE64_STANDARD.encode(rand::random::<[u8; 18]>());
    let client_first = format!("n={},r={nonce}", escape_username(&credentials.username));
    let challenge = exchange_sasl_message(connection, format!("n,,{client_first}")).await?;
    let (proof, expected_signature) = scram
        .client_final(&credentials.password, &client_first, &nonce, &challenge)
        .ok_or_else(invalid_response_error)?;
    let server_final = exchange_sasl_message(connection, proof).await?;
    let signature = server_final
        .strip_prefix("v=")
        .and_then(|v| v.split(',').next());
    let signature = signature.and_then(|v| BASE64_STANDARD.decode(v).ok());
    if signature.as_deref() != Some(expected_signature.as_ref()) {
        let message = "SCRAM authentication failed: the Kafka broker's server signature does not match the password; check the broker \
            address and the password";
        return Err(TargetError::new(FailureReason::Credentials, message));
    }
    Ok(())
}

fn invalid_response_error() -> TargetError {
    let message = "failed to parse the Kafka broker's SASL response";
    TargetError::new(FailureReason::Protocol, message)
}

async fn exchange_sasl_message(
    connection: &mut BrokerConnection,
    message: String,
) -> Result<String, TargetError> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response: SaslAuthenticateResponse = connection
        .request(ApiKey::SaslAuthenticate, &request, 0..=2)
        .await?;
    if response.error_code.is_err() {
        let message =
            "SASL authentication failed: the Kafka broker rejected the username or password";
        return Err(TargetError::new(FailureReason::Credentials, message));
    }
    String::from_utf8(response.auth_bytes.into()).map_err(|_| invalid_response_error())
}

/// Escapes `=` and `,` in a SCRAM username.
fn escape_username(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

impl Scram {
    /// Computes the client-final message, and the server signature that the broker must return.
    /// Returns `None` if the challenge is invalid.
    fn client_final(
        self,
        password: &str,
        client_first: &str,
        nonce: &str,
        challenge: &str,
    ) -> Option<(String, hmac::Tag)> {
        let part = |name: &str| {
            let mut parts = challenge.split(',');
            parts.find_map(|part| part.strip_prefix(name))
        };
        let combined_nonce = part("r=").filter(|auth_message| auth_message.len() > nonce.len())?;
        combined_nonce.strip_prefix(nonce)?;
        let salt = BASE64_STANDARD.decode(part("s=")?).ok()?;
        let iterations: u32 = part("i=")?.parse().ok()?;
        let iterations = NonZeroU32::new(iterations).filter(|n| n.get() <= MAX_SCRAM_ITERATIONS)?;
        let mut salted_password = vec![0; self.digest.output_len()];
        pbkdf2::derive(
            self.pbkdf2,
            iterations,
            &salt,
            password.as_bytes(),
            &mut salted_password,
        );
        let sign = |key: &[u8], text: &str| {
            let key = hmac::Key::new(self.hmac, key);
            hmac::sign(&key, text.as_bytes())
        };
        let without_proof = format!("c=biws,r={combined_nonce}");
        let auth_message = format!("{client_first},{challenge},{without_proof}");
        let client_key = sign(&salted_password, "Client Key");
        let stored_key = digest::digest(self.digest, client_key.as_ref());
        let signature = sign(stored_key.as_ref(), &auth_message);
        let proof = client_key.as_ref().iter().zip(signature.as_ref());
        let proof: Vec<u8> = proof.map(|(a, b)| a ^ b).collect();
        let proof = BASE64_STANDARD.encode(proof);
        let server_key = sign(&salted_password, "Server Key");
        Some((
            format!("{without_proof},p={proof}"),
            sign(server_key.as_ref(), &auth_message),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the example from RFC 7677.
    #[test]
    fn scram_matches_rfc_7677_and_rejects_invalid_challenges() {
        let nonce = "rOprNGfwEbeRWgbNEkqO";
        let challenge = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let client_first = format!("n=user,r={nonce}");
        let client_final = sha256().client_final("pencil", &client_first, nonce, challenge);
        let (proof, signature) = client_final.unwrap();
        assert_eq!(
            proof,
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );
        assert_eq!(
            BASE64_STANDARD.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
        for invalid in [
            "",
            "r=another,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "r=rOprNGfwEbeRWgbNEkqO,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096",
            "r=rOprNGfwEbeRWgbNEkqOx,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=0",
            "r=rOprNGfwEbeRWgbNEkqOx,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4000000000",
        ] {
            assert!(
                sha256()
                    .client_final("pencil", &client_first, nonce, invalid)
                    .is_none()
            );
        }
        assert_eq!(escape_username("a=b,c"), "a=3Db=2Cc");
    }
}
