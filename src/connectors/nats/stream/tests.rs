//! Tests for the interpretation of JetStream stream info.

use serde_json::{Value, json};

use super::*;

/// Returns the info of a memory stream, with these overrides of its config and top-level fields.
pub fn stream(config: &Value, overrides: &Value) -> StreamInfo {
    let mut info = json!({"config": {"name": "S", "subjects": ["s.>"], "storage": "memory", "num_replicas": 1}});
    let merge = |into: &mut Value, from: &Value| {
        for (key, value) in from.as_object().unwrap() {
            into[key] = value.clone();
        }
    };
    merge(&mut info["config"], config);
    merge(&mut info, overrides);
    serde_json::from_value(info).unwrap()
}

#[test]
fn settings_determine_erasure_methods() {
    let methods_for = |config: Value| stream(&config, &json!({})).erasure_methods();
    let methods = |delete, purge| Ok(ErasureMethods { delete, purge });
    assert_eq!(methods_for(json!({})), methods(false, true));
    assert_eq!(methods_for(json!({"storage": "file"})), methods(true, true));
    let bucket = json!({"storage": "file", "deny_delete": true});
    assert_eq!(methods_for(bucket), methods(false, true));
    assert_eq!(
        methods_for(json!({"deny_purge": true})),
        methods(true, false)
    );
    for forbidding_config in [
        json!({"sealed": true}),
        json!({"deny_purge": true, "deny_delete": true}),
    ] {
        assert_eq!(
            methods_for(forbidding_config).unwrap_err().reason,
            FailureReason::Refused
        );
    }
}

#[test]
fn stored_subjects_reflect_subject_transform() {
    let stored = |subjects: &[&str], transform: Value| {
        let config = json!({"subjects": subjects, "subject_transform": transform});
        stream(&config, &json!({})).stored_subjects().unwrap()
    };
    assert_eq!(stored(&["s.>"], Value::Null), ["s.>"]);
    let partition = "p.{{partition(3,1)}}.{{wildcard(1)}}.$1.x";
    assert_eq!(
        stored(&["s.*"], json!({"src": "s.*", "dest": partition})),
        ["p.*.*.*.x"]
    );
    assert_eq!(stored(&["s.>"], json!({"dest": "t.>"})), ["t.>"]);
    let partial = json!({"src": "s.*", "dest": "t.{{split(1,-)}}.x"});
    assert_eq!(stored(&["s.*", "r.*"], partial), ["s.*", "r.*", "t.>"]);
    assert_eq!(stored(&["s.>"], json!({"src": "s.>", "dest": ""})), ["s.>"]);
}

#[test]
fn residue_depends_on_storage_and_replicas() {
    let secs = Duration::from_secs;
    let memory = stream(&json!({}), &json!({}));
    assert_eq!(memory.residue_state(None), ResidueState::Nothing);
    let file = stream(&json!({"storage": "file"}), &json!({}));
    assert_eq!(file.residue_state(None), ResidueState::Unknown);
    assert_eq!(
        file.residue_state(Some(secs(0))),
        ResidueState::MayReappear(secs(60))
    );
    assert_eq!(
        file.residue_state(Some(secs(59))),
        ResidueState::MayReappear(secs(1))
    );
    assert_eq!(file.residue_state(Some(secs(60))), ResidueState::Unserved);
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
    assert_eq!(replicas(true).residue_state(None), ResidueState::Nothing);
    let lagging = replicas(false);
    assert_eq!(
        (lagging.replica_count(), lagging.lagging_replica_count()),
        (2, 1)
    );
    assert_eq!(lagging.residue_state(None), ResidueState::Unknown);
    assert_eq!(
        lagging.residue_state(Some(secs(0))),
        ResidueState::MayReappear(secs(5))
    );
    assert_eq!(
        lagging.residue_state(Some(secs(90))),
        ResidueState::MayReappear(secs(90))
    );
    assert_eq!(
        lagging.residue_state(Some(secs(3600))),
        ResidueState::Unserved
    );
}

#[test]
fn detects_mirrors_and_sources_by_origin() {
    let mirror = |origin: Value, active: i64, lag: u64| {
        let link = json!({"name": "O", "lag": lag, "active": active});
        stream(&json!({"mirror": origin}), &json!({"mirror": link}))
    };
    let local = json!({"name": "O"});
    let connected = mirror(local.clone(), 1_000_000_000, 0);
    assert!(connected.has_origin("O") && !connected.has_origin("S"));
    assert_eq!(connected.ensure_mirror_connected(), Ok(()));
    assert_eq!(connected.residue_state(None), ResidueState::Nothing);
    // Messages from the origin are still in flight.
    assert_eq!(
        mirror(local.clone(), 1, 9).residue_state(None),
        ResidueState::Unknown
    );
    for inactive_nanos in [-1, 60_000_000_000] {
        let failure = mirror(local.clone(), inactive_nanos, 0)
            .ensure_mirror_connected()
            .unwrap_err();
        assert_eq!(failure.reason, FailureReason::Unreachable);
    }
    // Another account's stream may have the same name.
    let external = json!({"name": "O", "external": {"api": "$JS.far.API", "deliver": "x"}});
    assert!(!mirror(external, 1, 0).has_origin("O"));
    let sourcing = stream(
        &json!({"sources": [{"name": "A"}, {"name": "O"}]}),
        &json!({}),
    );
    assert!(sourcing.has_origin("O"));
}
