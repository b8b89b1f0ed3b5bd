//! Parses key templates, such as `session:{customerId}:*`, and expands them to the patterns of one
//! data subject. The Redis, NATS and Kafka connectors use them to select keys, NATS subjects and
//! record keys. A placeholder names an identifier from the privacy request.
//!
//! A template is expanded with every spelling of every identifier. Identifiers are literal, so none
//! of their characters is a wildcard, and an identifier that could match another data subject's
//! keys is rejected. A literal brace is doubled: `{{cart:{customerId}}}`. Errors and `Debug` output
//! never contain an expanded key.
//!
//! - `Template` is a parsed template, and `KeyPattern` is its expansion for one data subject.
//! - `IdentifierGuard` rejects the identifiers that could match another data subject's keys.
//! - `PatternIndex` finds the data subjects that own a key.
//! - The child module `overmatch` guards against templates that are too broad even with a valid
//!   identifier.

mod overmatch;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use uuid::Uuid;

use domicile_erasure::identifiers::required_value;
use domicile_requests::combinations::check_combination_limit;
use domicile_requests::identifier_variants;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

pub use self::overmatch::{KeyKind, Overmatch, OvermatchGuard};

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Literal(String),
    /// A placeholder for the identifier with this name.
    Placeholder(String),
    /// `*`, which matches any sequence of bytes.
    Wildcard,
}

/// A key with placeholders for identifiers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// The template as written in the workflow.
    pub text: String,
    segments: Vec<Segment>,
}

