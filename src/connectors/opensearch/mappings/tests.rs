//! Tests for field lookups in index mappings.

use serde_json::json;

use super::*;

fn mapping() -> Value {
    json!({"mappings": {"properties": {
        "id": {"type": "long"},
        "email": {"type": "text", "fields": {"raw": {"type": "keyword", "ignore_above": 256}}},
        "note": {"type": "text"},
        "person": {"properties": {"id": {"type": "keyword", "null_value": "none"}}},
        "a.b": {"properties": {"c.d": {"type": "byte"}}},
        "lines": {"type": "nested", "properties": {"by": {"properties": {"id": {"type": "keyword"}}}}},
        "off": {"type": "object", "enabled": false},
        "fixed": {"dynamic": "false", "properties": {"x": {"type": "keyword"}}},
        "bare": {"type": "keyword", "index": false, "doc_values": false},
        "listed": {"type": "keyword", "index": false},
        "price": {"type": "double"},
        "flat": {"type": "flat_object"},
        "other": {"type": "alias", "path": "person.id"},
        "attributes": {"type": "passthrough", "priority": 1, "properties": {
            "customer.id": {"type": "keyword", "normalizer": "lowercase"}}},
    }}})
}

fn lookup(name: &str) -> FieldLookup {
    lookup_field(name, &json!({}), Some(&mapping()))
}

fn field(name: &str) -> FieldMapping {
    match lookup(name) {
        FieldLookup::Searchable(field) => field,
        other => panic!("{name}: {other:?}"),
    }
}

fn rejection(name: &str) -> String {
    match lookup(name) {
        FieldLookup::Unusable(cause) => cause,
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn keyword_and_integer_fields_are_searchable() {
    assert_eq!(
        field("id").kind,
        FieldKind::Integer(i64::MIN.into(), i64::MAX.into())
    );
    assert_eq!(field("a.b.c.d").kind, FieldKind::Integer(-128, 127));
    assert_eq!(field("email.raw").ignore_above, Some(256));
    assert_eq!(field("person.id").null_values, ["none"]);
    assert_eq!(field("listed").kind, FieldKind::Keyword);
    assert_eq!(field("lines.by.id").nested_path.as_deref(), Some("lines"));
    assert_eq!(field("_id").max_bytes, 512);
    assert_eq!(field("fixed.x").nested_path, None);
    // The mapping that OpenTelemetry data streams use.
    assert!(field("attributes.customer.id").normalized);
}

#[test]
fn multi_field_source_is_parent_field() {
    let sources = |name: &str| field(name).source_paths.into_iter().collect::<Vec<_>>();
    assert_eq!(sources("email.raw"), ["email"]);
    assert_eq!(sources("lines.by.id"), ["lines.by.id"]);
}

#[test]
fn rejects_inexact_field_types_with_remedy() {
    assert!(rejection("email").contains("use email.raw instead"));
    assert!(rejection("note").contains("add a keyword subfield"));
    assert!(rejection("price").contains("double"));
    assert!(rejection("flat.id").contains("flat_object"));
    assert!(rejection("person").contains("object"));
    assert!(rejection("other").contains("use person.id instead"));
}

#[test]
fn distinguishes_unindexed_from_missing_field() {
    for name in ["off.id", "fixed.y", "fixed.y.z", "bare"] {
        assert!(rejection(name).contains("is not indexed"), "{name}");
    }
    for name in ["x", "person.x", "id.x", "email.x", "idx"] {
        assert_eq!(lookup(name), FieldLookup::Missing, "{name}");
    }
    let not_dynamic = json!({"mappings": {"dynamic": "false"}});
    assert!(matches!(
        lookup_field("x", &json!({}), Some(&not_dynamic)),
        FieldLookup::Unusable(_)
    ));
    assert_eq!(lookup_field("x", &json!({}), None), FieldLookup::Missing);
}

#[test]
fn index_settings_provide_field_defaults() {
    let settings =
        json!({"index.mapping.ignore_above": "10", "index.mapping.ignore_malformed": "true"});
    let FieldLookup::Searchable(id) = lookup_field("id", &settings, Some(&mapping())) else {
        panic!()
    };
    assert!(id.ignore_malformed && id.ignore_above.is_none());
    let FieldLookup::Searchable(id) = lookup_field("person.id", &settings, Some(&mapping())) else {
        panic!()
    };
    assert_eq!(id.ignore_above, Some(10));
}

fn merge(lookups: Vec<FieldLookup>) -> Result<(FieldMapping, Vec<&'static str>), FailureReason> {
    let by_index = ["a-1", "a-2", "a-3"].into_iter().zip(lookups);
    merge_across_indices("id", "a-*", by_index).map_err(|failure| failure.reason)
}

#[test]
fn requires_compatible_mappings_across_indices() {
    let text = |ignore_above| {
        FieldLookup::Searchable(FieldMapping {
            ignore_above,
            ..field("listed")
        })
    };
    let number = || FieldLookup::Searchable(field("id"));
    let (merged, missing_in) =
        merge(vec![text(Some(9)), FieldLookup::Missing, text(None)]).unwrap();
    assert_eq!((merged.ignore_above, missing_in), (Some(9), vec!["a-2"]));
    assert_eq!(
        merge(vec![text(None), number()]),
        Err(FailureReason::Refused)
    );
    let unusable = FieldLookup::Unusable("why".into());
    assert_eq!(merge(vec![number(), unusable]), Err(FailureReason::Refused));
    assert_eq!(
        merge(vec![FieldLookup::Missing, FieldLookup::Missing]),
        Err(FailureReason::Missing)
    );
    assert_eq!(merge(vec![]), Err(FailureReason::Missing));
}
