//! Compares the values of a row with the identifiers of current and of erased data subjects. Performs no I/O.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use super::hash_index::{HashIndex, MAX_TAGS, to_tag};
use super::owners::OwnerPath;
use super::plan::{ColumnPlan, NamesByKind, TablePlan};
use super::reader::MAX_VALUE_CHARS;
use super::tokens::{TokenKind, extract};
use domicile_api::rights_targets::SubjectData;
use domicile_requests::identifier_scheme::IdentifierScheme;
use domicile_requests::identifier_variants::normalize;

pub type KeyedHash = [u8; 32];
/// Hashes an identifier's name and value as the ledger does.
pub type KeyedHasher<'a> = &'a (dyn Fn(&str, &str) -> KeyedHash + Sync);

/// Bounds the memory for one range.
const MAX_SUSPECTS: usize = 200_000;
const MEMO_SLOTS: usize = 1 << 16;

/// Returns the part of a keyed hash that a [`HashIndex`] takes.
#[must_use]
pub fn hash_prefix(hash: &[u8]) -> u64 {
    hash.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn normalized(text: &str) -> Cow<'_, str> {
    match text
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !byte.is_ascii_uppercase())
    {
        true => text.into(),
        false => normalize(text).into(),
    }
}

/// A value that may identify an erased data subject. The ledger must confirm it.
pub struct Suspect {
    pub column: usize,
    pub hashes: Vec<KeyedHash>,
    pub row_key: String,
}

#[derive(Default)]
pub struct RangeMatches {
    pub rows: u64,
    pub bytes: u64,
    /// The number of rows with an identifier that no erasure would reach, by column.
    pub uncovered: BTreeMap<usize, u64>,
    pub suspects: Vec<Suspect>,
    /// Whether the range must be read again with the owners of its rows.
    pub needs_owners: bool,
    pub is_truncated: bool,
}

/// What one value contains.
#[derive(Default)]
pub struct ValueMatches {
    /// The local hash of each token.
    pub tokens: Vec<u64>,
    pub erased: Vec<KeyedHash>,
    /// Whether it names someone whose account is gone, but whose deletion request is still open.
    is_erasing: bool,
}

pub struct Matcher<'a> {
    scheme: &'a IdentifierScheme,
    names: &'a NamesByKind,
    pub keyed_hash: KeyedHasher<'a>,
    erased: HashIndex,
    /// The identifiers of open deletion requests.
    erasing: HashIndex,
    /// The local hashes of current data subjects' identifiers, each tagged with its account.
    pub current: HashIndex,
    /// The identifiers that make up the tag of an account.
    pub account_key: Vec<&'a String>,
    /// The normalized identifiers under a legal hold.
    pub held: BTreeSet<(&'a str, String)>,
    /// The replacement values of the rules, which identify nobody.
    pub placeholders: BTreeSet<&'a str>,
    local: RandomState,
    /// Recent values that are not erased. A keyed hash costs more than reading a value.
    memo: Vec<u64>,
    /// Reused for each value.
    pub found: ValueMatches,
}

impl<'a> Matcher<'a> {
    pub fn new(
        scheme: &'a IdentifierScheme,
        names: &'a NamesByKind,
        keyed_hash: KeyedHasher<'a>,
        erased: HashIndex,
    ) -> Self {
        Self {
            scheme,
            names,
            keyed_hash,
            erased,
            current: HashIndex::default(),
            erasing: HashIndex::default(),
            account_key: Vec::new(),
            held: BTreeSet::new(),
            placeholders: BTreeSet::new(),
            local: RandomState::new(),
            memo: vec![0; MEMO_SLOTS],
            found: ValueMatches::default(),
        }
    }

    pub fn set_erasing(&mut self, erasing: HashIndex) {
        self.erasing = erasing;
        self.memo.fill(0);
    }

    pub fn account_tag(&self, key: &[&str]) -> u64 {
        to_tag(key.iter().fold(0, |hash, value| {
            self.local.hash_one((hash, normalized(value)))
        }))
    }

