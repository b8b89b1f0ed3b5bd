//! The types that describe what a regime (a privacy law such as the GDPR) requires when a data
//! subject makes a request: time limits, extensions, identity verification and deletion scope.
//!
//! The data of each law is in [`super::regimes`], and the date arithmetic is in
//! [`mod@super::compute_deadlines`].

use jiff::civil::Date;
use std::fmt;

use super::calendar::{BusinessCalendar, FirstDay};
pub use domicile_api::rights_desk::RequestKind as PrivacyRequestKind;
use domicile_api::rights_workflow::Regime;

#[derive(Clone, Copy, Debug)]
pub enum PeriodUnit {
    CalendarDays,
    /// Calendar months. The period ends on the same day of the month, or on the last day of a
    /// shorter month.
    Months,
    BusinessDays(&'static BusinessCalendar),
}

/// A period of time, counted from the receipt of a request.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub amount: u16,
    pub unit: PeriodUnit,
    pub first_day: FirstDay,
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self.unit {
            PeriodUnit::CalendarDays => "day",
            PeriodUnit::Months => "month",
            PeriodUnit::BusinessDays(_) => "business day",
        };
        let plural = if self.amount == 1 { "" } else { "s" };
        write!(f, "{} {unit}{plural}", self.amount)
    }
}

/// A statutory period and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct TimeLimit {
    pub period: Period,
    pub citation: &'static str,
}

/// The limit for extending the response deadline.
///
/// Every supported law allows only one extension, and only if the data subject is notified of it,
/// with the reason, within the initial period. These conditions are therefore not part of the data.
#[derive(Clone, Copy, Debug)]
pub struct ExtensionLimit {
    /// The total period from receipt, including the initial period.
    pub total: Period,
    pub citation: &'static str,
}

/// Time limits that replace a regime's defaults for some kinds of request.
#[derive(Clone, Copy, Debug)]
pub struct KindOverride {
    pub kinds: &'static [PrivacyRequestKind],
    pub response: TimeLimit,
    pub extension: Option<ExtensionLimit>,
}

/// The response limit that applies until a law takes effect. It covers every kind of request, and
/// cannot be extended.
#[derive(Clone, Copy, Debug)]
pub struct InterimLimit {
    pub received_before: Date,
    pub response: TimeLimit,
}

/// The time limit for acknowledging receipt, and the kinds of request that it applies to.
#[derive(Clone, Copy, Debug)]
pub struct AcknowledgmentLimit {
    pub kinds: &'static [PrivacyRequestKind],
    pub period: Period,
    pub citation: &'static str,
}

/// Whether a data subject may be asked to prove their identity before a request is fulfilled.
/// Ordered from strictest to most permissive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verification {
    Never,
    OnReasonableDoubt,
    Allowed,
}

/// A regime's rule on identity verification, and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct VerificationRule {
    /// Applies to deletion, access and correction requests.
    pub requests: Verification,
    pub opt_out: Verification,
    pub citation: &'static str,
}

impl VerificationRule {
    #[must_use]
    pub fn for_kind(&self, kind: PrivacyRequestKind) -> Verification {
        match kind {
            PrivacyRequestKind::OptOut => self.opt_out,
            PrivacyRequestKind::Deletion
            | PrivacyRequestKind::Access
            | PrivacyRequestKind::Correction => self.requests,
        }
    }
}

/// The data that a deletion must cover. Ordered from narrowest to widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeletionScope {
    /// Data collected from the data subject.
    CollectedFromSubject,
    /// All data held about the data subject, from any source.
    AllAboutSubject,
    /// All data held about the data subject, including inferences and data that is acquired again
    /// later.
    AllAboutSubjectOngoing,
}

/// A regime's deletion scope, and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct DeletionRule {
    pub scope: DeletionScope,
    pub citation: &'static str,
}

/// The time zones in which a regime's days are counted.
///
/// If a jurisdiction spans several zones, the date of receipt is taken in the westernmost zone,
/// where the date is earliest, and the last day ends in the easternmost zone, where it ends first.
/// The deadline is then not late in any zone in which a controller may be located.
#[derive(Clone, Copy, Debug)]
pub struct TimeZones {
    /// The zone that determines the date of receipt.
    pub received_in: &'static str,
    /// The zone in which the last day ends.
    pub ends_in: &'static str,
}

/// The rules of one regime (a privacy law).
#[derive(Clone, Copy, Debug)]
pub struct RegimeRules {
    pub regime: Regime,
    /// The ID used in `spec.regimes` of a `RightsWorkflow`.
    pub id: &'static str,
    /// The display name of the jurisdiction.
    pub jurisdiction: &'static str,
    pub title: &'static str,
    /// The kinds of request to which the law grants a right.
    pub grants: &'static [PrivacyRequestKind],
    /// The default time limit for responding.
    pub response: TimeLimit,
    /// The limit for extending `response`.
    pub extension: Option<ExtensionLimit>,
    /// Time limits for specific kinds of request. Each kind appears at most once.
    pub overrides: &'static [KindOverride],
    pub interim: Option<InterimLimit>,
    pub acknowledgment: Option<AcknowledgmentLimit>,
    pub verification: VerificationRule,
    pub deletion: DeletionRule,
    pub zones: TimeZones,
    /// How days are counted, with the legal source.
    pub counting_rule: &'static str,
    /// What is uncertain about these rules, and which interpretation was chosen.
    pub caveats: Option<&'static str>,
}

impl RegimeRules {
    /// Returns the rules for a request with this date of receipt.
    pub(super) fn in_force_on(&self, received_on: Date) -> Self {
        match self.interim {
            Some(interim) if received_on < interim.received_before => Self {
                response: interim.response,
                extension: None,
                overrides: &[],
                ..*self
            },
            _ => *self,
        }
    }

    /// Returns the time limit for responding to a request of this kind.
    #[must_use]
    pub fn response_limit(&self, kind: PrivacyRequestKind) -> TimeLimit {
        self.override_for(kind)
            .map_or(self.response, |kind_override| kind_override.response)
    }

    #[must_use]
    pub fn extension_limit(&self, kind: PrivacyRequestKind) -> Option<ExtensionLimit> {
        self.override_for(kind)
            .map_or(self.extension, |kind_override| kind_override.extension)
    }

    fn override_for(&self, kind: PrivacyRequestKind) -> Option<&'static KindOverride> {
        self.overrides
            .iter()
            .find(|kind_override| kind_override.kinds.contains(&kind))
    }

    /// Returns the time limit for acknowledging a request of this kind, if there is one.
    #[must_use]
    pub fn acknowledgment_limit(&self, kind: PrivacyRequestKind) -> Option<AcknowledgmentLimit> {
        self.acknowledgment
            .filter(|limit| limit.kinds.contains(&kind))
    }
}
