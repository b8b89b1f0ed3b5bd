//! Checks that the current CRDs can replace the released ones. Every object that a released CRD
//! accepted must still be accepted and keep all its fields, and lists must keep their merge keys.
//!
//! `crds/released/` has a directory for each release, with its CRDs as published.
//! `differences/<release>.yaml` lists the findings that invalidate no object of that release,
//! grouped by reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use anyhow::Context;
use proptest::strategy::{Strategy, ValueTree};
use proptest::string::string_regex;
use proptest::test_runner::TestRunner;
use regex::Regex;
use serde_json::{Value, json};

/// The plural names of the CRDs, in the order in which releases introduced them.
const PLURALS: [&str; 6] = [
    "privacydatastores",
    "regions",
    "residencypolicies",
    "rightsworkflows",
    "backuplocations",
    "failoverdrills",
];
/// Each release, with the number of its CRDs.
const RELEASES: [(&str, usize); 5] = [
    ("1344a96", 4),
    ("79ec0e4", 5),
    ("19dc5ed", 6),
    ("62968f6f", 6),
    ("ed2431e3", 6),
];

/// Returns every change in the `new` CRD that is incompatible with the `old` one.
fn breaking_changes(old: &Value, new: &Value) -> Vec<String> {
    let mut findings = Vec::new();
    for pointer in [
        "/spec/group",
        "/spec/scope",
        "/spec/names/kind",
        "/spec/names/plural",
    ] {
        if old.pointer(pointer) != new.pointer(pointer) {
            findings.push(format!("{pointer} changed"));
        }
    }
    let array_at = |crd: &Value, array_pointer: &str| {
        crd.pointer(array_pointer)
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default()
    };
    for short_name in array_at(old, "/spec/names/shortNames") {
        if !array_at(new, "/spec/names/shortNames").contains(&short_name) {
            findings.push(format!("short name {short_name} is gone"));
        }
    }
    for version in array_at(old, "/spec/versions") {
        if version["served"] != true {
            continue;
        }
        let name = version["name"].as_str().unwrap_or_default();
        let Some(successor) = array_at(new, "/spec/versions")
            .into_iter()
            .find(|v| v["name"] == version["name"] && v["served"] == true)
        else {
            findings.push(format!("version {name} isn't served any more"));
            continue;
        };
        for subresource in version["subresources"].as_object().into_iter().flatten() {
            if successor["subresources"].get(subresource.0).is_none() {
                findings.push(format!("{name}: subresource {} is gone", subresource.0));
            }
        }
        let schema = |v: &Value| v["schema"]["openAPIV3Schema"].clone();
        compare_schemas(name, &schema(&version), &schema(&successor), &mut findings);
    }
    findings
}

fn compare_schemas(path: &str, old: &Value, new: &Value, findings: &mut Vec<String>) {
    // Widening a string or an integer to int-or-string is compatible.
    let widened_to_int_or_string = new["x-kubernetes-int-or-string"] == true
        && (old["type"] == "string" || old["type"] == "integer");
    if !widened_to_int_or_string {
        for keyword in ["type", "x-kubernetes-int-or-string"] {
            if old.get(keyword) != new.get(keyword) {
                findings.push(format!("{path}: {keyword} changed"));
            }
        }
    }
    for keyword in [
        "format",
        "default",
        "x-kubernetes-list-type",
        "x-kubernetes-list-map-keys",
        "x-kubernetes-map-type",
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-embedded-resource",
    ] {
        // Adding a default is compatible, provided that the field stays optional.
        let is_new_default = keyword == "default" && old.get(keyword).is_none();
        if !is_new_default && old.get(keyword) != new.get(keyword) {
            findings.push(format!("{path}: {keyword} changed"));
        }
    }
    if old["nullable"] == true && new["nullable"] != true {
        findings.push(format!("{path}: null isn't allowed any more"));
    }
    if let Some(pattern) = new["pattern"].as_str()
        && !old["pattern"]
            .as_str()
            .is_some_and(|before| pattern_accepts_all_of(pattern, before))
    {
        findings.push(format!("{path}: pattern is new or narrower: {pattern}"));
    }
    compare_bounds(path, old, new, findings);
    if let Some(allowed) = new["enum"].as_array() {
        match old["enum"].as_array() {
            None => findings.push(format!("{path}: enum is new")),
            Some(before) => findings.extend(
                before
                    .iter()
                    .filter(|value| !allowed.contains(value))
                    .map(|value| format!("{path}: {value} isn't allowed any more")),
            ),
        }
    }
    let rules = |schema: &Value| -> BTreeSet<String> {
        let rules = schema["x-kubernetes-validations"]
            .as_array()
            .into_iter()
            .flatten();
        rules
            .filter_map(|rule| Some(rule["rule"].as_str()?.to_owned()))
            .collect()
    };
    for rule in rules(new).difference(&rules(old)) {
        findings.push(format!("{path}: rule is new or changed: {rule}"));
    }
    let required = |schema: &Value| -> BTreeSet<String> {
        let names = schema["required"].as_array().into_iter().flatten();
        names
            .filter_map(|name| Some(name.as_str()?.to_owned()))
            .collect()
    };
    for name in required(new).difference(&required(old)) {
        findings.push(format!("{path}.{name}: is required now"));
    }
    for (name, before) in old["properties"].as_object().into_iter().flatten() {
        match new["properties"].get(name) {
            Some(after) => compare_schemas(&format!("{path}.{name}"), before, after, findings),
            None => findings.push(format!("{path}.{name}: is gone")),
        }
    }
    for (inner, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
        match (old.get(inner), new.get(inner)) {
            (Some(before), Some(after)) => {
                compare_schemas(&format!("{path}{suffix}"), before, after, findings);
            }
            (Some(_), None) => findings.push(format!("{path}{suffix}: is gone")),
            _ => {}
        }
    }
}

