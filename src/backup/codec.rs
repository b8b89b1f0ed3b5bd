//! Compresses backup objects that fit in memory with zstd, and then encrypts them with age.
//!
//! The result can be decoded with the standard tools: `age --decrypt`, then `zstd --decompress`.

use std::io::{self, Read};

use domicile_shared::encryption::{DecryptionError, EncryptionError, Keyring, encrypt};

/// A zstd level that is fast enough to keep up with the disk and the network.
pub const COMPRESSION_LEVEL: i32 = 1;

/// A failure to encode or decode an object. The messages of decoding failures are sentence
/// fragments ("is corrupt"): callers put the object's name before them.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("failed to compress backup data: {0}")]
    Compress(io::Error),
    #[error(transparent)]
    Encrypt(#[from] EncryptionError),
    #[error(transparent)]
    Decrypt(#[from] DecryptionError),
    #[error("is corrupt: {0}")]
    Corrupt(io::Error),
    #[error("exceeds the size limit of {max_bytes} bytes when decompressed")]
    TooLarge { max_bytes: usize },
}

/// Compresses `plaintext` and encrypts it to `recipient`, an age public key. Fails if the key is
/// invalid.
pub fn compress_and_encrypt(recipient: &str, plaintext: &[u8]) -> Result<Vec<u8>, CodecError> {
    let compressed =
        zstd::bulk::compress(plaintext, COMPRESSION_LEVEL).map_err(CodecError::Compress)?;
    Ok(encrypt(recipient, &compressed)?)
}

/// Reverses [`compress_and_encrypt`]. Fails if no key matches, the data is corrupt, or the result
/// exceeds `max_bytes`.
pub fn decrypt_and_decompress(
    keys: &Keyring,
    ciphertext: &[u8],
    max_bytes: usize,
) -> Result<Vec<u8>, CodecError> {
    let compressed = keys.decrypt(ciphertext)?;
    let mut plaintext = Vec::new();
    let limit = u64::try_from(max_bytes)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    zstd::stream::read::Decoder::new(compressed)
        .and_then(|reader| reader.take(limit).read_to_end(&mut plaintext))
        .map_err(CodecError::Corrupt)?;
    if plaintext.len() > max_bytes {
        return Err(CodecError::TooLarge { max_bytes });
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
