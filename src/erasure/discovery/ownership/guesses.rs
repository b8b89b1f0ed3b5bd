//! Guesses the route to the owner of one table's rows from names, keys and sampled values.

use std::collections::BTreeSet;

use super::{Ownership, Route};
use crate::discovery::column_profile::MIN_VALUES;
use crate::rule_graph::OnDelete;
use crate::schema::links::{Link, LinkSource};
use crate::schema::vocabulary::{
    ACCOUNT_TABLES, AUTHORED_TABLES, FINANCIAL_TABLES, IDENTITY_TABLES, JOINT_OWNERS, ORIGIN_ROLES,
    PART_TABLES, PEOPLE_TABLES, PRIVATE_TABLES, SHARED_TABLES, WORK_TABLES, is_role,
};
use crate::schema::{Column, Table, is_valid_name};

impl<'a> Ownership<'a> {
    /// Returns whether each account has a row of its own in the parent, as with `users.person_id`.
    pub(super) fn is_supertype(&self, link: &Link<'_>) -> bool {
        let noun = link.parent.noun();
        let is_single = link.column.unique
            || self
                .evidence
                .sample
                .profile(link.child, link.column)
                .is_distinct();
        // Workers skip a parent row that refers to an owner, and with it all rows that follow it.
        let leads_to_owner = |other: &Link<'_>| {
            other.is_declared()
                && other.parent.oid != link.parent.oid
                && std::iter::once(other)
                    .chain(self.links_from(other.parent))
                    .any(|next| [link.child.oid, link.parent.oid].contains(&next.parent.oid))
        };
        [&ACCOUNT_TABLES, &IDENTITY_TABLES]
            .iter()
            .any(|terms| terms.contains(noun.as_str()))
            && is_single
            && link.is_declared()
            && link.is_joinable()
            && link.names_parent()
            && link.parent.schema == link.child.schema
            && !self.links_from(link.parent).any(leads_to_owner)
    }

    /// Returns how likely a link to an account names the owner of its row, the most likely as 0.
    pub(super) fn rank_owner(&self, link: &Link<'a>) -> Option<u8> {
        let (role, words) = (link.role(), link.column.referent().0);
        let is_work = WORK_TABLES.contains(link.child.noun().trim_end_matches("inst"))
            || self
                .links_from(link.child)
                .any(|other| other.role().starts_with("assign"));
        let is_authored = is_work || AUTHORED_TABLES.contains(link.child.noun().as_str());
        let is_only_person = link.is_declared()
            && self
                .links_from(link.child)
                .all(|other| other.is_same(link) || !other.parent.holds_people());
        let names_account = words
            .iter()
            .any(|word| *word == link.parent.noun() || PEOPLE_TABLES.contains(word.as_str()));
        let is_essential = link.is_mandatory()
            || link.column.in_unique_index
            || link.source == LinkSource::Values
            || names_account
                && self.count_referrers(link.child) == 0
                && link.child.columns.iter().any(Column::is_personal);
        match () {
            () if self.evidence.select_children(link).is_none()
                || self.evidence.is_shared(link)
                || SHARED_TABLES.contains(role.as_str()) && !link.names_parent() =>
            {
                None
            }
            () if link.filter.is_some() => Some(5),
            // An entry of a list names someone, but belongs to the list.
            () if link.pattern.is_some()
                && !link.names_owner()
                && self.links_from(link.child).any(|other| {
                    other.is_declared() && other.is_mandatory() && other.extends_parent()
                }) =>
            {
                None
            }
            () if link.names_parent() || role == self.evidence.subject.table.noun() => Some(0),
            // A page or a dashboard outlives its owner.
            () if role == "owner"
                && (is_work
                    || link.is_declared()
                        && !link.is_mandatory()
                        && self.count_referrers(link.child) > 2
                        && !is_private(link.child)) =>
            {
                None
            }
            () if link.names_owner()
                || ["", "who", "username", "login"].contains(&role.as_str()) =>
            {
                Some(1)
            }
            () if ORIGIN_ROLES.contains(role.as_str())
                || role == "recipient" && link.is_mandatory()
                || ["uploadedby", "requestedby", "sentby"]
                    .iter()
                    .any(|start| role.starts_with(start)) =>
            {
                Some(2)
            }
            () if link.child.is_made_by(&role) && self.find_address(link.child).is_none()
                || is_authored
                    && ["creat", "report", "posted", "submit"]
                        .iter()
                        .any(|verb| role.trim_start_matches("user").starts_with(verb)) =>
            {
                Some(2)
            }
            () if link.column.names_participant() || !is_essential => None,
            () if names_account || link.column.names_owner() && !is_work || role == "follower" => {
                Some(3)
            }
            () => (!is_role(&words)
                && !is_work
                && (self.count_referrers(link.child) == 0
                    || is_only_person && link.source == LinkSource::ForeignKey(OnDelete::Cascade)))
            .then_some(4),
        }
    }

    pub(super) fn find_owner(&self, table: &Table) -> Option<&'a Link<'a>> {
        let ranked = self
            .links_from(table)
            .filter(|link| self.accounts.contains(&link.parent.oid))
            .filter_map(|link| Some((self.rank_owner(link)?, link)));
        let (_, link) = ranked.min_by_key(|(rank, link)| {
            (
                *rank,
                link.source == LinkSource::Values,
                !link.is_mandatory(),
                link.parent.oid != self.evidence.subject.table.oid,
            )
        })?;
        // A note on an order is about the customer, and its optional user is a member of staff.
        let is_detail = |other: &Link<'_>| {
            other.is_mandatory()
                && other.extends_parent()
                && is_private(other.parent)
                && self
                    .links_from(other.parent)
                    .any(|l| self.accounts.contains(&l.parent.oid))
        };
        let extends_other = !AUTHORED_TABLES.contains(table.noun().as_str())
            && self
                .links_from(table)
                .any(|other| other.is_declared() && table.id_column() == Some(other.column));
        (link.is_mandatory() || !extends_other && !self.links_from(table).any(is_detail))
            .then_some(link)
    }

    pub(super) fn find_joint_owners(&self, table: &Table) -> Option<Vec<Route<'a>>> {
        let lists_owners = |link: &&Link<'_>| {
            let words = link.child.name_words();
            let role = words
                .strip_prefix(&table.name_words()[..])
                .and_then(<[_]>::first);
            link.is_declared()
                && link.is_joinable()
                && self.is_owned(link.child)
                && role.is_some_and(|role| JOINT_OWNERS.contains(role.as_str()))
