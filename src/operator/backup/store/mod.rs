//! The controller for stores' backups and restores.
//!
//! A reconcile of a store with backups has these steps:
//!
//! 1. Resolve the bucket and check that the residency policy permits it ([`target`]).
//! 2. Ensure the encryption keys ([`keys`]).
//! 3. List and evaluate the bucket's contents ([`catalog`], [`inventory`], [`spans`]).
//! 4. Escrow the keys ([`key_escrow`]) and pass the configuration to the instances ([`secret`]).
//! 5. Request a base backup ([`scheduling`]) and start a restore test ([`restore_test`],
//!    [`restore_test_volume`]) if they are due.
//! 6. Write the status ([`health`], [`backup_status`]).
//! 7. Delete expired backups and destroy their keys.
//!
//! [`restore`] bootstraps a store from a backup. It waits until workflows target the new store
//! ([`target_adoption`]), and collects the erasures that are not in the bucket yet
//! ([`source_journal`]).
//!
//! A slow bucket never blocks the store controller or the backups of another store.

pub mod adoption;
pub mod beside;
pub mod catalogue;
pub mod contents;
pub mod drill;
pub mod drill_volume;
pub mod keys;
pub mod report;
pub mod restore;
pub mod safe;
pub mod secret;
pub mod spans;
pub mod target;
pub mod trouble;
pub mod wanted;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::core::DeserializeGuard;
use kube::runtime::controller::{Action, Config};
use kube::runtime::{Controller, watcher};
use kube::{Api, ResourceExt};

use super::Error;
use crate::common::context::{Context, backoff, bounded, logged, words};
use crate::common::mounted_files::bring_files;
use crate::common::owned_objects::{OwnedObjects, is_conflict};
use crate::common::policy_use::Problem;
use crate::geography::References;
use crate::workflow::workflows::Workflows;
use catalogue::Catalogue;
use contents::Of;
use domicile_api::conditions::reasons;
use domicile_api::store_backup::{Backup, BackupStatus, Restore};
use domicile_api::{PrivacyDataStore, labels, names};
use domicile_backup::bucket::Bucket;
use domicile_backup::place::{RECIPIENTS, show_recipients};
use domicile_backup::retention;
use domicile_ledger::failure::Failure;
use domicile_rules::schedule::longest_pause;
use keys::{BackupKeys, Private};
use report::Part;
use restore::RestoreProgress;
use safe::OfWorkflow;
use target::BackupTarget;

/// A watched store that may have failed to deserialize.
type Guarded = DeserializeGuard<PrivacyDataStore>;

const RESYNC: Duration = Duration::from_secs(30);
/// Interval between reconciles during a restore.
const RESTORING: Duration = Duration::from_secs(5);
/// The time that new keys need to reach the instances. A base backup that is requested sooner might
/// be encrypted with a lost key.
const KEYS_SETTLE: SignedDuration = SignedDuration::from_secs(25);
/// How long instances retain WAL for a bucket that they are no longer permitted to use. Permission
/// changes take minutes to propagate, and mistakes take hours to correct. The retained WAL is also
/// limited to a fraction of the volume.
const LOG_WAITS: SignedDuration = SignedDuration::from_hours(24);
/// Timeout for each phase that accesses the bucket: listing, key escrow and pruning.
const PATIENCE: Duration = Duration::from_secs(300);

/// The controller's dependencies and caches. The caches are safe to lose.
pub struct Backups {
    ctx: Arc<Context>,
    references: Arc<References>,
    workflows: Arc<Workflows>,
    known: Mutex<HashMap<String, Catalogue>>,
    /// Each store's backup keys by `namespace/name`, so that overwriting the key Secret loses no
    /// key.
    keys: Mutex<HashMap<String, Private>>,
}

impl Backups {
    #[must_use]
    pub fn new(references: Arc<References>, workflows: Arc<Workflows>) -> Self {
        Self {
            ctx: workflows.ctx.clone(),
            references,
            workflows,
            known: Mutex::default(),
            keys: Mutex::default(),
        }
    }

    /// Takes a store's catalog out of the cache. The caller puts it back unless the reconcile
    /// fails.
    fn take(&self, uid: &str) -> Catalogue {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.remove(uid).unwrap_or_default()
    }

