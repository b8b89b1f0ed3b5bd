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

fn seen(name: &str) -> Found {
    find(name, &json!({}), Some(&mapping()))
}

fn field(name: &str) -> Field {
    match seen(name) {
        Found::Field(field) => field,
        other => panic!("{name}: {other:?}"),
    }
}

fn unusable(name: &str) -> String {
    match seen(name) {
        Found::Unusable(why) => why,
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn keywords_and_whole_numbers_are_exact() {
    assert_eq!(
        field("id").kind,
        Kind::Number(i64::MIN.into(), i64::MAX.into())
    );
    assert_eq!(field("a.b.c.d").kind, Kind::Number(-128, 127));
    assert_eq!(field("email.raw").longest, Some(256));
    assert_eq!(field("person.id").nothing, ["none"]);
    assert_eq!(field("listed").kind, Kind::Text);
    assert_eq!(field("lines.by.id").nested.as_deref(), Some("lines"));
    assert_eq!(field("_id").possible, 512);
    assert_eq!(field("fixed.x").nested, None);
    // The mapping that OpenTelemetry data streams use.
    assert!(field("attributes.customer.id").folded);
}

#[test]
fn a_part_is_of_the_text_that_was_written() {
    let sources = |name: &str| field(name).sources.into_iter().collect::<Vec<_>>();
    assert_eq!(sources("email.raw"), ["email"]);
    assert_eq!(sources("lines.by.id"), ["lines.by.id"]);
}

#[test]
fn what_is_found_by_its_words_is_refused_with_its_exact_part() {
    assert!(unusable("email").contains("use email.raw instead"));
    assert!(unusable("note").contains("add a keyword subfield"));
    assert!(unusable("price").contains("double"));
    assert!(unusable("flat.id").contains("flat_object"));
    assert!(unusable("person").contains("object"));
    assert!(unusable("other").contains("use person.id instead"));
}

#[test]
fn a_field_that_isnt_indexed_isnt_one_that_nobody_has() {
    for name in ["off.id", "fixed.y", "fixed.y.z", "bare"] {
        assert!(unusable(name).contains("is not indexed"), "{name}");
    }
    for name in ["x", "person.x", "id.x", "email.x", "idx"] {
        assert_eq!(seen(name), Found::Nothing, "{name}");
    }
    let strictest = json!({"mappings": {"dynamic": "false"}});
    assert!(matches!(
        find("x", &json!({}), Some(&strictest)),
        Found::Unusable(_)
    ));
    assert_eq!(find("x", &json!({}), None), Found::Nothing);
}

#[test]
fn settings_of_the_index_count_where_the_field_has_none() {
    let settings =
        json!({"index.mapping.ignore_above": "10", "index.mapping.ignore_malformed": "true"});
    let Found::Field(id) = find("id", &settings, Some(&mapping())) else {
        panic!()
    };
    assert!(id.malformed && id.longest.is_none());
    let Found::Field(id) = find("person.id", &settings, Some(&mapping())) else {
        panic!()
    };
    assert_eq!(id.longest, Some(10));
}

fn all(found: Vec<Found>) -> Result<(Field, Vec<&'static str>), FailureReason> {
    let of = ["a-1", "a-2", "a-3"].into_iter().zip(found);
    of_all("id", "a-*", of).map_err(|failure| failure.reason)
}

#[test]
fn a_field_is_the_same_in_all_indices() {
    let text = |longest| {
        Found::Field(Field {
            longest,
            ..field("listed")
        })
    };
    let number = || Found::Field(field("id"));
    let (both, without) = all(vec![text(Some(9)), Found::Nothing, text(None)]).unwrap();
    assert_eq!((both.longest, without), (Some(9), vec!["a-2"]));
    assert_eq!(all(vec![text(None), number()]), Err(FailureReason::Refused));
    let off = Found::Unusable("why".into());
    assert_eq!(all(vec![number(), off]), Err(FailureReason::Refused));
    assert_eq!(
        all(vec![Found::Nothing, Found::Nothing]),
        Err(FailureReason::Missing)
    );
    assert_eq!(all(vec![]), Err(FailureReason::Missing));
}
