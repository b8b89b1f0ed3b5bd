//! Builds the three conditions that report reconcile progress: Ready, Reconciling and Stalled.

use domicile_api::conditions::{self, ConditionDraft};

/// How far an object is from its desired state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The object matches its spec.
    Ready,
    /// The object is converging on its spec, or is being deleted.
    Reconciling,
    /// A user must intervene.
    Stalled,
    /// The operator is deliberately leaving the object alone. All three conditions are false.
    Idle,
}

impl Progress {
    /// Returns the three conditions, all with the same reason. Ready always carries the message,
    /// and the others only while they are true.
    #[must_use]
    pub fn conditions(self, reason: &'static str, message: &str) -> [ConditionDraft; 3] {
        [
            (conditions::READY, Self::Ready),
            (conditions::RECONCILING, Self::Reconciling),
            (conditions::STALLED, Self::Stalled),
        ]
        .map(|(kind, state)| {
            let has_message = self == state || state == Self::Ready;
            let message = if has_message { message } else { "" };
            ConditionDraft::new(kind, self == state, reason, message)
        })
    }
}
