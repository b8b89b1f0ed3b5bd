//! Re-applies the opt-outs in the erasure journal to a restored database. They remove no data, so
//! they do not count as erasures and need no vacuum.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use tracing::info;

use domicile_api::rights_targets::{IdentifierRequirements, TableErasure};
use domicile_erasure::opt_out::OptOutWriter;
use domicile_erasure::{Presence, Subject};
use domicile_ledger::model::Identifiers;

/// Writes and verifies the values of `rules`, except in `skipped_columns` (`TABLE.COLUMN`). Without
/// that exception, a value that the older schema rejects would make the backup impossible to restore.
pub async fn replay_opt_outs(
    writer: &mut dyn OptOutWriter,
    mut rules: Vec<TableErasure>,
    subjects: &BTreeSet<Identifiers>,
    skipped_columns: &[String],
) -> anyhow::Result<()> {
    rules.retain_mut(|rule| {
        rule.clear_columns
            .retain(|column| !skipped_columns.contains(&format!("{}.{column}", rule.table)));
        // A rule without columns would delete the rows.
        !rule.clear_columns.is_empty()
    });
    if rules.is_empty() {
        return Ok(());
    }
    writer.set_rules(rules, IdentifierRequirements::default());
    let subjects = Vec::from_iter(subjects.iter().map(|identifiers| Subject { identifiers }));
    write_and_verify(writer, &subjects).await.context(
        "failed to re-apply opt-outs (to restore without them, list each column of the optOut rule's `set` as TABLE.COLUMN in \
         spec.restore.absentTables)",
    )?;
    info!(
        subjects = subjects.len(),
        "re-applied opt-outs from the erasure journal"
    );
    Ok(())
}

async fn write_and_verify(
    writer: &dyn OptOutWriter,
    subjects: &[Subject<'_>],
) -> anyhow::Result<()> {
    for result in writer.write(subjects).await? {
        result?;
    }
    for result in writer.read_back(subjects, &[]).await? {
        ensure!(
            result? != Presence::Present,
            "other values were read back; check whether a trigger resets them"
        );
    }
    Ok(())
}
