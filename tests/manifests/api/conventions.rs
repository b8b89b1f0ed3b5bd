//! Checks that every CRD schema follows the Kubernetes API conventions.
//!
//! The conventions come from
//! <https://github.com/kubernetes/community/blob/main/contributors/devel/sig-architecture/api-conventions.md>
//! and from kube-api-linter. Each is an entry of [`conventions`], with an example that violates it.

use regex::Regex;
use serde_json::{Value, json};

use super::crds;

/// A subschema and its position in the CRD.
pub struct Node<'a> {
    /// The path as in `kubectl explain`, with `[]` for list items and `{}` for map values.
    path: String,
    schema: &'a Value,
    /// The name and whether it is required, if this is a property.
    property: Option<(&'a str, bool)>,
    /// The schema that contains this one as a property, as its items or as its values.
    parent: Option<&'a Value>,
}

impl Node<'_> {
    fn is(&self, kind: &str) -> bool {
        self.schema["type"] == kind
    }

    /// Returns whether this is a quantity or a similar value that users may also write as a number.
    fn is_int_or_string(&self) -> bool {
        self.schema["x-kubernetes-int-or-string"] == true
    }

    fn has(&self, keyword: &str) -> bool {
        self.schema.get(keyword).is_some()
    }

    fn rules(&self) -> impl Iterator<Item = &Value> {
        self.schema["x-kubernetes-validations"]
            .as_array()
            .into_iter()
            .flatten()
    }

    pub fn strings<'a>(schema: &'a Value, keyword: &str) -> Vec<&'a str> {
        let all = schema[keyword].as_array().into_iter().flatten();
        all.filter_map(Value::as_str).collect()
    }
}

fn walk<'a>(node: Node<'a>, out: &mut Vec<Node<'a>>) {
    let schema = node.schema;
    let required = Node::strings(schema, "required");
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        let child = Node {
            path: format!("{}.{name}", node.path),
            schema: inner,
            property: Some((name, required.contains(&name.as_str()))),
            parent: Some(schema),
        };
        walk(child, out);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
        if let Some(inner) = schema.get(keyword) {
            let child = Node {
                path: format!("{}{suffix}", node.path),
                schema: inner,
                property: None,
                parent: Some(schema),
            };
            walk(child, out);
        }
    }
    out.push(node);
}

