//! Matches the names of laws and jurisdictions in a cell against the workflow's regimes.

use domicile_api::rights_workflow::Regime;
use domicile_rules::deadlines::{RegimeRules, rules};

use crate::words::plain;

/// Common abbreviations, and the IDs of the regimes that each may refer to.
const SHORT: [(&str, &[&str]); 25] = [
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
    ("fadp", &["ch-fadp"]),
    ("kvkk", &["tr-kvkk"]),
    ("gb", &["uk-gdpr"]),
    ("eea", &["eu-gdpr"]),
];

/// Codes with two meanings. The workflow's regimes cannot disambiguate them, because a spreadsheet
/// may name other jurisdictions. `VA` is deliberately omitted: it is read as Virginia, not as
/// Vatican City.
const AMBIGUOUS_CODES: [(&str, &str); 14] = [
    ("ar", "Arkansas or Argentina"),
    ("ca", "California or Canada"),
    ("co", "Colorado or Colombia"),
    ("de", "Delaware or Germany"),
    ("in", "Indiana or India"),
    ("ky", "Kentucky or the Cayman Islands"),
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

/// Parses a list of laws or jurisdictions into sorted, distinct regimes.
///
/// Fails if an entry matches none or several of the `configured` regimes, or is an ambiguous code.
pub fn laws(text: &str, known: &[Regime]) -> Result<Vec<Regime>, String> {
    let parts = text.split([',', ';', '+', '&', '/', '\n']);
    let parts = parts.filter(|part| !plain(part).is_empty());
    let mut all = parts
        .map(|part| law(part, known))
        .collect::<Result<Vec<_>, _>>()?;
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

fn law(text: &str, known: &[Regime]) -> Result<Regime, String> {
    let name = plain(text);
    let known: Vec<&RegimeRules> = known.iter().map(|regime| rules(*regime)).collect();
    let ids = |some: &[&RegimeRules]| some.iter().map(|r| r.id).collect::<Vec<_>>().join(", ");
    if let Some(exactly) = known.iter().find(|r| plain(r.id) == name) {
        return Ok(exactly.regime);
    }
    if let Some((_, meanings)) = AMBIGUOUS_CODES.iter().find(|(code, _)| *code == name) {
        return Err(format!(
            "this code is ambiguous and could mean {meanings}: enter the full name of the jurisdiction, or one of {}",
            ids(&known)
        ));
    }
    let short = SHORT.iter().find(|(short, _)| *short == name);
    let is_it = |r: &&&RegimeRules| {
        // Match ID prefixes, such as `us-ca` for `us-ca-ccpa`.
        let begins = text.trim().to_lowercase().replace(['_', ' '], "-") + "-";
        r.id.starts_with(&begins)
            || short.is_some_and(|(_, ids)| ids.contains(&r.id))
            // The code of a US state, such as TX.
            || r.id.strip_prefix("us-").and_then(|id| id.split('-').next()) == Some(name.as_str())
            || r.id == "eu-gdpr" && EEA_COUNTRIES.split_ascii_whitespace().any(|country| country == name)
            || plain(r.title) == name
            || plain(r.jurisdiction) == name
    };
    let found: Vec<&RegimeRules> = known.iter().filter(is_it).copied().collect();
    match found.as_slice() {
        [one] => Ok(one.regime),
        [] => Err(format!(
            "this law is not configured for the workflow: enter one of {}",
            ids(&known)
        )),
        several => Err(format!(
            "this value matches more than one law: enter one of {}",
            ids(several)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_law_is_known_by_its_id_its_beginning_or_its_short_name() {
        let known = [Regime::UsCaCcpa, Regime::UsVa, Regime::EuGdpr];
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
            assert_eq!(laws(text, &known), Ok(expected), "{text}");
        }
        assert!(laws("LGPD", &known).unwrap_err().contains("us-va"));
        let both = [Regime::EuGdpr, Regime::UkGdpr];
        assert!(
            laws("GDPR", &both)
                .unwrap_err()
                .contains("eu-gdpr, uk-gdpr")
        );
        assert!(laws("us", &known).is_err());
    }

    #[test]
    fn a_code_with_two_meanings_is_rejected_whichever_laws_the_workflow_has() {
        for (code, regime, meanings) in [
            ("DE", Regime::UsDe, "Delaware or Germany"),
            ("DE", Regime::EuGdpr, "Delaware or Germany"),
            ("CA", Regime::UsCaCcpa, "California or Canada"),
            ("ca", Regime::CaPipeda, "California or Canada"),
            ("No", Regime::EuGdpr, "Norway or the word"),
        ] {
            let error = laws(code, &[regime]).unwrap_err();
            assert!(error.contains(meanings), "{error}");
        }
        assert_eq!(laws("US-DE", &[Regime::UsDe]), Ok(vec![Regime::UsDe]));
    }
}
