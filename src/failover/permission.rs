//! Failover protocol: decides whether the residency policy permits an instance to become the
//! primary (rule 3 in `docs/dev/protocol.md`).
//!
//! There are two records of that, and either can be out of date: the list in the voters'
//! configuration, and this instance's copy of the operator's list. A bar in the operator's list
//! applies at once. A permission that the configuration lacks applies only if the instance has read
//! it from the API server after it learned of that configuration.

use super::message::Effect;
use super::mutations::Mutation;
use super::node::Node;
use super::types::VoterId;

impl<I: VoterId> Node<I> {
    /// Returns whether this instance may be primary under the newest known configuration.
    /// Pre-votes are sent either way, because that configuration may be out of date.
    pub(super) fn may_be_primary(&self) -> bool {
        let Some(config) = self.latest_configuration() else {
            return false;
        };
        let is_confirmed = self.confirmed_permission == Some(config.term_version())
            && !self.has_mutation(Mutation::PermissionNeverReturns);
        let listed = config.may_be_primary.contains(&self.me)
            || (is_confirmed && self.is_permitted_by_operator());
        self.has_mutation(Mutation::PolicyIgnored) || listed && !self.is_barred(&self.me)
    }

    pub(super) fn is_permitted_by_operator(&self) -> bool {
        let desired = self.desired.as_ref();
        desired.is_some_and(|desired| desired.may_be_primary.contains(&self.me))
    }

    /// Returns whether the operator is known to have barred `id` from becoming primary. Once a
    /// majority knows of the bar, that instance cannot be elected.
    pub(super) fn is_barred(&self, id: &I) -> bool {
        let desired = self.desired.as_ref();
        desired.is_some_and(|desired| desired.barred.contains(id))
            && !self.has_mutation(Mutation::PolicyIgnored)
    }

    /// Requests the current permission if only the configuration keeps this instance from running.
    /// A confirmation lasts for one attempt.
    pub(super) fn confirm_permission(&mut self) {
        self.confirmed_permission = None;
        if let Some(config) = self.latest_configuration()
            && !config.may_be_primary.contains(&self.me)
            && self.is_permitted_by_operator()
        {
            let term_version = config.term_version();
            self.effects.push(Effect::ConfirmPermission(term_version));
        }
    }
}