/// Returns a description of the violation, if the node has one.
type Check = fn(&Node<'_>) -> Option<String>;

/// Boolean fields that will never need a third value, each with the reason.
const BOOLEANS: [(&str, &str); 22] = [
    (
        "BackupLocation.status.seen.versions",
        "an observation: the bucket keeps versions or doesn't",
    ),
    (
        "FailoverDrill.spec.suspend",
        "as in batch/v1 CronJob and Job",
    ),
    (
        "PrivacyDataStore.status.backup.lastDrill.passed",
        "an observation: the restore test passed or failed",
    ),
    (
        "PrivacyDataStore.status.rights[].tables[].referenced",
        "a privilege, like delete: it is needed or not",
    ),
    (
        "PrivacyDataStore.status.rights[].drill",
        "the workflow is a drill's shadow workflow or isn't",
    ),
    (
        "PrivacyDataStore.status.rights[].ledger",
        "the workflow's requests are kept in this store or aren't",
    ),
    (
        "PrivacyDataStore.status.rights[].tables[].delete",
        "its workers may delete rows or may not",
    ),
    (
        "PrivacyDataStore.status.elsewhere[].ready",
        "as in status.instances[]",
    ),
    (
        "PrivacyDataStore.status.elsewhere[].durable",
        "as in status.instances[]",
    ),
    (
        "PrivacyDataStore.status.elsewhere[].commitsWait",
        "as in status.instances[]",
    ),
    (
        "PrivacyDataStore.status.elsewhere[].witnessSilent",
        "as in status.instances[]",
    ),
    (
        "PrivacyDataStore.status.instances[].ready",
        "as in core/v1 ContainerStatus",
    ),
    (
        "PrivacyDataStore.status.instances[].durable",
        "an observation: a commit waits for standbys or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].commitsWait",
        "an observation: standbys that a commit needs are missing or aren't",
    ),
    (
        "PrivacyDataStore.status.instances[].witnessSilent",
        "an observation: the witness votes or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].voter",
        "an observation: it is a member of the list of voters or isn't",
    ),
    (
        "PrivacyDataStore.status.instances[].noPrimary",
        "an observation: the instance knows of a primary or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].fenced",
        "an observation: the annotation names it and it has stopped, or not",
    ),
    (
        "PrivacyDataStore.status.instances[].pendingRestart",
        "an observation: as in PostgreSQL's pg_settings",
    ),
    (
        "PrivacyDataStore.status.instances[].rightsTroubles[].blocks",
        "an observation: requests can complete without manual action or can't",
    ),
    (
        "PrivacyDataStore.status.instances[].mayBePrimary",
        "a permission: policies permit or don't, and unknown counts as no",
    ),
    (
        "PrivacyDataStore.status.instances[].leaving",
        "an intent: the instance is being removed or isn't",
    ),
];

/// Enums whose values are defined elsewhere and are therefore not PascalCase, each with the reason.
const FOREIGN_ENUMS: [(&str, &str); 2] = [
    (
        "RightsWorkflow.spec.desk.secondPerson[]",
        "kinds of requests, as the gateway's API and tables write them",
    ),
    (
        "RightsWorkflow.spec.regimes[]",
        "ids of laws, as privacy teams write them",
    ),
];

/// Fields that may be named `phase` although the conventions prefer conditions, each with the
/// reason.
const PHASES: [(&str, &str); 1] = [(
    "FailoverDrill.status.phase",
    "steps of one run, always in the same order; how it ended is a condition",
)];

/// Mutually exclusive fields that have no discriminator, each with the reason.
const PLAIN_ALTERNATIVES: [(&str, &str); 2] = [
    (
        "PrivacyDataStore.spec",
        "placement or clusters, which have a placement each: an older version rejects a store with clusters because placement is missing",
    ),
    (
        "RightsWorkflow.spec.targets[].postgresql",
        "storeRef or urlFrom: two ways to say where one thing is, like value and valueFrom",
    ),
];

fn listed(list: &[(&str, &str)], node: &Node<'_>) -> bool {
    list.iter().any(|(path, _)| *path == node.path)
}

/// Returns each convention's name, its check, and a property that violates it when added to an
/// otherwise valid spec.
fn conventions() -> Vec<(&'static str, Check, Value)> {
    let text = json!({"type": "string", "maxLength": 9});
    vec![
        (
            "a list declares its list type and merge keys",
            |node| {
                if !node.is("array") {
                    return None;
                }
                let items = &node.schema["items"];
                let scalar = |schema: &Value| {
                    !["object", "array"].contains(&schema["type"].as_str().unwrap_or("object"))
                };
                match node.schema["x-kubernetes-list-type"].as_str() {
                    Some("atomic") => None,
                    Some("set") => (!scalar(items)).then(|| "a set has scalars only".to_owned()),
                    Some("map") => {
                        let keys = Node::strings(node.schema, "x-kubernetes-list-map-keys");
                        let required = Node::strings(items, "required");
                        let good = |key: &&str| {
                            required.contains(key) && scalar(&items["properties"][*key])
                        };
                        (keys.is_empty() || !keys.iter().all(good))
                            .then(|| "keys must be required scalars of the items".to_owned())
                    }
                    _ => Some("x-kubernetes-list-type is missing".to_owned()),
                }
            },
            json!({"type": "array", "maxItems": 1, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                   "items": {"type": "object", "properties": {"name": text}}}),
        ),
        (
            "a list has maxItems",
            |node| {
                (node.is("array") && !node.has("maxItems"))
                    .then(|| "maxItems is missing".to_owned())
            },
            json!({"type": "array", "x-kubernetes-list-type": "atomic", "items": text}),
        ),
        (
            "a string has maxLength, an enum or a format that bounds it",
            |node| {
                let bounded = node.has("maxLength")
                    || node.has("enum")
                    || node.schema["format"] == "date-time";
                let text = node.is("string") || node.is_int_or_string();
                (text && !bounded).then(|| "maxLength is missing".to_owned())
            },
            json!({"type": "string"}),
        ),
        (
            "an object declares its fields, or is a bounded map of scalars or of lists of them",
            |node| {
                if !node.is("object") {
                    return None;
                }
                let Some(values) = node.schema.get("additionalProperties") else {
                    return (!node.has("properties")).then(|| "it declares no fields".to_owned());
                };
                if !node.has("maxProperties") {
                    Some("maxProperties is missing".to_owned())
                } else if values["type"] == "object" || values["items"]["type"] == "object" {
                    Some("a map of objects should be a list-map".to_owned())
                } else {
                    None
                }
            },
            json!({"type": "object", "maxProperties": 2, "additionalProperties": {"type": "object", "properties": {}}}),
        ),
        (
            "a number is int32 or int64, signed and bounded",
            |node| {
                if node.is("number") {
                    return Some("floats don't survive a round trip".to_owned());
                }
                let known = node.schema["format"] == "int32" || node.schema["format"] == "int64";
                let spec = node.path.contains(".spec.");
                (node.is("integer")
                    && !(known && node.has("minimum") && (node.has("maximum") || !spec)))
                    .then(|| {
                        "format int32 or int64, minimum, and in a spec maximum are needed"
                            .to_owned()
                    })
            },
            json!({"type": "integer", "format": "uint32", "minimum": 0, "maximum": 2}),
        ),
        (
            "every schema has a plain type and no keyword that bypasses it",
            |node| {
                let escapes = [
                    "nullable",
                    "x-kubernetes-preserve-unknown-fields",
                    "x-kubernetes-embedded-resource",
                    "anyOf",
                    "oneOf",
                    "allOf",
                    "not",
                    "$ref",
                ];
                let plain = ["object", "array", "string", "integer", "number", "boolean"];
                let kind = node.schema["type"].as_str().unwrap_or_default();
                if let Some(escape) = escapes.iter().find(|keyword| node.has(keyword)) {
                    Some(format!("{escape} is not allowed"))
                } else {
                    (!plain.contains(&kind) && !node.is_int_or_string())
                        .then(|| "type is missing".to_owned())
                }
            },
            json!({"type": "string", "maxLength": 3, "nullable": true}),
        ),
        (
            "a boolean has a reason not to be an enum",
            |node| {
                (node.is("boolean") && !listed(&BOOLEANS, node))
                    .then(|| "use an enum, or list it in ALLOWED_BOOLEANS".to_owned())
            },
            json!({"type": "boolean"}),
        ),
        (
            "a name is camelCase and uses Ref, not Reference, and never Timestamp or phase",
            |node| {
                let (name, _) = node.property?;
                let camel = name.starts_with(|c: char| c.is_ascii_lowercase())
                    && name.chars().all(|c| c.is_ascii_alphanumeric());
                let bad_end = ["Reference", "Timestamp", "TimeStamp", "List"]
                    .iter()
                    .find(|end| name.ends_with(**end));
                if !camel || (name == "phase" && !listed(&PHASES, node)) {
                    Some("the name is not camelCase, or is phase".to_owned())
                } else {
                    bad_end.map(|end| format!("a name shouldn't end in {end}"))
                }
            },
            json!({"type": "object", "properties": {"phase": {"type": "string", "maxLength": 9, "description": "Where it is in its life."}}}),
        ),
        (
            "a reference ends in Ref and is an object with a name",
            |node| {
                let (name, _) = node.property?;
                let fields: Vec<_> = node.schema["properties"]
                    .as_object()
                    .into_iter()
                    .flatten()
                    .map(|(k, _)| k.as_str())
                    .collect();
                let reference = name.ends_with("Ref");
                if reference && !fields.contains(&"name") {
                    Some("a reference has a name".to_owned())
                } else {
                    (fields == ["name"] && !reference).then(|| "it should end in Ref".to_owned())
                }
            },
            json!({"type": "string", "maxLength": 4, "propertyName": "storeRef"}),
        ),
        (
            "a duration is an integer with its unit in the name",
            |node| {
                let (name, _) = node.property?;
                let last_word = name
                    .rfind(|c: char| c.is_ascii_uppercase())
                    .map_or(name, |at| &name[at..])
                    .to_lowercase();
                let units = [
                    "seconds", "minutes", "hours", "days", "weeks", "months", "years",
                ];
                let spans = [
                    "timeout",
                    "period",
                    "interval",
                    "duration",
                    "delay",
                    "ttl",
                    "age",
                    "window",
                    "lag",
                    "retention",
                ];
                if node.schema["format"] == "duration" {
                    Some("use an integer with the unit in the name".to_owned())
                } else if units.contains(&last_word.as_str()) {
                    (!node.is("integer")).then(|| "a name with a unit is an integer".to_owned())
                } else {
                    (spans.contains(&last_word.as_str()) && !node.is("object"))
                        .then(|| "the unit is missing in the name".to_owned())
                }
            },
            json!({"type": "integer", "format": "int32", "minimum": 0, "maximum": 9, "propertyName": "callTimeout"}),
        ),
        (
            "a field is described in sentences, on one line",
            |node| {
                if node.property.is_none() && node.parent.is_some() {
                    return None;
                }
                let text = node.schema["description"].as_str().unwrap_or_default();
                let sentences = text.len() >= 10
                    && text.ends_with('.')
                    && !text.starts_with(|c: char| c.is_lowercase());
                (!sentences || text.replace("\n\n", "").contains('\n'))
                    .then(|| format!("not a description: {text:?}"))
            },
            json!({"type": "string", "maxLength": 4, "description": "the name"}),
        ),
        (
            "a field with a default is not required",
            |node| {
                (node.has("default") && node.property.is_some_and(|(_, required)| required))
                    .then(|| "it is required".to_owned())
            },
            json!({"type": "string", "maxLength": 4, "default": "a", "required": true}),
        ),
        (
            "a field inside a spec list has no default, or the object would always differ from its manifest",
            |node| {
                let listed = node.path.contains(".spec.") && node.path.contains("[]");
                (listed && node.has("default"))
                    .then(|| "document in its description what applies if it is unset".to_owned())
            },
            json!({"type": "array", "maxItems": 1, "x-kubernetes-list-type": "atomic", "items": {
                "type": "object", "properties": {"size": {"type": "string", "maxLength": 4, "default": "a", "description": "How large it is."}}}}),
        ),
        (
            "an enum's values are PascalCase",
            |node| {
                let pascal = |v: &&str| {
                    !v.starts_with(|c: char| c.is_ascii_uppercase())
                        || !v.chars().all(|c| c.is_ascii_alphanumeric())
                };
                let bad = Node::strings(node.schema, "enum")
                    .into_iter()
                    .find(pascal)?;
                (!listed(&FOREIGN_ENUMS, node)).then(|| format!("{bad} is not PascalCase"))
            },
            json!({"type": "string", "enum": ["on-off"]}),
        ),
        (
            "a pattern is a valid expression for the whole string",
            |node| {
                let pattern = node.schema["pattern"].as_str()?;
                let whole = pattern.starts_with('^')
                    && pattern.ends_with('$')
                    && Regex::new(pattern).is_ok();
                (!whole).then(|| format!("{pattern} is invalid or not anchored"))
            },
            json!({"type": "string", "maxLength": 4, "pattern": "[a-z]+"}),
        ),
        (
            "a rule's message explains the problem and the remedy",
            |node| {
                node.rules().find_map(|rule| {
                    let text = rule["message"]
                        .as_str()
                        .or(rule["messageExpression"].as_str())
                        .unwrap_or_default();
                    (text.len() < 30 || text.contains('\n'))
                        .then(|| format!("{} has no such message", rule["rule"]))
                })
            },
            json!({"type": "string", "maxLength": 4, "x-kubernetes-validations": [{"rule": "self != 'a'", "message": "no"}]}),
        ),
        (
            "a transition rule cannot be bypassed by removing the field",
            |node| {
                let about_old = |rule: &Value| {
                    rule["rule"]
                        .as_str()
                        .is_some_and(|rule| rule.contains("oldSelf"))
                };
                if !node.rules().any(about_old) {
                    return None;
                }
                let stays =
                    node.has("default") || node.property.is_some_and(|(_, required)| required);
                let stays = stays || node.parent.is_none();
                let correlated = !node.path.contains("[]") && !node.path.contains("{}");
                (!stays || !correlated)
                    .then(|| "require the field or give it a default, outside of lists".to_owned())
            },
            json!({"type": "string", "maxLength": 4,
                   "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "the name can't be changed: make another"}]}),
        ),
        (
            "a union has a required discriminator, one optional block per value, and a rule about each",
            |node| {
                let discriminator = &node.schema["properties"]["type"];
                let blocks: Vec<String> = Node::strings(discriminator, "enum")
                    .iter()
                    .map(|v| v.to_lowercase())
                    .collect();
                let is_object = |name: &str| node.schema["properties"][name]["type"] == "object";
                if !blocks.iter().any(|block| is_object(block)) {
                    return None;
                }
                let required = Node::strings(node.schema, "required");
                let whole = blocks.iter().all(|block| {
                    let ruled = node.rules().any(|rule| {
                        rule["rule"]
                            .as_str()
                            .is_some_and(|r| r.contains(&format!("has(self.{block})")))
                    });
                    is_object(block) && !required.contains(&block.as_str()) && ruled
                });
                (!whole || !required.contains(&"type")).then(|| "the union is incomplete".to_owned())
            },
            json!({"type": "object", "required": ["type"], "properties": {
                "type": {"type": "string", "enum": ["Disk", "Tape"], "description": "What it is kept on."},
                "disk": {"type": "object", "description": "For type Disk.", "properties": {}}}}),
        ),
        (
            "alternatives have a discriminator, or a reason to have none",
            |node| {
                let exclusive = Regex::new(r"has\(self\.\w+\) (!=|==) has\(self\.\w+\)").ok()?;
                let bare = node
                    .rules()
                    .any(|rule| rule["rule"].as_str().is_some_and(|r| exclusive.is_match(r)));
                (bare && !listed(&PLAIN_ALTERNATIVES, node))
                    .then(|| "give it a type, or list it in UNDISCRIMINATED_UNIONS".to_owned())
            },
            json!({"type": "object", "properties": {},
                   "x-kubernetes-validations": [{"rule": "has(self.a) != has(self.b)", "message": "give either a or b, and not both of them"}]}),
        ),
    ]
}

#[test]
fn every_schema_follows_the_conventions() {
    let crds = crds();
    let mut nodes = Vec::new();
    for crd in &crds {
        for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
            let root = Node {
                path: crd["spec"]["names"]["kind"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                schema: &version["schema"]["openAPIV3Schema"],
                property: None,
                parent: None,
            };
            walk(root, &mut nodes);
        }
    }
    assert!(nodes.len() > 200, "too few schema nodes were collected");
    let found: Vec<String> = conventions()
        .iter()
        .flat_map(|(convention, check, _)| {
            nodes.iter().filter_map(move |node| {
                Some(format!("{}: {convention}: {}", node.path, check(node)?))
            })
        })
        .collect();
    assert!(
        found.is_empty(),
        "{} violations:\n{}",
        found.len(),
        found.join("\n")
    );

    for (path, why) in BOOLEANS
        .iter()
        .chain(&FOREIGN_ENUMS)
        .chain(&PHASES)
        .chain(&PLAIN_ALTERNATIVES)
    {
        assert!(
            nodes.iter().any(|node| node.path == *path),
            "{path} ({why}) no longer exists: remove its exemption"
        );
    }
}

/// Runs `check` on a CRD whose spec has only `property`, and returns the paths that violate it.
///
/// The pseudo-keywords `propertyName` and `required: true` in `property` set its name and make it
/// required.
fn planted(check: Check, mut property: Value) -> Vec<String> {
    let fields = property.as_object_mut().expect("a schema is an object");
    let name = match fields.remove("propertyName") {
        Some(Value::String(name)) => name,
        _ => "planted".to_owned(),
    };
    let mut required = Vec::new();
    if fields.get("required") == Some(&json!(true)) {
        fields.remove("required");
        required.push(&name);
    }
    fields
        .entry("description")
        .or_insert(json!("What this test planted."));
    let root = json!({
        "type": "object", "description": "A kind of this test.",
        "properties": {"spec": {
            "type": "object", "description": "A spec of this test.",
            "required": required, "properties": {&name: property}
        }}
    });
    let mut nodes = Vec::new();
    let root = Node {
        path: "Planted".to_owned(),
        schema: &root,
        property: None,
        parent: None,
    };
    walk(root, &mut nodes);
    nodes
        .iter()
        .filter_map(|node| check(node).map(|_| node.path.clone()))
        .collect()
}

#[test]
fn a_breach_of_each_convention_is_found_where_it_is() {
    for (convention, check, bad) in conventions() {
        let good = json!({"type": "string", "maxLength": 9});
        assert!(
            planted(check, good).is_empty(),
            "a valid schema violates: {convention}"
        );
        let found = planted(check, bad);
        assert!(
            found.len() == 1 && found[0].starts_with("Planted.spec."),
            "expected one violation of {convention}: {found:?}"
        );
    }
}
