//! Proposes `spec.resolve`: the lookup of a data subject's account by its email address.

use super::Evidence;
use super::ownership::{Ownership, Route};
use super::subject::SubjectTable;
use domicile_api::rights_targets::Resolution;
use domicile_api::schema_pattern::SchemaPattern;

#[derive(Clone, Debug)]
pub struct AccountLookup {
    /// Has no target or comparison yet.
    pub resolution: Resolution,
    pub reason: String,
    pub is_certain: bool,
}

/// Returns `None` if accounts have no address, if the rules already search by it, or if their table has a schema
/// pattern, which `spec.resolve` does not allow.
pub fn propose(evidence: &Evidence<'_>, ownership: &Ownership<'_>) -> Option<AccountLookup> {
    let SubjectTable {
        table: subject,
        key,
    } = &evidence.subject;
    if key.values().any(|name| name == "email") || SchemaPattern::split(&subject.name).is_some() {
        return None;
    }
    // The addresses can be in a table of their own, such as `user_emails`.
    let children = ownership
        .tables
        .iter()
        .filter_map(|table| match ownership.routes(table) {
            [Route::Child(link)]
                if link.parent.oid == subject.oid
                    && link.filter.is_none()
                    && key.len() == 1
                    && link.key.is_none_or(|c| key.contains_key(&c.name)) =>
            {
                (link.extends_parent() || table.bare_name.starts_with("email"))
                    .then_some((*table, Some(link.column)))
            }
            _ => None,
        });
    let columns = children
        .chain([(*subject, None)])
        .flat_map(|(table, owner)| {
            table
                .columns
                .iter()
                .map(move |column| (table, owner, column))
        });
    let addresses = columns.filter(|(table, _, column)| evidence.is_address(table, column));
    let (table, owner, column) = addresses.min_by_key(|(table, owner, c)| {
        (
            owner.is_some(),
            !table.is_own_contact(c),
            !c.unique,
            table.name.len(),
        )
    })?;
    let caveat = if owner.is_some() || !table.is_own_contact(column) {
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
    Some(AccountLookup {
        resolution: Resolution {
            target: String::new(),
            table: Some(table.name.clone()),
            columns: [(column.name.clone(), "email".into())].into(),
            compare: Vec::new(),
            yields: key
                .iter()
                .map(|(name, id)| (id.clone(), owner.map_or(name, |owner| &owner.name).clone()))
                .collect(),
            display_columns: Vec::new(),
            if_no_account: Default::default(),
        },
        reason: format!(
            "With this lookup, a request needs only an email address. {}.{} {}",
            table.name,
            column.name,
            caveat.unwrap_or("is unique.")
        ),
        is_certain: caveat.is_none(),
    })
}