/// Returns whether the `new` pattern accepts what the `old` one does. Many fields and releases have
/// the same pair of patterns, so each pair is compared once.
fn pattern_accepts_all_of(new: &str, old: &str) -> bool {
    static RESULTS: Mutex<BTreeMap<[String; 2], bool>> = Mutex::new(BTreeMap::new());
    let mut results = RESULTS.lock().expect("no test panicked with the lock");
    let result = results.entry([new, old].map(str::to_owned));
    *result.or_insert_with(|| matches_generated_strings(new, old))
}

/// Returns whether the `new` pattern matches 500 strings generated from the `old` pattern.
fn matches_generated_strings(new: &str, old: &str) -> bool {
    // The generator does not support anchors.
    let unanchored = old.strip_prefix('^').and_then(|old| old.strip_suffix('$'));
    let (Some(Ok(strategy)), Ok(new)) = (unanchored.map(string_regex), Regex::new(new)) else {
        return false;
    };
    let mut runner = TestRunner::deterministic();
    (0..500).all(|_| {
        let text = strategy
            .new_tree(&mut runner)
            .expect("a string that matches the pattern");
        new.is_match(&text.current())
    })
}

fn compare_bounds(path: &str, old: &Value, new: &Value, findings: &mut Vec<String>) {
    for (keyword, is_upper_bound) in [
        ("maxLength", true),
        ("maxItems", true),
        ("maxProperties", true),
        ("maximum", true),
        ("minLength", false),
        ("minItems", false),
        ("minProperties", false),
        ("minimum", false),
    ] {
        let tighter = match (old[keyword].as_f64(), new[keyword].as_f64()) {
            (_, None) => false,
            (None, Some(_)) => true,
            (Some(before), Some(after)) => (after < before) == is_upper_bound && after != before,
        };
        if tighter {
            findings.push(format!("{path}: {keyword} is tighter"));
        }
    }
    for keyword in ["exclusiveMaximum", "exclusiveMinimum", "uniqueItems"] {
        if new[keyword] == true && old[keyword] != true {
            findings.push(format!("{path}: {keyword} is new"));
        }
    }
}

/// Returns the breaking changes between the released CRDs in `dir` and the current ones.
fn breaking_changes_since_release(
    dir: &Path,
    plurals: &[&str],
    current_crds: &[Value],
) -> anyhow::Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for plural in plurals {
        let file = dir.join(format!("domicile.dev_{plural}.yaml"));
        let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let old: Value = serde_yaml::from_str(&text)?;
        let new = current_crds
            .iter()
            .find(|crd| crd["metadata"]["name"] == old["metadata"]["name"])
            .with_context(|| format!("the CRD for {plural} was removed"))?;
        found.extend(
            breaking_changes(&old, new)
                .iter()
                .map(|b| format!("{plural}: {b}")),
        );
    }
    Ok(found)
}

/// Returns the findings that the release's differences file explains as harmless. The file does not
/// exist if there are none.
fn explained_findings(release: &str) -> anyhow::Result<BTreeSet<String>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/manifests/api/differences");
    let text = fs::read_to_string(dir.join(format!("{release}.yaml"))).unwrap_or_default();
    let by_reason: Option<BTreeMap<String, BTreeSet<String>>> = serde_yaml::from_str(&text)?;
    Ok(by_reason
        .unwrap_or_default()
        .into_values()
        .flatten()
        .collect())
}

