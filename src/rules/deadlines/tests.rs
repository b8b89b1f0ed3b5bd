//! Tests of the deadline computation.
//!
//! - `examples`: requests with independently computed deadlines
//! - `golden`: checks against those examples and other known values
//! - `properties`: invariants for any time of receipt and any set of regimes
//! - `docs_sync`: checks that `docs/requests/deadlines.md` and `docs/reference/privacy-laws.md` match the data

mod docs_sync;
mod examples;
mod golden;
mod properties;

use jiff::{Timestamp, Zoned};

use super::regimes::ALL_REGIMES;
use super::rules::PrivacyRequestKind;
use domicile_api::rights_workflow::Regime;

const KINDS: [PrivacyRequestKind; 4] = [
    PrivacyRequestKind::Deletion,
    PrivacyRequestKind::Access,
    PrivacyRequestKind::Correction,
    PrivacyRequestKind::OptOut,
];

fn all_regimes() -> Vec<Regime> {
    ALL_REGIMES.iter().map(|rules| rules.regime).collect()
}

/// Parses a local time with its zone, such as `2026-01-31T12:00[Europe/Berlin]`.
fn at(local: &str) -> Timestamp {
    local.parse::<Zoned>().unwrap().timestamp()
}