    fn keep(&self, uid: &str, catalogue: Catalogue) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(uid.to_owned(), catalogue);
    }

    /// Returns the keys that the store had in the last reconcile.
    fn keys_before(&self, owned: &OwnedObjects<'_>) -> Private {
        let keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let place = format!("{}/{}", owned.namespace(), owned.name());
        keys.get(&place).cloned().unwrap_or_default()
    }

    fn keep_keys(&self, owned: &OwnedObjects<'_>, now: Private) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.insert(format!("{}/{}", owned.namespace(), owned.name()), now);
    }

    fn forget_keys(&self, namespace: &str, name: &str) {
        let mut keys = self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        keys.remove(&format!("{namespace}/{name}"));
    }
}

/// Runs the controller until the process exits.
pub async fn run(backups: Arc<Backups>) {
    let all = Api::<Guarded>::all(backups.ctx.client.clone());
    Controller::new(all, watcher::Config::default().timeout(60))
        // No concurrency limit: a reconcile spends most of its time waiting for the bucket.
        .with_config(Config::default().debounce(Duration::from_secs(1)))
        .run(logged("store", reconcile), on_error, backups)
        .for_each(|outcome| async move {
            // `on_error` has already logged any failure, and an object that was deleted meanwhile
            // is not an error.
            drop(outcome);
        })
        .await;
}

/// Returns whether this controller has any work to do for the store.
fn concerned(store: &PrivacyDataStore) -> bool {
    let known = store.status.as_ref().is_some_and(|s| s.backup.is_some());
    let paused = store
        .annotations()
        .get(labels::PAUSE)
        .is_some_and(|v| v == "true");
    let ends = store.metadata.deletion_timestamp.is_some();
    let asks = store.spec.backup.is_some() || store.spec.restore.is_some();
    !paused && !ends && (asks || known)
}

async fn reconcile(object: Arc<Guarded>, backups: Arc<Backups>) -> Result<Action, Error> {
    // The store controller reports stores that fail to deserialize.
    if !object.0.as_ref().is_ok_and(concerned) {
        return Ok(Action::await_change());
    }
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let ctx = &backups.ctx;
    // Bypass the cache: with a stale status, a base backup that was just requested would be
    // requested again.
    let api: Api<PrivacyDataStore> = Api::namespaced(ctx.client.clone(), &namespace);
    let store = bounded("get the store", api.get_opt(&name)).await?;
    let Some(store) = store.filter(concerned) else {
        backups.forget_keys(&namespace, &name);
        return Ok(Action::await_change());
    };
    let pause = Box::pin(pass(&backups, &store)).await?;
    ctx.metrics.count_success(&namespace, &counted(&name));
    Ok(Action::requeue(pause))
}

/// Reconciles the backups or the restore of one store. Returns the delay until the next reconcile.
///
/// Bucket failures are reported in the store's status, not returned as errors.
pub async fn pass(backups: &Backups, store: &PrivacyDataStore) -> anyhow::Result<Duration> {
    let ctx = &*backups.ctx;
    let owned = OwnedObjects::of(ctx, store, "store", labels::STORE);
    let mut part = Part::of(store);
    let founded = store
        .status
        .as_ref()
        .is_some_and(|s| s.system_identifier.is_some());
    if let Some(restore) = &store.spec.restore {
        if !founded {
            begin(backups, &owned, store, restore, &mut part).await?;
            report::write(ctx, store, &part).await?;
            return Ok(RESTORING);
        }
        if part.restored.is_none() {
            let pods = restore::pods(&owned).await?;
            if let RestoreProgress::Done(record) = restore::outcome(&pods, Timestamp::now()) {
                restore::release(&owned, &pods).await;
                part.restored = Some(*record);
            }
        }
    }
    match &store.spec.backup {
        Some(spec) => {
            let done = Box::pin(back_up(backups, &owned, store, spec, part.clone())).await;
            if let Err(error) = done.as_ref()
                && !is_conflict(error)
            {
                part.say(Some(Problem {
                    reason: reasons::APPLY_FAILED,
                    message: words(error),
                }));
                report::write(ctx, store, &part).await?;
            }
            done?;
        }
        None => {
            secret::rest(&owned, store, &names::backup_secret(owned.name()), None).await?;
            drill::give_up(&owned).await?;
            backups.forget_keys(owned.namespace(), owned.name());
            // Existing backups stay in the bucket and can still be restored.
            let there = part.backup.filter(|known| !known.backups.is_empty());
            part.backup = there.map(|known| BackupStatus {
                wanted: None,
                reason: None,
                message: None,
                ..known
            });
            report::write(ctx, store, &part).await?;
        }
    }
    Ok(RESYNC)
}

