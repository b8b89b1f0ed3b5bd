//! Warns when erasing one data subject from a SQL database also deletes rows of other people, such
//! as replies to the subject's messages or the members of the subject's team.
//!
//! The warnings are derived from foreign keys and from the erasure rules (the configured entries
//! that select a data subject's rows in a table), before any erasure runs. They are only advice,
//! because the application may intend this behavior. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::rule_graph::{can_find_by, matches_column};
use domicile_api::rights_targets::TableErasure;

/// A foreign key, with the names of both tables.
#[derive(Clone, Debug)]
pub struct ForeignKeyEdge<'a> {
    /// The ID of the referencing table.
    pub child: u32,
    pub child_name: &'a str,
    /// The referencing columns.
    pub columns: &'a [String],
    /// The ID of the referenced table.
    pub parent: u32,
    pub parent_name: &'a str,
    /// Whether the database deletes the child's rows with the parent's, and no rule covers the key.
    pub cascades: bool,
}

/// Finds the foreign keys along which an erasure deletes rows of other data subjects.
pub struct CascadeCheck<'a, R> {
    /// The foreign keys of the tables that have rules, and of the tables that depend on them.
    pub keys: &'a [ForeignKeyEdge<'a>],
    /// A function that returns the erasure rules of the table with the given ID.
    pub rules: R,
}

impl<'a, R, I> CascadeCheck<'a, R>
where
    R: Fn(u32) -> I,
    I: Iterator<Item = &'a TableErasure>,
{
    /// Returns the warnings, at most one for each referencing table.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let subject_tables: BTreeSet<u32> = self.keys.iter().map(|key| key.parent).collect();
        let subject_tables: BTreeSet<u32> = subject_tables
            .into_iter()
            .filter(|t| self.is_subject_table(*t))
            .collect();
        let mut reported = BTreeSet::new();
        let mut warnings = Vec::new();
        // A cascade within one table reaches other data subjects' replies. Coverage reports
        // cascades among the data subjects themselves.
        let is_relevant = |key: &&ForeignKeyEdge<'_>| {
            key.child != key.parent || (key.cascades && !subject_tables.contains(&key.child))
        };
        for key in self.keys.iter().filter(is_relevant) {
            let is_followed =
                !key.cascades && (self.rules)(key.child).any(|rule| deletes_by_key(rule, key));
            if !key.cascades && !is_followed {
                continue;
            }
            let owner_columns = match subject_tables.contains(&key.parent) {
                true => key.columns.iter().map(String::as_str).collect(),
                false => self.owner_columns(key.parent, &subject_tables),
            };
            let others = self
                .keys
                .iter()
                .filter(|other| other.child == key.child && other.columns != key.columns);
            let mut others = others.filter(|other| {
                let is_direct = subject_tables.contains(&other.parent);
                if !is_followed {
                    // No rule has decided about this cascade, and equal column names prove nothing:
                    // a comment and its post both have a user_id.
                    let has_owner = || {
                        other.parent != key.child
                            && !self.owner_columns(other.parent, &subject_tables).is_empty()
                    };
                    return is_direct || has_owner();
                }
                let is_known = |column: &String| {
                    owner_columns.contains(column.as_str())
                        || (self.rules)(key.child).any(|rule| mentions_column(rule, column))
                };
                is_direct && !other.columns.iter().all(is_known)
            });
            if let Some(other) = others.next()
                && reported.insert(key.child)
            {
                warnings.push(format_warning(key, other, is_followed));
            }
        }
        warnings
    }

    /// Returns whether a table holds the data subjects themselves rather than rows that they own: a
    /// rule searches it by identifier, and it refers to no other such table.
    fn is_subject_table(&self, table: u32) -> bool {
        let is_searched = |table| (self.rules)(table).any(|rule| !rule.columns.is_empty());
        let mut outgoing = self.keys.iter().filter(|key| key.child == table);
        is_searched(table) && !outgoing.any(|key| key.parent != table && is_searched(key.parent))
    }

    /// Returns the columns that identify the owner of a table's rows, in that table or in its
    /// ancestors.
    fn owner_columns(&self, table: u32, subject_tables: &BTreeSet<u32>) -> BTreeSet<&'a str> {
        let (mut owners, mut visited, mut pending) =
            (BTreeSet::new(), BTreeSet::new(), vec![table]);
        while let Some(table) = pending.pop() {
            if !visited.insert(table) {
                continue;
            }
            let matched_columns = (self.rules)(table).flat_map(|rule| rule.columns.keys());
            owners.extend(matched_columns.map(String::as_str));
            for key in self.keys.iter().filter(|key| key.child == table) {
                if subject_tables.contains(&key.parent) {
                    owners.extend(key.columns.iter().map(String::as_str));
                } else {
                    pending.push(key.parent);
                }
            }
        }
        owners
    }
}

