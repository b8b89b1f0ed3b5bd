//! Runs the instance manager's long jobs on the PostgreSQL data directory in the background:
//! initdb, clone, rewind, upgrade and cleanup.
//!
//! Only one job runs at a time, and it never blocks the manager's loop.

use std::time::Instant;

use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::Manager;
use super::rebuild::{REWIND_JOB, is_rewound};
use super::upgrade::{RELINK_JOB, UPGRADE_JOB};
use crate::agent::AgentInput;
use crate::postgres::logs::NO_SPACE_ERROR;
use domicile_shared::progress::ProgressMeter;

/// A background task and, once it has finished, its result. Dropping it aborts the task.
pub(super) struct BackgroundTask<T> {
    pub(super) handle: AbortOnDropHandle<T>,
    pub(super) result: Option<Result<T, tokio::task::JoinError>>,
}

impl<T: Send + 'static> BackgroundTask<T> {
    pub(super) fn spawn(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self {
            handle: AbortOnDropHandle::new(tokio::spawn(future)),
            result: None,
        }
    }

    /// Stores the result if there is one, and returns whether there is.
    pub(super) fn is_finished(&mut self) -> bool {
        if self.result.is_none() {
            self.result = (&mut self.handle).now_or_never();
        }
        self.result.is_some()
    }

    /// Waits for the task to finish and stores its result. Never completes if there is no
    /// unfinished task. Cancel-safe.
    pub(super) async fn wait_finished(task: Option<&mut Self>) {
        match task {
            Some(task) if task.result.is_none() => {
                task.result = Some((&mut task.handle).await);
            }
            _ => std::future::pending().await,
        }
    }
}

/// A long-running operation on the data directory.
pub(super) struct Job {
    pub(super) name: &'static str,
    /// Shown in the instance's status.
    pub(super) description: String,
    pub(super) started_at: Instant,
    pub(super) progress: ProgressMeter,
    pub(super) task: BackgroundTask<anyhow::Result<()>>,
}

impl Job {
    pub(super) fn status_message(&self) -> String {
        match self.progress.get() {
            Some(progress) => format!("{}: {progress}", self.description),
            None => self.description.clone(),
        }
    }
}

impl Manager {
    /// Starts a job. `name` is the metric label, and `description` appears in the log and the
    /// status.
    pub(super) fn start_job(
        &mut self,
        name: &'static str,
        description: &str,
        future: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        info!("{description}");
        self.job = Some(Job {
            name,
            description: description.to_owned(),
            started_at: Instant::now(),
            progress: ProgressMeter::default(),
            task: BackgroundTask::spawn(future),
        });
    }

    fn fail_job(&mut self, reason: String) {
        if reason.contains(NO_SPACE_ERROR)
            && let Some(sample) = self.sample_space()
        {
            self.space.tracker.record_failed_clone(sample);
        }
        if self.rebuild.source.is_some() {
            let _ = self.channels.agent.input.send(AgentInput::RebuildFailed);
        }
        self.record_failure(reason);
    }

    /// Handles the result of a finished job.
    pub(super) fn collect_job(&mut self) {
        if let Some(job) = self.job.take_if(|j| j.task.result.is_some())
            && let Some(result) = job.task.result
        {
            let elapsed = job.started_at.elapsed();
            if job.name == RELINK_JOB {
                self.end_relink(result.as_ref().ok().and_then(|r| r.as_ref().err()));
            }
            match result {
                Ok(Ok(())) => {
                    info!(
                        seconds = elapsed.as_secs_f64(),
                        job = job.name,
                        "finished an operation on the data directory"
                    );
                    self.context.metrics.record_job_duration(job.name, elapsed);
                    self.retry.record_success();
                    if job.name != "clear" {
                        self.context.log_events.clear_wal_removed();
                        self.space.tracker.record_finished_clone();
                    }
                    if let Some(history) = self.rebuild.finish() {
                        let _ = self.channels.agent.input.send(AgentInput::Rebuilt(history));
                    }
                }
                // The clone is a separate job, so that it starts from the primary's state at that
                // time. A clone that is attributed to an earlier term (election) would have to be
                // repeated.
                Ok(Err(error)) if job.name == REWIND_JOB => {
                    info!(reason = %format!("{error:#}"), "the data directory was not rewound; re-cloning it instead");
                    self.rebuild.rewind_failed = true;
                }
                // The old version starts without a delay.
                Ok(Err(error)) if job.name == UPGRADE_JOB => {
                    self.record_upgrade_error(format!("{error:#}"));
                }
                Err(e) if e.is_cancelled() => {
                    info!(job = job.name, "restarting from another instance");
                }
                Ok(Err(error)) => self.fail_job(format!("{error:#}")),
                Err(e) => self.fail_job(format!("the {} job exited unexpectedly: {e}", job.name)),
            }
            self.rebuild.source = None;
            self.disk.content = self.context.volume.content();
            self.rebuild.rewound = is_rewound(&self.context.volume);
        }
    }
}