/// Advances the restore of a store that is not initialized yet.
async fn begin(
    backups: &Backups,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    restore: &Restore,
    part: &mut Part,
) -> anyhow::Result<()> {
    let standing = restore::end_another(owned, store, restore).await?;
    let references = &backups.references;
    let (namespace, name) = (owned.namespace(), owned.name());
    let pending = adoption::pending(&backups.workflows, references, namespace, name);
    if let Some(problem) = pending.await? {
        part.say(Some(problem));
        return Ok(());
    }
    let workflows = references.workflows.state();
    let prepared = restore::prepare(owned, store, restore, &workflows, &standing);
    let (reason, message) = match prepared.await? {
        Err(problem) => (problem.reason, problem.message),
        Ok(()) => match restore::outcome(&standing.pods, Timestamp::now()) {
            RestoreProgress::Waits => (
                reasons::STARTING,
                format!(
                    "waiting to restore the backup of {} before the store starts",
                    restore.store
                ),
            ),
            // While the status has this reason, admission rejects the removal of `spec.restore`.
            RestoreProgress::Runs(before) => {
                let before = before.map(|why| format!("; the previous attempt failed: {why}"));
                let before = before.unwrap_or_default();
                (
                    reasons::RESTORING,
                    format!("restoring the backup of {}{before}", restore.store),
                )
            }
            RestoreProgress::Failed(why) => (
                reasons::RESTORE_FAILS,
                format!("failed to restore the backup of {}: {why}", restore.store),
            ),
            RestoreProgress::Done(record) => {
                restore::release(owned, &standing.pods).await;
                part.restored = Some(*record);
                (
                    reasons::STARTING,
                    "the backup has been restored and PostgreSQL is starting".to_owned(),
                )
            }
        },
    };
    let problem = Problem { reason, message };
    part.say(Some(problem));
    Ok(())
}

/// Reconciles a store that has backups enabled.
async fn back_up(
    backups: &Backups,
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    spec: &Backup,
    mut part: Part,
) -> anyhow::Result<()> {
    let (ctx, now) = (owned.ctx, Timestamp::now());
    let target = match target::find(ctx, store, &spec.location_ref.name).await? {
        Ok(target) => target,
        Err(refusal) => {
            if refusal.withdraw {
                let until = now.checked_add(LOG_WAITS)?;
                let secret = names::backup_secret(owned.name());
                secret::rest(owned, store, &secret, Some(until)).await?;
                part.backup.get_or_insert_default().wanted = None;
            }
            drill::follow(owned, None, part.backup.get_or_insert_default()).await?;
            part.say(Some(refusal.problem));
            return report::write(ctx, store, &part).await;
        }
    };
    let mut keys = BackupKeys::ensure(owned, store, &backups.keys_before(owned), now).await?;
    backups.keep_keys(owned, keys.private());
    let workflows = safe::of_workflows(owned, &backups.references.workflows.state()).await?;
    let uid = store.uid().unwrap_or_default();
    let mut catalogue = backups.take(&uid).of(&target.place);
    let mut status = part.backup.clone().unwrap_or_default();
    let annotation = store.annotations().get(labels::BACKUP).map(String::as_str);
    let instances = store.status.as_ref().map_or(&[][..], |s| &s.instances);

    let seen_keys = keys.seen();
    let question = Of {
        uid: &uid,
        made: store.creation_timestamp().map(|at| at.0),
        keep_days: i64::from(spec.keep_days),
        keys: &seen_keys,
        forget: annotation == Some("forget"),
    };
    let looked = look(&mut catalogue, &target, &question, &status, now);
    let looked = tokio::time::timeout(PATIENCE, looked).await;
    let looked = looked.unwrap_or_else(|_| {
        let words = format!(
            "timed out after {}s listing the backups in the bucket",
            PATIENCE.as_secs()
        );
        Err(Failure::new(
            domicile_ledger::failure::Reason::Timeout,
            words,
        ))
    });
    // Escrow the keys before the instances encrypt anything with them.
    let recipient = spec.recovery_recipient.as_deref();
    let kept = match looked.is_ok() {
        true => keep_safe(&mut catalogue, &target, recipient, &keys, &workflows).await,
        false => Ok(()),
    };
    tell_instances(owned, store, spec, &target, &keys, &catalogue, now).await?;
    if let Some(contents) = &catalogue.contents {
        report::fill(&mut status, contents);
    }
    if let (Ok(looked), Some(contents)) = (&looked, &catalogue.contents) {
        let situation = wanted::BackupSituation {
            schedule: &spec.schedule,
            instances,
            region: &target.region,
            current: status.wanted.as_ref().filter(|_| !looked.progress.ended),
            last_piece: looked.progress.last_piece,
            newest: contents.newest.as_ref().map(|done| done.begun_at),
            gap: contents.gap || contents.broken.is_some(),
            asked: annotation == Some("now"),
        };
        let settles = now.duration_since(keys.made()) < KEYS_SETTLE;
        status.wanted = match contents.unreadable {
            Some(_) if settles => situation.current.cloned(),
            _ => wanted::wanted(&situation, now),
        };
    }
    // A restore test that cannot start, for example because of a quota, is reported but does not
    // block backups.
    let drilled = match &catalogue.contents {
        Some(contents) if looked.is_ok() => {
            let of = drill::DrillSituation {
                spec: spec.drill.as_ref(),
                asked: annotation == Some("drill"),
                target: &target,
                contents,
            };
            drill::pass(owned, store, &of, &mut status, now).await
        }
        contents => {
            let followed = drill::follow(owned, contents.as_ref(), &mut status);
            followed.await.map(|_| false)
        }
    };
    let bucket = match &looked {
        Err(failure) => Some(format!(
            "BackupLocation {}: {}",
            spec.location_ref.name, failure.detail
        )),
        Ok(_) => kept.err().or_else(|| catalogue.untidy.clone()),
    };
    let begun = match annotation {
        Some("now") => status.wanted.is_some(),
        Some("drill") => matches!(drilled, Ok(true)),
        // Once a decryptable backup exists, the undecryptable ones are discarded and the request is
        // complete.
        Some("forget") => {
            let contents = catalogue.contents.as_ref();
            contents.is_some_and(|contents| contents.unreadable.is_none())
        }
        _ => false,
    };
    let seen = trouble::Seen {
        namespace: owned.namespace(),
        store: owned.name(),
        spec,
        contents: catalogue.contents.as_ref(),
        status: &status,
        instances,
        bucket: target.trouble.clone().or(bucket.map(bucket_fails)),
        rules: &target.seen,
    };
    let problem = trouble::trouble(&seen, now).or_else(|| drilled.err().map(hindered));
    let note = trouble::note(&seen, now);
    part.backup = Some(status);
    match problem {
        None => part.note(note),
        problem => part.say(problem),
    }
    report::write(ctx, store, &part).await?;
    if let Some(word) = annotation.filter(|_| begun) {
        owned.remove_annotation(labels::BACKUP, word).await?;
    }
    if looked.is_ok_and(|looked| looked.listed) {
        // A different bucket may hold backups from the same days, so keep the keys for the whole
        // retention window, regardless of what this bucket contains.
        let pause = longest_pause(&spec.schedule, now).unwrap_or(1);
        let promised = i64::from(spec.keep_days) + i64::from(pause);
        let promised = retention::days_before(now, promised);
        let tidied = tidy(
            owned,
            &mut catalogue,
            &target,
            &mut keys,
            &workflows,
            promised,
        );
        catalogue.untidy = tidied.await;
        backups.keep_keys(owned, keys.private());
    }
    backups.keep(&uid, catalogue);
    Ok(())
}

