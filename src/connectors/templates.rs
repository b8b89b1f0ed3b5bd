//! Parses key templates, such as `session:{customerId}:*`, and expands them to the patterns of one
//! data subject.
//!
//! A template is expanded with every spelling of every identifier. Identifiers are literal, so none
//! of their characters is a wildcard, and an identifier that could match another data subject's
//! keys is rejected. A literal brace is doubled: `{{cart:{customerId}}}`. Errors and `Debug` output
//! never contain an expanded key.

mod others;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use uuid::Uuid;

use domicile_erasure::needs::check_combination_limit;
use domicile_erasure::needs::required_value;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Identifiers;
use domicile_ledger::spelling;

pub use self::others::goes_on;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// A placeholder for the identifier with this name.
    Of(String),
    /// `*`, which matches any sequence of bytes.
    Any,
}

/// A key with placeholders for identifiers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    /// The template as written in the workflow.
    pub text: String,
    pieces: Vec<Piece>,
}

impl Template {
    /// Parses a template in which `*` is a wildcard. Fails if it has no placeholder or violates the
    /// CRD's validation rules.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        Self::understand(text, true)
    }

    /// Like [`Template::parse`], but `*` and the other glob characters are literal.
    pub fn exact(text: &str) -> anyhow::Result<Self> {
        Self::understand(text, false)
    }

    fn understand(text: &str, patterns: bool) -> anyhow::Result<Self> {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let braces = rest.strip_prefix("{{").or(rest.strip_prefix("}}"));
            rest = if let Some(more) = braces {
                write(&mut pieces, first);
                more
            } else if first == '{' {
                let (name, more) = rest.split_once('}').ok_or_else(|| {
                    anyhow::anyhow!("invalid template {text}: '{{' has no matching '}}'")
                })?;
                pieces.push(Piece::Of(name.trim_start_matches('{').to_owned()));
                more
            } else {
                anyhow::ensure!(
                    first != '}' && !(patterns && "?[]\\".contains(first)),
                    "invalid template {text}: '}}', '?', '[', ']' and '\\' are not allowed outside a placeholder; to match a literal \
                     brace, double it"
                );
                match first {
                    // Collapse consecutive wildcards.
                    '*' if patterns && pieces.last() == Some(&Piece::Any) => {}
                    '*' if patterns => pieces.push(Piece::Any),
                    _ => write(&mut pieces, first),
                }
                rest.strip_prefix(first).unwrap_or_default()
            };
        }
        let of = |p: &&Piece| matches!(p, Piece::Of(_));
        anyhow::ensure!(
            pieces.iter().any(|p| of(&p)),
            "invalid template {text}: it has no placeholder, so it would match the same data for every data subject"
        );
        let beside = pieces
            .windows(2)
            .any(|two| !two.iter().any(|p| matches!(p, Piece::Text(_))));
        anyhow::ensure!(
            !beside,
            "invalid template {text}: a placeholder needs a separator between it and '*' or another placeholder, otherwise it would \
             also match other data subjects"
        );
        Ok(Self {
            text: text.to_owned(),
            pieces,
        })
    }

    #[must_use]
    pub fn placeholders(&self) -> usize {
        let of = |piece: &&Piece| matches!(piece, Piece::Of(_));
        self.pieces.iter().filter(of).count()
    }

    /// Returns whether the template has a wildcard, so that finding its keys requires a scan.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.pieces.contains(&Piece::Any)
    }

    /// Returns a matching key in which every placeholder is `identifier`.
    #[must_use]
    pub fn example(&self, identifier: &str) -> String {
        let pieces = self.pieces.iter().map(|piece| match piece {
            Piece::Text(text) => text.as_str(),
            Piece::Of(_) => identifier,
            Piece::Any => "",
        });
        pieces.collect()
    }

    /// Returns a glob that matches this template's keys for all data subjects.
    #[must_use]
    pub fn everybody(&self) -> Vec<u8> {
        let parts: Vec<Vec<u8>> = self
            .pieces
            .iter()
            .fold(vec![Vec::new()], |mut parts, piece| {
                match piece {
                    Piece::Text(text) => {
                        if let Some(last) = parts.last_mut() {
                            last.extend_from_slice(text.as_bytes());
                        }
                    }
                    Piece::Of(_) | Piece::Any => parts.push(Vec::new()),
                }
                parts
            });
        Pattern { parts }.glob()
    }

    /// Returns one pattern per combination of the data subject's identifier values and spellings.
    /// Fails if an identifier is missing or could match another data subject's keys.
    fn fill(&self, identifiers: &Identifiers, guard: &Guard) -> Result<Vec<Pattern>, TargetError> {
        let mut names: Vec<String> = Vec::new();
        for piece in &self.pieces {
            if let Piece::Of(name) = piece
                && !names.contains(name)
            {
                names.push(name.clone());
            }
        }
        let persons = combinations(identifiers, &names)?;
        persons
            .iter()
            .map(|values| self.with(values, guard))
            .collect()
    }

    /// Substitutes one value for each identifier.
    fn with(&self, values: &BTreeMap<&str, String>, guard: &Guard) -> Result<Pattern, TargetError> {
        let mut parts = vec![Vec::new()];
        let mut before = String::new();
        for (i, piece) in self.pieces.iter().enumerate() {
            let text = match piece {
                Piece::Any => {
                    parts.push(Vec::new());
                    continue;
                }
                Piece::Text(text) => text.as_str(),
                Piece::Of(name) => {
                    let value = values.get(name.as_str()).map_or("", String::as_str);
                    let after = match self.pieces.get(i + 1) {
                        Some(Piece::Text(text)) => text.as_str(),
                        _ => "",
                    };
                    guard.pass(name, value, (&before, after))?;
                    value
                }
            };
            if parts.len() == 1 && matches!(piece, Piece::Text(_)) {
                before.push_str(text);
            }
            if let Some(last) = parts.last_mut() {
                last.extend_from_slice(text.as_bytes());
            }
        }
        Ok(Pattern { parts })
    }
}

