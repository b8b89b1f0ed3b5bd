//! Builds the filters and write statements for a data subject's documents, and attributes results
//! to data subjects.
//!
//! No filter built here matches all documents of a collection.

use mongodb::bson::{Bson, Document, doc};

use super::elements::{Conditions, Elements, one_of};
use super::values::{has, values};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::needs::optional_values;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Identifiers;

/// The conditions by which one rule selects one data subject's documents.
#[derive(Clone)]
pub struct Query {
    /// The values that the rule's `where` fields may hold for the data subject.
    person: Conditions,
    /// The rule's `only` filter, which selects a document type.
    only: Conditions,
    /// The path of the array from which the data subject's elements are removed.
    take_out: Option<String>,
}

impl Query {
    /// Builds the query for a data subject. It matches nothing if the request lacks one of the
    /// rule's identifiers.
    ///
    /// Fails if an identifier is empty.
    pub fn of(rule: &CollectionErasure, person: &Identifiers) -> Result<Self, TargetError> {
        let mut fields = Conditions::new();
        for (field, identifier) in &rule.fields {
            let all = optional_values(person, identifier)?.iter();
            fields.insert(field.clone(), all.flat_map(|value| values(value)).collect());
        }
        Ok(Self::with(rule, fields))
    }

    /// Builds a query from explicit values for the rule's `where` fields.
    pub fn with(rule: &CollectionErasure, person: Conditions) -> Self {
        let only = rule.only.iter();
        Self {
            person,
            only: only.map(|(f, value)| (f.clone(), kind(value))).collect(),
            take_out: rule.take_out.clone(),
        }
    }

    /// Returns the selector for the data subject's array elements, if the rule sets `takeOut`.
    #[must_use]
    pub fn elements(&self) -> Option<Elements<'_>> {
        let all = self.person.iter().chain(&self.only);
        Some(Elements::of(self.take_out.as_deref()?, all))
    }

    /// Returns the filter for the data subject's documents.
    #[must_use]
    pub fn filter(&self) -> Document {
        if let Some(elements) = self.elements().filter(Elements::needs_one) {
            return elements.filter();
        }
        let fields = self.person.iter().chain(&self.only);
        fields
            .map(|(field, values)| (field.clone(), one_of(values)))
            .collect()
    }

    /// Returns whether the values of the `where` fields suffice to attribute a document to a data
    /// subject.
    #[must_use]
    pub fn is_told_by_fields(&self) -> bool {
        !self.elements().is_some_and(|elements| elements.needs_one())
    }

    /// Returns whether these values of the `where` fields, in the order of [`group_by_fields`],
    /// belong to the data subject.
    #[must_use]
    pub fn has(&self, found: &[Bson]) -> bool {
        self.person.len() == found.len()
            && (self.person.values().zip(found)).all(|(wanted, found)| has(found, wanted))
    }
}

/// Returns the BSON values that match a value of the rule's `only` filter.
#[must_use]
pub fn kind(value: &str) -> Vec<Bson> {
    let mut all = values(value);
    all.extend(value.parse::<bool>().ok().map(Bson::from));
    all
}

/// Merges the queries into one if the rule has a single `where` field, because one `$in` list is
/// faster than many `$or` branches.
fn together(queries: &[&Query]) -> Option<Query> {
    let (first, others) = queries.split_first()?;
    if first.person.len() != 1 {
        return None;
    }
    let mut all = (*first).clone();
    for (field, values) in others.iter().flat_map(|query| &query.person) {
        all.person
            .entry(field.clone())
            .or_default()
            .extend_from_slice(values);
    }
    Some(all)
}

/// Returns a filter for the documents of any of the data subjects. It matches nothing if `queries`
/// is empty.
#[must_use]
pub fn any_of(queries: &[&Query]) -> Document {
    if queries.is_empty() {
        return doc! {"_id": one_of(&[])};
    }
    together(queries).map_or_else(
        || {
            let each: Vec<Document> = queries.iter().map(|query| query.filter()).collect();
            doc! {"$or": each}
        },
        |all| all.filter(),
    )
}

/// Restricts a filter to documents that are not yet erased. With `clearFields`, these still have at
/// least one of the fields.
#[must_use]
pub fn undone(rule: &CollectionErasure, filter: Document) -> Document {
    if rule.clear_fields.is_empty() {
        return filter;
    }
    let cleared = rule.clear_fields.iter();
    let there: Vec<Document> = cleared
        .map(|field| doc! {field: {"$exists": true}})
        .collect();
    doc! {"$and": [filter, {"$or": there}]}
}

/// Returns a `$group` stage that counts documents by the values of the rule's `where` fields.
#[must_use]
pub fn by_fields(rule: &CollectionErasure) -> Document {
    let fields: Vec<String> = rule
        .fields
        .keys()
        .map(|field| format!("${field}"))
        .collect();
    doc! {"$group": {"_id": fields, "count": {"$sum": 1}}}
}

/// Returns the write statements that apply a rule to a batch of data subjects.
#[must_use]
pub fn statements(rule: &CollectionErasure, people: &[&Query]) -> Vec<Document> {
    if rule.take_out.is_none() {
        return vec![statement(rule, undone(rule, any_of(people)))];
    }
    let all = together(people);
    let each = all
        .iter()
        .chain(people.iter().copied().filter(|_| all.is_none()));
    let each = each.filter_map(Query::elements);
    each.flat_map(|elements| elements.statements()).collect()
}

