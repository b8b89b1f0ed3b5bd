//! Proposes `spec.resolve`: the lookup of a data subject's account by its email address.

use std::collections::BTreeMap;

use super::subject::SubjectTable;
use crate::schema::{Column, is_valid_name};
use domicile_api::schema_pattern::SchemaPattern;

/// A proposed lookup in the table of data subjects.
#[derive(Clone, Debug)]
pub struct AccountLookup {
    pub table: String,
    pub email_column: String,
    /// The columns of the table's key, by identifier.
    pub yields: BTreeMap<String, String>,
    pub reason: String,
    pub active: bool,
}

/// Returns `None` if the table has no address, if the rules already search by it, or if the table
/// has a schema pattern, which `spec.resolve` does not allow.
pub fn propose(SubjectTable { table, key }: &SubjectTable<'_>) -> Option<AccountLookup> {
    if key.values().any(|name| name == "email") || SchemaPattern::split(&table.name).is_some() {
        return None;
    }
    let is_qualified = |column: &Column| !table.is_own_contact(column);
    let columns = table.columns.iter();
    let addresses = columns.filter(|c| c.is_email() && is_valid_name(&c.name));
    let column = addresses.min_by_key(|c| (is_qualified(c), !c.unique))?;
    let caveat = if is_qualified(column) {
        Some("may not be the data subject's own address.")
    } else if !column.unique {
        Some("may not be unique. If several accounts match, staff must select among them.")
    } else if key.len() > 1 {
        Some(
            "leads to a key of several columns. No rule may search by only a part of it, such as a tenant ID.",
        )
    } else {
        None
    };
    let yields = key.iter().map(|(column, id)| (id.clone(), column.clone()));
    Some(AccountLookup {
        table: table.name.clone(),
        email_column: column.name.clone(),
        yields: yields.collect(),
        reason: format!(
            "With this lookup, a request needs only an email address. {}.{} {}",
            table.name,
            column.name,
            caveat.unwrap_or("is unique.")
        ),
        active: caveat.is_none(),
    })
}
