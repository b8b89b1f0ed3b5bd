//! Installs the ledger's SQL functions (`functions/*.sql`), which implement all state transitions.
//!
//! Each function has a single, current definition. The functions of an earlier schema version are
//! replaced while gateways and workers are calling them. This module changes no stored data, and
//! [`mod@super::migrate`] decides when it runs.

use std::collections::BTreeSet;

use tokio_postgres::{Error, Transaction};

/// Functions that table definitions reference. They are created before the migrations run.
pub(super) const OF_TABLES: &str = include_str!("functions/of_tables.sql");

/// All other functions. They may reference any table, and each other in any order.
const OTHERS: [&str; 14] = [
    include_str!("functions/shared.sql"),
    include_str!("functions/steps.sql"),
    include_str!("functions/endings.sql"),
    include_str!("functions/omissions.sql"),
    include_str!("functions/acts.sql"),
    include_str!("functions/responses.sql"),
    include_str!("functions/record.sql"),
    include_str!("functions/gateway.sql"),
    include_str!("functions/desk.sql"),
    include_str!("functions/filed_at_desk.sql"),
    include_str!("functions/figures.sql"),
    include_str!("functions/worker.sql"),
    include_str!("functions/observer.sql"),
    include_str!("functions/former.sql"),
];

/// Lists the installed functions on which no other object depends: the name for `DROP FUNCTION`,
/// and the parameters and result type.
const THERE: &str = "\
    SELECT p.oid::regprocedure::text, concat_ws(' ', pg_get_function_arguments(p.oid), pg_get_function_result(p.oid)) \
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
    WHERE n.nspname IN ('ledger', 'gateway', 'worker', 'observer', 'desk', 'shared') AND NOT EXISTS ( \
        SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = p.oid AND d.deptype = 'n')";

type Headers = BTreeSet<(String, String)>;

/// Replaces the installed functions with those of this release, and drops obsolete ones.
pub(super) async fn replace(transaction: &mut Transaction<'_>) -> Result<(), Error> {
    let all = OTHERS.concat();
    let there = headers(transaction).await?;
    // A running call survives the replacement of its function, but may fail if the function is
    // dropped. So drop only the functions that were removed, or whose parameters or result type
    // changed. To find them, recreate all functions in a savepoint, compare the signatures and roll
    // back.
    let trial = transaction.savepoint("trial").await?;
    trial.batch_execute(&(dropped(&there) + &all)).await?;
    let wanted = headers(&trial).await?;
    trial.rollback().await?;
    let outdated = there.difference(&wanted);
    transaction.batch_execute(&(dropped(outdated) + &all)).await
}

async fn headers(transaction: &Transaction<'_>) -> Result<Headers, Error> {
    let rows = transaction.query(THERE, &[]).await?;
    rows.iter()
        .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
        .collect()
}

fn dropped<'a>(functions: impl IntoIterator<Item = &'a (String, String)>) -> String {
    let functions = functions.into_iter();
    functions
        .map(|(name, _)| format!("DROP FUNCTION {name};\n"))
        .collect()
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::migrate::KNOWN;

    /// The current schema version and the digest of its functions.
    const PRESENT: (i32, &str) = (26, "9fc1e9c2d0ca7e5d");

    fn lines() -> impl Iterator<Item = &'static str> {
        let files = std::iter::once(OF_TABLES).chain(OTHERS);
        files.flat_map(str::lines)
    }

    #[test]
    fn each_function_stands_once() {
        let mut names = BTreeSet::new();
        for line in lines().filter(|line| line.starts_with("CREATE")) {
            let rest = line
                .strip_prefix("CREATE OR REPLACE FUNCTION ")
                .expect(line);
            let (name, _) = rest.split_once('(').unwrap();
            assert!(names.insert(name), "{name} is defined twice");
        }
        assert!(names.contains("worker.conclude"));
    }

    #[test]
    fn ledgers_get_changed_functions_with_a_new_version() {
        let mut digest = Sha256::new();
        for line in lines().filter(|line| !line.starts_with("--")) {
            digest.update(line);
        }
        let digest = digest.finalize();
        let digest: String = digest.iter().take(8).map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            (KNOWN, &*digest),
            PRESENT,
            "a function changed, and ledgers install functions only with a new schema version: add one to MIGRATIONS, with an empty \
             `sql` if no table changes, and copy the left value into VERSION_AND_DIGEST"
        );
    }
}
