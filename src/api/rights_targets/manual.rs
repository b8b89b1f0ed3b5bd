//! Settings for manual targets: vendors and systems without an API.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::rights_desk::RequestKind;

/// A system that no worker accesses. Each privacy request creates a task, which a staff member completes and attests.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManualTarget {
    /// Kinds of privacy requests that create a task for this target.
    #[schemars(length(min = 1, max = 4))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub kinds: Vec<RequestKind>,

    /// Names of the identifiers, from `spec.identifiers`, that staff need to find a data subject in this system.
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub identifiers: Vec<String>,

    /// Team or mailbox that is responsible for the tasks, such as `support-ops@example.com`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 254))]
    pub owner: Option<String>,

    /// Instructions that are shown with each task, as plain text. Do not include credentials or personal data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2000))]
    pub instructions: Option<String>,
}
