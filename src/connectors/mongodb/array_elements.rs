//! Builds the MongoDB filters and updates that remove one data subject's elements from an array
//! that several people share, such as the members of a chat. An erasure rule requests this by
//! naming the array in `takeOut`.
//!
//! Documents can differ in where they have arrays. In the path `chat.members`, both `chat` and
//! `members` can hold an array or a single value, which counts as an array of one. Each such
//! combination is a shape, and needs its own update statement.
//!
//! The server applies each update to the current version of the document, so elements that are
//! added concurrently are preserved.

use std::collections::BTreeMap;

use mongodb::bson::{Bson, Document, doc};

use super::values::matches_any;
use crate::shared_documents::relative_path;

/// Maximum number of segments in a `takeOut` path. Each segment doubles the number of shapes.
pub const MAX_PATH_SEGMENTS: usize = 4;

/// The accepted values of each field. Every field must hold one of its values.
pub type FieldConditions = BTreeMap<String, Vec<Bson>>;

/// Each segment of the array's path, with whether the document has an array there.
type PathShape<'s> = [(&'s str, bool)];

/// Selects a data subject's elements in an array.
pub struct ElementSelector<'q> {
    path: Vec<&'q str>,
    /// Conditions on an element, by field path relative to the element. The empty path denotes a
    /// scalar element.
    element_conditions: BTreeMap<&'q str, &'q [Bson]>,
    /// Conditions on fields outside of the array.
    outer_conditions: BTreeMap<&'q str, &'q [Bson]>,
}

impl<'q> ElementSelector<'q> {
    /// Creates a selector for the array at `array_path`, by splitting `conditions` into those
    /// inside and outside of the array.
    pub fn new(
        array_path: &'q str,
        conditions: impl Iterator<Item = (&'q String, &'q Vec<Bson>)>,
    ) -> Self {
        let mut selector = Self {
            path: array_path.split('.').collect(),
            element_conditions: BTreeMap::new(),
            outer_conditions: BTreeMap::new(),
        };
        for (field, values) in conditions {
            match relative_path(field, array_path) {
                Some(relative_path) => selector.element_conditions.insert(relative_path, values),
                None => selector.outer_conditions.insert(field, values),
            };
        }
        selector
    }

    /// Returns whether several conditions must hold for the same element, which a plain document
    /// filter cannot express.
    #[must_use]
    pub fn needs_elem_match(&self) -> bool {
        self.element_conditions.len() > 1
    }

