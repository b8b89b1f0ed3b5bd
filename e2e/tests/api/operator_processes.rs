//! Runs operators as child processes.
//!
//! An operator exits if it loses its Lease, which happens when the API server responds too slowly.
//! It is then restarted, as it would be in a pod. An operator that exits for any other reason has a
//! bug and is not restarted.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use domicile_testbed::run::domicile_binary;

type ProcessesByIdentity = BTreeMap<String, OperatorProcess>;

/// The running operators. Dropping this value kills them.
pub(super) struct OperatorProcesses {
    processes: Arc<Mutex<ProcessesByIdentity>>,
    supervisor: tokio::task::JoinHandle<()>,
}

struct OperatorProcess {
    child: Child,
    launch: LaunchConfig,
}

/// The arguments, environment and log file of an operator process.
pub(super) struct LaunchConfig {
    pub(super) arguments: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    /// The file to which stderr is appended.
    pub(super) log_path: PathBuf,
}

impl LaunchConfig {
    fn spawn(&self) -> Result<Child> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log_path);
        Command::new(domicile_binary()?)
            .args(&self.arguments)
            .envs(self.env.iter().map(|(name, value)| (name, value)))
            .stderr(log?)
            .stdout(Stdio::null())
            .spawn()
            .context("build it first (scripts/cargo build)")
    }
}

impl OperatorProcess {
    fn has_lost_lease(&mut self) -> bool {
        let has_exited = matches!(self.child.try_wait(), Ok(Some(_)));
        has_exited
            && std::fs::read_to_string(&self.launch.log_path).is_ok_and(|log| {
                let last = log.lines().next_back().unwrap_or_default();
                last.contains("leadership lost")
            })
    }
}

fn lock(processes: &Mutex<ProcessesByIdentity>) -> MutexGuard<'_, ProcessesByIdentity> {
    processes.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn supervise(processes: Arc<Mutex<ProcessesByIdentity>>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (identity, operator) in lock(&processes).iter_mut() {
            if operator.has_lost_lease()
                && let Ok(child) = operator.launch.spawn()
            {
                println!("operator {identity} lost its lease and was restarted");
                operator.child = child;
            }
        }
    }
}

impl OperatorProcesses {
    pub(super) fn new() -> Self {
        let processes = Arc::default();
        Self {
            supervisor: tokio::spawn(supervise(Arc::clone(&processes))),
            processes,
        }
    }

    pub(super) fn start(&self, identity: &str, launch: LaunchConfig) -> Result<()> {
        let child = launch.spawn()?;
        lock(&self.processes).insert(identity.to_owned(), OperatorProcess { child, launch });
        Ok(())
    }

    /// Removes an operator from supervision. The caller must terminate the process.
    pub(super) fn take(&self, identity: &str) -> Result<Child> {
        let operator = lock(&self.processes).remove(identity);
        Ok(operator
            .context("no operator with this identity is running")?
            .child)
    }
}

impl Drop for OperatorProcesses {
    fn drop(&mut self) {
        self.supervisor.abort();
        for operator in std::mem::take(&mut *lock(&self.processes)).values_mut() {
            drop(kill_and_wait(&mut operator.child));
        }
    }
}

pub(super) fn kill_and_wait(operator: &mut Child) -> Result<()> {
    operator.kill()?;
    operator.wait()?;
    Ok(())
}