impl Template {
    /// Parses a template in which `*` is a wildcard. Fails if it has no placeholder or violates the
    /// CRD's validation rules.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        Self::parse_with(text, true)
    }

    /// Parses a template in which `*` and the other glob characters are literal.
    pub fn parse_literal(text: &str) -> anyhow::Result<Self> {
        Self::parse_with(text, false)
    }

    fn parse_with(text: &str, allow_wildcards: bool) -> anyhow::Result<Self> {
        let mut segments = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let braces = rest.strip_prefix("{{").or(rest.strip_prefix("}}"));
            rest = if let Some(remainder) = braces {
                push_literal(&mut segments, first);
                remainder
            } else if first == '{' {
                let (name, remainder) = rest.split_once('}').ok_or_else(|| {
                    anyhow::anyhow!("invalid template {text}: '{{' has no matching '}}'")
                })?;
                segments.push(Segment::Placeholder(
                    name.trim_start_matches('{').to_owned(),
                ));
                remainder
            } else {
                anyhow::ensure!(
                    first != '}' && !(allow_wildcards && "?[]\\".contains(first)),
                    "invalid template {text}: '}}', '?', '[', ']' and '\\' are not allowed outside a placeholder; to match a literal \
                     brace, double it"
                );
                match first {
                    // Collapse consecutive wildcards.
                    '*' if allow_wildcards && segments.last() == Some(&Segment::Wildcard) => {}
                    '*' if allow_wildcards => segments.push(Segment::Wildcard),
                    _ => push_literal(&mut segments, first),
                }
                rest.strip_prefix(first).unwrap_or_default()
            };
        }
        let is_placeholder = |p: &&Segment| matches!(p, Segment::Placeholder(_));
        anyhow::ensure!(
            segments.iter().any(|p| is_placeholder(&p)),
            "invalid template {text}: it has no placeholder, so it would match the same data for every data subject"
        );
        let lacks_separator = segments
            .windows(2)
            .any(|pair| !pair.iter().any(|p| matches!(p, Segment::Literal(_))));
        anyhow::ensure!(
            !lacks_separator,
            "invalid template {text}: a placeholder needs a separator between it and '*' or another placeholder, otherwise it would \
             also match other data subjects"
        );
        Ok(Self {
            text: text.to_owned(),
            segments,
        })
    }

    #[must_use]
    pub fn placeholder_count(&self) -> usize {
        let is_placeholder = |segment: &&Segment| matches!(segment, Segment::Placeholder(_));
        self.segments.iter().filter(is_placeholder).count()
    }

    /// Returns whether the template has a wildcard, so that finding its keys requires a scan.
    #[must_use]
    pub fn has_wildcard(&self) -> bool {
        self.segments.contains(&Segment::Wildcard)
    }

    /// Returns a matching key in which every placeholder is `identifier`.
    #[must_use]
    pub fn example_key(&self, identifier: &str) -> String {
        let segments = self.segments.iter().map(|segment| match segment {
            Segment::Literal(text) => text.as_str(),
            Segment::Placeholder(_) => identifier,
            Segment::Wildcard => "",
        });
        segments.collect()
    }

    /// Returns a glob that matches this template's keys for all data subjects.
    #[must_use]
    pub fn wildcard_glob(&self) -> Vec<u8> {
        let parts: Vec<Vec<u8>> =
            self.segments
                .iter()
                .fold(vec![Vec::new()], |mut parts, segment| {
                    match segment {
                        Segment::Literal(text) => {
                            if let Some(last) = parts.last_mut() {
                                last.extend_from_slice(text.as_bytes());
                            }
                        }
                        Segment::Placeholder(_) | Segment::Wildcard => parts.push(Vec::new()),
                    }
                    parts
                });
        KeyPattern { parts }.glob()
    }

    /// Returns one pattern per combination of the data subject's identifier values and spellings.
    /// Fails if an identifier is missing or could match another data subject's keys.
    fn expand(
        &self,
        identifiers: &Identifiers,
        guard: &IdentifierGuard,
    ) -> Result<Vec<KeyPattern>, TargetError> {
        let names = self.placeholder_names();
        let assignments = identifier_combinations(identifiers, &names)?;
        assignments
            .iter()
            .map(|values| self.substitute(values, guard))
            .collect()
    }

    /// Returns the patterns that legal holds protect. A hold may lack identifiers, and none of its
    /// values is rejected, because matching too much erases nothing.
    #[must_use]
    pub fn expand_held(&self, held: &[Identifiers]) -> Vec<KeyPattern> {
        let (names, unguarded) = (self.placeholder_names(), IdentifierGuard::default());
        let assignments = held.iter().flat_map(|held| combine_spellings(held, &names));
        assignments
            .filter_map(|values| self.substitute(&values, &unguarded).ok())
            .collect()
    }

    fn placeholder_names(&self) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for segment in &self.segments {
            if let Segment::Placeholder(name) = segment
                && !names.contains(name)
            {
                names.push(name.clone());
            }
        }
        names
    }

    /// Substitutes one value for each identifier.
    fn substitute(
        &self,
        values: &BTreeMap<&str, String>,
        guard: &IdentifierGuard,
    ) -> Result<KeyPattern, TargetError> {
        let mut parts = vec![Vec::new()];
        let mut prefix = String::new();
        for (i, segment) in self.segments.iter().enumerate() {
            let text = match segment {
                Segment::Wildcard => {
                    parts.push(Vec::new());
                    continue;
                }
                Segment::Literal(text) => text.as_str(),
                Segment::Placeholder(name) => {
                    let value = values.get(name.as_str()).map_or("", String::as_str);
                    let suffix = match self.segments.get(i + 1) {
                        Some(Segment::Literal(text)) => text.as_str(),
                        _ => "",
                    };
                    guard.validate(name, value, (&prefix, suffix))?;
                    value
                }
            };
            if parts.len() == 1 && matches!(segment, Segment::Literal(_)) {
                prefix.push_str(text);
            }
            if let Some(last) = parts.last_mut() {
                last.extend_from_slice(text.as_bytes());
            }
        }
        Ok(KeyPattern { parts })
    }
}

/// Appends a literal character.
fn push_literal(segments: &mut Vec<Segment>, character: char) {
    if let Some(Segment::Literal(text)) = segments.last_mut() {
        text.push(character);
    } else {
        segments.push(Segment::Literal(character.to_string()));
    }
}

/// Returns every combination of the values of these identifiers, in all spellings. There is none
/// if identity resolution has waived one of them. Fails if another identifier is missing or there
/// are too many values.
pub fn identifier_combinations<'n>(
    identifiers: &Identifiers,
    names: &'n [String],
) -> Result<Vec<BTreeMap<&'n str, String>>, TargetError> {
    for name in names.iter().filter(|name| !identifiers.is_waived(name)) {
        required_value(identifiers, name)?;
    }
    check_combination_limit(identifiers, names)?;
    Ok(combine_spellings(identifiers, names))
}

