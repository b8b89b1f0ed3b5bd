//! Renders `synchronous_standby_names` and writes the file that sets it.
//!
//! The failover protocol (`domicile_failover`) chooses the quorum: the synchronous standbys
//! (`members`), and how many of them must confirm a commit (`acks`). A standby must always have
//! this setting too: if it were promoted by accident without it, it would acknowledge commits on
//! its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io;
use std::path::Path;

use crate::postgres::settings::{self, SYNC_FILE};
use domicile_api::names;
use domicile_failover::{Configuration, SyncQuorum};
use domicile_shared::files;

/// A value that blocks all commits, because no standby has this name.
pub const UNSATISFIABLE_QUORUM: &str = "ANY 1 (\"-\")";

/// Renders a quorum as a value of `synchronous_standby_names`.
#[must_use]
pub fn render(quorum: &SyncQuorum<String>) -> String {
    if quorum.acks == 0 {
        return String::new();
    }
    if quorum.members.is_empty() {
        return UNSATISFIABLE_QUORUM.to_owned();
    }
    let mut out = format!("ANY {} (", quorum.acks);
    for (i, member) in quorum.members.iter().enumerate() {
        let separator = if i == 0 { "" } else { ", " };
        let _ = write!(out, "{separator}\"{}\"", member.replace('"', "\"\""));
    }
    out.push(')');
    out
}

/// Writes [`SYNC_FILE`]. Returns whether its content changed.
pub fn write_conf(run_dir: &Path, standby_names: &str) -> io::Result<bool> {
    let path = run_dir.join("conf").join(SYNC_FILE);
    let text = format!(
        "# Written by Domicile; changes are overwritten.\nsynchronous_standby_names = {}\n",
        settings::quote(standby_names)
    );
    if files::read_bounded(&path, 64 << 10)?.as_deref() == Some(text.as_bytes()) {
        return Ok(false);
    }
    files::replace(&path, text.as_bytes(), 0o600)?;
    Ok(true)
}

/// Returns the names of the other instances of `store` (this PostgreSQL cluster). They come from
/// `listed`, the instances in the store's status. If that has no other instance yet, the names are
/// predicted from the `desired` number of instances.
#[must_use]
pub fn other_instances(
    store: &str,
    own_name: &str,
    listed: &BTreeSet<String>,
    desired: usize,
) -> BTreeSet<String> {
    let listed: BTreeSet<String> = listed.iter().filter(|n| *n != own_name).cloned().collect();
    if !listed.is_empty() {
        return listed;
    }
    (1..=u32::try_from(desired).unwrap_or(u32::MAX).min(64))
        .map(|slot| names::instance(store, slot))
        .filter(|n| n != own_name)
        .take(desired.saturating_sub(1))
        .collect()
}

/// Returns whether commits are durable. `configuration` is the failover protocol's set of voters,
/// with its quorum. All of the following must hold:
///
/// - PostgreSQL has loaded the quorum (`applied`).
/// - The quorum requires acknowledgments from half of the instances (rounded down, at least one).
///   This applies whatever the store's durability setting is.
/// - Enough members of the quorum are `streaming` to give those acknowledgments.
#[must_use]
pub fn is_durable<T>(
    configuration: &Configuration<String>,
    applied: bool,
    streaming: &BTreeMap<String, T>,
) -> bool {
    let required_acks = (configuration.data_voters().count() / 2).max(1);
    let streaming_members = configuration
        .sync
        .members
        .iter()
        .filter(|m| streaming.contains_key(*m))
        .count();
    applied
        && configuration.sync.acks >= required_acks
        && streaming_members >= configuration.sync.acks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(members: &[&str], acks: usize) -> SyncQuorum<String> {
        SyncQuorum {
            members: members.iter().map(|m| (*m).to_owned()).collect(),
            acks,
        }
    }

    #[test]
    fn renders_synchronous_standby_names() {
        assert_eq!(
            render(&quorum(&["s-2/b", "s-1/a"], 1)),
            r#"ANY 1 ("s-1/a", "s-2/b")"#
        );
        assert_eq!(render(&quorum(&[], 1)), UNSATISFIABLE_QUORUM);
        assert_eq!(render(&quorum(&[], 0)), "");
        // More acknowledgments than members: commits block.
        assert_eq!(render(&quorum(&["s-1/a"], 2)), r#"ANY 2 ("s-1/a")"#);
    }

    #[test]
    fn writes_file_only_on_change() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("conf")).unwrap();
        assert!(write_conf(dir.path(), UNSATISFIABLE_QUORUM).unwrap());
        assert!(!write_conf(dir.path(), UNSATISFIABLE_QUORUM).unwrap());
        assert!(write_conf(dir.path(), "").unwrap());
    }

    #[test]
    fn derives_other_instances_from_status_or_desired_count() {
        let set = |names: &[&str]| {
            names
                .iter()
                .map(|n| (*n).to_owned())
                .collect::<BTreeSet<_>>()
        };
        assert_eq!(
            other_instances("s", "s-1", &set(&["s-1", "s-3"]), 3),
            set(&["s-3"])
        );
        assert_eq!(
            other_instances("s", "s-1", &set(&["s-1"]), 3),
            set(&["s-2", "s-3"])
        );
        assert_eq!(
            other_instances("s", "s-2", &set(&[]), 3),
            set(&["s-1", "s-3"])
        );
    }
}
