//! Formats the explanation of a scaling decision.
//!
//! Explanations contain only names of targets and regions, counts and times, and never personal
//! data.

use jiff::Timestamp;

use domicile_rules::scaling::{Binding, Reason, Time};

/// Formats a time in UTC, with minute precision.
#[must_use]
pub fn format_time(at: Time) -> String {
    #[allow(clippy::cast_possible_truncation)]
    let at = Timestamp::from_second(at as i64).unwrap_or_default();
    at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Returns the clause that follows the number of workers in a message.
#[must_use]
pub fn explain(reason: &Reason) -> String {
    match reason {
        Reason::Work(driver) => format!("because {}", describe_driver(driver)),
        Reason::Limits(driver) => format!("bounded by the pool's min or max ({})", describe_driver(driver)),
        Reason::NeededLately => "because the pool scales down no further than its recent peak demand".to_owned(),
        Reason::Watches => "because a worker must keep checking the unaccepted omissions that are blocking requests".to_owned(),
        Reason::Busy => "because that many workers are busy".to_owned(),
        Reason::AfterFailover(driver) => format!(
            "scaling up gradually after a failover of the ledger ({})",
            describe_driver(driver)
        ),
        Reason::Connections(driver) => format!(
            "limited by max_connections of the ledger's store ({})",
            describe_driver(driver)
        ),
        Reason::Unknown(error) => format!("unchanged because the backlog is unknown: {error}"),
        Reason::InCase(error) => {
            format!("as a precaution because the backlog is unknown: {error}")
        }
    }
}

fn describe_driver(driver: &Binding) -> String {
    match driver {
        Binding::Nothing => "there is no pending work".to_owned(),
        Binding::Unknown => "the backlog is unknown".to_owned(),
        Binding::Some { target } => format!("target {target} has pending work"),
        Binding::Deadline { target, by, steps } => {
            format!(
                "{steps} steps for target {target} are due by {}",
                format_time(*by)
            )
        }
        Binding::Fresh { target, steps } => {
            format!(
                "{steps} new steps for target {target} arrived in the last minute and should start promptly"
            )
        }
    }
}
