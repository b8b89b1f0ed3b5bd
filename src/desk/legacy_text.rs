//! Selects the wording of the two yearly CSV reports, and holds their original wording.
//! `/register.csv` has one row per privacy request, and `/figures.csv` has the compliance metrics.
//!
//! Scripts match on these headings and values, so they must not change. The query parameter
//! `labels=standard` selects the terms that the pages use instead.

use domicile_requests::model::{Channel, PrivacyRequestKind};
use domicile_requests::outcome::Disposition;

use crate::{audit_events, ui_text};

/// The original headings, in the order of their standard terms in `ui_text::REGISTER_COLUMNS`.
const REGISTER_COLUMNS: [&str; ui_text::REGISTER_COLUMNS.len()] = [
    "reference",
    "received",
    "channel",
    "asks for",
    "laws",
    "due",
    "extended for",
    "ended (UTC)",
    "answer",
    "reason",
    "ground",
    "days",
    "late",
    "systems searched",
    "responded (UTC)",
    "received (UTC)",
    "due (UTC)",
];

/// The set of terms that a report uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Labels {
    /// The original terms, which are the default for CSV files.
    Legacy,
    /// The terms of the pages.
    Standard,
}

impl Labels {
    /// Returns the column headings of the register.
    #[must_use]
    pub fn register_columns(self) -> [&'static str; ui_text::REGISTER_COLUMNS.len()] {
        match self {
            Self::Legacy => REGISTER_COLUMNS,
            Self::Standard => ui_text::REGISTER_COLUMNS,
        }
    }

    /// Returns the term for a request type.
    #[must_use]
    pub fn kind(self, kind: PrivacyRequestKind) -> String {
        match (self, kind) {
            (Self::Legacy, PrivacyRequestKind::Access) => "copy of their data".to_owned(),
            _ => kind.to_string(),
        }
    }

    /// Returns the term for an intake channel.
    #[must_use]
    pub fn channel(self, channel: Channel) -> &'static str {
        match (self, channel) {
            (Self::Standard, _) => ui_text::channel_label(channel),
            (_, Channel::Api) => "by a form or an app",
            (_, Channel::Operator) => "by letter, telephone or at the counter",
            (_, Channel::Agent) => "by an agent",
            (_, Channel::Registry) => "by a public list",
        }
    }

    /// Returns the term for an outcome.
    #[must_use]
    pub fn outcome(self, outcome: Disposition) -> &'static str {
        match (self, outcome) {
            (Self::Standard, _) => ui_text::disposition_label(outcome),
            (_, Disposition::Complied) => "complied with in whole",
            (_, Disposition::PartlyComplied) => "complied with in part",
            (_, Disposition::NoMatch) => "nothing found",
            (_, Disposition::Refused) => "refused",
            (_, Disposition::Withdrawn) => "taken back",
            (_, Disposition::Lapsed) => "ended without an answer",
            (_, Disposition::Resubmitted) => "filed again",
            (_, Disposition::Open) => "not answered yet",
        }
    }

    /// Returns the term for the reason code of a denial.
    #[must_use]
    pub fn reason(self, code: &str) -> &str {
        match (self, code) {
            (Self::Standard, _) => audit_events::denial_reason_label(code),
            (_, "not-verifiable") => "nobody can make sure that it is them",
            (_, "not-the-person") => "it isn't them",
            (_, "exempt") => "the law permits it",
            _ => "another reason",
        }
    }

    /// Returns the label of the metric that counts denials for this reason and these legal grounds.
    #[must_use]
    pub fn denied(self, code: Option<&str>, grounds: &[String]) -> String {
        let reason = self.reason(code.unwrap_or_default());
        match (self, grounds) {
            (Self::Standard, _) => audit_events::denial_label(code, grounds),
            (_, []) => format!("refused: {reason}"),
            _ => format!("refused: {reason} by {}", grounds.join(", ")),
        }
    }

    /// Returns the label of the metric that counts requests with data retained on this legal
    /// ground.
    #[must_use]
    pub fn retained(self, ground: &str) -> String {
        match self {
            Self::Legacy => format!("kept: {ground}"),
            Self::Standard => format!("data retained: {ground}"),
        }
    }

    /// Returns the label of a response time metric. `statistic` is `median` or `mean`.
    #[must_use]
    pub fn response_days(self, statistic: &str) -> String {
        match self {
            Self::Legacy => format!("days until the answer: {statistic}"),
            Self::Standard => format!("{statistic} days to respond"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compliance_metrics;

    #[test]
    fn both_sets_of_terms_are_stable() {
        let terms = |labels: Labels| {
            let channels = [
                Channel::Api,
                Channel::Operator,
                Channel::Agent,
                Channel::Registry,
            ];
            let outcomes = [
                Disposition::Complied,
                Disposition::PartlyComplied,
                Disposition::NoMatch,
                Disposition::Refused,
                Disposition::Withdrawn,
                Disposition::Lapsed,
                Disposition::Resubmitted,
                Disposition::Open,
            ];
            let reasons = ["not-verifiable", "not-the-person", "exempt", "other"];
            [
                compliance_metrics::REQUEST_KINDS
                    .map(|kind| labels.kind(kind))
                    .join("|"),
                channels.map(|channel| labels.channel(channel)).join("|"),
                outcomes.map(|outcome| labels.outcome(outcome)).join("|"),
                reasons.map(|code| labels.reason(code)).join("|"),
            ]
        };
        assert_eq!(
            terms(Labels::Legacy),
            [
                "deletion|copy of their data|correction|opt-out",
                "by a form or an app|by letter, telephone or at the counter|by an agent|by a public list",
                "complied with in whole|complied with in part|nothing found|refused|taken back|ended without an answer|filed again|\
                 not answered yet",
                "nobody can make sure that it is them|it isn't them|the law permits it|another reason",
            ]
        );
        assert_eq!(
            terms(Labels::Standard),
            [
                "deletion|access|correction|opt-out",
                "Web form or app|Mail, phone or in person|Authorized agent|Government registry (DROP)",
                "complied with in whole|complied with in part|no data found|denied|withdrawn by requester|expired or unreadable|\
                 replaced by another request|response pending",
                "identity could not be verified|requester is not the data subject|legal exemption|other reason",
            ]
        );
    }
}
