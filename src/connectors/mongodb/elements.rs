//! Builds the filters and updates for `takeOut` rules, which remove one data subject's elements
//! from a shared array.
//!
//! The server applies each update to the current version of the document, so elements that are
//! added concurrently are preserved. Each segment of the array's path, including the last, may or
//! may not hold an array, and a single value is treated as an array of one. Each such shape needs
//! its own statement.

use std::collections::BTreeMap;

use mongodb::bson::{Bson, Document, doc};

use super::values::has;
use crate::several::within;

/// Maximum number of segments in a `takeOut` path. Each segment doubles the number of shapes.
pub const DEEPEST: usize = 4;

/// The accepted values of each field. Every field must hold one of its values.
pub type Conditions = BTreeMap<String, Vec<Bson>>;

/// Each segment of the array's path, with whether the document has an array there.
type Shape<'s> = [(&'s str, bool)];

/// Selects a data subject's elements in an array.
pub struct Elements<'q> {
    way: Vec<&'q str>,
    /// Conditions on an element, by field path relative to the element. The empty path denotes a
    /// scalar element.
    theirs: BTreeMap<&'q str, &'q [Bson]>,
    /// Conditions on fields outside of the array.
    beside: BTreeMap<&'q str, &'q [Bson]>,
}

impl<'q> Elements<'q> {
    /// Creates a selector for the array at `array_path`, by splitting `conditions` into those
    /// inside and outside of the array.
    pub fn of(list: &'q str, all: impl Iterator<Item = (&'q String, &'q Vec<Bson>)>) -> Self {
        let mut elements = Self {
            way: list.split('.').collect(),
            theirs: BTreeMap::new(),
            beside: BTreeMap::new(),
        };
        for (field, values) in all {
            match within(field, list) {
                Some(own) => elements.theirs.insert(own, values),
                None => elements.beside.insert(field, values),
            };
        }
        elements
    }

    /// Returns whether several conditions must hold for the same element, which a plain document
    /// filter cannot express.
    #[must_use]
    pub fn needs_one(&self) -> bool {
        self.theirs.len() > 1
    }

