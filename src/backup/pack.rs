//! Compresses (zstd) and then encrypts (age) backup objects that fit in memory.
//!
//! The result can be decoded with the standard tools: `age --decrypt`, then `zstd --decompress`.

use std::io::Read;

use domicile_shared::sealing::{Keys, seal};

/// A zstd level that is fast enough to keep up with the disk and the network.
pub const LEVEL: i32 = 1;

/// Compresses `plaintext` and encrypts it to `recipient`. Fails if `recipient` is not a valid
/// public key.
pub fn pack(recipient: &str, plain: &[u8]) -> Result<Vec<u8>, String> {
    let small = zstd::bulk::compress(plain, LEVEL)
        .map_err(|e| format!("failed to compress backup data: {e}"))?;
    seal(recipient, &small)
}

/// Reverses [`compress_and_encrypt`]. Fails if no key matches, the data is corrupt, or the result
/// exceeds `max_bytes`.
pub fn unpack(keys: &Keys, sealed: &[u8], most: usize) -> Result<Vec<u8>, String> {
    let small = keys.open(sealed)?;
    let reader = zstd::stream::read::Decoder::new(small);
    let mut plain = Vec::new();
    let limit = u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1);
    let read = reader.and_then(|reader| reader.take(limit).read_to_end(&mut plain));
    read.map_err(|e| format!("is corrupt: {e}"))?;
    if plain.len() > most {
        return Err(format!(
            "exceeds the size limit of {most} bytes when decompressed"
        ));
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::sealing::KeyPair;

    #[test]
    fn what_is_packed_is_unpacked_by_the_key_alone() {
        let (key, other) = (KeyPair::new(), KeyPair::new());
        let plain = vec![7; 100_000];
        let sealed = pack(&key.public, &plain).unwrap();
        assert!(sealed.len() < 5000);
        let keys = Keys::new([other.private(), key.private()]).unwrap();
        assert_eq!(unpack(&keys, &sealed, plain.len()).unwrap(), plain);
        assert!(unpack(&keys, &sealed, 99_999).is_err());
        let none = Keys::new([other.private()]).unwrap();
        assert!(unpack(&none, &sealed, plain.len()).is_err());
    }
}
