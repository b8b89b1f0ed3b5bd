//! Tests targets that take their rules from a ConfigMap.

use serde_json::json;

use super::super::child_kinds::ChildKind;
use super::super::observe::CONFIG_KEY;
use super::super::rules_file::digest;
use super::fake_cluster::FakeCluster;
use super::{settled_cluster, workflow_config};
use domicile_api::conditions::{READY, reasons};
use domicile_api::rights_targets::RulesFile;

const VALID: &str = "# Reviewed.\nerase:\n- {table: people, where: {id: id}}\n";

/// Pins `content` in the first target, and returns the reason and the message of `Ready`.
fn apply(cluster: &mut FakeCluster, content: impl AsRef<[u8]>) -> (String, String) {
    let name = cluster.observed.workflow.spec.targets[0].name.clone();
    cluster.rules_files.insert(name, content.as_ref().to_vec());
    cluster.update_workflow(|workflow| {
        let source = json!({"configMapKeyRef": {"name": "rules", "key": "app.yaml"}, "sha256": digest(content)});
        let target = &mut workflow.spec.targets[0];
        target.set_rules(RulesFile::default());
        target.postgresql.as_mut().unwrap().rules_from = serde_json::from_value(source).unwrap();
    });
    cluster.settle();
    let (_, reason, message) = cluster.condition(READY);
    (reason, message)
}

fn granted_tables(cluster: &FakeCluster) -> Vec<&str> {
    let rights = cluster
        .observed
        .stores
        .values()
        .flat_map(|store| &store.status.as_ref().unwrap().rights);
    rights
        .flat_map(|access| &access.tables)
        .map(|access| access.table.as_str())
        .collect()
}

#[test]
fn invalid_file_names_its_line_and_leaves_the_last_rules_in_force() {
    let mut cluster = settled_cluster();
    apply(
        &mut cluster,
        format!("\u{feff}{}", VALID.replace('\n', "\r\n")),
    );
    assert_eq!(cluster.condition(READY).0, "True");
    let too_many = "- {table: a, follow: {b: people}}\n".repeat(RulesFile::MAX_RULES);
    for (addition, expected) in [
        (
            &b"- table: a\n  follow: {b: people}\n  clearColums: [c]"[..],
            "line 6 (erase[1].clearColums): unknown field",
        ),
        (
            b"- {table: a}",
            "line 4 (erase[1]): the rule for table a would match every row",
        ),
        (
            b"- {table: a, where: {id: nobody}}",
            "line 4 (erase[1]): erase rule for table a: the identifier nobody",
        ),
        (
            b"- {table: a, follow: {b: c}}",
            "line 4 (erase[1]): erase rule for table a: it refers to table c",
        ),
        (
            b"- {table: pg_catalog.pg_authid, follow: {b: people}}",
            "system schema",
        ),
        (
            b"dataMap:\n- {table: a, subjectData: none}",
            "line 5 (dataMap[0].subjectData): must be one of None, ",
        ),
        (b"- {table: a]", "line 4"),
        (b"erase: []", "line 4"),
        (b"erase: []", "Merge the two lists"),
        (b"---\nretain: []", "Merge the documents"),
        (
            b"- {table: a, where: {id: id}, clearColumns: []}",
            "line 4 (erase[1].clearColumns): clearColumns or only is empty",
        ),
        (
            b"- table: a\n  where: {id: id}\n  clearColumns:\n",
            "line 6 (erase[1].clearColumns): clearColumns or only is empty",
        ),
        (
            b"- table: a\n  where: {id: id}\n  only:\n",
            "line 6 (erase[1].only): clearColumns or only is empty",
        ),
        (
            b"# caf\xe9",
            "line 4: invalid character: save the file as UTF-8",
        ),
        (
            too_many.as_bytes(),
            "line 2051 (erase[2048]): the list exceeds 2048 entries",
        ),
    ] {
        let (reason, message) = apply(&mut cluster, [VALID.as_bytes(), addition].concat());
        assert_eq!(reason, reasons::RULES_FILE_INVALID, "{expected}: {message}");
        assert!(
            message.contains(expected) && message.ends_with("stay in force"),
            "{message}"
        );
        assert_eq!(granted_tables(&cluster), ["people"]);
        assert_eq!(
            cluster.observed.running_config().unwrap().targets[0]
                .table_rules()
                .len(),
            1
        );
    }
}

#[test]
fn inline_rule_with_an_empty_field_loads_and_is_rejected() {
    for (field, value) in [
        ("clearColumns", json!([])),
        ("clearColumns", json!(null)),
        ("only", json!(null)),
    ] {
        // Either the API server keeps the field, or it remains only in kubectl's annotation.
        for is_stored in [true, false] {
            let mut cluster = settled_cluster();
            cluster.update_workflow(|workflow| {
                let mut spec = json!(workflow.spec);
                let rules = &mut spec["targets"][0]["postgresql"]["erase"];
                *rules = json!([{"table": "kept", "where": {"id": "id"}}]);
                let pruned = spec.clone();
                spec["targets"][0]["postgresql"]["erase"][0][field] = value.clone();
                let annotations = workflow.metadata.annotations.get_or_insert_default();
                annotations.insert(
                    "kubectl.kubernetes.io/last-applied-configuration".to_owned(),
                    json!({"spec": spec}).to_string(),
                );
                workflow.spec =
                    serde_json::from_value(if is_stored { spec } else { pruned }).unwrap();
            });
            cluster.settle();
            let (_, reason, message) = cluster.condition(READY);
            assert_eq!(reason, reasons::INVALID, "{field}: {message}");
            assert_eq!(
                message
                    .matches("table kept: clearColumns or only is empty")
                    .count(),
                1,
                "{message}"
            );
            assert!(!granted_tables(&cluster).contains(&"kept"));
            assert!(
                !cluster
                    .observed
                    .running_config_text()
                    .unwrap()
                    .contains("\"kept\"")
            );
        }
    }
}

