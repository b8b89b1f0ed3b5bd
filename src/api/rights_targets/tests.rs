//! Tests the worker configuration of each target type and the identifiers that its rules need.

use serde_json::json;

use super::*;

/// A [`System`] for targets that are not stores.
type ExternalSystem = System<()>;

#[test]
fn each_table_needs_the_identifiers_of_its_columns() {
    let table = |table: &str, columns: &[(&str, &str)]| TableErasure {
        table: table.into(),
        columns: columns
            .iter()
            .map(|(c, i)| ((*c).to_owned(), (*i).to_owned()))
            .collect(),
        ..TableErasure::default()
    };
    let system = ExternalSystem::PostgreSql {
        opt_out: Vec::new(),
        retain: Vec::new(),
        data_map: None,
        content_scan: None,
        store: None,
        erase: vec![
            table("customers", &[("id", "customerId")]),
            table(
                "mails",
                &[("sender", "email"), ("recipient", "email"), ("a", "b")],
            ),
        ],
    };
    assert_eq!(system.needs(), [vec!["customerId"], vec!["b", "email"]]);
    assert_eq!(system.required(), ["b", "customerId", "email"]);
}

#[test]
fn each_index_needs_the_identifiers_of_its_fields() {
    let fields = [("to", "email"), ("from", "email"), ("id", "customerId")];
    let system = ExternalSystem::OpenSearch {
        erase: vec![IndexErasure {
            index: "mails".into(),
            fields: fields.map(|(f, i)| (f.into(), i.into())).into(),
            ..IndexErasure::default()
        }],
    };
    assert_eq!(system.needs(), [vec!["customerId", "email"]]);
}

#[test]
fn each_key_needs_its_placeholders() {
    let system = ExternalSystem::Redis {
        managed: false,
        keys: vec![
            "s:{customerId}:*".into(),
            "{b}:x:{a}".into(),
            "{a}:{a}".into(),
            "{{user:{a}}}:{{x}}".into(),
            "{{{b}}}".into(),
        ],
    };
    let names = [
        vec!["customerId"],
        vec!["a", "b"],
        vec!["a"],
        vec!["a"],
        vec!["b"],
    ];
    assert_eq!(system.needs(), names);
    assert_eq!(system.required(), ["a", "b", "customerId"]);
}

/// Workers of other releases read the same format.
#[test]
fn worker_configuration_format_is_stable() {
    let secret = json!({ "secretKeyRef": { "name": "s", "key": "k" } });
    let rule = json!([{ "table": "t", "where": { "id": "id" } }]);
    let collection = json!([{ "collection": "c", "where": { "id": "id" } }]);
    let index = json!([{ "index": "i", "where": { "id": "id" } }]);
    let topics = json!([{ "name": "t", "erasedBy": "Tombstone", "key": "k-{id}" }]);
    for (kind, settings, expected) in [
        (
            "PostgreSQL",
            json!({ "urlFrom": secret, "erase": rule }),
            json!({ "erase": rule }),
        ),
        (
            "MySQL",
            json!({ "urlFrom": secret, "erase": rule }),
            json!({ "erase": rule }),
        ),
        (
            "MongoDB",
            json!({ "urlFrom": secret, "erase": collection }),
            json!({ "erase": collection }),
        ),
        (
            "OpenSearch",
            json!({ "urlFrom": secret, "erase": index }),
            json!({ "erase": index }),
        ),
        (
            "Redis",
            json!({ "urlFrom": secret, "keys": ["{id}"] }),
            json!({ "keys": ["{id}"] }),
        ),
        (
            "NATS",
            json!({ "urlFrom": secret, "stream": "S", "subjects": ["m.{id}"] }),
            json!({ "stream": "S", "subjects": ["m.{id}"], "listed": ["S"] }),
        ),
        (
            "Kafka",
            json!({ "brokers": ["b:1"], "topics": topics,
                    "sasl": { "mechanism": "Plain", "usernameFrom": secret, "passwordFrom": secret } }),
            json!({ "brokers": ["b:1"], "tls": true, "mechanism": "Plain", "topics": topics }),
        ),
        (
            "Kafka",
            json!({ "brokers": ["b:1"], "tls": false, "topics": topics }),
            json!({ "brokers": ["b:1"], "tls": false, "topics": topics }),
        ),
        (
            "Kafka",
            json!({ "brokers": ["b:1"], "tls": false, "caFrom": secret, "topics": topics,
                    "sasl": { "mechanism": "Plain", "usernameFrom": secret, "passwordFrom": secret } }),
            json!({ "brokers": ["b:1"], "tls": true, "mechanism": "Plain", "topics": topics }),
        ),
        (
            "S3",
            json!({ "bucket": "b", "accessKeyIdFrom": secret, "secretAccessKeyFrom": secret, "prefixes": ["u/{id}/"] }),
            json!({ "bucket": "b", "signingRegion": "us-east-1", "prefixes": ["u/{id}/"], "objects": [], "listed": ["b"] }),
        ),
        (
            "Webhook",
            json!({ "eraseURL": "https://e", "probeURL": "https://p", "signingKeyFrom": secret, "identifiers": ["id"] }),
            json!({ "eraseUrl": "https://e", "probeUrl": "https://p", "identifiers": ["id"], "timeoutSeconds": 10 }),
        ),
    ] {
        let mut target = json!({ "name": "t", "type": kind, "region": "r" });
        target[kind.to_lowercase()] = settings;
        let target: Target = serde_json::from_value(target).unwrap();
        let targets = [target.clone()];
        let system: ExternalSystem = target.system(None, &targets).unwrap();
        let mut expected = expected;
        expected["type"] = kind.into();
        assert_eq!(serde_json::to_value(&system).unwrap(), expected, "{kind}");
        assert_eq!(
            serde_json::from_value::<ExternalSystem>(expected).unwrap(),
            system
        );
        assert_eq!(
            (system.name(), system.required()),
            (kind, vec!["id".to_owned()])
        );
    }
}
