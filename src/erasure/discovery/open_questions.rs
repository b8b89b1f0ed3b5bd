//! Selects the tables for which a draft proposes no answer. Whether a row belongs to the person who created it, or to
//! their organization, is a matter of policy that neither names nor values show. Performs no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::map_entries::to_proposal;
use super::ownership::Ownership;
use super::{DraftError, Evidence, Proposal, Topic};
use crate::schema::links::Link;
use crate::schema::{Column, Schema, Table};
use domicile_api::rights_targets::DataMapEntry;

/// Keeps the review short. The other tables are proposed as `Possible`.
const TABLES_PER_QUESTION: usize = 10;
/// The beginnings of the roles of people who only handle a row.
const HANDLING_ROLES: [&str; 10] = [
    "updat", "modif", "chang", "last", "edit", "delet", "assign", "approv", "lock", "default",
];

/// The column that leads to the owner of each table's rows, if they have one, by the table's OID.
pub type StatedOwners<'a> = BTreeMap<u32, Option<&'a Column>>;

pub fn parse_answers<'a>(
    schema: &'a Schema,
    answers: &[String],
) -> Result<StatedOwners<'a>, DraftError> {
    let parse = |answer: &String| {
        let fail = |cause: &str| DraftError(format!("--owner {answer}: {cause}"));
        let (table, column) = answer
            .rsplit_once('=')
            .ok_or_else(|| fail("write TABLE=COLUMN or TABLE=none"))?;
        let table = schema
            .find_table(table)
            .ok_or_else(|| fail("there is no such table (names are case-sensitive)"))?;
        match table.column(column) {
            None if column != "none" => Err(fail("the table has no such column")),
            column => Ok((table.oid, column)),
        }
    };
    answers.iter().map(parse).collect()
}

/// Replaces the entries of the most promising tables with a question, which leaves an omission until it is answered.
pub fn ask(
    evidence: &Evidence<'_>,
    ownership: &Ownership<'_>,
    data_map: &mut Vec<Proposal<DataMapEntry>>,
) {
    let is_account = |link: &Link<'_>| ownership.accounts.contains(&link.parent.oid);
    let is_handler = |link: &Link<'_>| {
        is_account(link)
            && HANDLING_ROLES
                .iter()
                .any(|role| link.role().starts_with(role))
    };
    let mut candidates = Vec::new();
    for table in evidence
        .schema
        .tables
        .iter()
        .filter(|table| ownership.is_open(table))
    {
        let links = evidence.links.outgoing(table.oid);
        let options = Vec::from_iter(links.iter().filter(|link| {
            ownership.can_follow(link)
                && !evidence.is_shared(link)
                && !is_handler(link)
                && (is_account(link) || link.names_parent())
        }));
        let content = count_content(evidence, ownership, table);
        if content > 0 && !options.is_empty() {
            let rank = (
                !options.iter().any(|link| is_account(link)),
                links.iter().any(is_handler),
                Reverse(content),
            );
            candidates.push((rank, table, options));
        }
    }
    candidates.sort_by_key(|(rank, ..)| *rank);
    candidates.truncate(
        (evidence.schema.tables.len() / TABLES_PER_QUESTION).saturating_sub(ownership.stated.len()),
    );
    for (_, table, options) in candidates {
        let columns = BTreeSet::from_iter(options.iter().map(|link| link.column.name.as_str()));
        data_map.retain(|proposal| proposal.item.table != table.name);
        data_map.push(Proposal {
            note: format!(
                "--owner {}={}|none",
                table.name,
                Vec::from_iter(columns).join("|")
            ),
            ..to_proposal(Topic::Owners, table, Vec::new(), "")
        });
    }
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
