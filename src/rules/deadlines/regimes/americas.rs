//! Time limits and citations of the privacy laws in the Americas, excluding the United States.
//!
//! Each static describes one law (a "regime"), from which the deadlines of privacy requests are
//! computed.

use jiff::civil::date;

use super::super::calendar::{MONDAY_TO_SATURDAY, WEEKDAYS};
use super::super::rules::{
    DeletionRule, DeletionScope, ExtensionLimit, InterimLimit, KindOverride, PeriodUnit,
    PrivacyRequestKind, RegimeRules, TimeLimit,
};
use super::{
    ALL_KINDS, after_receipt, days, extendable_to_days, from_receipt, single_zone,
    verification_allowed, zone_range,
};
use domicile_api::rights_workflow::Regime;

pub static BR_LGPD: RegimeRules = RegimeRules {
    regime: Regime::BrLgpd,
    id: "br-lgpd",
    jurisdiction: "Brazil",
    title: "Lei Geral de Proteção de Dados",
    grants: ALL_KINDS,
    response: days(15, "Lei 13.709/2018 Art. 19(II)"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Lei 13.709/2018 Art. 18 § 3"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Lei 13.709/2018 Art. 18(IV), (VI)",
    },
    // From Acre to Fernando de Noronha.
    zones: zone_range("America/Rio_Branco", "America/Noronha"),
    counting_rule: "Código Civil Art. 132: the first day is excluded, the last included",
    caveats: Some(
        "The law sets the 15-day period only for the full response to an access request. For deletion, correction and objection, the law \
         leaves the period to regulation (Lei 13.709/2018 Art. 18 § 5). The language model found no such regulation, so Domicile applies \
         15 days to all request types. Domicile does not track the duty to give a simplified confirmation \"immediately\". The provision \
         on submitting requests (Art. 18 § 3) does not mention identity verification, only that the data subject or their representative \
         makes the request. This entry is based on translations and secondary sources. The authors did not check the text of the Código \
         Civil.",
    ),
};

pub static AR_LEY25326: RegimeRules = RegimeRules {
    regime: Regime::ArLey25326,
    id: "ar-ley25326",
    jurisdiction: "Argentina",
    title: "Ley de Protección de los Datos Personales",
    grants: ALL_KINDS,
    response: TimeLimit {
        period: after_receipt(5, PeriodUnit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 25.326 Art. 16(2)",
    },
    extension: None,
    overrides: &[KindOverride {
        kinds: &[PrivacyRequestKind::Access],
        response: days(10, "Ley 25.326 Art. 14(2)"),
        extension: None,
    }],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Ley 25.326 Art. 14(1)"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Ley 25.326 Art. 16(1)",
    },
    zones: single_zone("America/Argentina/Buenos_Aires"),
    counting_rule: "Ley 25.326 Art. 14(2), 16(2): calendar days for access, business days otherwise",
    caveats: Some(
        "The law provides for identity verification only for access requests. An opt-out corresponds to removal from marketing lists (Ley \
         25.326 Art. 27). The law sets no period for opt-outs, so Domicile applies the deadline for deletion.",
    ),
};

pub static CA_PIPEDA: RegimeRules = RegimeRules {
    regime: Regime::CaPipeda,
    id: "ca-pipeda",
    jurisdiction: "Canada",
    title: "Personal Information Protection and Electronic Documents Act",
    grants: ALL_KINDS,
    response: days(30, "PIPEDA s. 8(3)"),
    extension: extendable_to_days(60, "PIPEDA s. 8(4)(a)"),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("PIPEDA Schedule 1, 4.9.2"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "PIPEDA Schedule 1, 4.9.5",
    },
    // From British Columbia to Newfoundland.
    zones: zone_range("America/Vancouver", "America/St_Johns"),
    counting_rule: "PIPEDA s. 8(3): the period runs after receipt",
    caveats: Some(
        "The 30-day period applies expressly to access and amendment. Deletion is a form of amendment (PIPEDA Schedule 1, clause 4.9.5), \
         not a separate right. An opt-out corresponds to withdrawal of consent (clause 4.3.8), for which the Act sets no period. Domicile \
         applies 30 days to all request types. Provinces may have their own laws. The language model did not check the text of Schedule \
         1.",
    ),
};

