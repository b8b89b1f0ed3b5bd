//! Formats and parses voter IDs, which identify the voters in elections of the PostgreSQL primary:
//! the instances, and the witness (a tie-breaking voter that is only a stored object).
//!
//! An instance's voter ID is `NAME/VOLUME`: the name is stable, and the volume ID identifies the
//! storage that holds the votes. The witness's ID is `witness/UID`. A recreated volume or witness
//! object therefore never passes for its predecessor.

pub use domicile_api::names::BUCKET_WITNESS_UID_PREFIX;

const WITNESS_NAME: &str = "witness";

/// Returns the voter ID of an instance with the given volume ID.
#[must_use]
pub fn instance_voter_id(instance: &str, volume: &str) -> String {
    format!("{instance}/{volume}")
}

/// Returns the voter ID of the witness object with the given UID.
#[must_use]
pub fn witness_voter_id(uid: &str) -> String {
    format!("{WITNESS_NAME}/{uid}")
}

/// Returns whether a voter is the witness. Instance names end in a number, so they cannot collide
/// with the witness's name.
#[must_use]
pub fn is_witness(voter: &str) -> bool {
    instance_of(voter) == WITNESS_NAME
}

/// Returns whether a witness is stored in a bucket, and therefore shared between Kubernetes
/// clusters.
#[must_use]
pub fn is_in_bucket(witness: &str) -> bool {
    witness
        .split_once('/')
        .is_some_and(|(_, uid)| uid.starts_with(BUCKET_WITNESS_UID_PREFIX))
}

/// Returns the instance name of a voter ID.
#[must_use]
pub fn instance_of(voter: &str) -> &str {
    voter.split_once('/').map_or(voter, |(name, _)| name)
}
