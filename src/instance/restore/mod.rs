//! Implements `domicile restore`, which creates a store's first data directory from a backup.
//!
//! It runs in an init container of the first primary, and only that container has the private keys.
//! The steps are:
//!
//! 1. `provenance`: refuse a restore that would discard newer data.
//! 2. `selection`: choose the lineage and base backup for the recovery target.
//! 3. `base_backup`: download and extract the base backup.
//! 4. `recovery`: let PostgreSQL replay the WAL, which `wal_server` provides.
//! 5. `subscriptions`: disable logical replication subscriptions.
//! 6. `erasure_replay`: re-apply later erasures, with the rules that `schema` adapts to the backup.
//! 7. `ledgers`: bring the workflow ledgers to their latest state.
//!
//! Throughout, PostgreSQL listens only on a Unix socket. A final rename makes the directory the
//! store's PGDATA, so a restore that crashes starts over. Existing data is never modified, and the
//! erasure replay cannot be disabled.

pub(crate) mod again;
mod choice;
mod fetching;
mod gate;
mod ledgers;
mod log_files;
mod recovery;
mod schema;
mod subscriptions;
mod tenants;
mod unpacking;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::choice::Choice;
use self::gate::Gate;
use self::recovery::RecoveredPostgres;
use crate::postgres::jobs::{self, Tools};
use crate::postgres::session::{Link, without_words};
use crate::postgres::volume::{self, Volume};
use crate::postgres::{programs, reaper};
use domicile_api::names::{POSTGRES_PORT, paths};
use domicile_api::store_backup::RestoreRecord;
use domicile_backup::backups::Moment;
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::{Line, Lsn, show_lsn};
use domicile_backup::order::{ORDER, Order};
use domicile_backup::place::Mounted;
use domicile_shared::files::read_bounded;
use domicile_shared::sealing::Keys;

/// Restores a store's data directory from a backup. Runs as an init container of the first primary.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Mount path of the data volume.
    #[arg(long, default_value = paths::VOLUME)]
    pub volume: PathBuf,
    /// In-memory directory for sockets and configuration files.
    #[arg(long, default_value = paths::RUN)]
    pub run_dir: PathBuf,
    /// Mount path of the Secret with the backup location and the restore request.
    #[arg(long, default_value = paths::RESTORE)]
    pub restore: PathBuf,
    /// Mount path of the Secret with the private keys that decrypt the backups.
    #[arg(long, default_value = paths::BACKUP_KEYS)]
    pub keys: PathBuf,
    /// Directory of the PostgreSQL binaries. Detected automatically if unset.
    #[arg(long)]
    pub bin: Option<PathBuf>,
    /// File to write the result to: a JSON record on success, or the error message.
    #[arg(long, default_value = "/dev/termination-log")]
    pub report: PathBuf,
    /// Run a restore test: the restored data does not become a store's data directory.
    #[arg(long)]
    pub drill: bool,
}

/// The state file with the restore record, so that a restarted container reports the same result.
const RECORD: &str = "restored.json";
/// How long to wait for in-flight uploads to close a gap in the WAL archive.
const ON_THEIR_WAY: Duration = Duration::from_secs(10);
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// Limits the error message in the report file.
const WORDS: usize = 1000;
/// The record travels in the container's termination message, which holds 4 KiB.
const MAX_REPORTED_RULES: usize = 8;
/// Timeout for connections and short statements.
const STATEMENT: Duration = Duration::from_secs(60);

/// Runs the restore, and writes its record or error message to the report file. After a failure,
/// the next attempt starts over.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let children = reaper::Children::default();
    if std::process::id() == 1 {
        tokio::spawn(reaper::run(children.clone()));
    }
    let work = Box::pin(restore(&args, &children));
    let done = tokio::select! {
        done = work => done,
        () = stop.cancelled() => Err("the restore was interrupted by a shutdown signal and will start over".to_owned()),
    };
    let report = match &done {
        Ok(record) => serde_json::to_string(record)?,
        Err(why) => why.chars().take(WORDS).collect(),
    };
    std::fs::write(&args.report, report)
        .with_context(|| format!("failed to write {}", args.report.display()))?;
    done.map(|_| ()).map_err(anyhow::Error::msg)
}

