//! Builds the MongoDB filters and write statements for a data subject's documents, and attributes
//! results to data subjects.
//!
//! The input is an erasure rule for one collection. Its `where` fields (`rule.fields`) must hold
//! the data subject's identifiers, and its `only` fields must hold fixed values. Matching documents
//! are deleted, unless the rule lists `clearFields` to unset or a `takeOut` array to remove the
//! data subject's elements from.
//!
//! No filter built here matches all documents of a collection.

use mongodb::bson::{Bson, Document, doc};

use super::array_elements::{ElementSelector, FieldConditions, one_of};
use super::values::{any_case_patterns, candidate_values, matches_any};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::identifiers::optional_values;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::TargetError;

/// The conditions by which one rule selects one data subject's documents.
#[derive(Clone)]
pub struct SubjectQuery {
    /// The values that the rule's `where` fields may hold for the data subject.
    subject_conditions: FieldConditions,
    /// The rule's `only` filter, which selects a document type.
    only: FieldConditions,
    /// The path of the array from which the data subject's elements are removed.
    take_out: Option<String>,
}

impl SubjectQuery {
    /// Builds the query for a data subject. It matches nothing if the request lacks one of the
    /// rule's identifiers.
    ///
    /// Fails if an identifier is empty.
    pub fn new(rule: &CollectionErasure, identifiers: &Identifiers) -> Result<Self, TargetError> {
        let mut fields = FieldConditions::new();
        for (field, identifier) in &rule.fields {
            let identifier_values = optional_values(identifiers, identifier)?.iter();
            fields.insert(
                field.clone(),
                identifier_values
                    .flat_map(|value| candidate_values(value))
                    .collect(),
            );
        }
        Ok(Self::from_conditions(rule, fields))
    }

    /// Builds a query from explicit values for the rule's `where` fields.
    pub fn from_conditions(rule: &CollectionErasure, subject_conditions: FieldConditions) -> Self {
        let only = rule.only.iter();
        Self {
            subject_conditions,
            only: only
                .map(|(f, value)| (f.clone(), only_filter_values(value)))
                .collect(),
            take_out: rule.take_out.clone(),
        }
    }

    /// Returns the values that a `where` field may hold for the data subject.
    #[must_use]
    pub fn values(&self, field: &str) -> &[Bson] {
        self.subject_conditions
            .get(field)
            .map_or(&[], Vec::as_slice)
    }

    pub fn add_values(&mut self, field: &str, added: impl Iterator<Item = Bson>) {
        let values = self.subject_conditions.entry(field.to_owned()).or_default();
        for value in added {
            if !values.contains(&value) {
                values.push(value);
            }
        }
    }

    /// Returns the selector for the data subject's array elements, if the rule sets `takeOut`.
    #[must_use]
    pub fn element_selector(&self) -> Option<ElementSelector<'_>> {
        let conditions = self.subject_conditions.iter().chain(&self.only);
        Some(ElementSelector::new(self.take_out.as_deref()?, conditions))
    }

    /// Returns the filter for the data subject's documents.
    #[must_use]
    pub fn filter(&self) -> Document {
        if let Some(selector) = self
            .element_selector()
            .filter(ElementSelector::needs_elem_match)
        {
            return selector.filter();
        }
        let fields = self.subject_conditions.iter().chain(&self.only);
        fields
            .map(|(field, values)| (field.clone(), one_of(values)))
            .collect()
    }

    /// Returns whether the values of the `where` fields suffice to attribute a document to a data
    /// subject.
    #[must_use]
    pub fn is_attributable_by_fields(&self) -> bool {
        !self
            .element_selector()
            .is_some_and(|selector| selector.needs_elem_match())
    }

    /// Returns whether these values of the `where` fields, in the order of [`group_by_fields`],
    /// belong to the data subject.
    #[must_use]
    pub fn matches_fields(&self, actual: &[Bson]) -> bool {
        self.subject_conditions.len() == actual.len()
            && (self.subject_conditions.values().zip(actual))
                .all(|(candidates, actual)| matches_any(actual, candidates))
    }
}

/// Returns the BSON values that match a value of the rule's `only` filter.
#[must_use]
pub fn only_filter_values(value: &str) -> Vec<Bson> {
    let mut candidates = candidate_values(value);
    candidates.extend(value.parse::<bool>().ok().map(Bson::from));
    candidates
}

