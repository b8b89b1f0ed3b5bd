//! Time limits and citations of the privacy laws of US states other than California.
//!
//! Most follow Virginia's model: 45 days to respond, one extension of 45 days, and deletion of all
//! data held about the data subject.

use super::super::rules::{Apart, Deletion, Kind, Proof, Rules, Scope, Verification, Zones};
use super::{EVERY, days, days_in_all, one_zone, proof, zones};
use domicile_api::rights_workflow::Regime;

/// The fields that differ between laws that follow Virginia's model.
#[derive(Clone, Copy)]
struct StateLaw {
    regime: Regime,
    id: &'static str,
    place: &'static str,
    title: &'static str,
    /// The source of the response deadline and its extension.
    answer: &'static str,
    proof: Proof,
    /// The source of the right to deletion.
    deletion: &'static str,
    zones: Zones,
}

const fn like_virginia(state: StateLaw) -> Rules {
    Rules {
        regime: state.regime,
        id: state.id,
        place: state.place,
        title: state.title,
        grants: EVERY,
        answer: days(45, state.answer),
        extension: days_in_all(90, state.answer),
        apart: &[],
        acknowledge: None,
        proof: state.proof,
        deletion: Deletion {
            scope: Scope::AboutThePerson,
            citation: state.deletion,
        },
        zones: state.zones,
        counting: state.answer,
        uncertain: None,
    }
}

/// Returns a rule under which an opt-out needs no verification, but may be denied if there is
/// reason to suspect fraud.
const fn proof_but_for_opt_outs(citation: &'static str) -> Proof {
    Proof {
        requests: Verification::Allowed,
        opt_out: Verification::OnDoubt,
        citation,
    }
}

pub static US_VA: Rules = Rules {
    regime: Regime::UsVa,
    id: "us-va",
    place: "Virginia",
    title: "Virginia Consumer Data Protection Act",
    grants: EVERY,
    answer: days(45, "Va. Code 59.1-577(B)(1)"),
    extension: days_in_all(90, "Va. Code 59.1-577(B)(1)"),
    apart: &[],
    acknowledge: None,
    proof: proof("Va. Code 59.1-577(A), (B)(4)"),
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "Va. Code 59.1-577(A)(3)",
    },
    zones: one_zone("America/New_York"),
    counting: "Va. Code 1-210(A): the day of receipt is not counted",
    uncertain: Some(
        "An appeal against a denied request has its own deadline (60 days), which Domicile does not track. Domicile's authors read Va. \
         Code 59.1-577 in an unofficial copy. They did not check its subsections B(1) and B(4), or Va. Code 1-210.",
    ),
};

pub static US_CO: Rules = Rules {
    regime: Regime::UsCo,
    id: "us-co",
    place: "Colorado",
    title: "Colorado Privacy Act",
    grants: EVERY,
    answer: days(45, "C.R.S. 6-1-1306(2)(a)"),
    extension: days_in_all(90, "C.R.S. 6-1-1306(2)(a)"),
    apart: &[],
    acknowledge: None,
    proof: Proof {
        requests: Verification::Allowed,
        opt_out: Verification::OnDoubt,
        citation: "C.R.S. 6-1-1306(2)(d); 4 CCR 904-3 Rules 4.03(A)(1)(a), 4.08",
    },
    deletion: Deletion {
        scope: Scope::AboutThePerson,
        citation: "C.R.S. 6-1-1306(1)(d); 4 CCR 904-3 Rule 4.06",
    },
    zones: one_zone("America/Denver"),
    counting: "C.R.S. 2-4-108(1): the first day is excluded, the last included",
    uncertain: Some(
        "An opt-out must be honored \"as soon as feasibly possible and without undue delay\" (4 CCR 904-3 Rule 4.03). The rule sets no \
         fixed period, so 45 days is the outer limit. An appeal against a denied request has its own deadline, which Domicile does not \
         track. The description of C.R.S. 6-1-1306(2) is based on secondary sources. Domicile's authors did not check the text of C.R.S. \
         2-4-108.",
    ),
};

pub static US_CT: Rules = like_virginia(StateLaw {
    regime: Regime::UsCt,
    id: "us-ct",
    place: "Connecticut",
    title: "Connecticut Data Privacy Act",
    answer: "Conn. Gen. Stat. 42-518(c)(1)",
    proof: proof_but_for_opt_outs("Conn. Gen. Stat. 42-518(c)(4)"),
    deletion: "Conn. Gen. Stat. 42-518(a)(3)",
    zones: one_zone("America/New_York"),
});

pub static US_DE: Rules = like_virginia(StateLaw {
    regime: Regime::UsDe,
    id: "us-de",
    place: "Delaware",
    title: "Delaware Personal Data Privacy Act",
    answer: "6 Del. C. 12D-104(c)(1)",
    proof: proof_but_for_opt_outs("6 Del. C. 12D-104(c)(4)"),
    deletion: "6 Del. C. 12D-104(a)(3)",
    zones: one_zone("America/New_York"),
});

