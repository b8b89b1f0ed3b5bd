//! Time limits and citations of the privacy laws in Europe, including Türkiye.
//!
//! Each static describes one law (a "regime"), from which the deadlines of privacy requests are
//! computed.

use super::super::rules::{
    DeletionRule, DeletionScope, ExtensionLimit, PeriodUnit, RegimeRules, TimeLimit, Verification,
    VerificationRule,
};
use super::{
    ALL_KINDS, after_receipt, days, from_receipt, single_zone, verification_allowed, zone_range,
};
use domicile_api::rights_workflow::Regime;

pub static EU_GDPR: RegimeRules = RegimeRules {
    regime: Regime::EuGdpr,
    id: "eu-gdpr",
    jurisdiction: "European Union and EEA",
    title: "General Data Protection Regulation",
    grants: ALL_KINDS,
    response: TimeLimit {
        period: after_receipt(1, PeriodUnit::Months),
        citation: "Regulation (EU) 2016/679 Art. 12(3)",
    },
    extension: Some(ExtensionLimit {
        total: after_receipt(3, PeriodUnit::Months),
        citation: "Regulation (EU) 2016/679 Art. 12(3)",
    }),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: VerificationRule {
        requests: Verification::OnReasonableDoubt,
        opt_out: Verification::OnReasonableDoubt,
        citation: "Regulation (EU) 2016/679 Art. 12(6)",
    },
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Regulation (EU) 2016/679 Art. 17(1)",
    },
    // Includes the EU's outermost regions (Art. 349, 355 TFEU), from the Caribbean to the Indian
    // Ocean.
    zones: zone_range("America/Martinique", "Indian/Reunion"),
    counting_rule: "Regulation (EEC, Euratom) 1182/71 Art. 3(1), (2)(c): the day of receipt is not counted; Case C-171/03 Toeters",
    caveats: Some(
        "The primary duty is to respond \"without undue delay\", which has no fixed period. An opt-out corresponds to the right to object \
         under GDPR Art. 21. By law, the response period may be suspended while you wait for proof of identity, but Domicile keeps the \
         period running.",
    ),
};

pub static UK_GDPR: RegimeRules = RegimeRules {
    regime: Regime::UkGdpr,
    id: "uk-gdpr",
    jurisdiction: "United Kingdom",
    title: "UK General Data Protection Regulation",
    grants: ALL_KINDS,
    response: TimeLimit {
        period: from_receipt(1, PeriodUnit::Months),
        citation: "UK GDPR Art. 12(3), 12A (Data (Use and Access) Act 2025 s. 76)",
    },
    extension: Some(ExtensionLimit {
        total: from_receipt(3, PeriodUnit::Months),
        citation: "UK GDPR Art. 12A",
    }),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: VerificationRule {
        requests: Verification::OnReasonableDoubt,
        opt_out: Verification::OnReasonableDoubt,
        citation: "UK GDPR Art. 12(6)",
    },
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "UK GDPR Art. 17(1)",
    },
    zones: single_zone("Europe/London"),
    counting_rule: "UK GDPR Art. 12A: the month begins with receipt of the request",
    caveats: Some(
        "The Information Commissioner's Office (ICO) counts to the same date of the following month (3 September to 3 October). Since 5 \
         February 2026, UK GDPR Art. 12A has defined the period as \"beginning with\" receipt, which can be read as including the day \
         of receipt. Domicile includes that day, which makes the deadline one day earlier. The language model did not check the text of \
         Art. 12A itself, only the similar wording in section 54 of the Data Protection Act 2018. By law, the period is suspended while \
         the controller waits for proof of identity, a fee or clarification, but Domicile does not suspend it. A data subject may \
         complain to the controller, which must acknowledge the complaint within 30 days \"beginning when the complaint is received\" \
         (Data Protection Act 2018 s. 164A). Domicile applies that deadline to appeals, and assumes that the day of receipt counts. The \
         authors read s. 164A in the official text of the Data (Use and Access) Act 2025 s. 103. Its start on 19 June 2026 is based on \
         ICO guidance, and the duty to state this right in responses is based on secondary sources.",
    ),
};

pub static CH_FADP: RegimeRules = RegimeRules {
    regime: Regime::ChFadp,
    id: "ch-fadp",
    jurisdiction: "Switzerland",
    title: "Federal Act on Data Protection",
    grants: ALL_KINDS,
    response: days(30, "FADP Art. 25(7)"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Data Protection Ordinance Art. 16(5)"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "FADP Art. 32(2)(c)",
    },
    zones: single_zone("Europe/Zurich"),
    counting_rule: "FADP Art. 25(7)",
    caveats: Some(
        "The 30-day period applies expressly to access. The law sets no period for deletion, correction or objection, so Domicile applies \
         30 days to all request types. A controller that cannot respond in time must tell the data subject when it will respond (Data \
         Protection Ordinance Art. 18). That article sets no maximum delay, so Domicile does not extend the deadline. The language model \
         did not check the text of the Ordinance.",
    ),
};

pub static TR_KVKK: RegimeRules = RegimeRules {
    regime: Regime::TrKvkk,
    id: "tr-kvkk",
    jurisdiction: "Türkiye",
    title: "Law on the Protection of Personal Data (KVKK)",
    grants: ALL_KINDS,
    response: days(30, "Law 6698 Art. 13(2)"),
    extension: None,
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed(
        "Communiqué of 10 March 2018 on applications to the data controller",
    ),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Law 6698 Art. 7, 11(1)",
    },
    zones: single_zone("Europe/Istanbul"),
    counting_rule: "Law 6698 Art. 13(2)",
    caveats: Some(
        "The language model read the cited provisions in translation and in summary form. An opt-out corresponds to the right to object \
         under Law 6698 Art. 11.",
    ),
};
