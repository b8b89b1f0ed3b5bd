//! Selects the tables for which a draft proposes no answer. Whether a row belongs to the person who created it, or to
//! their organization, is a matter of policy that neither names nor values show. Performs no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::map_entries::to_proposal;
use super::ownership::{Ownership, Route};
use super::{DraftError, Evidence, Proposal, Topic};
use crate::schema::links::{Link, LinkSource};
use crate::schema::{Column, Schema, Table, TypeClass};
use domicile_api::rights_targets::DataMapEntry;

/// Keeps the review short. The other tables keep their guess, or are proposed as `Possible`.
const TABLES_PER_QUESTION: usize = 10;
/// The beginnings of the roles of people who only handle a row.
const HANDLING_ROLES: [&str; 11] = [
    "updat", "modif", "chang", "last", "edit", "delet", "assign", "approv", "lock", "check",
    "default",
];

/// The column that leads to the owner of each table's rows, if they have one, by the table's OID.
pub type StatedOwners<'a> = BTreeMap<u32, Option<&'a Column>>;

pub fn parse_answers<'a>(
    schema: &'a Schema,
    answers: &[String],
) -> Result<StatedOwners<'a>, DraftError> {
    let mut stated = StatedOwners::new();
    for answer in answers {
        let fail = |cause: &str| DraftError(format!("--owner {answer}: {cause}"));
        let (table, column) = answer
            .rsplit_once('=')
            .ok_or_else(|| fail("write TABLE=COLUMN or TABLE=none"))?;
        let table = schema
            .find_table(table)
            .ok_or_else(|| fail("there is no such table (names are case-sensitive)"))?;
        if table.column(column).is_none() && column != "none" {
            return Err(fail("the table has no such column"));
        } else if stated.insert(table.oid, table.column(column)).is_some() {
            return Err(fail("give one answer for each table"));
        }
    }
    Ok(stated)
}

/// Returns a link to the data subjects for each stated column that has none.
pub fn list_stated_links<'a>(evidence: &Evidence<'a>, stated: &StatedOwners<'a>) -> Vec<Link<'a>> {
    let columns = evidence
        .schema
        .tables
        .iter()
        .filter_map(|table| Some((table, (*stated.get(&table.oid)?)?)));
    columns
        .filter_map(|(table, column)| link_to_subject(evidence, table, column))
        .collect()
}

fn link_to_subject<'a>(
    evidence: &Evidence<'a>,
    table: &'a Table,
    column: &'a Column,
) -> Option<Link<'a>> {
    let is_free = !evidence.links.has_column(table, column);
    Some(Link::new(
        table,
        column,
        evidence.subject.table,
        LinkSource::Name,
    ))
    .filter(|link| is_free && link.is_joinable())
}

/// Why a table's owner is in doubt, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QuestionReason {
    /// It refers to an account in a role that need not be the owner's, or cannot outlive an owned row.
    Role,
    /// The guess is one of several people.
    SeveralPeople,
    /// Only its creator has changed each sampled row.
    SoleEditor,
    /// It records who created and who changed a row, or is named like a group.
    MaybeShared,
    /// It refers to owned rows, of which it need not be a part.
    MaybePart,
    /// It has a key whose table is unknown.
    UnknownKey,
}

pub struct Question<'a> {
    pub table: &'a Table,
    columns: BTreeSet<&'a str>,
}

impl Question<'_> {
    /// Replaces the table's entries with the question, which leaves an omission until it is answered.
    pub fn replace_entries(self, data_map: &mut Vec<Proposal<DataMapEntry>>) {
        data_map.retain(|proposal| proposal.item.table != self.table.name);
        data_map.push(Proposal {
            note: format!(
                "--owner {}={}|none",
                self.table.name,
                Vec::from_iter(self.columns).join("|")
            ),
            ..to_proposal(Topic::Owners, self.table, Vec::new(), "")
        });
    }
}

