//! Takes an import through its phases.
//!
//! An attempt may end anywhere: by an error, a changed spec or the loss of the primary. The next
//! attempt therefore assumes nothing. It reopens the source, and then resumes following or starts over.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Client;
use tracing::info;

use super::copy::{DatabaseCopy, SEARCH_PATH_HINT, remove_dump};
use super::inventory::{Inventory, read_fingerprint};
use super::roles::ImportPlan;
use super::source::{BEGIN_SNAPSHOT_SQL, Source, read_clearance, session_sql};
use super::target::Target;
use super::verify::Comparison;
use super::{ImportContext, ImportRequest, preflight, query_value, wait_until};
use crate::postgres::session::execute;
use domicile_api::privacy_data_store::{
    ImportMode, ImportPhase, ImportStage, ImportStatus, ImportVerification,
};
use domicile_api::text::truncate;
use domicile_rules::import::CANCEL_SQL;
use domicile_shared::backoff::Backoff;
use domicile_shared::postgres::local::Login;
use domicile_shared::progress::{ProgressMeter, Stage};

/// Short, because the source may be fenced.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Long, because every copy reads the whole source.
const COPY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(3600));
const MAX_CUTOVER_LAG: Duration = Duration::from_secs(1);
/// How long a cutover waits for sessions to end, and for their last commits, before it reopens the source.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The intervals between checks of the source, in poll intervals of the manager.
const PREFLIGHT_POLLS: u32 = 15;
const FOLLOW_POLLS: u32 = 5;
/// This limit and the next come from the schema of the status.
const MAX_ENTRIES: usize = 48;
const MAX_MESSAGE_BYTES: usize = 1024;

struct Runner {
    context: ImportContext,
    requests: watch::Receiver<ImportRequest>,
    reports: watch::Sender<Option<ImportStatus>>,
    differences: Vec<String>,
    last_error: Option<String>,
    copies: u32,
    retries: Backoff,
    /// The result of the comparison, which may not have been committed yet.
    result: Option<ImportStatus>,
}

/// The connections and the spec of one attempt.
struct Attempt {
    request: ImportRequest,
    source: Source,
    target: Target,
}

impl Attempt {
    fn copy<'a>(
        &'a self,
        context: &'a ImportContext,
        inventory: &'a Inventory,
    ) -> DatabaseCopy<'a> {
        DatabaseCopy {
            context,
            plan: ImportPlan {
                request: &self.request,
                source: inventory,
            },
            source: &self.source,
            target: &self.target,
        }
    }
}

fn status(phase: ImportPhase, message: impl Into<String>) -> ImportStatus {
    ImportStatus {
        phase,
        message: message.into(),
        ..ImportStatus::default()
    }
}

fn blocked(blockers: Vec<String>) -> ImportStatus {
    ImportStatus {
        blockers,
        ..status(
            ImportPhase::Blocked,
            "the import continues when its blockers are resolved",
        )
    }
}

fn completed() -> ImportStatus {
    status(
        ImportPhase::Completed,
        "the store is open, and all rows matched the source",
    )
}

fn unverified(cause: &str) -> ImportStatus {
    status(
        ImportPhase::Unverified,
        format!("the store is open, but the comparison with the source did not finish: {cause}"),
    )
}

pub async fn run(
    context: ImportContext,
    requests: watch::Receiver<ImportRequest>,
    reports: watch::Sender<Option<ImportStatus>>,
) {
    let mut runner = Runner {
        context,
        requests,
        reports,
        differences: Vec::new(),
        last_error: None,
        copies: 0,
        retries: RETRY_BACKOFF,
        result: None,
    };
    let mut comparison = loop {
        let revoked = wait_for_revocation(runner.requests.clone());
        let result = tokio::select! {
            result = Box::pin(runner.open_store()) => result,
            () = revoked => continue,
        };
        match result {
            Ok(comparison) => break comparison,
            Err(error) => {
                runner.last_error = None;
                runner.report(blocked(vec![format!("{error:#}")]));
                runner.last_error = Some(format!("{error:#}"));
                runner.retries.wait().await;
            }
        }
    };
    runner.last_error = None;
    while let Err(error) = Box::pin(runner.finish(&mut comparison)).await {
        let blocker = format!(
            "failed to clean up, so the source may retain WAL and reject workers: {error:#}. If you have destroyed the source, remove spec.import"
        );
        // A store is Ready while it is `Releasing`.
        let mismatch = runner.result.clone();
        let mismatch = mismatch.filter(|result| result.phase == ImportPhase::Mismatch);
        runner.report(ImportStatus {
            blockers: vec![blocker],
            ..mismatch.unwrap_or_else(|| status(ImportPhase::Releasing, "the store is open"))
        });
        runner.retries.wait().await;
    }
}

