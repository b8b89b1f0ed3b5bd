//! Time limits and citations of the privacy laws of US states other than California. Each static
//! describes one law (a "regime"), from which the deadlines of privacy requests are computed.
//!
//! Most follow Virginia's model: 45 days to respond, one extension of 45 days, and deletion of all
//! data held about the data subject (the person who makes the request).

use super::super::rules::{
    DeletionRule, DeletionScope, KindOverride, PrivacyRequestKind, RegimeRules, TimeZones,
    Verification, VerificationRule,
};
use super::{ALL_KINDS, days, extendable_to_days, single_zone, verification_allowed, zone_range};
use domicile_api::rights_workflow::Regime;

/// The fields that differ between laws that follow Virginia's model.
#[derive(Clone, Copy)]
struct StateLaw {
    regime: Regime,
    id: &'static str,
    jurisdiction: &'static str,
    title: &'static str,
    /// The source of the response deadline and its extension.
    response_citation: &'static str,
    verification: VerificationRule,
    /// The source of the right to deletion.
    deletion_citation: &'static str,
    zones: TimeZones,
}

const fn virginia_model(state: StateLaw) -> RegimeRules {
    RegimeRules {
        regime: state.regime,
        id: state.id,
        jurisdiction: state.jurisdiction,
        title: state.title,
        grants: ALL_KINDS,
        response: days(45, state.response_citation),
        extension: extendable_to_days(90, state.response_citation),
        overrides: &[],
        interim: None,
        acknowledgment: None,
        verification: state.verification,
        deletion: DeletionRule {
            scope: DeletionScope::AllAboutSubject,
            citation: state.deletion_citation,
        },
        zones: state.zones,
        counting_rule: state.response_citation,
        caveats: None,
    }
}

/// Returns a rule under which an opt-out needs no verification, but may be denied if there is
/// reason to suspect fraud.
const fn verification_except_opt_outs(citation: &'static str) -> VerificationRule {
    VerificationRule {
        requests: Verification::Allowed,
        opt_out: Verification::OnReasonableDoubt,
        citation,
    }
}

pub static US_VA: RegimeRules = RegimeRules {
    regime: Regime::UsVa,
    id: "us-va",
    jurisdiction: "Virginia",
    title: "Virginia Consumer Data Protection Act",
    grants: ALL_KINDS,
    response: days(45, "Va. Code 59.1-577(B)(1)"),
    extension: extendable_to_days(90, "Va. Code 59.1-577(B)(1)"),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: verification_allowed("Va. Code 59.1-577(A), (B)(4)"),
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "Va. Code 59.1-577(A)(3)",
    },
    zones: single_zone("America/New_York"),
    counting_rule: "Va. Code 1-210(A): the day of receipt is not counted",
    caveats: Some(
        "The language model read Va. \
         Code 59.1-577 in an unofficial copy. It did not check its subsections B(1) and B(4), or Va. Code 1-210.",
    ),
};

pub static US_CO: RegimeRules = RegimeRules {
    regime: Regime::UsCo,
    id: "us-co",
    jurisdiction: "Colorado",
    title: "Colorado Privacy Act",
    grants: ALL_KINDS,
    response: days(45, "C.R.S. 6-1-1306(2)(a)"),
    extension: extendable_to_days(90, "C.R.S. 6-1-1306(2)(a)"),
    overrides: &[],
    interim: None,
    acknowledgment: None,
    verification: VerificationRule {
        requests: Verification::Allowed,
        opt_out: Verification::OnReasonableDoubt,
        citation: "C.R.S. 6-1-1306(2)(d); 4 CCR 904-3 Rules 4.03(A)(1)(a), 4.08",
    },
    deletion: DeletionRule {
        scope: DeletionScope::AllAboutSubject,
        citation: "C.R.S. 6-1-1306(1)(d); 4 CCR 904-3 Rule 4.06",
    },
    zones: single_zone("America/Denver"),
    counting_rule: "C.R.S. 2-4-108(1): the first day is excluded, the last included",
    caveats: Some(
        "An opt-out must be honored \"as soon as feasibly possible and without undue delay\" (4 CCR 904-3 Rule 4.03). The rule sets no \
         fixed period, so 45 days is the outer limit. \
         The description of C.R.S. 6-1-1306(2) is based on secondary sources. The language model did not check the text of C.R.S. \
         2-4-108.",
    ),
};

