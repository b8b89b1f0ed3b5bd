//! Summarizes the sampled values of a column. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde_json::{Map, Value};

use crate::content_scan::tokens::{TokenKind, extract};
use crate::embedded_keys::{ANY_PATH, PLACEHOLDER};
use crate::schema::Column;

/// Fewer values prove nothing about a column.
pub const MIN_VALUES: usize = 10;
const MAX_CATEGORIES: usize = 24;
const MAX_CATEGORY_LENGTH: usize = 64;
/// A shorter user name would match ordinary words.
const MIN_MENTION_LENGTH: usize = 6;
const MAX_FIELDS: usize = 8;
const MAX_PATTERNS: usize = 32;
const MAX_COMPOUND_LENGTH: usize = 160;
pub const KEY_SEPARATORS: [char; 4] = ['@', ':', '/', '|'];
const RECIPIENT_FIELDS: [&str; 4] = ["email", "to", "recipient", "target"];
const MAX_SEARCHED_WORDS: usize = 2_000;

fn hash(value: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The position of each sampled data subject, by the hashes of their keys and addresses.
#[derive(Default)]
pub struct SubjectIndex(HashMap<u64, usize>);

impl SubjectIndex {
    /// Adds the addresses inside a JSON column, if no two accounts have the same one.
    pub fn add_documents(&mut self, profile: &ColumnProfile) {
        let addresses = BTreeMap::from_iter(profile.inner_addresses.iter().copied());
        if profile.holds_json() && addresses.len() == profile.count {
            for (hash, row) in addresses {
                self.0.entry(hash).or_insert(row);
            }
        }
    }

    pub fn add(&mut self, profile: &ColumnProfile) {
        self.0.extend(
            profile
                .hashes
                .iter()
                .enumerate()
                .map(|(row, hash)| (*hash, row)),
        );
    }
}

#[derive(Clone)]
pub struct ColumnProfile {
    /// The number of values that are neither NULL nor empty.
    pub count: usize,
    /// One for each row.
    hashes: Vec<u64>,
    /// The distinct values, as long as they are few and short.
    categories: Option<BTreeSet<String>>,
    addresses: usize,
    documents: usize,
    opaque: usize,
    numbers: usize,
    /// The rows whose value is the key of a data subject, each with that subject.
    keys: Vec<(usize, usize)>,
    /// Like `keys`, for a name or an address anywhere in the value.
    mentions: Vec<(usize, usize)>,
    /// The top-level JSON fields that are named like a person.
    pub fields: BTreeMap<String, Self>,
    /// The hashes of the data subjects' keys that are a part of a value, and whether a path can follow, by the surrounding text.
    patterns: BTreeMap<String, (Vec<u64>, bool)>,
    /// The hash of each value's only address, with its row.
    inner_addresses: Vec<(u64, usize)>,
}

impl ColumnProfile {
    pub const EMPTY: Self = Self {
        count: 0,
        hashes: Vec::new(),
        categories: Some(BTreeSet::new()),
        addresses: 0,
        documents: 0,
        opaque: 0,
        numbers: 0,
        keys: Vec::new(),
        mentions: Vec::new(),
        fields: BTreeMap::new(),
        patterns: BTreeMap::new(),
        inner_addresses: Vec::new(),
    };

    pub fn add(&mut self, value: &str, subjects: &SubjectIndex) {
        let row = self.hashes.len();
        self.hashes.push(hash(value));
        if value.is_empty() {
            return;
        }
        self.count += 1;
        self.categories.take_if(|categories| {
            value.len() > MAX_CATEGORY_LENGTH
                || categories.insert(value.to_owned()) && categories.len() > MAX_CATEGORIES
        });
        let mut addresses = Vec::new();
        extract(value, &[TokenKind::Email], |_, address| {
            addresses.push(address.to_owned());
        });
        self.addresses += usize::from(addresses == [value]);
        if let [address] = &addresses[..] {
            self.inner_addresses.push((hash(address), row));
        }
        if value.starts_with('{')
            && let Ok(object) = serde_json::from_str(value)
        {
            self.add_fields(row, object, subjects);
        }
        self.opaque += usize::from(is_opaque(value));
        self.numbers += usize::from(value.parse::<i64>().is_ok());
        let locate = |text: &str| Some((row, *subjects.0.get(&hash(text))?));
        self.keys.extend(locate(value));
        if locate(value).is_none() {
            self.add_patterns(value, subjects);
        }
        let words = value
            .split(|c: char| c.is_whitespace() || "\"\\,;<>(){}[]=&/".contains(c))
            .take(MAX_SEARCHED_WORDS);
        let words = words
            .map(|word| word.trim_matches(['.', '\'']))
            .chain([value])
            // A user name can be part of another identifier, as in `name@host` or `user:name`.
            .chain(
                value
                    .split(|c: char| !c.is_alphanumeric() && !"._-".contains(c))
                    .take(MAX_SEARCHED_WORDS),
            )
            .chain(
                value
                    .split(|c: char| !c.is_alphanumeric())
                    .take(MAX_SEARCHED_WORDS),
            )
            .chain(addresses.iter().map(String::as_str))
            .filter(|word| word.len() >= MIN_MENTION_LENGTH && !is_opaque(word));
        self.mentions
            .extend(BTreeSet::from_iter(words.filter_map(locate)));
    }

    fn add_patterns(&mut self, value: &str, subjects: &SubjectIndex) {
        if value.len() > MAX_COMPOUND_LENGTH
            || value.contains(|c: char| c.is_whitespace() || c.is_control() || "{}*".contains(c))
        {
            return;
        }
        let mut start = 0;
        for part in value.split(KEY_SEPARATORS) {
            if !part.is_empty()
                && subjects.0.contains_key(&hash(part))
                && let Some((prefix, rest)) =
                    value.get(..start).zip(value.get(start + part.len()..))
            {
                let suffix = rest.split('/').next().unwrap_or(rest);
                let pattern = format!("{prefix}{PLACEHOLDER}{suffix}");
                // The pattern appears in the draft.
                let mut is_personal = pattern.split(KEY_SEPARATORS).any(|word| {
                    word.len() >= MIN_MENTION_LENGTH && subjects.0.contains_key(&hash(word))
                });
                extract(&pattern, &[TokenKind::Email], |_, _| is_personal = true);
                if self.patterns.len() == MAX_PATTERNS {
                    self.patterns.retain(|_, (hashes, _)| hashes.len() > 1);
                }
                if !is_personal
                    && (self.patterns.len() < MAX_PATTERNS || self.patterns.contains_key(&pattern))
                {
                    let (hashes, has_path) = self.patterns.entry(pattern).or_default();
                    hashes.push(hash(part));
                    *has_path |= suffix != rest;
                }
            }
            start += part.len() + 1;
        }
    }

    fn add_fields(&mut self, row: usize, object: Map<String, Value>, subjects: &SubjectIndex) {
        self.documents += 1;
        for (name, value) in object {
            let is_plain = name.starts_with(char::is_alphabetic)
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let has_room = self.fields.len() < MAX_FIELDS || self.fields.contains_key(&name);
            if is_plain
                && has_room
                && (value.is_string() || value.is_number())
                && (Column::text(&name).names_owner()
                    || RECIPIENT_FIELDS.contains(&name.as_str())
                        && value.as_str().is_some_and(|text| text.contains('@')))
            {
                let field = self.fields.entry(name).or_insert(Self::EMPTY);
                field.hashes.resize(row, hash(""));
                field.add(
                    &value
                        .as_str()
                        .map_or_else(|| value.to_string(), str::to_owned),
                    subjects,
                );
            }
        }
    }

    pub fn hashes(&self) -> impl Iterator<Item = u64> {
        let empty = hash("");
        self.hashes
            .iter()
            .copied()
            .filter(move |hash| *hash != empty)
    }

    /// Returns each `keyPattern`, with the hashes of the data subjects' keys in it.
    pub fn patterns(&self) -> impl Iterator<Item = (String, &[u64])> {
        self.patterns.iter().map(|(text, (hashes, has_path))| {
            (
                format!("{text}{}", if *has_path { ANY_PATH } else { "" }),
                &hashes[..],
            )
        })
    }

    pub fn categories(&self) -> impl Iterator<Item = &String> {
        self.categories.iter().flatten()
    }

    /// Returns whether the column repeats a few values, unless the sample is too small to tell.
    pub fn is_category(&self) -> Option<bool> {
        (self.count >= MIN_VALUES).then(|| {
            self.addresses == 0
                && self.mentions.is_empty()
                && self
                    .categories
                    .as_ref()
                    .is_some_and(|c| c.len() * 4 <= self.count)
        })
    }

    pub fn is_always_set(&self) -> bool {
        self.count >= MIN_VALUES && self.count == self.hashes.len()
    }

    pub fn is_distinct(&self) -> bool {
        self.count >= MIN_VALUES && BTreeSet::from_iter(self.hashes()).len() == self.count
    }

    pub fn holds_addresses(&self) -> bool {
        self.addresses * 2 > self.count
    }

    pub fn holds_json(&self) -> bool {
        self.count > 0 && self.documents == self.count
    }

    pub fn count_subject_keys(&self) -> usize {
        self.keys.len()
    }

    pub fn is_numeric(&self) -> bool {
        self.numbers * 2 > self.count
    }

    /// Returns whether all values are numbers, UUIDs or digests.
    pub fn is_opaque(&self) -> bool {
        self.count > 0 && self.opaque == self.count
    }

    /// Returns whether most rows name a data subject, and none names two.
    pub fn describes_subjects(&self) -> bool {
        self.mentions.len() >= MIN_VALUES.max(self.hashes.len() / 2)
            && self.mentions.is_sorted_by(|a, b| a.0 < b.0)
    }

    /// Returns whether two columns of a table are equal in every row.
    pub fn equals(&self, other: &Self) -> bool {
        self.count >= MIN_VALUES && self.hashes == other.hashes
    }

    /// Returns whether a row names a data subject other than the one in its `owner` column.
    pub fn mentions_others(&self, owner: Option<&Self>) -> bool {
        self.mentions
            .iter()
            .any(|mention| owner.is_none_or(|owner| owner.keys.binary_search(mention).is_err()))
    }
}

fn is_opaque(value: &str) -> bool {
    value
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
}
