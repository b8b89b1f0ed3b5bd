//! Lists closed requests for the desk, most recently closed first.

use std::time::Duration;

use serde::Deserialize;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::{RequestRow, boxed, cursor_params};
use crate::error::LedgerError;
use crate::json::{decode_json, variant_name};
use crate::pool::Query;
use crate::standby_reads::{LedgerReader, ReadResult, select_with_lsn};
use crate::types::Cursor;
use domicile_requests::model::{PrivacyRequestKind, RequestState};
use domicile_requests::outcome::Disposition;

/// The maximum number of requests that are searched for one page.
const MAX_SEARCHED: i32 = 50_000;
/// The maximum number of rows that `desk.closed_page` returns.
const MAX_RETURNED: usize = 1_000;

const LIST_QUERY: Query = Query {
    sql: select_with_lsn!("desk.closed_page($1, $2, coalesce($3, 'infinity'), $4, $5, $6, $7)"),
    types: &[
        Type::TEXT_ARRAY,
        Type::TEXT,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
        Type::INT4,
        Type::BOOL,
    ],
    timeout: Duration::from_secs(3),
};

#[derive(Clone, Copy, Debug)]
pub struct ClosedFilter<'a> {
    pub states: &'a [RequestState],
    pub kind: Option<PrivacyRequestKind>,
    pub disposition: Option<Disposition>,
    pub only_appeals: bool,
}

#[derive(Debug, Deserialize)]
pub struct ClosedPage {
    pub entries: Vec<RequestRow>,
    /// Where the next page starts. A page may be short, or empty, and still have a successor.
    pub next: Option<Cursor>,
}

impl LedgerReader {
    /// Returns up to `limit` closed requests, starting before the cursor.
    pub async fn list_closed(
        &self,
        filter: ClosedFilter<'_>,
        before: Option<Cursor>,
        limit: u16,
    ) -> Result<ReadResult<ClosedPage>, LedgerError> {
        let (at, id) = cursor_params(before, Uuid::max());
        // One more row shows whether there is another page.
        let wanted = i32::from(limit) + 1;
        let mut searched = wanted;
        loop {
            let params = vec![
                boxed(Vec::from_iter(filter.states.iter().map(variant_name))),
                boxed(filter.kind.as_ref().map(variant_name)),
                boxed(at),
                boxed(id),
                boxed(searched),
                boxed(wanted),
                boxed(filter.only_appeals),
            ];
            let mut result = self
                .query(&LIST_QUERY, params)
                .await?
                .try_map(decode_json)?;
            let ClosedPage { entries, next } = &mut result.value;
            let can_widen = searched < MAX_SEARCHED && entries.len() < MAX_RETURNED;
            entries.retain(|row| filter.disposition.is_none_or(|d| d == row.disposition()));
            if entries.len() > usize::from(limit) {
                entries.truncate(usize::from(limit));
                *next = entries.last().map(RequestRow::cursor);
            } else if next.is_some() && can_widen {
                searched = MAX_SEARCHED.min(searched * 32);
                continue;
            }
            return Ok(result);
        }
    }
}
