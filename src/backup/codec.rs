//! Compresses (zstd) and then encrypts (age) backup objects that fit in memory.
//!
//! The result can be decoded with the standard tools: `age --decrypt`, then `zstd --decompress`.

use std::io::Read;

use domicile_shared::encryption::{Keyring, encrypt};

/// A zstd level that is fast enough to keep up with the disk and the network.
pub const COMPRESSION_LEVEL: i32 = 1;

/// Compresses `plaintext` and encrypts it to `recipient`. Fails if `recipient` is not a valid
/// public key.
pub fn compress_and_encrypt(recipient: &str, plaintext: &[u8]) -> Result<Vec<u8>, String> {
    let compressed = zstd::bulk::compress(plaintext, COMPRESSION_LEVEL)
        .map_err(|e| format!("failed to compress backup data: {e}"))?;
    encrypt(recipient, &compressed)
}

/// Reverses [`compress_and_encrypt`]. Fails if no key matches, the data is corrupt, or the result
/// exceeds `max_bytes`.
pub fn decrypt_and_decompress(
    keys: &Keyring,
    ciphertext: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, String> {
    let compressed = keys.decrypt(ciphertext)?;
    let reader = zstd::stream::read::Decoder::new(compressed);
    let mut plaintext = Vec::new();
    let limit = u64::try_from(max_bytes)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let result = reader.and_then(|reader| reader.take(limit).read_to_end(&mut plaintext));
    result.map_err(|e| format!("is corrupt: {e}"))?;
    if plaintext.len() > max_bytes {
        return Err(format!(
            "exceeds the size limit of {max_bytes} bytes when decompressed"
        ));
    }
    Ok(plaintext)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::encryption::KeyPair;

    #[test]
    fn round_trips_only_with_matching_key() {
        let (key, other) = (KeyPair::new(), KeyPair::new());
        let plaintext = vec![7; 100_000];
        let ciphertext = compress_and_encrypt(&key.public, &plaintext).unwrap();
        assert!(ciphertext.len() < 5000);
        let keys = Keyring::new([other.private(), key.private()]).unwrap();
        assert_eq!(
            decrypt_and_decompress(&keys, &ciphertext, plaintext.len()).unwrap(),
            plaintext
        );
        assert!(decrypt_and_decompress(&keys, &ciphertext, 99_999).is_err());
        let wrong_keys = Keyring::new([other.private()]).unwrap();
        assert!(decrypt_and_decompress(&wrong_keys, &ciphertext, plaintext.len()).is_err());
    }
}
