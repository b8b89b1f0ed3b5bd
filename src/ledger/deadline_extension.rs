//! Computes the deadline to which a request may be extended under its laws.
//!
//! The computation uses the deadline that was recorded at submission. It does not modify the
//! request.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{RequestDeadlines, compute_deadlines, extend_deadline};
use jiff::Timestamp;
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};

use crate::types::RequestView;

/// Returns the extended deadline of a request that has not been extended yet, given that the data
/// subject was notified at `notified_at`. Fails with the reason if the request's laws do not permit
/// the extension.
pub fn extended_deadline(
    view: &RequestView,
    notified_at: Timestamp,
    now: Timestamp,
) -> Result<Timestamp, String> {
    let regimes = view.regimes.iter().map(|id| {
        Regime::deserialize(StrDeserializer::<Error>::new(id)).map_err(|_| {
            format!("this release of Domicile does not support the regime {id}: upgrade Domicile to extend the deadline, or respond \
                by the current deadline")
        })
    });
    let regimes: Vec<Regime> = regimes.collect::<Result<_, _>>()?;
    let computed =
        compute_deadlines(&regimes, view.kind, view.received_at).map_err(|e| e.to_string())?;
    let as_submitted = RequestDeadlines {
        // The deadline that was promised to the data subject applies, even if this release would
        // compute another one.
        answer_by: view.answer_by,
        extended_to: None,
        ..computed
    };
    let clocks = extend_deadline(&as_submitted, notified_at, now).map_err(|e| e.to_string())?;
    Ok(clocks.effective_deadline())
}
