//! The records through which the Kubernetes clusters of a store agree on the stages of a CA
//! rotation. They hold only CA identifiers: a holder of the old CA could read a key from them.

use serde::{Deserialize, Serialize};

use domicile_coordination::{ClusterView, RecordError};

/// The name of each cluster's [`CaDeclaration`].
const DECLARATION: &str = "ca";
/// The shared record with the identifier of the last CA that all clusters trusted at the same time.
pub(super) const APPROVED_CA: &str = "approved-ca";

/// How far a cluster has adopted the newest CA of its shared Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CaProgress {
    /// An instance does not trust the CA yet, or the clients' grace period is running.
    Loading,
    Trusted,
    /// All of the cluster's certificates are from the CA.
    InUse,
    /// The shared Secret holds no other CA.
    Finished,
    /// The instances trust no other CA.
    Retired,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaDeclaration {
    /// The newest CA of the cluster's shared Secret, or `None` if the Secret is unusable.
    pub(super) newest: Option<String>,
    pub(super) progress: CaProgress,
}

impl CaDeclaration {
    /// Declares the local progress, and approves the CA once all clusters trust it.
    ///
    /// Both happen in one transaction. A cluster that withdraws a CA therefore either prevents its
    /// approval or learns of it.
    pub fn record(&self, view: &mut ClusterView) -> Result<(), RecordError> {
        view.declare(DECLARATION, self)?;
        if let Some(newest) = &self.newest
            && self.clusters_before(CaProgress::Trusted, view)?.is_empty()
        {
            view.set_shared(APPROVED_CA, newest)?;
        }
        Ok(())
    }

    /// Returns the members that have not reached `progress` with the same CA, and what they have
    /// declared.
    pub(super) fn clusters_before<'a>(
        &self,
        progress: CaProgress,
        view: &'a ClusterView,
    ) -> Result<Vec<(&'a str, Option<Self>)>, RecordError> {
        let mut declarations = view.declarations::<Self>(DECLARATION)?;
        let has_reached = |other: &Self| other.newest == self.newest && other.progress >= progress;
        let members = view.members().into_iter();
        Ok(members
            .map(|cluster| (cluster, declarations.remove(cluster)))
            .filter(|(_, declared)| !declared.as_ref().is_some_and(has_reached))
            .collect())
    }
}