pub static US_CT: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsCt,
    id: "us-ct",
    jurisdiction: "Connecticut",
    title: "Connecticut Data Privacy Act",
    response_citation: "Conn. Gen. Stat. 42-518(c)(1)",
    verification: verification_except_opt_outs("Conn. Gen. Stat. 42-518(c)(4)"),
    deletion_citation: "Conn. Gen. Stat. 42-518(a)(3)",
    zones: single_zone("America/New_York"),
});

pub static US_DE: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsDe,
    id: "us-de",
    jurisdiction: "Delaware",
    title: "Delaware Personal Data Privacy Act",
    response_citation: "6 Del. C. 12D-104(c)(1)",
    verification: verification_except_opt_outs("6 Del. C. 12D-104(c)(4)"),
    deletion_citation: "6 Del. C. 12D-104(a)(3)",
    zones: single_zone("America/New_York"),
});

pub static US_FL: RegimeRules = RegimeRules {
    extension: extendable_to_days(60, "Fla. Stat. 501.706(2)"),
    ..virginia_model(StateLaw {
        regime: Regime::UsFl,
        id: "us-fl",
        jurisdiction: "Florida",
        title: "Florida Digital Bill of Rights",
        response_citation: "Fla. Stat. 501.706(2)",
        verification: verification_allowed("Fla. Stat. 501.706(3)"),
        deletion_citation: "Fla. Stat. 501.705(2)(c)",
        zones: zone_range("America/Chicago", "America/New_York"),
    })
};

pub static US_IA: RegimeRules = RegimeRules {
    grants: &[
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::OptOut,
    ],
    response: days(90, "Iowa Code 715D.3(2)(a)"),
    extension: extendable_to_days(135, "Iowa Code 715D.3(2)(a)"),
    deletion: DeletionRule {
        scope: DeletionScope::CollectedFromSubject,
        citation: "Iowa Code 715D.3(1)(b)",
    },
    ..virginia_model(StateLaw {
        regime: Regime::UsIa,
        id: "us-ia",
        jurisdiction: "Iowa",
        title: "Iowa Consumer Data Protection Act",
        response_citation: "Iowa Code 715D.3(2)(a)",
        verification: verification_allowed("Iowa Code 715D.3(2)(d)"),
        deletion_citation: "Iowa Code 715D.3(1)(b)",
        zones: single_zone("America/Chicago"),
    })
};

pub static US_IN: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsIn,
    id: "us-in",
    jurisdiction: "Indiana",
    title: "Indiana Consumer Data Protection Act",
    response_citation: "Ind. Code 24-15-3-1(c)(1)",
    verification: verification_allowed("Ind. Code 24-15-3-1(c)(4)"),
    deletion_citation: "Ind. Code 24-15-3-1(b)(3)",
    zones: zone_range("America/Chicago", "America/Indiana/Indianapolis"),
});

pub static US_KY: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsKy,
    id: "us-ky",
    jurisdiction: "Kentucky",
    title: "Kentucky Consumer Data Protection Act",
    response_citation: "KRS 367.3615(3)(a)",
    verification: verification_allowed("KRS 367.3615(3)(d)"),
    deletion_citation: "KRS 367.3615(2)(c)",
    zones: zone_range("America/Chicago", "America/New_York"),
});

pub static US_MD: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsMd,
    id: "us-md",
    jurisdiction: "Maryland",
    title: "Maryland Online Data Privacy Act",
    response_citation: "Md. Code, Com. Law 14-4705(e)(2)",
    verification: verification_except_opt_outs("Md. Code, Com. Law 14-4705(e)(6)"),
    deletion_citation: "Md. Code, Com. Law 14-4705(b)(4)",
    zones: single_zone("America/New_York"),
});

pub static US_MN: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsMn,
    id: "us-mn",
    jurisdiction: "Minnesota",
    title: "Minnesota Consumer Data Privacy Act",
    response_citation: "Minn. Stat. 325M.14 subd. 4(d), (e)",
    verification: verification_except_opt_outs("Minn. Stat. 325M.14 subd. 4(h)"),
    deletion_citation: "Minn. Stat. 325M.14 subd. 1(d)",
    zones: single_zone("America/Chicago"),
});

