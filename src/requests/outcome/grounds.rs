//! Retained data, and the legal ground that applies to it under a request's laws.

use domicile_rules::deadlines::regimes::ALL_REGIMES;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Retention {
    /// Unset if staff must supply the ground.
    pub ground: Option<String>,
    pub target: String,
    pub scope: RetentionScope,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RetentionScope {
    /// The whole target, with the reason code of the exception.
    Target(Option<String>),
    /// The rows that a `retain` rule keeps in this table.
    Table(String),
    /// Data that no rule covers, and that an administrator keeps on purpose.
    Omission,
}

/// Text by which a citation shows its law, and the regimes under which it is valid.
const CITATIONS: [(&str, [&str; 2]); 2] = [
    ("1798.", ["us-ca-ccpa", "us-ca-delete-act"]),
    ("GDPR", ["eu-gdpr", "uk-gdpr"]),
];

impl Retention {
    /// Drops the parts of a configured ground, separated by semicolons, that belong to other laws.
    pub(super) fn under(mut self, regimes: &[String]) -> Self {
        // Staff have chosen the ground of an exception for this request.
        if !matches!(self.scope, RetentionScope::Target(_)) {
            let parts = self.ground.iter().flat_map(|ground| ground.split(';'));
            let valid = Vec::from_iter(parts.filter_map(|part| select_part(part.trim(), regimes)));
            self.ground = (!valid.is_empty()).then(|| valid.join("; "));
        }
        self
    }

    /// Returns the grounds one by one, as reports count them.
    pub(super) fn list_grounds(&self) -> impl Iterator<Item = String> {
        let grounds = self.ground.as_deref().unwrap_or("no ground configured");
        grounds.split("; ").map(str::to_owned)
    }
}

fn select_part<'a>(part: &'a str, regimes: &[String]) -> Option<&'a str> {
    let applies = |id: &str| regimes.iter().any(|regime| regime == id);
    let prefixed = part.split_once(':').and_then(|(id, text)| {
        let law = ALL_REGIMES
            .iter()
            .find(|law| law.id.eq_ignore_ascii_case(id.trim()))?;
        Some((law.id, text))
    });
    let (text, laws) = match prefixed {
        Some((id, text)) => (text.trim(), vec![id]),
        None => {
            let cited = CITATIONS.iter().filter(|(marker, _)| part.contains(marker));
            (part, cited.flat_map(|(_, laws)| *laws).collect())
        }
    };
    (!text.is_empty() && (laws.is_empty() || laws.into_iter().any(applies))).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ground_belongs_to_a_law_of_the_request() {
        let several = "Civ. Code 1798.105(d)(8); GDPR Art. 17(3)(b); us-va: Va. Code 59.1-582";
        for (basis, regime, expected) in [
            (several, "us-ca-ccpa", Some("Civ. Code 1798.105(d)(8)")),
            (several, "uk-gdpr", Some("GDPR Art. 17(3)(b)")),
            (several, "us-va", Some("Va. Code 59.1-582")),
            (several, "us-tx", None),
            ("US-VA : Va. Code 59.1-582", "uk-gdpr", None),
            (
                "tax law: ten years; AO 147",
                "eu-gdpr",
                Some("tax law: ten years; AO 147"),
            ),
        ] {
            let kept = Retention {
                ground: Some(basis.to_owned()),
                target: "shop".to_owned(),
                scope: RetentionScope::Table("invoice".to_owned()),
            };
            assert_eq!(
                kept.under(&[regime.to_owned()]).ground.as_deref(),
                expected,
                "{regime}"
            );
        }
    }
}
