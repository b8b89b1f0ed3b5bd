//! Time limits and citations of the privacy laws in Asia and the Pacific.

use super::super::calendar::WEEKDAYS;
use super::super::rules::{Apart, Clock, Deletion, Kind, Rules, Scope, Unit};
use super::{EVERY, after_receipt, days, days_in_all, one_zone, proof, zones};
use domicile_api::rights_workflow::Regime;

pub static KR_PIPA: Rules = Rules {
    regime: Regime::KrPipa,
    id: "kr-pipa",
    place: "Korea",
    title: "Personal Information Protection Act of Korea",
    grants: EVERY,
    answer: days(
        10,
        "PIPA Art. 35-37; Enforcement Decree Art. 41, 43(3), 44(2)",
    ),
    extension: None,
    apart: &[],
    acknowledge: None,
    proof: proof("PIPA Enforcement Decree Art. 46"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "PIPA Art. 36(1)-(3)",
    },
    zones: one_zone("Asia/Seoul"),
    counting: "Civil Act Art. 157: the first day is not counted",
    uncertain: Some(
        "Domicile's authors read the cited provisions in English translation. They did not check the Civil Act, or Art. 46 of the \
         Enforcement Decree. An opt-out corresponds to suspension of processing under PIPA Art. 37. Access may be postponed for cause \
         (PIPA Art. 35(3)). The Act sets no limit for a postponement, so Domicile does not treat it as an extension.",
    ),
};

pub static NZ_PRIVACY: Rules = Rules {
    regime: Regime::NzPrivacy,
    id: "nz-privacy",
    place: "New Zealand",
    title: "Privacy Act 2020",
    grants: &[Kind::Deletion, Kind::Access, Kind::Correction],
    answer: Clock {
        period: after_receipt(20, Unit::BusinessDays(&WEEKDAYS)),
        citation: "Privacy Act 2020 s. 44, 63",
    },
    extension: None,
    apart: &[],
    acknowledge: None,
    proof: proof("Privacy Act 2020 s. 57"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Privacy Act 2020 s. 7: correction includes deletion",
    },
    zones: zones("Pacific/Auckland", "Pacific/Chatham"),
    counting: "Privacy Act 2020 s. 63: working days after receipt",
    uncertain: Some(
        "The Act grants no general right to deletion; deletion is a form of correction. The Act allows an extension for a reasonable \
         period (sections 48 and 65) but sets no limit, so Domicile offers no extension. Domicile's authors checked the text of sections \
         63 and 65, but not of the other cited sections.",
    ),
};

pub static SA_PDPL: Rules = Rules {
    regime: Regime::SaPdpl,
    id: "sa-pdpl",
    place: "Saudi Arabia",
    title: "Personal Data Protection Law",
    grants: EVERY,
    answer: days(30, "PDPL Implementing Regulation Art. 3(1)(a)"),
    extension: days_in_all(60, "PDPL Implementing Regulation Art. 3(1)(a)"),
    apart: &[],
    acknowledge: None,
    proof: proof("PDPL Implementing Regulation Art. 3(1)(c)"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "PDPL Art. 4",
    },
    zones: one_zone("Asia/Riyadh"),
    counting: "PDPL Implementing Regulation Art. 3(1)(a)",
    uncertain: Some(
        "Domicile's authors read the cited provisions in translation. An opt-out corresponds to withdrawal of consent.",
    ),
};

pub static TH_PDPA: Rules = Rules {
    regime: Regime::ThPdpa,
    id: "th-pdpa",
    place: "Thailand",
    title: "Personal Data Protection Act",
    grants: EVERY,
    answer: days(30, "PDPA B.E. 2562 s. 30"),
    extension: None,
    apart: &[],
    acknowledge: None,
    proof: proof("PDPA B.E. 2562 s. 30"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "PDPA B.E. 2562 s. 33",
    },
    zones: one_zone("Asia/Bangkok"),
    counting: "PDPA B.E. 2562 s. 30: from the date of receipt",
    uncertain: Some(
        "The 30-day period applies expressly to access. A notification of the Personal Data Protection Committee reportedly allows 90 \
         days for deletion. Domicile's authors did not check that notification, so Domicile applies 30 days to all request types. The Act \
         does not address identity verification. Domicile's authors read the cited provisions in translation.",
    ),
};

pub static TW_PDPA: Rules = Rules {
    regime: Regime::TwPdpa,
    id: "tw-pdpa",
    place: "Taiwan",
    title: "Personal Data Protection Act",
    grants: EVERY,
    answer: days(30, "PDPA Art. 13(2)"),
    extension: days_in_all(60, "PDPA Art. 13(2)"),
    apart: &[Apart {
        kinds: &[Kind::Access],
        answer: days(15, "PDPA Art. 13(1)"),
        extension: days_in_all(30, "PDPA Art. 13(1)"),
    }],
    acknowledge: None,
    proof: proof("PDPA Art. 3, 10, 11: the rights belong to the data subject"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "PDPA Art. 11(3)",
    },
    zones: one_zone("Asia/Taipei"),
    counting: "PDPA Art. 13",
    uncertain: Some(
        "The Act does not address identity verification. An opt-out corresponds to a request to cease using the data. Domicile's authors \
         read the cited provisions in translation.",
    ),
};
