//! Expands the configured NATS subject templates, such as `orders.{customerId}.>`, into the subject
//! filters that select one person's messages.
//!
//! Each template is one rule of the target. "Subject" alone means a NATS subject here, and "data
//! subject" means the person.
//!
//! An identifier is rejected if it is invalid in a NATS subject, or if it could match another data
//! subject's messages. No character of an identifier acts as a wildcard. Errors never contain an
//! expanded subject.

use std::collections::BTreeSet;

use anyhow::ensure;

use crate::templates::{
    IdentifierGuard, KeyKind, KeyPattern, OvermatchGuard, Template, expand_templates,
};
use domicile_requests::identifier_variants::trim;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// One data subject's NATS subject filters, each with the index of its rule. Filters may contain
/// wildcards.
pub type SubjectFilters = BTreeSet<(usize, String)>;

/// The NATS subject templates of a target.
pub struct SubjectTemplates {
    pub rules: Vec<SubjectRule>,
    /// The same templates as in `rules`, parsed for substituting identifiers.
    templates: Vec<Template>,
    guard: IdentifierGuard,
    pub overmatches: OvermatchGuard,
    /// Names of the identifiers that the templates require.
    identifier_names: Vec<String>,
}

/// One NATS subject template.
pub struct SubjectRule {
    /// The template as written in the workflow.
    pub text: String,
    /// A filter that matches the messages of all data subjects, such as `orders.*.>`.
    pub wildcard_filter: String,
    /// Positions of the tokens that contain a placeholder.
    placeholder_positions: Vec<usize>,
}

impl SubjectRule {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let tokens: Vec<&str> = text.split('.').collect();
        for (position, token) in tokens.iter().enumerate() {
            ensure!(
                !token.is_empty(),
                "invalid NATS subject {text}: it has an empty token"
            );
            let is_last = position + 1 == tokens.len();
            ensure!(
                !token.contains('>') || *token == ">" && is_last,
                "invalid NATS subject {text}: '>' must be a whole token and the last one"
            );
            ensure!(
                !token.contains('*') || *token == "*",
                "invalid NATS subject {text}: '*' must be a whole token"
            );
        }
        let has_placeholder = |token: &str| token.contains('{');
        let positions = tokens.iter().enumerate();
        let positions = positions.filter(|(_, token)| has_placeholder(token));
        let wildcard_tokens = tokens
            .iter()
            .map(|t| if has_placeholder(t) { "*" } else { t });
        Ok(Self {
            text: text.to_owned(),
            wildcard_filter: wildcard_tokens.collect::<Vec<_>>().join("."),
            placeholder_positions: positions.map(|(position, _)| position).collect(),
        })
    }

    /// Returns whether the template has a wildcard, so that it can match several NATS subjects per
    /// data subject.
    pub fn has_wildcard(&self) -> bool {
        self.text.split('.').any(|token| matches!(token, "*" | ">"))
    }

    /// If the template's last token has a placeholder, returns `wildcard_filter` with `>` as its
    /// last token. Unlike `*`, that also matches an identifier with dots, such as an email address.
    pub fn multi_token_filter(&self) -> Option<String> {
        let (_, last) = self.text.rsplit_once('.').unwrap_or(("", &self.text));
        let head = self.wildcard_filter.strip_suffix('*')?;
        last.contains('{').then(|| format!("{head}>"))
    }

    /// Returns the tokens of a NATS subject or filter that identify the data subject.
    pub fn owner_key(&self, subject: &str) -> String {
        let tokens: Vec<&str> = subject.split('.').collect();
        let owner_tokens = self
            .placeholder_positions
            .iter()
            .filter_map(|position| tokens.get(*position));
        owner_tokens.copied().collect::<Vec<_>>().join(".")
    }
}

impl SubjectTemplates {
    /// Parses a target's templates, which require the identifiers in `names`. Fails if a template
    /// is not a valid NATS subject or would match every data subject.
    pub fn parse(texts: &[String], names: Vec<String>) -> anyhow::Result<Self> {
        let rules = texts.iter().map(|text| SubjectRule::parse(text));
        let rules = rules.collect::<anyhow::Result<Vec<_>>>()?;
        let parse = |normalize: fn(&str) -> String| {
            let templates = texts.iter().map(|text| {
                let mut template = Template::parse(&normalize(text))?;
                template.text.clone_from(text);
                Ok(template)
            });
            templates.collect::<anyhow::Result<Vec<_>>>()
        };
        let templates = parse(to_glob)?;
        Ok(Self {
            rules,
            overmatches: OvermatchGuard::from_templates(&templates, KeyKind::NatsSubject),
            templates,
            guard: IdentifierGuard::from_templates(&parse(without_wildcards)?),
            identifier_names: names,
        })
    }

