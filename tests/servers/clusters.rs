//! Creates PostgreSQL data directories for tests.

use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use tempfile::TempDir;

use crate::servers::{bin, folder};

/// Runs a command and panics with its stderr if it fails.
pub fn run(command: &mut Command) {
    let done = command.current_dir("/").output().unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{said}");
}

/// Creates a new cluster with `initdb`.
pub fn initdb(data: &Path) {
    run(Command::new(bin().join("initdb"))
        .args(["-U", "postgres", "-A", "trust", "-E", "UTF8"])
        .args(["--locale=C", "--no-sync", "-D"])
        .arg(data));
}

/// Creates an empty cluster by copying a template that the first caller initializes, which is ten
/// times as fast as `initdb`. All copies share one system identifier.
pub fn empty(data: &Path) {
    static EMPTY: OnceLock<TempDir> = OnceLock::new();
    let from = EMPTY.get_or_init(|| {
        let dir = folder();
        initdb(&dir.path().join("data"));
        dir
    });
    run(Command::new("cp")
        .arg("-a")
        .arg(from.path().join("data"))
        .arg(data));
}
