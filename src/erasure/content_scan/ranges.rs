//! Reads a table in ranges that each take about a second, and pauses while other clients use the server.

use std::time::Duration;

use tokio::time::Instant;

use super::reader::{ContentReader, RowRange};
use crate::bisection::ConnectorError;
use crate::schema::Table;
use domicile_shared::target_error::FailureReason;

const INITIAL_PAGES: u64 = 32;
const MAX_PAGES: u64 = 8192;
const TARGET_DURATION: Duration = Duration::from_secs(1);
/// Each row can be a match, which stays in memory until the end of its range.
const TARGET_ROWS: u64 = 80_000;
const MAX_ATTEMPTS: u32 = 3;
/// On a busy server, the scan reads for at most a third of the time.
const PAUSE_FACTOR: u32 = 2;
const MAX_PAUSE: Duration = Duration::from_secs(10);

pub struct TableRanges<'a> {
    table: &'a Table,
    pages: u64,
}

impl<'a> TableRanges<'a> {
    pub fn new(table: &'a Table) -> Self {
        Self {
            table,
            pages: INITIAL_PAGES,
        }
    }

    /// Folds the rows of the range at `cursor` into a new `T`, and returns it with the next cursor.
    pub async fn read<T: Default + Send>(
        &mut self,
        reader: &mut dyn ContentReader,
        expressions: &[String],
        cursor: &[String],
        mut visit: impl FnMut(&[&str], &mut T) + Send,
    ) -> Result<(T, Option<Vec<String>>), ConnectorError> {
        let mut attempts = 1;
        loop {
            let (started_at, mut result, mut rows) = (Instant::now(), T::default(), 0);
            let range = RowRange {
                table: self.table,
                expressions,
                cursor,
                pages: self.pages,
            };
            let end = reader
                .read(range, &mut |row| {
                    rows += 1;
                    visit(row, &mut result);
                })
                .await;
            let elapsed = started_at.elapsed();
            match end {
                Ok(end) => {
                    if elapsed > TARGET_DURATION || rows > TARGET_ROWS {
                        self.pages = self.pages.div_ceil(2);
                    } else if elapsed < TARGET_DURATION / 2 && rows < TARGET_ROWS / 2 {
                        self.pages = (self.pages * 2).min(MAX_PAGES);
                    }
                    if end.is_busy {
                        tokio::time::sleep((elapsed * PAUSE_FACTOR).min(MAX_PAUSE)).await;
                    }
                    return Ok((result, end.next));
                }
                Err(error)
                    if attempts == MAX_ATTEMPTS
                        || error.connection_broken
                        || error.failure.reason == FailureReason::Missing =>
                {
                    return Err(error);
                }
                Err(_) => (attempts, self.pages) = (attempts + 1, self.pages.div_ceil(16)),
            }
        }
    }
}
