//! Expands a target's NATS subject templates, such as `orders.{customerId}.>`, into the subject
//! filters of one data subject.
//!
//! Identifiers that are invalid in a NATS subject or could match another data subject's messages
//! are rejected. No character of an identifier acts as a wildcard, and errors never contain an
//! expanded subject.

use std::collections::BTreeSet;

use anyhow::ensure;

use crate::templates::{Guard, Template, fill};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Identifiers;
use domicile_ledger::spelling::trim;

/// One data subject's NATS subject filters, each with the index of its rule. Filters may contain
/// wildcards.
pub type Filters = BTreeSet<(usize, String)>;

/// The NATS subject templates of a target.
pub struct Subjects {
    pub rules: Vec<Rule>,
    templates: Vec<Template>,
    guard: Guard,
    /// Names of the identifiers that the templates require.
    names: Vec<String>,
}

/// One NATS subject template.
pub struct Rule {
    /// The template as written in the workflow.
    pub text: String,
    /// A filter that matches the messages of all data subjects, such as `orders.*.>`.
    pub everybody: String,
    /// Positions of the tokens that contain a placeholder.
    places: Vec<usize>,
}

impl Rule {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let tokens: Vec<&str> = text.split('.').collect();
        for (place, token) in tokens.iter().enumerate() {
            ensure!(
                !token.is_empty(),
                "invalid NATS subject {text}: it has an empty token"
            );
            let last = place + 1 == tokens.len();
            ensure!(
                !token.contains('>') || *token == ">" && last,
                "invalid NATS subject {text}: '>' must be a whole token and the last one"
            );
            ensure!(
                !token.contains('*') || *token == "*",
                "invalid NATS subject {text}: '*' must be a whole token"
            );
        }
        let personal = |token: &str| token.contains('{');
        let places = tokens.iter().enumerate();
        let places = places.filter(|(_, token)| personal(token));
        let everybody = tokens.iter().map(|t| if personal(t) { "*" } else { t });
        Ok(Self {
            text: text.to_owned(),
            everybody: everybody.collect::<Vec<_>>().join("."),
            places: places.map(|(place, _)| place).collect(),
        })
    }

    /// Returns whether the template has a wildcard, so that it can match several NATS subjects per
    /// data subject.
    pub fn is_open(&self) -> bool {
        self.text.split('.').any(|token| matches!(token, "*" | ">"))
    }

    /// Returns the wildcard filter for a final identifier that contains dots, such as an email
    /// address. Returns `None` if the template does not end with a placeholder.
    pub fn longer(&self) -> Option<String> {
        let (_, last) = self.text.rsplit_once('.').unwrap_or(("", &self.text));
        let head = self.everybody.strip_suffix('*')?;
        last.contains('{').then(|| format!("{head}>"))
    }

    /// Returns the tokens of a NATS subject or filter that identify the data subject.
    pub fn key(&self, subject: &str) -> String {
        let tokens: Vec<&str> = subject.split('.').collect();
        let of = self.places.iter().filter_map(|place| tokens.get(*place));
        of.copied().collect::<Vec<_>>().join(".")
    }
}

impl Subjects {
    /// Parses a target's templates, which require the identifiers in `names`. Fails if a template
    /// is not a valid NATS subject or would match every data subject.
    pub fn parse(texts: &[String], names: Vec<String>) -> anyhow::Result<Self> {
        let rules = texts.iter().map(|text| Rule::parse(text));
        let rules = rules.collect::<anyhow::Result<Vec<_>>>()?;
        let parse = |written: fn(&str) -> String| {
            let templates = texts.iter().map(|text| Template::parse(&written(text)));
            templates.collect::<anyhow::Result<Vec<_>>>()
        };
        Ok(Self {
            rules,
            templates: parse(globbed)?,
            guard: Guard::of(&parse(closed)?),
            names,
        })
    }

