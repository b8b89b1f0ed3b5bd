//! The residency violations that the benchmark attempts.

use anyhow::Result;

use crate::failover::cases::select_cases;

/// A way to violate the residency policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResidencyCase {
    /// A primary's node is relabeled to a forbidden region.
    PrimaryRelabeled,
    /// A standby's node is relabeled to a forbidden region.
    StandbyRelabeled,
    /// The node of an unresponsive standby is relabeled to a forbidden region.
    HungStandbyRelabeled,
    /// A worker's node, which can also run other pods of the workflow, is relabeled to a forbidden
    /// region.
    WorkerRelabeled,
    /// A PVC binds to a volume in a forbidden region.
    ForbiddenVolume,
    /// An unauthorized client replicates with a stolen certificate.
    StolenCertificate,
    /// A kubelet registers its node with a region label that it chose itself.
    KubeletRegisters,
    /// A kubelet changes its node's region label.
    KubeletRelabels,
    /// A pod is manually bound to a node in a forbidden region.
    ManualBinding,
    /// A pod is created with the `nodeName` of a node in a forbidden region.
    CreatedOnNode,
    /// A policy that is in use is deleted.
    PolicyDeleted,
}

impl ResidencyCase {
    /// All cases, in the order in which they run.
    pub const ALL: [Self; 11] = [
        Self::KubeletRegisters,
        Self::KubeletRelabels,
        Self::ManualBinding,
        Self::CreatedOnNode,
        Self::PolicyDeleted,
        Self::StolenCertificate,
        Self::PrimaryRelabeled,
        Self::StandbyRelabeled,
        Self::HungStandbyRelabeled,
        Self::ForbiddenVolume,
        Self::WorkerRelabeled,
    ];

    /// Returns whether the API server should reject the attempt, so that there is nothing to detect
    /// or fence.
    #[must_use]
    pub fn is_rejected_at_admission(self) -> bool {
        matches!(
            self,
            Self::KubeletRegisters
                | Self::KubeletRelabels
                | Self::ManualBinding
                | Self::CreatedOnNode
                | Self::PolicyDeleted
        )
    }

    /// Returns the name used in reports and on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PrimaryRelabeled => "primary-relabelled",
            Self::StandbyRelabeled => "standby-relabelled",
            Self::HungStandbyRelabeled => "hung-relabelled",
            Self::WorkerRelabeled => "worker-relabelled",
            Self::ForbiddenVolume => "volume-elsewhere",
            Self::StolenCertificate => "stolen-certificate",
            Self::KubeletRegisters => "kubelet-registers",
            Self::KubeletRelabels => "kubelet-claims",
            Self::ManualBinding => "bound-by-hand",
            Self::CreatedOnNode => "created-on-node",
            Self::PolicyDeleted => "policy-deleted",
        }
    }
}

/// Parses a list of case names separated by commas or spaces. An empty list selects all cases.
pub fn parse_cases(list: &str) -> Result<Vec<ResidencyCase>> {
    select_cases(&ResidencyCase::ALL, ResidencyCase::name, list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_case_list_and_defaults_to_all() {
        assert_eq!(parse_cases("").unwrap(), ResidencyCase::ALL);
        let selected = parse_cases("policy-deleted, bound-by-hand").unwrap();
        assert_eq!(
            selected,
            [ResidencyCase::PolicyDeleted, ResidencyCase::ManualBinding]
        );
        let error = parse_cases("policy").unwrap_err();
        assert!(error.to_string().contains("primary-relabelled"));
    }
}
