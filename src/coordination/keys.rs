//! Replicates encryption keys between the clusters of a store, without leaving a recoverable copy
//! in the coordination database. `docs/dev/key-replication.md` describes the protocol.
//!
//! - `registry`: the shared record of one set of keys
//! - `status`: what that record means for one cluster
//! - `round`: how an operator changes the record and its Secrets
//! - [`conditions`]: `KeysReplicated` and `KeysDestroyed`

pub mod conditions;
mod registry;
mod round;
mod status;

pub use self::registry::{AcceptedLoss, KeyId, KeySetId, Role};
pub use self::round::{Cipher, Keys, RoundInput, RoundOutcome, SecretKind};
pub use self::status::KeyStatus;

#[cfg(test)]
mod tests;
