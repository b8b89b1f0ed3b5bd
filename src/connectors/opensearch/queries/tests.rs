//! Tests for building OpenSearch queries from identifiers.

use proptest::prelude::*;

use super::super::fields::{Found, find};
use super::*;

fn rule(fields: &[(&str, &str)]) -> IndexErasure {
    let fields = fields.iter();
    IndexErasure {
        index: "orders".into(),
        fields: fields
            .map(|(f, i)| ((*f).to_owned(), (*i).to_owned()))
            .collect(),
        ..IndexErasure::default()
    }
}

fn fields() -> BTreeMap<String, Field> {
    let mapping = json!({"mappings": {"properties": {
        "id": {"type": "integer"},
        "loose": {"type": "integer", "ignore_malformed": true, "null_value": -1},
        "big": {"type": "unsigned_long"},
        "email": {"type": "keyword", "ignore_above": 20, "null_value": "NONE"},
        "n": {"type": "nested", "properties": {"a": {"type": "keyword"}, "b": {"type": "keyword"}}},
    }}});
    let names = ["id", "loose", "big", "email", "n.a", "n.b", "_id"];
    let found = names.map(|name| match find(name, &json!({}), Some(&mapping)) {
        Found::Field(field) => (name.to_owned(), field),
        other => panic!("{name}: {other:?}"),
    });
    found.into_iter().collect()
}

fn query(rule: &IndexErasure, person: &[(&str, &str)]) -> Result<Value, TargetError> {
    let person: Identifiers = person.iter().copied().collect();
    of_person(rule, &fields(), &person).map(|query| query.filter)
}

/// Returns the terms that the query searches for in a field.
fn values(field: &str, identifier: &str) -> Result<Value, TargetError> {
    let query = query(&rule(&[(field, "x")]), &[("x", identifier)])?;
    Ok(query
        .pointer("/bool/filter/0/terms")
        .map_or(Value::Null, |terms| terms[field].clone()))
}

#[test]
fn an_identifier_is_a_value_of_the_fields_type() {
    assert_eq!(values("id", " 012").unwrap(), json!([12]));
    assert_eq!(values("id", "-7").unwrap(), json!([-7]));
    assert_eq!(
        values("big", "18446744073709551615").unwrap(),
        json!([u64::MAX])
    );
    assert_eq!(values("email", "a* \"b\\").unwrap(), json!(["a* \"b\\"]));
    assert_eq!(values("email", " a").unwrap(), json!([" a", "a"]));
    // A value that the field cannot hold matches nothing.
    for no in [
        "abc",
        "2147483648",
        "1.0",
        "99999999999999999999999999999999999999999",
    ] {
        assert_eq!(values("id", no).unwrap(), Value::Null, "{no}");
    }
    assert_eq!(values("big", "-1").unwrap(), Value::Null);
    assert_eq!(values("_id", &"x".repeat(513)).unwrap(), Value::Null);
}

#[test]
fn who_may_be_there_without_being_found_is_refused() {
    for (field, identifier) in [
        ("email", "longer-than-20-characters"),
        ("loose", "abc"),
        // The null_value matches every document in which the field is null.
        ("email", "none"),
        ("email", " NONE"),
        ("loose", "-1"),
        ("email", " "),
    ] {
        let failure = values(field, identifier).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Identifier, "{field}");
        assert!(!failure.detail.contains("longer-than"), "{failure}");
    }
}

#[test]
fn all_fields_must_match_and_nested_ones_in_one_object() {
    let both = rule(&[("id", "a"), ("n.a", "b"), ("n.b", "c")]);
    let found = query(&both, &[("a", "1"), ("b", "x"), ("c", "y"), ("c", "z")]).unwrap();
    let nested = json!([{"terms": {"n.a": ["x"]}}, {"terms": {"n.b": ["y", "z"]}}]);
    let nested = json!({"nested": {"path": "n", "query": {"bool": {"filter": nested}}}});
    let expected = json!([{"terms": {"id": [1]}}, nested]);
    assert_eq!(found, json!({"bool": {"filter": expected}}));
    let lacking = query(&both, &[("a", "1"), ("b", "x")]).unwrap();
    assert_eq!(lacking, json!({"match_none": {}}));
}

#[test]
fn only_the_kind_that_is_meant_is_found() {
    let mut orders = rule(&[("id", "a")]);
    orders.only = [("email".to_owned(), "customer".to_owned())].into();
    let kind = json!({"terms": {"email": ["customer"]}});
    let expected = json!([{"terms": {"id": [1]}}, kind]);
    let found = query(&orders, &[("a", "1")]).unwrap();
    assert_eq!(found, json!({"bool": {"filter": expected}}));
    let all = json!({"bool": {"filter": [kind]}});
    assert_eq!(of_kind(&orders, &fields()).unwrap(), Some(all));
    assert_eq!(of_kind(&rule(&[("id", "a")]), &fields()).unwrap(), None);
    // A filter value that is invalid for the field is an error, not an empty result.
    orders.only = [("id".to_owned(), "customer".to_owned())].into();
    for failure in [
        query(&orders, &[("a", "1")]).unwrap_err(),
        of_kind(&orders, &fields()).unwrap_err(),
    ] {
        assert!(
            failure.reason == FailureReason::Refused
                && failure.detail.contains("is not valid for the field's type")
        );
    }
}

#[test]
fn an_element_is_known_by_what_was_written() {
    let mut visits = rule(&[("n.a", "a"), ("n.b", "b")]);
    visits.take_out = Some("n".into());
    let person: Identifiers = [("a", "x"), ("b", "y")].into_iter().collect();
    let query = of_person(&visits, &fields(), &person).unwrap();
    let element = json!([
        {"paths": ["a"], "texts": ["x"], "folded": false},
        {"paths": ["b"], "texts": ["y"], "folded": false},
    ]);
    assert_eq!(json!(query.element), element);
    assert_eq!(people_per_query(&visits), 102);
    visits.fields.insert("id".into(), "a".into());
    assert_eq!(people_per_query(&visits), 1);
}

#[test]
fn nobody_is_not_everybody() {
    let nobody = json!({"match_none": {}});
    assert_eq!(any_of(&[]), nobody);
    assert_eq!(query(&rule(&[]), &[("a", "1")]).unwrap(), nobody);
    assert_eq!(people_per_query(&rule(&[("a", "a")])), 170);
}

proptest! {
    /// Any identifier appears in the query as a literal term.
    #[test]
    fn an_identifier_is_only_a_value(text in "\\PC{1,10}|[*?\\\\\"{}\\x00-\\x1f]{1,10}") {
        prop_assume!(!trim(&text).is_empty());
        let values = values("_id", &text).unwrap();
        prop_assert!(values.as_array().unwrap().contains(&json!(text)));
    }
}
