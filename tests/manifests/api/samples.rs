//! Validates a complete, valid sample of each kind, and variants of it with a single invalid field.
//!
//! `kube-cel` evaluates the CEL rules. Whether the API server accepts their estimated cost is left
//! to `scripts/oldest-kubernetes-test`.

mod aliases;
mod authentication;
mod clusters;
mod declared;
mod drills;
mod import;
mod quantities;
mod restores;
mod schedules;
mod workflows;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use domicile::api::{
    BackupLocation, FailoverDrill, PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow,
};
use kube_cel::{CompiledSchema, Validator, compile_schema};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::structural;

const REGION: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: us-west}
spec:
  jurisdictions: [US, US-CA]
  nodes:
    labels: {topology.kubernetes.io/region: us-west-2}
    providerIDPrefix: "aws:///us-west-2"
status:
  conditions:
  - {type: Ready, status: "True", reason: AsSpecified, message: "3 nodes", lastTransitionTime: "2026-01-02T03:04:05Z", observedGeneration: 1}
  observedGeneration: 1
  nodes: 3
  zones: [us-west-2a, us-west-2b]
"#;

const BACKUP_LOCATION: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: BackupLocation
metadata: {name: west, namespace: records}
spec:
  region: us-west
  type: S3
  s3:
    bucket: records
    prefix: production/west
    endpoint: https://objects.west.example
    signingRegion: us-west-2
    accessKeyIdFrom: {secretKeyRef: {name: s3, key: id}}
    secretAccessKeyFrom: {secretKeyRef: {name: s3, key: secret}}
    caFrom: {secretKeyRef: {name: s3, key: ca.crt}}
status:
  conditions:
  - {type: Resident, status: "True", reason: AsSpecified, message: "there", lastTransitionTime: "2026-01-02T03:04:05Z", observedGeneration: 1}
  observedGeneration: 1
  seen: {region: us-west-2, replicatedTo: [copies], replicaRegions: [us-west-1], versions: true, lockDays: 30, softDeleteDays: 7}
"#;

const RESIDENCY_POLICY: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: california-records}
spec:
  basis: Statute
  citation: "Records policy 12: consumer records stay in the United States"
  permits:
  - {data: Primary, regions: [us-west]}
  - {data: Standby, regions: [us-west, us-east]}
  - {data: Worker, jurisdictions: [US]}
  namespaces: {matchLabels: {team: records}}
  onViolation: FenceAndErase
status:
  conditions:
  - {type: Ready, status: "False", reason: RegionNotFound, message: "Region us-east doesn't exist", lastTransitionTime: "2026-01-02T03:04:05Z"}
  observedGeneration: 2
  usedBy: 3
  permits:
  - {data: Primary, regions: [us-west], nodeRegions: [us-west-2]}
"#;

const PRIVACY_DATA_STORE: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: PrivacyDataStore
metadata: {name: consumers, namespace: records}
spec:
  residencyPolicyRef: {name: california-records}
  placement:
  - {region: us-west, instances: 2}
  - {region: us-east, instances: 1}
  postgres:
    image: postgres:17
    imagePullSecrets: [{name: registry}]
    parameters: {shared_buffers: 256MB, pg_stat_statements.track: all}
    libraries: [pg_cron]
  database: {name: app, owner: app, extensions: [vector]}
  databases: [{name: billing, extensions: [pg_trgm, uuid-ossp]}]
  roles: [{name: reporting, memberOf: [pg_read_all_data], connectionLimit: 5, passwordSecretRef: {name: reporting, key: password}}]
  durability: Required
  failover: {detectionSeconds: 3}
  deletionPolicy: Retain
  storage: {size: 10Gi, storageClassName: local}
  backup: {locationRef: {name: west}, schedule: "0 2 * * *", keepDays: 14, tailSeconds: 10, drill: {schedule: "@weekly", checks: ["SELECT true"]}}
  restore: {locationRef: {name: west}, store: records/consumers, to: {type: Time, time: "2026-11-22T09:41:00.000000Z"}, absentTables: [visit], renamed: {purchase: orders}, unrelated: [journal]}
  resources: {requests: {cpu: 250m, memory: 512Mi}, limits: {memory: 512Mi}}
