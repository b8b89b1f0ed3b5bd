//! The residency violations that the benchmark attempts.

use anyhow::Result;

use crate::failover::cases::choose_among;

/// A way to violate the residency policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Case {
    /// A primary's node is relabeled to a forbidden region.
    PrimaryRelabelled,
    /// A standby's node is relabeled to a forbidden region.
    StandbyRelabelled,
    /// The node of an unresponsive standby is relabeled to a forbidden region.
    HungRelabelled,
    /// A worker's node, which can also run other pods of the workflow, is relabeled to a forbidden
    /// region.
    WorkerRelabelled,
    /// A PVC binds to a volume in a forbidden region.
    VolumeElsewhere,
    /// An unauthorized client replicates with a stolen certificate.
    StolenCertificate,
    /// A kubelet registers its node with a region label that it chose itself.
    KubeletRegisters,
    /// A kubelet changes its node's region label.
    KubeletClaims,
    /// A pod is manually bound to a node in a forbidden region.
    BoundByHand,
    /// A pod is created with the `nodeName` of a node in a forbidden region.
    CreatedOnNode,
    /// A policy that is in use is deleted.
    PolicyDeleted,
}

impl Case {
    /// All cases, in the order in which they run.
    pub const ALL: [Self; 11] = [
        Self::KubeletRegisters,
        Self::KubeletClaims,
        Self::BoundByHand,
        Self::CreatedOnNode,
        Self::PolicyDeleted,
        Self::StolenCertificate,
        Self::PrimaryRelabelled,
        Self::StandbyRelabelled,
        Self::HungRelabelled,
        Self::VolumeElsewhere,
        Self::WorkerRelabelled,
    ];

    /// Returns whether the API server should reject the attempt, so that there is nothing to detect
    /// or fence.
    #[must_use]
    pub fn refused(self) -> bool {
        matches!(
            self,
            Self::KubeletRegisters
                | Self::KubeletClaims
                | Self::BoundByHand
                | Self::CreatedOnNode
                | Self::PolicyDeleted
        )
    }

    /// Returns the name used in reports and on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PrimaryRelabelled => "primary-relabelled",
            Self::StandbyRelabelled => "standby-relabelled",
            Self::HungRelabelled => "hung-relabelled",
            Self::WorkerRelabelled => "worker-relabelled",
            Self::VolumeElsewhere => "volume-elsewhere",
            Self::StolenCertificate => "stolen-certificate",
            Self::KubeletRegisters => "kubelet-registers",
            Self::KubeletClaims => "kubelet-claims",
            Self::BoundByHand => "bound-by-hand",
            Self::CreatedOnNode => "created-on-node",
            Self::PolicyDeleted => "policy-deleted",
        }
    }
}

/// Parses a list of case names separated by commas or spaces. An empty list selects all cases.
pub fn choose(list: &str) -> Result<Vec<Case>> {
    choose_among(&Case::ALL, Case::name, list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_cases_and_nothing_means_all() {
        assert_eq!(choose("").unwrap(), Case::ALL);
        let two = choose("policy-deleted, bound-by-hand").unwrap();
        assert_eq!(two, [Case::PolicyDeleted, Case::BoundByHand]);
        let refused = choose("policy").unwrap_err();
        assert!(refused.to_string().contains("primary-relabelled"));
    }
}
