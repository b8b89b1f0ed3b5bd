//! Creates PostgreSQL data directories for tests.

use std::path::Path;
use std::process::Command;
use std::sync::OnceLock;

use tempfile::TempDir;

use crate::process::TestProcess;
use crate::servers::postgres_bin_dir;

/// Runs a command and panics with its stderr if it fails.
pub fn run_checked(command: &mut Command) {
    let output = command.current_dir("/").output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
}

/// Creates a new cluster with `initdb`.
pub fn initdb(data_dir: &Path) {
    run_checked(
        Command::new(postgres_bin_dir().join("initdb"))
            .args(["-U", "postgres", "-A", "trust", "-E", "UTF8"])
            .args(["--locale=C", "--no-sync", "-D"])
            .arg(data_dir),
    );
}

/// Creates an empty cluster by copying a template that the first caller initializes, which is ten
/// times as fast as `initdb`. All copies share one system identifier.
pub fn copy_template(process: &TestProcess, data_dir: &Path) {
    static TEMPLATE: OnceLock<TempDir> = OnceLock::new();
    let template = TEMPLATE.get_or_init(|| {
        let dir = process.temp_dir();
        initdb(&dir.path().join("data"));
        dir
    });
    run_checked(
        Command::new("cp")
            .arg("-a")
            .arg(template.path().join("data"))
            .arg(data_dir),
    );
}
