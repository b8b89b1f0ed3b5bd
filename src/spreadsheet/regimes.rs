//! Parses the privacy laws named in a cell of an imported spreadsheet. A cell can hold a law's
//! name, its abbreviation or its jurisdiction.
//!
//! A *regime* is one privacy law, such as the GDPR. Only the regimes that the workflow (the
//! `RightsWorkflow` resource) configures can match.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{RegimeRules, rules};

use crate::column_names::normalize;

/// Common abbreviations, and the IDs of the regimes that each may refer to.
const ABBREVIATIONS: [(&str, &[&str]); 28] = [
    ("gdpr", &["eu-gdpr", "uk-gdpr"]),
    ("dsgvo", &["eu-gdpr"]),
    ("rgpd", &["eu-gdpr"]),
    ("rodo", &["eu-gdpr"]),
    ("avg", &["eu-gdpr"]),
    ("eu", &["eu-gdpr"]),
    ("ccpa", &["us-ca-ccpa"]),
    ("cpra", &["us-ca-ccpa"]),
    ("deleteact", &["us-ca-delete-act"]),
    ("drop", &["us-ca-delete-act"]),
    ("lgpd", &["br-lgpd"]),
    ("pipeda", &["ca-pipeda"]),
    ("loi25", &["ca-qc"]),
    ("law25", &["ca-qc"]),
    ("pipa", &["kr-pipa"]),
    ("vcdpa", &["us-va"]),
    ("ctdpa", &["us-ct"]),
    ("cpa", &["us-co"]),
    ("ucpa", &["us-ut"]),
    ("tdpsa", &["us-tx"]),
    ("ocpa", &["us-or"]),
    ("apdpa", &["us-al"]),
    ("ldpa", &["us-la"]),
    ("okcdpa", &["us-ok"]),
    ("fadp", &["ch-fadp"]),
    ("kvkk", &["tr-kvkk"]),
    ("gb", &["uk-gdpr"]),
    ("eea", &["eu-gdpr"]),
];

/// Codes with two meanings. The workflow's regimes cannot disambiguate them, because a spreadsheet
/// may name other jurisdictions. `VA` is deliberately omitted: it is read as Virginia, not as
/// Vatican City.
const AMBIGUOUS_CODES: [(&str, &str); 16] = [
    ("al", "Alabama or Albania"),
    ("ar", "Arkansas or Argentina"),
    ("ca", "California or Canada"),
    ("co", "Colorado or Colombia"),
    ("de", "Delaware or Germany"),
    ("in", "Indiana or India"),
    ("ky", "Kentucky or the Cayman Islands"),
    ("la", "Louisiana, Los Angeles or Laos"),
    ("md", "Maryland or Moldova"),
    ("mn", "Minnesota or Mongolia"),
    ("mt", "Montana or Malta"),
    ("ne", "Nebraska or Niger"),
    ("nl", "the Netherlands or Newfoundland and Labrador"),
    ("no", "Norway or the word \"no\""),
    ("sk", "Slovakia or Saskatchewan"),
    ("tn", "Tennessee or Tunisia"),
];

/// Names and ISO 3166 codes of the countries in the European Economic Area.
const EEA_COUNTRIES: &str = "austria at belgium be bulgaria bg croatia hr cyprus cy czechia czechrepublic cz denmark dk estonia ee \
     finland fi france fr germany deutschland de greece gr hungary hu iceland is ireland ie italy it latvia lv liechtenstein li \
     lithuania lt luxembourg lu malta mt netherlands thenetherlands nl norway no poland pl portugal pt romania ro slovakia sk \
     slovenia si spain es sweden se";

/// A value does not name exactly one regime. `choices` lists the regime IDs to enter instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegimeError {
    #[error(
        "this code is ambiguous and could mean {meanings}: enter the full name of the jurisdiction, or one of {choices}"
    )]
    AmbiguousCode {
        meanings: &'static str,
        choices: String,
    },
    #[error("this law is not configured for the workflow: enter one of {choices}")]
    NotConfigured { choices: String },
    #[error("this value matches more than one law: enter one of {choices}")]
    SeveralMatches { choices: String },
}

/// Parses a list of laws or jurisdictions into sorted, distinct regimes.
///
/// Fails if an entry matches none or several of the `configured` regimes, or is an ambiguous code.
pub fn parse_regimes(text: &str, configured: &[Regime]) -> Result<Vec<Regime>, RegimeError> {
    let mut regimes = text
        .split([',', ';', '+', '&', '/', '\n'])
        .filter(|part| !normalize(part).is_empty())
        .map(|part| parse_regime(part, configured))
        .collect::<Result<Vec<_>, _>>()?;
    regimes.sort_unstable();
    regimes.dedup();
    Ok(regimes)
}