pub static US_MT: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsMt,
    id: "us-mt",
    jurisdiction: "Montana",
    title: "Montana Consumer Data Privacy Act",
    response_citation: "Mont. Code 30-14-2808(4)(a)",
    verification: verification_except_opt_outs("Mont. Code 30-14-2808(4)(d)"),
    deletion_citation: "Mont. Code 30-14-2808(1)(c)",
    zones: single_zone("America/Denver"),
});

pub static US_NE: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsNe,
    id: "us-ne",
    jurisdiction: "Nebraska",
    title: "Nebraska Data Privacy Act",
    response_citation: "Neb. Rev. Stat. 87-1108(2)",
    verification: verification_allowed("Neb. Rev. Stat. 87-1108(5)"),
    deletion_citation: "Neb. Rev. Stat. 87-1107(2)(c)",
    zones: zone_range("America/Denver", "America/Chicago"),
});

pub static US_NH: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsNh,
    id: "us-nh",
    jurisdiction: "New Hampshire",
    title: "New Hampshire Data Privacy Act",
    response_citation: "RSA 507-H:4, III(a)",
    verification: verification_except_opt_outs("RSA 507-H:4, III(d)"),
    deletion_citation: "RSA 507-H:4, I(c)",
    zones: single_zone("America/New_York"),
});

pub static US_NJ: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsNj,
    id: "us-nj",
    jurisdiction: "New Jersey",
    title: "New Jersey Data Privacy Act",
    response_citation: "N.J.S.A. 56:8-166.7(a)",
    verification: verification_except_opt_outs("N.J.S.A. 56:8-166.7(e)"),
    deletion_citation: "N.J.S.A. 56:8-166.10(a)(3)",
    zones: single_zone("America/New_York"),
});

pub static US_NV_HEALTH: RegimeRules = RegimeRules {
    grants: &[
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::OptOut,
    ],
    overrides: &[KindOverride {
        kinds: &[PrivacyRequestKind::Deletion],
        response: days(30, "NRS 603A.515(1)"),
        extension: None,
    }],
    caveats: Some(
        "The statutory period starts when the consumer is authenticated. Domicile counts from receipt, which is earlier. Data may remain \
         in backups for two years (NRS 603A.515(3)); Domicile does not track that deadline. The right of access covers two things: \
         confirmation that the data is processed, and a list of its recipients.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsNvHealth,
        id: "us-nv-health",
        jurisdiction: "Nevada (health data)",
        title: "Nevada's law on consumer health data",
        response_citation: "NRS 603A.510(1)",
        verification: verification_allowed("NRS 603A.510(2)"),
        deletion_citation: "NRS 603A.505(1)(d)",
        zones: zone_range("America/Los_Angeles", "America/Denver"),
    })
};

pub static US_OR: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsOr,
    id: "us-or",
    jurisdiction: "Oregon",
    title: "Oregon Consumer Privacy Act",
    response_citation: "ORS 646A.576(5)(a)",
    verification: verification_except_opt_outs("ORS 646A.576(5)(d), (e)"),
    deletion_citation: "ORS 646A.574(1)(c)",
    zones: zone_range("America/Los_Angeles", "America/Boise"),
});

pub static US_RI: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsRi,
    id: "us-ri",
    jurisdiction: "Rhode Island",
    title: "Rhode Island Data Transparency and Privacy Protection Act",
    response_citation: "R.I. Gen. Laws 6-48.1-6(b)(1)",
    verification: verification_except_opt_outs("R.I. Gen. Laws 6-48.1-6(b)(4)"),
    deletion_citation: "R.I. Gen. Laws 6-48.1-5(e)(2)",
    zones: single_zone("America/New_York"),
});

pub static US_TN: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsTn,
    id: "us-tn",
    jurisdiction: "Tennessee",
    title: "Tennessee Information Protection Act",
    response_citation: "Tenn. Code 47-18-3304(b)(1)",
    verification: verification_allowed("Tenn. Code 47-18-3304(a)(2)"),
    deletion_citation: "Tenn. Code 47-18-3304(a)(2)(C)",
    zones: zone_range("America/Chicago", "America/New_York"),
});

pub static US_TX: RegimeRules = virginia_model(StateLaw {
    regime: Regime::UsTx,
    id: "us-tx",
    jurisdiction: "Texas",
    title: "Texas Data Privacy and Security Act",
    response_citation: "Tex. Bus. & Com. Code 541.052(b)",
    verification: verification_allowed("Tex. Bus. & Com. Code 541.052(e)"),
    deletion_citation: "Tex. Bus. & Com. Code 541.051(b)(3)",
    zones: zone_range("America/Denver", "America/Chicago"),
});

