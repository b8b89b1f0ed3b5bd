//! Checks that every CRD schema follows the Kubernetes API conventions.
//!
//! The conventions come from
//! <https://github.com/kubernetes/community/blob/main/contributors/devel/sig-architecture/api-conventions.md>
//! and from kube-api-linter. Each is an entry of [`conventions`], with an example that violates it.

use serde_json::{Value, json};

use super::crds;
use super::structural::compiled;

/// A subschema and its position in the CRD.
pub struct SchemaNode<'a> {
    /// The path as in `kubectl explain`, with `[]` for list items and `{}` for map values.
    path: String,
    schema: &'a Value,
    /// The name and whether it is required, if this is a property.
    property: Option<(&'a str, bool)>,
    /// The schema that contains this one as a property, as its items or as its values.
    parent: Option<&'a Value>,
}

impl SchemaNode<'_> {
    fn matches_path(&self, path: &str) -> bool {
        self.path == path || (path.starts_with('.') && self.path.ends_with(path))
    }

    fn has_type(&self, kind: &str) -> bool {
        self.schema["type"] == kind
    }

    /// Returns whether this is a quantity or a similar value that users may also write as a number.
    fn is_int_or_string(&self) -> bool {
        self.schema["x-kubernetes-int-or-string"] == true
    }

    fn has_keyword(&self, keyword: &str) -> bool {
        self.schema.get(keyword).is_some()
    }

    fn validation_rules(&self) -> impl Iterator<Item = &Value> {
        self.schema["x-kubernetes-validations"]
            .as_array()
            .into_iter()
            .flatten()
    }

    pub fn string_array<'a>(schema: &'a Value, keyword: &str) -> Vec<&'a str> {
        let values = schema[keyword].as_array().into_iter().flatten();
        values.filter_map(Value::as_str).collect()
    }
}

fn collect_nodes<'a>(node: SchemaNode<'a>, nodes: &mut Vec<SchemaNode<'a>>) {
    let schema = node.schema;
    let required = SchemaNode::string_array(schema, "required");
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        let child = SchemaNode {
            path: format!("{}.{name}", node.path),
            schema: inner,
            property: Some((name, required.contains(&name.as_str()))),
            parent: Some(schema),
        };
        collect_nodes(child, nodes);
    }
    for (keyword, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
        if let Some(inner) = schema.get(keyword) {
            let child = SchemaNode {
                path: format!("{}{suffix}", node.path),
                schema: inner,
                property: None,
                parent: Some(schema),
            };
            collect_nodes(child, nodes);
        }
    }
    nodes.push(node);
}

