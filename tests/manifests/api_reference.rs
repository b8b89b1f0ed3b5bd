//! Renders the API reference in `docs/api/` from the CRDs, and checks that the committed pages are current.
//!
//! `make generate` sets `DOMICILE_GENERATE_INTO` to the checkout, which makes the test write the pages.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use serde_json::{Value, json};

use super::manual::markdown_files_in;
use super::packaging::read_repo_file;

const REFERENCE_DIR: &str = "docs/api";

/// Schema keywords that limit a value, and the text before and after the limit.
const LIMITS: [(&str, &str, &str); 7] = [
    ("minimum", "Minimum: ", ""),
    ("maximum", "Maximum: ", ""),
    ("maxLength", "At most ", " characters"),
    ("minItems", "Minimum number of items: ", ""),
    ("maxItems", "At most ", " items"),
    ("minProperties", "Minimum number of entries: ", ""),
    ("maxProperties", "At most ", " entries"),
];

fn as_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn anchor(path: &str) -> String {
    path.to_lowercase().replace(['.', '[', ']', '*'], "")
}

/// Escapes text for one table cell. Outside code spans, `<` would start an HTML tag and `*` emphasis.
fn escape_cell(description: &str) -> String {
    let parts = description.split('`').enumerate().map(|(index, part)| {
        if index % 2 == 0 {
            part.replace('<', "&lt;").replace('*', "\\*")
        } else {
            part.to_owned()
        }
    });
    let escaped = parts.collect::<Vec<_>>().join("`").replace('|', "\\|");
    escaped
        .replace("\n\n", "<br>")
        .replace("\n- ", "<br>- ")
        .replace('\n', " ")
}

/// Returns the path and schema of a list's items or a map's values, or else of the schema itself.
fn element_schema<'a>(path: &str, schema: &'a Value) -> (String, &'a Value) {
    if schema["items"].is_object() {
        element_schema(&format!("{path}[]"), &schema["items"])
    } else if schema["additionalProperties"].is_object() {
        element_schema(&format!("{path}.*"), &schema["additionalProperties"])
    } else {
        (path.to_owned(), schema)
    }
}

fn type_name(schema: &Value) -> String {
    if schema["items"].is_object() {
        format!("list of {}", type_name(&schema["items"]))
    } else if schema["additionalProperties"].is_object() {
        format!("map of {}", type_name(&schema["additionalProperties"]))
    } else if schema["x-kubernetes-int-or-string"] == true {
        "integer or string".to_owned()
    } else if schema["format"] == "date-time" {
        "timestamp".to_owned()
    } else {
        as_text(&schema["type"]).to_owned()
    }
}

fn constraints(schema: &Value) -> Vec<String> {
    let mut constraints = Vec::new();
    if let Some(values) = element_schema("", schema).1["enum"].as_array() {
        let values = values.iter().filter_map(Value::as_str);
        let values: Vec<_> = values.map(|value| format!("`{value}`")).collect();
        constraints.push(format!("One of {}", values.join(", ")));
    }
    match &schema["default"] {
        Value::Null | Value::Object(_) => {}
        Value::String(default) => constraints.push(format!("Default: `{default}`")),
        default => constraints.push(format!("Default: `{default}`")),
    }
    for (keyword, before, after) in LIMITS {
        if let Some(limit) = schema[keyword].as_f64() {
            constraints.push(format!("{before}{limit}{after}"));
        }
    }
    constraints
}

/// The path under which each distinct table stands on a page.
type Tables = BTreeMap<String, String>;

/// Identifies the table of an object, together with the tables below it.
fn table_key(path: &str, schema: &Value) -> String {
    json!([
        path.starts_with("spec"),
        schema["properties"],
        schema["required"]
    ])
    .to_string()
}