status:
  conditions:
  - {type: Ready, status: "Unknown", reason: Starting, message: "", lastTransitionTime: "2026-01-02T03:04:05Z"}
  observedGeneration: 1
  summary: 1/3
  term: 4
  primary: consumers-2
  systemIdentifier: "7450000000000000000"
  instances:
  - {name: consumers-2, region: us-west, zone: us-west-b, node: w2, id: 4f6a, role: Primary, ready: true, durable: true, address: 10.0.0.7, systemIdentifier: "7450000000000000000", postgresVersion: "17.6", message: serving}
"#;

const RIGHTS_WORKFLOW: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata: {name: consumers, namespace: records}
spec:
  ledgerRef: {name: consumers}
  residencyPolicyRef: {name: california-records}
  regimes: [us-ca-ccpa, eu-gdpr]
  identifiers: [email, customerId]
  targets:
  - name: accounts
    type: PostgreSQL
    residueDays: 30
    withhold: [customer.password_hash]
    postgresql:
      storeRef: {name: consumers}
      erase:
      - {table: customer, where: {id: customerId}}
      - {table: shop.orders, where: {customer_id: customerId}, clearColumns: [name, street]}
  - name: sessions
    type: Redis
    region: us-west
    settleSeconds: 30
    redis:
      urlFrom: {secretKeyRef: {name: sessions, key: url}}
      keys: ["session:{customerId}:*", "mail:{email}"]
  - name: search
    type: OpenSearch
    region: us-west
    opensearch:
      urlFrom: {secretKeyRef: {name: search, key: url}}
      caFrom: {secretKeyRef: {name: search, key: ca.crt}}
      erase: [{index: orders-*, where: {customer.id: customerId}}]
  - name: queue
    type: NATS
    region: us-west
    nats: {urlFrom: {secretKeyRef: {name: queue, key: url}}, stream: ORDERS, subjects: ["orders.{customerId}.>"]}
  - name: events
    type: Kafka
    region: us-west
    kafka:
      brokers: ["kafka.events:9093"]
      caFrom: {secretKeyRef: {name: events, key: ca.crt}}
      sasl:
        mechanism: ScramSha512
        usernameFrom: {secretKeyRef: {name: events, key: username}}
        passwordFrom: {secretKeyRef: {name: events, key: password}}
      topics:
      - {name: profiles, erasedBy: Tombstone, key: "customer-{customerId}"}
      - {name: clicks, erasedBy: Retention}
  - name: uploads
    type: S3
    region: us-west
    s3:
      bucket: uploads
      endpoint: https://s3.storage:8333
      signingRegion: us-west-2
      accessKeyIdFrom: {secretKeyRef: {name: uploads, key: id}}
      secretAccessKeyFrom: {secretKeyRef: {name: uploads, key: secret}}
      prefixes: ["uploads/{customerId}/"]
      objects: ["avatars/{customerId}.png"]
  - name: newsletter
    type: Webhook
    region: us-west
    webhook:
      eraseURL: https://newsletter.example/erase
      probeURL: https://newsletter.example/erased
      signingKeyFrom: {secretKeyRef: {name: newsletter, key: hmac}}
      identifiers: [email]
      timeoutSeconds: 20
  - name: shop
    type: MySQL
    region: us-west
    mysql: {urlFrom: {secretKeyRef: {name: shop, key: url}}, erase: [{table: Customers, where: {Id: customerId}}]}
  - name: reviews
    type: MongoDB
    region: us-west
    mongodb:
      urlFrom: {secretKeyRef: {name: reviews, key: url}}
      erase: [{collection: reviews, where: {author._id: customerId}, clearFields: [author.name]}]
  promptnessSeconds: 10
  gateway: {replicas: {min: 2, max: 6}, resources: {requests: {memory: 32Mi}}}
  workers:
    scaling: Enforce
    pools:
    - {region: us-west, min: 1, max: 40, resources: {requests: {cpu: 100m, memory: 64Mi}}}
  retention: {closedRequestsMonths: 24}