/// Like [`identifier_combinations`], but without a limit, and empty if an identifier is missing.
pub fn combine_spellings<'n>(
    identifiers: &Identifiers,
    names: &'n [String],
) -> Vec<BTreeMap<&'n str, String>> {
    let mut combinations = vec![BTreeMap::new()];
    for name in names {
        let values = identifiers.values(name).iter();
        let spellings: BTreeSet<String> = values.flat_map(|value| spellings(value)).collect();
        let mut extended = Vec::with_capacity(combinations.len() * spellings.len());
        for combination in &combinations {
            for spelling in &spellings {
                let mut combination: BTreeMap<&str, String> = combination.clone();
                combination.insert(name, spelling.clone());
                extended.push(combination);
            }
        }
        combinations = extended;
    }
    combinations
}

/// Returns the spellings that an identifier can have in a key: its text forms, which include the
/// canonical form of an email address, and, for a UUID, the forms with and without hyphens.
pub fn spellings(value: &str) -> Vec<String> {
    let mut variants = identifier_variants::text_variants(value);
    if let Ok(uuid) = Uuid::try_parse(identifier_variants::trim(value)) {
        variants.extend([uuid.hyphenated().to_string(), uuid.simple().to_string()]);
    }
    variants
}

/// Rejects identifiers that could match another data subject's keys.
///
/// In `session:{customerId}:*`, the second `:` ends the identifier, so the identifier `12:34` would
/// match `session:12:34:cart`, a key of customer 12. With the templates `a:{id}` and `a:b:{id}`,
/// the identifier `b:12` in the first yields the key of `12` in the second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentifierGuard {
    /// Characters that delimit an identifier in any template.
    separators: BTreeSet<char>,
    /// The literal text before each template's first placeholder.
    prefixes: BTreeSet<String>,
}

impl IdentifierGuard {
    /// Builds the guard for all templates of a target.
    #[must_use]
    pub fn from_templates(templates: &[Template]) -> Self {
        let mut guard = Self::default();
        for template in templates {
            let mut after_wildcard = false;
            for (i, segment) in template.segments.iter().enumerate() {
                match segment {
                    Segment::Wildcard => after_wildcard = true,
                    Segment::Literal(_) => {}
                    Segment::Placeholder(_) => {
                        let literal_at = |at: Option<usize>| match template.segments.get(at?)? {
                            Segment::Literal(text) => Some(text.as_str()),
                            _ => None,
                        };
                        guard
                            .separators
                            .extend(literal_at(Some(i + 1)).and_then(|t| t.chars().next()));
                        let before = literal_at(i.checked_sub(1)).and_then(|t| t.chars().last());
                        guard.separators.extend(before.filter(|_| after_wildcard));
                    }
                }
            }
            if let [Segment::Literal(first), Segment::Placeholder(_), ..] =
                template.segments.as_slice()
            {
                guard.prefixes.insert(first.clone());
            }
        }
        guard
    }

    /// Fails if `value`, placed between the two `surrounding` literals, could match another data
    /// subject's keys.
    fn validate(
        &self,
        name: &str,
        value: &str,
        surrounding: (&str, &str),
    ) -> Result<(), TargetError> {
        // Hyphens in a UUID are safe, because no other identifier is a prefix of a UUID.
        let is_uuid = value.len() == 36 && Uuid::try_parse(value).is_ok();
        let separator = value
            .chars()
            .find(|c| self.separators.contains(c) && !(is_uuid && *c == '-'));
        if let Some(separator) = separator {
            return Err(separator_error(name, &separator.to_string()));
        }
        // With `a:{id}:*` and `a:b:{id}`, the identifier `b` would match all keys of the second
        // template.
        let (before, after) = surrounding;
        let overlaps_other = self.prefixes.iter().any(|b| {
            b.strip_prefix(before).is_some_and(|remainder| {
                !remainder.is_empty() && [value, after].concat().starts_with(remainder)
            })
        });
        if overlaps_other {
            return Err(TargetError::new(
                FailureReason::Identifier,
                format!(
                    "with the request's {name} filled in, one template of this target overlaps with the prefix of another and could \
                     match another data subject's data; erase this data subject from the target manually"
                ),
            ));
        }
        Ok(())
    }
}