fn bucket_fails(message: String) -> Problem {
    Problem {
        reason: reasons::BUCKET_FAILS,
        message,
    }
}

// Takes the error by value for use with `Option::map`.
#[allow(clippy::needless_pass_by_value)]
fn hindered(error: anyhow::Error) -> Problem {
    Problem {
        reason: reasons::REFUSED,
        message: format!("failed to run the restore test: {}", words(&error)),
    }
}

struct Looked {
    progress: catalogue::BaseProgress,
    /// Whether the whole directory was listed.
    listed: bool,
}

/// Reads the progress of the requested base backup, and refreshes the catalog.
async fn look(
    catalogue: &mut Catalogue,
    target: &BackupTarget,
    question: &Of<'_>,
    status: &BackupStatus,
    now: Timestamp,
) -> Result<Looked, Failure> {
    let bucket = Bucket::open(&target.place, &target.credentials.access)?;
    let progress = match &status.wanted {
        Some(wanted) => {
            let late = wanted::is_late(wanted, now);
            catalogue::progress(&bucket, question.uid, wanted, late).await?
        }
        None => catalogue::BaseProgress::default(),
    };
    let listed = catalogue
        .refresh(&bucket, question, progress.ended, now)
        .await?;
    Ok(Looked { progress, listed })
}

