//! Erases data subjects from one MongoDB collection. Runs the write commands that delete documents,
//! clear fields or remove array elements, as the collection's erasure rule specifies.
//!
//! One statement covers a whole batch of data subjects. If that statement fails on a document, the
//! batch is retried with separate statements per data subject. One data subject's document thus
//! cannot block the erasure of the others. A write succeeds only after a majority of the replica
//! set has acknowledged it.

use mongodb::bson::{self, Document, doc};

use super::client::{MongoClient, with_timeout};
use super::error::{Action, check_write_concern, map_error_code};
use super::queries::{SubjectQuery, erase_statements};
use domicile_api::rights_targets::CollectionErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_shared::target_error::TargetError;

/// The number of documents that a server is expected to erase within one response timeout. Larger
/// writes get more time.
const DOCUMENTS_PER_TIMEOUT: u64 = 10_000;

/// The result of a delete or update command.
pub struct WriteResult {
    /// The number of documents that the command matched.
    pub documents: u64,
    /// The command's position in the oplog.
    pub operation_time: Option<bson::Timestamp>,
    /// The errors of failed statements, each with the index of its data subject.
    pub errors: Vec<(usize, TargetError)>,
}

impl MongoClient {
    /// Applies a rule to a batch of data subjects, who are expected to have about `expected`
    /// documents in total. Leaves the documents that match any of `excluded`.
    pub async fn erase_batch(
        &self,
        rule: &CollectionErasure,
        queries: &[&SubjectQuery],
        excluded: &[Document],
        expected: u64,
        limits: &ConnectorLimits,
    ) -> Result<WriteResult, TargetError> {
        let combined = vec![exclude(erase_statements(rule, queries), excluded)];
        let combined = self
            .execute_writes(rule, combined, expected, limits)
            .await?;
        if combined.errors.is_empty() {
            return Ok(combined);
        }
        let per_subject = queries
            .iter()
            .map(|query| exclude(erase_statements(rule, &[query]), excluded));
        let per_subject = self
            .execute_writes(rule, per_subject.collect(), expected, limits)
            .await?;
        let documents = combined.documents + per_subject.documents;
        Ok(WriteResult {
            documents,
            ..per_subject
        })
    }

    /// Runs a rule's statements, grouped by data subject, as one unordered command. The timeout
    /// grows with the `expected` number of documents.
    pub async fn execute_writes(
        &self,
        rule: &CollectionErasure,
        statements_by_subject: Vec<Vec<Document>>,
        expected: u64,
        limits: &ConnectorLimits,
    ) -> Result<WriteResult, TargetError> {
        let name = &rule.collection;
        let (command, list, action) = if let Some(list) = &rule.take_out {
            let action = format!("remove elements from array {list} in collection {name}");
            ("update", "updates", action)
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
        let privilege = if command == "delete" {
            "remove"
        } else {
            command
        };
        let action = Action::new(&self.login, action).with_privilege(privilege);
        let multiplier = u32::try_from(expected / DOCUMENTS_PER_TIMEOUT)
            .unwrap_or(u32::MAX)
            .saturating_add(1);
        let timeout = limits
            .response
            .saturating_mul(multiplier)
            .min(limits.operation);
        // The server's two timeouts, for the write and then for its replication, both expire before
        // the client's.
        let server_timeout_ms = i64::try_from(timeout.as_millis() * 2 / 5).unwrap_or(i64::MAX);
        // The index of the data subject that each statement belongs to.
        let owners = statements_by_subject.iter().enumerate();
        let owners = owners.flat_map(|(subject_index, subject_statements)| {
            subject_statements.iter().map(move |_| subject_index)
        });
        let owners: Vec<usize> = owners.collect();
        let statements: Vec<Document> = statements_by_subject.into_iter().flatten().collect();
        let command = doc! {
            command: name,
            list: statements,
            "ordered": false,
            "maxTimeMS": server_timeout_ms,
            "writeConcern": {"w": "majority", "j": true, "wtimeout": server_timeout_ms},
        };
        let response = with_timeout(
            timeout,
            self.database.run_command(command).into_future(),
            &action,
        )
        .await?;
        check_write_concern(&response, &action)?;
        Ok(parse_write_result(&response, &owners, &action))
    }
}

/// Narrows the filter of each statement. The server evaluates it atomically with each document's write.
fn exclude(mut statements: Vec<Document>, excluded: &[Document]) -> Vec<Document> {
    for statement in statements.iter_mut().filter(|_| !excluded.is_empty()) {
        if let Ok(filter) = statement.get_document_mut("q") {
            *filter = doc! {"$and": [filter.clone(), {"$nor": excluded.to_vec()}]};
        }
    }
    statements
}

/// Parses the response to a write command. `owners` maps each statement's index to the index of its
/// data subject.
fn parse_write_result(response: &Document, owners: &[usize], action: &Action<'_>) -> WriteResult {
    let get_integer = |document: &Document, name| {
        let n = document
            .get(name)
            .and_then(|n| n.as_i32().map(i64::from).or(n.as_i64()));
        n.unwrap_or(0)
    };
    let errors = response.get_array("writeErrors").ok().into_iter().flatten();
    let errors = errors.filter_map(|error| error.as_document());
    let failed = errors.map(|error| {
        let statement = usize::try_from(get_integer(error, "index")).unwrap_or(0);
        let subject_index = owners.get(statement).copied().unwrap_or(0);
        let code = i32::try_from(get_integer(error, "code")).unwrap_or(0);
        (
            subject_index,
            map_error_code(code, action).mark_maybe_applied(),
        )
    });
    WriteResult {
        documents: u64::try_from(get_integer(response, "n")).unwrap_or(0),
        operation_time: response.get_timestamp("operationTime").ok(),
        errors: failed.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mongodb::login::MongoLogin;
    use domicile_shared::target_error::FailureReason;

    #[test]
    fn write_error_is_attributed_to_its_subject() {
        let login = MongoLogin::default();
        let action = Action::new(&login, "x");
        let errors = [doc! {"index": 3, "code": 121, "errmsg": "ada@example.org"}];
        let response = doc! {"n": 7, "writeErrors": errors};
        let result = parse_write_result(&response, &[0, 0, 1, 1], &action);
        assert_eq!(result.documents, 7);
        let [(1, error)] = &result.errors[..] else {
            panic!("{:?}", result.errors)
        };
        assert!(error.reason == FailureReason::Refused && !error.detail.contains("ada"));
    }
}