status:
  conditions:
  - {type: Ready, status: "True", reason: AsSpecified, message: "", lastTransitionTime: "2026-01-02T03:04:05Z", observedGeneration: 1}
  observedGeneration: 1
  pools: [{region: us-west, desired: 3, ready: 3}]
  backlog: {open: 1204, nearestDeadline: "2026-12-04T09:00:00Z", projectedLate: 0}
"#;

/// A minimal workflow that omits every field with a default.
const MINIMAL_RIGHTS_WORKFLOW: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: RightsWorkflow
metadata: {name: consumers, namespace: records}
spec:
  ledgerRef: {name: consumers}
  residencyPolicyRef: {name: california-records}
  regimes: [us-ca-ccpa]
  identifiers: [customerId]
  targets:
  - name: accounts
    type: PostgreSQL
    postgresql: {storeRef: {name: consumers}, erase: [{table: customer, where: {id: customerId}}]}
  workers: {pools: [{region: us-west, max: 4}]}
"#;

fn parse_yaml(yaml: &str) -> Value {
    serde_yaml::from_str(yaml).expect("the sample is YAML")
}

/// The schema and the compiled CEL rules of each kind. The schema includes `apiVersion`, `kind` and
/// `metadata`, which the API server adds.
static SCHEMAS: LazyLock<BTreeMap<String, (Value, CompiledSchema)>> = LazyLock::new(|| {
    let text = json!({"type": "string"});
    let crds = super::crds().into_iter();
    crds.map(|crd| {
        let kind = crd["spec"]["names"]["kind"].as_str().expect("a kind");
        let mut schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
        schema["properties"]["apiVersion"] = text.clone();
        schema["properties"]["kind"] = text.clone();
        schema["properties"]["metadata"] =
            json!({"type": "object", "properties": {"name": text, "namespace": text}});
        let rules = compile_schema(&schema);
        assert!(
            !rules.has_errors(),
            "{kind}: {:?}",
            rules.compilation_errors()
        );
        (kind.to_owned(), (schema, rules))
    })
    .collect()
});

/// Returns the errors that the API server would report for `object`. The CEL rules run only if the
/// schema is satisfied. `old` is the stored object in an update.
fn validation_errors(object: &Value, old: Option<&Value>) -> Vec<String> {
    let (schema, rules) = &SCHEMAS[object["kind"].as_str().expect("a kind")];
    let mut messages = structural::validate(schema, object);
    if messages.is_empty()
        && let Err(errors) = Validator::new().validate_compiled(rules, object, old)
    {
        messages.extend(errors.iter().map(ToString::to_string));
    }
    messages
}

/// Asserts that a sample loses no field when it is deserialized and serialized, and that the result
/// is valid.
fn assert_round_trip<K: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(yaml: &str) {
    let original = parse_yaml(yaml);
    assert_eq!(validation_errors(&original, None), Vec::<String>::new());
    let typed: K = serde_json::from_value(original.clone()).expect("the type reads the sample");
    let serialized = serde_json::to_value(&typed).expect("the type is written");
    assert_eq!(validation_errors(&serialized, None), Vec::<String>::new());
    assert_eq!(
        serde_json::from_value::<K>(serialized.clone()).expect("what is written is read"),
        typed
    );
    if let Some(lost) = first_lost_field("", &original, &serialized) {
        panic!("{lost} is lost between reading and writing");
    }
    let text = serde_json::to_string(&typed).expect("the type is written");
    assert!(
        !text.contains("\"status\":{") || text.contains("\"status\":{\"conditions\":"),
        "conditions come first in a status: {text}"
    );
}

/// Returns the path and value of the first field of `original` that is missing or different in
/// `serialized`.
fn first_lost_field(path: &str, original: &Value, serialized: &Value) -> Option<String> {
    match (original, serialized) {
        (Value::Object(original), Value::Object(serialized)) => {
            original.iter().find_map(|(key, inner)| {
                first_lost_field(
                    &format!("{path}.{key}"),
                    inner,
                    serialized.get(key).unwrap_or(&Value::Null),
                )
            })
        }
        (Value::Array(original), Value::Array(serialized))
            if original.len() == serialized.len() =>
        {
            original
                .iter()
                .zip(serialized)
                .enumerate()
                .find_map(|(i, (original, serialized))| {
                    first_lost_field(&format!("{path}[{i}]"), original, serialized)
                })
        }
        _ if original == serialized => None,
        _ => Some(format!("{path} ({original})")),
    }
}

