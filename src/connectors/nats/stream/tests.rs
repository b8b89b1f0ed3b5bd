//! Tests for the interpretation of JetStream stream info.

use serde_json::{Value, json};

use super::*;

/// Returns the info of a memory stream, with these overrides of its config and top-level fields.
pub fn stream(config: &Value, more: &Value) -> Stream {
    let mut all = json!({"config": {"name": "S", "subjects": ["s.>"], "storage": "memory", "num_replicas": 1}});
    let merge = |into: &mut Value, from: &Value| {
        for (key, value) in from.as_object().unwrap() {
            into[key] = value.clone();
        }
    };
    merge(&mut all["config"], config);
    merge(&mut all, more);
    serde_json::from_value(all).unwrap()
}

#[test]
fn settings_say_how_people_are_erased() {
    let of = |config: Value| stream(&config, &json!({})).means();
    let means = |delete, purge| Ok(Means { delete, purge });
    assert_eq!(of(json!({})), means(false, true));
    assert_eq!(of(json!({"storage": "file"})), means(true, true));
    let bucket = json!({"storage": "file", "deny_delete": true});
    assert_eq!(of(bucket), means(false, true));
    assert_eq!(of(json!({"deny_purge": true})), means(true, false));
    for never in [
        json!({"sealed": true}),
        json!({"deny_purge": true, "deny_delete": true}),
    ] {
        assert_eq!(of(never).unwrap_err().reason, FailureReason::Refused);
    }
}

#[test]
fn messages_are_kept_under_the_subjects_that_a_transform_makes() {
    let kept = |subjects: &[&str], transform: Value| {
        let config = json!({"subjects": subjects, "subject_transform": transform});
        stream(&config, &json!({})).kept_subjects().unwrap()
    };
    assert_eq!(kept(&["s.>"], Value::Null), ["s.>"]);
    let partition = "p.{{partition(3,1)}}.{{wildcard(1)}}.$1.x";
    assert_eq!(
        kept(&["s.*"], json!({"src": "s.*", "dest": partition})),
        ["p.*.*.*.x"]
    );
    assert_eq!(kept(&["s.>"], json!({"dest": "t.>"})), ["t.>"]);
    let some = json!({"src": "s.*", "dest": "t.{{split(1,-)}}.x"});
    assert_eq!(kept(&["s.*", "r.*"], some), ["s.*", "r.*", "t.>"]);
    assert_eq!(kept(&["s.>"], json!({"src": "s.>", "dest": ""})), ["s.>"]);
}

#[test]
fn what_is_left_depends_on_the_copies() {
    let secs = Duration::from_secs;
    let memory = stream(&json!({}), &json!({}));
    assert_eq!(memory.left(None), Left::Nothing);
    let file = stream(&json!({"storage": "file"}), &json!({}));
    assert_eq!(file.left(None), Left::Unknown);
    assert_eq!(file.left(Some(secs(0))), Left::Returning(secs(60)));
    assert_eq!(file.left(Some(secs(59))), Left::Returning(secs(1)));
    assert_eq!(file.left(Some(secs(60))), Left::Copies);
    let replicas = |current: bool| {
        let active = if current {
            900_000_000_i64
        } else {
            4_000_000_000
        };
        let replicas = json!([{"name": "a", "current": true}, {"name": "b", "current": true, "active": active}]);
        stream(
            &json!({}),
            &json!({"cluster": {"leader": "c", "replicas": replicas}}),
        )
    };
    assert_eq!(replicas(true).left(None), Left::Nothing);
    let behind = replicas(false);
    assert_eq!((behind.replicas(), behind.behind()), (2, 1));
    assert_eq!(behind.left(None), Left::Unknown);
    assert_eq!(behind.left(Some(secs(0))), Left::Returning(secs(5)));
    assert_eq!(behind.left(Some(secs(90))), Left::Returning(secs(90)));
    assert_eq!(behind.left(Some(secs(3600))), Left::Copies);
}

#[test]
fn a_copy_is_known_by_its_origins() {
    let mirror = |origin: Value, active: i64, lag: u64| {
        let link = json!({"name": "O", "lag": lag, "active": active});
        stream(&json!({"mirror": origin}), &json!({"mirror": link}))
    };
    let near = json!({"name": "O"});
    let follows = mirror(near.clone(), 1_000_000_000, 0);
    assert!(follows.copies("O") && !follows.copies("S"));
    assert_eq!(follows.check_current(), Ok(()));
    assert_eq!(follows.left(None), Left::Nothing);
    // Messages from the origin are still in flight.
    assert_eq!(mirror(near.clone(), 1, 9).left(None), Left::Unknown);
    for lost in [-1, 60_000_000_000] {
        let failure = mirror(near.clone(), lost, 0).check_current().unwrap_err();
        assert_eq!(failure.reason, FailureReason::Unreachable);
    }
    // Another account's stream may have the same name.
    let far = json!({"name": "O", "external": {"api": "$JS.far.API", "deliver": "x"}});
    assert!(!mirror(far, 1, 0).copies("O"));
    let takes_in = stream(
        &json!({"sources": [{"name": "A"}, {"name": "O"}]}),
        &json!({}),
    );
    assert!(takes_in.copies("O"));
}
