//! Tests for the interpretation of index settings.

use super::*;

fn rule() -> IndexErasure {
    IndexErasure {
        index: "orders-*".into(),
        fields: [("id".to_owned(), "customerId".to_owned())].into(),
        ..IndexErasure::default()
    }
}

/// Resolves two indices, of which the second has this additional setting.
fn resolve_with(setting: &str, value: &str) -> Result<ResolvedIndices, TargetError> {
    let settings = json!({
        "orders-1": {"settings": {"index.uuid": "a", "index.replication.type": "DOCUMENT"}},
        "orders-2": {"settings": {"index.uuid": "b", setting: value}},
    });
    let mapping = json!({"mappings": {"properties": {"id": {"type": "keyword"}}}});
    let mappings = json!({"orders-1": mapping, "orders-2": mapping});
    ResolvedIndices::parse(&rule(), &settings, &mappings)
}

#[test]
fn parses_replication_durability_and_retention_settings() {
    let plain = resolve_with("index.blocks.write", "false").unwrap();
    assert_eq!(plain.blocked, BTreeMap::new());
    assert!(!plain.segment_replication && !plain.async_translog);
    assert_eq!(plain.retention_lease_days, 1);
    assert!(
        resolve_with("index.replication.type", "SEGMENT")
            .unwrap()
            .segment_replication
    );
    assert!(
        resolve_with("index.translog.durability", "async")
            .unwrap()
            .async_translog
    );
    assert!(
        resolve_with("index.translog.durability", "ASYNC")
            .unwrap()
            .async_translog
    );
    let period = "index.soft_deletes.retention_lease.period";
    for (text, days) in [("12h", 1), ("60d", 60), ("25h", 2), ("-1", 1), ("x", 1)] {
        assert_eq!(
            resolve_with(period, text).unwrap().retention_lease_days,
            days,
            "{text}"
        );
    }
}

#[test]
fn read_only_index_is_blocked() {
    for (setting, value, expected) in [
        ("index.blocks.write", "true", "remove its index.blocks"),
        ("index.blocks.read_only", "true", "remove its index.blocks"),
        (
            "index.blocks.read_only_allow_delete",
            "true",
            "flood-stage watermark",
        ),
        ("index.store.type", "remote_snapshot", "mounted"),
        ("index.store.type", "snapshot", "mounted"),
    ] {
        let indices = resolve_with(setting, value).unwrap();
        let message = indices.blocked_message();
        assert!(
            message.contains("orders-2") && message.contains(expected),
            "{message}"
        );
        assert!(!message.contains("orders-1"));
        assert_eq!(
            indices.blocked_query(),
            json!({"terms": {"_index": ["orders-2"]}})
        );
    }
}

#[test]
fn rejects_frozen_and_follower_indices() {
    for (setting, value) in [
        ("index.frozen", "true"),
        ("index.search.throttled", "true"),
        ("index.xpack.ccr.following_index", "true"),
        ("index.plugins.replication.follower.leader_index", "x"),
    ] {
        let failure = resolve_with(setting, value).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("orders-2"), "{failure}");
    }
}

#[test]
fn field_prefix_has_no_special_characters() {
    for (name, expected) in [
        ("customer.id", "customer"),
        ("@timestamp", "@timestamp"),
        ("größe in cm", "größe"),
        ("a,b*", "a"),
        ("%", ""),
    ] {
        assert_eq!(field_prefix(name), expected);
    }
}

#[test]
fn multi_field_element_match_requires_nested_type() {
    let keyword = json!({"type": "keyword"});
    let resolve = |kind: &str| {
        let members = json!({"type": kind, "properties": {"id": keyword, "type": keyword}});
        let mappings = json!({"a": {"mappings": {"properties": {"members": members}}}});
        let rule = IndexErasure {
            index: "a".into(),
            fields: [("members.id".to_owned(), "id".to_owned())].into(),
            only: [("members.type".to_owned(), "customer".to_owned())].into(),
            take_out: Some("members".into()),
        };
        ResolvedIndices::parse(&rule, &json!({"a": {"settings": {}}}), &mappings)
    };
    assert!(resolve("nested").is_ok());
    let failure = resolve("object").unwrap_err();
    assert!(failure.reason == FailureReason::Refused && failure.detail.contains("type nested"));
}

#[test]
fn pattern_without_indices_is_reported_missing() {
    let failure = ResolvedIndices::parse(&rule(), &json!({}), &json!({})).unwrap_err();
    assert_eq!(failure.reason, FailureReason::Missing);
}