/// Returns a warning for each table in which several deleting rules match the same identifier in
/// different columns, such as `sender` and `recipient`. A row that matches in one column can
/// identify another data subject in the other.
#[must_use]
pub fn multi_party_warnings(rules: &[TableErasure]) -> Vec<String> {
    let mut matched_columns: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.clear_columns.is_empty()) {
        if let Some((column, identifier)) = rule.columns.first_key_value()
            && rule.columns.len() == 1
        {
            let columns = matched_columns
                .entry((&rule.table, identifier))
                .or_default();
            columns.insert(column);
        }
    }
    let multi_party = matched_columns
        .into_iter()
        .filter(|(_, columns)| columns.len() > 1);
    let warnings = multi_party.map(|((table, _), columns)| {
        let columns = columns.into_iter().collect::<Vec<_>>().join(" or ");
        format!(
            "an erasure deletes a row of {table} if the data subject appears in {columns}, even if the row also identifies a different \
             data subject in another of these columns. To keep such rows, clear the data subject's columns instead (clearColumns)"
        )
    });
    warnings.collect()
}

/// Returns whether a rule deletes rows by following this foreign key.
fn deletes_by_key(rule: &TableErasure, key: &ForeignKeyEdge<'_>) -> bool {
    let mut columns = key.columns.iter();
    rule.clear_columns.is_empty()
        && can_find_by(rule, key.columns)
        && columns.any(|column| rule.follow.contains_key(column))
}

/// Returns whether a rule matches or clears a column.
fn mentions_column(rule: &TableErasure, column: &String) -> bool {
    matches_column(rule, column) || rule.clear_columns.contains(column)
}