/// Merges the queries into one if the rule has a single `where` field, because one `$in` list is
/// faster than many `$or` branches.
fn merge_queries(queries: &[&SubjectQuery]) -> Option<SubjectQuery> {
    let (first, others) = queries.split_first()?;
    if first.subject_conditions.len() != 1 {
        return None;
    }
    let mut merged = (*first).clone();
    for (field, values) in others.iter().flat_map(|query| &query.subject_conditions) {
        merged
            .subject_conditions
            .entry(field.clone())
            .or_default()
            .extend_from_slice(values);
    }
    Some(merged)
}

/// Returns a filter for the documents of any of the data subjects. It matches nothing if `queries`
/// is empty.
#[must_use]
pub fn batch_filter(queries: &[&SubjectQuery]) -> Document {
    if queries.is_empty() {
        return doc! {"_id": one_of(&[])};
    }
    merge_queries(queries).map_or_else(
        || {
            let filters: Vec<Document> = queries.iter().map(|query| query.filter()).collect();
            doc! {"$or": filters}
        },
        |merged| merged.filter(),
    )
}

/// Returns [`batch_filter`] with email addresses in any letter case, including those that no
/// document has yet. No index serves it, so use it only to narrow another filter.
#[must_use]
pub fn any_case_filter(queries: &[&SubjectQuery]) -> Document {
    let mut widened = match merge_queries(queries) {
        Some(merged) => vec![merged],
        None => queries.iter().copied().cloned().collect(),
    };
    for query in &mut widened {
        for values in query.subject_conditions.values_mut() {
            values.extend(any_case_patterns(values));
        }
    }
    batch_filter(&Vec::from_iter(&widened))
}

/// Restricts a filter to documents that are not yet erased. With `clearFields`, these still have at
/// least one of the fields.
#[must_use]
pub fn restrict_to_unerased(rule: &CollectionErasure, filter: Document) -> Document {
    if rule.clear_fields.is_empty() {
        return filter;
    }
    let cleared = rule.clear_fields.iter();
    let field_exists: Vec<Document> = cleared
        .map(|field| doc! {field: {"$exists": true}})
        .collect();
    doc! {"$and": [filter, {"$or": field_exists}]}
}

/// Returns a `$project` stage that keeps only `field`.
#[must_use]
pub fn project_field(field: &str) -> Document {
    let mut fields = doc! {field: 1};
    if field.split('.').next() != Some("_id") {
        fields.insert("_id", 0);
    }
    doc! {"$project": fields}
}

/// Returns a `$group` stage that counts documents by the values of the rule's `where` fields.
#[must_use]
pub fn group_by_fields(rule: &CollectionErasure) -> Document {
    let fields: Vec<String> = rule
        .fields
        .keys()
        .map(|field| format!("${field}"))
        .collect();
    doc! {"$group": {"_id": fields, "count": {"$sum": 1}}}
}

/// Returns the write statements that apply a rule to a batch of data subjects.
#[must_use]
pub fn erase_statements(rule: &CollectionErasure, queries: &[&SubjectQuery]) -> Vec<Document> {
    if rule.take_out.is_none() {
        return vec![delete_or_unset_statement(
            rule,
            restrict_to_unerased(rule, batch_filter(queries)),
        )];
    }
    let merged = merge_queries(queries);
    let selectors = merged
        .iter()
        .chain(queries.iter().copied().filter(|_| merged.is_none()));
    let selectors = selectors.filter_map(SubjectQuery::element_selector);
    selectors
        .flat_map(|selector| selector.statements())
        .collect()
}

/// Returns the statement that deletes the matching documents or clears their fields.
fn delete_or_unset_statement(rule: &CollectionErasure, filter: Document) -> Document {
    let collation = doc! {"locale": "simple"};
    if rule.clear_fields.is_empty() {
        return doc! {"q": filter, "limit": 0, "collation": collation};
    }
    // Unlike the `$unset` operator, the pipeline stage also reaches into arrays.
    let unset = doc! {"$unset": outermost_fields(&rule.clear_fields)};
    doc! {"q": filter, "u": [unset], "multi": true, "collation": collation}
}