pub static US_UT: RegimeRules = RegimeRules {
    deletion: DeletionRule {
        scope: DeletionScope::CollectedFromSubject,
        citation: "Utah Code 13-61-201(2)",
    },
    caveats: Some(
        "The right to correction has applied since July 2026, under an amendment to Utah Code 13-61-201. The language model did not check \
         the text of that amendment.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsUt,
        id: "us-ut",
        jurisdiction: "Utah",
        title: "Utah Consumer Privacy Act",
        response_citation: "Utah Code 13-61-203(2)",
        verification: verification_allowed("Utah Code 13-61-203(2)(d)"),
        deletion_citation: "Utah Code 13-61-201(2)",
        zones: single_zone("America/Denver"),
    })
};

pub static US_WA_HEALTH: RegimeRules = RegimeRules {
    grants: &[
        PrivacyRequestKind::Deletion,
        PrivacyRequestKind::Access,
        PrivacyRequestKind::OptOut,
    ],
    caveats: Some(
        "Data may remain in backups for six months after the consumer is authenticated (RCW 19.373.040(1)(c)(iii)); Domicile does not \
         track that deadline. An opt-out corresponds to withdrawal of consent.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsWaHealth,
        id: "us-wa-health",
        jurisdiction: "Washington (health data)",
        title: "Washington My Health My Data Act",
        response_citation: "RCW 19.373.040(1)(g)",
        verification: verification_allowed("RCW 19.373.040(1)"),
        deletion_citation: "RCW 19.373.040(1)(c)",
        zones: single_zone("America/Los_Angeles"),
    })
};

pub static US_AL: RegimeRules = RegimeRules {
    caveats: Some(
        "The law (House Bill 351) takes effect on 1 May 2027. Domicile also applies its periods to earlier requests. The language model \
         read the provisions on the response deadline, its extension, identity verification and deletion as quoted from the act in the \
         OpenAgreements practice guide. The effective date and the absence of an appeal process are based on secondary sources. Four \
         values are assumed: the first day of the period, the time zone, the stricter verification rule for opt-outs, and that \"the \
         consumer's personal data\" includes data from any source.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsAl,
        id: "us-al",
        jurisdiction: "Alabama",
        title: "Alabama Personal Data Protection Act",
        response_citation: "Ala. Act 2026-552 s. 5(d)(1)",
        verification: verification_except_opt_outs("Ala. Act 2026-552 s. 5(a)"),
        deletion_citation: "Ala. Act 2026-552 s. 5(a)(3)",
        zones: single_zone("America/Chicago"),
    })
};

pub static US_LA: RegimeRules = RegimeRules {
    caveats: Some(
        "The law (Act 502 of 2026) has applied since 1 January 2027. The language model read the provisions on the response deadline, \
         its first day, its extension, identity verification, deletion and the appeal deadline as quoted from the act in the \
         OpenAgreements practice guide. The effective date is based on secondary sources. The time zone is assumed.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsLa,
        id: "us-la",
        jurisdiction: "Louisiana",
        title: "Louisiana Data Privacy Act",
        response_citation: "La. R.S. 51:1780.3(B)(2)",
        verification: verification_allowed("La. R.S. 51:1780.3(A)(2)"),
        deletion_citation: "La. R.S. 51:1780.3(A)(2)(c)",
        zones: single_zone("America/Chicago"),
    })
};

pub static US_OK: RegimeRules = RegimeRules {
    caveats: Some(
        "The law (Senate Bill 546) has applied since 1 January 2027. The language model read the provisions on the response deadline, \
         its first day, its extension, identity verification, deletion and the appeal deadline as quoted from the act in the \
         OpenAgreements practice guide. The effective date and the title are based on secondary sources. The time zone is assumed.",
    ),
    ..virginia_model(StateLaw {
        regime: Regime::UsOk,
        id: "us-ok",
        jurisdiction: "Oklahoma",
        title: "Oklahoma Consumer Data Privacy Act",
        response_citation: "75A O.S. 302(B)",
        verification: verification_allowed("75A O.S. 301(B)"),
        deletion_citation: "75A O.S. 301(B)(3)",
        zones: single_zone("America/Chicago"),
    })
};
