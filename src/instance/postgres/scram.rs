//! Checks a password against a SCRAM-SHA-256 verifier that PostgreSQL has stored.
//!
//! The format is `SCRAM-SHA-256$ITERATIONS:SALT$STORED_KEY:SERVER_KEY`, with keys as in RFC 5802,
//! section 3. New verifiers come from `postgres-protocol`, which uses a random salt each time.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

/// Higher than any realistic setting. `scram_iterations` allows about two billion, which would take
/// half an hour to compute.
const MAX_ITERATIONS: u32 = 100_000;

/// Returns whether `password` matches `verifier`. Returns `false` for a verifier in another format
/// or with more than 100,000 iterations.
#[must_use]
pub fn verify_password(verifier: &str, password: &[u8]) -> bool {
    let Some((iterations, salt, stored_key)) = parse_verifier(verifier) else {
        return false;
    };
    if iterations.get() > MAX_ITERATIONS {
        return false;
    }
    // Like PostgreSQL and its clients, use the raw bytes if SASLprep fails.
    let text = std::str::from_utf8(password).ok();
    let normalized = text.and_then(|text| stringprep::saslprep(text).ok());
    let password = normalized.as_ref().map_or(password, |text| text.as_bytes());
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(algorithm, iterations, &salt, password, &mut salted);
    let client_key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    digest::digest(&digest::SHA256, client_key.as_ref()).as_ref() == stored_key
}

/// Returns the iteration count, salt and stored key.
fn parse_verifier(verifier: &str) -> Option<(NonZeroU32, Vec<u8>, Vec<u8>)> {
    let (head, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let (iterations, salt) = head.split_once(':')?;
    let (stored_key, _) = keys.split_once(':')?;
    Some((
        iterations.parse().ok()?,
        STANDARD.decode(salt).ok()?,
        STANDARD.decode(stored_key).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres_protocol::password::scram_sha_256;

    /// The verifier for the example in RFC 7677, section 3, whose password is "pencil".
    const PENCIL_VERIFIER: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn verifies_matching_passwords() {
        assert!(verify_password(PENCIL_VERIFIER, b"pencil"));
        assert!(!verify_password(PENCIL_VERIFIER, b"pen"));
        // Covers precomposed and combining accents, a control character and an empty password.
        for password in ["a word", "é", "e\u{301}", "\u{7}", ""] {
            let verifier = scram_sha_256(password.as_bytes());
            assert!(
                verify_password(&verifier, password.as_bytes()),
                "{password:?}"
            );
        }
        assert!(verify_password(&scram_sha_256(b"\xff"), b"\xff"));
    }

    #[test]
    fn rejects_unsupported_verifiers() {
        let too_many_iterations = PENCIL_VERIFIER.replace("4096", "100001");
        let zero_iterations = PENCIL_VERIFIER.replace("4096", "0");
        for verifier in [
            &too_many_iterations,
            &zero_iterations,
            "md5b4ca",
            "SCRAM-SHA-256$4096:W22Z",
            "",
        ] {
            assert!(!verify_password(verifier, b"pencil"), "{verifier}");
        }
    }
}