#[test]
fn samples_survive_round_trip() {
    assert_round_trip::<BackupLocation>(BACKUP_LOCATION);
    assert_round_trip::<Region>(REGION);
    assert_round_trip::<ResidencyPolicy>(RESIDENCY_POLICY);
    assert_round_trip::<PrivacyDataStore>(PRIVACY_DATA_STORE);
    assert_round_trip::<RightsWorkflow>(RIGHTS_WORKFLOW);
    assert_round_trip::<RightsWorkflow>(MINIMAL_RIGHTS_WORKFLOW);
    assert_round_trip::<FailoverDrill>(drills::FAILOVER_DRILL);
    assert_round_trip::<FailoverDrill>(drills::MINIMAL_FAILOVER_DRILL);
}

#[test]
fn schema_defaults_match_rust_defaults() {
    let spec = &SCHEMAS["RightsWorkflow"].0["properties"]["spec"]["properties"];
    let typed: RightsWorkflow = serde_json::from_value(parse_yaml(MINIMAL_RIGHTS_WORKFLOW))
        .expect("the type reads the sample");
    let serialized = serde_json::to_value(typed).expect("the type is written");
    for field in ["promptnessSeconds", "gateway", "retention"] {
        assert_eq!(serialized["spec"][field], spec[field]["default"], "{field}");
    }
    assert_eq!(serialized["spec"]["workers"]["scaling"], "Enforce");
    assert_eq!(serialized["spec"]["workers"]["pools"][0]["min"], 1);
}

/// Returns the sample with the value at `pointer` replaced, or removed if `value` is null.
fn with_field(sample: &str, pointer: &str, value: &Value) -> Value {
    let mut object = parse_yaml(sample);
    let (parent, key) = pointer.rsplit_once('/').expect("a pointer has a slash");
    match object.pointer_mut(parent).expect("the parent exists") {
        Value::Object(fields) if value.is_null() => {
            fields.remove(key);
        }
        Value::Object(fields) => {
            fields.insert(key.to_owned(), value.clone());
        }
        Value::Array(items) => items[key.parse::<usize>().expect("an index")] = value.clone(),
        _ => panic!("{pointer}: the parent is neither an object nor an array"),
    }
    object
}

/// Asserts that the modified sample is rejected with exactly one error, which contains `expected`.
fn assert_rejected(sample: &str, pointer: &str, value: &Value, expected: &str) {
    let errors = validation_errors(&with_field(sample, pointer, value), None);
    assert!(
        errors.len() == 1 && errors[0].contains(expected),
        "{pointer} = {value} should be rejected with {expected:?} alone: {errors:#?}"
    );
}

/// Asserts that the modified sample is valid.
fn assert_accepted(sample: &str, pointer: &str, value: &Value) {
    let errors = validation_errors(&with_field(sample, pointer, value), None);
    assert!(errors.is_empty(), "{pointer} = {value}: {errors:#?}");
}

