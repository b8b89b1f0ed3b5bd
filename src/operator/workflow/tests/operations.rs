//! Tests identity resolution, opt-out and retention rules, manual targets and mail.

use serde_json::{Value, from_value, json};

use super::{ChildKind, FakeCluster, sample_cluster, workflow_config};
use crate::drills::shadow_workflow::build_shadow_workflow;
use crate::workflow::rule_checks::check_rules;
use crate::workflow::scaling::connections_per_worker;
use domicile_api::RightsWorkflowSpec;
use domicile_api::conditions::{READY, reasons};
use domicile_api::names::rights as names;

pub(super) fn add_operations(spec: &mut RightsWorkflowSpec) {
    spec.identifiers.push("login".to_owned());
    let mut all = json!(spec);
    let by_id = json!({"id": "id"});
    all["resolve"] = json!({"target": "accounts", "table": "login", "where": {"name": "login"}, "yields": {"id": "id"}});
    all["mail"] = json!({"region": "us-east", "from": "a@b.example", "urlFrom": {"secretKeyRef": {"name": "relay", "key": "url"}}});
    all["mail"]["oauth"] = json!({
        "tokenURL": "https://login.example", "clientId": "a",
        "clientSecretFrom": {"secretKeyRef": {"name": "entra", "key": "secret"}},
        "caFrom": {"secretKeyRef": {"name": "entra-ca", "key": "ca"}},
    });
    let postgres = &mut all["targets"][0]["postgresql"];
    postgres["optOut"] =
        json!([{"purposes": ["sale"], "table": "consent", "where": by_id, "set": {"sell": 0}}]);
    postgres["retain"] = json!([{"table": "invoice", "where": by_id, "basis": "Art. 17(3)(b)"}]);
    let vendor = json!({"name": "vendor", "type": "Manual", "manual": {"kinds": ["deletion"], "identifiers": ["login"]}});
    all["targets"].as_array_mut().unwrap().push(vendor);
    *spec = from_value(all).unwrap();
}

fn cluster_with_operations() -> FakeCluster {
    let mut cluster = sample_cluster();
    cluster.update_workflow(|workflow| add_operations(&mut workflow.spec));
    cluster.settle();
    cluster
}

#[test]
fn workers_get_only_the_privileges_that_each_rule_needs() {
    let cluster = cluster_with_operations();
    assert_eq!(cluster.condition(READY).0, "True");
    assert!(workflow_config(&cluster).targets[2].regions.is_empty());
    let status = cluster.observed.stores["main"].status.as_ref().unwrap();
    assert_eq!(
        json!(status.rights[0].tables),
        json!([
            {"table": "consent", "delete": false, "clearColumns": ["sell"]},
            {"table": "customer", "delete": true},
            {"table": "invoice", "delete": false},
            {"table": "login", "delete": false},
            {"table": "orders", "delete": false, "clearColumns": ["name"]},
        ])
    );
}

#[test]
fn only_workers_of_the_mail_region_get_the_relay() {
    for secret in ["relay", "entra", "entra-ca"] {
        let mut cluster = cluster_with_operations();
        let children = cluster.observed.children.iter();
        let with_secret = children
            .filter(|(_, object)| object.data.to_string().contains(&format!("\"{secret}\"")));
        assert_eq!(
            Vec::from_iter(with_secret.map(|(key, _)| key)),
            [&(ChildKind::Deployment, names::worker("consumers", "us-east"))]
        );
        let shadow = build_shadow_workflow(&cluster.observed.workflow, &json!({})).unwrap();
        assert!(shadow["spec"]["mail"].is_null() && shadow["spec"]["resolve"].is_null());

        cluster
            .observed
            .referenced_secrets
            .insert(secret.into(), None);
        cluster.settle();
        let (_, reason, message) = cluster.condition(READY);
        assert_eq!(reason, reasons::CREDENTIALS_MISSING);
        assert!(message.starts_with("spec.mail"), "{message}");
    }
}