/// Describes that rows are deleted along `key`, although `other` may link them to another data
/// subject. `is_followed` is true if a rule's `follow` deletes them, and false if a cascade does.
fn format_warning(
    key: &ForeignKeyEdge<'_>,
    other: &ForeignKeyEdge<'_>,
    is_followed: bool,
) -> String {
    let (child, parent) = (key.child_name, key.parent_name);
    let (key_columns, other_columns) = (key.columns.join(", "), other.columns.join(", "));
    if key.child == key.parent {
        return format!(
            "deleting a row of {child} cascades to the rows of {child} that refer to it by {key_columns}, even if {other_columns} in those rows identifies \
             another data subject. To keep those rows, change the foreign key on {key_columns} to ON DELETE SET NULL"
        );
    }
    let remedy = if is_followed {
        format!("add {key_columns} to clearColumns in the rule for {child}")
    } else {
        format!(
            "change the foreign key on {key_columns} to ON DELETE SET NULL, or clear columns of {parent} instead of deleting its rows"
        )
    };
    format!(
        "erasing a row of {parent} also deletes the rows of {child} that refer to it, even if {other_columns} in those rows refers to another \
         data subject. To keep those rows, {remedy}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const USERS: u32 = 1;
    const TABLE_NAMES: [&str; 5] = ["", "users", "teams", "members", "messages"];

    fn rule(column: &str, follow: Option<&str>) -> TableErasure {
        let mapping = |column: &str, value: &str| [(column.to_owned(), value.to_owned())].into();
        match follow {
            None => TableErasure {
                columns: mapping(column, "userId"),
                ..TableErasure::default()
            },
            Some(table) => TableErasure {
                follow: mapping(column, table),
                ..TableErasure::default()
            },
        }
    }

    /// Returns the warnings for keys given as `(child, column, parent, cascades)`.
    fn warnings_for(keys: &[(u32, &str, u32, bool)], rules: &[(u32, TableErasure)]) -> Vec<String> {
        let columns: Vec<Vec<String>> = keys.iter().map(|key| vec![key.1.to_owned()]).collect();
        let keys = keys.iter().zip(&columns);
        let keys = keys.map(|((child, _, parent, cascades), columns)| ForeignKeyEdge {
            child: *child,
            child_name: TABLE_NAMES[*child as usize],
            columns,
            parent: *parent,
            parent_name: TABLE_NAMES[*parent as usize],
            cascades: *cascades,
        });
        let keys: Vec<ForeignKeyEdge<'_>> = keys.collect();
        let rules_of = |table: u32| {
            rules
                .iter()
                .filter(move |(t, _)| *t == table)
                .map(|(_, rule)| rule)
        };
        CascadeCheck {
            keys: &keys,
            rules: rules_of,
        }
        .warnings()
    }

    #[test]
    fn warns_when_message_has_another_recipient() {
        let users = (USERS, rule("email", None));
        let keys = [(4, "sender", USERS, true), (4, "recipient", USERS, false)];
        let warnings = warnings_for(&keys, std::slice::from_ref(&users));
        assert_eq!(warnings.len(), 1);
        assert!(
            warnings[0].starts_with(
                "erasing a row of users also deletes the rows of messages that refer to it, even if recipient in those rows refers"
            ),
            "{warnings:?}"
        );
        // A `follow` rule causes the same warning, unless another rule covers the other column.
        let keys = keys.map(|(child, column, parent, _)| (child, column, parent, false));
        let sent = (4, rule("sender", Some("users")));
        assert_eq!(warnings_for(&keys, &[users.clone(), sent.clone()]).len(), 1);
        let received = (4, rule("recipient", Some("users")));
        assert_eq!(
            warnings_for(&keys, &[users.clone(), sent, received]),
            [""; 0]
        );
        assert_eq!(warnings_for(&keys, &[users]), [""; 0]);
    }

    #[test]
    fn warns_when_self_referencing_cascade_deletes_replies() {
        let rules = [
            (USERS, rule("id", None)),
            (4, rule("sender", Some("users"))),
        ];
        let thread = |cascades| [(4, "sender", USERS, false), (4, "reply_to", 4, cascades)];
        let warnings = warnings_for(&thread(true), &rules);
        assert!(
            warnings[0].starts_with("deleting a row of messages cascades to the rows of messages that refer to it by reply_to"),
            "{warnings:?}"
        );
        assert_eq!(warnings_for(&thread(false), &rules), [""; 0]);
    }

    #[test]
    fn warns_when_identifier_is_matched_in_several_columns() {
        let mail = |column: &str| TableErasure {
            table: "mail".into(),
            ..rule(column, None)
        };
        let warnings = multi_party_warnings(&[mail("sender"), mail("recipient")]);
        assert!(
            warnings[0].contains("in recipient or sender"),
            "{warnings:?}"
        );
        assert_eq!(
            multi_party_warnings(&[mail("sender"), rule("recipient", None)]),
            [""; 0]
        );
        let mut clearing_rule = mail("recipient");
        clearing_rule.clear_columns = vec!["recipient".into()];
        assert_eq!(
            multi_party_warnings(&[mail("sender"), clearing_rule]),
            [""; 0]
        );
    }

    #[test]
    fn warns_when_deleting_team_deletes_its_members() {
        let users = (USERS, rule("id", None));
        let team = |owner, member| {
            [
                (2, owner, USERS, true),
                (3, "team_id", 2, true),
                (3, member, USERS, false),
            ]
        };
        let warnings = warnings_for(&team("owner_id", "user_id"), std::slice::from_ref(&users));
        assert!(
            warnings[0].contains(
                "a row of teams also deletes the rows of members that refer to it, even if user_id"
            ),
            "{warnings:?}"
        );
        assert_eq!(warnings.len(), 1);
        // The warning is the same if both columns have the same name.
        assert_eq!(
            warnings_for(&team("user_id", "user_id"), &[users]),
            warnings
        );
    }
}