pub static US_FL: Rules = Rules {
    extension: days_in_all(60, "Fla. Stat. 501.706(2)"),
    ..like_virginia(StateLaw {
        regime: Regime::UsFl,
        id: "us-fl",
        place: "Florida",
        title: "Florida Digital Bill of Rights",
        answer: "Fla. Stat. 501.706(2)",
        proof: proof("Fla. Stat. 501.706(3)"),
        deletion: "Fla. Stat. 501.705(2)(c)",
        zones: zones("America/Chicago", "America/New_York"),
    })
};

pub static US_IA: Rules = Rules {
    grants: &[Kind::Deletion, Kind::Access, Kind::OptOut],
    answer: days(90, "Iowa Code 715D.3(2)(a)"),
    extension: days_in_all(135, "Iowa Code 715D.3(2)(a)"),
    deletion: Deletion {
        scope: Scope::FromThePerson,
        citation: "Iowa Code 715D.3(1)(b)",
    },
    ..like_virginia(StateLaw {
        regime: Regime::UsIa,
        id: "us-ia",
        place: "Iowa",
        title: "Iowa Consumer Data Protection Act",
        answer: "Iowa Code 715D.3(2)(a)",
        proof: proof("Iowa Code 715D.3(2)(d)"),
        deletion: "Iowa Code 715D.3(1)(b)",
        zones: one_zone("America/Chicago"),
    })
};

pub static US_IN: Rules = like_virginia(StateLaw {
    regime: Regime::UsIn,
    id: "us-in",
    place: "Indiana",
    title: "Indiana Consumer Data Protection Act",
    answer: "Ind. Code 24-15-3-1(c)(1)",
    proof: proof("Ind. Code 24-15-3-1(c)(4)"),
    deletion: "Ind. Code 24-15-3-1(b)(3)",
    zones: zones("America/Chicago", "America/Indiana/Indianapolis"),
});

pub static US_KY: Rules = like_virginia(StateLaw {
    regime: Regime::UsKy,
    id: "us-ky",
    place: "Kentucky",
    title: "Kentucky Consumer Data Protection Act",
    answer: "KRS 367.3615(3)(a)",
    proof: proof("KRS 367.3615(3)(d)"),
    deletion: "KRS 367.3615(2)(c)",
    zones: zones("America/Chicago", "America/New_York"),
});

pub static US_MD: Rules = like_virginia(StateLaw {
    regime: Regime::UsMd,
    id: "us-md",
    place: "Maryland",
    title: "Maryland Online Data Privacy Act",
    answer: "Md. Code, Com. Law 14-4705(e)(2)",
    proof: proof_but_for_opt_outs("Md. Code, Com. Law 14-4705(e)(6)"),
    deletion: "Md. Code, Com. Law 14-4705(b)(4)",
    zones: one_zone("America/New_York"),
});

pub static US_MN: Rules = like_virginia(StateLaw {
    regime: Regime::UsMn,
    id: "us-mn",
    place: "Minnesota",
    title: "Minnesota Consumer Data Privacy Act",
    answer: "Minn. Stat. 325M.14 subd. 4(d), (e)",
    proof: proof_but_for_opt_outs("Minn. Stat. 325M.14 subd. 4(h)"),
    deletion: "Minn. Stat. 325M.14 subd. 1(d)",
    zones: one_zone("America/Chicago"),
});

pub static US_MT: Rules = like_virginia(StateLaw {
    regime: Regime::UsMt,
    id: "us-mt",
    place: "Montana",
    title: "Montana Consumer Data Privacy Act",
    answer: "Mont. Code 30-14-2808(4)(a)",
    proof: proof_but_for_opt_outs("Mont. Code 30-14-2808(4)(d)"),
    deletion: "Mont. Code 30-14-2808(1)(c)",
    zones: one_zone("America/Denver"),
});

pub static US_NE: Rules = like_virginia(StateLaw {
    regime: Regime::UsNe,
    id: "us-ne",
    place: "Nebraska",
    title: "Nebraska Data Privacy Act",
    answer: "Neb. Rev. Stat. 87-1108(2)",
    proof: proof("Neb. Rev. Stat. 87-1108(5)"),
    deletion: "Neb. Rev. Stat. 87-1107(2)(c)",
    zones: zones("America/Denver", "America/Chicago"),
});

pub static US_NH: Rules = like_virginia(StateLaw {
    regime: Regime::UsNh,
    id: "us-nh",
    place: "New Hampshire",
    title: "New Hampshire Data Privacy Act",
    answer: "RSA 507-H:4, III(a)",
    proof: proof_but_for_opt_outs("RSA 507-H:4, III(d)"),
    deletion: "RSA 507-H:4, I(c)",
    zones: one_zone("America/New_York"),
});

