//! Decides whether a data subject may be asked to prove their identity, under the regimes (privacy
//! laws such as the GDPR) that apply to their request.

use super::compute_deadlines::{DeadlineError, applicable_rules};
use super::rules::{PrivacyRequestKind, Verification};
use domicile_api::rights_workflow::Regime;

/// Returns the strictest verification rule, and the regime that imposes it. The strictest rule
/// applies because one response must satisfy all regimes.
///
/// Fails if no regime grants a right to `kind`.
pub fn strictest_verification(
    regimes: &[Regime],
    kind: PrivacyRequestKind,
) -> Result<(Verification, Regime), DeadlineError> {
    applicable_rules(regimes, kind)?
        .iter()
        .map(|rules| (rules.verification.for_kind(kind), rules.regime))
        .min()
        .ok_or(DeadlineError::NoRegime)
}

/// Returns whether a request may be held for manual approval. It may not if any regime forbids
/// identity verification, as the CCPA does for opt-outs (11 CCR 7060(b)).
#[must_use]
pub fn may_require_approval(regimes: &[Regime], kind: PrivacyRequestKind) -> bool {
    matches!(strictest_verification(regimes, kind), Ok((v, _)) if v != Verification::Never)
}

/// Returns whether a request that staff enter waits until its identity is verified. A deletion does,
/// because it cannot be undone. Staff may not know which regime applies, so one that permits
/// verification is enough.
#[must_use]
pub fn needs_verification(regimes: &[Regime], kind: PrivacyRequestKind) -> bool {
    kind == PrivacyRequestKind::Deletion
        && regimes
            .iter()
            .any(|regime| may_require_approval(&[*regime], kind))
}
