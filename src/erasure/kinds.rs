//! Detects polymorphic ID columns by name, such as `item_id` with the discriminator column
//! `item_type`.
//!
//! A rule that matches such a column without filtering on the discriminator also erases unrelated
//! rows, such as those of a product that has the same ID as the customer.

use crate::legacy_text;
use domicile_ledger::model::{Finding, Severity};

/// Name suffixes of ID columns.
const NUMBERS: [&str; 4] = ["uuid", "id", "pk", "key"];
/// Name suffixes of discriminator columns, which hold the entity type.
const KINDS: [&str; 6] = ["type", "typeid", "kind", "class", "table", "model"];
/// Prefixes of ID columns that name no particular entity type.
const ANYTHING: [&str; 8] = [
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
const KINDS_OF_ANYTHING: [&str; 4] = ["contenttype", "contenttypeid", "tablename", "modelname"];

/// Lowercases a name and removes its word separators.
#[must_use]
pub fn plain(name: &str) -> String {
    let letters = name.chars().filter(|c| !['_', '-', ' '].contains(c));
    letters.flat_map(char::to_lowercase).collect()
}

/// Returns the discriminator among `table_columns`, if `column` is a polymorphic ID column.
#[must_use]
pub fn kind_column<'c>(column: &str, all: impl IntoIterator<Item = &'c str>) -> Option<&'c str> {
    let column = plain(column);
    let thing = NUMBERS.iter().find_map(|end| column.strip_suffix(end))?;
    if thing.is_empty() {
        return None;
    }
    let says = |other: &&str| {
        let other = plain(other);
        let of_thing = other.strip_prefix(thing);
        let of_any = ANYTHING.contains(&thing) && KINDS_OF_ANYTHING.contains(&other.as_str());
        of_any || of_thing.is_some_and(|end| KINDS.contains(&end))
    };
    all.into_iter().find(says)
}

/// Returns the omission for a rule that matches a polymorphic column without filtering on its
/// discriminator.
#[must_use]
pub fn unsaid(table: &str, column: &str, kind: &str) -> Finding {
    let detail = format!(
        "{table}.{column} appears to hold the IDs of several entity types, and the rule does not filter on {kind}, so it also erases \
         unrelated rows, such as those of a product with the same ID. Add `only: {{{kind}: …}}` to the rule, with the value that {kind} \
         has for data subjects"
    );
    Finding::new(Severity::Omission, detail)
        .with_object(format!("{table}.{column}"))
        .with_legacy_detail(legacy_text::polymorphic_column(table, column, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_of_several_kinds_has_its_kind_beside_it() {
        for (column, other) in [
            ("item_id", "item_type"),
            ("taggableId", "taggableType"),
            ("object_id", "content_type_id"),
            ("record_pk", "table_name"),
            ("entity-uuid", "entity kind"),
        ] {
            let all = ["id", column, "type", other];
            assert_eq!(kind_column(column, all), Some(other), "{column}");
        }
        let all = [
            "id",
            "type",
            "customer_id",
            "email",
            "email_type",
            "item_type",
            "table_name",
        ];
        for plain in ["id", "customer_id", "email", "type"] {
            assert_eq!(kind_column(plain, all), None, "{plain}");
        }
    }
}