#[test]
fn reports_rules_that_cannot_work() {
    let valid = json!(cluster_with_operations().observed.workflow.spec);
    let (opt_out, retain) = (
        "/targets/0/postgresql/optOut/0",
        "/targets/0/postgresql/retain/0",
    );
    for (parent, field, value, expected) in [
        ("/resolve", "target", json!("other"), "not in spec.targets"),
        ("/resolve", "target", json!("sessions"), "cannot be queried"),
        ("/resolve", "table", Value::Null, "table is required"),
        ("/resolve", "table", json!("t_*.login"), "remove *"),
        (
            "/resolve",
            "yields",
            json!({"login": "a"}),
            "both where and yields",
        ),
        (
            "/resolve",
            "yields",
            json!({"other": "a"}),
            "spec.identifiers",
        ),
        (
            "/targets/0/postgresql",
            "erase",
            json!([{"table": "login", "where": {"name": "login"}}]),
            "another person's account",
        ),
        (
            "/mail",
            "emailIdentifier",
            json!("other"),
            "spec.identifiers",
        ),
        ("/mail/oauth", "extensions", json!(["a=b"]), "no extensions"),
        (
            "/mail",
            "headers",
            json!([{"name": "x-smtpapi", "value": "{}"}]),
            "set sendgrid",
        ),
        (
            "/mail",
            "headers",
            json!([{"name": "X-A", "value": "1"}, {"name": "x-a", "value": "2"}]),
            "twice",
        ),
        ("/workers/pools/1", "min", json!(0), "min of at least 1"),
        (opt_out, "set", json!({"id": 1}), "both set and where"),
        (opt_out, "set", json!({"a": "{random}"}), "constant value"),
        (opt_out, "set", json!({"": 1}), "1 to 64 characters"),
        (
            opt_out,
            "compare",
            json!([{"column": "a", "like": "Code"}]),
            "not listed in where",
        ),
        (
            retain,
            "table",
            json!("*.customer"),
            "deletes the same rows",
        ),
        (retain, "where", json!({}), "every row"),
        (retain, "follow", json!({"a": "customer"}), "not retained"),
        (
            retain,
            "table",
            json!("public.customer"),
            "deletes the same rows",
        ),
    ] {
        let mut spec = valid.clone();
        spec.pointer_mut(parent).unwrap()[field] = value;
        let problems = check_rules(&from_value(spec).unwrap());
        assert!(
            matches!(&*problems, [p] if p.message.contains(expected)),
            "{expected}: {problems:?}"
        );
    }
}

#[test]
fn opt_out_may_not_overwrite_a_column_that_selects_rows() {
    let mut spec = json!(cluster_with_operations().observed.workflow.spec);
    let mut second = spec["targets"][0].clone();
    second["name"] = json!("second");
    second["postgresql"]["erase"] = json!([
        {"table": "t_*.note", "follow": {"author": "customer"}, "only": {"kind": "user"}},
        {"table": "address", "referencedBy": {"address_id": "customer"}},
        {"table": "subscriber", "where": {"email": "login"}},
        {"table": "customer", "where": {"id": "id"}},
    ]);
    spec["targets"].as_array_mut().unwrap().push(second);
    for (table, column, dependent) in [
        (
            "public.subscriber",
            "email",
            Some("subscriber in target second"),
        ),
        ("*.subscriber", "email", Some("table subscriber")),
        ("t_1.note", "author", Some("table t_*.note")),
        ("*_eu.note", "kind", Some("table t_*.note")),
        ("customer", "address_id", Some("table address")),
        ("invoice", "id", Some("the retain rule")),
        ("consent", "id", Some("the optOut rule")),
        ("login", "name", Some("spec.resolve")),
        ("login", "id", Some("spec.resolve")),
        ("u_*.note", "kind", None),
        ("other.subscriber", "email", None),
        ("address", "address_id", None),
    ] {
        spec["targets"][0]["postgresql"]["optOut"] = json!([{"purposes": ["sale"], "table": table, "where": {"key": "id"}, "set": {column: 0}}]);
        let problems = check_rules(&from_value(spec.clone()).unwrap());
        let is_expected = match dependent {
            Some(text) => matches!(&*problems, [p] if p.message.contains(text)),
            None => problems.is_empty(),
        };
        assert!(is_expected, "{table}.{column}: {problems:?}");
    }
}

#[test]
fn rule_by_an_address_gets_a_lookup_without_spec_resolve() {
    let mut cluster = sample_cluster();
    cluster.settle();
    assert_eq!(workflow_config(&cluster).resolve_target(), None);
    cluster.update_workflow(|workflow| {
        workflow.spec.identifiers.push("login".to_owned());
        let rule = json!({"table": "customer", "where": {"name": "login"}});
        let postgres = workflow.spec.targets[0].postgresql.as_mut().unwrap();
        postgres.erase.push(from_value(rule).unwrap());
    });
    cluster.settle();
    assert_eq!(cluster.condition(READY).0, "True");
    let config = workflow_config(&cluster);
    for (name, expected) in [("login", Some("accounts")), ("id", None)] {
        let identifiers = from_value(json!({name: "a"})).unwrap();
        assert_eq!(config.resolve_target_for(&identifiers).as_deref(), expected);
    }
}

#[test]
fn autoscaler_counts_the_connections_of_each_operation() {
    let count = |cluster: FakeCluster| connections_per_worker(&cluster.observed.workflow);
    assert_eq!(
        [sample_cluster(), cluster_with_operations()].map(count),
        [10, 15]
    );
}