async fn restore(args: &Args, children: &reaper::Children) -> Result<RestoreRecord, String> {
    let words = |e: anyhow::Error| format!("{e:#}");
    let volume = Volume::open(&args.volume).map_err(words)?;
    let (mounted, order) = read_order(&args.restore)?;
    if volume.data().exists() {
        info!("skipping the restore: the volume already contains data");
        return again::record(&volume, &order);
    }
    // Read these now: erasures from this point on are also applied to this store.
    let unwritten = gate::read_unwritten(&args.restore)?;
    let keys = Arc::new(read_keys(&args.keys)?);
    jobs::clear(&args.volume).await?;
    let begun = Instant::now();
    again::refuse(&mounted, &order).await?;
    let choice = find(&mounted, &keys, order.moment).await?;
    of_database(&choice.line, &order)?;
    let major = choice.line.postgres;
    let programs = programs::find(args.bin.as_deref(), Some(major), children).await?;
    if programs.major != major {
        return Err(format!(
            "the backup was taken with PostgreSQL {major}, but the image has PostgreSQL {}; set spec.postgres.image to a PostgreSQL \
             {major} image",
            programs.major
        ));
    }
    let tools = Tools {
        programs,
        root: args.volume.clone(),
        run: args.run_dir.clone(),
        children: children.clone(),
    };
    info!(backup = choice.done.id, "restoring base backup");
    let copy = Copying {
        tools: &tools,
        volume: &volume,
        mounted: &mounted,
        keys: &keys,
    };
    let (mut server, fetched) = copy
        .make(&choice, order.moment, &volume.fresh(), "restore")
        .await?;
    let replayed = begun.elapsed();
    has_owner(&server, &order).await?;
    subscriptions::rest(&server).await?;
    let gate = Gate {
        server: &server,
        database: &order.database,
        keys: &keys,
        order: &order,
        drill: args.drill,
    };
    let mut lists = gate::read_lists(&mounted, &choice).await?;
    lists.extend(unwritten);
    let outcome = gate.pass(lists).await?;
    info!(
        listed = outcome.listed,
        erased = outcome.erased,
        skipped_rules = outcome.skipped_rules.len(),
        "replayed the erasures made since the backup"
    );
    let whole = order.moment == Moment::Latest;
    if !whole && !args.drill && ledgers::were_there(&mounted, &choice).await? {
        ledgers::replace(&copy, &choice, &server).await?;
    }
    gate::check(&server, &order.database, &order.checks).await?;
    gate::dismiss(&server, &order.database).await?;
    server.stop().await?;
    let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
    let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let record = RestoreRecord {
        store: order.store.clone(),
        backup: choice.done.id.clone(),
        last_commit: server.last_commit.map(MicroTime),
        lsn: server.lsn.clone(),
        listed: count(outcome.listed),
        erased: count(outcome.erased),
        left: 0,
        skipped_rules: outcome
            .skipped_rules
            .into_iter()
            .take(MAX_REPORTED_RULES)
            .collect(),
        fetch_seconds: seconds(fetched),
        replay_seconds: seconds(replayed.saturating_sub(fetched)),
        erase_seconds: seconds(begun.elapsed().saturating_sub(replayed)),
        finished_at: MicroTime(Timestamp::now()),
    };
    if !args.drill {
        again::note(&volume.fresh(), &order, &record)?;
        volume.remember(RECORD, &record).map_err(words)?;
        let root = args.volume.clone();
        let finished = tokio::task::spawn_blocking(move || finish(&root)).await;
        let finished = finished
            .map_err(std::io::Error::other)
            .and_then(|done| done);
        finished.map_err(|e| format!("failed to finalize the restored data directory: {e}"))?;
    }
    Ok(record)
}