/// Completes when the spec no longer allows what an attempt may be doing.
async fn wait_for_revocation(mut requests: watch::Receiver<ImportRequest>) {
    let mut before = Box::new(requests.borrow_and_update().clone());
    while requests.changed().await.is_ok() {
        let now = requests.borrow_and_update();
        if now.import.until < before.import.until
            || now.is_deleted != before.is_deleted
            || copy_inputs(&now) != copy_inputs(&before)
        {
            return;
        }
        *before = now.clone();
    }
    std::future::pending::<()>().await;
}

/// Returns the parts of the spec that are built into a copy.
fn copy_inputs(request: &ImportRequest) -> String {
    serde_json::json!([
        request.import.mode,
        request.import.rename_roles,
        request.spec.database.locale
    ])
    .to_string()
}

impl Runner {
    fn report(&self, mut status: ImportStatus) {
        status.message.extend(
            self.last_error
                .iter()
                .flat_map(|error| ["; last error: ", error]),
        );
        status.differences.clone_from(&self.differences);
        status.blockers.truncate(MAX_ENTRIES);
        for text in status
            .blockers
            .iter_mut()
            .chain(&mut status.differences)
            .chain([&mut status.message])
        {
            text.truncate(truncate(text, MAX_MESSAGE_BYTES).len());
        }
        let phase = status.phase;
        if self
            .reports
            .send_replace(Some(status))
            .is_none_or(|before| before.phase != phase)
        {
            info!(phase = phase.reason(), "the import entered a new phase");
        }
    }

    /// Waits for `delay` or for a change of the store.
    async fn pause(&mut self, delay: Duration) {
        if let Ok(Err(_)) = timeout(delay, self.requests.changed()).await {
            sleep(delay).await;
        }
    }

    /// Returns once the store is open, with the comparison that remains to be run.
    async fn open_store(&mut self) -> anyhow::Result<Option<Comparison>> {
        remove_dump(&self.context.tools.volume_root).await?;
        let target = Target::take_over(&self.context).await?;
        if !target.is_closed().await? || target.state.result.is_some() {
            return Ok(None);
        }
        let request = self.requests.borrow_and_update().clone();
        if !request.is_deleted || target.state.holds_source {
            while read_clearance(&self.context)?.is_none() {
                sleep(self.context.poll_interval).await;
            }
            let source = Source::open(&self.context, target.claim.clone()).await?;
            let mut attempt = Box::new(Attempt {
                request,
                source,
                target,
            });
            let is_following = self.recover(&mut attempt).await?;
            if !attempt.request.is_deleted {
                return Box::pin(self.advance(&mut attempt, is_following)).await;
            }
        }
        self.report(status(
            ImportPhase::Canceled,
            "the source is as it was before the import",
        ));
        std::future::pending().await
    }