    fn shapes(&self) -> impl Iterator<Item = Vec<(&'q str, bool)>> + '_ {
        (0..1_usize << self.way.len()).map(|shape| {
            let names = self.way.iter().enumerate();
            names
                .map(|(n, name)| (*name, shape >> n & 1 == 0))
                .collect()
        })
    }

    /// Returns a filter for the documents that have a matching element.
    #[must_use]
    pub fn filter(&self) -> Document {
        let shapes = self.shapes().map(|shape| self.found("", &shape));
        let mut found = self.beside();
        found.insert("$or", shapes.collect::<Vec<Document>>());
        found
    }

    /// Returns the update statements that remove the matching elements, one for each shape.
    #[must_use]
    pub fn statements(&self) -> Vec<Document> {
        self.shapes().map(|shape| self.statement(&shape)).collect()
    }

    fn beside(&self) -> Document {
        let beside = self.beside.iter();
        beside
            .map(|(field, values)| ((*field).to_owned(), one_of(values)))
            .collect()
    }

    /// Returns the condition on a single element.
    fn element(&self) -> Document {
        match self.theirs.get("") {
            Some(values) => doc! {"$in": values.to_vec()},
            None => self
                .theirs
                .iter()
                .map(|(field, values)| ((*field).to_owned(), one_of(values)))
                .collect(),
        }
    }

    /// Returns a filter for the object at `prefix`, which matches if `shape` leads from there to a
    /// matching element.
    fn found(&self, object: &str, way: &Shape<'_>) -> Document {
        let mut found = Document::new();
        let mut at = object.to_owned();
        let mut rest = way;
        while let [(name, is_list), more @ ..] = rest {
            at = joined(&at, name);
            if *is_list {
                let inner = if more.is_empty() {
                    self.element()
                } else {
                    self.found("", more)
                };
                found.insert(at, doc! {"$elemMatch": inner});
                return found;
            }
            found.insert(at.clone(), doc! {"$not": {"$type": "array"}});
            rest = more;
        }
        for (field, values) in &self.theirs {
            if field.is_empty() {
                let single = doc! {"$not": {"$type": "array"}, "$in": values.to_vec()};
                found.insert(at.clone(), single);
            } else {
                found.insert(joined(&at, field), one_of(values));
            }
        }
        found
    }

    fn statement(&self, shape: &Shape<'_>) -> Document {
        let (mut path, mut which) = (String::new(), Vec::new());
        let (mut rest, mut is_list) = (shape, false);
        while let [(name, list), more @ ..] = rest {
            path = joined(&path, name);
            is_list = *list;
            if is_list && !more.is_empty() {
                // Descend only into matching elements. Others may lack the rest of the path, which
                // would make the update fail.
                let object = format!("e{}", which.len());
                path = format!("{path}.$[{object}]");
                which.push(self.found(&object, more));
            }
            rest = more;
        }
        let update = if is_list {
            doc! {"$pull": {path: self.element()}}
        } else {
            doc! {"$unset": {path: ""}}
        };
        let filter = doc! {"$and": [self.beside(), self.found("", shape)]};
        let mut statement =
            doc! {"q": filter, "u": update, "multi": true, "collation": {"locale": "simple"}};
        if !which.is_empty() {
            statement.insert("arrayFilters", which);
        }
        statement
    }

    /// Reduces a document to its `_id` and the data subject's elements. Returns `None` if no
    /// element matches.
    #[must_use]
    pub fn only_theirs(&self, mut document: Document) -> Option<Document> {
        let id = document.remove("_id").unwrap_or_default();
        let Bson::Document(kept) = self.kept(document.into(), &self.way)? else {
            return None;
        };
        let mut whole = doc! {"_id": id};
        whole.extend(kept);
        Some(whole)
    }

    fn kept(&self, value: Bson, way: &[&str]) -> Option<Bson> {
        match (value, way) {
            (Bson::Array(all), way) => {
                let kept = all.into_iter().filter_map(|one| match way {
                    [] => self.is_theirs(&one).then_some(one),
                    way => self.kept(one, way),
                });
                let kept: Vec<Bson> = kept.collect();
                (!kept.is_empty()).then_some(kept.into())
            }
            (one, []) => self.is_theirs(&one).then_some(one),
            (Bson::Document(mut object), [name, more @ ..]) => {
                let inner = self.kept(object.remove(name)?, more)?;
                Some(doc! {*name: inner}.into())
            }
            _ => None,
        }
    }

    fn is_theirs(&self, element: &Bson) -> bool {
        let mut theirs = self.theirs.iter();
        theirs.all(|(field, values)| has_at(element, field, values))
    }
}

/// Returns whether the field at the dotted path `field` within `value` holds one of the
/// `candidates`.
fn has_at(value: &Bson, field: &str, wanted: &[Bson]) -> bool {
    match value {
        value if field.is_empty() => has(value, wanted),
        Bson::Array(all) => all.iter().any(|one| has_at(one, field, wanted)),
        Bson::Document(object) => {
            let (name, more) = field.split_once('.').unwrap_or((field, ""));
            object
                .get(name)
                .is_some_and(|value| has_at(value, more, wanted))
        }
        _ => false,
    }
}

/// Builds an `$in` condition.
#[must_use]
pub fn one_of(values: &[Bson]) -> Bson {
    doc! {"$in": values.to_vec()}.into()
}

fn joined(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(all: &[(&str, &str)]) -> Conditions {
        let all = all.iter();
        all.map(|(field, value)| ((*field).to_owned(), vec![(*value).into()]))
            .collect()
    }

    #[test]
    fn a_person_is_taken_out_of_a_list_and_a_list_of_one() {
        let ada = conditions(&[("members.email", "ada"), ("town", "x")]);
        let statements = Elements::of("members", ada.iter()).statements();
        let [list, single] = &statements[..] else {
            panic!("{statements:?}")
        };
        let ada = doc! {"email": {"$in": ["ada"]}};
        let town = doc! {"town": {"$in": ["x"]}};
        let found = doc! {"members": {"$elemMatch": ada.clone()}};
        assert_eq!(
            list.get_document("q").unwrap(),
            &doc! {"$and": [town, found]}
        );
        assert_eq!(
            list.get_document("u").unwrap(),
            &doc! {"$pull": {"members": ada}}
        );
        assert_eq!(
            single.get_document("u").unwrap(),
            &doc! {"$unset": {"members": ""}}
        );
    }

    #[test]
    fn lists_within_lists_are_gone_through_where_the_person_is() {
        let ada = conditions(&[("teams.members", "ada")]);
        let statements = Elements::of("teams.members", ada.iter()).statements();
        assert_eq!(statements.len(), 4);
        let first = &statements[0];
        let pull = doc! {"$pull": {"teams.$[e0].members": {"$in": ["ada"]}}};
        assert_eq!(first.get_document("u").unwrap(), &pull);
        let which = doc! {"e0.members": {"$elemMatch": {"$in": ["ada"]}}};
        assert_eq!(
            first.get_array("arrayFilters").unwrap(),
            &vec![Bson::from(which)]
        );
    }

    #[test]
    fn a_copy_has_nobody_else() {
        let document = doc! {
            "_id": 7, "address": "Elm Street 1",
            "teams": [
                {"name": "a", "members": [{"email": "bob"}, {"email": ["x", "ada"], "phone": 1}]},
                {"name": "b", "members": [{"email": "bob"}]},
                {"name": "c", "members": {"email": "ada"}},
            ],
        };
        let ada = conditions(&[("teams.members.email", "ada")]);
        let elements = Elements::of("teams.members", ada.iter());
        let teams = [
            doc! {"members": [{"email": ["x", "ada"], "phone": 1}]},
            doc! {"members": {"email": "ada"}},
        ];
        assert_eq!(
            elements.only_theirs(document.clone()),
            Some(doc! {"_id": 7, "teams": teams})
        );
        let eve = conditions(&[("teams.members.email", "eve")]);
        assert_eq!(
            Elements::of("teams.members", eve.iter()).only_theirs(document),
            None
        );
    }
}
