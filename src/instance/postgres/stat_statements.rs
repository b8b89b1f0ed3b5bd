//! Manages `pg_stat_statements` so that its query texts do not retain personal data.
//!
//! The extension replaces constants with `$1`, but it keeps comments, and under heavy statement
//! churn also constants. A query text can therefore identify a data subject. For that reason the
//! texts are kept in memory (never on the volume or in a backup), only the administrator can read
//! them, and texts and counters are reset after an erasure. A failure here must not prevent
//! PostgreSQL from starting or serving.

use std::io;
use std::path::Path;

use anyhow::bail;
use jiff::Timestamp;
use tokio_postgres::Client;

use super::session::{Session, redact_error};
use domicile_api::names::paths::STATEMENTS_FOLDER;
use domicile_shared::tls;

/// The name of the extension and of its shared library.
pub const LIBRARY: &str = "pg_stat_statements";

/// Settings that users cannot override. Utility statements would keep constants such as passwords
/// in their texts, and saved statistics would be written to the volume.
pub const FIXED_SETTINGS: [(&str, &str); 2] = [
    ("pg_stat_statements.track_utility", "off"),
    ("pg_stat_statements.save", "off"),
];

/// The directory in PGDATA where PostgreSQL writes the query texts. Nothing else uses it.
const QUERY_TEXT_DIR: &str = "pg_stat_tmp";

/// Returns whether the library is preloaded, whether the extension is installed in schema
/// `domicile`, and the extension's comment, which records the primary's last reset.
const EXTENSION_STATE_SQL: &str = "SELECT current_setting('shared_preload_libraries') LIKE '%pg_stat_statements%', e.oid IS NOT NULL, \
      obj_description(e.oid, 'pg_extension') \
    FROM (SELECT) always LEFT JOIN (pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace AND n.nspname = 'domicile') \
      ON e.extname = 'pg_stat_statements'";

/// Runs in database `postgres`. Roles without `USAGE` on the schema cannot see the statistics.
const CREATE_EXTENSION_SQL: &str = "CREATE SCHEMA IF NOT EXISTS domicile; REVOKE ALL ON SCHEMA domicile FROM PUBLIC; \
    CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA domicile; \
    ALTER EXTENSION pg_stat_statements SET SCHEMA domicile";

const RESET_SQL: &str = "SELECT domicile.pg_stat_statements_reset()";

/// Replaces the query text directory with a symlink into the in-memory run directory.
///
/// Call this before starting PostgreSQL. If it fails, the library must not be preloaded.
pub fn link_query_text_dir(pgdata: &Path, run_dir: &Path) -> io::Result<()> {
    let (text_dir, memory_dir) = (
        pgdata.join(QUERY_TEXT_DIR),
        run_dir.join(STATEMENTS_FOLDER).join(QUERY_TEXT_DIR),
    );
    tls::create_private_dir(&memory_dir)?;
    if std::fs::read_link(&text_dir).is_ok_and(|target| target == memory_dir) {
        return Ok(());
    }
    remove_if_exists(&text_dir)?;
    std::os::unix::fs::symlink(&memory_dir, &text_dir)
}

/// Replaces the symlink with an empty directory, because `pg_rewind` rejects a symlink where the
/// primary appears to have a directory.
pub fn unlink_query_text_dir(pgdata: &Path) -> io::Result<()> {
    let text_dir = pgdata.join(QUERY_TEXT_DIR);
    if text_dir.is_symlink() {
        remove_if_exists(&text_dir)?;
        tls::create_private_dir(&text_dir)?;
    }
    Ok(())
}

/// Removes a symlink, or a directory and its contents.
fn remove_if_exists(text_dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(text_dir) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Creates the extension if the library is preloaded, so that the administrator can query the
/// statistics.
pub async fn ensure_extension(session: &Session) -> anyhow::Result<()> {
    let row = session.query_one(EXTENSION_STATE_SQL).await?;
    let (preloaded, installed): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
    if preloaded && !installed {
        session.execute(CREATE_EXTENSION_SQL).await?;
    }
    Ok(())
}

/// Resets the statistics on a primary, and records the reset in the extension's comment so that the
/// standbys reset their own.
///
/// Fails if the library is preloaded but the extension is not installed.
pub async fn reset_on_primary(client: &Client) -> anyhow::Result<()> {
    let row = client.query_one(EXTENSION_STATE_SQL, &[]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    let (preloaded, installed): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
    if !installed {
        if preloaded {
            bail!("failed to reset the stored query texts: extension {LIBRARY} is not installed");
        }
        return Ok(());
    }
    let reset_sql = if preloaded { RESET_SQL } else { "" };
    let sql = format!(
        "{reset_sql}; COMMENT ON EXTENSION {LIBRARY} IS 'Domicile forgot all statements at {}'",
        Timestamp::now()
    );
    let result = client.batch_execute(&sql).await;
    result.map_err(|e| redact_error(&e))
}

/// Resets the statistics on a standby if the primary's reset marker differs from `last_marker`.
/// Returns the current marker.
pub async fn reset_on_standby(
    client: &Client,
    last_marker: Option<&str>,
) -> anyhow::Result<Option<String>> {
    let row = client.query_one(EXTENSION_STATE_SQL, &[]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    let (preloaded, marker): (bool, Option<String>) = (row.try_get(0)?, row.try_get(2)?);
    if preloaded && marker.is_some() && marker.as_deref() != last_marker {
        let result = client.batch_execute(RESET_SQL).await;
        result.map_err(|e| redact_error(&e))?;
    }
    Ok(marker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_query_texts_off_volume_and_restores_dir_for_rewind() {
        let dir = tempfile::tempdir().unwrap();
        let (pgdata, run_dir) = (dir.path().join("data"), dir.path().join("run"));
        let pgdata_file = pgdata.join(QUERY_TEXT_DIR).join("pgss_query_texts.stat");
        std::fs::create_dir_all(pgdata.join(QUERY_TEXT_DIR)).unwrap();
        std::fs::write(&pgdata_file, "Kanarkey").unwrap();
        for _ in 0..2 {
            link_query_text_dir(&pgdata, &run_dir).unwrap();
        }
        assert!(!pgdata_file.exists());
        std::fs::write(&pgdata_file, "new").unwrap();
        let memory_file = run_dir.join("statements/pg_stat_tmp/pgss_query_texts.stat");
        assert_eq!(std::fs::read(memory_file).unwrap(), b"new");
        for _ in 0..2 {
            unlink_query_text_dir(&pgdata).unwrap();
            assert!(
                pgdata.join(QUERY_TEXT_DIR).is_dir() && !pgdata.join(QUERY_TEXT_DIR).is_symlink()
            );
            assert!(!pgdata_file.exists());
        }
    }
}
