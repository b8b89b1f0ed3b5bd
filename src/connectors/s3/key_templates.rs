//! Parses prefix and object key templates, such as `uploads/{customerId}/`, and expands them for
//! one data subject.
//!
//! Only placeholders are special in these templates. An identifier that could match another data
//! subject's objects is rejected. Errors and `Debug` output never contain an expanded key.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::templates::{Overmatch, combine_spellings, identifier_combinations};
use domicile_buckets::ObjectPath;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A template for a key prefix or a complete object key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectKeyTemplate {
    /// The template as written in the workflow.
    pub text: String,
    /// The literal text before the first placeholder.
    pub head: String,
    /// Each placeholder's identifier name and the literal text that follows it.
    parts: Vec<(String, String)>,
    /// Whether the template matches every key that starts with it.
    pub is_prefix: bool,
}

/// The objects that one template matches for one data subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectLocation {
    pub template_index: usize,
    pub path: ObjectPath,
}

impl ObjectKeyTemplate {
    /// Parses a template. Fails if it has no placeholder or violates the CRD's validation rules.
    pub fn parse(text: &str, is_prefix: bool) -> anyhow::Result<Self> {
        let mut segments = text.split('{');
        let head = segments.next().unwrap_or_default().to_owned();
        let mut parts = Vec::new();
        for segment in segments {
            let part = segment.split_once('}');
            let (name, after) = part.ok_or_else(|| {
                anyhow::anyhow!("invalid object key template {text}: '{{' has no matching '}}'")
            })?;
            parts.push((name.to_owned(), after.to_owned()));
        }
        let last = parts.len().saturating_sub(1);
        anyhow::ensure!(
            !parts.is_empty(),
            "invalid object key template {text}: it has no placeholder, so it would match the same objects for every data subject"
        );
        let mut ends = parts.iter().enumerate();
        anyhow::ensure!(
            ends.all(|(i, (_, after))| !after.is_empty() || i == last && !is_prefix),
            "invalid object key template {text}: a placeholder must be followed by a separator, otherwise it would also match other data \
             subjects' objects"
        );
        anyhow::ensure!(
            !head.contains('}') && !parts.iter().any(|(_, after)| after.contains('}')),
            "invalid object key template {text}: '}}' has no matching '{{'"
        );
        Ok(Self {
            text: text.to_owned(),
            head,
            parts,
            is_prefix,
        })
    }

    /// Substitutes a value for each placeholder.
    fn substitute<'v>(&self, value: impl Fn(&str) -> &'v str) -> String {
        let parts = self
            .parts
            .iter()
            .flat_map(|(name, after)| [value(name), after.as_str()]);
        std::iter::once(self.head.as_str()).chain(parts).collect()
    }

    fn placeholder_names(&self) -> Vec<String> {
        let names = BTreeSet::from_iter(self.parts.iter().map(|(name, _)| name.clone()));
        Vec::from_iter(names)
    }

    /// Returns the keys or prefixes that legal holds protect.
    pub fn expand_held(&self, held: &[Identifiers]) -> Vec<ObjectPath> {
        let names = self.placeholder_names();
        let combinations = held.iter().flat_map(|held| combine_spellings(held, &names));
        let paths = combinations.map(|values| ObjectPath {
            path: self.substitute(|name| values.get(name).map_or("", String::as_str)),
            is_prefix: self.is_prefix,
        });
        paths.collect()
    }

    /// Returns the ways in which a prefix can match other data subjects' objects.
    pub fn overmatches(&self) -> impl Iterator<Item = Overmatch> {
        let parts = self.parts.iter().filter(|_| self.is_prefix);
        parts.map(|(name, after)| {
            let longer = format!("ada{after}lovelace");
            Overmatch::longer_identifier("prefix", &self.text, name, (after, &longer))
        })
    }

    /// Returns the key or prefix in which every placeholder is `identifier`.
    #[must_use]
    pub fn example_key(&self, identifier: &str) -> String {
        self.substitute(|_| identifier)
    }

    /// Extracts the identifiers from a path that has this template's form. Each identifier ends
    /// where the following literal begins.
    ///
    /// If the path is a prefix but the template is for a complete key, the last identifier may be
    /// incomplete, and is omitted.
    fn extract_identifiers<'p>(&self, path: &'p str, path_is_prefix: bool) -> Option<Vec<&'p str>> {
        let mut rest = path.strip_prefix(self.head.as_str())?;
        let mut values = Vec::with_capacity(self.parts.len());
        let last = self.parts.len().saturating_sub(1);
        for (i, (_, after)) in self.parts.iter().enumerate() {
            let (value, remainder) = if i == last && !self.is_prefix {
                if path_is_prefix {
                    break;
                }
                (rest.strip_suffix(after.as_str())?, "")
            } else {
                rest.split_once(after.as_str())?
            };
            values.push(value);
            rest = remainder;
        }
        Some(values)
    }
}