// The owners of something that much else refers to only manage it.
&& (role.is_some_and(|role| role != "owner") || self.count_referrers(table) < 3)
        };
        let link = self
            .evidence
            .links
            .incoming(table.oid)
            .iter()
            .find(lists_owners)?;
        (!table.holds_people() && !SHARED_TABLES.contains(table.noun().as_str()))
            .then(|| vec![Route::Joint(link)])
    }

    /// Adds the other owned types of a polymorphic column.
    pub(super) fn with_other_types(&self, link: &'a Link<'a>) -> Vec<Route<'a>> {
        let is_route = |other: &&Link<'_>| {
            other.is_same(link)
                || (other.filter.is_some() || other.pattern.is_some())
                    && other.column == link.column
                    && self.is_owned(other.parent)
                    && other.is_joinable()
        };
        self.links_from(link.child)
            .filter(is_route)
            .map(Route::Child)
            .collect()
    }

    /// Returns whether the rows come from a person of their own, such as a guest who comments on the data subject's post.
    fn has_author(&self, table: &Table) -> bool {
        let names_author = |column: &Column| {
            let (words, is_key) = column.referent();
            let is_guest = words
                .first()
                .is_some_and(|word| ["guest", "author", "visitor"].contains(&word.as_str()));
            column.names_origin()
                || is_key && words == ["owner"]
                || column.is_personal()
                    && (is_guest || AUTHORED_TABLES.contains(table.noun().as_str()))
        };
        let mut people = self
            .links_from(table)
            .filter(|link| link.parent.holds_people() || self.accounts.contains(&link.parent.oid));
        table.columns.iter().any(names_author)
            || people.any(|link| {
                (link.names_owner() || link.column.names_owner()) && link.is_mandatory()
                    || link.role().contains("creat")
                    || link.role().ends_with("by") && table.columns.iter().any(Column::is_free_text)
            })
    }

    /// Finds the owned row that the rows of a table are a part of. Weaker links wait until no stronger one is left.
    pub(super) fn find_container(&self, table: &Table, max_rank: u8) -> Option<Vec<Route<'a>>> {
        let has_author = self.has_author(table);
        // A composite key can include the column of the parent's owner.
        let names_owner = |link: &Link<'_>| match self.routes(link.parent) {
            [Route::Child(own)] => {
                link.columns.len() > 1 && link.columns.iter().any(|c| c.name == own.column.name)
            }
            _ => false,
        };
        let rank = |link: &Link<'_>| {
            if link.column.not_null {
                u8::from(!names_owner(link) && !link.extends_parent())
            } else {
                2
            }
        };
        // The rows of `widget_fields` belong to their widget, whatever else they refer to.
        let has_namesake = self.links_from(table).any(|link| {
            link.column.not_null
                && link.parent.oid != table.oid
                && table.name_words().starts_with(&link.parent.name_words())
        });
        let has_person = self.links_from(table).any(|link| {
            self.accounts.contains(&link.parent.oid)
                && !link.role().starts_with("assign")
                && link.role() != "owner"
        });
        let containers = self.links_from(table).filter(|link| {
            let is_plain = link.names_parent() || link.filter.is_some() || link.extends_parent();
            // Some frameworks declare no column as NOT NULL.
            let is_always_set = max_rank > 2
                && is_plain
                && !has_person
                && link.source != LinkSource::ForeignKey(OnDelete::Unlink)
                && table.columns.iter().all(|c| {
                    !c.not_null
                        || self.links_from(table).all(|other| other.column != c)
                        || table.id_column() == Some(c)
                })
                && self
                    .evidence
                    .sample
                    .profile(table, link.column)
                    .is_always_set();
            let is_part = is_always_set
                || link.is_mandatory() && (is_plain || link.is_declared())
                || is_plain
                    && (link.extends_parent()
                        || !link.is_declared() && self.count_referrers(table) == 0);
            is_part
                && self.is_owned(link.parent)
                && !self.accounts.contains(&link.parent.oid)
                && link.is_joinable()
                && !self.evidence.is_shared(link)
                && (!has_author || is_private(link.parent))
                && rank(link) <= max_rank
                && (!has_namesake || rank(link) == 0)
        });
        Some(self.with_other_types(containers.min_by_key(|link| {
            (
                !names_owner(link),
                rank(link),
                !link.extends_parent(),
                !link.names_parent(),
            )
        })?))
    }

    /// Finds the address in a table such as `newsletter`. A row that many others refer to only has a contact.
    pub(super) fn find_address(&self, table: &'a Table) -> Option<Vec<Route<'a>>> {
        let is_address = |c: &&Column| {
            self.evidence.is_address(table, c)
                && (table.is_own_contact(c)
                    || ["address", "recipient"].contains(&c.name.as_str())
                    || c.names_origin())
        };
        let is_personal = (self.count_referrers(table) < 2
            || table
                .columns
                .iter()
                .filter(is_address)
                .any(Column::names_origin))
            && !SHARED_TABLES.contains(table.noun().as_str());
        Some(vec![Route::Address(
            table
                .columns
                .iter()
                .find(is_address)
                .filter(|_| is_personal)?,
        )])
    }

    pub(super) fn find_field(&self, table: &'a Table) -> Option<Vec<Route<'a>>> {
        let (sample, subject) = (&self.evidence.sample, self.evidence.subject.table);
        let documents = table
            .columns
            .iter()
            .map(|column| (column, sample.profile(table, column)))
            .filter(|(c, profile)| profile.holds_json() && is_valid_name(&c.name));
        // A name that few rows have could itself be personal data.
        let mut fields = documents.flat_map(|(column, profile)| {
            profile
                .fields
                .iter()
                .filter(|(_, field)| field.count >= MIN_VALUES)
                .map(move |(path, field)| (column, path, field))
        });
        let route = fields.find_map(|(column, path, field)| {
            subject
                .columns
                .iter()
                .filter(|key| key.unique && !key.is_secret())
                .find_map(|key| {
                    let keys = BTreeSet::from_iter(sample.profile(subject, key).hashes());
                    let matched = field.hashes().filter(|hash| keys.contains(hash)).count();
                    let is_named = path.to_lowercase().contains(&subject.noun())
                        && subject.id_column() == Some(key);
                    (matched > 0 && (is_named || !field.is_numeric())).then_some(Route::Field {
                        column,
                        path,
                        key,
                        matched,
                    })
                })
        })?;
        (table.schema == subject.schema
            && !table.holds_people()
            && !SHARED_TABLES.contains(table.noun().as_str()))
        .then(|| vec![route])
    }

    /// Finds the owned rows that each refer to a row of their own in a table whose content names data subjects.
    pub(super) fn find_sole_users(&self, table: &Table) -> Option<Vec<Route<'a>>> {
        let (sample, incoming) = (
            &self.evidence.sample,
            self.evidence.links.incoming(table.oid),
        );
        let is_sole_use = |link: &Link<'_>| {
            self.is_owned(link.child)
                && link.is_reversible()
                && link.filter.is_none()
                && link.child.schema == table.schema
                && sample.profile(link.child, link.column).is_distinct()
        };
        (incoming.iter().any(Link::is_declared)
            && incoming.iter().all(is_sole_use)
            && table
                .columns
                .iter()
                .any(|c| c.is_free_text() && sample.profile(table, c).describes_subjects())
            && !self
                .links_from(table)
                .any(|link| self.is_owned(link.parent))
            && !table.holds_people()
            && !SHARED_TABLES.contains(table.noun().as_str()))
        .then(|| incoming.iter().map(Route::Parent).collect())
    }

    /// Finds the owned rows that keep a part of themselves, such as an address or a file, in this table.
    pub(super) fn find_referrers(&self, table: &Table) -> Option<Vec<Route<'a>>> {
        let incoming = self.evidence.links.incoming(table.oid);
        let is_named =
            PART_TABLES.contains(table.noun().as_str()) || table.noun().ends_with("address");
        // Workers see the sharing of a row only through foreign keys and rules.
        let is_visible = incoming.iter().all(|link| {
            link.is_declared()
                || self.is_owned(link.child) && link.is_reversible() && link.filter.is_none()
        });
        let has_container = !table.noun().ends_with("address")
            && self
                .links_from(table)
                .any(|link| link.is_declared() && link.is_mandatory());
        // Files that ownerless rows use too are a library, except for an account's own.
        let is_library = !is_named && !incoming.iter().all(|link| self.is_owned(link.child));
        let routes = incoming.iter().filter(|link| {
            (!is_library || self.accounts.contains(&link.child.oid))
                && self.is_owned(link.child)
                && link.is_reversible()
                && link.child.schema == table.schema
                && (is_named
                    && (link.is_declared()
                        || link.column.referent().0.last() == Some(&table.noun()))
                    || link.source == LinkSource::Values
                        && table.name_words().starts_with(&link.child.name_words())
                        && self
                            .evidence
                            .sample
                            .profile(link.child, link.column)
                            .is_distinct()
                    || link.is_declared()
                        && !link.extends_parent()
                        && is_attachment(
                            link.child,
                            std::slice::from_ref(&link.column.name),
                            table,
                        ))
        });
        Some(Vec::from_iter(routes.map(Route::Parent))).filter(|routes| {
            !routes.is_empty()
                && is_visible
                && !has_container
                && !SHARED_TABLES.contains(table.noun().as_str())
        })
    }
}

/// Returns whether everything in and below the rows of a table is about one person.
fn is_private(table: &Table) -> bool {
    [&PRIVATE_TABLES, &FINANCIAL_TABLES]
        .iter()
        .any(|terms| terms.contains(table.noun().as_str()))
}

/// Returns whether a row of `parent` appears to be a part of the row that refers to it, such as its photo.
fn is_attachment(child: &Table, columns: &[String], parent: &Table) -> bool {
    let is_one_to_one = columns
        .iter()
        .any(|name| child.column(name).is_some_and(|c| c.unique));
    parent.holds_files() || is_one_to_one && parent.columns.iter().any(Column::is_content)
}