/// Appends a table of an object's fields, then one for each object below it that has no table yet.
fn write_object(page: &mut String, tables: &mut Tables, path: &str, schema: &Value) {
    let fields = schema["properties"].as_object().expect("an object schema");
    // Sorted here, since the order of a JSON map depends on a Cargo feature.
    let mut fields: Vec<_> = fields.iter().collect();
    fields.sort_by_key(|(name, _)| *name);
    let level = if path.matches('.').count() < 2 {
        "##"
    } else {
        "###"
    };
    let _ = writeln!(page, "\n{level} `{path}`\n");
    page.push_str("| Field | Type | Description |\n|---|---|---|\n");
    let required = schema["required"].as_array();
    let mut nested = Vec::new();
    for (name, field) in fields {
        let (inner_path, inner) = element_schema(&format!("{path}.{name}"), field);
        let mut kind = type_name(field);
        if inner["properties"].is_object() {
            let table = tables.entry(table_key(path, inner)).or_insert_with(|| {
                nested.push((inner_path.clone(), inner));
                inner_path
            });
            kind = format!("[{kind}](#{})", anchor(table));
        }
        if required.is_some_and(|names| names.contains(&json!(name))) {
            kind.push_str(", required");
        }
        let mut description = escape_cell(as_text(&field["description"]));
        // The limits of status fields constrain only the operator.
        let constraints = constraints(field);
        if path.starts_with("spec") && !constraints.is_empty() {
            let _ = write!(description, "<br>{}.", constraints.join(". "));
        }
        let _ = writeln!(page, "| `{name}` | {kind} | {description} |");
    }
    for (path, schema) in nested {
        write_object(page, tables, &path, schema);
    }
}

/// Returns the path and the content of a CRD's page.
fn render_page(crd: &Value) -> (String, String) {
    let spec = &crd["spec"];
    let (names, version) = (&spec["names"], &spec["versions"][0]);
    let schema = &version["schema"]["openAPIV3Schema"];
    let mut page = format!(
        "<!-- Generated from src/api by `make generate`. Do not edit. -->\n\n# {}\n\n{}\n\n\
         | API version | Scope | Plural | Short name |\n|---|---|---|---|\n| `{}/{}` | {} | `{}` | `{}` |\n",
        as_text(&names["kind"]),
        escape_cell(as_text(&schema["description"])),
        as_text(&spec["group"]),
        as_text(&version["name"]),
        as_text(&spec["scope"]),
        as_text(&names["plural"]),
        as_text(&names["shortNames"][0]),
    );
    let mut tables = Tables::new();
    for root in ["spec", "status"] {
        write_object(&mut page, &mut tables, root, &schema["properties"][root]);
    }
    (
        format!("{REFERENCE_DIR}/{}.md", as_text(&names["singular"])),
        page,
    )
}

/// `scripts/generate` selects this test by name.
#[test]
fn the_api_reference_matches_the_crds() {
    let crds = domicile_api::crds::all().expect("the CRDs");
    let pages: Vec<_> = crds.iter().map(|crd| render_page(&json!(crd))).collect();
    if let Some(checkout) = std::env::var_os("DOMICILE_GENERATE_INTO") {
        let checkout = Path::new(&checkout);
        std::fs::create_dir_all(checkout.join(REFERENCE_DIR)).expect("the directory is writable");
        for (path, page) in &pages {
            std::fs::write(checkout.join(path), page).expect("the page is writable");
        }
        return;
    }
    assert_eq!(
        markdown_files_in(REFERENCE_DIR).len(),
        pages.len(),
        "pages in {REFERENCE_DIR}"
    );
    for (path, page) in pages {
        assert!(
            read_repo_file(&path) == page,
            "{path} is stale: run `make generate`"
        );
    }
}

#[test]
fn lists_field_with_type_default_and_limits() {
    let schema = json!({"required": ["rules"], "properties": {
        "port": {"type": "integer", "description": "A port | <n>, as in `<host>`.", "default": 5432, "maximum": 65535.0},
        "rules": {"type": "array", "description": "Rules.", "items": {"type": "object", "properties": {
            "action": {"type": "string", "description": "Action.", "enum": ["Delete", "Keep"]}}}},
    }});
    let mut page = String::new();
    write_object(&mut page, &mut Tables::new(), "spec", &schema);
    for line in [
        "| `port` | integer | A port \\| &lt;n>, as in `<host>`.<br>Default: `5432`. Maximum: 65535. |",
        "| `rules` | [list of object](#specrules), required | Rules. |",
        "## `spec.rules[]`",
        "| `action` | string | Action.<br>One of `Delete`, `Keep`. |",
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
}

#[test]
fn fields_of_the_same_type_share_one_table() {
    let field = |description: &str| json!({"type": "object", "description": description, "properties": {"name": {"type": "string"}}});
    let schema = json!({"properties": {"ca": field("The CA."), "key": field("The key.")}});
    let mut page = String::new();
    write_object(&mut page, &mut Tables::new(), "spec", &schema);
    assert!(
        page.contains("| `key` | [object](#specca) | The key. |"),
        "{page}"
    );
    assert_eq!(page.matches("| `name` |").count(), 1, "{page}");
}
