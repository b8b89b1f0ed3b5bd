//! A person's documents, as a query.
//!
//! Owns what is asked for one person and for many, and whose an answer is. Pure. Never: gives a query that finds everybody.

use mongodb::bson::{Bson, Document, doc};

use super::elements::{Conditions, Elements, one_of};
use super::values::{has, values};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::needs::given_values;
use domicile_ledger::failure::Failure;
use domicile_ledger::model::Identifiers;

/// What a rule looks for of one person.
#[derive(Clone)]
pub struct Query {
    /// What of theirs is in the documents.
    person: Conditions,
    /// What tells the rule's kind of documents from others.
    only: Conditions,
    /// The list from which the person is taken out.
    take_out: Option<String>,
}

impl Query {
    /// The person's documents by this rule. It matches nothing if the request lacks one of the rule's identifiers.
    ///
    /// # Errors
    /// If an identifier is empty.
    pub fn of(rule: &CollectionErasure, person: &Identifiers) -> Result<Self, Failure> {
        let mut fields = Conditions::new();
        for (field, identifier) in &rule.fields {
            let all = given_values(person, identifier)?.iter();
            fields.insert(field.clone(), all.flat_map(|value| values(value)).collect());
        }
        Ok(Self::with(rule, fields))
    }

    /// What has this in the rule's fields.
    pub fn with(rule: &CollectionErasure, person: Conditions) -> Self {
        let only = rule.only.iter();
        Self {
            person,
            only: only.map(|(f, value)| (f.clone(), kind(value))).collect(),
            take_out: rule.take_out.clone(),
        }
    }

    /// The person's elements, if they are taken out of a list.
    #[must_use]
    pub fn elements(&self) -> Option<Elements<'_>> {
        let all = self.person.iter().chain(&self.only);
        Some(Elements::of(self.take_out.as_deref()?, all))
    }

    /// What finds them.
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

    /// Whether what documents have in the rule's fields tells whose they are.
    #[must_use]
    pub fn is_told_by_fields(&self) -> bool {
        !self.elements().is_some_and(|elements| elements.needs_one())
    }

    /// Whether documents are the person's that have this in the rule's fields, in the order of [`by_fields`].
    #[must_use]
    pub fn has(&self, found: &[Bson]) -> bool {
        self.person.len() == found.len()
            && (self.person.values().zip(found)).all(|(wanted, found)| has(found, wanted))
    }
}

/// Everything that a field may have where a rule says what it must be.
#[must_use]
pub fn kind(value: &str) -> Vec<Bson> {
    let mut all = values(value);
    all.extend(value.parse::<bool>().ok().map(Bson::from));
    all
}

/// Many people as if they were one, if one of several values is all that tells them apart: one list is found faster than many
/// conditions.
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

/// What finds the documents of any of these people; nothing if there are none.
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

/// Only those documents that a rule still has something to do with: all, or those with a field that is to be cleared.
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

/// Counts documents by what they have in the rule's fields.
#[must_use]
pub fn by_fields(rule: &CollectionErasure) -> Document {
    let fields: Vec<String> = rule
        .fields
        .keys()
        .map(|field| format!("${field}"))
        .collect();
    doc! {"$group": {"_id": fields, "count": {"$sum": 1}}}
}

/// What does as the rule says with all that these people have.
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

/// What is done to documents that match.
fn statement(rule: &CollectionErasure, filter: Document) -> Document {
    let collation = doc! {"locale": "simple"};
    if rule.clear_fields.is_empty() {
        return doc! {"q": filter, "limit": 0, "collation": collation};
    }
    // As a pipeline, which also reaches into lists.
    let unset = doc! {"$unset": outermost(&rule.clear_fields)};
    doc! {"q": filter, "u": [unset], "multi": true, "collation": collation}
}

/// Without fields that lie in others of them, which the server refuses.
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
    use domicile_ledger::failure::Reason;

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
        // An element has both, not one of them here and one there.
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
        assert_eq!(failure.unwrap().reason, Reason::Identifier);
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
