//! Chooses the columns that a drafted rule clears, and replacement values that the table's
//! constraints accept.

use crate::schema::{Column, Schema, Table, TypeClass, is_valid_name};
use domicile_api::rights_targets::TableErasure;

/// The CRD's limit on `clearColumns`.
const MAX_CLEARED_COLUMNS: usize = 64;
/// The CRD's limit on `clearWith`.
const MAX_REPLACEMENTS: usize = 24;

/// Makes `rule` clear the personal data of `table`. Returns `None` if no column can be cleared.
pub fn anonymize(schema: &Schema, table: &Table, mut rule: TableErasure) -> Option<TableErasure> {
    // Changing a referenced column would cascade to other rows, or fail.
    let mut keys: Vec<&String> = Vec::new();
    for key in &schema.keys {
        if key.table == table.oid {
            keys.extend(&key.columns);
        }
        if let Some((parent, referenced)) = &key.refers_to
            && (*parent == table.oid || table.descendants.contains(parent))
        {
            keys.extend(referenced);
        }
    }
    for column in table.columns.iter().filter(|column| column.is_content()) {
        let name = &column.name;
        // Rules that the user enables later need the ID to find their rows.
        let is_id = keys.contains(&name) || (rule.columns.contains_key(name) && !column.is_email());
        if is_id
            || column.generated
            || !is_valid_name(name)
            || rule.clear_columns.len() == MAX_CLEARED_COLUMNS
        {
            continue;
        }
        if column.not_null || column.restricts_null {
            let Some(value) =
                choose_replacement(column).filter(|_| rule.clear_with.len() < MAX_REPLACEMENTS)
            else {
                continue;
            };
            rule.clear_with.insert(name.clone(), value.into());
        }
        rule.clear_columns.push(name.clone());
    }
    (!rule.clear_columns.is_empty()).then_some(rule)
}

fn choose_replacement(column: &Column) -> Option<&'static str> {
    // A constant in place of a password or token would be a known credential.
    let must_differ = column.in_unique_index || column.is_secret();
    // Each value comes with its length after expansion.
    let candidates: &[(&str, usize)] = match (column.class(), column.type_name.as_str()) {
        _ if column.restricts_values => &[],
        (TypeClass::Text, _) if column.is_email() => {
            &[("{random}@erased.invalid", 31), ("{random}", 16)]
        }
        (TypeClass::Text, _) if must_differ => &[("{random}", 16)],
        _ if must_differ => &[],
        (TypeClass::Text, _) => &[("erased", 6), ("x", 1)],
        (TypeClass::Time, _) => &[("1970-01-01", 0)],
        (TypeClass::Number, _) | (_, "float4" | "float8") => &[("0", 0)],
        (_, "jsonb") => &[("{}", 0)],
        (_, "inet") => &[("0.0.0.0", 0)],
        _ => &[],
    };
    let fitting = candidates
        .iter()
        .find(|(_, length)| column.max_length.is_none_or(|max| *length <= max));
    fitting.map(|(value, _)| *value)
}
