//! Encrypts and decrypts the chunks of an export (the personal data that is collected for an access
//! request) with that request's own key. The request key is stored wrapped by an epoch key (the key
//! of the day of submission).
//!
//! Each chunk is bound to its request, its queue (the ID of the work queue, which identifies the
//! exported system) and its index, so that chunks cannot be swapped or reordered. The request key
//! is never exposed to callers.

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
    /// Encrypts chunk `index` of one part of an export. `queue` is the ID of the work queue that
    /// identifies the exported system.
    pub fn encrypt(&self, queue: i32, index: i32, chunk: &[u8]) -> Result<Vec<u8>, CryptoError> {
        encrypt(&self.key, chunk, &self.chunk_aad(queue, index))
    }

    /// Decrypts chunk `index` of one part of an export. `queue` is the ID of the work queue that
    /// identifies the exported system. Fails if the chunk was modified, or was encrypted for
    /// another request or position.
    pub fn decrypt(
        &self,
        queue: i32,
        index: i32,
        ciphertext: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, CryptoError> {
        decrypt(&self.key, ciphertext, &self.chunk_aad(queue, index))
    }

    /// Binds a chunk to its request, its exported system (the work queue ID `queue`) and its index.
    fn chunk_aad(&self, queue: i32, index: i32) -> Vec<u8> {
        associated_data(&format!("piece/{queue}/{index}"), self.request, None)
    }
}
