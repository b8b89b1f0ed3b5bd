//! Time limits and citations of the privacy laws in the Americas, excluding the United States.

use super::super::calendar::WEEKDAYS;
use super::super::rules::{Apart, Clock, Deletion, Extension, Kind, Rules, Scope, Unit};
use super::{EVERY, after_receipt, days, days_in_all, from_receipt, one_zone, proof, zones};
use domicile_api::rights_workflow::Regime;

pub static BR_LGPD: Rules = Rules {
    regime: Regime::BrLgpd,
    id: "br-lgpd",
    place: "Brazil",
    title: "Lei Geral de Proteção de Dados",
    grants: EVERY,
    answer: days(15, "Lei 13.709/2018 Art. 19(II)"),
    extension: None,
    apart: &[],
    acknowledge: None,
    proof: proof("Lei 13.709/2018 Art. 18 § 3"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Lei 13.709/2018 Art. 18(IV), (VI)",
    },
    // From Acre to Fernando de Noronha.
    zones: zones("America/Rio_Branco", "America/Noronha"),
    counting: "Código Civil Art. 132: the first day is excluded, the last included",
    uncertain: Some(
        "The law sets the 15-day period only for the full response to an access request. For deletion, correction and objection, the law \
         leaves the period to regulation (Lei 13.709/2018 Art. 18 § 5). Domicile's authors found no such regulation, so Domicile applies \
         15 days to all request types. Domicile does not track the duty to give a simplified confirmation \"immediately\". The provision \
         on submitting requests (Art. 18 § 3) does not mention identity verification, only that the data subject or their representative \
         makes the request. This entry is based on translations and secondary sources. The authors did not check the text of the Código \
         Civil.",
    ),
};

pub static AR_LEY25326: Rules = Rules {
    regime: Regime::ArLey25326,
    id: "ar-ley25326",
    place: "Argentina",
    title: "Ley de Protección de los Datos Personales",
    grants: EVERY,
    answer: Clock {
        period: after_receipt(5, Unit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 25.326 Art. 16(2)",
    },
    extension: None,
    apart: &[Apart {
        kinds: &[Kind::Access],
        answer: days(10, "Ley 25.326 Art. 14(2)"),
        extension: None,
    }],
    acknowledge: None,
    proof: proof("Ley 25.326 Art. 14(1)"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Ley 25.326 Art. 16(1)",
    },
    zones: one_zone("America/Argentina/Buenos_Aires"),
    counting: "Ley 25.326 Art. 14(2), 16(2): calendar days for access, business days otherwise",
    uncertain: Some(
        "The law provides for identity verification only for access requests. An opt-out corresponds to removal from marketing lists (Ley \
         25.326 Art. 27). The law sets no period for opt-outs, so Domicile applies the deadline for deletion.",
    ),
};

pub static CA_PIPEDA: Rules = Rules {
    regime: Regime::CaPipeda,
    id: "ca-pipeda",
    place: "Canada",
    title: "Personal Information Protection and Electronic Documents Act",
    grants: EVERY,
    answer: days(30, "PIPEDA s. 8(3)"),
    extension: days_in_all(60, "PIPEDA s. 8(4)(a)"),
    apart: &[],
    acknowledge: None,
    proof: proof("PIPEDA Schedule 1, 4.9.2"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "PIPEDA Schedule 1, 4.9.5",
    },
    // From British Columbia to Newfoundland.
    zones: zones("America/Vancouver", "America/St_Johns"),
    counting: "PIPEDA s. 8(3): the period runs after receipt",
    uncertain: Some(
        "The 30-day period applies expressly to access and amendment. Deletion is a form of amendment (PIPEDA Schedule 1, clause 4.9.5), \
         not a separate right. An opt-out corresponds to withdrawal of consent (clause 4.3.8), for which the Act sets no period. Domicile \
         applies 30 days to all request types. Provinces may have their own laws. Domicile's authors did not check the text of Schedule \
         1.",
    ),
};

pub static CA_QC: Rules = Rules {
    regime: Regime::CaQc,
    id: "ca-qc",
    place: "Canada: Québec",
    title: "Act respecting the protection of personal information in the private sector",
    grants: EVERY,
    answer: days(30, "CQLR P-39.1 s. 32"),
    extension: None,
    apart: &[],
    acknowledge: None,
    proof: proof("CQLR P-39.1 s. 30"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "CQLR P-39.1 s. 28",
    },
    // The Magdalen Islands are on Atlantic Time.
    zones: zones("America/Toronto", "America/Halifax"),
    counting: "CQLR P-39.1 s. 32: the period runs after receipt",
    uncertain: Some(
        "The right to deletion applies where retention of the data is not authorized by law. An opt-out corresponds to withdrawal of \
         consent. The Act sets no period for opt-outs, so Domicile applies 30 days. Domicile's authors read only summaries of sections 30 \
         and 32 of the Act.",
    ),
};

pub static CL_LEY21719: Rules = Rules {
    regime: Regime::ClLey21719,
    id: "cl-ley21719",
    place: "Chile",
    title: "Ley sobre Protección de los Datos Personales",
    grants: EVERY,
    answer: days(30, "Ley 19.628 Art. 11, as amended by Ley 21.719"),
    extension: days_in_all(60, "Ley 19.628 Art. 11, as amended by Ley 21.719"),
    apart: &[],
    acknowledge: None,
    proof: proof("Ley 19.628 Art. 11, as amended by Ley 21.719"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Ley 19.628 Art. 7, as amended by Ley 21.719",
    },
    // From Easter Island to Magallanes, which stays on summer time all year.
    zones: zones("Pacific/Easter", "America/Punta_Arenas"),
    counting: "Ley 19.628 Art. 11: calendar days following the day of receipt",
    uncertain: Some(
        "The law took effect on 1 December 2026. A request to block data temporarily must be answered within two business days; Domicile \
         does not track that deadline. Domicile's authors read the cited provisions only as quoted in secondary sources.",
    ),
};

pub static CO_LEY1581: Rules = Rules {
    regime: Regime::CoLey1581,
    id: "co-ley1581",
    place: "Colombia",
    title: "Ley de Protección de Datos Personales",
    grants: EVERY,
    answer: Clock {
        period: after_receipt(15, Unit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 1581 de 2012 Art. 15",
    },
    extension: Some(Extension {
        in_all: after_receipt(23, Unit::BusinessDays(&WEEKDAYS)),
        citation: "Ley 1581 de 2012 Art. 15",
    }),
    apart: &[Apart {
        kinds: &[Kind::Access],
        answer: Clock {
            period: from_receipt(10, Unit::BusinessDays(&WEEKDAYS)),
            citation: "Ley 1581 de 2012 Art. 14",
        },
        extension: Some(Extension {
            in_all: from_receipt(15, Unit::BusinessDays(&WEEKDAYS)),
            citation: "Ley 1581 de 2012 Art. 14",
        }),
    }],
    acknowledge: None,
    proof: proof("Decreto 1377 de 2013 Art. 20"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Ley 1581 de 2012 Art. 8(e), 15",
    },
    zones: one_zone("America/Bogota"),
    counting: "Ley 1581 de 2012 Art. 14, 15: from the date of receipt for access, otherwise from the following day",
    uncertain: Some(
        "It is unsettled whether \"from the date of receipt\" (Ley 1581 Art. 14) includes that day. Domicile includes it, which makes the \
         deadline one day earlier. Domicile's authors read the cited provisions only as quoted in secondary sources, and did not check \
         the text of Decreto 1377.",
    ),
};