pub fn select<'a>(evidence: &Evidence<'a>, ownership: &Ownership<'_>) -> Vec<Question<'a>> {
    let tables = &evidence.schema.tables;
    let mut ranked = Vec::from_iter(tables.iter().filter_map(|table| {
        let candidates = list_owner_candidates(evidence, ownership, table);
        let reason = candidates.iter().map(|(reason, _)| *reason).min()?;
        let content = count_content(evidence, ownership, table);
        let is_hub = evidence.links.incoming(table.oid).len() > 2;
        let columns = candidates
            .iter()
            .map(|(_, column)| column.name.as_str())
            .collect();
        (content > 0).then_some((
            (reason, is_hub, Reverse(content)),
            Question { table, columns },
        ))
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.truncate((tables.len() / TABLES_PER_QUESTION).saturating_sub(ownership.stated.len()));
    ranked.into_iter().map(|(_, question)| question).collect()
}

/// Returns the columns that may lead to the owner, unless the guess is beyond doubt.
fn list_owner_candidates<'a>(
    evidence: &Evidence<'a>,
    ownership: &Ownership<'_>,
    table: &'a Table,
) -> Vec<(QuestionReason, &'a Column)> {
    let is_account = |link: &Link<'_>| ownership.accounts.contains(&link.parent.oid);
    let is_handler = |link: &Link<'_>| {
        is_account(link)
            && HANDLING_ROLES
                .iter()
                .any(|role| link.role().trim_start_matches("user").starts_with(role))
    };
    let links = evidence
        .links
        .outgoing(table.oid)
        .iter()
        .filter(|link| link.parent.oid != table.oid && ownership.can_follow(link));
    if let [Route::Child(own)] = ownership.routes(table) {
        let is_rival =
            |link: &Link<'_>| link.column != own.column && is_account(link) && !is_handler(link);
        let is_settled = is_account(own) && own.names_owner()
            || ownership.stated.contains_key(&table.oid)
            || !links.clone().any(is_rival);
        return links
            .filter(|_| !is_settled)
            .map(|link| (QuestionReason::SeveralPeople, link.column))
            .collect();
    } else if !ownership.is_open(table) {
        return Vec::new();
    }
    let is_audited = links.clone().any(is_handler);
    let values = |link: &Link<'_>| evidence.sample.profile(table, link.column);
    let has_sole_editor = links.clone().any(|editor| {
        is_handler(editor)
            && links.clone().any(|creator| {
                is_account(creator)
                    && !is_handler(creator)
                    && values(creator).equals(values(editor))
            })
    });
    let linked = links.filter_map(|link| {
        let reason = match (is_account(link), evidence.is_shared(link)) {
            (true, false) if has_sole_editor => QuestionReason::SoleEditor,
            (true, false) if !is_audited => QuestionReason::Role,
            (true, is_shared) if !is_shared || link.names_owner() => QuestionReason::MaybeShared,
            (false, false) if link.is_declared() && link.is_mandatory() => QuestionReason::Role,
            (false, false) if link.names_parent() => QuestionReason::MaybePart,
            _ => return None,
        };
        Some((reason, link.column))
    });
    // The sample has already tested the keys that are not numbers.
    let unknown = table.columns.iter().filter(|column| {
        column.class() == TypeClass::Number
            && column.referent().1
            && table.id_column() != Some(column)
            && link_to_subject(evidence, table, column).is_some()
            && table
                .columns
                .iter()
                .any(|c| c.is_personal() || c.is_free_text())
    });
    linked
        .chain(unknown.map(|column| (QuestionReason::UnknownKey, column)))
        .collect()
}

/// Counts the informative columns of a table, and of the ownerless tables that are parts of it.
fn count_content(evidence: &Evidence<'_>, ownership: &Ownership<'_>, table: &Table) -> usize {
    let parts = evidence
        .links
        .incoming(table.oid)
        .iter()
        .filter(|link| link.is_mandatory() && ownership.is_open(link.child));
    parts
        .map(|link| link.child)
        .chain([table])
        .map(|table| evidence.anonymize(table).len())
        .sum()
}
