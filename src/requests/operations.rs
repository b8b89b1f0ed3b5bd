//! The operations that a step can perform, and the targets that support each.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::rights_desk::RequestKind;
use domicile_api::rights_targets::OptOutPurpose;
use serde::{Deserialize, Serialize};

use crate::resolution::LookupScope;
use crate::workflow_file::{System, Target};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    Erase,
    Export,
    /// Looks up the identifiers that the request's other steps need.
    Resolve,
    OptOut,
    Correct,
}

impl Operation {
    /// Returns the operation that carries out a request of this kind.
    #[must_use]
    pub fn of(kind: RequestKind) -> Self {
        match kind {
            RequestKind::Deletion => Self::Erase,
            RequestKind::Access => Self::Export,
            RequestKind::Correction => Self::Correct,
            RequestKind::OptOut => Self::OptOut,
        }
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Erase => "erase",
            Self::Export => "export",
            Self::Resolve => "resolve",
            Self::OptOut => "opt-out",
            Self::Correct => "correct",
        }
    }
}

/// The reason why some or all steps of an open request do not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitingFor {
    Resolution,
    Approval,
    /// A legal hold covers at least one erasure.
    Hold,
    /// Staff must decide whether an exception extends to a target that was added or renamed since.
    Exception,
    /// An access request of the same data subject has yet to export the data.
    Export,
}

/// The work that a target can do, as the ledger receives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TargetCapabilities {
    pub operations: Vec<Operation>,
    /// The opt-out purposes that the target carries out.
    pub purposes: BTreeSet<OptOutPurpose>,
    /// See [`LookupScope::addresses`].
    pub lookup_addresses: Option<Vec<Vec<String>>>,
    /// The identifiers of a manual target. No worker sees its tasks, so the ledger checks that legal holds
    /// have them.
    pub task_identifiers: Option<Vec<String>>,
}

impl TargetCapabilities {
    #[must_use]
    pub fn new(target: &Target, lookup: Option<&LookupScope>) -> Self {
        let lookup = lookup.filter(|lookup| lookup.target == target.name);
        let handles = |kind| target.system.handles(kind);
        let mut operations = Vec::from_iter(
            RequestKind::ALL
                .into_iter()
                .filter(|kind| handles(*kind))
                .map(Operation::of),
        );
        operations.extend(lookup.map(|_| Operation::Resolve));
        // Operators of different releases must publish equal lists.
        operations.sort();
        let purposes = match target.system.opt_out_rules() {
            // Webhooks and manual targets have no rules, and receive every opt-out.
            [] if handles(RequestKind::OptOut) => OptOutPurpose::ALL.into(),
            rules => rules.iter().flat_map(|r| &r.purposes).copied().collect(),
        };
        let is_manual = matches!(target.system, System::Manual(_));
        Self {
            operations,
            purposes,
            task_identifiers: is_manual.then(|| target.system.required()),
            lookup_addresses: lookup.map(|lookup| lookup.addresses.clone()),
        }
    }

    #[must_use]
    pub fn by_name<'a>(
        targets: &'a [Target],
        lookup: Option<&LookupScope>,
    ) -> BTreeMap<&'a str, Self> {
        let entry = |target: &'a Target| (target.name.as_str(), Self::new(target, lookup));
        targets.iter().map(entry).collect()
    }

    /// Returns whether an opt-out with these purposes gets a step at the target. No purposes means
    /// the default ones.
    #[must_use]
    pub fn carries_out(&self, purposes: &[OptOutPurpose]) -> bool {
        let purposes = if purposes.is_empty() {
            &OptOutPurpose::DEFAULT[..]
        } else {
            purposes
        };
        purposes
            .iter()
            .any(|purpose| self.purposes.contains(purpose))
    }
}