/// Drops the fields that are nested in other listed fields, because the server rejects overlapping
/// paths.
fn outermost_fields(fields: &[String]) -> Vec<String> {
    let is_nested_in = |field: &str, other: &str| {
        let rest = field.strip_prefix(other);
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    let outer = fields
        .iter()
        .filter(|field| !fields.iter().any(|other| is_nested_in(field, other)));
    outer.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_shared::target_error::FailureReason;

    fn rule(fields: &[(&str, &str)], clear_fields: &[&str]) -> CollectionErasure {
        CollectionErasure {
            collection: "orders".into(),
            fields: fields
                .iter()
                .map(|(f, i)| ((*f).into(), (*i).into()))
                .collect(),
            clear_fields: clear_fields.iter().map(|f| (*f).into()).collect(),
            ..CollectionErasure::default()
        }
    }

    fn query(rule: &CollectionErasure, identifiers: &[(&str, &str)]) -> SubjectQuery {
        SubjectQuery::new(rule, &identifiers.iter().copied().collect()).unwrap()
    }

    #[test]
    fn every_field_must_match() {
        let rule = rule(&[("to", "mail"), ("shop.id", "id")], &[]);
        let subject = query(&rule, &[("id", "7"), ("mail", "a@b.c")]);
        let id = Bson::Int64(7);
        let filter = doc! {"shop.id": {"$in": ["7", id.clone()]}, "to": {"$in": ["a@b.c"]}};
        assert_eq!(subject.filter(), filter);
        assert_eq!(
            batch_filter(&[&subject, &subject]),
            doc! {"$or": [filter.clone(), filter]}
        );
        assert!(subject.matches_fields(&[id.clone(), "a@b.c".into()]));
        assert!(
            !subject.matches_fields(&[id.clone(), Bson::Null])
                && !subject.matches_fields(&[id])
                && !subject.matches_fields(&[])
        );
        let expected = doc! {"$group": {"_id": ["$shop.id", "$to"], "count": {"$sum": 1}}};
        assert_eq!(group_by_fields(&rule), expected);
    }

    #[test]
    fn merges_single_field_queries_into_one_in_list() {
        let rule = rule(&[("to", "mail")], &[]);
        let (first, second) = (
            query(&rule, &[("mail", "a")]),
            query(&rule, &[("mail", "b")]),
        );
        assert_eq!(
            batch_filter(&[&first, &second]),
            doc! {"to": {"$in": ["a", "b"]}}
        );
        assert_eq!(batch_filter(&[]), doc! {"_id": {"$in": []}});
    }

    #[test]
    fn only_filter_restricts_documents_and_elements() {
        let mut rule = rule(&[("members.id", "id")], &[]);
        rule.only = [("members.type".into(), "customer".into())].into();
        let (first, second) = (query(&rule, &[("id", "a")]), query(&rule, &[("id", "b")]));
        let both = doc! {"members.id": {"$in": ["a", "b"]}, "members.type": {"$in": ["customer"]}};
        assert_eq!(batch_filter(&[&first, &second]), both);
        assert!(first.is_attributable_by_fields());
        assert_eq!(only_filter_values("true").last(), Some(&true.into()));
        // With `takeOut`, both conditions must hold for the same element.
        rule.take_out = Some("members".into());
        let (first, second) = (query(&rule, &[("id", "a")]), query(&rule, &[("id", "b")]));
        assert!(!first.is_attributable_by_fields());
        let element = doc! {"id": {"$in": ["a", "b"]}, "type": {"$in": ["customer"]}};
        let list = doc! {"members": {"$elemMatch": element.clone()}};
        let filter = batch_filter(&[&first, &second]);
        assert_eq!(filter.get_array("$or").unwrap()[0], list.into());
        let statements = erase_statements(&rule, &[&first, &second]);
        let pull = doc! {"$pull": {"members": element}};
        assert_eq!(statements[0].get_document("u").unwrap(), &pull);
    }

    #[test]
    fn missing_identifier_matches_nothing_and_empty_one_is_rejected() {
        let rule = rule(&[("to", "mail"), ("id", "id")], &[]);
        let query =
            |subject: &[(&str, &str)]| SubjectQuery::new(&rule, &subject.iter().copied().collect());
        let filter = query(&[("id", "7")]).unwrap().filter();
        assert_eq!(filter.get("to"), Some(&one_of(&[])));
        let error = query(&[("id", "7"), ("mail", " ")]).err();
        assert_eq!(error.unwrap().reason, FailureReason::Identifier);
    }

    #[test]
    fn cleared_documents_no_longer_match() {
        let rule = rule(&[("id", "id")], &["a", "a.b", "ab"]);
        let field_exists = doc! {"$or": [
            {"a": {"$exists": true}}, {"a.b": {"$exists": true}}, {"ab": {"$exists": true}}
        ]};
        assert_eq!(
            restrict_to_unerased(&rule, doc! {"id": 1}),
            doc! {"$and": [{"id": 1}, field_exists]}
        );
        let update = delete_or_unset_statement(&rule, doc! {"id": 1});
        assert_eq!(
            update.get_array("u").unwrap()[0],
            doc! {"$unset": ["a", "ab"]}.into()
        );
    }
}