/// Appends a literal character.
fn write(pieces: &mut Vec<Piece>, character: char) {
    if let Some(Piece::Text(text)) = pieces.last_mut() {
        text.push(character);
    } else {
        pieces.push(Piece::Text(character.to_string()));
    }
}

/// Returns every combination of the values of these identifiers, in all spellings. Fails if an
/// identifier is missing or there are too many values.
pub fn combinations<'n>(
    identifiers: &Identifiers,
    names: &'n [String],
) -> Result<Vec<BTreeMap<&'n str, String>>, TargetError> {
    for name in names {
        required_value(identifiers, name)?;
    }
    check_combination_limit(identifiers, names)?;
    let mut persons = vec![BTreeMap::new()];
    for name in names {
        let values = identifiers.values(name).iter();
        let spellings: BTreeSet<String> = values.flat_map(|value| spellings(value)).collect();
        let mut more = Vec::with_capacity(persons.len() * spellings.len());
        for person in &persons {
            for spelling in &spellings {
                let mut person: BTreeMap<&str, String> = person.clone();
                person.insert(name, spelling.clone());
                more.push(person);
            }
        }
        persons = more;
    }
    Ok(persons)
}

/// Returns the spellings that an identifier can have in a key: its text forms and, for a UUID, the
/// forms with and without hyphens.
pub fn spellings(value: &str) -> Vec<String> {
    let mut all = spelling::text_variants(value);
    if let Ok(uuid) = Uuid::try_parse(spelling::trim(value)) {
        all.extend([uuid.hyphenated().to_string(), uuid.simple().to_string()]);
    }
    all
}

/// Rejects identifiers that could match another data subject's keys.
///
/// In `session:{customerId}:*`, the second `:` ends the identifier, so the identifier `12:34` would
/// match `session:12:34:cart`, a key of customer 12. With the templates `a:{id}` and `a:b:{id}`,
/// the identifier `b:12` in the first yields the key of `12` in the second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guard {
    /// Characters that delimit an identifier in any template.
    borders: BTreeSet<char>,
    /// The literal text before each template's first placeholder.
    beginnings: BTreeSet<String>,
}

impl Guard {
    /// Builds the guard for all templates of a target.
    #[must_use]
    pub fn of(templates: &[Template]) -> Self {
        let mut guard = Self::default();
        for template in templates {
            let mut open = false;
            for (i, piece) in template.pieces.iter().enumerate() {
                match piece {
                    Piece::Any => open = true,
                    Piece::Text(_) => {}
                    Piece::Of(_) => {
                        let beside = |at: Option<usize>| match template.pieces.get(at?)? {
                            Piece::Text(text) => Some(text.as_str()),
                            _ => None,
                        };
                        guard
                            .borders
                            .extend(beside(Some(i + 1)).and_then(|t| t.chars().next()));
                        let before = beside(i.checked_sub(1)).and_then(|t| t.chars().last());
                        guard.borders.extend(before.filter(|_| open));
                    }
                }
            }
            if let [Piece::Text(first), Piece::Of(_), ..] = template.pieces.as_slice() {
                guard.beginnings.insert(first.clone());
            }
        }
        guard
    }

