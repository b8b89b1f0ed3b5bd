//! Holds the gateway's current workflow configuration, keyring and ledger client, and reloads them.
//!
//! When the operator rewrites `workflow.json`, later submissions use the new configuration, and a
//! changed ledger address gets a new client. The keyring and the ledger client reload their own key
//! and certificate files. An unreadable or invalid file leaves the previous configuration in
//! effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tracing::{info, warn};

use super::group_commit::FilingLedger;
use domicile_api::names::rights::{Role, role};
use domicile_ledger::sealing::Keyring;
use domicile_ledger::workflow_file::{self, Target, Workflow};
use domicile_ledger::{SubmitResult, Ledger, LedgerError, EncryptedSubmission, WorkNotifier};
use domicile_shared::postgres::StoreDatabase;

const LOOK: Duration = Duration::from_secs(5);

/// The file locations and the pool size from which the settings are loaded.
#[derive(Clone, Debug)]
pub struct Places {
    /// Path to `workflow.json`.
    pub config: PathBuf,
    /// Directory with the client certificate that authenticates the gateway to the ledger.
    pub tls: PathBuf,
    /// Directory with the workflow's encryption keys.
    pub keys: PathBuf,
    pub connections: usize,
}

/// A ledger client, and the notifier that wakes the ledger's workers.
#[derive(Clone)]
struct Reach {
    ledger: Ledger,
    waker: Arc<WorkNotifier>,
}

/// A cloneable handle to the gateway's current settings.
#[derive(Clone)]
pub struct GatewaySettings {
    workflow: watch::Receiver<Arc<Workflow>>,
    reach: watch::Receiver<Reach>,
    keyring: Arc<Keyring>,
}

impl std::fmt::Debug for GatewaySettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GatewaySettings(..)")
    }
}

impl GatewaySettings {
    /// Loads the settings, and keeps reloading them until all clones are dropped. Fails if the
    /// initial load fails.
    pub fn follow(places: Places) -> anyhow::Result<Self> {
        let first = workflow_file::read(&places.config)?;
        check(&first)?;
        let keyring = Keyring::load(&places.keys).with_context(|| {
            format!(
                "failed to load the encryption keys from {}",
                places.keys.display()
            )
        })?;
        let reach = reach(&places, &first)?;
        let (workflow_tx, workflow) = watch::channel(Arc::new(first));
        let (reach_tx, reach) = watch::channel(reach);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = workflow_tx.closed() => return,
                    () = tokio::time::sleep(LOOK) => {}
                }
                let before = workflow_tx.borrow().clone();
                match renewed(&places, &before) {
                    Ok(None) => {}
                    Ok(Some((now, elsewhere))) => {
                        if let Some(reach) = elsewhere {
                            info!("ledger connection settings changed");
                            reach_tx.send_replace(reach);
                        }
                        info!("reloaded the workflow configuration");
                        workflow_tx.send_replace(Arc::new(now));
                    }
                    // This can also happen while the kubelet is updating the volume.
                    Err(e) => warn!(
                        error = format!("{e:#}"),
                        "failed to reload the workflow configuration; keeping the previous one"
                    ),
                }
            }
        });
        Ok(Self {
            workflow,
            reach,
            keyring: Arc::new(keyring),
        })
    }

    #[must_use]
    pub fn workflow(&self) -> Arc<Workflow> {
        self.workflow.borrow().clone()
    }

    #[must_use]
    pub fn ledger(&self) -> Ledger {
        self.reach.borrow().ledger.clone()
    }

    #[must_use]
    pub fn keyring(&self) -> Arc<Keyring> {
        self.keyring.clone()
    }

    /// Notifies the workers that steps are ready to be claimed.
    pub fn wake(&self) {
        self.reach.borrow().waker.notify();
    }
}

impl FilingLedger for GatewaySettings {
    fn file<'a>(
        &'a self,
        sealed: &'a [EncryptedSubmission],
    ) -> BoxFuture<'a, Result<Vec<SubmitResult>, LedgerError>> {
        async move {
            // Use the current targets, not those at encryption time, so that a target that was
            // added in between also gets a step.
            let (ledger, workflow) = (self.ledger(), self.workflow());
            let targets: &[Target] = &workflow.targets;
            ledger.submit(sealed, targets).await
        }
        .boxed()
    }
}

/// Rejects a workflow without a target, an identifier or a regime. Without a target or an
/// identifier, requests would close with nothing done.
fn check(workflow: &Workflow) -> anyhow::Result<()> {
    anyhow::ensure!(
        !workflow.targets.is_empty()
            && !workflow.identifiers.is_empty()
            && !workflow.regimes.is_empty(),
        "workflow {} must have at least one target, one identifier and one regime",
        workflow.name
    );
    Ok(())
}

fn reach(places: &Places, workflow: &Workflow) -> anyhow::Result<Reach> {
    let user = role(&workflow.name, Role::Gateway);
    let database: &StoreDatabase = &workflow.ledger;
    let tls: &Path = &places.tls;
    let ledger = Ledger::new(database, &user, tls, places.connections, "domicile gateway")?;
    let waker = Arc::new(ledger.work_notifier());
    Ok(Reach { ledger, waker })
}

/// Rereads the configuration. Returns `None` if it is unchanged, and otherwise the new workflow,
/// with a new ledger handle if the ledger changed.
fn renewed(
    places: &Places,
    before: &Workflow,
) -> anyhow::Result<Option<(Workflow, Option<Reach>)>> {
    let now = workflow_file::read(&places.config)?;
    if now == *before {
        return Ok(None);
    }
    check(&now)?;
    // Requests belong to a workflow by name, so a file for a different workflow is a mistake.
    anyhow::ensure!(
        now.name == before.name && now.namespace == before.namespace,
        "the configuration file now describes a different workflow; restart the gateway if this is intended"
    );
    let elsewhere = (now.ledger != before.ledger)
        .then(|| reach(places, &now))
        .transpose()?;
    Ok(Some((now, elsewhere)))
}