#[test]
fn crds_are_compatible_with_all_releases() -> anyhow::Result<()> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("crds/released");
    let release_dirs: BTreeSet<String> = fs::read_dir(&dir)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<anyhow::Result<_>>()?;
    let listed = RELEASES.map(|(release, _)| release.to_owned());
    assert_eq!(release_dirs, BTreeSet::from(listed), "{}", dir.display());
    let current_crds = super::crds();
    for (release, count) in RELEASES {
        let dir = dir.join(release);
        let found = breaking_changes_since_release(&dir, &PLURALS[..count], &current_crds)?;
        let explained = explained_findings(release)?;
        // Format the findings as they would appear in the differences file.
        let format_difference = |findings: &BTreeSet<String>, excluded| -> String {
            let findings = findings.difference(excluded);
            findings.map(|finding| format!("- {finding:?}\n")).collect()
        };
        assert!(
            found == explained,
            "Objects of {release} may be rejected:\n{}Relax the change, or add a new API version. If no object is lost, say \
             why in tests/manifests/api/differences/{release}.yaml. Listed there but no longer found:\n{}",
            format_difference(&found, &explained),
            format_difference(&explained, &found)
        );
    }
    Ok(())
}

/// Returns a small CRD for the tests to modify.
fn baseline_crd() -> Value {
    json!({
        "spec": {
            "group": "domicile.dev", "scope": "Namespaced",
            "names": {"kind": "Thing", "plural": "things", "shortNames": ["th"]},
            "versions": [{
                "name": "v1alpha1", "served": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "required": ["spec"], "properties": {"spec": {
                    "type": "object", "required": ["name"],
                    "properties": {
                        "name": {"type": "string", "maxLength": 63},
                        "mode": {"type": "string", "enum": ["On", "Off"], "default": "On"},
                        "count": {"type": "integer", "format": "int32", "minimum": 1, "maximum": 9},
                        "note": {"type": "string", "nullable": true},
                        "code": {"type": "string", "pattern": "^[a-z]+$"},
                        "labels": {"type": "object", "maxProperties": 16, "additionalProperties": {"type": "string"}},
                        "parts": {
                            "type": "array", "maxItems": 8,
                            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                            "items": {"type": "object", "required": ["name"], "properties": {
                                "name": {"type": "string"}, "size": {"type": "integer"}}}
                        }
                    },
                    "x-kubernetes-validations": [{"rule": "self.name != 'x'", "message": "no"}]
                }}}}
            }]
        }
    })
}

const SPEC_POINTER: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";

/// Returns [`baseline_crd`] with the value at `pointer` replaced, or removed if `value` is null.
/// The pointer is relative to [`SPEC_POINTER`] unless it starts with `//`.
fn modified_crd(pointer: &str, value: Value) -> Value {
    let mut crd = baseline_crd();
    let absolute_pointer = match pointer.strip_prefix('/') {
        Some(rest) if rest.starts_with('/') => rest.to_owned(),
        _ => format!("{SPEC_POINTER}{pointer}"),
    };
    let (parent, key) = absolute_pointer
        .rsplit_once('/')
        .expect("a pointer has a slash");
    let parent = crd.pointer_mut(parent).expect("the parent exists");
    let parent = parent.as_object_mut().expect("the parent is an object");
    if value.is_null() {
        parent.remove(key);
    } else {
        parent.insert(key.to_owned(), value);
    }
    crd
}

