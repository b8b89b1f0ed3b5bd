//! Holds and reloads the gateway's settings: the `RightsWorkflow` as resolved in `workflow.json`,
//! the keys that encrypt personal data, and the client for the ledger.
//!
//! When the operator rewrites `workflow.json`, later submissions use the new configuration, and a
//! changed ledger address gets a new client. The keyring and the ledger client reload their own key
//! and certificate files. An unreadable or invalid file leaves the previous configuration in
//! effect.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tracing::{info, warn};

use super::group_commit::SubmissionStore;
use domicile_api::names::rights::Role;
use domicile_ledger::encryption::Keyring;
use domicile_ledger::suppression::SuppressionReader;
use domicile_ledger::{EncryptedSubmission, Ledger, LedgerError, SubmitResult, WorkNotifier};
use domicile_requests::workflow_file::{Target, Workflow};

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The file locations and the pool size from which the settings are loaded.
#[derive(Clone, Debug)]
pub struct SettingsSources {
    /// Path to `workflow.json`.
    pub config: PathBuf,
    /// Directory with the client certificate that authenticates the gateway to the ledger.
    pub tls_dir: PathBuf,
    /// Directory with the workflow's encryption keys.
    pub keys_dir: PathBuf,
    pub max_ledger_connections: usize,
}

/// A ledger client, and the notifier that wakes the ledger's workers.
#[derive(Clone)]
struct LedgerHandle {
    ledger: Ledger,
    notifier: Arc<WorkNotifier>,
    suppression_reader: Arc<SuppressionReader>,
}

/// A cloneable handle to the gateway's current settings.
#[derive(Clone)]
pub struct GatewaySettings {
    workflow: watch::Receiver<Arc<Workflow>>,
    ledger_handle: watch::Receiver<LedgerHandle>,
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
    pub fn load_and_watch(sources: SettingsSources) -> anyhow::Result<Self> {
        let initial = domicile_ledger::read_workflow(&sources.config)?;
        validate_workflow(&initial)?;
        let keyring = Keyring::load(&sources.keys_dir).with_context(|| {
            format!(
                "failed to load the encryption keys from {}",
                sources.keys_dir.display()
            )
        })?;
        keyring.configure(&initial);
        let reloaded_keyring = keyring.clone();
        let ledger_handle = connect_ledger(&sources, &initial)?;
        let (workflow_tx, workflow) = watch::channel(Arc::new(initial));
        let (ledger_handle_tx, ledger_handle) = watch::channel(ledger_handle);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    () = workflow_tx.closed() => return,
                    () = tokio::time::sleep(RELOAD_INTERVAL) => {}
                }
                let previous = workflow_tx.borrow().clone();
                match reload(&sources, &previous) {
                    Ok(None) => {}
                    Ok(Some((current, new_ledger))) => {
                        if let Some(ledger_handle) = new_ledger {
                            info!("ledger connection settings changed");
                            ledger_handle_tx.send_replace(ledger_handle);
                        }
                        info!("reloaded the workflow configuration");
                        reloaded_keyring.configure(&current);
                        workflow_tx.send_replace(Arc::new(current));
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
            ledger_handle,
            keyring: Arc::new(keyring),
        })
    }

    #[must_use]
    pub fn workflow(&self) -> Arc<Workflow> {
        self.workflow.borrow().clone()
    }

    #[must_use]
    pub fn ledger(&self) -> Ledger {
        self.ledger_handle.borrow().ledger.clone()
    }

    #[must_use]
    pub fn suppression_reader(&self) -> Arc<SuppressionReader> {
        self.ledger_handle.borrow().suppression_reader.clone()
    }

    #[must_use]
    pub fn keyring(&self) -> Arc<Keyring> {
        self.keyring.clone()
    }

    /// Notifies the worker pods that the ledger has new work for them.
    pub fn notify_workers(&self) {
        self.ledger_handle.borrow().notifier.notify();
    }
}

impl SubmissionStore for GatewaySettings {
    fn submit<'a>(
        &'a self,
        submissions: &'a [EncryptedSubmission],
    ) -> BoxFuture<'a, Result<Vec<SubmitResult>, LedgerError>> {
        async move {
            // Use the current targets, not those at encryption time, so that a target that was
            // added in between also gets a step.
            let (ledger, workflow) = (self.ledger(), self.workflow());
            let targets: &[Target] = &workflow.targets;
            ledger.submit(submissions, targets).await
        }
        .boxed()
    }
}

/// Checks that the workflow has at least one target (a system to erase or export from), one
/// identifier name and one regime (privacy law). Without a target or an identifier, requests would
/// close with nothing done.
fn validate_workflow(workflow: &Workflow) -> anyhow::Result<()> {
    anyhow::ensure!(
        !workflow.targets.is_empty()
            && !workflow.identifiers.is_empty()
            && !workflow.regimes.is_empty(),
        "workflow {} must have at least one target, one identifier and one regime",
        workflow.name
    );
    Ok(())
}

fn connect_ledger(sources: &SettingsSources, workflow: &Workflow) -> anyhow::Result<LedgerHandle> {
    let ledger = Ledger::for_workflow(
        workflow,
        Role::Gateway,
        &sources.tls_dir,
        sources.max_ledger_connections,
        "domicile gateway",
    )?;
    let notifier = Arc::new(ledger.work_notifier());
    let suppression_reader = Arc::new(SuppressionReader::new(workflow, &sources.tls_dir)?);
    Ok(LedgerHandle {
        ledger,
        notifier,
        suppression_reader,
    })
}

/// Rereads the configuration. Returns `None` if it is unchanged, and otherwise the new workflow,
/// with a new ledger handle if the ledger changed.
fn reload(
    sources: &SettingsSources,
    previous: &Workflow,
) -> anyhow::Result<Option<(Workflow, Option<LedgerHandle>)>> {
    let current = domicile_ledger::read_workflow(&sources.config)?;
    if current == *previous {
        return Ok(None);
    }
    validate_workflow(&current)?;
    // Requests belong to a workflow by name, so a file for a different workflow is a mistake.
    anyhow::ensure!(
        current.name == previous.name && current.namespace == previous.namespace,
        "the configuration file now describes a different workflow; restart the gateway if this is intended"
    );
    let new_ledger = (current.ledger != previous.ledger || current.cluster != previous.cluster)
        .then(|| connect_ledger(sources, &current))
        .transpose()?;
    Ok(Some((current, new_ledger)))
}