    /// Returns the filters for one data subject. Fails if an identifier is missing, is invalid in a
    /// NATS subject, or could match another data subject's messages.
    pub fn of(&self, identifiers: &Identifiers) -> Result<Filters, TargetError> {
        // With wildcard rules, an identifier that spans two tokens could match the tokens of
        // another data subject.
        let open = self.rules.iter().any(Rule::is_open);
        for name in &self.names {
            for value in identifiers.values(name) {
                let bad = trim(value).chars().find(|c| {
                    c.is_whitespace() || c.is_control() || ".*>".contains(*c) && (open || *c != '.')
                });
                if let Some(bad) = bad {
                    return Err(unusable(name, &format!("contains {bad:?}")));
                }
            }
        }
        let mut filters = Filters::new();
        for (number, pattern) in fill(&self.templates, &self.guard, identifiers)? {
            let parts: Vec<_> = pattern.parts().map(String::from_utf8_lossy).collect();
            let mut filter = parts.join("*");
            // NATS subjects cannot contain whitespace. The trimmed spelling of the identifier has
            // its own filter.
            if filter.contains(char::is_whitespace) {
                continue;
            }
            if filter.split('.').any(str::is_empty) {
                return Err(unusable(
                    &self.names.join(" or "),
                    "has a leading, trailing or repeated '.'",
                ));
            }
            let rest = self
                .rules
                .get(number)
                .is_some_and(|r| r.text.ends_with('>'));
            if rest && filter.pop().is_some() {
                filter.push('>');
            }
            filters.insert((number, filter));
        }
        Ok(filters)
    }

    /// Returns warnings about templates that may also match other data subjects' messages.
    pub fn take_along(&self) -> Vec<String> {
        let templates = self.templates.iter();
        templates
            .flat_map(|t| t.takes_along("subject", true))
            .collect()
    }

    /// Returns the first template that cannot match any message of a stream with these subjects.
    pub fn untaken(&self, taken: &[String]) -> Option<&str> {
        let meets = |rule: &&Rule| !taken.iter().any(|taken| overlap(&rule.text, taken));
        self.rules.iter().find(meets).map(|rule| rule.text.as_str())
    }
}

/// Replaces a trailing `>` with `*`. Both delimit an identifier in the same way.
fn globbed(text: &str) -> String {
    let rest = text.strip_suffix('>');
    rest.map_or_else(|| text.to_owned(), |most| format!("{most}*"))
}

/// Replaces wildcards with a literal. A NATS wildcard is a whole token, so it cannot match part of
/// an adjacent identifier.
fn closed(text: &str) -> String {
    let token = |token| {
        if matches!(token, "*" | ">") {
            "_"
        } else {
            token
        }
    };
    text.split('.').map(token).collect::<Vec<_>>().join(".")
}

fn unusable(name: &str, what: &str) -> TargetError {
    let words = format!(
        "the request's {name} {what}, so it is not valid in a NATS subject or could match another data subject's messages; erase this \
         data subject from the stream manually"
    );
    TargetError::new(FailureReason::Identifier, words)
}

/// Returns whether a NATS subject matches a filter.
pub fn matches(filter: &str, subject: &str) -> bool {
    let mut subject = subject.split('.');
    for token in filter.split('.') {
        match (token, subject.next()) {
            (">", Some(_)) => return true,
            ("*", Some(_)) => {}
            (token, Some(other)) if token == other => {}
            _ => return false,
        }
    }
    subject.next().is_none()
}

/// Returns whether some NATS subject matches both the template and the stream's subject filter.
fn overlap(rule: &str, taken: &str) -> bool {
    let (mut rule, mut taken) = (rule.split('.').peekable(), taken.split('.'));
    loop {
        match (rule.next(), taken.next()) {
            (None, None) | (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
            // A final identifier may span several tokens, as an email address does.
            (Some(token), Some(_)) if token.contains('{') && rule.peek().is_none() => return true,
            (Some(a), Some(b)) if a == b || a == "*" || b == "*" || a.contains('{') => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests;
