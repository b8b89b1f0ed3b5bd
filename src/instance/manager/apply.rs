//! Executes the step that `plan` has chosen. Long-running steps are started as background jobs.

use super::Manager;
use super::plan::NextStep;
use crate::agent::AgentInput;
use crate::postgres::jobs;

impl Manager {
    /// Executes a step, or starts it in the background.
    pub(super) async fn apply(&mut self, step: &NextStep) {
        match step {
            NextStep::Wait(_) | NextStep::Fail(_) => {}
            NextStep::ClearLeftover => {
                let root = self.ground.volume.root().to_owned();
                self.begin_job(
                    "clear",
                    "removing files left by an interrupted clone",
                    async move { jobs::clear(&root).await },
                );
            }
            NextStep::InitDb => {
                if let Some(tools) = self.tools() {
                    self.begin_job(
                        "initdb",
                        "initializing the data directory with initdb",
                        async move { jobs::initdb(&tools).await },
                    );
                }
            }
            NextStep::Clone { replace } => self.begin_copy(*replace),
            NextStep::Found => {
                let _ = self.links.agent.input.send(AgentInput::Founded);
            }
            NextStep::Start(mode) => {
                if let Err(e) = self.start_postgres(*mode).await {
                    self.fail(format!("failed to start PostgreSQL: {e:#}"));
                }
            }
            NextStep::Stop(why) => self.stop_postgres(why),
            NextStep::Serve(mode) => self.maintain_postgres(*mode).await,
        }
    }

    /// Records a failure, which delays the next attempt.
    pub(super) fn fail(&mut self, why: String) {
        self.retries.fail(why, &self.ground.config.timing);
    }
}
