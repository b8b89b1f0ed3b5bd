//! The names and the length of a workflow's keys in their Secrets.

use std::collections::BTreeMap;

use jiff::civil::Date;
use k8s_openapi::ByteString;

/// Secret data: key material by key name.
pub type NamedKeys = BTreeMap<String, ByteString>;

/// The name of the key that hashes identifiers, so that a data subject can be recognized again.
pub const HASH_KEY: &str = "hash";
/// The name prefix of daily keys.
pub const DAILY_KEY_PREFIX: &str = "epoch-";
/// The length of a key, in bytes.
pub const KEY_LEN: usize = 32;

/// Returns the name of a daily key in the Secret.
#[must_use]
pub fn daily_key_name(day: Date) -> String {
    format!("{DAILY_KEY_PREFIX}{day}")
}

/// Returns the day that a daily key's name refers to.
#[must_use]
pub fn parse_daily_key_name(name: &str) -> Option<Date> {
    let day: Date = name.strip_prefix(DAILY_KEY_PREFIX)?.parse().ok()?;
    // Accept only the canonical format.
    (daily_key_name(day) == name).then_some(day)
}
