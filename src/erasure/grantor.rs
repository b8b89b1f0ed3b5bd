//! Chooses the remedy for a missing SQL privilege, which depends on who grants the privileges.

use domicile_requests::model::PENDING_GRANT;

/// Who grants the worker's role the privileges that the rules need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Grantor {
    #[default]
    Administrator,
    /// The primary of the target's store, which notices a new table only at its next poll.
    Store,
}

impl Grantor {
    /// Returns `instruction` only if an administrator has to follow it.
    #[must_use]
    pub fn choose_remedy(self, instruction: &str) -> &str {
        match self {
            Self::Administrator => instruction,
            Self::Store => PENDING_GRANT,
        }
    }
}