/// Returns the locations of a data subject's objects. Fails if an identifier is missing or could
/// match another data subject's objects.
pub fn expand_locations(
    templates: &[ObjectKeyTemplate],
    identifiers: &Identifiers,
) -> Result<Vec<ObjectLocation>, TargetError> {
    let mut locations = Vec::new();
    for (template_index, name) in templates.iter().enumerate() {
        let required = name.placeholder_names();
        for combination in identifier_combinations(identifiers, &required)? {
            let path = name.substitute(|name| combination.get(name).map_or("", String::as_str));
            let own_values: BTreeSet<&str> = combination.values().map(String::as_str).collect();
            if !is_traversal_safe(&own_values)
                || may_match_others(templates, &path, name.is_prefix, &own_values)
            {
                return Err(TargetError::new(
                    FailureReason::Identifier,
                    format!(
                        "object key template {} could match another data subject's objects: the request's {} contains a separator or a path \
                         segment from this target's templates. Erase this data subject from the bucket manually",
                        name.text,
                        required.join(" and ")
                    ),
                ));
            }
            locations.push(ObjectLocation {
                template_index,
                path: ObjectPath {
                    path,
                    is_prefix: name.is_prefix,
                },
            });
        }
    }
    Ok(locations)
}

/// Returns whether no value has an empty, `.` or `..` path segment. URLs and file-backed object
/// stores would resolve such segments.
fn is_traversal_safe(values: &BTreeSet<&str>) -> bool {
    let is_special = |part: &str| matches!(part, "" | "." | "..");
    !values.iter().any(|value| value.split('/').any(is_special))
}

