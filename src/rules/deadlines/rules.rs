//! The types that describe a regime: time limits, extensions, identity verification and deletion
//! scope.
//!
//! The data of each law is in [`super::regimes`], and the date arithmetic is in
//! [`mod@super::compute_deadlines`].

use serde::{Deserialize, Serialize};
use std::fmt;

use super::calendar::{Calendar, FirstDay};
use domicile_api::rights_workflow::Regime;

/// The kind of a privacy request. Defined here because the laws distinguish between these rights.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Erasure of the data subject's data.
    Deletion,
    /// A data subject access request (DSAR).
    Access,
    /// Rectification of the data subject's data.
    Correction,
    /// Opt-out of sale or sharing. Under laws with no concept of sale, an objection to processing.
    OptOut,
}

impl Kind {
    /// Returns whether staff must fulfill the request, because a worker cannot know which data is
    /// correct or what is sold.
    #[must_use]
    pub fn is_by_hand(self) -> bool {
        match self {
            Self::Deletion | Self::Access => false,
            Self::Correction | Self::OptOut => true,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deletion => "deletion",
            Self::Access => "access",
            Self::Correction => "correction",
            Self::OptOut => "opt-out",
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Unit {
    CalendarDays,
    /// Calendar months. The period ends on the same day of the month, or on the last day of a
    /// shorter month.
    Months,
    BusinessDays(&'static Calendar),
}

/// A period of time, counted from the receipt of a request.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    pub amount: u16,
    pub unit: Unit,
    pub first: FirstDay,
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self.unit {
            Unit::CalendarDays => "day",
            Unit::Months => "month",
            Unit::BusinessDays(_) => "business day",
        };
        let plural = if self.amount == 1 { "" } else { "s" };
        write!(f, "{} {unit}{plural}", self.amount)
    }
}

/// A statutory period and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub period: Period,
    pub citation: &'static str,
}

/// The limit for extending the response deadline.
///
/// Every supported law allows only one extension, and only if the data subject is notified of it,
/// with the reason, within the initial period. These conditions are therefore not part of the data.
#[derive(Clone, Copy, Debug)]
pub struct Extension {
    /// The total period from receipt, including the initial period.
    pub in_all: Period,
    pub citation: &'static str,
}

/// Time limits that replace a regime's defaults for some kinds of request.
#[derive(Clone, Copy, Debug)]
pub struct Apart {
    pub kinds: &'static [Kind],
    pub answer: Clock,
    pub extension: Option<Extension>,
}

/// Whether a data subject may be asked to prove their identity before a request is fulfilled.
/// Ordered from strictest to most permissive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verification {
    Never,
    OnDoubt,
    Allowed,
}

/// A regime's rule on identity verification, and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct Proof {
    /// Applies to deletion, access and correction requests.
    pub requests: Verification,
    pub opt_out: Verification,
    pub citation: &'static str,
}

impl Proof {
    #[must_use]
    pub fn of(&self, kind: Kind) -> Verification {
        match kind {
            Kind::OptOut => self.opt_out,
            Kind::Deletion | Kind::Access | Kind::Correction => self.requests,
        }
    }
}

/// The data that a deletion must cover. Ordered from narrowest to widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// Data collected from the data subject.
    FromThePerson,
    /// All data held about the data subject, from any source.
    AboutThePerson,
    /// All data held about the data subject, including inferences and data that is acquired again
    /// later.
    AboutThePersonForGood,
}

/// A regime's deletion scope, and its legal source.
#[derive(Clone, Copy, Debug)]
pub struct Deletion {
    pub scope: Scope,
    pub citation: &'static str,
}

/// The time zones in which a regime's days are counted.
///
/// If a jurisdiction spans several zones, the date of receipt is taken in the westernmost zone,
/// where the date is earliest, and the last day ends in the easternmost zone, where it ends first.
/// The deadline is then not late in any zone in which a controller may be located.
#[derive(Clone, Copy, Debug)]
pub struct Zones {
    /// The zone that determines the date of receipt.
    pub received_in: &'static str,
    /// The zone in which the last day ends.
    pub ends_in: &'static str,
}

/// The rules of one regime (a privacy law).
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub regime: Regime,
    /// The ID used in `spec.regimes`.
    pub id: &'static str,
    /// The display name of the jurisdiction.
    pub place: &'static str,
    pub title: &'static str,
    /// The kinds of request to which the law grants a right.
    pub grants: &'static [Kind],
    /// The default time limit for responding.
    pub answer: Clock,
    /// The limit for extending `response`.
    pub extension: Option<Extension>,
    /// Time limits for specific kinds of request. Each kind appears at most once.
    pub apart: &'static [Apart],
    /// The time limit for acknowledging receipt. Does not apply to opt-outs.
    pub acknowledge: Option<Clock>,
    pub proof: Proof,
    pub deletion: Deletion,
    pub zones: Zones,
    /// How days are counted, with the legal source.
    pub counting: &'static str,
    /// What is uncertain about these rules, and which interpretation was chosen.
    pub uncertain: Option<&'static str>,
}

impl Rules {
    /// Returns the time limit for responding to a request of this kind.
    #[must_use]
    pub fn answer_to(&self, kind: Kind) -> Clock {
        self.apart(kind).map_or(self.answer, |apart| apart.answer)
    }

    #[must_use]
    pub fn extension_of(&self, kind: Kind) -> Option<Extension> {
        self.apart(kind)
            .map_or(self.extension, |apart| apart.extension)
    }

    fn apart(&self, kind: Kind) -> Option<&'static Apart> {
        self.apart.iter().find(|apart| apart.kinds.contains(&kind))
    }

    /// Returns the time limit for acknowledging a request of this kind, if there is one.
    #[must_use]
    pub fn acknowledgement_of(&self, kind: Kind) -> Option<Clock> {
        match kind {
            Kind::OptOut => None,
            Kind::Deletion | Kind::Access | Kind::Correction => self.acknowledge,
        }
    }
}