#[test]
fn reports_each_breaking_change_once() {
    for (pointer, value, expected) in [
        ("//spec/group", json!("other.dev"), "/spec/group changed"),
        ("//spec/scope", json!("Cluster"), "/spec/scope changed"),
        (
            "//spec/names/kind",
            json!("Other"),
            "/spec/names/kind changed",
        ),
        (
            "//spec/names/shortNames",
            json!([]),
            "short name \"th\" is gone",
        ),
        ("//spec/versions", json!([]), "v1alpha1 isn't served"),
        (
            "//spec/versions/0/served",
            json!(false),
            "v1alpha1 isn't served",
        ),
        (
            "//spec/versions/0/subresources/status",
            Value::Null,
            "subresource status is gone",
        ),
        ("/properties/name", Value::Null, ".spec.name: is gone"),
        (
            "/properties/parts/items/properties/size",
            Value::Null,
            ".spec.parts[].size: is gone",
        ),
        (
            "/required",
            json!(["name", "note"]),
            ".spec.note: is required now",
        ),
        (
            "/required",
            json!(["name", "brandNew"]),
            ".spec.brandNew: is required now",
        ),
        (
            "/properties/parts/items/required",
            json!(["name", "size"]),
            "size: is required now",
        ),
        (
            "/properties/name/type",
            json!("integer"),
            ".spec.name: type changed",
        ),
        (
            "/properties/name/maxLength",
            json!(40),
            ".spec.name: maxLength is tighter",
        ),
        (
            "/properties/name/minLength",
            json!(1),
            ".spec.name: minLength is tighter",
        ),
        (
            "/properties/name/pattern",
            json!("^a$"),
            ".spec.name: pattern is new",
        ),
        (
            "/properties/code/pattern",
            json!("^[a-y]+$"),
            ".spec.code: pattern is new or narrower: ^[a-y]+$",
        ),
        (
            "/properties/name/enum",
            json!(["a"]),
            ".spec.name: enum is new",
        ),
        (
            "/properties/mode/enum",
            json!(["On"]),
            ".spec.mode: \"Off\" isn't allowed",
        ),
        (
            "/properties/mode/default",
            json!("Off"),
            ".spec.mode: default changed",
        ),
        (
            "/properties/mode/default",
            Value::Null,
            ".spec.mode: default changed",
        ),
        (
            "/properties/count/format",
            json!("int64"),
            ".spec.count: format changed",
        ),
        (
            "/properties/count/minimum",
            json!(2),
            ".spec.count: minimum is tighter",
        ),
        (
            "/properties/count/maximum",
            json!(8),
            ".spec.count: maximum is tighter",
        ),
        (
            "/properties/count/exclusiveMaximum",
            json!(true),
            "exclusiveMaximum is new",
        ),
        (
            "/properties/note/nullable",
            Value::Null,
            ".spec.note: null isn't allowed",
        ),
        (
            "/properties/labels/maxProperties",
            json!(8),
            "maxProperties is tighter",
        ),
        (
            "/properties/labels/additionalProperties/maxLength",
            json!(8),
            ".spec.labels{}: maxLength",
        ),
        (
            "/properties/labels/additionalProperties",
            Value::Null,
            ".spec.labels{}: is gone",
        ),
        (
            "/properties/parts/maxItems",
            json!(7),
            ".spec.parts: maxItems is tighter",
        ),
        (
            "/properties/parts/minItems",
            json!(1),
            ".spec.parts: minItems is tighter",
        ),
        (
            "/properties/parts/x-kubernetes-list-type",
            json!("atomic"),
            "x-kubernetes-list-type changed",
        ),
        (
            "/properties/parts/x-kubernetes-list-map-keys",
            json!(["size"]),
            "list-map-keys changed",
        ),
        (
            "/x-kubernetes-validations",
            json!([{"rule": "false", "message": "no"}]),
            "rule is new or changed: false",
        ),
    ] {
        let findings = breaking_changes(&baseline_crd(), &modified_crd(pointer, value.clone()));
        assert_eq!(findings.len(), 1, "{pointer} = {value}: {findings:?}");
        assert!(
            findings[0].contains(expected),
            "{pointer} = {value}: {findings:?}"
        );
    }
}

#[test]
fn accepts_changes_that_only_widen_schema() {
    for (pointer, value) in [
        ("/properties/name/maxLength", json!(64)),
        ("/properties/name/maxLength", Value::Null),
        ("/properties/name/description", json!("Other words.")),
        (
            "/properties/name",
            json!({"x-kubernetes-int-or-string": true, "maxLength": 63}),
        ),
        ("/properties/code/pattern", json!("^[a-z0-9]+$")),
        ("/properties/name/default", json!("a")),
        ("/properties/mode/enum", json!(["On", "Off", "Auto"])),
        ("/properties/count/minimum", json!(0)),
        ("/properties/parts/maxItems", json!(9)),
        (
            "/properties/added",
            json!({"type": "string", "maxLength": 5, "pattern": "^a$"}),
        ),
        ("/required", Value::Null),
        ("/x-kubernetes-validations", Value::Null),
        (
            "/x-kubernetes-validations",
            json!([{"rule": "self.name != 'x'", "message": "other words"}]),
        ),
        ("//spec/names/shortNames", json!(["th", "thg"])),
    ] {
        let findings = breaking_changes(&baseline_crd(), &modified_crd(pointer, value.clone()));
        assert!(findings.is_empty(), "{pointer} = {value}: {findings:?}");
    }
}
