//! The apply phase of the instance manager's reconcile loop: executes the step that `plan` has
//! chosen, such as running `initdb`, cloning the primary, or starting or stopping PostgreSQL.
//! Long-running steps are started as background jobs.

use super::Manager;
use super::plan::NextStep;
use crate::agent::AgentInput;
use crate::postgres::jobs;

impl Manager {
    /// Executes the step that `plan` has chosen, or starts it in the background.
    pub(super) async fn apply(&mut self, step: &NextStep) {
        match step {
            NextStep::Wait(_) | NextStep::Fail(_) => {}
            NextStep::RemoveLeftovers => {
                let root = self.context.volume.root().to_owned();
                self.start_job(
                    "clear",
                    "removing files left by an interrupted clone",
                    async move { jobs::remove_leftovers(&root).await },
                );
            }
            NextStep::InitDb => {
                if let Some(job_context) = self.job_context() {
                    self.start_job(
                        "initdb",
                        "initializing the data directory with initdb",
                        async move { jobs::initdb(&job_context).await },
                    );
                }
            }
            NextStep::Clone { replace } => self.start_rebuild(*replace),
            NextStep::Upgrade => self.start_upgrade(),
            NextStep::Relink => self.start_relink(),
            NextStep::BecomeFirstVoter => {
                let _ = self.channels.agent.input.send(AgentInput::Bootstrapped);
            }
            NextStep::Start(mode) => {
                if let Err(e) = self.start_postgres(*mode).await {
                    self.record_failure(format!("failed to start PostgreSQL: {e:#}"));
                }
            }
            NextStep::Stop(reason) => self.stop_postgres(reason),
            NextStep::Serve(mode) => self.maintain_postgres(*mode).await,
        }
    }

    /// Records a failure, which delays the next attempt.
    pub(super) fn record_failure(&mut self, reason: String) {
        self.retry
            .record_failure(reason, &self.context.config.timing);
    }
}