/// Returns whether this path could belong to another data subject, or be a prefix of their objects.
fn may_match_others(
    templates: &[ObjectKeyTemplate],
    path: &str,
    is_prefix: bool,
    own_values: &BTreeSet<&str>,
) -> bool {
    // Hyphens in a UUID are safe, because no other identifier is a prefix of a UUID.
    let is_own = |value: &str| {
        own_values.contains(value)
            || own_values.iter().any(|own_values| {
                own_values.len() == 36
                    && own_values.starts_with(value)
                    && Uuid::try_parse(own_values).is_ok()
            })
    };
    templates.iter().any(|template| {
        let covers_template = is_prefix && template.head.starts_with(path);
        covers_template
            || template
                .extract_identifiers(path, is_prefix)
                .is_some_and(|extracted| !extracted.into_iter().all(is_own))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse_templates(prefixes: &[&str], objects: &[&str]) -> Vec<ObjectKeyTemplate> {
        let prefixes = prefixes.iter().map(|p| ObjectKeyTemplate::parse(p, true));
        let objects = objects.iter().map(|o| ObjectKeyTemplate::parse(o, false));
        prefixes
            .chain(objects)
            .collect::<anyhow::Result<_>>()
            .unwrap()
    }

    fn expand(
        templates: &[ObjectKeyTemplate],
        id: &str,
    ) -> Result<Vec<ObjectLocation>, TargetError> {
        expand_locations(
            templates,
            &Identifiers::from_iter([("id", id), ("mail", "a.b@c.org")]),
        )
    }

    #[test]
    fn expands_templates_to_locations() {
        let templates = parse_templates(
            &["u/{id}/"],
            &["a/{id}.png", "m/{mail}.json", "m/{mail}.txt"],
        );
        let locations = expand(&templates, "12").unwrap();
        let paths: Vec<&str> = locations.iter().map(|p| p.path.path.as_str()).collect();
        assert_eq!(
            paths,
            ["u/12/", "a/12.png", "m/a.b@c.org.json", "m/a.b@c.org.txt"]
        );
        assert!(locations[0].path.matches("u/12/") && locations[0].path.matches("u/12/a/b"));
        for other in ["u/12", "u/123/a", "u/1/2", "xu/12/", "a/12.png", ""] {
            assert!(!locations[0].path.matches(other), "{other}");
        }
        assert!(locations[1].path.matches("a/12.png") && !locations[1].path.matches("a/12.png2"));
        // Glob characters are literal.
        assert_eq!(
            expand(&templates, "*?[a]").unwrap()[0].path.path,
            "u/*?[a]/"
        );
    }

    #[test]
    fn rejects_invalid_or_ambiguous_templates() {
        for bad in ["", "a/", "a/{id", "a/{id}{b}/", "a}/{id}/", "a/{id}/}"] {
            assert!(
                ObjectKeyTemplate::parse(bad, true).is_err()
                    && ObjectKeyTemplate::parse(bad, false).is_err(),
                "{bad}"
            );
        }
        assert!(
            ObjectKeyTemplate::parse("a/{id}", true).is_err()
                && ObjectKeyTemplate::parse("a/{id}", false).is_ok()
        );
    }

    #[test]
    fn rejects_identifiers_that_could_match_others() {
        let is_rejected = |prefixes: &[&str], objects: &[&str], id: &str| {
            let result = expand(&parse_templates(prefixes, objects), id);
            result.is_err_and(|f| f.reason == FailureReason::Identifier)
        };
        assert!(is_rejected(&["u/{id}/"], &[], "12/34"));
        assert!(is_rejected(&["u/{id}/", "u/b/{id}/"], &[], "b"));
        assert!(is_rejected(&["u/{id}/", "u/b/c/{id}/"], &[], "b"));
        assert!(is_rejected(&["{id}/", "all/{id}/"], &[], "all"));
        assert!(is_rejected(&["u/{id}/"], &["u/{id}"], "12/34"));
        assert!(is_rejected(&[], &["a/{id}", "a/{id}.png"], "12.png"));
        assert!(is_rejected(&[], &["a/{id}-{mail}"], "1-2"));
        for traversal in ["..", ".", "/", "a/../b", "/a", "a/"] {
            assert!(is_rejected(&["u-{id}-"], &[], traversal), "{traversal}");
        }
        assert!(is_rejected(&["u/{id}/"], &[], ""));
        // Without a separator after the placeholder, an identifier may contain any character.
        assert!(!is_rejected(&["u/{id}/"], &["a/{id}.png"], "12.png"));
        assert!(!is_rejected(&[], &["a/{id}"], "urn/x/12"));
        assert!(!is_rejected(&["u/{id}/", "v/{id}/"], &["u/{id}"], "1-2.3"));
        assert!(!is_rejected(
            &["u-{id}-"],
            &[],
            "550e8400-e29b-41d4-a716-446655440000"
        ));
        assert!(is_rejected(&["u-{id}-"], &[], "550e8400-e29b"));
    }

    #[test]
    fn debug_output_and_errors_hide_keys() {
        let templates = parse_templates(&["u/{id}/"], &[]);
        assert!(!format!("{:?}", expand(&templates, "geheim").unwrap()).contains("geheim"));
        let failure = expand(&templates, "geheim/x").unwrap_err();
        assert!(!failure.to_string().contains("geheim"), "{failure}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 750, ..ProptestConfig::default() })]

        /// No identifier matches the objects of a data subject with a different, ordinary
        /// identifier.
        #[test]
        fn never_matches_objects_of_other_subjects(
            texts in prop::sample::subsequence(vec!["s/{id}/", "p/{id}", "p/{id}.x", "p/q/{id}", "p/q/{id}/", "a-{id}-", "{id}/z/"], 1..5),
            value in "[a-z0-9/.q-]{1,6}",
            other in "[a-z0-9@*]{1,4}",
            suffix in "[a-z0-9/]{0,4}",
        ) {
            // Skip identifiers that start like the literal part of another template.
            if other == value || ["q", "s", "p", "a"].iter().any(|b| other.starts_with(b)) { return Ok(()) }
            let templates: Vec<ObjectKeyTemplate> = texts.iter().map(|n| ObjectKeyTemplate::parse(n, n.ends_with(['/', '-'])).unwrap()).collect();
            let Ok(locations) = expand_locations(&templates, &Identifiers::from_iter([("id", value.as_str())])) else { return Ok(()) };
            for template in &templates {
                let suffix = if template.is_prefix { suffix.as_str() } else { "" };
                let object = template.example_key(&other) + suffix;
                for location in &locations {
                    prop_assert!(!location.path.matches(&object), "{} of {} is {}'s", object, other, value);
                }
            }
        }
    }
}
