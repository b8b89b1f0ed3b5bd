//! Loads the company's translations, logo and stylesheet from a mounted ConfigMap.
//!
//! A language is offered only if its translation is complete, so that no page mixes languages.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use axum::body::Bytes;
use domicile_gateway::validate::wire_name;
use domicile_letters::{DEFAULT_LANGUAGE, is_language_tag};
use domicile_requests::portal::PortalConfig;
use domicile_rules::deadlines::rules;
use domicile_shared::files::read_bounded;

const ENGLISH: &str = include_str!("texts.en.yaml");
/// The size limit of a ConfigMap.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// Starts the names of places, which need no translation.
pub const RESIDENCE_PREFIX: &str = "residence-";

/// The texts of one language, by name.
pub type Texts = BTreeMap<String, String>;

pub struct Design {
    /// Always includes English.
    pub languages: BTreeMap<String, Texts>,
    /// The media type and the image.
    pub logo: Option<(&'static str, Bytes)>,
    /// Follows the built-in stylesheet.
    pub style: String,
    /// Why entries are ignored.
    pub errors: Vec<String>,
}

impl Design {
    pub fn load(dir: Option<&Path>, config: &PortalConfig) -> Self {
        let mut required: Texts = serde_yaml::from_str(ENGLISH).unwrap_or_default();
        required.insert("other-methods".to_owned(), config.other_methods.clone());
        let places = config.regimes.iter().map(|regime| {
            (
                format!("{RESIDENCE_PREFIX}{}", wire_name(regime)),
                rules(*regime).jurisdiction.to_owned(),
            )
        });
        let english = Texts::from_iter(required.clone().into_iter().chain(places));
        let mut design = Self {
            languages: BTreeMap::from([(DEFAULT_LANGUAGE.to_owned(), english.clone())]),
            logo: None,
            style: String::new(),
            errors: Vec::new(),
        };
        let Some(dir) = dir else {
            return design;
        };
        let names = std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .filter_map(|file| file.ok()?.file_name().into_string().ok());
        // The kubelet's own entries start with a dot.
        let names = BTreeSet::from_iter(names.filter(|name| !name.starts_with('.')));
        if names.is_empty() {
            design
                .errors
                .push("the ConfigMap does not exist or is empty".to_owned());
        }
        for name in names {
            let content = read_bounded(&dir.join(&name), MAX_FILE_BYTES)
                .ok()
                .flatten()
                .unwrap_or_default();
            if let Err(error) = design.add(&name, content, &required, &english) {
                design.errors.push(format!("{name}: {error:#}"));
            }
        }
        design
    }

    fn add(
        &mut self,
        name: &str,
        content: Vec<u8>,
        required: &Texts,
        english: &Texts,
    ) -> anyhow::Result<()> {
        let text = |content| {
            let text = String::from_utf8(content).context("save the file as UTF-8")?;
            anyhow::Ok(text.trim_start_matches('\u{feff}').to_owned())
        };
        match (
            name,
            name.strip_prefix("texts.")
                .map(|rest| rest.trim_end_matches(".yaml")),
        ) {
            ("logo.svg", _) => self.logo = Some(("image/svg+xml", content.into())),
            ("logo.png", _) => self.logo = Some(("image/png", content.into())),
            ("style.css", _) => self.style = text(content)?,
            (_, Some(language)) if is_language_tag(language) => {
                let mut given: Texts = serde_yaml::from_str(&text(content)?)
                    .context("write one `name: text` on each line, in YAML")?;
                given.retain(|_, text| !text.trim().is_empty());
                let unknown = given.keys().find(|name| {
                    !required.contains_key(*name) && !name.starts_with(RESIDENCE_PREFIX)
                });
                if let Some(name) = unknown {
                    bail!("the portal has no text named {name}");
                }
                let missing = Vec::from_iter(
                    required
                        .keys()
                        .filter(|name| !given.contains_key(*name))
                        .map(String::as_str),
                );
                ensure!(
                    language == DEFAULT_LANGUAGE || missing.is_empty(),
                    "translate {}",
                    missing.join(", ")
                );
                self.languages.insert(
                    language.to_owned(),
                    Texts::from_iter(english.clone().into_iter().chain(given)),
                );
            }
            _ => bail!(
                "unknown key; valid keys are texts.LANGUAGE, such as texts.de or texts.pt-BR, logo.svg, logo.png and style.css"
            ),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_complete_translations_are_offered() {
        let config = json!({
            "namespace": "a", "workflow": "a", "url": "", "gatewayUrl": "", "regimes": ["eu-gdpr"], "otherMethods": "Call us.",
        });
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in [
            (
                "texts.de.yaml",
                format!("\u{feff}{ENGLISH}other-methods: Rufen Sie an.\nresidence-eu-gdpr: EU\n")
                    .replace('\n', "\r\n"),
            ),
            ("texts.en", "site: Example".to_owned()),
            ("texts.es", "sight: Ejemplo".to_owned()),
            ("texts.fr", ENGLISH.to_owned()),
        ] {
            std::fs::write(dir.path().join(name), content).unwrap();
        }
        let design = Design::load(Some(dir.path()), &serde_json::from_value(config).unwrap());
        assert_eq!(
            design.errors,
            [
                "texts.es: the portal has no text named sight",
                "texts.fr: translate other-methods"
            ]
        );
        assert_eq!(Vec::from_iter(design.languages.keys()), ["de", "en"]);
        assert_eq!(design.languages["de"]["residence-eu-gdpr"], "EU");
        let english = &design.languages["en"];
        assert_eq!(
            [
                &english["site"],
                &english["other-methods"],
                &english["continue"]
            ],
            ["Example", "Call us.", "Continue"]
        );
    }
}
