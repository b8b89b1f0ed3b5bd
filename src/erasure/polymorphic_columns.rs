//! Detects polymorphic ID columns by name, such as `item_id` with the discriminator column
//! `item_type`, so that the SQL connectors can report erasure rules that match too many rows.
//!
//! A rule that matches such a column without filtering on the discriminator also erases unrelated
//! rows, such as those of a product that has the same ID as the customer.

use domicile_requests::model::Finding;

/// Name suffixes of ID columns.
const ID_SUFFIXES: [&str; 4] = ["uuid", "id", "pk", "key"];
/// Name suffixes of discriminator columns, which hold the entity type.
const DISCRIMINATOR_SUFFIXES: [&str; 6] = ["type", "typeid", "kind", "class", "table", "model"];
/// Prefixes of ID columns that name no particular entity type.
pub(crate) const GENERIC_ENTITIES: [&str; 8] = [
    "entity",
    "item",
    "object",
    "record",
    "reference",
    "resource",
    "row",
    "target",
];
/// Discriminator columns that accompany a generic ID column without repeating its prefix, as in
/// Django and in audit tables.
const GENERIC_DISCRIMINATORS: [&str; 4] =
    ["contenttype", "contenttypeid", "tablename", "modelname"];

/// Lowercases a name and removes its word separators.
#[must_use]
pub fn normalize_name(name: &str) -> String {
    let letters = name.chars().filter(|c| !['_', '-', ' '].contains(c));
    letters.flat_map(char::to_lowercase).collect()
}

/// Returns the discriminator among `table_columns`, if `column` is a polymorphic ID column.
#[must_use]
pub fn discriminator_column<'c>(
    column: &str,
    table_columns: impl IntoIterator<Item = &'c str>,
) -> Option<&'c str> {
    let column = normalize_name(column);
    let entity = ID_SUFFIXES
        .iter()
        .find_map(|suffix| column.strip_suffix(suffix))?;
    if entity.is_empty() {
        return None;
    }
    let is_discriminator = |other: &&str| {
        let other = normalize_name(other);
        let after_entity = other.strip_prefix(entity);
        let is_generic =
            GENERIC_ENTITIES.contains(&entity) && GENERIC_DISCRIMINATORS.contains(&other.as_str());
        is_generic || after_entity.is_some_and(|suffix| DISCRIMINATOR_SUFFIXES.contains(&suffix))
    };
    table_columns
        .into_iter()
        .filter(is_discriminator)
        .min_by_key(|other| !normalize_name(other).starts_with(entity))
}

/// Returns the finding for a rule that matches a polymorphic column without filtering on its
/// discriminator. Its severity is that of an omission: the user must fix the rule or explicitly
/// accept the finding.
#[must_use]
pub fn missing_filter_finding(table: &str, column: &str, discriminator: &str) -> Finding {
    let detail = format!(
        "{table}.{column} appears to hold the IDs of several entity types, and the rule does not filter on {discriminator}, so it also erases \
         unrelated rows, such as those of a product with the same ID. Add `only: {{{discriminator}: …}}` to the rule, with the value that {discriminator} \
         has for data subjects"
    );
    Finding::overreach(format!("{table}.{column}"), detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_discriminator_of_polymorphic_column() {
        for (column, other) in [
            ("item_id", "item_type"),
            ("taggableId", "taggableType"),
            ("object_id", "content_type_id"),
            ("record_pk", "table_name"),
            ("entity-uuid", "entity kind"),
        ] {
            let table_columns = ["id", column, "type", other];
            assert_eq!(
                discriminator_column(column, table_columns),
                Some(other),
                "{column}"
            );
        }
        let table_columns = [
            "id",
            "type",
            "customer_id",
            "email",
            "email_type",
            "item_type",
            "table_name",
        ];
        for ordinary in ["id", "customer_id", "email", "type"] {
            assert_eq!(
                discriminator_column(ordinary, table_columns),
                None,
                "{ordinary}"
            );
        }
    }
}
