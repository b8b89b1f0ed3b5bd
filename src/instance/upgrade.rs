//! Major version upgrades in place, with `pg_upgrade --link`. Rule 12 of the failover protocol makes
//! them safe, and `manager::upgrade` runs these steps:
//!
//! - `previous`: an init container copies the old PostgreSQL installation into the pod
//! - `blockers`: checks the running server
//! - `rehearsal`: the primary upgrades a copy of the schema while it serves
//! - `gate`: decides whether the store is in a state in which the upgrade may begin
//! - `primary`: upgrades the stopped primary's data directory
//! - `bundle`: packs the files that a standby cannot take from its own data directory
//! - `relink`: builds a standby's new data directory from the bundle
//! - `finish`: analyzes tables that lack statistics
//!
//! `pg_upgrade` runs that tool, and `report` derives the status. All steps work in `WORK_DIR`, and
//! PGDATA has the old version until one rename replaces it.

pub(crate) mod blockers;
pub(crate) mod bundle;
pub(crate) mod finish;
pub(crate) mod gate;
mod pg_upgrade;
pub mod previous;
pub(crate) mod primary;
pub(crate) mod rehearsal;
pub(crate) mod relink;
pub(crate) mod report;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::postgres::binaries::PostgresBinaries;
use crate::postgres::jobs::JobContext;
use crate::postgres::session::{LocalConnection, PostgresSocket, redact_error};
use crate::postgres::volume::{self, DATA_DIR, OLD_DATA_DIR, STAGING_DIR};
use domicile_shared::files;
use domicile_shared::postgres::local::Login;

/// The directory on the volume for scratch clusters, the next PGDATA and the replaced one.
pub(crate) const WORK_DIR: &str = "upgrade";

/// The inputs of a rehearsal and of the primary's upgrade.
#[derive(Clone, Debug)]
pub(crate) struct UpgradeContext {
    /// Has the binaries of the old version.
    pub tools: JobContext,
    pub new: PostgresBinaries,
    pub socket: PostgresSocket,
    /// The user's parameters that the old version runs with.
    pub parameters: BTreeMap<String, String>,
}

impl UpgradeContext {
    fn new_tools(&self) -> JobContext {
        JobContext {
            binaries: self.new.clone(),
            ..self.tools.clone()
        }
    }

    fn pgdata(&self) -> PathBuf {
        self.tools.volume_root.join(DATA_DIR)
    }

    fn work_dir(&self) -> PathBuf {
        self.tools.volume_root.join(WORK_DIR)
    }

    /// Returns the empty cluster that the rehearsal leaves for the upgrade.
    fn prepared_dir(&self) -> PathBuf {
        self.work_dir().join("new")
    }
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<LocalConnection> {
    let (options, timeout) = ("-c statement_timeout=60s", Duration::from_secs(30));
    LocalConnection::connect_as(Login::Superuser, socket, database, options, timeout).await
}

async fn query_strings(connection: &LocalConnection, sql: &str) -> anyhow::Result<Vec<String>> {
    let rows = connection.client.query(sql, &[]).await;
    let rows = rows.map_err(|e| redact_error(&e))?;
    rows.iter().map(|row| Ok(row.try_get(0)?)).collect()
}

/// Omits the databases whose `DROP DATABASE` was interrupted.
async fn list_databases(server: &LocalConnection) -> anyhow::Result<Vec<String>> {
    let sql = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
    query_strings(server, sql).await
}

/// Makes the data directory `new` the PGDATA. The old one moves to [`WORK_DIR`], so that its
/// removal does not add to the downtime.
fn publish(root: &Path, new: &Path) -> io::Result<()> {
    std::fs::rename(new, root.join(STAGING_DIR))?;
    volume::publish_staged(root)?;
    for leftover in [STAGING_DIR, OLD_DATA_DIR] {
        let _ = std::fs::rename(root.join(leftover), root.join(WORK_DIR).join(leftover));
    }
    Ok(())
}

/// Makes PGDATA usable again after an upgrade that did not get to [`publish`] all the way. The new
/// cluster has then never served, so the files that both share are unchanged.
pub(crate) fn roll_back(root: &Path) -> io::Result<()> {
    let (pgdata, replaced) = (root.join(DATA_DIR), root.join(OLD_DATA_DIR));
    if root.join(WORK_DIR).exists() && !pgdata.exists() && replaced.exists() {
        std::fs::rename(replaced, &pgdata)?;
    }
    let (control, disabled) = (
        pgdata.join("global/pg_control"),
        pgdata.join("global/pg_control.old"),
    );
    if disabled.exists() && !control.exists() {
        std::fs::rename(disabled, &control)?;
        files::sync_parent(&control)?;
    }
    Ok(())
}

/// Removes a file or a directory, if it exists.
pub(crate) async fn remove(path: &Path) -> io::Result<()> {
    let removed = match path.is_dir() {
        true => tokio::fs::remove_dir_all(path).await,
        false => tokio::fs::remove_file(path).await,
    };
    match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rolls_back_between_the_two_renames_of_a_file_system_without_exchange() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["upgrade", "data.old/global", "data.new/global"] {
            std::fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        std::fs::write(root.path().join("data.old/global/pg_control.old"), "old").unwrap();
        roll_back(root.path()).unwrap();
        let control = std::fs::read(root.path().join("data/global/pg_control")).unwrap();
        assert_eq!(control, b"old");
    }
}
