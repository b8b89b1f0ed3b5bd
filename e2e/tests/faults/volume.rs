//! Accesses an instance's volume from outside, which also works while the instance is down.

use std::fs::File;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use domicile::failover::PersistentState;
use domicile::instance::postgres::volume::VolumeIdentity;
use domicile_testbed::run::run;
use serde_json::Value;

use crate::driver::VOLUME_MIB;

const FILLER_FILE: &str = "fill";

pub fn read_id(volume: &Path) -> Option<String> {
    let bytes = std::fs::read(volume.join("state/identity.json")).ok()?;
    Some(serde_json::from_slice::<VolumeIdentity>(&bytes).ok()?.id)
}

/// Returns the newer of the two saved states. The second line of each file is its record.
pub fn read_election_state(volume: &Path) -> Option<PersistentState<String>> {
    let read_record = |name: &str| -> Option<Value> {
        let file = File::open(volume.join("state").join(name)).ok()?;
        serde_json::from_str(&BufReader::new(file).lines().nth(1)?.ok()?).ok()
    };
    let records = ["failover-a.json", "failover-b.json"].map(read_record);
    let records = records.into_iter().flatten();
    let mut newest = records.max_by_key(|record| record["seq"].as_u64())?;
    serde_json::from_value(newest["state"].take()).ok()
}

/// Returns the inode of PGDATA, which a rewind keeps and a clone replaces.
pub fn pgdata_inode(volume: &Path) -> Option<u64> {
    Some(std::fs::metadata(volume.join("data")).ok()?.ino())
}

pub async fn fill(volume: &Path) -> Result<()> {
    let output = format!("of={}", volume.join(FILLER_FILE).display());
    // The count protects the machine's disk if the volume has no size limit.
    let count = format!("count={VOLUME_MIB}");
    let written = run(&["dd", "if=/dev/zero", &output, "bs=1M", &count]).await;
    ensure!(written.is_err(), "{} did not fill up", volume.display());
    Ok(())
}

/// Succeeds if the operator has deleted the volume.
pub fn free_space(volume: &Path) -> Result<()> {
    match std::fs::remove_file(volume.join(FILLER_FILE)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(()),
    }
}