    /// Reverts what an earlier attempt left, except for a copy that can keep following. Returns whether there is one.
    async fn recover(
        &mut self,
        Attempt {
            request,
            source,
            target,
        }: &mut Attempt,
    ) -> anyhow::Result<bool> {
        if source.is_claimed(false).await? {
            source.change("CALL domicile_import.reopen()").await?;
            let is_wanted = request.import.until > ImportStage::Checked
                && !request.is_deleted
                && target.state.inputs == copy_inputs(request);
            if is_wanted && target.is_following().await? {
                return Ok(true);
            }
            target.unsubscribe().await?;
            source.change(CANCEL_SQL).await?;
        } else if target.state.holds_source && self.last_error.is_none() {
            self.last_error = Some(format!(
                "the source lacks the import's state; if you have changed spec.import.uriFrom, run {CANCEL_SQL} at the former source"
            ));
        }
        if std::mem::take(&mut target.state.holds_source) {
            target.reset_database("").await?;
            target.commit("").await?;
        }
        Ok(false)
    }

    async fn advance(
        &mut self,
        attempt: &mut Attempt,
        is_following: bool,
    ) -> anyhow::Result<Option<Comparison>> {
        if !is_following {
            let inventory = Box::pin(self.check(attempt)).await?;
            self.copies += 1;
            let state = &mut attempt.target.state;
            (state.holds_source, state.fingerprint, state.inputs) = (
                true,
                inventory.fingerprint.clone(),
                copy_inputs(&attempt.request),
            );
            attempt.target.commit("").await?;
            attempt.source.claim().await?;
            if attempt.request.import.mode == ImportMode::Offline {
                return Box::pin(self.cut_over(attempt, &inventory)).await;
            }
            self.report(status(
                ImportPhase::Copying,
                "creating the replication slot, which waits for the source's open transactions",
            ));
            attempt.target.state.timeline = attempt.source.timeline().await?;
            let tables = inventory
                .tables
                .iter()
                .filter(|table| table.is_logged)
                .map(|table| table.name.as_str())
                .collect();
            let snapshot = attempt.source.publish(&self.context.tools, tables).await?;
            self.copy(attempt.copy(&self.context, &inventory), &snapshot.client)
                .await?;
            attempt.target.subscribe(&attempt.source).await?;
        }
        let inventory = Box::pin(self.follow(attempt)).await?;
        Box::pin(self.cut_over(attempt, &inventory)).await
    }

    /// Reads the source, and finds the blockers of the next phase.
    async fn assess(
        &mut self,
        attempt: &Attempt,
        is_copied: bool,
    ) -> anyhow::Result<(Box<Inventory>, preflight::PreflightReport)> {
        let Attempt {
            request,
            source,
            target,
        } = attempt;
        let clearance =
            read_clearance(&self.context)?.context("the import's Secret is not mounted")?;
        let inventory = Box::pin(Inventory::read(
            &self.context,
            request,
            source,
            target.client(),
            &clearance.erasure_roles,
        ))
        .await?;
        let mut report = preflight::assess(
            ImportPlan {
                request,
                source: &inventory,
            },
            &clearance,
            is_copied,
        );
        self.differences.clone_from(&report.differences);
        if request.import.until == ImportStage::CutOver
            && (is_copied || request.import.mode == ImportMode::Offline)
        {
            report.blockers.extend(
                clearance
                    .cutover_blockers
                    .into_iter()
                    .chain(source.find_unfenced().await?),
            );
            if request.lacks_backups {
                report.blockers.push(
                    "the cutover waits for working backups: see the BackedUp condition".to_owned(),
                );
            }
            if target.state.cutover_generation == Some(request.generation) {
                report.blockers.push("the cutover did not complete, and the source is open again: to retry, set spec.import.until to Synchronized and then to CutOver".to_owned());
            }
        }
        Ok((inventory, report))
    }

    fn refresh(&mut self, attempt: &mut Attempt) -> anyhow::Result<()> {
        attempt.request = self.requests.borrow_and_update().clone();
        ensure!(
            !attempt.source.has_new_credentials(&self.context),
            "the source's URI has changed"
        );
        Ok(())
    }

