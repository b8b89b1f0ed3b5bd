//! Parses S3 prefix and object key templates, such as `uploads/{customerId}/`, and expands them for
//! one data subject.
//!
//! Only placeholders are special in these templates. An identifier that could match another data
//! subject's objects is rejected. Errors and `Debug` output never contain an expanded key.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::templates::{combinations, goes_on};
use domicile_buckets::ObjectPath;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Identifiers;

/// A template for a key prefix or a complete object key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The template as written in the workflow.
    pub text: String,
    /// The literal text before the first placeholder.
    pub head: String,
    /// Each placeholder's identifier name and the literal text that follows it.
    parts: Vec<(String, String)>,
    /// Whether the template matches every key that starts with it.
    pub below: bool,
}

/// The objects that one template matches for one data subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnObjects {
    pub name: usize,
    pub at: ObjectPath,
}

impl Name {
    /// Parses a template. Fails if it has no placeholder or violates the CRD's validation rules.
    pub fn parse(text: &str, below: bool) -> anyhow::Result<Self> {
        let mut pieces = text.split('{');
        let head = pieces.next().unwrap_or_default().to_owned();
        let mut parts = Vec::new();
        for piece in pieces {
            let part = piece.split_once('}');
            let (name, after) = part.ok_or_else(|| {
                anyhow::anyhow!("invalid S3 key template {text}: '{{' has no matching '}}'")
            })?;
            parts.push((name.to_owned(), after.to_owned()));
        }
        let last = parts.len().saturating_sub(1);
        anyhow::ensure!(
            !parts.is_empty(),
            "invalid S3 key template {text}: it has no placeholder, so it would match the same objects for every data subject"
        );
        let mut ends = parts.iter().enumerate();
        anyhow::ensure!(
            ends.all(|(i, (_, after))| !after.is_empty() || i == last && !below),
            "invalid S3 key template {text}: a placeholder must be followed by a separator, otherwise it would also match other data \
             subjects' objects"
        );
        anyhow::ensure!(
            !head.contains('}') && !parts.iter().any(|(_, after)| after.contains('}')),
            "invalid S3 key template {text}: '}}' has no matching '{{'"
        );
        Ok(Self {
            text: text.to_owned(),
            head,
            parts,
            below,
        })
    }

    /// Substitutes a value for each placeholder.
    fn with<'v>(&self, value: impl Fn(&str) -> &'v str) -> String {
        let parts = self
            .parts
            .iter()
            .flat_map(|(name, after)| [value(name), after.as_str()]);
        std::iter::once(self.head.as_str()).chain(parts).collect()
    }

    /// Returns a warning if this prefix may also match other data subjects' objects.
    #[must_use]
    pub fn takes_along(&self) -> Option<String> {
        let (identifier, after) = self.parts.last().filter(|_| self.below)?;
        goes_on("prefix", &self.text, identifier, after)
    }

    /// Returns the key or prefix in which every placeholder is `identifier`.
    #[must_use]
    pub fn example(&self, identifier: &str) -> String {
        self.with(|_| identifier)
    }

    /// Extracts the identifiers from a path that has this template's form. Each identifier ends
    /// where the following literal begins. If `is_prefix` is set, the path continues, so the last
    /// identifier of an object template is incomplete and is omitted.
    fn read<'p>(&self, path: &'p str, below: bool) -> Option<Vec<&'p str>> {
        let mut rest = path.strip_prefix(self.head.as_str())?;
        let mut values = Vec::with_capacity(self.parts.len());
        let last = self.parts.len().saturating_sub(1);
        for (i, (_, after)) in self.parts.iter().enumerate() {
            let (value, more) = if i == last && !self.below {
                if below {
                    break;
                }
                (rest.strip_suffix(after.as_str())?, "")
            } else {
                rest.split_once(after.as_str())?
            };
            values.push(value);
            rest = more;
        }
        Some(values)
    }
}