pub static US_NJ: Rules = like_virginia(StateLaw {
    regime: Regime::UsNj,
    id: "us-nj",
    place: "New Jersey",
    title: "New Jersey Data Privacy Act",
    answer: "N.J.S.A. 56:8-166.7(a)",
    proof: proof_but_for_opt_outs("N.J.S.A. 56:8-166.7(e)"),
    deletion: "N.J.S.A. 56:8-166.10(a)(3)",
    zones: one_zone("America/New_York"),
});

pub static US_NV_HEALTH: Rules = Rules {
    grants: &[Kind::Deletion, Kind::Access, Kind::OptOut],
    apart: &[Apart {
        kinds: &[Kind::Deletion],
        answer: days(30, "NRS 603A.515(1)"),
        extension: None,
    }],
    uncertain: Some(
        "The statutory period starts when the consumer is authenticated. Domicile counts from receipt, which is earlier. Data may remain \
         in backups for two years (NRS 603A.515(3)); Domicile does not track that deadline. The right of access covers two things: \
         confirmation that the data is processed, and a list of its recipients.",
    ),
    ..like_virginia(StateLaw {
        regime: Regime::UsNvHealth,
        id: "us-nv-health",
        place: "Nevada (health data)",
        title: "Nevada's law on consumer health data",
        answer: "NRS 603A.510(1)",
        proof: proof("NRS 603A.510(2)"),
        deletion: "NRS 603A.505(1)(d)",
        zones: zones("America/Los_Angeles", "America/Denver"),
    })
};

pub static US_OR: Rules = like_virginia(StateLaw {
    regime: Regime::UsOr,
    id: "us-or",
    place: "Oregon",
    title: "Oregon Consumer Privacy Act",
    answer: "ORS 646A.576(5)(a)",
    proof: proof_but_for_opt_outs("ORS 646A.576(5)(d), (e)"),
    deletion: "ORS 646A.574(1)(c)",
    zones: zones("America/Los_Angeles", "America/Boise"),
});

pub static US_RI: Rules = like_virginia(StateLaw {
    regime: Regime::UsRi,
    id: "us-ri",
    place: "Rhode Island",
    title: "Rhode Island Data Transparency and Privacy Protection Act",
    answer: "R.I. Gen. Laws 6-48.1-6(b)(1)",
    proof: proof_but_for_opt_outs("R.I. Gen. Laws 6-48.1-6(b)(4)"),
    deletion: "R.I. Gen. Laws 6-48.1-5(e)(2)",
    zones: one_zone("America/New_York"),
});

pub static US_TN: Rules = like_virginia(StateLaw {
    regime: Regime::UsTn,
    id: "us-tn",
    place: "Tennessee",
    title: "Tennessee Information Protection Act",
    answer: "Tenn. Code 47-18-3304(b)(1)",
    proof: proof("Tenn. Code 47-18-3304(a)(2)"),
    deletion: "Tenn. Code 47-18-3304(a)(2)(C)",
    zones: zones("America/Chicago", "America/New_York"),
});

pub static US_TX: Rules = like_virginia(StateLaw {
    regime: Regime::UsTx,
    id: "us-tx",
    place: "Texas",
    title: "Texas Data Privacy and Security Act",
    answer: "Tex. Bus. & Com. Code 541.052(b)",
    proof: proof("Tex. Bus. & Com. Code 541.052(e)"),
    deletion: "Tex. Bus. & Com. Code 541.051(b)(3)",
    zones: zones("America/Denver", "America/Chicago"),
});

pub static US_UT: Rules = Rules {
    deletion: Deletion {
        scope: Scope::FromThePerson,
        citation: "Utah Code 13-61-201(2)",
    },
    uncertain: Some(
        "The right to correction has applied since July 2026, under an amendment to Utah Code 13-61-201. Domicile's authors did not check \
         the text of that amendment.",
    ),
    ..like_virginia(StateLaw {
        regime: Regime::UsUt,
        id: "us-ut",
        place: "Utah",
        title: "Utah Consumer Privacy Act",
        answer: "Utah Code 13-61-203(2)",
        proof: proof("Utah Code 13-61-203(2)(d)"),
        deletion: "Utah Code 13-61-201(2)",
        zones: one_zone("America/Denver"),
    })
};

pub static US_WA_HEALTH: Rules = Rules {
    grants: &[Kind::Deletion, Kind::Access, Kind::OptOut],
    uncertain: Some(
        "Data may remain in backups for six months after the consumer is authenticated (RCW 19.373.040(1)(c)(iii)); Domicile does not \
         track that deadline. An opt-out corresponds to withdrawal of consent.",
    ),
    ..like_virginia(StateLaw {
        regime: Regime::UsWaHealth,
        id: "us-wa-health",
        place: "Washington (health data)",
        title: "Washington My Health My Data Act",
        answer: "RCW 19.373.040(1)(g)",
        proof: proof("RCW 19.373.040(1)"),
        deletion: "RCW 19.373.040(1)(c)",
        zones: one_zone("America/Los_Angeles"),
    })
};
