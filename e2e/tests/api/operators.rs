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
use e2e::run::product;

type All = BTreeMap<String, Operator>;

/// The running operators. Dropping this value kills them.
pub(super) struct Operators {
    all: Arc<Mutex<All>>,
    keeper: tokio::task::JoinHandle<()>,
}

struct Operator {
    child: Child,
    start: Start,
}

/// The arguments, environment and log file of an operator process.
pub(super) struct Start {
    pub(super) arguments: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    /// The file to which stderr is appended.
    pub(super) log: PathBuf,
}

impl Start {
    fn child(&self) -> Result<Child> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&self.log);
        Command::new(product()?)
            .args(&self.arguments)
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .stderr(log?)
            .stdout(Stdio::null())
            .spawn()
            .context("build it first (scripts/cargo build)")
    }
}

impl Operator {
    fn has_lost_its_lease(&mut self) -> bool {
        let ended = matches!(self.child.try_wait(), Ok(Some(_)));
        ended
            && std::fs::read_to_string(&self.start.log).is_ok_and(|log| {
                let last = log.lines().next_back().unwrap_or_default();
                last.contains("leadership lost")
            })
    }
}

fn lock(all: &Mutex<All>) -> MutexGuard<'_, All> {
    all.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn keep(all: Arc<Mutex<All>>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (identity, operator) in lock(&all).iter_mut() {
            if operator.has_lost_its_lease()
                && let Ok(child) = operator.start.child()
            {
                println!("operator {identity} lost its lease and was restarted");
                operator.child = child;
            }
        }
    }
}

impl Operators {
    pub(super) fn new() -> Self {
        let all = Arc::default();
        Self {
            keeper: tokio::spawn(keep(Arc::clone(&all))),
            all,
        }
    }

    pub(super) fn start(&self, identity: &str, start: Start) -> Result<()> {
        let child = start.child()?;
        lock(&self.all).insert(identity.to_owned(), Operator { child, start });
        Ok(())
    }

    /// Removes an operator from supervision. The caller must terminate the process.
    pub(super) fn take(&self, identity: &str) -> Result<Child> {
        let operator = lock(&self.all).remove(identity);
        Ok(operator.context("no operator with this identity is running")?.child)
    }
}

impl Drop for Operators {
    fn drop(&mut self) {
        self.keeper.abort();
        for operator in std::mem::take(&mut *lock(&self.all)).values_mut() {
            drop(end(&mut operator.child));
        }
    }
}

pub(super) fn end(operator: &mut Child) -> Result<()> {
    operator.kill()?;
    operator.wait()?;
    Ok(())
}
