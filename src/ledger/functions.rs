//! Installs the SQL functions (`functions/*.sql`) of the ledger. They implement all state
//! transitions of a request.
//!
//! Each function has a single, current definition. This module changes no stored data.
//! [`mod@super::migrate`] decides when it runs, and holds back the clients' calls meanwhile.

use tokio_postgres::{Error, Transaction};

/// Functions that table definitions reference. They are created before the migrations run.
pub(super) const TABLE_FUNCTIONS_SQL: &str = include_str!("functions/table_support.sql");

/// All other functions. They may reference any table, and each other in any order. Only a body
/// that is one `RETURN` expression must follow what it calls.
const FUNCTION_FILES: &[&str] = &[
    include_str!("functions/queues.sql"),
    include_str!("functions/actions.sql"),
    include_str!("functions/appeals.sql"),
    include_str!("functions/audit_log.sql"),
    include_str!("functions/casework.sql"),
    include_str!("functions/closed_cases.sql"),
    include_str!("functions/closing.sql"),
    include_str!("functions/clusters.sql"),
    include_str!("functions/content_scans.sql"),
    include_str!("functions/counts.sql"),
    include_str!("functions/data_access.sql"),
    include_str!("functions/exceptions.sql"),
    include_str!("functions/export_waits.sql"),
    include_str!("functions/exports.sql"),
    include_str!("functions/hold_keys.sql"),
    include_str!("functions/leases.sql"),
    include_str!("functions/legal_holds.sql"),
    include_str!("functions/manual_targets.sql"),
    include_str!("functions/omissions.sql"),
    include_str!("functions/outbox.sql"),
    include_str!("functions/releases.sql"),
    include_str!("functions/repetitions.sql"),
    include_str!("functions/reports.sql"),
    include_str!("functions/request_kinds.sql"),
    include_str!("functions/residue.sql"),
    include_str!("functions/resolution.sql"),
    include_str!("functions/responses.sql"),
    include_str!("functions/scaling.sql"),
    include_str!("functions/scheduling.sql"),
    include_str!("functions/shared.sql"),
    include_str!("functions/submission.sql"),
    include_str!("functions/suppression.sql"),
    include_str!("functions/targets.sql"),
    include_str!("functions/tasks.sql"),
    include_str!("functions/verification.sql"),
    include_str!("functions/views.sql"),
];

/// Installed with the functions. Rewording a comment needs no new schema version.
const COLUMN_COMMENTS_SQL: &str = include_str!("functions/column_comments.sql");

/// Builds the statements that drop the installed functions. Keeps those on which a table depends,
/// and those in which clients are waiting: `shared.version` and the migration's gate functions.
const DROP_FUNCTIONS_SQL: &str = "\
    SELECT coalesce('DROP FUNCTION ' || string_agg(p.oid::regprocedure::text, ', ') || ';', '') \
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
    WHERE n.nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'staff', 'shared') \
        AND (n.nspname, p.proname) <> ('shared', 'version') AND p.proname !~ '__gate$' AND NOT EXISTS ( \
            SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = p.oid AND d.deptype = 'n' \
                AND d.classid <> d.refclassid)";

/// Replaces the installed functions with those of this release.
pub(super) async fn replace_all(transaction: &Transaction<'_>) -> Result<(), Error> {
    let row = transaction.query_one(DROP_FUNCTIONS_SQL, &[]).await?;
    let drops: String = row.try_get(0)?;
    transaction
        .batch_execute(&(drops + &FUNCTION_FILES.concat() + COLUMN_COMMENTS_SQL))
        .await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::migrate::SCHEMA_VERSION;

    /// The current schema version and the digest of its functions.
    const VERSION_AND_DIGEST: (i32, &str) = (67, "2794b5927b08dc89");

    fn lines() -> impl Iterator<Item = &'static str> {
        let files = std::iter::once(TABLE_FUNCTIONS_SQL).chain(FUNCTION_FILES.iter().copied());
        files.flat_map(str::lines)
    }

    #[test]
    fn each_function_is_defined_once() {
        let mut names = BTreeSet::new();
        for line in lines().filter(|line| line.starts_with("CREATE")) {
            let rest = line
                .strip_prefix("CREATE OR REPLACE FUNCTION ")
                .expect(line);
            let (name, _) = rest.split_once('(').unwrap();
            assert!(names.insert(name), "{name} is defined twice");
        }
        assert!(names.contains("worker.finish_steps"));
    }

    #[test]
    fn only_one_function_lists_request_kinds() {
        for line in lines() {
            let kinds = ["'deletion'", "'access'", "'correction'", "'opt-out'"];
            let is_list = |a| kinds.iter().any(|b| line.contains(&format!("{a}, {b}")));
            assert!(
                !kinds.iter().any(is_list),
                "add a property to ledger.request_kinds: {line}"
            );
        }
    }

    #[test]
    fn changed_functions_require_new_schema_version() {
        let mut digest = Sha256::new();
        for line in lines().filter(|line| !line.trim_start().starts_with("--")) {
            digest.update(line);
        }
        let digest = hex::encode(&digest.finalize()[..8]);
        assert_eq!(
            (SCHEMA_VERSION, &*digest),
            VERSION_AND_DIGEST,
            "a function changed, and ledgers install functions only with a new schema version: add one to MIGRATIONS, with an empty \
             `sql` if no table changes, and copy the left value into VERSION_AND_DIGEST"
        );
    }
}
