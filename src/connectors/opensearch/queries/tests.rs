//! Tests for building OpenSearch queries from identifiers.

use proptest::prelude::*;

use super::super::mappings::{FieldLookup, lookup_field};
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

fn fields() -> BTreeMap<String, FieldMapping> {
    let mapping = json!({"mappings": {"properties": {
        "id": {"type": "integer"},
        "loose": {"type": "integer", "ignore_malformed": true, "null_value": -1},
        "big": {"type": "unsigned_long"},
        "email": {"type": "keyword", "ignore_above": 20, "null_value": "NONE"},
        "n": {"type": "nested", "properties": {"a": {"type": "keyword"}, "b": {"type": "keyword"}}},
    }}});
    let names = ["id", "loose", "big", "email", "n.a", "n.b", "_id"];
    let mappings = names.map(
        |name| match lookup_field(name, &json!({}), Some(&mapping)) {
            FieldLookup::Searchable(field) => (name.to_owned(), field),
            other => panic!("{name}: {other:?}"),
        },
    );
    mappings.into_iter().collect()
}

fn query(rule: &IndexErasure, identifiers: &[(&str, &str)]) -> Result<Value, TargetError> {
    let identifiers: Identifiers = identifiers.iter().copied().collect();
    subject_query(rule, &fields(), &identifiers).map(|query| query.filter)
}

/// Returns the terms that the query searches for in a field.
fn values(field: &str, identifier: &str) -> Result<Value, TargetError> {
    let query = query(&rule(&[(field, "x")]), &[("x", identifier)])?;
    Ok(query
        .pointer("/bool/filter/0/terms")
        .map_or(Value::Null, |terms| terms[field].clone()))
}

#[test]
fn converts_identifier_to_field_type() {
    assert_eq!(values("id", " 012").unwrap(), json!([12]));
    assert_eq!(values("id", "-7").unwrap(), json!([-7]));
    assert_eq!(
        values("big", "18446744073709551615").unwrap(),
        json!([u64::MAX])
    );
    assert_eq!(values("email", "a* \"b\\").unwrap(), json!(["a* \"b\\"]));
    assert_eq!(values("email", " a").unwrap(), json!([" a", "a"]));
    // A value that the field cannot hold matches nothing.
    for invalid in [
        "abc",
        "2147483648",
        "1.0",
        "99999999999999999999999999999999999999999",
    ] {
        assert_eq!(values("id", invalid).unwrap(), Value::Null, "{invalid}");
    }
    assert_eq!(values("big", "-1").unwrap(), Value::Null);
    assert_eq!(values("_id", &"x".repeat(513)).unwrap(), Value::Null);
}

#[test]
fn rejects_unindexed_and_null_value_identifiers() {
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
fn requires_all_fields_and_groups_nested_ones() {
    let three_fields = rule(&[("id", "a"), ("n.a", "b"), ("n.b", "c")]);
    let actual = query(
        &three_fields,
        &[("a", "1"), ("b", "x"), ("c", "y"), ("c", "z")],
    )
    .unwrap();
    let nested = json!([{"terms": {"n.a": ["x"]}}, {"terms": {"n.b": ["y", "z"]}}]);
    let nested = json!({"nested": {"path": "n", "query": {"bool": {"filter": nested}}}});
    let expected = json!([{"terms": {"id": [1]}}, nested]);
    assert_eq!(actual, json!({"bool": {"filter": expected}}));
    let incomplete = query(&three_fields, &[("a", "1"), ("b", "x")]).unwrap();
    assert_eq!(incomplete, json!({"match_none": {}}));
}

#[test]
fn only_filter_restricts_query() {
    let mut orders = rule(&[("id", "a")]);
    orders.only = [("email".to_owned(), "customer".to_owned())].into();
    let only_clause = json!({"terms": {"email": ["customer"]}});
    let expected = json!([{"terms": {"id": [1]}}, only_clause]);
    let actual = query(&orders, &[("a", "1")]).unwrap();
    assert_eq!(actual, json!({"bool": {"filter": expected}}));
    let only_query = json!({"bool": {"filter": [only_clause]}});
    assert_eq!(
        only_filter_query(&orders, &fields()).unwrap(),
        Some(only_query)
    );
    assert_eq!(
        only_filter_query(&rule(&[("id", "a")]), &fields()).unwrap(),
        None
    );
    // A filter value that is invalid for the field is an error, not an empty result.
    orders.only = [("id".to_owned(), "customer".to_owned())].into();
    for failure in [
        query(&orders, &[("a", "1")]).unwrap_err(),
        only_filter_query(&orders, &fields()).unwrap_err(),
    ] {
        assert!(
            failure.reason == FailureReason::Refused
                && failure.detail.contains("is not valid for the field's type")
        );
    }
}

#[test]
fn element_conditions_use_source_paths() {
    let mut visits = rule(&[("n.a", "a"), ("n.b", "b")]);
    visits.take_out = Some("n".into());
    let identifiers: Identifiers = [("a", "x"), ("b", "y")].into_iter().collect();
    let query = subject_query(&visits, &fields(), &identifiers).unwrap();
    let element = json!([
        {"paths": ["a"], "texts": ["x"], "folded": []},
        {"paths": ["b"], "texts": ["y"], "folded": []},
    ]);
    assert_eq!(json!(query.element_conditions), element);
    assert_eq!(subjects_per_query(&visits, 0), 102);
    visits.fields.insert("id".into(), "a".into());
    assert_eq!(subjects_per_query(&visits, 0), 1);
}

#[test]
fn empty_query_matches_nothing() {
    let match_none = json!({"match_none": {}});
    assert_eq!(any_of(&[]), match_none);
    assert_eq!(query(&rule(&[]), &[("a", "1")]).unwrap(), match_none);
    assert_eq!(subjects_per_query(&rule(&[("a", "a")]), 0), 170);
}

proptest! {
    /// Any identifier appears in the query as a literal term.
    #[test]
    fn identifier_is_always_a_literal_term(text in "\\PC{1,10}|[*?\\\\\"{}\\x00-\\x1f]{1,10}") {
        prop_assume!(!trim(&text).is_empty());
        let values = values("_id", &text).unwrap();
        prop_assert!(values.as_array().unwrap().contains(&json!(text)));
    }
}

#[test]
fn merges_only_queries_that_test_one_and_the_same_field() {
    let terms = |field: &str, value: u32| json!({"terms": {field: [value]}});
    let query = |clauses: &[Value]| json!({"bool": {"filter": clauses}});
    let first = query(&[terms("id", 1)]);
    assert_eq!(
        any_of(&[&first, &query(&[terms("id", 2)])]),
        query(&[json!({"terms": {"id": [1, 2]}})])
    );
    for other in [
        query(&[terms("other", 2)]),
        query(&[terms("id", 2), terms("tenant", 7)]),
        query(&[json!({"nested": {"path": "a", "query": first}})]),
        json!({"match_none": {}}),
    ] {
        assert_eq!(
            any_of(&[&first, &other])["bool"]["should"],
            json!([first, other])
        );
    }
}