    /// Fails if `value`, placed between the two `surrounding` literals, could match another data
    /// subject's keys.
    fn pass(&self, name: &str, value: &str, around: (&str, &str)) -> Result<(), TargetError> {
        // Hyphens in a UUID are safe, because no other identifier is a prefix of a UUID.
        let uuid = value.len() == 36 && Uuid::try_parse(value).is_ok();
        let border = value
            .chars()
            .find(|c| self.borders.contains(c) && !(uuid && *c == '-'));
        if let Some(border) = border {
            return Err(TargetError::new(
                FailureReason::Identifier,
                format!(
                    "the request's {name} contains {border:?}, which this target's key or subject templates use as a separator, so it \
                     could match another data subject's data; erase this data subject from the target manually"
                ),
            ));
        }
        // With `a:{id}:*` and `a:b:{id}`, the identifier `b` would match all keys of the second
        // template.
        let (before, filled) = (around.0, format!("{value}{}", around.1));
        let other = self.beginnings.iter().any(|b| {
            b.strip_prefix(before)
                .is_some_and(|more| !more.is_empty() && filled.starts_with(more))
        });
        if other {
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

/// A template expanded for one data subject, stored as the literal parts between its wildcards.
#[derive(Clone, PartialEq, Eq)]
pub struct Pattern {
    parts: Vec<Vec<u8>>,
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pattern(..)")
    }
}

impl Pattern {
    /// Returns the key if the pattern has no wildcard.
    #[must_use]
    pub fn exact(&self) -> Option<&[u8]> {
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
    fn head(&self) -> &[u8] {
        self.parts.first().map_or(&[], Vec::as_slice)
    }

    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        let [first, middle @ .., last] = self.parts.as_slice() else {
            return self.exact() == Some(key);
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
        let mut out = Vec::new();
        for (i, part) in self.parts.iter().enumerate() {
            if i > 0 {
                out.push(b'*');
            }
            for byte in part {
                if b"*?[]\\^".contains(byte) {
                    out.push(b'\\');
                }
                out.push(*byte);
            }
        }
        out
    }
}

/// Returns a data subject's patterns, each with the index of its template. Fails if an identifier
/// is missing or could match another data subject's keys.
pub fn fill(
    templates: &[Template],
    guard: &Guard,
    identifiers: &Identifiers,
) -> Result<Vec<(usize, Pattern)>, TargetError> {
    let mut all = Vec::new();
    for (number, template) in templates.iter().enumerate() {
        let patterns = template.fill(identifiers, guard)?;
        all.extend(patterns.into_iter().map(|pattern| (number, pattern)));
    }
    Ok(all)
}

/// Finds the data subjects that own a key among many patterns.
pub struct Index<'p> {
    patterns: &'p [(usize, &'p Pattern)],
    /// Pattern indices, keyed by prefix length and then by prefix.
    heads: BTreeMap<usize, HashMap<&'p [u8], Vec<usize>>>,
}

impl<'p> Index<'p> {
    /// Indexes patterns, each paired with its owner's position in the batch.
    #[must_use]
    pub fn new(patterns: &'p [(usize, &'p Pattern)]) -> Self {
        let mut heads: BTreeMap<usize, HashMap<&[u8], Vec<usize>>> = BTreeMap::new();
        for (i, (_, pattern)) in patterns.iter().enumerate() {
            let head = pattern.head();
            let of = heads.entry(head.len()).or_default();
            of.entry(head).or_default().push(i);
        }
        Self { patterns, heads }
    }

    /// Returns the owner of each pattern that matches the key.
    #[must_use]
    pub fn whose(&self, key: &[u8]) -> Vec<usize> {
        let mut out = Vec::new();
        for (length, heads) in &self.heads {
            let Some(head) = key.get(..*length) else {
                break;
            };
            for i in heads.get(head).into_iter().flatten() {
                if let Some((who, pattern)) = self.patterns.get(*i)
                    && pattern.matches(key)
                {
                    out.push(*who);
                }
            }
        }
        out
    }
}

#[cfg(test)]
mod tests;