/// Returns the locations of a data subject's objects. Fails if an identifier is missing or could
/// match another data subject's objects.
pub fn fill(names: &[Name], identifiers: &Identifiers) -> Result<Vec<OwnObjects>, TargetError> {
    let mut places = Vec::new();
    for (number, name) in names.iter().enumerate() {
        let mut wanted: Vec<String> = name.parts.iter().map(|(name, _)| name.clone()).collect();
        wanted.sort_unstable();
        wanted.dedup();
        for person in combinations(identifiers, &wanted)? {
            let path = name.with(|name| person.get(name).map_or("", String::as_str));
            let own: BTreeSet<&str> = person.values().map(String::as_str).collect();
            if !is_plain(&own) || reaches_others(names, &path, name.below, &own) {
                return Err(TargetError::new(
                    FailureReason::Identifier,
                    format!(
                        "S3 key template {} could match another data subject's objects: the request's {} contains a separator or a path \
                         segment from this target's templates. Erase this data subject from the bucket manually",
                        name.text,
                        wanted.join(" and ")
                    ),
                ));
            }
            places.push(OwnObjects {
                name: number,
                at: ObjectPath {
                    path,
                    is_prefix: name.below,
                },
            });
        }
    }
    Ok(places)
}

/// Returns whether no value has an empty, `.` or `..` path segment. URLs and file-backed object
/// stores would resolve such segments.
fn is_plain(values: &BTreeSet<&str>) -> bool {
    let bad = |part: &str| matches!(part, "" | "." | "..");
    !values.iter().any(|value| value.split('/').any(bad))
}

