//! Runs the slow parts of migrations, such as index builds, after the schema change has committed
//! and while clients use the ledger.
//!
//! The table `ledger.unfinished_migration` lists the versions whose work is pending. After an
//! interruption, all work of such a version is repeated.

use anyhow::Context as _;
use tokio_postgres::Client;

use super::{execute, query_value};

enum Work {
    /// The name of an index, and its definition after `ON`.
    Index(&'static str, &'static str),
    /// A statement that is safe to repeat.
    Statement(&'static str),
}

/// The work of each schema version. It runs in this order on the current schema, and no function
/// may depend on it for more than speed or the completion of earlier data.
const WORK: &[(i32, &[Work])] = &[
    (
        9,
        &[Work::Index(
            "request_other",
            "ledger.request (kind, state, deadline) WHERE kind <> 'deletion'",
        )],
    ),
    (
        12,
        &[Work::Index(
            "request_held",
            "ledger.request (id) WHERE blocked_by_omission",
        )],
    ),
    (
        13,
        &[
            // Requests without a match, and those that staff carry out.
            Work::Index(
                "request_in_review",
                "ledger.request (kind, deadline, id) WHERE state = 'in-review' AND NOT blocked_by_omission",
            ),
            // Steps whose target cannot use the request's identifiers.
            Work::Index(
                "step_unidentified",
                "ledger.step (deadline, request) \
                 WHERE last_failure = 'identifier' AND state IN ('ready', 'leased', 'waiting') AND NOT settling",
            ),
            // A step with fewer failures is only minutes old, and may still succeed.
            Work::Index(
                "step_failing",
                "ledger.step (queue) \
                 WHERE failures >= 5 AND last_failure <> 'identifier' AND state IN ('ready', 'leased', 'waiting') AND NOT settling",
            ),
            Work::Index(
                "closed_other",
                "ledger.closed (kind, state, closed_at, id) WHERE kind <> 'deletion'",
            ),
        ],
    ),
    (
        25,
        &[Work::Index(
            "request_unacknowledged",
            "ledger.request (acknowledge_by, id) WHERE acknowledge_by IS NOT NULL AND acknowledged_at IS NULL",
        )],
    ),
    // While the table had a single row, the planner chose the previous index for lookups by ID,
    // including the steps' foreign key check. Sessions cached that plan, and scanned the whole index
    // for each step of the next spike. The predicate is always true, but admits only queries that
    // compare the state.
    (
        27,
        &[
            Work::Index(
                "request_by_deadline_new",
                "ledger.request (state, deadline, id) WHERE state IS NOT NULL",
            ),
            Work::Statement("DROP INDEX CONCURRENTLY IF EXISTS ledger.request_by_deadline"),
            Work::Statement(
                "ALTER INDEX ledger.request_by_deadline_new RENAME TO request_by_deadline",
            ),
        ],
    ),
    (
        29,
        &[Work::Index(
            "step_parked",
            "ledger.step (request) WHERE state = 'parked'",
        )],
    ),
    (
        30,
        &[Work::Index(
            "mention_shared",
            "ledger.subject_index (search_hash) WHERE shared",
        )],
    ),
    (
        33,
        &[Work::Index(
            "request_by_assignee",
            "ledger.request (assignee, deadline, id) WHERE assignee IS NOT NULL",
        )],
    ),
    (
        36,
        &[Work::Index(
            "request_with_exception",
            "ledger.request (id) WHERE confirmed_targets IS NOT NULL",
        )],
    ),
    (
        37,
        &[Work::Statement(include_str!(
            "../migrations/0037_earlier_partial_erasures.deferred.sql"
        ))],
    ),
    (
        44,
        &[Work::Index(
            "closed_without_outcome_key",
            "ledger.closed (closed_at) WHERE outcome_key IS NULL",
        )],
    ),
    (
        45,
        &[Work::Index(
            "step_awaiting_held_rows",
            "ledger.step (deadline) WHERE state = 'waiting' AND last_failure = 'legal-hold'",
        )],
    ),
    (
        59,
        &[
            Work::Index("request_by_subject", "ledger.request (subject)"),
            Work::Statement(
                "DELETE FROM ledger.erased e USING ledger.partial_erasure p \
                 WHERE (e.hash, e.name, e.request) = (p.hash, p.name, p.request) AND p.request IN ( \
                     SELECT unnest(ledger.mark_fully_retained(ARRAY(SELECT request FROM ledger.partial_erasure))))",
            ),
        ],
    ),
];

/// Runs the pending work.
pub(super) async fn finish(client: &Client) -> anyhow::Result<()> {
    // An index build waits for running calls, but delays none. `statement_timeout` still applies.
    execute(client, "SET lock_timeout = 0").await?;
    let sql = "SELECT ARRAY(SELECT version FROM ledger.unfinished_migration ORDER BY 1)";
    for version in query_value::<Vec<i32>>(client, sql, &[]).await? {
        let of_version = WORK.iter().find(|(v, _)| *v == version);
        for work in of_version.map_or(&[][..], |(_, work)| work) {
            run(client, work)
                .await
                .with_context(|| format!("failed to finish migration {version}"))?;
        }
        let done = format!("DELETE FROM ledger.unfinished_migration WHERE version = {version}");
        execute(client, &done).await?;
    }
    Ok(())
}

async fn run(client: &Client, work: &Work) -> anyhow::Result<()> {
    match work {
        Work::Statement(sql) => execute(client, sql).await,
        Work::Index(name, definition) => {
            // An interrupted build leaves an invalid index.
            let drop = format!("DROP INDEX CONCURRENTLY IF EXISTS ledger.{name}");
            execute(client, &drop).await?;
            let create = format!("CREATE INDEX CONCURRENTLY {name} ON {definition}");
            execute(client, &create).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrate::SCHEMA_VERSION;

    #[test]
    fn each_entry_has_its_own_existing_version() {
        assert!(WORK.is_sorted_by(|(a, _), (b, _)| a < b));
        assert!(WORK.iter().all(|(version, _)| *version <= SCHEMA_VERSION));
    }
}
