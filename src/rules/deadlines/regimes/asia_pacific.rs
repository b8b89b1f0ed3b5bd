//! Time limits and citations of the privacy laws in Asia and the Pacific.
//!
//! Each static describes one law (a "regime"), from which the deadlines of privacy requests are
//! computed.

use super::super::calendar::WEEKDAYS;
use super::super::rules::{
    DeletionRule, DeletionScope, KindOverride, PeriodUnit, PrivacyRequestKind, RegimeRules,
    TimeLimit,
};
use super::{
    ALL_KINDS, after_receipt, days, extendable_to_days, single_zone, verification_allowed,
    zone_range,
};
use domicile_api::rights_workflow::Regime;

pub static KR_PIPA: RegimeRules = RegimeRules {
    regime: Regime::KrPipa,
    id: "kr-pipa",
    jurisdiction: "Korea",
    title: "Personal Information Protection Act of Korea",
    grants: ALL_KINDS,
    response: days(
        10,
        "PIPA Art. 35-37; Enforcement Decree Art. 41, 43(3), 44(2)",
    ),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("PIPA Enforcement Decree Art. 46"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "PIPA Art. 36(1)-(3)",
    },
    zones: single_zone("Asia/Seoul"),
    counting_rule: "Civil Act Art. 157: the first day is not counted",
    caveats: Some(
        "The language model read the cited provisions in English translation. It did not check the Civil Act, or Art. 46 of the \
         Enforcement Decree. An opt-out corresponds to suspension of processing under PIPA Art. 37. Access may be postponed for cause \
         (PIPA Art. 35(3)). The Act sets no limit for a postponement, so Domicile does not treat it as an extension.",
    ),
};

pub static NZ_PRIVACY: RegimeRules = RegimeRules {
    regime: Regime::NzPrivacy,
    id: "nz-privacy",
    jurisdiction: "New Zealand",
    title: "Privacy Act 2020",
    grants: &[
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::Correction,
    ],
    response: TimeLimit {
        period: after_receipt(20, PeriodUnit::BusinessDays(&WEEKDAYS)),
        citation: "Privacy Act 2020 s. 44, 63",
    },
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Privacy Act 2020 s. 57"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Privacy Act 2020 s. 7: correction includes deletion",
    },
    zones: zone_range("Pacific/Auckland", "Pacific/Chatham"),
    counting_rule: "Privacy Act 2020 s. 63: working days after receipt",
    caveats: Some(
        "The Act grants no general right to deletion; deletion is a form of correction. The Act allows an extension for a reasonable \
         period (sections 48 and 65) but sets no limit, so Domicile offers no extension. The language model checked the text of sections \
         63 and 65, but not of the other cited sections.",
    ),
};

pub static SA_PDPL: RegimeRules = RegimeRules {
    regime: Regime::SaPdpl,
    id: "sa-pdpl",
    jurisdiction: "Saudi Arabia",
    title: "Personal Data Protection Law",
    grants: ALL_KINDS,
    response: days(30, "PDPL Implementing Regulation Art. 3(1)(a)"),
    extension: extendable_to_days(60, "PDPL Implementing Regulation Art. 3(1)(a)"),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("PDPL Implementing Regulation Art. 3(1)(c)"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "PDPL Art. 4",
    },
    zones: single_zone("Asia/Riyadh"),
    counting_rule: "PDPL Implementing Regulation Art. 3(1)(a)",
    caveats: Some(
        "The language model read the cited provisions in translation. An opt-out corresponds to withdrawal of consent.",
    ),
};

pub static TH_PDPA: RegimeRules = RegimeRules {
    regime: Regime::ThPdpa,
    id: "th-pdpa",
    jurisdiction: "Thailand",
    title: "Personal Data Protection Act",
    grants: ALL_KINDS,
    response: days(30, "PDPA B.E. 2562 s. 30"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("PDPA B.E. 2562 s. 30"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "PDPA B.E. 2562 s. 33",
    },
    zones: single_zone("Asia/Bangkok"),
    counting_rule: "PDPA B.E. 2562 s. 30: from the date of receipt",
    caveats: Some(
        "The 30-day period applies expressly to access. A notification of the Personal Data Protection Committee reportedly allows 90 \
         days for deletion. The language model did not check that notification, so Domicile applies 30 days to all request types. The Act \
         does not address identity verification. The language model read the cited provisions in translation.",
    ),
};

pub static TW_PDPA: RegimeRules = RegimeRules {
    regime: Regime::TwPdpa,
    id: "tw-pdpa",
    jurisdiction: "Taiwan",
    title: "Personal Data Protection Act",
    grants: ALL_KINDS,
    response: days(30, "PDPA Art. 13(2)"),
    extension: extendable_to_days(60, "PDPA Art. 13(2)"),
    overrides: &[KindOverride {
        kinds: &[PrivacyRequestKind::Access],
        response: days(15, "PDPA Art. 13(1)"),
        extension: extendable_to_days(30, "PDPA Art. 13(1)"),
    }],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed(
        "PDPA Art. 3, 10, 11: the rights belong to the data subject",
    ),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "PDPA Art. 11(3)",
    },
    zones: single_zone("Asia/Taipei"),
    counting_rule: "PDPA Art. 13",
    caveats: Some(
        "The Act does not address identity verification. An opt-out corresponds to a request to cease using the data. The language model \
         read the cited provisions in translation.",
    ),
};
