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
fn indices(setting: &str, value: &str) -> Result<Indices, TargetError> {
    let settings = json!({
        "orders-1": {"settings": {"index.uuid": "a", "index.replication.type": "DOCUMENT"}},
        "orders-2": {"settings": {"index.uuid": "b", setting: value}},
    });
    let mapping = json!({"mappings": {"properties": {"id": {"type": "keyword"}}}});
    let mappings = json!({"orders-1": mapping, "orders-2": mapping});
    Indices::understand(&rule(), &settings, &mappings)
}

#[test]
fn settings_say_what_an_erasure_rests_on() {
    let plain = indices("index.blocks.write", "false").unwrap();
    assert_eq!(plain.blocked, BTreeMap::new());
    assert!(!plain.by_segments && !plain.unsynced);
    assert_eq!(plain.kept_days, 1);
    assert!(
        indices("index.replication.type", "SEGMENT")
            .unwrap()
            .by_segments
    );
    assert!(
        indices("index.translog.durability", "async")
            .unwrap()
            .unsynced
    );
    assert!(
        indices("index.translog.durability", "ASYNC")
            .unwrap()
            .unsynced
    );
    let period = "index.soft_deletes.retention_lease.period";
    for (text, days) in [("12h", 1), ("60d", 60), ("25h", 2), ("-1", 1), ("x", 1)] {
        assert_eq!(indices(period, text).unwrap().kept_days, days, "{text}");
    }
}

#[test]
fn nothing_is_deleted_from_a_read_only_index() {
    for (setting, value, word) in [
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
        let indices = indices(setting, value).unwrap();
        let words = indices.blocked_words();
        assert!(
            words.contains("orders-2") && words.contains(word),
            "{words}"
        );
        assert!(!words.contains("orders-1"));
        assert_eq!(
            indices.in_blocked(),
            json!({"terms": {"_index": ["orders-2"]}})
        );
    }
}

#[test]
fn an_index_that_searches_leave_out_or_others_fill_proves_nothing() {
    for (setting, value) in [
        ("index.frozen", "true"),
        ("index.search.throttled", "true"),
        ("index.xpack.ccr.following_index", "true"),
        ("index.plugins.replication.follower.leader_index", "x"),
    ] {
        let failure = indices(setting, value).unwrap_err();
        assert_eq!(failure.reason, FailureReason::Refused);
        assert!(failure.detail.contains("orders-2"), "{failure}");
    }
}

#[test]
fn a_question_for_mappings_has_no_special_character() {
    for (name, expected) in [
        ("customer.id", "customer"),
        ("@timestamp", "@timestamp"),
        ("größe in cm", "größe"),
        ("a,b*", "a"),
        ("%", ""),
    ] {
        assert_eq!(beginning(name), expected);
    }
}

#[test]
fn two_fields_are_of_one_element_if_the_list_is_nested() {
    let keyword = json!({"type": "keyword"});
    let look = |kind: &str| {
        let members = json!({"type": kind, "properties": {"id": keyword, "type": keyword}});
        let mappings = json!({"a": {"mappings": {"properties": {"members": members}}}});
        let rule = IndexErasure {
            index: "a".into(),
            fields: [("members.id".to_owned(), "id".to_owned())].into(),
            only: [("members.type".to_owned(), "customer".to_owned())].into(),
            take_out: Some("members".into()),
        };
        Indices::understand(&rule, &json!({"a": {"settings": {}}}), &mappings)
    };
    assert!(look("nested").is_ok());
    let failure = look("object").unwrap_err();
    assert!(failure.reason == FailureReason::Refused && failure.detail.contains("type nested"));
}

#[test]
fn no_index_is_a_missing_one() {
    let none = Indices::understand(&rule(), &json!({}), &json!({})).unwrap_err();
    assert_eq!(none.reason, FailureReason::Missing);
}