/// Returns the statement that deletes the matching documents or clears their fields.
fn statement(rule: &CollectionErasure, filter: Document) -> Document {
    let collation = doc! {"locale": "simple"};
    if rule.clear_fields.is_empty() {
        return doc! {"q": filter, "limit": 0, "collation": collation};
    }
    // Unlike the `$unset` operator, the pipeline stage also reaches into arrays.
    let unset = doc! {"$unset": outermost(&rule.clear_fields)};
    doc! {"q": filter, "u": [unset], "multi": true, "collation": collation}
}

/// Drops the fields that are nested in other listed fields, because the server rejects overlapping
/// paths.
fn outermost(fields: &[String]) -> Vec<String> {
    let within = |field: &str, other: &str| {
        let rest = field.strip_prefix(other);
        rest.is_some_and(|rest| rest.starts_with('.'))
    };
    let outer = fields
        .iter()
        .filter(|field| !fields.iter().any(|other| within(field, other)));
    outer.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::failure::FailureReason;

    fn rule(fields: &[(&str, &str)], clears: &[&str]) -> CollectionErasure {
        CollectionErasure {
            collection: "orders".into(),
            fields: fields
                .iter()
                .map(|(f, i)| ((*f).into(), (*i).into()))
                .collect(),
            clear_fields: clears.iter().map(|f| (*f).into()).collect(),
            ..CollectionErasure::default()
        }
    }

    fn query(rule: &CollectionErasure, person: &[(&str, &str)]) -> Query {
        Query::of(rule, &person.iter().copied().collect()).unwrap()
    }

    #[test]
    fn every_field_must_match() {
        let rule = rule(&[("to", "mail"), ("shop.id", "id")], &[]);
        let one = query(&rule, &[("id", "7"), ("mail", "a@b.c")]);
        let id = Bson::Int64(7);
        let filter = doc! {"shop.id": {"$in": ["7", id.clone()]}, "to": {"$in": ["a@b.c"]}};
        assert_eq!(one.filter(), filter);
        assert_eq!(
            any_of(&[&one, &one]),
            doc! {"$or": [filter.clone(), filter]}
        );
        assert!(one.has(&[id.clone(), "a@b.c".into()]));
        assert!(!one.has(&[id.clone(), Bson::Null]) && !one.has(&[id]) && !one.has(&[]));
        let expected = doc! {"$group": {"_id": ["$shop.id", "$to"], "count": {"$sum": 1}}};
        assert_eq!(by_fields(&rule), expected);
    }

    #[test]
    fn many_people_are_one_list() {
        let rule = rule(&[("to", "mail")], &[]);
        let (one, other) = (
            query(&rule, &[("mail", "a")]),
            query(&rule, &[("mail", "b")]),
        );
        assert_eq!(any_of(&[&one, &other]), doc! {"to": {"$in": ["a", "b"]}});
        assert_eq!(any_of(&[]), doc! {"_id": {"$in": []}});
    }

    #[test]
    fn only_the_kind_that_is_meant_is_found() {
        let mut rule = rule(&[("members.id", "id")], &[]);
        rule.only = [("members.type".into(), "customer".into())].into();
        let (one, other) = (query(&rule, &[("id", "a")]), query(&rule, &[("id", "b")]));
        let both = doc! {"members.id": {"$in": ["a", "b"]}, "members.type": {"$in": ["customer"]}};
        assert_eq!(any_of(&[&one, &other]), both);
        assert!(one.is_told_by_fields());
        assert_eq!(kind("true").last(), Some(&true.into()));
        // With `takeOut`, both conditions must hold for the same element.
        rule.take_out = Some("members".into());
        let (one, other) = (query(&rule, &[("id", "a")]), query(&rule, &[("id", "b")]));
        assert!(!one.is_told_by_fields());
        let element = doc! {"id": {"$in": ["a", "b"]}, "type": {"$in": ["customer"]}};
        let list = doc! {"members": {"$elemMatch": element.clone()}};
        let found = any_of(&[&one, &other]);
        assert_eq!(found.get_array("$or").unwrap()[0], list.into());
        let statements = statements(&rule, &[&one, &other]);
        let pull = doc! {"$pull": {"members": element}};
        assert_eq!(statements[0].get_document("u").unwrap(), &pull);
    }

    #[test]
    fn a_missing_identifier_matches_nothing_and_an_empty_one_is_refused() {
        let rule = rule(&[("to", "mail"), ("id", "id")], &[]);
        let query = |subject: &[(&str, &str)]| Query::of(&rule, &subject.iter().copied().collect());
        let filter = query(&[("id", "7")]).unwrap().filter();
        assert_eq!(filter.get("to"), Some(&one_of(&[])));
        let failure = query(&[("id", "7"), ("mail", " ")]).err();
        assert_eq!(failure.unwrap().reason, FailureReason::Identifier);
    }

    #[test]
    fn what_is_cleared_isnt_found_any_more() {
        let rule = rule(&[("id", "id")], &["a", "a.b", "ab"]);
        let there = doc! {"$or": [
            {"a": {"$exists": true}}, {"a.b": {"$exists": true}}, {"ab": {"$exists": true}}
        ]};
        assert_eq!(
            undone(&rule, doc! {"id": 1}),
            doc! {"$and": [{"id": 1}, there]}
        );
        let update = statement(&rule, doc! {"id": 1});
        assert_eq!(
            update.get_array("u").unwrap()[0],
            doc! {"$unset": ["a", "ab"]}.into()
        );
    }
}
