//! Runs long jobs in the background: initdb, clone, rewind and cleanup.
//!
//! Only one job runs at a time, and it never blocks the manager's loop.

use std::time::Instant;

use tokio::task::JoinHandle;
use tracing::info;

use super::Manager;
use super::copying::{REWIND, is_rewound};
use crate::agent::AgentInput;

/// A background task and, once it has finished, its result.
pub(super) struct Task<T> {
    pub(super) handle: JoinHandle<T>,
    pub(super) result: Option<Result<T, tokio::task::JoinError>>,
}

impl<T: Send + 'static> Task<T> {
    pub(super) fn spawn(work: impl Future<Output = T> + Send + 'static) -> Self {
        Self {
            handle: tokio::spawn(work),
            result: None,
        }
    }

    /// Waits for the task to finish and stores its result. Never completes if there is no
    /// unfinished task. Cancel-safe.
    pub(super) async fn finished(task: Option<&mut Self>) {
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
    pub(super) words: String,
    pub(super) begun: Instant,
    pub(super) task: Task<Result<(), String>>,
}

impl Manager {
    /// Starts a job. `name` is the metric label, and `description` appears in the log and the
    /// status.
    pub(super) fn begin_job(
        &mut self,
        name: &'static str,
        words: &str,
        work: impl Future<Output = Result<(), String>> + Send + 'static,
    ) {
        info!("{words}");
        self.job = Some(Job {
            name,
            words: words.to_owned(),
            begun: Instant::now(),
            task: Task::spawn(work),
        });
    }

    /// Handles the result of a finished job.
    pub(super) fn collect_job(&mut self) {
        if let Some(job) = self.job.take_if(|j| j.task.result.is_some())
            && let Some(result) = job.task.result
        {
            let took = job.begun.elapsed();
            match result {
                Ok(Ok(())) => {
                    info!(
                        seconds = took.as_secs_f64(),
                        job = job.name,
                        "finished an operation on the data directory"
                    );
                    self.ground.metrics.worked(job.name, took);
                    self.retries.succeed();
                    if job.name != "clear" {
                        self.ground.signs.clear_wal_gone();
                    }
                    if let Some(history) = self.copy.finish() {
                        let _ = self.links.agent.input.send(AgentInput::Copied(history));
                    }
                }
                // The clone is a separate job, so that it starts from the primary's state at that
                // time. A clone that is attributed to an earlier term would have to be repeated.
                Ok(Err(why)) if job.name == REWIND => {
                    info!(reason = %why, "the data directory was not rewound; re-cloning it instead");
                    self.copy.making_from = None;
                    self.copy.cannot_rewind = true;
                }
                Ok(Err(why)) => {
                    self.copy.making_from = None;
                    self.fail(why);
                }
                Err(e) => {
                    self.copy.making_from = None;
                    self.fail(format!("the {} job exited unexpectedly: {e}", job.name));
                }
            }
            self.disk.content = self.ground.volume.content();
            self.copy.rewound = is_rewound(&self.ground.volume);
        }
    }
}
