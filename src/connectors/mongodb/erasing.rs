//! Runs the write commands that delete documents, clear fields or remove array elements.
//!
//! One statement covers a whole batch of data subjects. If a document makes it fail, the batch is
//! retried with separate statements per data subject, so that one cannot block the others. A write
//! succeeds only after a majority of the replica set has acknowledged it.

use mongodb::bson::{self, Document, doc};

use super::fault::{of_code, of_concern};
use super::queries::{Query, statements};
use super::server::{Server, asked};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::TargetError;

/// The number of documents that a server is expected to erase within one response timeout. Larger
/// writes get more time.
const AT_ONCE: u64 = 10_000;

/// The result of a delete or update command.
pub struct Cleared {
    /// The number of documents that the command matched.
    pub documents: u64,
    /// The command's position in the oplog.
    pub written: Option<bson::Timestamp>,
    /// The errors of failed statements, each with the index of its data subject.
    pub failed: Vec<(usize, TargetError)>,
}

impl Server {
    /// Applies a rule to a batch of data subjects, who are expected to have about `expected`
    /// documents in total.
    pub async fn clear_all(
        &self,
        rule: &CollectionErasure,
        people: &[&Query],
        expected: u64,
        limits: &ConnectorLimits,
    ) -> Result<Cleared, TargetError> {
        let all = vec![statements(rule, people)];
        let all = self.clear(rule, all, expected, limits).await?;
        if all.failed.is_empty() {
            return Ok(all);
        }
        let each = people.iter().map(|query| statements(rule, &[query]));
        let each = self.clear(rule, each.collect(), expected, limits).await?;
        let documents = all.documents + each.documents;
        Ok(Cleared { documents, ..each })
    }

    /// Runs a rule's statements, grouped by data subject, as one unordered command. The timeout
    /// grows with the `expected` number of documents.
    pub async fn clear(
        &self,
        rule: &CollectionErasure,
        people: Vec<Vec<Document>>,
        expected: u64,
        limits: &ConnectorLimits,
    ) -> Result<Cleared, TargetError> {
        let name = &rule.collection;
        let (command, list, doing) = if let Some(list) = &rule.take_out {
            let doing = format!("remove elements from array {list} in collection {name}");
            ("update", "updates", doing)
        } else if rule.clear_fields.is_empty() {
            (
                "delete",
                "deletes",
                format!("delete from collection {name}"),
            )
        } else {
            (
                "update",
                "updates",
                format!("clear fields in collection {name}"),
            )
        };
        let times = u32::try_from(expected / AT_ONCE)
            .unwrap_or(u32::MAX)
            .saturating_add(1);
        let limit = limits.response.saturating_mul(times).min(limits.operation);
        // The server's two timeouts, for the write and then for its replication, both expire before
        // the client's.
        let half = i64::try_from(limit.as_millis() * 2 / 5).unwrap_or(i64::MAX);
        // The index of the data subject that each statement belongs to.
        let whose = people.iter().enumerate();
        let whose = whose.flat_map(|(place, theirs)| theirs.iter().map(move |_| place));
        let whose: Vec<usize> = whose.collect();
        let statements: Vec<Document> = people.into_iter().flatten().collect();
        let command = doc! {
            command: name,
            list: statements,
            "ordered": false,
            "maxTimeMS": half,
            "writeConcern": {"w": "majority", "j": true, "wtimeout": half},
        };
        let answer = asked(
            limit,
            self.database.run_command(command).into_future(),
            &doing,
        )
        .await?;
        of_concern(&answer, &doing)?;
        Ok(understand(&answer, &whose, &doing))
    }
}

fn understand(answer: &Document, whose: &[usize], doing: &str) -> Cleared {
    let number = |of: &Document, name| {
        let n = of
            .get(name)
            .and_then(|n| n.as_i32().map(i64::from).or(n.as_i64()));
        n.unwrap_or(0)
    };
    let errors = answer.get_array("writeErrors").ok().into_iter().flatten();
    let errors = errors.filter_map(|error| error.as_document());
    let failed = errors.map(|error| {
        let statement = usize::try_from(number(error, "index")).unwrap_or(0);
        let place = whose.get(statement).copied().unwrap_or(0);
        let code = i32::try_from(number(error, "code")).unwrap_or(0);
        (place, of_code(code, doing).mark_maybe_applied())
    });
    Cleared {
        documents: u64::try_from(number(answer, "n")).unwrap_or(0),
        written: answer.get_timestamp("operationTime").ok(),
        failed: failed.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::failure::FailureReason;

    #[test]
    fn each_statement_fails_by_itself() {
        let errors = [doc! {"index": 3, "code": 121, "errmsg": "ada@example.org"}];
        let answer = doc! {"n": 7, "writeErrors": errors};
        let cleared = understand(&answer, &[0, 0, 1, 1], "x");
        assert_eq!(cleared.documents, 7);
        let [(1, failure)] = &cleared.failed[..] else {
            panic!("{:?}", cleared.failed)
        };
        assert!(failure.reason == FailureReason::Refused && !failure.detail.contains("ada"));
    }
}
