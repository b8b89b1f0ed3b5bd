//! Finds links without foreign keys from sampled values, and drops the guesses that the values contradict.
//! Performs no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::column_profile::MIN_VALUES;
use super::compound_keys::CompoundKeys;
use super::sample::Sample;
use super::subject::capitalize;
use crate::schema::links::{Link, LinkSource, Links};
use crate::schema::vocabulary::{ACCOUNT_TABLES, EXTERNAL, is_role};
use crate::schema::{Column, Schema, Table, TypeClass};
use crate::secret_names::split_words;

const MAX_CANDIDATES_PER_COLUMN: usize = 4;

/// Returns the links to test, grouped by child and column, with the most likely parent first. Equal numbers
/// prove nothing, because every sequence contains them.
pub fn list_candidates<'a>(
    schema: &'a Schema,
    subject: &'a Table,
    sample: &Sample,
) -> Vec<Link<'a>> {
    let links = Links::new(schema, subject);
    let is_distinctive = |table, column: &Column| {
        let profile = sample.profile(table, column);
        matches!(column.class(), TypeClass::Text | TypeClass::Uuid) && profile.count > 0 && profile.is_category() != Some(true)
// A rule compares addresses with the request's, which passes the check for shared addresses.
&& !profile.holds_addresses() && !profile.is_numeric()
    };
    // Of several keys with the same values, the first is the original.
    let mut keys = Vec::from_iter(
        schema
            .tables
            .iter()
            .flat_map(|t| t.columns.iter().map(move |c| (t, c)))
            .filter(|(t, c)| c.unique && is_distinctive(t, c)),
    );
    keys.sort_by_cached_key(|(table, key)| {
        (
            table.oid != subject.oid,
            links
                .outgoing(table.oid)
                .iter()
                .any(|link| link.column == *key),
            table.name.len(),
        )
    });
    let mut by_value = HashMap::new();
    for (index, (table, key)) in keys.iter().enumerate().rev() {
        by_value.extend(
            sample
                .profile(table, key)
                .hashes()
                .map(|hash| (hash, index)),
        );
    }
    let nouns = Vec::from_iter(schema.tables.iter().map(|table| (table.noun(), table)));
    let compound = CompoundKeys::new(schema, subject, sample);
    let mut candidates = Vec::new();
    for child in &schema.tables {
        let known = links.outgoing(child.oid);
        for column in &child.columns {
            let is_open = |link: &Link<'_>| {
                link.source == LinkSource::Name || !link.columns.contains(&column)
            };
            for link in known.iter().filter(|link| link.column == column) {
                match link.source {
                    LinkSource::Polymorphic(discriminator) => {
                        candidates.extend(resolve_types(schema, link, discriminator, sample));
                    }
                    LinkSource::Name
                        if is_external(column) && column.class() == TypeClass::Number => {}
                    LinkSource::Name if link.key.is_none() && link.parent.oid != subject.oid => {}
                    _ => candidates.push(link.clone()),
                }
            }
            if sample.profile(child, column).count >= MIN_VALUES && !links.has_column(child, column)
            {
                let link = guess_loosely(&nouns, subject, child, column)
                    .map(|parent| Link::new(child, column, parent, LinkSource::Name));
                candidates.extend(link.filter(Link::is_joinable));
            }
            // A number such as `member_no` counts if the data subjects have a key of the same name.
            let namesake = subject.column(&column.name).filter(|key| {
                subject.is_alternate_number(key)
                    && child.oid != subject.oid
                    && child.id_column() != Some(column)
                    && known.iter().all(|link| link.column != column)
            });
            candidates
                .extend(namesake.map(|_| Link::new(child, column, subject, LinkSource::Values)));
            if !known.iter().all(is_open) {
                continue;
            }
            candidates.extend(compound.find_patterns(child, column));
            candidates.extend(compound.find_scoped(child, column));
            if !is_distinctive(child, column) {
                continue;
            }
            // The samples of large tables need not overlap, so the keys of data subjects are always tested.
            let of_subjects = keys
                .iter()
                .take_while(|(table, _)| table.oid == subject.oid)
                .count();
            let indexes = BTreeSet::from_iter(
                sample
                    .profile(child, column)
                    .hashes()
                    .filter_map(|hash| by_value.get(&hash).copied())
                    .chain(0..of_subjects),
            );
            let parents = indexes
                .into_iter()
                .filter_map(|index| keys.get(index))
                .filter(|(table, key)| {
                    table.oid != child.oid
                        && key.class() == column.class()
                        && table.schema == child.schema
                });
            candidates.extend(parents.take(of_subjects + MAX_CANDIDATES_PER_COLUMN).map(
                |(parent, key)| Link {
                    key: Some(key),
                    ..Link::new(child, column, parent, LinkSource::Values)
                },
            ));
        }
    }
    candidates
}

