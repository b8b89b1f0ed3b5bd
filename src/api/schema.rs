//! OpenAPI schemas that several resources share.
//!
//! Every list and map has a size limit. Without one, the API server would reject CEL rules as too
//! costly, and a single object could fill etcd.

use schemars::{Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};

use super::table_name;

/// Returns the schema for a map of at most 16 Kubernetes labels.
#[must_use]
pub fn label_map_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": {
            "type": "string", "maxLength": 63,
            "pattern": "^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$"
        }
    })
}

/// Adds an enum's serde aliases to its schema, because schemars omits them.
///
/// Values are always serialized under their original names, which digests, evidence and signed reports contain.
pub(crate) fn with_aliases(aliases: &'static [&str]) -> impl FnMut(&mut Schema) {
    move |schema| {
        if let Some(variants) = schema.get_mut("oneOf").and_then(Value::as_array_mut) {
            variants.extend(
                aliases
                    .iter()
                    .map(|alias| json!({"type": "string", "const": alias})),
            );
        }
    }
}

pub(crate) const UUID_PATTERN: &str = "^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$";

/// Regex for a Kubernetes qualified name: a name with an optional DNS prefix.
pub(crate) const QUALIFIED_NAME_PATTERN: &str =
    r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$";

/// CEL rule on a map of annotations: every key is valid.
pub(crate) const ANNOTATION_KEYS_RULE: &str = "self.all(k, k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$') && size(k) <= 316)";
pub(crate) const ANNOTATION_KEYS_MESSAGE: &str = "invalid annotation key: use a name with an optional DNS prefix, for example example.com/internal";

/// Returns the schema for a map of at most 16 annotations.
#[must_use]
pub fn annotations_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": { "type": "string", "maxLength": 1024 }
    })
}

/// Returns the schema for a map of at most 8 label keys, each with at most 64 values.
#[must_use]
pub fn label_values_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 8,
        "additionalProperties": {
            "type": "array", "minItems": 1, "maxItems": 64, "x-kubernetes-list-type": "set",
            "items": {
                "type": "string", "maxLength": 63,
                "pattern": "^(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?$"
            }
        }
    })
}

/// Returns the schema for at most 16 lists of at most 16 jurisdictions each.
#[must_use]
pub fn jurisdiction_lists_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array", "maxItems": 16, "x-kubernetes-list-type": "atomic",
        "items": {
            "type": "array", "maxItems": 16, "x-kubernetes-list-type": "atomic",
            "items": { "type": "string", "maxLength": 10 }
        }
    })
}

/// Returns the schema for a map of at most 64 node labels.
#[must_use]
pub fn node_labels_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": { "type": "string", "maxLength": 63 }
    })
}

/// Returns the schema for a map of at most 128 PostgreSQL parameters. Each value is an integer or a
/// single-line string.
#[must_use]
pub fn parameters_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 128,
        "additionalProperties": {
            "x-kubernetes-int-or-string": true, "maxLength": 512,
            "pattern": format!("^[^\\n{REPLACEMENT_CHAR}]*$"),
        }
    })
}

/// Returns the schema for a standard list of `metav1.Condition`, keyed by type.
#[must_use]
pub fn conditions_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "maxItems": 32,
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["type"],
        "items": {
            "type": "object",
            "required": ["type", "status", "lastTransitionTime", "reason", "message"],
            "properties": {
                "type": { "type": "string", "maxLength": 316,
                          "description": "Type of the condition, such as `Ready`." },
                "status": { "type": "string", "enum": ["True", "False", "Unknown"],
                            "description": "Status of the condition: `True`, `False` or `Unknown`." },
                "observedGeneration": { "type": "integer", "format": "int64", "minimum": 0,
                                        "description": "The `metadata.generation` that this condition is based on." },
                "lastTransitionTime": { "type": "string", "format": "date-time",
                                        "description": "Time at which the condition last changed from one status to another." },
                "reason": { "type": "string", "minLength": 1, "maxLength": 1024,
                            "pattern": "^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$",
                            "description": "Machine-readable reason for the condition's status, in CamelCase." },
                "message": { "type": "string", "maxLength": 32768,
                             "description": "Human-readable explanation of the condition's status, with the remedy if there is one." }
            }
        }
    })
}

/// The character that decoders substitute for invalid UTF-8.
const REPLACEMENT_CHAR: char = '\u{FFFD}';

/// CEL rule for free-text fields, whose values are repeated elsewhere. It rejects text from a
/// manifest that was not valid UTF-8.
pub const VALID_UTF8_RULE: &str = "!self.contains('\\uFFFD')";
/// Validation message for [`VALID_UTF8_RULE`].
pub const VALID_UTF8_MESSAGE: &str = "the value contains an invalid character (U+FFFD), which means that the manifest is not encoded in UTF-8: \
    save it as UTF-8 (not \"ANSI\") and apply it again";