#[test]
fn deployed_inline_rule_with_an_empty_field_erases_nothing_until_it_is_corrected() {
    let mut cluster = settled_cluster();
    let spec = json!(cluster.observed.workflow.spec);
    for (columns, is_suspended) in [(json!([]), true), (json!(["name"]), false)] {
        let mut spec = spec.clone();
        spec["targets"][0]["postgresql"]["erase"][0]["clearColumns"] = columns;
        cluster.update_workflow(|workflow| workflow.spec = serde_json::from_value(spec).unwrap());
        cluster.settle();
        assert_eq!(workflow_config(&cluster).suspends_erasures(), is_suspended);
        assert_eq!(
            cluster.condition(READY).2.contains("suspended"),
            is_suspended
        );
        assert!(cluster.has_frontends());
    }
}

#[test]
fn deployed_file_with_an_empty_field_erases_nothing_until_a_valid_file_replaces_it() {
    let mut cluster = settled_cluster();
    apply(&mut cluster, VALID);
    // An earlier release deployed the same rules for this file.
    let empty = VALID.replace("}}", "}, clearColumns: []}");
    cluster.update_workflow(|w| w.status.as_mut().unwrap().rules_files[0].sha256 = digest(&empty));
    for (content, is_suspended) in [(&*empty, true), ("erase: [", true), (VALID, false)] {
        let (_, message) = apply(&mut cluster, content);
        assert_eq!(workflow_config(&cluster).suspends_erasures(), is_suspended);
        assert_eq!(message.contains("suspended"), is_suspended, "{message}");
    }
}

#[test]
fn editing_config_maps_grants_no_privilege() {
    let mut cluster = settled_cluster();
    apply(&mut cluster, VALID);
    *cluster.rules_files.values_mut().next().unwrap() = VALID.replace("people", "salaries").into();
    cluster.settle();
    assert_eq!(cluster.condition(READY).1, reasons::RULES_FILE_MISSING);
    assert_eq!(granted_tables(&cluster), ["people"]);

    let forged = cluster
        .observed
        .running_config_text()
        .unwrap()
        .replace("people", "salaries");
    let mut children = cluster.observed.children.iter_mut();
    let (_, config) = children
        .find(|((kind, _), object)| {
            *kind == ChildKind::ConfigMap && object.data["data"][CONFIG_KEY].is_string()
        })
        .unwrap();
    config.data["data"][CONFIG_KEY] = json!(forged);
    cluster.settle();
    assert_eq!(granted_tables(&cluster), ["people"]);
}

#[test]
fn rules_for_a_thousand_tables_are_compressed() {
    let lines =
        |line: &str| String::from_iter((0..1000).map(|n| line.replace('#', &n.to_string())));
    let rules =
        lines("- {table: table_#, follow: {owner_id: people}, clearColumns: [title, body]}\n");
    let map =
        lines("- {table: table_#, columns: [created_at, updated_at, status], subjectData: None}\n");
    let mut cluster = settled_cluster();
    apply(&mut cluster, format!("{VALID}{rules}dataMap:\n{map}"));
    assert_eq!(granted_tables(&cluster).len(), 1001);
    let text = cluster.observed.running_config_text().unwrap();
    assert!(text.len() < 64 << 10);
    assert_eq!(
        cluster.observed.running_config().unwrap().targets[0]
            .system
            .data_map()
            .unwrap()
            .len(),
        1000
    );
}

#[test]
fn file_that_was_never_deployed_does_not_replace_the_last_valid_rules() {
    let mut cluster = settled_cluster();
    apply(&mut cluster, VALID);
    let (ledger, next) = (
        cluster.observed.workflow.spec.ledger_ref.clone(),
        VALID.replace("people", "members"),
    );
    cluster.update_workflow(|workflow| workflow.spec.ledger_ref.name = "mistyped".into());
    apply(&mut cluster, &next);
    let files = std::mem::take(&mut cluster.rules_files);
    cluster.update_workflow(|workflow| workflow.spec.ledger_ref = ledger);
    cluster.settle();
    assert!(cluster.condition(READY).2.ends_with("stay in force"));

    // A worker with the former rules must not publish them over those of the file.
    let revision = cluster.observed.running_config().unwrap().revision;
    cluster.rules_files = files;
    cluster.settle();
    assert!(cluster.observed.running_config().unwrap().revision > revision);
    let status = &cluster
        .observed
        .workflow
        .status
        .as_ref()
        .unwrap()
        .rules_files;
    assert_eq!(
        Vec::from_iter(status.iter().map(|file| &file.sha256)),
        [&digest(next)]
    );
}
