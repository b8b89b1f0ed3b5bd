//! Computes the date to which the legal response deadline of a privacy request may be extended
//! under the request's regimes (the privacy laws that apply to it).
//!
//! The computation uses the deadline that was recorded at submission. It does not modify the
//! request.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{
    DeadlineError, ExtensionError, RequestDeadlines, compute_appeal_deadlines, compute_deadlines,
    extend_deadline,
};
use jiff::Timestamp;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};

use crate::view::RequestView;

/// The reason why a request's deadline cannot be extended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeadlineExtensionError {
    /// The request names an unknown regime, because a later release of Domicile stored it.
    #[error(
        "this release of Domicile does not support the regime {0}: upgrade Domicile to extend the \
         deadline, or respond by the current deadline"
    )]
    UnknownRegime(String),
    #[error(transparent)]
    Deadline(#[from] DeadlineError),
    /// The request's laws do not permit the extension.
    #[error(transparent)]
    NotPermitted(#[from] ExtensionError),
}

/// Returns the extended deadline of a request that has not been extended yet, given that the data
/// subject was notified at `notified_at`.
///
/// A notice in the audit log takes precedence. It cannot be backdated, so it also permits an
/// extension that is requested after the initial period.
pub fn extended_deadline(
    view: &RequestView,
    notified_at: Timestamp,
    now: Timestamp,
) -> Result<Timestamp, DeadlineExtensionError> {
    let parse_regime = |id: &String| {
        Regime::deserialize(StrDeserializer::<Error>::new(id))
            .map_err(|_| DeadlineExtensionError::UnknownRegime(id.clone()))
    };
    let regimes = view
        .regimes
        .iter()
        .map(parse_regime)
        .collect::<Result<Vec<_>, _>>()?;
    let compute = if view.is_appeal() {
        compute_appeal_deadlines
    } else {
        compute_deadlines
    };
    let computed = compute(&regimes, view.kind, view.received_at)?;
    let as_submitted = RequestDeadlines {
        // The deadline that was promised to the data subject applies, even if this release would
        // compute another one.
        answer_by: view.answer_by,
        extended_to: None,
        ..computed
    };
    let logged = view.extension_notice_at.map(|at| (at, at));
    let (notified_at, recorded_at) = logged.unwrap_or((notified_at, now));
    Ok(extend_deadline(&as_submitted, notified_at, recorded_at)?.effective_deadline())
}