    /// Repeats the preflight until the copy may start.
    async fn check(&mut self, attempt: &mut Attempt) -> anyhow::Result<Box<Inventory>> {
        let (mut rehearsed, mut errors, started_at) = (None, Vec::new(), Instant::now());
        if self.last_error.is_none() {
            self.report(status(ImportPhase::Checking, "checking the source"));
        }
        loop {
            self.refresh(attempt)?;
            let (inventory, mut report) = self.assess(attempt, false).await?;
            let copy = attempt.copy(&self.context, &inventory);
            // A failure may be temporary, so it is repeated now and then.
            let round = if errors.is_empty() {
                0
            } else {
                started_at.elapsed().as_secs() / 300
            };
            let inputs = Some((
                inventory.fingerprint.clone(),
                copy.plan.open_database_sql(),
                round,
            ));
            if !report.skips_rehearsal {
                if rehearsed != inputs {
                    (errors, rehearsed) = (copy.rehearse().await, inputs);
                }
                report.blockers.extend(errors.iter().cloned());
            }
            self.retries.reset();
            self.last_error
                .take_if(|_| self.copies == 0 && attempt.target.state.fingerprint.is_empty());
            let import = &attempt.request.import;
            let next = if import.mode == ImportMode::Online {
                ImportStage::Synchronized
            } else {
                ImportStage::CutOver
            };
            if !report.blockers.is_empty() {
                self.report(blocked(report.blockers));
            } else if import.until < next {
                self.copies = 0;
                self.report(status(
                    ImportPhase::Checked,
                    format!(
                        "found no blockers; to start the copy, set spec.import.until to {next:?}"
                    ),
                ));
            } else if self.copies > 1
                && started_at.elapsed() < COPY_BACKOFF.delay_after(self.copies)
            {
                self.report(blocked(vec![
                    "the copy has failed repeatedly, and starts again after a pause".to_owned(),
                ]));
            } else {
                return Ok(inventory);
            }
            self.pause(self.context.poll_interval * PREFLIGHT_POLLS)
                .await;
        }
    }

    async fn copy(&self, copy: DatabaseCopy<'_>, snapshot: &Client) -> anyhow::Result<()> {
        ensure!(
            read_fingerprint(snapshot).await? == copy.plan.source.fingerprint,
            "the source's schema changed after the preflight"
        );
        self.report(status(ImportPhase::Copying, "dumping the source"));
        let report_progress = async {
            let meter = ProgressMeter::default();
            loop {
                sleep(self.context.poll_interval * FOLLOW_POLLS).await;
                let sql = "SELECT pg_database_size(datid) FROM pg_stat_activity WHERE usename = 'domicile-import' LIMIT 1";
                if let Ok(bytes) = query_value::<i64>(copy.target.client(), sql).await {
                    meter.record(Stage::Copy, bytes.unsigned_abs(), copy.plan.source.bytes);
                }
                if let Some(progress) = meter.get() {
                    self.report(status(
                        ImportPhase::Copying,
                        format!("loading the dump: {progress}"),
                    ));
                }
            }
        };
        tokio::select! {
            result = Box::pin(copy.run(snapshot)) => result,
            never = report_progress => never,
        }
    }

    /// Applies the source's changes until the cutover may start.
    async fn follow(&mut self, attempt: &mut Attempt) -> anyhow::Result<Box<Inventory>> {
        attempt.target.enable_subscription(&attempt.source).await?;
        let store = self.context.connect(Login::Superuser).await?;
        let mut apply_errors = attempt.target.apply_errors().await?;
        self.assess(attempt, true).await?;
        loop {
            self.refresh(attempt)?;
            let retained_wal_bytes = Some(check_stream(attempt).await?);
            let marker = attempt.source.write_marker().await?;
            let is_current = timeout(MAX_CUTOVER_LAG, wait_for_marker(&store.client, marker))
                .await
                .is_ok_and(|result| result.is_ok());
            let lag: Option<i64> = query_value(
                &store.client,
                &format!("SELECT ({marker} - max(value)) / 1000000 FROM domicile_import.marker"),
            )
            .await?;
            let mut report = ImportStatus {
                retained_wal_bytes,
                lag_seconds: lag.map(|lag| lag.max((!is_current).into())),
                ..status(ImportPhase::Synchronizing, "applying the source's changes")
            };
            let errors = attempt.target.apply_errors().await?;
            let is_failing = std::mem::replace(&mut apply_errors, errors) < errors;
            if is_current {
                self.retries.reset();
                self.last_error.take_if(|_| {
                    attempt.target.state.cutover_generation != Some(attempt.request.generation)
                });
                (report.phase, report.message) = (
                    ImportPhase::Synchronized,
                    "to close the source and open the store, set spec.import.until to CutOver"
                        .to_owned(),
                );
                if attempt.request.import.until == ImportStage::CutOver {
                    let (inventory, assessed) = self.assess(attempt, true).await?;
                    if assessed.blockers.is_empty() {
                        return Ok(inventory);
                    }
                    (report.message, report.blockers) = (
                        "the cutover starts when its blockers are resolved".to_owned(),
                        assessed.blockers,
                    );
                }
            } else if is_failing {
                report.blockers.push(format!("the subscription fails: see the SQLSTATE in the primary's log. With 42883 or 42P01, {SEARCH_PATH_HINT}. To start over, set spec.import.until to Checked"));
            }
            self.report(report);
            self.pause(self.context.poll_interval * FOLLOW_POLLS).await;
        }
    }