/// Returns a description of the violation, if the node has one.
type ConventionCheck = fn(&SchemaNode<'_>) -> Option<String>;

/// Boolean fields that will never need a third value, each with the reason. A path that starts
/// with a dot stands for every field of that name.
const ALLOWED_BOOLEANS: [(&str, &str); 40] = [
    (
        "PrivacyDataStore.spec.postgres.upgrade.trustFunctions",
        "an acknowledgment: it is given or not",
    ),
    (
        "PrivacyDataStore.status.instances[].previousVersionUnusable",
        "an observation: the programs run or do not, and the message says why",
    ),
    (
        "PrivacyDataStore.status.instances[].runsPreviousVersion",
        "an observation: a pod has two images, and the data needs one of them",
    ),
    (
        "PrivacyDataStore.status.rights[].contentScan",
        "a privilege, like delete: it is needed or not",
    ),
    (
        ".ignoreOtherReferences",
        "other tables make a row shared or don't",
    ),
    (
        "PrivacyDataStore.status.rights[].ledgerLogin",
        "an observation: all workers use the ledger's own login or don't",
    ),
    (
        "PrivacyDataStore.status.rights[].ownerLogin",
        "a privilege, like delete: it is needed or not",
    ),
    (
        "RightsWorkflow.spec.gateway.sharedAudience",
        "there is only one shared audience, which is accepted or not",
    ),
    (
        ".recordsErasures",
        "an observation: PostgreSQL has loaded the erasure journal's settings or has not",
    ),
    (
        ".workloadIdentity",
        "every other authentication method has its own fields",
    ),
    (
        "RightsWorkflow.spec.targets[].redis.managed",
        "a declaration: a provider controls the server's snapshots or does not",
    ),
    (
        "RightsWorkflow.spec.targets[].kafka.tls",
        "TLS always verifies the brokers, so it has no modes",
    ),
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
        "PrivacyDataStore.status.elsewhere[].volumeFull",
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
        "PrivacyDataStore.status.instances[].volumeFull",
        "an observation: the volume has space or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].stale",
        "an observation: the report contradicts the pod's readiness or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].rebuilding",
        "an observation: the instance's WAL counts in the election or doesn't",
    ),
    (
        "PrivacyDataStore.status.instances[].recovering",
        "an observation: work toward the end of an outage is in progress or isn't",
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
        "PrivacyDataStore.status.instances[].pendingDecrease",
        "an observation: a parameter is higher than requested or none is",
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
const EXTERNAL_ENUMS: [(&str, &str); 5] = [
    (
        ".manual.kinds[]",
        "kinds of requests, as in the gateway's API",
    ),
    (".optOut[].purposes[]", "purposes, as in the gateway's API"),
    (
        "RightsWorkflow.spec.desk.secondPerson[]",
        "kinds of requests, as the gateway's API and tables write them",
    ),
    (
        "RightsWorkflow.spec.portal.autoApprove[]",
        "kinds of requests, as in the gateway's API",
    ),
    (
        "RightsWorkflow.spec.regimes[]",
        "ids of laws, as privacy teams write them",
    ),
];

/// Fields that may be named `phase` although the conventions prefer conditions, each with the
/// reason.
const ALLOWED_PHASES: [(&str, &str); 3] = [
    (
        ".upgrade.phase",
        "an instance's report, from which the operator derives the Upgraded condition",
    ),
    (
        "PrivacyDataStore.status.instances[].import.phase",
        "the primary's report, from which the operator derives the Imported condition",
    ),
    (
        "FailoverDrill.status.phase",
        "steps of one run, always in the same order; how it ended is a condition",
    ),
];

/// Mutually exclusive fields that have no discriminator, each with the reason.
const UNDISCRIMINATED_UNIONS: [(&str, &str); 2] = [
    (
        "PrivacyDataStore.spec",
        "placement or clusters, which have a placement each: an older version rejects a store with clusters because placement is missing",
    ),
    (
        "RightsWorkflow.spec.targets[].postgresql",
        "storeRef or urlFrom: two ways to say where one thing is, like value and valueFrom",
    ),
];

/// Fields whose null must reach the operator, each with the reason.
const ALLOWED_NULLS: [(&str, &str); 2] = [
    (
        ".erase[].clearColumns",
        "without the field, the rule deletes its rows",
    ),
    (
        ".erase[].only",
        "without the field, the rule selects more rows",
    ),
];

fn is_exempt(exemptions: &[(&str, &str)], node: &SchemaNode<'_>) -> bool {
    exemptions.iter().any(|(path, _)| node.matches_path(path))
}

/// Returns each convention's name, its check, and a property that violates it when added to an
/// otherwise valid spec.
fn conventions() -> Vec<(&'static str, ConventionCheck, Value)> {
    let string_schema = json!({"type": "string", "maxLength": 9});
    vec![
        (
            "a list declares its list type and merge keys",
            |node| {
                if !node.has_type("array") {
                    return None;
                }
                let items = &node.schema["items"];
                let is_scalar = |schema: &Value| {
                    !["object", "array"].contains(&schema["type"].as_str().unwrap_or("object"))
                };
                match node.schema["x-kubernetes-list-type"].as_str() {
                    Some("atomic") => None,
                    Some("set") => (!is_scalar(items)).then(|| "a set has scalars only".to_owned()),
                    Some("map") => {
                        let keys =
                            SchemaNode::string_array(node.schema, "x-kubernetes-list-map-keys");
                        let required = SchemaNode::string_array(items, "required");
                        let is_valid_key = |key: &&str| {
                            required.contains(key) && is_scalar(&items["properties"][*key])
                        };
                        (keys.is_empty() || !keys.iter().all(is_valid_key))
                            .then(|| "keys must be required scalars of the items".to_owned())
                    }
                    _ => Some("x-kubernetes-list-type is missing".to_owned()),
                }
            },
            json!({"type": "array", "maxItems": 1, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                   "items": {"type": "object", "properties": {"name": string_schema}}}),
        ),
        (
            "a list has maxItems",
            |node| {
                (node.has_type("array") && !node.has_keyword("maxItems"))
                    .then(|| "maxItems is missing".to_owned())
            },
            json!({"type": "array", "x-kubernetes-list-type": "atomic", "items": string_schema}),
        ),
        (
            "a string has maxLength, an enum or a format that bounds it",
            |node| {
                let bounded = node.has_keyword("maxLength")
                    || node.has_keyword("enum")
                    || node.schema["format"] == "date-time";
                let string_schema = node.has_type("string") || node.is_int_or_string();
                (string_schema && !bounded).then(|| "maxLength is missing".to_owned())
            },
            json!({"type": "string"}),
        ),
        (
            "an object declares its fields, or is a bounded map of scalars or of lists of them",
            |node| {
                if !node.has_type("object") {
                    return None;
                }
                let Some(values) = node.schema.get("additionalProperties") else {
                    return (!node.has_keyword("properties"))
                        .then(|| "it declares no fields".to_owned());
                };
                if !node.has_keyword("maxProperties") {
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
                if node.has_type("number") {
                    return Some("floats don't survive a round trip".to_owned());
                }
                let has_int_format =
                    node.schema["format"] == "int32" || node.schema["format"] == "int64";
                let in_spec = node.path.contains(".spec.");
                (node.has_type("integer")
                    && !(has_int_format
                        && node.has_keyword("minimum")
                        && (node.has_keyword("maximum") || !in_spec)))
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
                let forbidden_keywords = [
                    "nullable",
                    "x-kubernetes-preserve-unknown-fields",
                    "x-kubernetes-embedded-resource",
                    "anyOf",
                    "oneOf",
                    "allOf",
                    "not",
                    "$ref",
                ];
                let plain_types = ["object", "array", "string", "integer", "number", "boolean"];
                let kind = node.schema["type"].as_str().unwrap_or_default();
                if let Some(forbidden) = forbidden_keywords
                    .iter()
                    .filter(|keyword| **keyword != "nullable" || !is_exempt(&ALLOWED_NULLS, node))
                    .find(|keyword| node.has_keyword(keyword))
                {
                    Some(format!("{forbidden} is not allowed"))
                } else {
                    (!plain_types.contains(&kind) && !node.is_int_or_string())
                        .then(|| "type is missing".to_owned())
                }
            },
            json!({"type": "string", "maxLength": 3, "nullable": true}),
        ),
        (
            "a boolean has a reason not to be an enum",
            |node| {
                (node.has_type("boolean") && !is_exempt(&ALLOWED_BOOLEANS, node))
                    .then(|| "use an enum, or list it in ALLOWED_BOOLEANS".to_owned())
            },
            json!({"type": "boolean"}),
        ),
        (
            "a name is camelCase and uses Ref, not Reference, and never Timestamp or phase",
            |node| {
                let (name, _) = node.property?;
                let is_camel_case = name.starts_with(|c: char| c.is_ascii_lowercase())
                    && name.chars().all(|c| c.is_ascii_alphanumeric());
                let bad_suffix = ["Reference", "Timestamp", "TimeStamp", "List"]
                    .iter()
                    .find(|suffix| name.ends_with(**suffix));
                if !is_camel_case || (name == "phase" && !is_exempt(&ALLOWED_PHASES, node)) {
                    Some("the name is not camelCase, or is phase".to_owned())
                } else {
                    bad_suffix.map(|suffix| format!("a name shouldn't end in {suffix}"))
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
                let is_reference = name.ends_with("Ref");
                if is_reference && !fields.contains(&"name") {
                    Some("a reference has a name".to_owned())
                } else {
                    (fields == ["name"] && !is_reference).then(|| "it should end in Ref".to_owned())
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
                    .map_or(name, |index| &name[index..])
                    .to_lowercase();
                let units = [
                    "seconds", "minutes", "hours", "days", "weeks", "months", "years",
                ];
                let duration_words = [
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
                    (!node.has_type("integer"))
                        .then(|| "a name with a unit is an integer".to_owned())
                } else {
                    (duration_words.contains(&last_word.as_str()) && !node.has_type("object"))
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
                let string_schema = node.schema["description"].as_str().unwrap_or_default();
                let is_sentence = string_schema.len() >= 10
                    && string_schema.ends_with('.')
                    && !string_schema.starts_with(|c: char| c.is_lowercase());
                (!is_sentence || string_schema.replace("\n\n", "").contains('\n'))
                    .then(|| format!("not a description: {string_schema:?}"))
            },
            json!({"type": "string", "maxLength": 4, "description": "the name"}),
        ),
        (
            "a field with a default is not required",
            |node| {
                (node.has_keyword("default") && node.property.is_some_and(|(_, required)| required))
                    .then(|| "it is required".to_owned())
            },
            json!({"type": "string", "maxLength": 4, "default": "a", "required": true}),
        ),
        (
            "a field inside a spec list has no default, or the object would always differ from its manifest",
            |node| {
                let in_spec_list = node.path.contains(".spec.") && node.path.contains("[]");
                (in_spec_list && node.has_keyword("default"))
                    .then(|| "document in its description what applies if it is unset".to_owned())
            },
            json!({"type": "array", "maxItems": 1, "x-kubernetes-list-type": "atomic", "items": {
                "type": "object", "properties": {"size": {"type": "string", "maxLength": 4, "default": "a", "description": "How large it is."}}}}),
        ),
        (
            "an enum's values are PascalCase",
            |node| {
                let is_not_pascal_case = |v: &&str| {
                    !v.starts_with(|c: char| c.is_ascii_uppercase())
                        || !v.chars().all(|c| c.is_ascii_alphanumeric())
                };
                let bad = SchemaNode::string_array(node.schema, "enum")
                    .into_iter()
                    .find(is_not_pascal_case)?;
                (!is_exempt(&EXTERNAL_ENUMS, node)).then(|| format!("{bad} is not PascalCase"))
            },
            json!({"type": "string", "enum": ["on-off"]}),
        ),
        (
            "a pattern is a valid expression for the whole string",
            |node| {
                let pattern = node.schema["pattern"].as_str()?;
                let is_valid = pattern.starts_with('^')
                    && pattern.ends_with('$')
                    && compiled(pattern).is_some();
                (!is_valid).then(|| format!("{pattern} is invalid or not anchored"))
            },
            json!({"type": "string", "maxLength": 4, "pattern": "[a-z]+"}),
        ),
        (
            "a rule's message explains the problem and the remedy",
            |node| {
                node.validation_rules().find_map(|rule| {
                    let string_schema = rule["message"]
                        .as_str()
                        .or(rule["messageExpression"].as_str())
                        .unwrap_or_default();
                    (string_schema.len() < 30 || string_schema.contains('\n'))
                        .then(|| format!("{} has no such message", rule["rule"]))
                })
            },
            json!({"type": "string", "maxLength": 4, "x-kubernetes-validations": [{"rule": "self != 'a'", "message": "no"}]}),
        ),
        (
            "an int-or-string in a list has no rule, whose cost Kubernetes before 1.34 overestimates",
            |node| {
                let has_rule = node.validation_rules().next().is_some();
                (has_rule && node.is_int_or_string() && node.path.contains("[]"))
                    .then(|| "use a pattern".to_owned())
            },
            json!({"type": "array", "items": {"x-kubernetes-int-or-string": true, "x-kubernetes-validations": [{"rule": "true"}]}}),
        ),
        (
            "a transition rule cannot be bypassed by removing the field",
            |node| {
                let is_transition_rule = |rule: &Value| {
                    rule["rule"]
                        .as_str()
                        .is_some_and(|rule| rule.contains("oldSelf"))
                };
                if !node.validation_rules().any(is_transition_rule) {
                    return None;
                }
                let always_present = node.has_keyword("default")
                    || node.property.is_some_and(|(_, required)| required);
                let always_present = always_present || node.parent.is_none();
                let correlated = !node.path.contains("[]") && !node.path.contains("{}");
                (!always_present || !correlated)
                    .then(|| "require the field or give it a default, outside of lists".to_owned())
            },
            json!({"type": "string", "maxLength": 4,
                   "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "the name can't be changed: make another"}]}),
        ),
        (
            "a union has a required discriminator, one optional block per value, and a rule about each",
            |node| {
                let discriminator = &node.schema["properties"]["type"];
                let blocks: Vec<String> = SchemaNode::string_array(discriminator, "enum")
                    .iter()
                    .map(|value| {
                        let mut fields =
                            node.schema["properties"].as_object().into_iter().flatten();
                        let field = fields.find(|(name, _)| name.eq_ignore_ascii_case(value));
                        field.map(|(name, _)| name.clone()).unwrap_or_default()
                    })
                    .collect();
                let is_object = |name: &str| node.schema["properties"][name]["type"] == "object";
                if !blocks.iter().any(|block| is_object(block)) {
                    return None;
                }
                let required = SchemaNode::string_array(node.schema, "required");
                let is_valid = blocks.iter().all(|block| {
                    let has_rule = node.validation_rules().any(|rule| {
                        rule["rule"]
                            .as_str()
                            .is_some_and(|r| r.contains(&format!("has(self.{block})")))
                    });
                    is_object(block) && !required.contains(&block.as_str()) && has_rule
                });
                (!is_valid || !required.contains(&"type"))
                    .then(|| "the union is incomplete".to_owned())
            },
            json!({"type": "object", "required": ["type"], "properties": {
                "type": {"type": "string", "enum": ["Disk", "Tape"], "description": "What it is kept on."},
                "disk": {"type": "object", "description": "For type Disk.", "properties": {}}}}),
        ),
        (
            "alternatives have a discriminator, or a reason to have none",
            |node| {
                let exclusive = compiled(r"has\(self\.\w+\) (!=|==) has\(self\.\w+\)")?;
                let has_exclusive_rule = node
                    .validation_rules()
                    .any(|rule| rule["rule"].as_str().is_some_and(|r| exclusive.is_match(r)));
                (has_exclusive_rule && !is_exempt(&UNDISCRIMINATED_UNIONS, node))
                    .then(|| "give it a type, or list it in UNDISCRIMINATED_UNIONS".to_owned())
            },
            json!({"type": "object", "properties": {},
                   "x-kubernetes-validations": [{"rule": "has(self.a) != has(self.b)", "message": "give either a or b, and not both of them"}]}),
        ),
    ]
}

#[test]
fn schemas_follow_api_conventions() {
    let crds = crds();
    let mut nodes = Vec::new();
    for crd in &crds {
        for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
            let root = SchemaNode {
                path: crd["spec"]["names"]["kind"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                schema: &version["schema"]["openAPIV3Schema"],
                property: None,
                parent: None,
            };
            collect_nodes(root, &mut nodes);
        }
    }
    assert!(nodes.len() > 200, "too few schema nodes were collected");
    let violations: Vec<String> = conventions()
        .iter()
        .flat_map(|(convention, check, _)| {
            nodes.iter().filter_map(move |node| {
                Some(format!("{}: {convention}: {}", node.path, check(node)?))
            })
        })
        .collect();
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );

    for (path, reason) in ALLOWED_BOOLEANS
        .iter()
        .chain(&EXTERNAL_ENUMS)
        .chain(&ALLOWED_PHASES)
        .chain(&ALLOWED_NULLS)
        .chain(&UNDISCRIMINATED_UNIONS)
    {
        assert!(
            nodes.iter().any(|node| node.matches_path(path)),
            "{path} ({reason}) no longer exists: remove its exemption"
        );
    }
}

/// Runs `check` on a CRD whose spec has only `property`, and returns the paths that violate it.
///
/// The pseudo-keywords `propertyName` and `required: true` in `property` set its name and make it
/// required.
fn violations_with_property(check: ConventionCheck, mut property: Value) -> Vec<String> {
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
    let root = SchemaNode {
        path: "Planted".to_owned(),
        schema: &root,
        property: None,
        parent: None,
    };
    collect_nodes(root, &mut nodes);
    nodes
        .iter()
        .filter_map(|node| check(node).map(|_| node.path.clone()))
        .collect()
}

#[test]
fn detects_violation_of_each_convention_at_its_path() {
    for (convention, check, invalid) in conventions() {
        let valid = json!({"type": "string", "maxLength": 9});
        assert!(
            violations_with_property(check, valid).is_empty(),
            "a valid schema violates: {convention}"
        );
        let violations = violations_with_property(check, invalid);
        assert!(
            violations.len() == 1 && violations[0].starts_with("Planted.spec."),
            "expected one violation of {convention}: {violations:?}"
        );
    }
}
