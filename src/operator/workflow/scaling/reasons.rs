//! Explains, for events and the status of a `RightsWorkflow`, why the autoscaler chose a number of
//! workers. In the messages, a *step* is the work for one request at one target.
//!
//! Explanations contain only names of targets and regions, counts and times, and never personal
//! data.

use jiff::Timestamp;

use domicile_rules::scaling::{LedgerTime, ScalingDriver, ScalingReason};

/// Formats a time in UTC, with minute precision.
#[must_use]
pub fn format_time(at: LedgerTime) -> String {
    #[allow(clippy::cast_possible_truncation)]
    let at = Timestamp::from_second(at as i64).unwrap_or_default();
    at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Returns the clause that follows the number of workers in a message.
#[must_use]
pub fn explain(reason: &ScalingReason) -> String {
    match reason {
        ScalingReason::Backlog(driver) => format!("because {}", describe_driver(driver)),
        ScalingReason::PoolLimit(driver) => format!("bounded by the pool's min or max ({})", describe_driver(driver)),
        ScalingReason::Stabilizing => "because the pool scales down no further than its recent peak demand".to_owned(),
        ScalingReason::WatchingBlockers => "because a worker must check the rules, or the unaccepted omissions that are blocking requests".to_owned(),
        ScalingReason::Busy => "because that many workers are busy".to_owned(),
        ScalingReason::AfterFailover(driver) => format!(
            "scaling up gradually after a failover of the ledger ({})",
            describe_driver(driver)
        ),
        ScalingReason::ConnectionLimit(driver) => format!(
            "limited by max_connections of the ledger's store ({})",
            describe_driver(driver)
        ),
        ScalingReason::BacklogUnknown(error) => format!("unchanged because the backlog is unknown: {error}"),
        ScalingReason::FallbackWorker(error) => {
            format!("as a precaution because the backlog is unknown: {error}")
        }
    }
}

fn describe_driver(driver: &ScalingDriver) -> String {
    match driver {
        ScalingDriver::Idle => "there is no pending work".to_owned(),
        ScalingDriver::Unknown => "the backlog is unknown".to_owned(),
        ScalingDriver::LightLoad { target } => format!("target {target} has pending work"),
        ScalingDriver::Deadline {
            target,
            deadline: by,
            steps,
        } => {
            format!(
                "{steps} steps for target {target} are due by {}",
                format_time(*by)
            )
        }
        ScalingDriver::Arrivals { target, steps } => {
            format!(
                "{steps} new steps for target {target} arrived in the last minute and should start promptly"
            )
        }
    }
}