    /// Returns the one form of all spellings of a value.
    fn canonical<'v>(&self, name: &str, value: &'v str) -> Cow<'v, str> {
        let is_plain = value.contains('@') || !self.scheme.ignores_punctuation(name);
        let canonical = if is_plain {
            None
        } else {
            self.scheme.canonical(name, value)
        };
        canonical.map_or_else(|| normalized(value), Cow::from)
    }

    /// Replaces [`Self::found`] with what `value` contains.
    pub fn match_value(&mut self, plan: &ColumnPlan<'_>, value: &str) {
        self.found.tokens.clear();
        self.found.erased.clear();
        self.found.is_erasing = false;
        if value.is_empty() || self.placeholders.contains(value) {
            return;
        }
        if let Some(name) = plan.identifier {
            self.match_identifier(name, value);
        }
        let names = self.names;
        let mut visit = |kind: TokenKind, token: &str| {
            for name in names.get(&kind).into_iter().flatten() {
                let hash = self.match_identifier(name, token);
                self.found.tokens.push(hash);
            }
        };
        if plan.is_phone && value.bytes().filter(u8::is_ascii_digit).count() > 6 {
            visit(TokenKind::Phone, value);
        }
        extract(value, &plan.kinds, visit);
    }

    /// Returns the local hash.
    fn match_identifier(&mut self, name: &'_ str, value: &str) -> u64 {
        let canonical = self.canonical(name, value);
        let local = self.local.hash_one(&*canonical);
        let memo_key = self.local.hash_one((name, value));
        let slot = self
            .memo
            .get_mut(memo_key as usize % MEMO_SLOTS)
            .filter(|slot| **slot != memo_key && self.erased.len() + self.erasing.len() > 0);
        let Some(slot) = slot else { return local };
        *slot = memo_key;
        // Earlier releases hashed a value as it was written.
        let forms = [
            Some(&*canonical),
            Some(value).filter(|value| *value != canonical),
        ];
        for hashed_name in self.scheme.names(name) {
            for hash in forms
                .iter()
                .flatten()
                .map(|form| (self.keyed_hash)(hashed_name, form))
            {
                if self.erasing.contains(hash_prefix(&hash)) && !self.current.contains(local) {
                    self.found.is_erasing = true;
                    *slot = 0;
                }
                if self.erased.contains(hash_prefix(&hash))
                    && !self.held.contains(&(name, normalize(value)))
                {
                    self.found.erased.push(hash);
                    *slot = 0;
                }
            }
        }
        local
    }

    pub fn match_row(&mut self, plan: &TablePlan<'_>, row: &[&str], matches: &mut RangeMatches) {
        let at = |index: usize| row.get(index).copied().unwrap_or_default();
        let owners = || {
            plan.owners
                .iter()
                .map(|(path, range)| (path, row.get(range.clone()).unwrap_or_default()))
        };
        matches.rows += 1;
        if matches.needs_owners {
            return;
        }
        let is_kept = plan.retained.is_some_and(|flag| !at(flag).is_empty());
        for (index, (column, value)) in plan.columns.iter().zip(row).enumerate() {
            if is_kept
                && !plan
                    .owners
                    .iter()
                    .any(|(path, _)| path.cleared.contains(&column.column.name))
            {
                continue;
            }
            matches.bytes += value.len() as u64;
            matches.is_truncated |= value.len() >= MAX_VALUE_CHARS;
            self.match_value(column, value);
            // A value that many accounts have is a placeholder.
            let is_current = |token: &&u64| {
                column.declared == SubjectData::None
                    && (1..MAX_TAGS).contains(&self.current.tags(**token).count())
            };
            let mut current = self.found.tokens.iter().filter(is_current).peekable();
            let is_erasing = self.found.is_erasing && column.declared == SubjectData::None;
            if current.peek().is_none() && !is_erasing && self.found.erased.is_empty() {
                continue;
            }
            matches.needs_owners |= row.len() < plan.expressions.len();
            let erasing = || owners().filter(|(path, _)| path.erases(&column.column.name));
            if current
                .any(|token| !erasing().any(|(path, values)| self.is_owner(*token, path, values)))
                || is_erasing
                    && !erasing().any(|(path, values)| self.has_open_request(path, values))
            {
                *matches.uncovered.entry(index).or_default() += 1;
            }
            // In a column that is declared as retained, only the values that a rule erases count.
            let is_retained =
                column.declared == SubjectData::Retained && column.identifier.is_none();
            if !self.found.erased.is_empty()
                && !is_retained
                && !owners().any(|(path, values)| self.is_held(path, values))
            {
                matches.is_truncated |= matches.suspects.len() == MAX_SUSPECTS;
                matches.suspects.truncate(MAX_SUSPECTS - 1);
                let row_key = Vec::from_iter(
                    plan.key
                        .iter()
                        .map(|(name, index)| format!("{name}={:.200}", at(*index))),
                )
                .join(", ");
                matches.suspects.push(Suspect {
                    column: index,
                    hashes: self.found.erased.clone(),
                    row_key,
                });
            }
        }
    }

    /// Returns whether the data subject with `token` may be the one whom `values` name.
    fn is_owner(&self, token: u64, path: &OwnerPath<'_>, values: &[&str]) -> bool {
        let names = || path.identifiers.iter().map(|(name, _)| *name);
        let has_account = |tag| self.current.tags(token).any(|other| other == tag);
        if names().eq(self.account_key.iter().copied()) {
            return has_account(self.account_tag(values));
        }
        match names()
            .zip(values)
            .find(|(name, _)| self.names.values().flatten().any(|other| other == *name))
        {
            Some((name, value)) => self
                .current
                .tags(self.local.hash_one(&*self.canonical(name, value)))
                .any(has_account),
            None => values.iter().all(|value| !value.is_empty()),
        }
    }

    /// Returns whether an open deletion request may reach the row whose owner `values` name.
    fn has_open_request(&self, path: &OwnerPath<'_>, values: &[&str]) -> bool {
        path.identifiers
            .iter()
            .zip(values)
            .all(|((name, _), value)| {
                let value = self.canonical(name, value);
                self.scheme.names(name).any(|name| {
                    self.erasing
                        .contains(hash_prefix(&(self.keyed_hash)(name, &value)))
                })
            })
    }

    fn is_held(&self, path: &OwnerPath<'_>, values: &[&str]) -> bool {
        let mut identifiers = path.identifiers.iter().zip(values);
        !values.is_empty()
            && identifiers
                .all(|((name, _), value)| self.held.contains(&(name.as_str(), normalize(value))))
    }
}