/// Uploads the keys to the bucket, encrypted for the recovery recipient.
async fn keep_safe(
    catalogue: &mut Catalogue,
    target: &BackupTarget,
    recipient: Option<&str>,
    keys: &BackupKeys,
    workflows: &[OfWorkflow],
) -> Result<(), String> {
    let bucket = Bucket::open(&target.place, &target.credentials.access).map_err(|e| e.detail)?;
    let kept = catalogue.safe.keep(&bucket, recipient, keys, workflows);
    let kept = tokio::time::timeout(PATIENCE, kept).await;
    kept.unwrap_or_else(|_| {
        Err(format!(
            "timed out after {}s uploading recovery keys (spec.backup.recoveryRecipient) to bucket \"{}\"; check that the object store \
             is reachable",
            PATIENCE.as_secs(),
            target.place.bucket.bucket
        ))
    })
}

/// Writes the bucket configuration and the public keys to the instances' backup Secret.
async fn tell_instances(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    spec: &Backup,
    target: &BackupTarget,
    keys: &BackupKeys,
    catalogue: &Catalogue,
    now: Timestamp,
) -> anyhow::Result<()> {
    let mut place = target.place.clone();
    place.store_uid = store.uid().unwrap_or_default();
    place.tail_seconds = u64::try_from(spec.tail_seconds).unwrap_or(1);
    let oldest = catalogue.contents.as_ref().and_then(|c| c.oldest_backup);
    // The health check reports an invalid schedule.
    let pause = longest_pause(&spec.schedule, now).ok();
    let keep = u32::try_from(spec.keep_days).unwrap_or(u32::MAX);
    place.gone_after_days = pause.map(|pause| retention::gone_after_days(keep, pause));
    place.oldest_day = oldest.map(retention::day);
    let mut files = secret::files(&place, &target.credentials)?;
    let recipients = show_recipients(&keys.recipients(now));
    files.insert(RECIPIENTS.to_owned(), recipients.into_bytes());
    let secret = names::backup_secret(owned.name());
    let written = secret::put(owned, store, &secret, files).await?;
    if written.changed {
        // Best effort: otherwise the kubelet updates the files at its next sync.
        if let Ok(pods) = restore::pods(owned).await {
            let api: Api<Pod> = Api::namespaced(owned.ctx.client.clone(), owned.namespace());
            bring_files(&api, &pods, &now.to_string()).await;
        }
    }
    Ok(())
}

/// Deletes expired backups and destroys their keys. Keys that are needed since `window_start` are
/// always kept. Returns the error message on failure.
async fn tidy(
    owned: &OwnedObjects<'_>,
    catalogue: &mut Catalogue,
    target: &BackupTarget,
    keys: &mut BackupKeys,
    workflows: &[OfWorkflow],
    promised: Timestamp,
) -> Option<String> {
    let contents = catalogue.contents.as_ref();
    let is_ours_alone = contents.is_some_and(|c| c.is_ours_alone);
    let oldest = contents.and_then(|c| c.oldest_object);
    let oldest = oldest.map(|oldest| oldest.min(promised));
    let work = async {
        let bucket =
            Bucket::open(&target.place, &target.credentials.access).map_err(|e| e.detail)?;
        let gone = catalogue.tidy(&bucket).await;
        // Destroy the keys even if the deletion failed. Without the keys, the objects and any
        // copies of them are unreadable.
        if let Some(oldest) = oldest {
            let days = keys.expire(owned, oldest).await.map_err(|e| words(&e))?;
            if !days.is_empty() {
                tracing::info!(store = owned.name(), ?days, "deleted expired backup keys");
            }
        }
        // Another cluster's escrowed keys have the same names. If that cluster is lost, they are
        // the only way to decrypt its backups.
        if is_ours_alone {
            let expired = catalogue.safe.expire(&bucket, workflows, oldest);
            expired.await?;
        }
        let gone = gone.map_err(|e| format!("failed to delete expired backups: {}", e.detail))?;
        if gone > 0 {
            tracing::info!(
                store = owned.name(),
                objects = gone,
                "deleted expired backups"
            );
        }
        Ok::<(), String>(())
    };
    match tokio::time::timeout(PATIENCE, work).await {
        Ok(done) => done.err(),
        // Pruning resumes after the next full listing.
        Err(_) => None,
    }
}

/// Returns the key for failure counting. The prefix distinguishes it from the store controller's
/// key.
fn counted(name: &str) -> String {
    format!("backup/{name}")
}

// kube's `Controller` passes these arguments by value.
#[allow(clippy::needless_pass_by_value)]
fn on_error(object: Arc<Guarded>, error: &Error, backups: Arc<Backups>) -> Action {
    let (name, namespace) = (object.name_any(), object.namespace().unwrap_or_default());
    let metrics = &backups.ctx.metrics;
    let failures = metrics.count_failure(&namespace, &counted(&name));
    tracing::warn!(store = %name, %namespace, failures, %error, "failed to reconcile backups");
    Action::requeue(backoff(failures))
}