fn is_external(column: &Column) -> bool {
    matches!(column.referent().0.as_slice(), [first, .., last] if EXTERNAL.contains(first.as_str()) && is_role(std::slice::from_ref(last)))
}

/// Returns a parent that the column's name only hints at, so that sampled values must confirm it.
fn guess_loosely<'a>(
    nouns: &[(String, &'a Table)],
    subject: &'a Table,
    child: &Table,
    column: &Column,
) -> Option<&'a Table> {
    let (words, is_key) = column.referent();
    let name = words.concat();
    let is_uid = column.name.eq_ignore_ascii_case("uid") && child.id_column() != Some(column);
    if is_uid || name == "who" || child.is_made_by(&name) && column.in_unique_index {
        return Some(subject).filter(|_| child.oid != subject.oid);
    } else if !is_key || name.len() < 3 {
        return None;
    }
    // `grant_id` in `oauth_codes` refers to `oauth_grants`, and `hook_id` in `hook_tasks` to `webhooks`.
    let own = child.name_words();
    let named = nouns.iter().filter(|(noun, table)| {
        table.schema == child.schema
            && (*noun == name || noun.ends_with(&name) && own.contains(&name))
    });
    let mut ranked = Vec::from_iter(named.map(|(_, table)| {
        let words = table.name_words();
        let common = words.iter().zip(&own).take_while(|(a, b)| a == b).count();
        ((Reverse(common), words.len()), *table)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    match ranked[..] {
        [(first, _), (second, _), ..] if first == second => None,
        // Any number is in some sequence, so the tables must be related by name too.
        [((Reverse(0), _), _), ..]
            if column.class() == TypeClass::Number && !own.contains(&name) =>
        {
            None
        }
        [(_, table), ..] => Some(table).filter(|table| table.oid != child.oid),
        [] => None,
    }
}

/// Returns a link for each sampled type that names a table. Without rows, it guesses the type of data subjects.
fn resolve_types<'a>(
    schema: &'a Schema,
    link: &Link<'a>,
    discriminator: &'a Column,
    sample: &Sample,
) -> Vec<Link<'a>> {
    let (profile, subject) = (sample.profile(link.child, discriminator), link.parent);
    let mut types = Vec::from_iter(profile.categories().cloned());
    types.extend(
        (types.is_empty() && discriminator.class() == TypeClass::Text)
            .then(|| capitalize(&subject.noun())),
    );
    let resolved = types.into_iter().filter_map(|name| {
        let noun = split_words(name.rsplit([':', '\\', '.']).next()?).concat();
        let named = schema.tables.iter().find(|t| {
            t.schema == subject.schema
                && (t.name_words().concat() == noun || t.bare_name.eq_ignore_ascii_case(&name))
        });
        let parent = named.or((noun == subject.noun()
            || ACCOUNT_TABLES.contains(noun.as_str()))
        .then_some(subject))?;
        Some(Link {
            filter: Some((discriminator, name)),
            ..Link::new(link.child, link.column, parent, link.source)
        })
    });
    resolved.collect()
}

/// Keeps the patterns or one tested guess of each column, and all other links.
pub fn select<'a>(candidates: &[Link<'a>]) -> Links<'a> {
    let mut links = Vec::new();
    for group in candidates.chunk_by(|a, b| a.child.oid == b.child.oid && a.column == b.column) {
        let has_pattern = |link: &&Link<'_>| link.pattern.is_some();
        if group.iter().any(|link| has_pattern(&link)) {
            links.extend(group.iter().filter(has_pattern).cloned());
            continue;
        }
        let (guesses, others): (Vec<_>, Vec<_>) = group
            .iter()
            .partition(|link| matches!(link.source, LinkSource::Name | LinkSource::Values));
        let confirmed = guesses.iter().find(|link| {
            link.matched * 2 > link.tested
                && (link.source == LinkSource::Name || link.tested >= MIN_VALUES)
        });
        // Unlike numbers, texts do not match by chance.
        let is_plausible = |link: &&&Link<'_>| {
            link.source == LinkSource::Name
                && (link.tested < MIN_VALUES
                    || link.matched > 0 && link.column.class() != TypeClass::Number)
        };
        links.extend(
            confirmed
                .or_else(|| guesses.iter().find(is_plausible))
                .copied()
                .into_iter()
                .chain(others)
                .cloned(),
        );
    }
    links.into_iter().collect()
}
