//! Matches names such as `customer_id` with table names such as `customers`, to guess which table a
//! column or a request's identifier refers to.
//!
//! The checks of erasure rules use these guesses where foreign keys alone do not show whose rows a
//! column selects.

use crate::polymorphic_columns::normalize_name;
use domicile_api::table_name;

/// Name suffixes of surrogate keys.
const KEY_SUFFIXES: [&str; 8] = ["uuid", "guid", "id", "pk", "key", "number", "no", "nr"];

/// Returns the entity that a key is named after: `customer` for `customer_id`, and an empty string
/// for `id`. Returns `None` if the name is not that of a surrogate key.
pub fn entity_name(name: &str) -> Option<String> {
    let name = normalize_name(name);
    let entity = KEY_SUFFIXES
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix));
    entity.map(str::to_owned)
}

/// Returns whether a key is named after no entity, as `id` is.
pub fn is_generic(name: &str) -> bool {
    entity_name(name).is_some_and(|entity| entity.is_empty())
}

/// How closely a column or identifier is named after a table, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameMatch {
    /// `user_id` and `orders`.
    Unrelated,
    /// `user_id` and `auth_user`, but also `group_users`.
    Suffix,
    /// `user_id` and `users`.
    Exact,
}

/// Compares the name of a column or identifier with the name of a table.
pub fn match_name(name: &str, table: &str) -> NameMatch {
    let entity = entity_name(name).unwrap_or_else(|| normalize_name(name));
    if entity.is_empty() {
        return NameMatch::Unrelated;
    }
    let table = normalize_name(&table_name::split(table).1);
    let irregular = entity.strip_suffix('y').map(|stem| format!("{stem}ies"));
    let forms = ["", "s", "es"].map(|plural| format!("{entity}{plural}"));
    let forms = forms.into_iter().chain(irregular);
    let matches = forms.map(|form| match table.strip_suffix(form.as_str()) {
        Some("") => NameMatch::Exact,
        Some(_) => NameMatch::Suffix,
        None => NameMatch::Unrelated,
    });
    matches.max().unwrap_or(NameMatch::Unrelated)
}

/// Returns whether a column or identifier is named after a table, exactly or by a suffix.
pub fn is_named_after(name: &str, table: &str) -> bool {
    match_name(name, table) != NameMatch::Unrelated
}

/// Returns whether a column is named as the ID of its own rows: `id`, or `user_id` in `users`, but not in the
/// join table `group_users`.
pub fn is_row_id(column: &str, table: &str) -> bool {
    is_generic(column) || match_name(column, table) == NameMatch::Exact
}

/// Returns whether a table's name contains another's, as the names of archive tables and shards do:
/// `users_archive` or `deleted_users` for `users`.
pub fn is_variant_of(table: &str, original: &str) -> bool {
    let name = |table| table_name::split(table).1.to_lowercase();
    name(table).contains(&name(original))
}

/// Returns whether a column that refers to the data subjects' table is named like the owner of its
/// row: `user_id` for `users`, `author` or `owner_id`.
pub fn is_owner_column(column: &str, subject_table: &str) -> bool {
    let role = entity_name(column).unwrap_or_else(|| normalize_name(column));
    ["author", "owner"].contains(&role.as_str()) || is_named_after(column, subject_table)
}