    /// Returns the filters for one data subject. Fails if an identifier is missing, is invalid in a
    /// NATS subject, or could match another data subject's messages.
    pub fn expand(&self, identifiers: &Identifiers) -> Result<SubjectFilters, TargetError> {
        // With wildcard rules, an identifier that spans two tokens could match the tokens of
        // another data subject.
        let has_wildcard = self.rules.iter().any(SubjectRule::has_wildcard);
        for name in &self.identifier_names {
            for value in identifiers.values(name) {
                let invalid_char = trim(value).chars().find(|c| {
                    c.is_whitespace()
                        || c.is_control()
                        || ".*>".contains(*c) && (has_wildcard || *c != '.')
                });
                if let Some(invalid_char) = invalid_char {
                    return Err(invalid_identifier(
                        name,
                        &format!("contains {invalid_char:?}"),
                    ));
                }
            }
        }
        let mut filters = SubjectFilters::new();
        for (rule_index, pattern) in expand_templates(&self.templates, &self.guard, identifiers)? {
            let filter = self.to_filter(rule_index, &pattern);
            // NATS subjects cannot contain whitespace. The trimmed spelling of the identifier has
            // its own filter.
            if filter.contains(char::is_whitespace) {
                continue;
            }
            if filter.split('.').any(str::is_empty) {
                return Err(invalid_identifier(
                    &self.identifier_names.join(" or "),
                    "has a leading, trailing or repeated '.'",
                ));
            }
            filters.insert((rule_index, filter));
        }
        Ok(filters)
    }

    /// Returns the filters whose messages legal holds protect.
    pub fn expand_held(&self, held: &[Identifiers]) -> Vec<String> {
        let mut filters = Vec::new();
        for (rule_index, template) in self.templates.iter().enumerate() {
            let patterns = template.expand_held(held);
            filters.extend(patterns.iter().map(|p| self.to_filter(rule_index, p)));
        }
        filters
    }

    fn to_filter(&self, rule_index: usize, pattern: &KeyPattern) -> String {
        let parts: Vec<_> = pattern.parts().map(String::from_utf8_lossy).collect();
        let mut filter = parts.join("*");
        let rule = self.rules.get(rule_index);
        if rule.is_some_and(|rule| rule.text.ends_with('>')) && filter.pop().is_some() {
            filter.push('>');
        }
        filter
    }

    /// Returns the first template that cannot match any message of a stream with these subjects.
    pub fn first_unmatched(&self, stream_subjects: &[String]) -> Option<&str> {
        let is_unmatched = |rule: &&SubjectRule| {
            !stream_subjects
                .iter()
                .any(|stream_subjects| overlaps(&rule.text, stream_subjects))
        };
        self.rules
            .iter()
            .find(is_unmatched)
            .map(|rule| rule.text.as_str())
    }
}

/// Replaces a trailing `>` with `*`. Both delimit an identifier in the same way.
fn to_glob(text: &str) -> String {
    let prefix = text.strip_suffix('>');
    prefix.map_or_else(|| text.to_owned(), |prefix| format!("{prefix}*"))
}

/// Replaces wildcards with a literal. A NATS wildcard is a whole token, so it cannot match part of
/// an adjacent identifier.
fn without_wildcards(text: &str) -> String {
    let token = |token| {
        if matches!(token, "*" | ">") {
            "_"
        } else {
            token
        }
    };
    text.split('.').map(token).collect::<Vec<_>>().join(".")
}

fn invalid_identifier(name: &str, problem: &str) -> TargetError {
    let message = format!(
        "the request's {name} {problem}, so it is not valid in a NATS subject or could match another data subject's messages; erase this \
         data subject from the stream manually"
    );
    TargetError::new(FailureReason::Identifier, message)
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

/// Returns whether some NATS subject matches both a template or filter and another filter.
pub fn overlaps(rule: &str, stream_subject: &str) -> bool {
    let (mut rule, mut stream_subject) = (rule.split('.').peekable(), stream_subject.split('.'));
    loop {
        match (rule.next(), stream_subject.next()) {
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