    async fn cut_over(
        &self,
        attempt: &mut Attempt,
        inventory: &Inventory,
    ) -> anyhow::Result<Option<Comparison>> {
        attempt.target.state.cutover_generation = Some(attempt.request.generation);
        attempt.target.state.erasure_roles = read_clearance(&self.context)?
            .unwrap_or_default()
            .erasure_roles;
        let (grant, revoke) = attempt
            .copy(&self.context, inventory)
            .plan
            .memberships_sql();
        let revoke_earlier = std::mem::replace(&mut attempt.target.state.revoke_sql, revoke);
        attempt.target.commit(&(revoke_earlier + &grant)).await?;
        let copy = attempt.copy(&self.context, inventory);
        let comparison = match attempt.request.import.mode {
            ImportMode::Online => Box::pin(self.drain(attempt, copy)).await?,
            ImportMode::Offline => {
                self.fence(&attempt.source).await?;
                let snapshot = attempt.source.connect_with(&session_sql()).await?;
                execute(&snapshot.client, BEGIN_SNAPSHOT_SQL).await?;
                self.copy(copy, &snapshot.client).await?;
                copy.refresh_views().await?;
                Comparison::connect(&self.context, &attempt.source, &inventory.tables).await?
            }
        };
        comparison.take_snapshots().await?;
        let (result, comparison) = match attempt.request.import.verify {
            ImportVerification::AfterOpen => (unverified("the primary stopped"), Some(comparison)),
            ImportVerification::BeforeOpen => {
                self.report(status(
                    ImportPhase::CuttingOver,
                    "comparing the rows with the source",
                ));
                if let Some(tables) = comparison.run().await? {
                    bail!("the copied rows differed from the source in {tables}");
                }
                (completed(), None)
            }
        };
        attempt.source.check_fence().await?;
        let sql = copy.plan.open_database_sql();
        attempt.target.state.result = Some(result);
        attempt.target.commit(&sql).await?;
        Ok(comparison)
    }

    async fn fence(&self, source: &Source) -> anyhow::Result<()> {
        self.report(status(
            ImportPhase::CuttingOver,
            "closing the source to applications",
        ));
        timeout(DRAIN_TIMEOUT, source.fence()).await.map_err(|_| {
            anyhow!("timed out after {DRAIN_TIMEOUT:?} ending the source's sessions")
        })?
    }

