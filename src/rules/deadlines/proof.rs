//! Decides whether a data subject may be asked to prove their identity, given the regimes of a
//! request.

use super::clocks::{NoClocks, granting};
use super::rules::{Kind, Verification};
use domicile_api::rights_workflow::Regime;

/// Returns the strictest verification rule, and the regime that imposes it. The strictest rule
/// applies because one response must satisfy all regimes.
///
/// Fails if no regime grants a right to `kind`.
pub fn verification(regimes: &[Regime], kind: Kind) -> Result<(Verification, Regime), NoClocks> {
    granting(regimes, kind)?
        .iter()
        .map(|rules| (rules.proof.of(kind), rules.regime))
        .min()
        .ok_or(NoClocks::NoRegime)
}

/// Returns whether a request may be held for manual approval. It may not if any regime forbids
/// identity verification, as the CCPA does for opt-outs (11 CCR 7060(b)).
#[must_use]
pub fn needs_approval_allowed(regimes: &[Regime], kind: Kind) -> bool {
    matches!(verification(regimes, kind), Ok((v, _)) if v != Verification::Never)
}
