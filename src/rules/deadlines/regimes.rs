//! The data of all supported regimes (privacy laws): the time limits for responding to privacy
//! requests, with citations and caveats. This is not legal advice.
//!
//! `docs/requests/deadlines.md` and `docs/reference/privacy-laws.md` present the same data, and tests keep them in
//! sync. A new law also needs a `Regime` variant in `domicile_api::rights_workflow`.
//!
//! - `california`: the CCPA and the Delete Act, which differ from all other laws
//! - `us_states`: the other US states
//! - `americas`, `asia_pacific`, `europe`: the remaining jurisdictions

mod americas;
mod asia_pacific;
mod california;
mod europe;
mod us_states;

use super::calendar::FirstDay;
use super::rules::{
    ExtensionLimit, Period, PeriodUnit, PrivacyRequestKind, RegimeRules, TimeLimit, TimeZones,
    Verification, VerificationRule,
};
use domicile_api::rights_workflow::Regime;

/// Returns the rules of a regime.
#[must_use]
pub fn rules(regime: Regime) -> &'static RegimeRules {
    match regime {
        Regime::UsCaCcpa => &california::US_CA_CCPA,
        Regime::UsCaDeleteAct => &california::US_CA_DELETE_ACT,
        Regime::EuGdpr => &europe::EU_GDPR,
        Regime::UkGdpr => &europe::UK_GDPR,
        Regime::UsVa => &us_states::US_VA,
        Regime::UsCo => &us_states::US_CO,
        Regime::BrLgpd => &americas::BR_LGPD,
        Regime::KrPipa => &asia_pacific::KR_PIPA,
        Regime::UsCt => &us_states::US_CT,
        Regime::UsDe => &us_states::US_DE,
        Regime::UsFl => &us_states::US_FL,
        Regime::UsIa => &us_states::US_IA,
        Regime::UsIn => &us_states::US_IN,
        Regime::UsKy => &us_states::US_KY,
        Regime::UsMd => &us_states::US_MD,
        Regime::UsMn => &us_states::US_MN,
        Regime::UsMt => &us_states::US_MT,
        Regime::UsNe => &us_states::US_NE,
        Regime::UsNh => &us_states::US_NH,
        Regime::UsNj => &us_states::US_NJ,
        Regime::UsNvHealth => &us_states::US_NV_HEALTH,
        Regime::UsOr => &us_states::US_OR,
        Regime::UsRi => &us_states::US_RI,
        Regime::UsTn => &us_states::US_TN,
        Regime::UsTx => &us_states::US_TX,
        Regime::UsUt => &us_states::US_UT,
        Regime::UsWaHealth => &us_states::US_WA_HEALTH,
        Regime::ArLey25326 => &americas::AR_LEY25326,
        Regime::CaPipeda => &americas::CA_PIPEDA,
        Regime::CaQc => &americas::CA_QC,
        Regime::ChFadp => &europe::CH_FADP,
        Regime::ClLey21719 => &americas::CL_LEY21719,
        Regime::CoLey1581 => &americas::CO_LEY1581,
        Regime::NzPrivacy => &asia_pacific::NZ_PRIVACY,
        Regime::SaPdpl => &asia_pacific::SA_PDPL,
        Regime::ThPdpa => &asia_pacific::TH_PDPA,
        Regime::TrKvkk => &europe::TR_KVKK,
        Regime::TwPdpa => &asia_pacific::TW_PDPA,
        Regime::UsAl => &us_states::US_AL,
        Regime::UsLa => &us_states::US_LA,
        Regime::UsOk => &us_states::US_OK,
    }
}

/// All regimes, in the order of the `Regime` enum.
pub static ALL_REGIMES: [&RegimeRules; 41] = [
    &california::US_CA_CCPA,
    &california::US_CA_DELETE_ACT,
    &europe::EU_GDPR,
    &europe::UK_GDPR,
    &us_states::US_VA,
    &us_states::US_CO,
    &americas::BR_LGPD,
    &asia_pacific::KR_PIPA,
    &us_states::US_CT,
    &us_states::US_DE,
    &us_states::US_FL,
    &us_states::US_IA,
    &us_states::US_IN,
    &us_states::US_KY,
    &us_states::US_MD,
    &us_states::US_MN,
    &us_states::US_MT,
    &us_states::US_NE,
    &us_states::US_NH,
    &us_states::US_NJ,
    &us_states::US_NV_HEALTH,
    &us_states::US_OR,
    &us_states::US_RI,
    &us_states::US_TN,
    &us_states::US_TX,
    &us_states::US_UT,
    &us_states::US_WA_HEALTH,
    &americas::AR_LEY25326,
    &americas::CA_PIPEDA,
    &americas::CA_QC,
    &europe::CH_FADP,
    &americas::CL_LEY21719,
    &americas::CO_LEY1581,
    &asia_pacific::NZ_PRIVACY,
    &asia_pacific::SA_PDPL,
    &asia_pacific::TH_PDPA,
    &europe::TR_KVKK,
    &asia_pacific::TW_PDPA,
    &us_states::US_AL,
    &us_states::US_LA,
    &us_states::US_OK,
];

pub(super) const ALL_KINDS: &[PrivacyRequestKind] = &[
    PrivacyRequestKind::Deletion,
    PrivacyRequestKind::Access,
    PrivacyRequestKind::Correction,
    PrivacyRequestKind::OptOut,
];

/// Returns a period whose first day is the day after the request was received.
const fn after_receipt(amount: u16, unit: PeriodUnit) -> Period {
    Period {
        amount,
        unit,
        first_day: FirstDay::AfterReceipt,
    }
}

/// Returns a period whose first day is the day on which the request was received.
pub(super) const fn from_receipt(amount: u16, unit: PeriodUnit) -> Period {
    Period {
        amount,
        unit,
        first_day: FirstDay::Receipt,
    }
}

/// Returns a time limit in calendar days, starting on the day after receipt.
pub(super) const fn days(amount: u16, citation: &'static str) -> TimeLimit {
    TimeLimit {
        period: after_receipt(amount, PeriodUnit::CalendarDays),
        citation,
    }
}

/// Returns an extension to a total of `amount` calendar days after receipt, including the initial
/// period.
pub(super) const fn extendable_to_days(
    amount: u16,
    citation: &'static str,
) -> Option<ExtensionLimit> {
    Some(ExtensionLimit {
        total: after_receipt(amount, PeriodUnit::CalendarDays),
        citation,
    })
}

/// Returns a rule that allows identity verification for every kind of request.
const fn verification_allowed(citation: &'static str) -> VerificationRule {
    VerificationRule {
        requests: Verification::Allowed,
        opt_out: Verification::Allowed,
        citation,
    }
}

const fn single_zone(name: &'static str) -> TimeZones {
    TimeZones {
        received_in: name,
        ends_in: name,
    }
}

/// Returns the time zones of a jurisdiction that spans several. The date of receipt is taken in
/// `west` and the last day ends in `east`, which gives the earliest deadline.
const fn zone_range(west: &'static str, east: &'static str) -> TimeZones {
    TimeZones {
        received_in: west,
        ends_in: east,
    }
}