/// Returns whether this path could belong to another data subject, or be a prefix of their objects.
fn reaches_others(names: &[Name], path: &str, below: bool, own: &BTreeSet<&str>) -> bool {
    // Hyphens in a UUID are safe, because no other identifier is a prefix of a UUID.
    let is_own = |value: &str| {
        own.contains(value)
            || own.iter().any(|own| {
                own.len() == 36 && own.starts_with(value) && Uuid::try_parse(own).is_ok()
            })
    };
    names.iter().any(|name| {
        let all_of_them = below && name.head.starts_with(path);
        all_of_them
            || name
                .read(path, below)
                .is_some_and(|read| !read.into_iter().all(is_own))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn names(prefixes: &[&str], objects: &[&str]) -> Vec<Name> {
        let prefixes = prefixes.iter().map(|p| Name::parse(p, true));
        let objects = objects.iter().map(|o| Name::parse(o, false));
        prefixes
            .chain(objects)
            .collect::<anyhow::Result<_>>()
            .unwrap()
    }

    fn filled(names: &[Name], id: &str) -> Result<Vec<OwnObjects>, TargetError> {
        fill(
            names,
            &Identifiers::from_iter([("id", id), ("mail", "a.b@c.org")]),
        )
    }

    #[test]
    fn a_persons_places() {
        let names = names(
            &["u/{id}/"],
            &["a/{id}.png", "m/{mail}.json", "m/{mail}.txt"],
        );
        let places = filled(&names, "12").unwrap();
        let paths: Vec<&str> = places.iter().map(|p| p.at.path.as_str()).collect();
        assert_eq!(
            paths,
            ["u/12/", "a/12.png", "m/a.b@c.org.json", "m/a.b@c.org.txt"]
        );
        assert!(places[0].at.matches("u/12/") && places[0].at.matches("u/12/a/b"));
        for other in ["u/12", "u/123/a", "u/1/2", "xu/12/", "a/12.png", ""] {
            assert!(!places[0].at.matches(other), "{other}");
        }
        assert!(places[1].at.matches("a/12.png") && !places[1].at.matches("a/12.png2"));
        // Glob characters are literal.
        assert_eq!(filled(&names, "*?[a]").unwrap()[0].at.path, "u/*?[a]/");
    }

    #[test]
    fn a_name_that_would_be_others_is_refused() {
        for bad in ["", "a/", "a/{id", "a/{id}{b}/", "a}/{id}/", "a/{id}/}"] {
            assert!(
                Name::parse(bad, true).is_err() && Name::parse(bad, false).is_err(),
                "{bad}"
            );
        }
        assert!(Name::parse("a/{id}", true).is_err() && Name::parse("a/{id}", false).is_ok());
    }

    #[test]
    fn a_prefix_that_takes_others_along_is_told() {
        let told = |text: &str, below| Name::parse(text, below).unwrap().takes_along();
        assert!(
            told("avatars/{userName}.", true)
                .unwrap()
                .contains("also matches the data of 'ada.lovelace'")
        );
        assert!(told("avatars/{userName}.png", false).is_none());
        assert!(told("uploads/{userName}/", true).is_none());
        assert!(told("thumbs/{customerId}_", true).is_none());
    }

    #[test]
    fn an_identifier_that_reaches_others_is_refused() {
        let refused = |prefixes: &[&str], objects: &[&str], id: &str| {
            let filled = filled(&names(prefixes, objects), id);
            filled.is_err_and(|f| f.reason == FailureReason::Identifier)
        };
        assert!(refused(&["u/{id}/"], &[], "12/34"));
        assert!(refused(&["u/{id}/", "u/b/{id}/"], &[], "b"));
        assert!(refused(&["u/{id}/", "u/b/c/{id}/"], &[], "b"));
        assert!(refused(&["{id}/", "all/{id}/"], &[], "all"));
        assert!(refused(&["u/{id}/"], &["u/{id}"], "12/34"));
        assert!(refused(&[], &["a/{id}", "a/{id}.png"], "12.png"));
        assert!(refused(&[], &["a/{id}-{mail}"], "1-2"));
        for way in ["..", ".", "/", "a/../b", "/a", "a/"] {
            assert!(refused(&["u-{id}-"], &[], way), "{way}");
        }
        assert!(refused(&["u/{id}/"], &[], ""));
        // Without a separator after the placeholder, an identifier may contain any character.
        assert!(!refused(&["u/{id}/"], &["a/{id}.png"], "12.png"));
        assert!(!refused(&[], &["a/{id}"], "urn/x/12"));
        assert!(!refused(&["u/{id}/", "v/{id}/"], &["u/{id}"], "1-2.3"));
        assert!(!refused(
            &["u-{id}-"],
            &[],
            "550e8400-e29b-41d4-a716-446655440000"
        ));
        assert!(refused(&["u-{id}-"], &[], "550e8400-e29b"));
    }

    #[test]
    fn nothing_shows_a_name() {
        let names = names(&["u/{id}/"], &[]);
        assert!(!format!("{:?}", filled(&names, "geheim").unwrap()).contains("geheim"));
        let failure = filled(&names, "geheim/x").unwrap_err();
        assert!(!failure.to_string().contains("geheim"), "{failure}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 3000, ..ProptestConfig::default() })]

        /// No identifier matches the objects of a data subject with a different, ordinary
        /// identifier.
        #[test]
        fn nobody_elses_objects(
            which in prop::sample::subsequence(vec!["s/{id}/", "p/{id}", "p/{id}.x", "p/q/{id}", "p/q/{id}/", "a-{id}-", "{id}/z/"], 1..5),
            value in "[a-z0-9/.q-]{1,6}",
            other in "[a-z0-9@*]{1,4}",
            more in "[a-z0-9/]{0,4}",
        ) {
            // Skip identifiers that start like the literal part of another template.
            if other == value || ["q", "s", "p", "a"].iter().any(|b| other.starts_with(b)) { return Ok(()) }
            let names: Vec<Name> = which.iter().map(|n| Name::parse(n, n.ends_with(['/', '-'])).unwrap()).collect();
            let Ok(places) = fill(&names, &Identifiers::from_iter([("id", value.as_str())])) else { return Ok(()) };
            for name in &names {
                let more = if name.below { more.as_str() } else { "" };
                let object = name.example(&other) + more;
                for place in &places {
                    prop_assert!(!place.at.matches(&object), "{} of {} is {}'s", object, other, value);
                }
            }
        }
    }
}
