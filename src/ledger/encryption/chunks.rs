//! Encrypts and decrypts the chunks of an export with the request's own key. An export is the
//! personal data that is collected for an access request. It has one part for each exported system,
//! and each part is split into chunks. The request key is stored wrapped by an epoch key (the key
//! of the day of submission).
//!
//! Each chunk is bound to its request, its part and its index, so that chunks cannot be swapped or
//! reordered. A part's ID is the `queue` field of its `ArchivePart` or `StepId`. The request key is
//! never exposed to callers.

use jiff::civil::Date;
use ring::aead::LessSafeKey;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{CryptoError, Keyring, associated_data, decrypt, encrypt};

/// Encrypts and decrypts the export chunks of one request.
pub struct ChunkKey {
    key: LessSafeKey,
    request: Uuid,
}

impl std::fmt::Debug for ChunkKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChunkKey(..)")
    }
}

impl Keyring {
    /// Unwraps a request's key for use on its export. Fails if the epoch key is unavailable, or if
    /// the wrapped key was modified or belongs to another request.
    pub fn chunk_key(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
    ) -> Result<ChunkKey, CryptoError> {
        let key = self.unwrap_request_key(request, key_epoch, wrapped_key)?;
        Ok(ChunkKey { key, request })
    }
}

impl ChunkKey {
    /// Encrypts chunk `index` of one part of an export.
    pub fn encrypt(&self, part_id: i32, index: i32, chunk: &[u8]) -> Result<Vec<u8>, CryptoError> {
        encrypt(&self.key, chunk, &self.chunk_aad(part_id, index))
    }

    /// Decrypts chunk `index` of one part of an export. Fails if the chunk was modified, or was
    /// encrypted for another request or position.
    pub fn decrypt(
        &self,
        part_id: i32,
        index: i32,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, CryptoError> {
        decrypt(&self.key, ciphertext, &self.chunk_aad(part_id, index))
    }

    /// Binds a chunk to its request, its part and its index.
    fn chunk_aad(&self, part_id: i32, index: i32) -> Vec<u8> {
        associated_data(&format!("piece/{part_id}/{index}"), self.request, None)
    }
}