/// Selects the base backup for `target`.
///
/// A restore to the latest commit fails if the WAL archive has a gap or a newer lineage has no base
/// backup, because it would silently lose the later commits.
async fn find(mounted: &Mounted, keys: &Keys, moment: Moment) -> Result<Choice, String> {
    let begun = Instant::now();
    loop {
        let choice = choice::find(mounted, keys, moment, None).await?;
        if moment == Moment::Latest
            && let Some(at) = choice.followed_at
        {
            return Err(format!(
                "the source store began a new backup lineage (a separate series of backups) at {at}. That lineage has no completed \
                 base backup, so commits after that time cannot be restored. To restore without them, set spec.restore.to.time to a \
                 time before {at}"
            ));
        }
        let Some((from, to)) = choice.gap.filter(|_| moment == Moment::Latest) else {
            return Ok(choice);
        };
        // A running store uploads several segments concurrently, so the gap may be temporary.
        if begun.elapsed() < ON_THEIR_WAY {
            tokio::time::sleep(LOOK_AGAIN).await;
            continue;
        }
        let upto = choice.log.written_before(from);
        let upto = upto.map(|at| at.strftime(" (approximately %Y-%m-%d %H:%M:%S UTC)"));
        let upto = upto.map_or_else(String::new, |upto| upto.to_string());
        let (from, to) = (show_lsn(from), show_lsn(to));
        return Err(format!(
            "the WAL archive has a gap from {from} to {to}, so commits after the start of the gap cannot be recovered; restore the \
             missing objects from object versions or a copy of the bucket. To discard those commits instead, set spec.restore.to to \
             {{type: LSN, lsn: {from}}}{upto}"
        ));
    }
}

/// Verifies that the new store's database name and owner match the backup's metadata.
fn of_database(line: &Line, order: &Order) -> Result<(), String> {
    let owners = line.owner.as_ref().zip(order.owner.as_ref());
    if line.database == order.database && owners.is_none_or(|(of, ours)| of == ours) {
        return Ok(());
    }
    let of = line
        .owner
        .as_ref()
        .map_or_else(String::new, |owner| format!(", owner: {owner}"));
    Err(format!(
        "spec.database does not match the database in the backup; set it to {{name: {}{of}}} (the field can be changed until the restore \
         completes)",
        line.database
    ))
}

/// Verifies that the requested owner exists in the restored database cluster, for backups whose
/// metadata does not record the owner. With a different owner, the tables would not belong to the
/// application.
async fn has_owner(server: &RecoveredPostgres, order: &Order) -> Result<(), String> {
    let Some(owner) = &order.owner else {
        return Ok(());
    };
    let unread = |e| format!("failed to read the owner of the restored database: {e:#}");
    let link = Link::connect(&server.run, POSTGRES_PORT, "postgres", "", STATEMENT);
    let link = link.await.map_err(unread)?;
    let sql = "SELECT pg_get_userbyid(datdba)::text, EXISTS (SELECT FROM pg_roles WHERE rolname = $2::text::name) \
        FROM pg_database WHERE datname = $1::text::name";
    let found = link.client.query_opt(sql, &[&order.database, owner]).await;
    let found = found.map_err(|e| unread(without_words(&e)))?;
    let Some(row) = found else {
        return Err(format!(
            "database {} does not exist in the backup",
            order.database
        ));
    };
    let known = row.try_get(1).map_err(|e| unread(without_words(&e)))?;
    let of: String = row.try_get(0).map_err(|e| unread(without_words(&e)))?;
    match known {
        true => Ok(()),
        false => Err(format!(
            "role {owner} does not exist in the backup, where the database is owned by {of}; set spec.database.owner to {of} (the field \
             can be changed until the restore completes)"
        )),
    }
}

/// Syncs the volume, because recovery ran with `fsync` off, and makes the restored directory the
/// PGDATA.
fn finish(root: &Path) -> std::io::Result<()> {
    nix::unistd::syncfs(std::fs::File::open(root)?)?;
    volume::finish(root)
}

/// The resources needed to restore a data directory.
struct Copying<'a> {
    tools: &'a Tools,
    volume: &'a Volume,
    mounted: &'a Mounted,
    keys: &'a Arc<Keys>,
}