#[test]
fn rejects_invalid_locations_regions_policies_and_stores() {
    for (sample, pointer, value, expected) in [
        (
            BACKUP_LOCATION,
            "/metadata/name",
            json!("us.west"),
            "a BackupLocation's name",
        ),
        (
            BACKUP_LOCATION,
            "/spec/s3",
            Value::Null,
            "spec.s3 is required for type S3",
        ),
        (
            BACKUP_LOCATION,
            "/spec/s3/endpoint",
            json!("https://user@objects.west.example"),
            "doesn't match",
        ),
        (
            REGION,
            "/metadata/name",
            json!("us.west"),
            "a Region's name",
        ),
        (
            REGION,
            "/spec/nodes",
            json!({}),
            "spec.nodes needs at least one criterion",
        ),
        (
            REGION,
            "/spec/nodes",
            json!({"labels": {}}),
            "spec.nodes needs at least one criterion",
        ),
        (
            RESIDENCY_POLICY,
            "/metadata/name",
            json!("a.b"),
            "a ResidencyPolicy's name",
        ),
        (
            RESIDENCY_POLICY,
            "/spec/citation",
            Value::Null,
            "requires a citation",
        ),
        (
            RESIDENCY_POLICY,
            "/spec/permits/0",
            json!({"data": "Primary"}),
            "must list at least one region or jurisdiction",
        ),
        (
            RESIDENCY_POLICY,
            "/spec/permits/0/data",
            json!("Standby"),
            "is there twice",
        ),
        (
            PRIVACY_DATA_STORE,
            "/metadata/name",
            json!("Consumers"),
            "a PrivacyDataStore's name",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/placement/0/instances",
            json!(9),
            "at most 9 instances",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/placement",
            json!([{"region": "a", "instances": 1}]),
            "needs at least 2 instances",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/database/owner",
            json!("postgres"),
            "is reserved by PostgreSQL or Domicile",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/database/name",
            json!("domicile"),
            "is reserved by PostgreSQL or Domicile",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/parameters",
            json!({"fsync": "off", "work_mem": "8MB"}),
            "parameters [\"fsync\"] are managed by Domicile and cannot be set",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/libraries",
            json!(["pg_cron", "pgaudit"]),
            "can contain personal data",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/libraries",
            json!(["../pg_cron"]),
            "doesn't match",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/parameters",
            json!({"Fsync": "off"}),
            "a parameter name must have",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/parameters",
            json!({"work_mem": "1\nfsync=off"}),
            "doesn't match",
        ),
    ] {
        assert_rejected(sample, pointer, &value, expected);
    }
}

#[test]
fn rejects_unicode_replacement_characters() {
    let expected = "save it as UTF-8";
    for (sample, pointer, value) in [
        (
            RESIDENCY_POLICY,
            "/spec/citation",
            "\u{FFFD} 4 der B\u{FFFD}chereiordnung",
        ),
        (REGION, "/spec/nodes/providerIDPrefix", "aws:///\u{FFFD}"),
        (
            RIGHTS_WORKFLOW,
            "/spec/targets/1/redis/keys/1",
            "gr\u{FFFD}n:{email}",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/postgres/image",
            "postgr\u{FFFD}s",
        ),
    ] {
        assert_rejected(sample, pointer, &json!(value), expected);
    }
    assert_accepted(
        RESIDENCY_POLICY,
        "/spec/citation",
        &json!("§ 4 der Büchereiordnung"),
    );
}

#[test]
fn rejects_an_undeclared_rename_of_an_identifier() {
    let with_name = |name: &str| {
        let mut workflow = parse_yaml(RIGHTS_WORKFLOW);
        workflow["spec"]["identifiers"]
            .as_array_mut()
            .unwrap()
            .push(json!(name));
        workflow
    };
    let (old, mut new) = (with_name("card"), with_name("loyaltyCard"));
    let errors = validation_errors(&new, Some(&old));
    assert!(
        errors.len() == 1 && errors[0].contains("spec.formerIdentifiers"),
        "{errors:#?}"
    );
    for (renamed_to, error_count) in [("loyaltyCard", 0), ("loyalty", 1)] {
        new["spec"]["formerIdentifiers"] = json!([{"name": "card", "renamedTo": renamed_to}]);
        assert_eq!(validation_errors(&new, Some(&old)).len(), error_count);
    }
}

#[test]
fn rejects_changes_to_immutable_fields() {
    for (sample, pointer, value, expected) in [
        (
            RIGHTS_WORKFLOW,
            "/spec/ledgerRef/name",
            json!("other"),
            "ledgerRef cannot be changed",
        ),
        (
            PRIVACY_DATA_STORE,
            "/spec/database/name",
            json!("other"),
            "spec.database.owner cannot be changed",
        ),
        (PRIVACY_DATA_STORE, "/spec/database", Value::Null, ""),
    ] {
        let (old, new) = (parse_yaml(sample), with_field(sample, pointer, &value));
        let errors = validation_errors(&new, Some(&old));
        if expected.is_empty() {
            // Omitting the field selects the default, which equals the sample's value.
            assert_eq!(errors, Vec::<String>::new());
        } else {
            assert!(
                errors.len() == 1 && errors[0].contains(expected),
                "{pointer} = {value}: {errors:#?}"
            );
        }
        assert_eq!(validation_errors(&old, Some(&old)), Vec::<String>::new());
    }
}
