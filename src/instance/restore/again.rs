//! Records which restore created a data directory, and guards against repeating a restore.
//!
//! `spec.restore` stays in manifests and may be applied again months later. By then the volume may
//! hold data, or the store may have written its own backups. A restore must never silently discard
//! that newer state.

use std::path::Path;

use domicile_api::store_backup::RestoreRecord;
use domicile_backup::backups::Moment;
use domicile_backup::layout::{self, LINE, Line};
use domicile_backup::order::{Order, Restored};
use domicile_backup::place::Mounted;
use domicile_shared::files;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{RECORD, choice, fetching, open};
use crate::postgres::volume::Volume;

/// Records which restore created the data directory, and its result. The file is in PGDATA, so that
/// every standby has it too.
const MADE_BY: &str = "domicile-restored.json";
/// Size limit for a lineage's metadata object.
const SMALL: usize = 64 << 10;

/// The content of [`PROVENANCE_FILE`].
#[derive(Serialize, Deserialize)]
struct Made {
    /// The source store and recovery target of the restore.
    by: Restored,
    record: RestoreRecord,
}

/// Writes [`PROVENANCE_FILE`] to `pgdata`.
pub fn note(data: &Path, order: &Order, record: &RestoreRecord) -> Result<(), String> {
    let (by, record) = (order.restored(), record.clone());
    let made = serde_json::to_vec(&Made { by, record });
    let written = made.map_err(std::io::Error::other);
    let written = written.and_then(|made| files::replace(&data.join(MADE_BY), &made, 0o600));
    written.map_err(|e| format!("failed to write {MADE_BY}: {e}"))
}

/// Returns the restore that created `pgdata`. Returns `None` if it was not restored, or was
/// restored by an earlier release.
#[must_use]
pub fn restored(data: &Path) -> Option<Restored> {
    Some(read(data)?.by)
}

fn read(data: &Path) -> Option<Made> {
    let made = files::read_bounded(&data.join(MADE_BY), 64 << 10).ok()??;
    serde_json::from_slice(&made).ok()
}

/// Returns the record of the restore that created the data on the volume.
///
/// # Errors
/// Fails if `request` did not create that data. It is never overwritten, and must not be mistaken
/// for the requested restore.
pub fn record(volume: &Volume, order: &Order) -> Result<RestoreRecord, String> {
    let this = order.restored();
    let (by, record) = match read(&volume.data()) {
        Some(made) => (Some(made.by), Some(made.record)),
        None => (None, volume.recall(RECORD).map_err(|e| format!("{e:#}"))?),
    };
    if let Some(record) = record.filter(|record| made_by(record, by, &this)) {
        return Ok(record);
    }
    let name = order.into.as_deref().unwrap_or_default();
    let (namespace, name) = name.split_once('/').unwrap_or_default();
    Err(format!(
        "the volume contains data from a previous store with the same name, and a restore never overwrites existing data. To keep that \
         data, remove spec.restore. To replace it with the backup, delete the store and its PVCs (kubectl -n {namespace} delete pds \
         {name}; kubectl -n {namespace} delete pvc -l domicile.dev/store={name}) and apply the store again"
    ))
}

fn made_by(record: &RestoreRecord, by: Option<Restored>, this: &Restored) -> bool {
    if let Some(by) = by {
        return by == *this;
    }
    // Earlier releases stored only the record, not the recovery target.
    let later = match this.moment {
        Moment::Time(at) => record.last_commit.as_ref().is_some_and(|last| last.0 > at),
        Moment::Latest | Moment::Position(_) => false,
    };
    record.store == this.store && !later
}

/// Fails if the same restore has created this store before, and the store has since written backups
/// that repeating the restore would discard.
pub async fn refuse(mounted: &Mounted, order: &Order) -> Result<(), String> {
    let Some(into) = &order.into else {
        return Ok(());
    };
    let same = *into == order.store;
    // Restoring the store's own latest commit includes everything that it has written since.
    if same && order.moment == Moment::Latest {
        return Ok(());
    }
    let old = format!("{}/", order.store);
    let Some(prefix) = mounted.place.folder.strip_suffix(&old) else {
        return Ok(());
    };
    let mut own = mounted.clone();
    own.place.folder = format!("{prefix}{into}/");
    let Some(last) = gone_on(&own, &order.restored()).await? else {
        return Ok(());
    };
    let name = into.rsplit('/').next().unwrap_or_default();
    let back = match same {
        true => "omit spec.restore.to".to_owned(),
        false => format!("set spec.restore.store to {name} and omit spec.restore.to"),
    };
    Err(format!(
        "store {into} was restored with the same spec.restore before, and then wrote its own backups until {}. To restore \
         those newer backups, {back}. To restore the backup of {} again, give the new store a different name",
        last.strftime("%Y-%m-%d %H:%M UTC"),
        order.store
    ))
}

/// Returns when the store that `requested` created last archived WAL, or `None` if it has no
/// completed backups.
async fn gone_on(own: &Mounted, this: &Restored) -> Result<Option<Timestamp>, String> {
    let unread = |e| format!("failed to read this store's own backups: {e}");
    let mut last = None;
    for folder in open(own, "")?.folders("").await.map_err(unread)? {
        if layout::line_term(&folder, None).is_none() {
            continue;
        }
        let bucket = open(own, &folder)?;
        let line = fetching::look_for(&bucket, LINE, SMALL).await?;
        let line = line.and_then(|line| serde_json::from_slice::<Line>(&line).ok());
        if line.is_none_or(|line| line.restored.as_ref() != Some(this)) {
            continue;
        }
        let finished = choice::finished(&bucket).await?;
        if finished.is_empty() {
            continue;
        }
        let log = bucket.list("wal/", "").await.map_err(unread)?;
        last = log.iter().map(|object| object.written).max().max(last);
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_known_by_the_restore_that_made_it() {
        let record: RestoreRecord = serde_json::from_str(
            r#"{"store": "n/old", "backup": "b", "lsn": "1/28", "lastCommit": "2026-11-22T09:41:00Z", "listed": 0, "erased": 0, "left": 0,
                "fetchSeconds": 1, "replaySeconds": 1, "eraseSeconds": 1, "finishedAt": "2026-11-23T00:00:00Z"}"#,
        )
        .unwrap();
        let of = |store: &str, moment| Restored {
            store: store.into(),
            moment,
        };
        let at = |text: &str| Moment::Time(text.parse().unwrap());
        let latest = of("n/old", Moment::Latest);
        assert!(made_by(&record, Some(latest.clone()), &latest));
        let earlier = of("n/old", at("2026-11-22T08:00:00Z"));
        assert!(!made_by(&record, Some(latest.clone()), &earlier));
        // A record from an earlier release.
        assert!(made_by(&record, None, &latest));
        assert!(made_by(
            &record,
            None,
            &of("n/old", at("2026-11-22T10:00:00Z"))
        ));
        assert!(!made_by(&record, None, &earlier));
        assert!(!made_by(&record, None, &of("n/other", Moment::Latest)));
    }
}