    /// Fences the source of an online import, and applies its last changes.
    async fn drain(&self, attempt: &Attempt, copy: DatabaseCopy<'_>) -> anyhow::Result<Comparison> {
        let Attempt {
            request,
            source,
            target,
        } = attempt;
        let store = self.context.connect(Login::Superuser).await?;
        let comparison =
            Comparison::connect(&self.context, source, &copy.plan.source.tables).await?;
        // A view that cannot be refreshed must not cause an outage.
        copy.refresh_views().await?;
        // The standbys must not have to catch up during the downtime.
        target.commit("").await?;
        self.fence(source).await?;
        let marker = source.write_marker().await?;
        check_stream(attempt).await?;
        timeout(DRAIN_TIMEOUT, wait_for_marker(&store.client, marker))
            .await
            .map_err(|_| {
                anyhow!("timed out after {DRAIN_TIMEOUT:?} waiting for the source's last commits")
            })??;
        ensure!(
            copy.plan
                .source
                .populated_unlogged_tables(source)
                .await?
                .is_empty(),
            "an unlogged table has received rows"
        );
        ensure!(
            source
                .query::<bool>("SELECT NOT EXISTS (SELECT FROM pg_largeobject_metadata)")
                .await?,
            "the source has received a large object"
        );
        copy.copy_sequences(&store.client).await?;
        if request.import.verify == ImportVerification::BeforeOpen {
            copy.refresh_views().await?;
        }
        target.unsubscribe().await?;
        Ok(comparison)
    }

    /// Runs the remaining comparison, and removes the import from both sides.
    async fn finish(&mut self, comparison: &mut Option<Comparison>) -> anyhow::Result<()> {
        let mut target = Target::take_over(&self.context).await?;
        let Some(mut result) = self.result.clone().or(target.state.result.take()) else {
            self.report(status(ImportPhase::Mismatch, "nothing was imported, because the volumes already held a database: remove spec.import, or delete the store and its PVCs"));
            return Ok(());
        };
        if comparison.is_some() {
            self.report(status(
                ImportPhase::Verifying,
                "the store is open, and its rows are being compared with the source",
            ));
        }
        // Erasures at the source wait for this.
        let retired = Box::pin(self.retire_source(&target)).await;
        target.state.holds_source = retired.is_err();
        if let Some(comparison) = comparison.take() {
            result = match comparison.run().await {
                Ok(None) => completed(),
                Err(error) => unverified(&format!("{error:#}")),
                Ok(Some(tables)) => status(
                    ImportPhase::Mismatch,
                    format!(
                        "the store is open, but its rows differed from the source in {tables}: repair them from the source, and then remove spec.import"
                    ),
                ),
            };
        }
        self.result = Some(result.clone());
        target.state.result = Some(result.clone());
        target.commit("").await?;
        let request = Box::new(self.requests.borrow().clone());
        retired
            .and(target.drop_import_role(&request).await)
            .with_context(|| result.message.clone())?;
        self.report(result);
        Ok(())
    }

    async fn retire_source(&self, target: &Target) -> anyhow::Result<()> {
        if target.state.holds_source {
            let source = Source::open(&self.context, target.claim.clone()).await?;
            ensure!(
                source.is_claimed(true).await?,
                "the source lacks the import's state, and so may accept writes too: lock out its applications"
            );
            let mut roles = read_clearance(&self.context)?
                .unwrap_or_default()
                .erasure_roles;
            roles.extend(target.state.erasure_roles.clone());
            source.retire(&roles).await?;
        }
        Ok(())
    }
}

async fn wait_for_marker(store: &Client, marker: i64) -> anyhow::Result<()> {
    wait_until(
        store,
        &format!("SELECT EXISTS (SELECT FROM domicile_import.marker WHERE value >= {marker})"),
    )
    .await
}

/// Returns the WAL that the source retains. Discards the subscription if the copy can no longer match.
async fn check_stream(Attempt { source, target, .. }: &Attempt) -> anyhow::Result<i64> {
    let cause = match source.retained_wal_bytes().await? {
        None => {
            "the source has lost the replication slot, by a failover or because max_slot_wal_keep_size is too low"
        }
        _ if source.timeline().await? != target.state.timeline => "the source has failed over",
        _ if read_fingerprint(source.client()).await? != target.state.fingerprint => {
            "the source's schema or grants have changed (suspend migrations and new partitions until the cutover)"
        }
        Some(bytes) => return Ok(bytes),
    };
    target.unsubscribe().await?;
    bail!("the copy starts over, because {cause}")
}