/// Returns the schema for a CPU quantity. More than 10,000 cores is rejected as a mistake in the
/// unit.
#[must_use]
pub fn cpu_schema(_: &mut SchemaGenerator) -> Schema {
    quantity_schema(
        "[quantity(string(self))].all(q, q.compareTo(quantity('0')) >= 0 && q.compareTo(quantity('10k')) <= 0)",
        "invalid CPU quantity: use cores, such as 2 or 0.5, or millicores, such as 250m (at most 10000 cores)",
    )
}

/// Returns the schema for a memory quantity. A nonzero value below 1Mi is rejected as a mistake in
/// the unit.
#[must_use]
pub fn memory_schema(_: &mut SchemaGenerator) -> Schema {
    quantity_schema(
        "[quantity(string(self))].all(q, q.compareTo(quantity('0')) == 0 || q.compareTo(quantity('1Mi')) >= 0)",
        "memory must be a valid quantity of at least 1Mi: include the unit, as in 512Mi or 2Gi (512m means half a byte, 512 means 512 \
            bytes, and MB is not a valid unit)",
    )
}

/// Returns the schema for a volume size. A value below 1Mi is rejected as a mistake in the unit.
#[must_use]
pub fn volume_size_schema(_: &mut SchemaGenerator) -> Schema {
    quantity_schema(
        "quantity(string(self)).compareTo(quantity('1Mi')) >= 0",
        "the volume size must be a valid quantity of at least 1Mi: include the unit, as in 10Gi or 1Ti (10 means 10 bytes, and GB is not \
            a valid unit)",
    )
}

/// Returns the schema for a Kubernetes quantity, written as a string or an integer, that satisfies
/// `rule`. It uses CEL because a pattern cannot carry a helpful message. `rule` should parse the
/// value only once, because Kubernetes 1.30 estimates the cost for a string of 3 MiB.
fn quantity_schema(rule: &str, message: &str) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true, "maxLength": 32,
        "x-kubernetes-validations": [{
            "rule": format!("isQuantity(string(self)) && ({rule})"), "message": message,
        }]
    })
}

/// Returns the schema for an RFC 3339 timestamp.
#[must_use]
pub fn date_time_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "format": "date-time" })
}

/// Returns the schema for an RFC 3339 timestamp that users enter. It uses CEL because
/// `format: date-time` cannot carry a helpful message.
#[must_use]
pub fn moment_schema(_: &mut SchemaGenerator) -> Schema {
    const MONTH_DAY_PATTERN: &str = "((0[1-9]|1[0-2])-(0[1-9]|1[0-9]|2[0-8])|02-29|(0[13-9]|1[0-2])-(29|30)|(0[13578]|1[02])-31)";
    const TIME_PATTERN: &str = "([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.][0-9]+)?";
    const UTC_OFFSET_PATTERN: &str = "([Zz]|[-+]([01][0-9]|2[0-3]):[0-5][0-9])";
    json_schema!({
        "type": "string", "maxLength": 40,
        "x-kubernetes-validations": [{
            "rule": format!("self.matches('^[0-9]{{4}}-{MONTH_DAY_PATTERN}[Tt]{TIME_PATTERN}{UTC_OFFSET_PATTERN}$')"),
            "message": "invalid timestamp: use RFC 3339 with a time zone, such as 2026-11-22T09:41:00Z (UTC) or 2026-11-22T10:41:00+01:00",
        }]
    })
}

/// Returns the schema for `renamed`: a map from the current name of a table or column to its former
/// name, with at most 64 entries.
#[must_use]
pub fn renamed_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": { "type": "string", "minLength": 1, "maxLength": 127 }
    })
}

/// Returns the schema for `follow` and `referencedBy`: a map from column name to table name, with 1
/// to 4 entries.
#[must_use]
pub fn follow_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "minProperties": 1,
        "maxProperties": 4,
        "additionalProperties": {
            "type": "string", "minLength": 1, "maxLength": 140, "pattern": table_name::TABLE
        }
    })
}

/// Returns the schema for `only`: a map from column or field name to the required value, which is a
/// string or an integer.
pub fn only_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "minProperties": 1,
        "maxProperties": 4,
        "additionalProperties": { "x-kubernetes-int-or-string": true, "maxLength": 64 }
    })
}

/// Returns the schema for `clearWith`: a map from column name to its replacement value.
pub fn clear_with_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "minProperties": 1,
        // With more or longer entries, the CEL rules that iterate over them exceed the cost limit,
        // and the API server rejects the CRD.
        "maxProperties": 24,
        // For the same reason, a pattern takes the place of `VALID_UTF8_RULE`.
        "additionalProperties": {"type": "string", "maxLength": 64, "pattern": r"^[^\x{FFFD}]*$"}
    })
}

/// Returns the schema for `where`: a map from column or field name to identifier name, with 1 to 4
/// entries. An empty map would match every row or document.
pub fn where_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "minProperties": 1,
        "maxProperties": 4,
        "additionalProperties": {
            "type": "string", "minLength": 1, "maxLength": 32,
            "pattern": "^[a-z][A-Za-z0-9]*$"
        }
    })
}
