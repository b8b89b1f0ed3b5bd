//! Runs `psql`, for tests that must connect through libpq as applications do.

use std::process::{Output, Stdio};

use tokio::process::Command;

use crate::servers::postgres_bin_dir;

/// Runs `sql` and returns the trimmed stdout, or the stderr if `psql` fails.
pub async fn psql(conninfo: &str, sql: &str, password: &str) -> Result<String, String> {
    let output: Output = Command::new(postgres_bin_dir().join("psql"))
        .args(["-X", "-A", "-t", "-q", "-w", "-v", "ON_ERROR_STOP=1"])
        .args(["-d", conninfo, "-c", sql])
        .env_clear()
        .env("PGPASSWORD", password)
        .env("HOME", "/nonexistent")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}
