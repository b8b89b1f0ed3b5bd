//! The effect of a rule on other data subjects who share a document with the one being erased.

/// What other data subjects lose when the rule is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollateralLoss {
    /// The documents are deleted.
    Documents,
    /// The whole array is cleared.
    Array,
}