    /// Yields every combination of array and non-array segments along the path. See `PathShape`.
    fn shapes(&self) -> impl Iterator<Item = Vec<(&'q str, bool)>> + '_ {
        (0..1_usize << self.path.len()).map(|shape| {
            let names = self.path.iter().enumerate();
            names
                .map(|(n, name)| (*name, shape >> n & 1 == 0))
                .collect()
        })
    }

    /// Returns a filter for the documents that have a matching element.
    #[must_use]
    pub fn filter(&self) -> Document {
        let shapes = self.shapes().map(|shape| self.shape_filter("", &shape));
        let mut filter = self.outer_filter();
        filter.insert("$or", shapes.collect::<Vec<Document>>());
        filter
    }

    /// Returns the update statements that remove the matching elements, one for each shape.
    #[must_use]
    pub fn statements(&self) -> Vec<Document> {
        self.shapes()
            .map(|shape| self.update_statement(&shape))
            .collect()
    }

    fn outer_filter(&self) -> Document {
        let conditions = self.outer_conditions.iter();
        conditions
            .map(|(field, values)| ((*field).to_owned(), one_of(values)))
            .collect()
    }

    /// Returns the condition on a single element.
    fn element_filter(&self) -> Document {
        match self.element_conditions.get("") {
            Some(values) => doc! {"$in": values.to_vec()},
            None => self
                .element_conditions
                .iter()
                .map(|(field, values)| ((*field).to_owned(), one_of(values)))
                .collect(),
        }
    }

    /// Returns a filter for the object at `prefix`, which matches if `shape` leads from there to a
    /// matching element.
    fn shape_filter(&self, prefix: &str, shape: &PathShape<'_>) -> Document {
        let mut filter = Document::new();
        let mut path = prefix.to_owned();
        let mut rest = shape;
        while let [(name, is_array), tail @ ..] = rest {
            path = join_path(&path, name);
            if *is_array {
                let inner = if tail.is_empty() {
                    self.element_filter()
                } else {
                    self.shape_filter("", tail)
                };
                filter.insert(path, doc! {"$elemMatch": inner});
                return filter;
            }
            filter.insert(path.clone(), doc! {"$not": {"$type": "array"}});
            rest = tail;
        }
        for (field, values) in &self.element_conditions {
            if field.is_empty() {
                let single = doc! {"$not": {"$type": "array"}, "$in": values.to_vec()};
                filter.insert(path.clone(), single);
            } else {
                filter.insert(join_path(&path, field), one_of(values));
            }
        }
        filter
    }

    /// Returns the update for documents of one shape: `$pull` if the last segment is an array, and
    /// otherwise `$unset`.
    fn update_statement(&self, shape: &PathShape<'_>) -> Document {
        let (mut path, mut array_filters) = (String::new(), Vec::new());
        let (mut rest, mut is_array) = (shape, false);
        while let [(name, segment_is_array), tail @ ..] = rest {
            path = join_path(&path, name);
            is_array = *segment_is_array;
            if is_array && !tail.is_empty() {
                // Descend only into matching elements. Others may lack the rest of the path, which
                // would make the update fail.
                let filter_name = format!("e{}", array_filters.len());
                path = format!("{path}.$[{filter_name}]");
                array_filters.push(self.shape_filter(&filter_name, tail));
            }
            rest = tail;
        }
        let update = if is_array {
            doc! {"$pull": {path: self.element_filter()}}
        } else {
            doc! {"$unset": {path: ""}}
        };
        let filter = doc! {"$and": [self.outer_filter(), self.shape_filter("", shape)]};
        let mut statement =
            doc! {"q": filter, "u": update, "multi": true, "collation": {"locale": "simple"}};
        if !array_filters.is_empty() {
            statement.insert("arrayFilters", array_filters);
        }
        statement
    }

    /// Reduces a document to its `_id` and the data subject's elements. Returns `None` if no
    /// element matches.
    #[must_use]
    pub fn project(&self, mut document: Document) -> Option<Document> {
        let id = document.remove("_id").unwrap_or_default();
        let Bson::Document(retained) = self.retain_matching(document.into(), &self.path)? else {
            return None;
        };
        let mut projected = doc! {"_id": id};
        projected.extend(retained);
        Some(projected)
    }

    fn retain_matching(&self, value: Bson, path: &[&str]) -> Option<Bson> {
        match (value, path) {
            (Bson::Array(items), path) => {
                let retained = items.into_iter().filter_map(|item| match path {
                    [] => self.matches_element(&item).then_some(item),
                    path => self.retain_matching(item, path),
                });
                let retained: Vec<Bson> = retained.collect();
                (!retained.is_empty()).then_some(retained.into())
            }
            (item, []) => self.matches_element(&item).then_some(item),
            (Bson::Document(mut object), [name, tail @ ..]) => {
                let inner = self.retain_matching(object.remove(name)?, tail)?;
                Some(doc! {*name: inner}.into())
            }
            _ => None,
        }
    }

    fn matches_element(&self, element: &Bson) -> bool {
        let mut conditions = self.element_conditions.iter();
        conditions.all(|(field, values)| matches_at_path(element, field, values))
    }
}

/// Returns whether the field at the dotted path `field` within `value` holds one of the
/// `candidates`.
fn matches_at_path(value: &Bson, field: &str, candidates: &[Bson]) -> bool {
    match value {
        value if field.is_empty() => matches_any(value, candidates),
        Bson::Array(items) => items
            .iter()
            .any(|item| matches_at_path(item, field, candidates)),
        Bson::Document(object) => {
            let (name, tail) = field.split_once('.').unwrap_or((field, ""));
            object
                .get(name)
                .is_some_and(|value| matches_at_path(value, tail, candidates))
        }
        _ => false,
    }
}

/// Builds an `$in` condition.
#[must_use]
pub fn one_of(values: &[Bson]) -> Bson {
    doc! {"$in": values.to_vec()}.into()
}

fn join_path(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditions(pairs: &[(&str, &str)]) -> FieldConditions {
        let pairs = pairs.iter();
        pairs
            .map(|(field, value)| ((*field).to_owned(), vec![(*value).into()]))
            .collect()
    }

    #[test]
    fn pulls_from_array_and_unsets_single_value() {
        let ada = conditions(&[("members.email", "ada"), ("town", "x")]);
        let statements = ElementSelector::new("members", ada.iter()).statements();
        let [list, single] = &statements[..] else {
            panic!("{statements:?}")
        };
        let ada = doc! {"email": {"$in": ["ada"]}};
        let town = doc! {"town": {"$in": ["x"]}};
        let elem_match = doc! {"members": {"$elemMatch": ada.clone()}};
        assert_eq!(
            list.get_document("q").unwrap(),
            &doc! {"$and": [town, elem_match]}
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
    fn nested_arrays_use_array_filters() {
        let ada = conditions(&[("teams.members", "ada")]);
        let statements = ElementSelector::new("teams.members", ada.iter()).statements();
        assert_eq!(statements.len(), 4);
        let first = &statements[0];
        let pull = doc! {"$pull": {"teams.$[e0].members": {"$in": ["ada"]}}};
        assert_eq!(first.get_document("u").unwrap(), &pull);
        let array_filters = doc! {"e0.members": {"$elemMatch": {"$in": ["ada"]}}};
        assert_eq!(
            first.get_array("arrayFilters").unwrap(),
            &vec![Bson::from(array_filters)]
        );
    }

    #[test]
    fn projection_excludes_other_subjects() {
        let document = doc! {
            "_id": 7, "address": "Elm Street 1",
            "teams": [
                {"name": "a", "members": [{"email": "bob"}, {"email": ["x", "ada"], "phone": 1}]},
                {"name": "b", "members": [{"email": "bob"}]},
                {"name": "c", "members": {"email": "ada"}},
            ],
        };
        let ada = conditions(&[("teams.members.email", "ada")]);
        let selector = ElementSelector::new("teams.members", ada.iter());
        let teams = [
            doc! {"members": [{"email": ["x", "ada"], "phone": 1}]},
            doc! {"members": {"email": "ada"}},
        ];
        assert_eq!(
            selector.project(document.clone()),
            Some(doc! {"_id": 7, "teams": teams})
        );
        let eve = conditions(&[("teams.members.email", "eve")]);
        assert_eq!(
            ElementSelector::new("teams.members", eve.iter()).project(document),
            None
        );
    }
}