impl Copying<'_> {
    /// Extracts a base backup into `pgdata`, and recovers it up to `target`. Returns the running
    /// server and the time that the extraction took.
    async fn make(
        &self,
        choice: &Choice,
        moment: Moment,
        into: &Path,
        name: &str,
    ) -> Result<(RecoveredPostgres, Duration), String> {
        let begun = Instant::now();
        self.has_room(choice.done.unpacked_bytes)?;
        let bucket = open(self.mounted, &choice.folder)?;
        unpacking::unpack(self.tools, &bucket, &choice.done, self.keys, into).await?;
        let fetched = begun.elapsed();
        let files = log_files::Source {
            bucket: Arc::new(bucket),
            log: choice.log.clone(),
            segment_bytes: choice.line.segment_bytes,
            keys: self.keys.clone(),
        };
        let run = self.tools.run.join(name);
        let server = recovery::recover(self.tools, into, &run, files, moment).await?;
        if server.ended_early
            && let Some((from, to)) = choice.gap
            && is_behind(moment, from, server.last_commit)
        {
            return Err(format!(
                "the recovery target cannot be reached, because the WAL archive has a gap from {} to {}; choose the last commit before \
                 the gap (spec.restore.to.time: {}) or a time after the next base backup",
                show_lsn(from),
                show_lsn(to),
                server
                    .last_commit
                    .map_or_else(|| "none".to_owned(), |at| at.to_string()),
            ));
        }
        if server.ended_early
            && let Some(at) = choice.followed_at
        {
            return Err(format!(
                "the source store began a new backup lineage (a separate series of backups) at {at}. That lineage had no completed \
                 base backup by the recovery target; choose a time before {at} or after the first base backup of the new lineage",
            ));
        }
        Ok((server, fetched))
    }

    fn has_room(&self, bytes: u64) -> Result<(), String> {
        let (free, _) = self
            .volume
            .space()
            .map_err(|e| format!("failed to read the free space of the volume: {e}"))?;
        // Allow for the WAL, whose size is bounded during recovery.
        let needed = bytes + bytes / 20 + (512 << 20).min(bytes);
        if free < needed {
            return Err(format!(
                "the volume has {} MiB free, but the restore needs {} MiB; increase spec.storage.size",
                free >> 20,
                needed >> 20
            ));
        }
        Ok(())
    }
}

/// Returns whether `target` lies after the start of a gap in the WAL archive. The last commit
/// before the gap is a valid target.
fn is_behind(moment: Moment, hole: Lsn, last_commit: Option<Timestamp>) -> bool {
    match moment {
        // The user has already chosen a recovery target, and this copy only provides the ledgers.
        Moment::Latest => false,
        Moment::Time(at) => last_commit.is_none_or(|last| last < at),
        Moment::Position(at) => at > hole,
    }
}

/// Opens the bucket, scoped to the lineage directory `dir`.
fn open(mounted: &Mounted, folder: &str) -> Result<Bucket, String> {
    let bucket = Bucket::open(&mounted.place, &mounted.access);
    let bucket = bucket.map_err(|e| format!("failed to open the bucket: {e}"))?;
    Ok(bucket.within(folder))
}

fn read_order(folder: &Path) -> Result<(Mounted, Order), String> {
    let mounted = Mounted::read(folder)?
        .ok_or("the mounted restore Secret does not specify a backup location")?;
    let order = read_bounded(&folder.join(ORDER), 1 << 20);
    let order = order.map_err(|e| format!("failed to read {ORDER}: {e}"))?;
    let order =
        order.ok_or_else(|| format!("{ORDER} is missing from the mounted restore Secret"))?;
    let order =
        serde_json::from_slice(&order).map_err(|e| format!("failed to parse {ORDER}: {e}"))?;
    Ok((mounted, order))
}

fn read_keys(folder: &Path) -> Result<Keys, String> {
    let unread = |e: std::io::Error| format!("failed to read the backup keys: {e}");
    let mut all = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unread)? {
        let path = entry.map_err(unread)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Skip the kubelet's hidden entries in the Secret volume.
        if name.starts_with('.') || !path.is_file() {
            continue;
        }
        let text = read_bounded(&path, 64 << 10).map_err(unread)?;
        let text = String::from_utf8(text.unwrap_or_default());
        all.push(text.map_err(|_| format!("backup key {name} is not valid UTF-8"))?);
    }
    if all.is_empty() {
        return Err("no backup keys were found; check that the source store's Secret STORE-backup-keys exists, or correct \
             spec.restore.keysSecretRef".to_owned());
    }
    Keys::new(all)
}