fn separator_error(name: &str, separator: &str) -> TargetError {
    let message = format!(
        "the request's {name} contains '{separator}', which this target's key or subject templates use as a separator, so it could \
         match another data subject's data; erase this data subject from the target manually"
    );
    TargetError::new(FailureReason::Identifier, message)
}

/// A template expanded for one data subject, stored as the literal parts between its wildcards.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPattern {
    parts: Vec<Vec<u8>>,
}

impl fmt::Debug for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyPattern(..)")
    }
}

impl KeyPattern {
    /// Returns the key if the pattern has no wildcard.
    #[must_use]
    pub fn exact_key(&self) -> Option<&[u8]> {
        match self.parts.as_slice() {
            [key] => Some(key),
            _ => None,
        }
    }

    /// Returns the literal parts between the wildcards.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(Vec::as_slice)
    }

    /// Returns the literal part before the first wildcard.
    fn prefix(&self) -> &[u8] {
        self.parts.first().map_or(&[], Vec::as_slice)
    }

    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        let [first, middle @ .., last] = self.parts.as_slice() else {
            return self.exact_key() == Some(key);
        };
        let Some(mut rest) = key
            .strip_prefix(first.as_slice())
            .and_then(|k| k.strip_suffix(last.as_slice()))
        else {
            return false;
        };
        for part in middle.iter().filter(|p| !p.is_empty()) {
            let Some(at) = rest.windows(part.len()).position(|w| w == part.as_slice()) else {
                return false;
            };
            rest = rest.get(at + part.len()..).unwrap_or_default();
        }
        true
    }

    /// Returns the pattern as an escaped glob for Redis's `SCAN ... MATCH`.
    #[must_use]
    pub fn glob(&self) -> Vec<u8> {
        let mut glob = Vec::new();
        for (i, part) in self.parts.iter().enumerate() {
            if i > 0 {
                glob.push(b'*');
            }
            for byte in part {
                if b"*?[]\\^".contains(byte) {
                    glob.push(b'\\');
                }
                glob.push(*byte);
            }
        }
        glob
    }
}

/// Returns a data subject's patterns, each with the index of its template. Fails if an identifier
/// is missing or could match another data subject's keys.
pub fn expand_templates(
    templates: &[Template],
    guard: &IdentifierGuard,
    identifiers: &Identifiers,
) -> Result<Vec<(usize, KeyPattern)>, TargetError> {
    let mut expanded = Vec::new();
    for (template_index, template) in templates.iter().enumerate() {
        let patterns = template.expand(identifiers, guard)?;
        expanded.extend(
            patterns
                .into_iter()
                .map(|pattern| (template_index, pattern)),
        );
    }
    Ok(expanded)
}

/// Finds the data subjects that own a key among many patterns.
pub struct PatternIndex<'p> {
    patterns: &'p [(usize, &'p KeyPattern)],
    /// Pattern indices, keyed by prefix length and then by prefix.
    by_prefix: BTreeMap<usize, HashMap<&'p [u8], Vec<usize>>>,
}

impl<'p> PatternIndex<'p> {
    /// Indexes patterns, each paired with its owner's position in the batch.
    #[must_use]
    pub fn new(patterns: &'p [(usize, &'p KeyPattern)]) -> Self {
        let mut by_prefix: BTreeMap<usize, HashMap<&[u8], Vec<usize>>> = BTreeMap::new();
        for (i, (_, pattern)) in patterns.iter().enumerate() {
            let prefix = pattern.prefix();
            let same_length = by_prefix.entry(prefix.len()).or_default();
            same_length.entry(prefix).or_default().push(i);
        }
        Self {
            patterns,
            by_prefix,
        }
    }

    /// Returns the owner of each pattern that matches the key.
    #[must_use]
    pub fn owners(&self, key: &[u8]) -> Vec<usize> {
        let mut owners = Vec::new();
        for (length, by_prefix) in &self.by_prefix {
            let Some(prefix) = key.get(..*length) else {
                break;
            };
            for i in by_prefix.get(prefix).into_iter().flatten() {
                if let Some((owner, pattern)) = self.patterns.get(*i)
                    && pattern.matches(key)
                {
                    owners.push(*owner);
                }
            }
        }
        owners
    }
}

#[cfg(test)]
mod tests;
