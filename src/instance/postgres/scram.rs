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
const ROUNDS_MAX: u32 = 100_000;

/// Returns whether `password` matches `verifier`. Returns `false` for a verifier in another format
/// or with more than 100,000 iterations.
#[must_use]
pub fn fits(verifier: &str, password: &[u8]) -> bool {
    let Some((rounds, salt, stored)) = read(verifier) else {
        return false;
    };
    if rounds.get() > ROUNDS_MAX {
        return false;
    }
    // Like PostgreSQL and its clients, use the raw bytes if SASLprep fails.
    let text = std::str::from_utf8(password).ok();
    let normal = text.and_then(|text| stringprep::saslprep(text).ok());
    let password = normal.as_ref().map_or(password, |text| text.as_bytes());
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    let how = pbkdf2::PBKDF2_HMAC_SHA256;
    pbkdf2::derive(how, rounds, &salt, password, &mut salted);
    let client = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), b"Client Key");
    digest::digest(&digest::SHA256, client.as_ref()).as_ref() == stored
}

/// Returns the iteration count, salt and stored key.
fn read(verifier: &str) -> Option<(NonZeroU32, Vec<u8>, Vec<u8>)> {
    let (head, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let (rounds, salt) = head.split_once(':')?;
    let (stored, _) = keys.split_once(':')?;
    Some((
        rounds.parse().ok()?,
        STANDARD.decode(salt).ok()?,
        STANDARD.decode(stored).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres_protocol::password::scram_sha_256;

    /// The verifier for the example in RFC 7677, section 3, whose password is "pencil".
    const PENCIL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    #[test]
    fn a_password_is_known_by_its_verifier() {
        assert!(fits(PENCIL, b"pencil"));
        assert!(!fits(PENCIL, b"pen"));
        // Covers precomposed and combining accents, a control character and an empty password.
        for password in ["a word", "é", "e\u{301}", "\u{7}", ""] {
            let verifier = scram_sha_256(password.as_bytes());
            assert!(fits(&verifier, password.as_bytes()), "{password:?}");
        }
        assert!(fits(&scram_sha_256(b"\xff"), b"\xff"));
    }

    #[test]
    fn what_cannot_be_told_does_not_fit() {
        let many = PENCIL.replace("4096", "100001");
        let none = PENCIL.replace("4096", "0");
        for verifier in [&many, &none, "md5b4ca", "SCRAM-SHA-256$4096:W22Z", ""] {
            assert!(!fits(verifier, b"pencil"), "{verifier}");
        }
    }
}
