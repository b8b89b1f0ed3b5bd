//! Names what other people lose when one data subject is erased from a MongoDB or OpenSearch
//! document that they share, such as a household with an array of members. The configuration checks
//! of both connectors use it to word their warning.

/// What the other data subjects in a shared document lose to one data subject's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollateralLoss {
    /// The documents are deleted.
    Documents,
    /// The whole array is cleared.
    Array,
    /// The documents are part of the data subject's export.
    Confidentiality,
}
