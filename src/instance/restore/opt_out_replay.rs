//! Re-applies the opt-outs in the erasure journal to a restored database. They remove no data, so
//! they do not count as erasures and need no vacuum.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use tracing::info;
use uuid::Uuid;

use super::ledgers;
use super::recovery::RecoveredPostgres;
use domicile_api::rights_targets::{IdentifierRequirements, OptOutPurpose, TableErasure};
use domicile_erasure::opt_out::OptOutWriter;
use domicile_erasure::{Presence, Subject};
use domicile_ledger::suppression::listed_purposes;
use domicile_requests::erasure_journal::{ErasureJournalEntry, REQUEST_ID_NAME};
use domicile_requests::model::Identifiers;

/// Removes the opt-outs that the restored ledgers show as lifted, so that no account is locked again.
pub async fn without_lifted(
    server: &RecoveredPostgres,
    entries: Vec<ErasureJournalEntry>,
) -> anyhow::Result<Vec<ErasureJournalEntry>> {
    let request_id = |subject: &Identifiers| {
        subject
            .values(REQUEST_ID_NAME)
            .first()?
            .parse::<Uuid>()
            .ok()
    };
    let (opt_outs, mut entries): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|entry| entry.opt_out);
    let ids = Vec::from_iter(
        opt_outs
            .iter()
            .flat_map(|entry| &entry.subjects)
            .filter_map(request_id),
    );
    let mut listed = BTreeMap::new();
    for database in ledgers::list_databases(server).await? {
        listed.extend(listed_purposes(&server.connect(&database).await?.client, &ids).await?);
    }
    for mut entry in opt_outs {
        for subject in std::mem::take(&mut entry.subjects) {
            let remaining = request_id(&subject).and_then(|id| listed.get(&id));
            let is_listed = |purpose: &OptOutPurpose| {
                remaining.is_none_or(|listed| listed.iter().any(|p| p == purpose.as_str()))
            };
            let mut own = ErasureJournalEntry {
                subjects: vec![subject.only(|name| name != REQUEST_ID_NAME)],
                opt_out: true,
                ..ErasureJournalEntry::default()
            };
            for (index, rule) in entry.rules.iter().enumerate() {
                if entry
                    .purposes
                    .get(index)
                    .is_none_or(|purposes| purposes.iter().any(is_listed))
                {
                    own.key_rules.extend(
                        entry
                            .key_rules
                            .get(&index)
                            .map(|by_key| (own.rules.len(), by_key.clone())),
                    );
                    own.rules.push(rule.clone());
                }
            }
            entries.push(own);
        }
    }
    Ok(entries)
}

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
