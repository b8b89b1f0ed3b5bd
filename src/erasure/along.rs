//! Warns when erasing one data subject also deletes rows of others, such as replies to the
//! subject's messages or the members of the subject's team.
//!
//! The warnings are derived from foreign keys and rules, before any erasure runs. They are only
//! advice, because the application may intend this behavior. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use crate::rule_graph::{can_find_by, matches_column};
use domicile_api::rights_targets::TableErasure;

/// A foreign key, with the names of both tables.
#[derive(Clone, Debug)]
pub struct Reference<'a> {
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
pub struct Along<'a, R> {
    /// The foreign keys of the listed tables and of the tables that depend on them.
    pub keys: &'a [Reference<'a>],
    /// A function that returns the rules of a table.
    pub rules: R,
}

impl<'a, R, I> Along<'a, R>
where
    R: Fn(u32) -> I,
    I: Iterator<Item = &'a TableErasure>,
{
    /// Returns the warnings, at most one for each referencing table.
    #[must_use]
    pub fn findings(&self) -> Vec<String> {
        let people: BTreeSet<u32> = self.keys.iter().map(|key| key.parent).collect();
        let people: BTreeSet<u32> = people.into_iter().filter(|t| self.has_people(*t)).collect();
        let mut told = BTreeSet::new();
        let mut findings = Vec::new();
        // A cascade within one table reaches other data subjects' replies. Coverage reports cascades among the data subjects themselves.
        let is_relevant = |key: &&Reference<'_>| {
            key.child != key.parent || (key.cascades && !people.contains(&key.child))
        };
        for key in self.keys.iter().filter(is_relevant) {
            let follows = !key.cascades && (self.rules)(key.child).any(|rule| follows(rule, key));
            if !key.cascades && !follows {
                continue;
            }
            let own = match people.contains(&key.parent) {
                true => key.columns.iter().map(String::as_str).collect(),
                false => self.owners(key.parent, &people),
            };
            let others = self
                .keys
                .iter()
                .filter(|other| other.child == key.child && other.columns != key.columns);
            let mut others = others.filter(|other| {
                let is_direct = people.contains(&other.parent);
                if !follows {
                    // No rule has decided about this cascade, and equal column names prove nothing: a comment and its post both
                    // have a user_id.
                    let has_owner = || {
                        other.parent != key.child && !self.owners(other.parent, &people).is_empty()
                    };
                    return is_direct || has_owner();
                }
                let named = |column: &String| {
                    own.contains(column.as_str())
                        || (self.rules)(key.child).any(|rule| names(rule, column))
                };
                is_direct && !other.columns.iter().all(named)
            });
            if let Some(other) = others.next()
                && told.insert(key.child)
            {
                findings.push(words(key, other, follows));
            }
        }
        findings
    }

    /// Returns whether a table holds the data subjects themselves rather than rows that they own: a
    /// rule searches it by identifier, and it refers to no other such table.
    fn has_people(&self, table: u32) -> bool {
        let searched = |table| (self.rules)(table).any(|rule| !rule.columns.is_empty());
        let mut refers = self.keys.iter().filter(|key| key.child == table);
        searched(table) && !refers.any(|key| key.parent != table && searched(key.parent))
    }

    /// Returns the columns that identify the owner of a table's rows, in that table or in its
    /// ancestors.
    fn owners(&self, table: u32, people: &BTreeSet<u32>) -> BTreeSet<&'a str> {
        let (mut owners, mut met, mut open) = (BTreeSet::new(), BTreeSet::new(), vec![table]);
        while let Some(table) = open.pop() {
            if !met.insert(table) {
                continue;
            }
            let by = (self.rules)(table).flat_map(|rule| rule.columns.keys());
            owners.extend(by.map(String::as_str));
            for key in self.keys.iter().filter(|key| key.child == table) {
                if people.contains(&key.parent) {
                    owners.extend(key.columns.iter().map(String::as_str));
                } else {
                    open.push(key.parent);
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
pub fn either_end(rules: &[TableErasure]) -> Vec<String> {
    let mut ends: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for rule in rules.iter().filter(|rule| rule.clear_columns.is_empty()) {
        if let Some((column, identifier)) = rule.columns.first_key_value()
            && rule.columns.len() == 1
        {
            let columns = ends.entry((&rule.table, identifier)).or_default();
            columns.insert(column);
        }
    }
    let several = ends.into_iter().filter(|(_, columns)| columns.len() > 1);
    let words = several.map(|((table, _), columns)| {
        let columns = columns.into_iter().collect::<Vec<_>>().join(" or ");
        format!(
            "an erasure deletes a row of {table} if the data subject appears in {columns}, even if the row also identifies a different \
             data subject in another of these columns. To keep such rows, clear the data subject's columns instead (clearColumns)"
        )
    });
    words.collect()
}

/// Returns whether a rule deletes rows by following this foreign key.
fn follows(rule: &TableErasure, key: &Reference<'_>) -> bool {
    let mut columns = key.columns.iter();
    rule.clear_columns.is_empty()
        && can_find_by(rule, key.columns)
        && columns.any(|column| rule.follow.contains_key(column))
}

/// Returns whether a rule matches or clears a column.
fn names(rule: &TableErasure, column: &String) -> bool {
    matches_column(rule, column) || rule.clear_columns.contains(column)
}

fn words(key: &Reference<'_>, other: &Reference<'_>, follows: bool) -> String {
    let (child, parent) = (key.child_name, key.parent_name);
    let (by, whom) = (key.columns.join(", "), other.columns.join(", "));
    if key.child == key.parent {
        return format!(
            "deleting a row of {child} cascades to the rows of {child} that refer to it by {by}, even if {whom} in those rows identifies \
             another data subject. To keep those rows, change the foreign key on {by} to ON DELETE SET NULL"
        );
    }
    let instead = if follows {
        format!("add {by} to clearColumns in the rule for {child}")
    } else {
        format!(
            "change the foreign key on {by} to ON DELETE SET NULL, or clear columns of {parent} instead of deleting its rows"
        )
    };
    format!(
        "erasing a row of {parent} also deletes the rows of {child} that refer to it, even if {whom} in those rows refers to another \
         data subject. To keep those rows, {instead}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const USERS: u32 = 1;
    const NAMES: [&str; 5] = ["", "users", "teams", "members", "messages"];

    fn rule(column: &str, follow: Option<&str>) -> TableErasure {
        let by = |column: &str, what: &str| [(column.to_owned(), what.to_owned())].into();
        match follow {
            None => TableErasure {
                columns: by(column, "userId"),
                ..TableErasure::default()
            },
            Some(table) => TableErasure {
                follow: by(column, table),
                ..TableErasure::default()
            },
        }
    }

    /// Returns the warnings for keys given as `(child, column, parent, cascades)`.
    fn said(keys: &[(u32, &str, u32, bool)], rules: &[(u32, TableErasure)]) -> Vec<String> {
        let columns: Vec<Vec<String>> = keys.iter().map(|key| vec![key.1.to_owned()]).collect();
        let keys = keys.iter().zip(&columns);
        let keys = keys.map(|((child, _, parent, cascades), columns)| Reference {
            child: *child,
            child_name: NAMES[*child as usize],
            columns,
            parent: *parent,
            parent_name: NAMES[*parent as usize],
            cascades: *cascades,
        });
        let keys: Vec<Reference<'_>> = keys.collect();
        let of = |table: u32| {
            rules
                .iter()
                .filter(move |(t, _)| *t == table)
                .map(|(_, rule)| rule)
        };
        Along {
            keys: &keys,
            rules: of,
        }
        .findings()
    }

    #[test]
    fn messages_have_somebody_else_at_their_other_end() {
        let users = (USERS, rule("email", None));
        let ends = [(4, "sender", USERS, true), (4, "recipient", USERS, false)];
        let found = said(&ends, std::slice::from_ref(&users));
        assert_eq!(found.len(), 1);
        assert!(
            found[0].starts_with(
                "erasing a row of users also deletes the rows of messages that refer to it, even if recipient in those rows refers"
            ),
            "{found:?}"
        );
        // A `follow` rule causes the same warning, unless another rule covers the other column.
        let ends = ends.map(|(child, column, parent, _)| (child, column, parent, false));
        let sent = (4, rule("sender", Some("users")));
        assert_eq!(said(&ends, &[users.clone(), sent.clone()]).len(), 1);
        let received = (4, rule("recipient", Some("users")));
        assert_eq!(said(&ends, &[users.clone(), sent, received]), [""; 0]);
        assert_eq!(said(&ends, &[users]), [""; 0]);
    }

    #[test]
    fn a_cascade_within_one_table_deletes_the_replies_of_other_data_subjects() {
        let rules = [
            (USERS, rule("id", None)),
            (4, rule("sender", Some("users"))),
        ];
        let thread = |cascades| [(4, "sender", USERS, false), (4, "reply_to", 4, cascades)];
        let found = said(&thread(true), &rules);
        assert!(
            found[0].starts_with("deleting a row of messages cascades to the rows of messages that refer to it by reply_to"),
            "{found:?}"
        );
        assert_eq!(said(&thread(false), &rules), [""; 0]);
    }

    #[test]
    fn a_person_may_be_at_either_end_of_a_row() {
        let mail = |column: &str| TableErasure {
            table: "mail".into(),
            ..rule(column, None)
        };
        let told = either_end(&[mail("sender"), mail("recipient")]);
        assert!(told[0].contains("in recipient or sender"), "{told:?}");
        assert_eq!(
            either_end(&[mail("sender"), rule("recipient", None)]),
            [""; 0]
        );
        let mut kept = mail("recipient");
        kept.clear_columns = vec!["recipient".into()];
        assert_eq!(either_end(&[mail("sender"), kept]), [""; 0]);
    }

    #[test]
    fn members_go_with_the_team_of_somebody_else() {
        let users = (USERS, rule("id", None));
        let team = |owner, member| {
            [
                (2, owner, USERS, true),
                (3, "team_id", 2, true),
                (3, member, USERS, false),
            ]
        };
        let found = said(&team("owner_id", "user_id"), std::slice::from_ref(&users));
        assert!(
            found[0].contains(
                "a row of teams also deletes the rows of members that refer to it, even if user_id"
            ),
            "{found:?}"
        );
        assert_eq!(found.len(), 1);
        // The warning is the same if both columns have the same name.
        assert_eq!(said(&team("user_id", "user_id"), &[users]), found);
    }
}
