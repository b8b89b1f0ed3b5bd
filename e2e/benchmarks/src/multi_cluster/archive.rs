//! Observes a store's WAL archive and base backups in the bucket, without relying on its status.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use domicile_testbed::object_store::Bucket;
use jiff::Timestamp;
use serde_json::Value;

use super::fixture::{Fixture, poll};

pub struct Archive {
    bucket: Bucket,
    /// The key prefix of the archived WAL.
    wal_dir: String,
    segment_bytes: u64,
    /// The base backups that existed when the observation began.
    base_backups: BTreeSet<String>,
}

impl Archive {
    /// Begins to observe a store that has a base backup.
    pub async fn observe(fixture: &Fixture) -> Result<Self> {
        let bucket = fixture.bucket.clone().context("the store has no backups")?;
        let keys = list_keys(&bucket).await?;
        let lineage = only_lineage(&keys)?;
        let metadata = bucket.read_text(&format!("{lineage}line.json")).await?;
        let metadata: Value = serde_json::from_str(&metadata)?;
        Ok(Self {
            bucket,
            wal_dir: format!("{lineage}wal/"),
            segment_bytes: metadata["segmentBytes"]
                .as_u64()
                .context("no segment size")?,
            base_backups: base_backups(&keys),
        })
    }

    /// Returns the time at which a primary that was elected after `term` first archived WAL. Must
    /// run during the failover, because partial segments are deleted when they are superseded.
    pub async fn wait_for_wal_after(&self, term: i64) -> Result<Timestamp> {
        let next_term = format!("{}{:08}", self.wal_dir, term + 1);
        poll("WAL archiving to resume", || async {
            let objects = self.bucket.list(&self.wal_dir, &next_term).await?;
            let segments = objects.iter().filter(|o| !o.key.contains(".history"));
            let first = segments.map(|segment| segment.written_at).min();
            first.with_context(|| format!("the bucket has no WAL after term {term}"))
        })
        .await
    }

    /// Fails if the archive has a hole, a second lineage or a new base backup.
    pub async fn ensure_continuous(&self) -> Result<()> {
        // Segments are uploaded in parallel, so a hole may still be closing.
        let keys = poll("a WAL archive without holes", || async {
            let keys = list_keys(&self.bucket).await?;
            let missing = missing_segments(&keys, self.segment_bytes)?;
            ensure!(missing.is_empty(), "segments {missing:X?} are incomplete");
            Ok(keys)
        })
        .await?;
        only_lineage(&keys)?;
        let added = &base_backups(&keys) - &self.base_backups;
        ensure!(added.is_empty(), "new base backups were started: {added:?}");
        Ok(())
    }
}

pub(super) async fn list_keys(bucket: &Bucket) -> Result<Vec<String>> {
    let objects = bucket.list("", "").await?;
    Ok(objects.into_iter().map(|object| object.key).collect())
}

fn only_lineage(keys: &[String]) -> Result<&str> {
    let lineages: Vec<_> = keys
        .iter()
        .filter_map(|key| key.strip_suffix("line.json"))
        .collect();
    match lineages[..] {
        [lineage] => Ok(lineage),
        _ => bail!("expected one backup lineage, but the bucket has {lineages:?}"),
    }
}

fn base_backups(keys: &[String]) -> BTreeSet<String> {
    let ids = keys
        .iter()
        .filter_map(|key| key.split_once("/base/")?.1.split('/').next());
    ids.map(str::to_owned).collect()
}

/// Returns the segments before the last one that are not complete on any timeline.
fn missing_segments(keys: &[String], segment_bytes: u64) -> Result<Vec<u64>> {
    let (mut archived, mut complete) = (BTreeSet::new(), BTreeSet::new());
    for key in keys
        .iter()
        .filter(|key| key.contains("/wal/") && !key.contains(".history"))
    {
        let file = key.rsplit('/').next().unwrap_or(key);
        let parse = |offset: usize| {
            u64::from_str_radix(file.get(offset..offset + 8).unwrap_or(""), 16)
                .with_context(|| format!("{key} is not a WAL segment"))
        };
        let number = (parse(8)? << 32) / segment_bytes + parse(16)?;
        archived.insert(number);
        if file.get(24..) == Some(".zst.age") {
            complete.insert(number);
        }
    }
    let (first, last) = archived
        .first()
        .zip(archived.last())
        .context("no WAL is archived")?;
    Ok((*first..*last)
        .filter(|number| !complete.contains(number))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_segment_is_a_hole_unless_another_timeline_completes_it() {
        let mut keys = [
            "00000001/0000000100000000000003FE",
            "00000001/0000000100000000000003FF.00001000",
            "00000002/00000002.history",
            "00000002/000000020000000100000000.00002000",
            "00000002/0000000200000000000003FF",
        ]
        .map(|name| format!("n/s/l/wal/{name}.zst.age"))
        .to_vec();
        assert!(missing_segments(&keys, 4 << 20).unwrap().is_empty());
        keys.pop();
        assert_eq!(missing_segments(&keys, 4 << 20).unwrap(), [0x3FF]);
    }
}
