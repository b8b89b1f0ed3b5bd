//! Time limits and citations of the California Consumer Privacy Act (CCPA) and the California
//! Delete Act. Each static describes one law (a "regime"), from which the deadlines of privacy
//! requests are computed.
//!
//! California is the only US state that counts business days, and the Delete Act is the only law
//! that makes deletion an ongoing duty.

use super::super::calendar::CALIFORNIA_BUSINESS;
use super::super::rules::{
    AcknowledgmentLimit, DeletionRule, DeletionScope, ExtensionLimit, KindOverride, PeriodUnit,
    PrivacyRequestKind, RegimeRules, TimeLimit, Verification, VerificationRule,
};
use super::{ALL_KINDS, after_receipt, days, from_receipt, single_zone};
use domicile_api::rights_workflow::Regime;

pub static US_CA_CCPA: RegimeRules = RegimeRules {
    regime: Regime::UsCaCcpa,
    id: "us-ca-ccpa",
    jurisdiction: "California",
    title: "California Consumer Privacy Act",
    grants: ALL_KINDS,
    response: TimeLimit {
        period: from_receipt(45, PeriodUnit::CalendarDays),
        citation: "Civ. Code 1798.130(a)(2)(A); 11 CCR 7021(b)",
    },
    extension: Some(ExtensionLimit {
        total: from_receipt(90, PeriodUnit::CalendarDays),
        citation: "Civ. Code 1798.130(a)(2)(A); 11 CCR 7021(b)",
    }),
    overrides: &[KindOverride {
        kinds: &[PrivacyRequestKind::OptOut],
        response: TimeLimit {
            period: after_receipt(15, PeriodUnit::BusinessDays(&CALIFORNIA_BUSINESS)),
            citation: "11 CCR 7026(f), 7027(g)",
        },
        extension: None,
    }],
    interim: None,
    acknowledgment: Some(AcknowledgmentLimit {
        kinds: &[
            PrivacyRequestKind::Deletion,
            PrivacyRequestKind::Access,
            PrivacyRequestKind::Correction,
        ],
        period: after_receipt(10, PeriodUnit::BusinessDays(&CALIFORNIA_BUSINESS)),
        citation: "11 CCR 7021(a)",
    }),
    verification: VerificationRule {
        requests: Verification::Allowed,
        opt_out: Verification::Never,
        citation: "11 CCR 7060(b), 7062; verification does not pause the response period: 7021(b)",
    },
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Civ. Code 1798.105, as amended by SB 923 of 2026; 11 CCR 7022(b)",
    },
    zones: single_zone("America/Los_Angeles"),
    counting_rule: "11 CCR 7021(b): the 45 days begin on the day of receipt. For other periods, Civ. Code 10 and Gov. Code 6800 exclude the \
         first day",
    caveats: Some(
        "Under 11 CCR 7021(b), the period \"will begin on the day that the business receives the request\", but Civ. Code 10 excludes \
         the first day of a period. It is unsettled whether the day of receipt counts. Domicile counts it, which makes the deadline one \
         day earlier. The CCPA regulations do not define business days. Domicile excludes a holiday only if it is both a federal and a \
         California holiday. It also excludes Saturdays, although Civ. Code 7 and 9, read on their own, would count Saturdays as \
         business days. The language model did not check the original text of three sources: 11 CCR 7022 as in force since 2026; the \
         subsections of 11 CCR 7026 and 7027; and Civ. Code 10. Since 1 January 2027, Senate Bill 923 has extended deletion to data \
         from any source, so your erasure rules must also cover purchased data. The amendment's content and date are based on secondary \
         sources, and the section that it amends is assumed.",
    ),
};

pub static US_CA_DELETE_ACT: RegimeRules = RegimeRules {
    regime: Regime::UsCaDeleteAct,
    id: "us-ca-delete-act",
    jurisdiction: "California (data brokers)",
    title: "California Delete Act (data brokers, DROP)",
    grants: &[PrivacyRequestKind::Deletion, PrivacyRequestKind::OptOut],
    response: days(30, "Civ. Code 1798.99.86(c), as amended by AB 883 of 2026"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: VerificationRule {
        requests: Verification::Never,
        opt_out: Verification::Never,
        citation: "Civ. Code 1798.99.86(b), (c): the agency verifies requests, and a request that cannot be verified is treated as an \
             opt-out",
    },
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubjectOngoing,
        citation: "Civ. Code 1798.99.86(c), (d)",
    },
    zones: single_zone("America/Los_Angeles"),
    counting_rule: "Gov. Code 6800: the first day is excluded, the last included",
    caveats: Some(
        "The law allows 45 days until the end of 2026 and 30 days from 2027. Domicile already applies 30 days. The description of the \
         amendment, Assembly Bill 883 (Stats. 2026, ch. 507), is based on an announcement by the California Privacy Protection Agency. \
         Domicile treats the download from the Delete Request and Opt-out Platform (DROP) as the receipt of a request. Domicile does not \
         track the recurring duty to download the DROP list and repeat deletions, because that duty is not tied to an individual request. \
         The language model did not check the original text of 11 CCR 7613-7614.",
    ),
};
