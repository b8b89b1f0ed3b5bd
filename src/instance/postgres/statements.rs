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

use super::session::{Session, without_words};
use domicile_api::names::paths::STATEMENTS_FOLDER;
use domicile_shared::tls;

/// The name of the extension and of its shared library.
pub const LIBRARY: &str = "pg_stat_statements";

/// Settings that users cannot override. Utility statements would keep constants such as passwords
/// in their texts, and saved statistics would be written to the volume.
pub const SETTINGS: [(&str, &str); 2] = [
    ("pg_stat_statements.track_utility", "off"),
    ("pg_stat_statements.save", "off"),
];

/// The directory in PGDATA where PostgreSQL writes the query texts. Nothing else uses it.
const TEXTS: &str = "pg_stat_tmp";

/// Returns whether the library is preloaded, whether the extension is installed in schema
/// `domicile`, and the extension's comment, which records the primary's last reset.
const STATE: &str = "SELECT current_setting('shared_preload_libraries') LIKE '%pg_stat_statements%', e.oid IS NOT NULL, \
      obj_description(e.oid, 'pg_extension') \
    FROM (SELECT) always LEFT JOIN (pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace AND n.nspname = 'domicile') \
      ON e.extname = 'pg_stat_statements'";

/// Runs in database `postgres`. Roles without `USAGE` on the schema cannot see the statistics.
const MAKE: &str = "CREATE SCHEMA IF NOT EXISTS domicile; REVOKE ALL ON SCHEMA domicile FROM PUBLIC; \
    CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA domicile; \
    ALTER EXTENSION pg_stat_statements SET SCHEMA domicile";

const FORGET: &str = "SELECT domicile.pg_stat_statements_reset()";

/// Replaces the query text directory with a symlink into the in-memory run directory.
///
/// Call this before starting PostgreSQL. If it fails, the library must not be preloaded.
pub fn keep_in_memory(data: &Path, run: &Path) -> io::Result<()> {
    let (texts, memory) = (data.join(TEXTS), run.join(STATEMENTS_FOLDER).join(TEXTS));
    tls::make_private(&memory)?;
    if std::fs::read_link(&texts).is_ok_and(|to| to == memory) {
        return Ok(());
    }
    remove(&texts)?;
    std::os::unix::fs::symlink(&memory, &texts)
}

/// Replaces the symlink with an empty directory, because `pg_rewind` rejects a symlink where the
/// primary appears to have a directory.
pub fn end_in_memory(data: &Path) -> io::Result<()> {
    let texts = data.join(TEXTS);
    if texts.is_symlink() {
        remove(&texts)?;
        tls::make_private(&texts)?;
    }
    Ok(())
}

/// Removes a symlink, or a directory and its contents.
fn remove(texts: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(texts) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// Creates the extension if the library is preloaded, so that the administrator can query the
/// statistics.
pub async fn make_askable(session: &Session) -> anyhow::Result<()> {
    let row = session.row(STATE).await?;
    let (counts, askable): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
    if counts && !askable {
        session.execute(MAKE).await?;
    }
    Ok(())
}

/// Resets the statistics on a primary, and records the reset in the extension's comment so that the
/// standbys reset their own.
///
/// Fails if the library is preloaded but the extension is not installed.
pub async fn forget(client: &Client) -> anyhow::Result<()> {
    let row = client.query_one(STATE, &[]).await;
    let row = row.map_err(|e| without_words(&e))?;
    let (counts, askable): (bool, bool) = (row.try_get(0)?, row.try_get(1)?);
    if !askable {
        if counts {
            bail!("failed to reset the stored query texts: extension {LIBRARY} is not installed");
        }
        return Ok(());
    }
    let forget = if counts { FORGET } else { "" };
    let note = format!(
        "{forget}; COMMENT ON EXTENSION {LIBRARY} IS 'Domicile forgot all statements at {}'",
        Timestamp::now()
    );
    let done = client.batch_execute(&note).await;
    done.map_err(|e| without_words(&e))
}

/// Resets the statistics on a standby if the primary's reset marker differs from `last_marker`.
/// Returns the current marker.
pub async fn forget_as_primary(
    client: &Client,
    known: Option<&str>,
) -> anyhow::Result<Option<String>> {
    let row = client.query_one(STATE, &[]).await;
    let row = row.map_err(|e| without_words(&e))?;
    let (counts, note): (bool, Option<String>) = (row.try_get(0)?, row.try_get(2)?);
    if counts && note.is_some() && note.as_deref() != known {
        let done = client.batch_execute(FORGET).await;
        done.map_err(|e| without_words(&e))?;
    }
    Ok(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_leave_the_volume_and_a_copy_that_is_rewound_has_its_folder_again() {
        let dir = tempfile::tempdir().unwrap();
        let (data, run) = (dir.path().join("data"), dir.path().join("run"));
        let old = data.join(TEXTS).join("pgss_query_texts.stat");
        std::fs::create_dir_all(data.join(TEXTS)).unwrap();
        std::fs::write(&old, "Kanarkey").unwrap();
        for _ in 0..2 {
            keep_in_memory(&data, &run).unwrap();
        }
        assert!(!old.exists());
        std::fs::write(&old, "new").unwrap();
        let there = run.join("statements/pg_stat_tmp/pgss_query_texts.stat");
        assert_eq!(std::fs::read(there).unwrap(), b"new");
        for _ in 0..2 {
            end_in_memory(&data).unwrap();
            assert!(data.join(TEXTS).is_dir() && !data.join(TEXTS).is_symlink());
            assert!(!old.exists());
        }
    }
}
