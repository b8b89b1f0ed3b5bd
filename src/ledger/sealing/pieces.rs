//! Encrypts the chunks of an export with the request's key.
//!
//! Each chunk is bound to its request, queue and index, so that chunks cannot be swapped or
//! reordered. The request key is never exposed to callers.

use jiff::civil::Date;
use ring::aead::LessSafeKey;
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{Keyring, SecrecyError, bound, decrypt, encrypt};

/// Encrypts and decrypts the export chunks of one request.
pub struct PieceKey {
    key: LessSafeKey,
    request: Uuid,
}

impl std::fmt::Debug for PieceKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PieceKey(..)")
    }
}

impl Keyring {
    /// Unwraps a request's key for use on its export. Fails if the epoch key is unavailable, or if
    /// the wrapped key was modified or belongs to another request.
    pub fn piece_key(
        &self,
        request: Uuid,
        key_epoch: Date,
        wrapped_key: &[u8],
    ) -> Result<PieceKey, SecrecyError> {
        let key = self.own_key(request, key_epoch, wrapped_key)?;
        Ok(PieceKey { key, request })
    }
}

impl PieceKey {
    /// Encrypts chunk `index` of the export step in `queue`.
    pub fn seal(&self, lane: i32, number: i32, piece: &[u8]) -> Result<Vec<u8>, SecrecyError> {
        encrypt(&self.key, piece, &self.place(lane, number))
    }

    /// Decrypts a chunk. Fails if it was modified, or was encrypted for another request or
    /// position.
    pub fn open(
        &self,
        lane: i32,
        number: i32,
        sealed: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, SecrecyError> {
        decrypt(&self.key, sealed, &self.place(lane, number))
    }

    fn place(&self, lane: i32, number: i32) -> Vec<u8> {
        bound(&format!("piece/{lane}/{number}"), self.request, None)
    }
}