pub static CA_QC: RegimeRules = RegimeRules {
    regime: Regime::CaQc,
    id: "ca-qc",
    jurisdiction: "Canada: Québec",
    title: "Act respecting the protection of personal information in the private sector",
    grants: ALL_KINDS,
    response: days(30, "CQLR P-39.1 s. 32"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("CQLR P-39.1 s. 30"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "CQLR P-39.1 s. 28",
    },
    // The Magdalen Islands are on Atlantic Time.
    zones: zone_range("America/Toronto", "America/Halifax"),
    counting_rule: "CQLR P-39.1 s. 32: the period runs after receipt",
    caveats: Some(
        "The right to deletion applies where retention of the data is not authorized by law. An opt-out corresponds to withdrawal of \
         consent. The Act sets no period for opt-outs, so Domicile applies 30 days. The language model read only summaries of sections 30 \
         and 32 of the Act.",
    ),
};

pub static CL_LEY21719: RegimeRules = RegimeRules {
    regime: Regime::ClLey21719,
    id: "cl-ley21719",
    jurisdiction: "Chile",
    title: "Ley sobre Protección de los Datos Personales",
    grants: ALL_KINDS,
    response: days(30, "Ley 19.628 Art. 11, as amended by Ley 21.719"),
    extension: extendable_to_days(60, "Ley 19.628 Art. 11, as amended by Ley 21.719"),
    overrides: &[],
    interim: Some(InterimLimit {
        received_before: date(2027, 10, 15),
        response: TimeLimit {
            period: after_receipt(2, PeriodUnit::BusinessDays(&MONDAY_TO_SATURDAY)),
            citation: "Ley 19.628 Art. 16, before its amendment",
        },
    }),
    acknowledgment: None,
    verification: verification_allowed("Ley 19.628 Art. 11, as amended by Ley 21.719"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Ley 19.628 Art. 7, as amended by Ley 21.719",
    },
    // From Easter Island to Magallanes, which stays on summer time all year.
    zones: zone_range("Pacific/Easter", "America/Punta_Arenas"),
    counting_rule: "Ley 19.628 Art. 11: calendar days following the day of receipt",
    caveats: Some(
        "Ley 21.719 was due to take effect on 1 December 2026. According to secondary sources, Congress postponed it to 15 October 2027 \
         (Boletín 18.623-07). The language model could not confirm that the postponement was published in the Diario Oficial. Domicile \
         assumes that it was, which gives the earlier deadline: under the unamended law, a data subject who has no response after two \
         business days can go to court. Domicile also assumes that this period starts on the day after receipt, includes Saturdays, \
         covers every request type and cannot be extended. Under the amended law, a request to block data temporarily must be answered \
         within two business days; Domicile does not track that deadline. The language model read the cited provisions only as quoted \
         in secondary sources.",
    ),
};

pub static CO_LEY1581: RegimeRules = RegimeRules {
    regime: Regime::CoLey1581,
    id: "co-ley1581",
    jurisdiction: "Colombia",
    title: "Ley de Protección de Datos Personales",
    grants: ALL_KINDS,
    response: TimeLimit {
        period: after_receipt(15, PeriodUnit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 1581 de 2012 Art. 15",
    },
    extension: Some(ExtensionLimit {
        total: after_receipt(23, PeriodUnit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 1581 de 2012 Art. 15",
    }),
    overrides: &[KindOverride {
        kinds: &[PrivacyRequestKind::Access],
        response: TimeLimit {
            period: from_receipt(10, PeriodUnit::BusinessDays(&WEEKDAYS)),
            citation: "Ley 1581 de 2012 Art. 14",
        },
        extension: Some(ExtensionLimit {
            total: from_receipt(15, PeriodUnit::BusinessDays(&WEEKDAYS)),
            citation: "Ley 1581 de 2012 Art. 14",
        }),
    }],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Decreto 1377 de 2013 Art. 20"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Ley 1581 de 2012 Art. 8(e), 15",
    },
    zones: single_zone("America/Bogota"),
    counting_rule: "Ley 1581 de 2012 Art. 14, 15: from the date of receipt for access, otherwise from the following day",
    caveats: Some(
        "It is unsettled whether \"from the date of receipt\" (Ley 1581 Art. 14) includes that day. Domicile includes it, which makes the \
         deadline one day earlier. The language model read the cited provisions only as quoted in secondary sources, and did not check \
         the text of Decreto 1377.",
    ),
};