fn parse_regime(text: &str, configured: &[Regime]) -> Result<Regime, RegimeError> {
    let name = normalize(text);
    let configured: Vec<&RegimeRules> = configured.iter().map(|regime| rules(*regime)).collect();
    let ids = |candidates: &[&RegimeRules]| {
        candidates
            .iter()
            .map(|r| r.id)
            .collect::<Vec<_>>()
            .join(", ")
    };
    if let Some(exact_match) = configured.iter().find(|r| normalize(r.id) == name) {
        return Ok(exact_match.regime);
    }
    if let Some(&(_, meanings)) = AMBIGUOUS_CODES.iter().find(|(code, _)| *code == name) {
        return Err(RegimeError::AmbiguousCode {
            meanings,
            choices: ids(&configured),
        });
    }
    let abbreviation = ABBREVIATIONS
        .iter()
        .find(|(abbreviation, _)| *abbreviation == name);
    let is_match = |r: &&&RegimeRules| {
        // Match ID prefixes, such as `us-ca` for `us-ca-ccpa`.
        let id_prefix = text.trim().to_lowercase().replace(['_', ' '], "-") + "-";
        r.id.starts_with(&id_prefix)
            || abbreviation.is_some_and(|(_, ids)| ids.contains(&r.id))
            // The code of a US state, such as TX.
            || r.id.strip_prefix("us-").and_then(|id| id.split('-').next()) == Some(name.as_str())
            || r.id == "eu-gdpr" && EEA_COUNTRIES.split_ascii_whitespace().any(|country| country == name)
            || normalize(r.title) == name
            || normalize(r.jurisdiction) == name
    };
    let matching: Vec<&RegimeRules> = configured.iter().filter(is_match).copied().collect();
    match matching.as_slice() {
        [only_match] => Ok(only_match.regime),
        [] => Err(RegimeError::NotConfigured {
            choices: ids(&configured),
        }),
        several => Err(RegimeError::SeveralMatches {
            choices: ids(several),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_regime_by_id_prefix_or_abbreviation() {
        let configured = [Regime::UsCaCcpa, Regime::UsVa, Regime::EuGdpr];
        for (text, expected) in [
            ("us-ca-ccpa", vec![Regime::UsCaCcpa]),
            ("us-ca", vec![Regime::UsCaCcpa]),
            ("CCPA", vec![Regime::UsCaCcpa]),
            ("GDPR", vec![Regime::EuGdpr]),
            ("DS-GVO; Virginia", vec![Regime::EuGdpr, Regime::UsVa]),
            ("VCDPA", vec![Regime::UsVa]),
            ("VA", vec![Regime::UsVa]),
            ("Germany", vec![Regime::EuGdpr]),
            ("California", vec![Regime::UsCaCcpa]),
            ("FR; Norway", vec![Regime::EuGdpr]),
            ("", vec![]),
        ] {
            assert_eq!(parse_regimes(text, &configured), Ok(expected), "{text}");
        }
        assert!(
            parse_regimes("LGPD", &configured)
                .unwrap_err()
                .to_string()
                .contains("us-va")
        );
        let both = [Regime::EuGdpr, Regime::UkGdpr];
        assert!(
            parse_regimes("GDPR", &both)
                .unwrap_err()
                .to_string()
                .contains("eu-gdpr, uk-gdpr")
        );
        assert!(parse_regimes("us", &configured).is_err());
        let states = [Regime::UsAl, Regime::UsLa, Regime::UsOk];
        for text in ["Alabama, Louisiana, OK", "APDPA, LDPA, OKCDPA"] {
            assert_eq!(parse_regimes(text, &states), Ok(states.to_vec()), "{text}");
        }
    }

    #[test]
    fn rejects_ambiguous_code_regardless_of_configured_regimes() {
        for (code, regime, meanings) in [
            ("DE", Regime::UsDe, "Delaware or Germany"),
            ("DE", Regime::EuGdpr, "Delaware or Germany"),
            ("CA", Regime::UsCaCcpa, "California or Canada"),
            ("ca", Regime::CaPipeda, "California or Canada"),
            ("AL", Regime::UsAl, "Albania"),
            ("LA", Regime::UsLa, "Los Angeles"),
            ("No", Regime::EuGdpr, "Norway or the word"),
        ] {
            let error = parse_regimes(code, &[regime]).unwrap_err().to_string();
            assert!(error.contains(meanings), "{error}");
        }
        assert_eq!(
            parse_regimes("US-DE", &[Regime::UsDe]),
            Ok(vec![Regime::UsDe])
        );
    }
}
