//! Computes the legal deadlines for acknowledging and responding to privacy requests, such as a
//! person's request to erase their data under the GDPR or the CCPA.
//!
//! - [`mod@rules`]: the types that describe a regime (a privacy law)
//! - [`regimes`]: the data of each regime, with citations
//! - [`calendar`]: business days and holidays
//! - [`mod@compute_deadlines`]: the deadlines of one request, and their extension
//! - [`appeals`]: the deadlines of an appeal
//! - [`identity_verification`]: whether a data subject may be asked to prove their identity
//! - [`mod@calendar_year`]: dates and calendar years in a regime's time zone
//!
//! The time zone database is bundled into the binary, so all replicas compute the same deadlines
//! regardless of their image.
//!
//! Where a law is ambiguous, the interpretation with the earliest deadline applies: a deadline that
//! is a day early is harmless, but one that is a day late is a breach. `docs/requests/deadlines.md` lists
//! these interpretations.

pub mod appeals;
pub mod calendar;
pub mod calendar_year;
pub mod compute_deadlines;
pub mod identity_verification;
pub mod regimes;
pub mod rules;

#[cfg(test)]
mod tests;

pub use appeals::compute_appeal_deadlines;
pub use calendar_year::{calendar_year, receipt_date, year_at};
pub use compute_deadlines::{
    AvailableExtension, DeadlineError, ExtensionError, RequestDeadlines, compute_deadlines,
    extend_deadline,
};
pub use identity_verification::{may_require_approval, needs_verification, strictest_verification};
pub use regimes::rules;
pub use rules::{PrivacyRequestKind, RegimeRules, Verification};
