//! Lists and completes the tasks of manual targets: systems without an API, such as a vendor's, in
//! which staff carry out privacy requests. A task is a step that is ready and that no worker
//! claims. Its outcome is `attested`, because nothing verifies the user's statement.

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio_postgres::types::{ToSql, Type};
use uuid::Uuid;

use crate::casework::{Casework, CaseworkError, NO_UPLOAD_TASK, is_single_line};
use crate::desk::RequestRow;
use crate::exports::RedactedBytes;
use crate::json::{decode_error, decode_json, variant_name};
use crate::pool::Query;
use crate::{Cursor, Ledger, LedgerError};
use domicile_requests::evidence::TaskResult;
use domicile_requests::export_format::{CHUNK_BYTES, FrameTag, write_frame};

const MAX_TASKS_PER_CALL: usize = 1_000;
const MAX_FILE_NAME_CHARS: usize = 255;

/// Explains why [`Casework::complete_tasks`] skipped a request.
pub const TASK_NOT_COMPLETED: &str = "the task is not open (it is already completed, is not due yet, or is under a legal hold), its \
    corrected values have changed since you viewed them, or it belongs to an access request, which needs a file unless the system \
    holds no data";

const LIST_TASKS_QUERY: Query = Query {
    sql: "SELECT staff.tasks($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TIMESTAMPTZ, Type::UUID, Type::INT4],
    timeout: Duration::from_secs(5),
};
const COMPLETE_TASKS_QUERY: Query = Query {
    sql: "SELECT staff.complete_tasks($1, $2, $3, $4)",
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::TEXT, Type::TEXT],
    timeout: Duration::from_secs(10),
};
const EXPORT_QUEUE_QUERY: Query = Query {
    sql: "SELECT staff.export_queue($1, $2)",
    types: &[Type::UUID, Type::TEXT],
    timeout: Duration::from_secs(3),
};
const UPLOAD_QUERY: Query = Query {
    sql: "SELECT staff.upload_export($1, $2, $3, $4, $5)",
    types: &[
        Type::UUID,
        Type::TEXT,
        Type::INT4,
        Type::BYTEA_ARRAY,
        Type::BYTEA,
    ],
    timeout: Duration::from_secs(10),
};

impl Ledger {
    /// Returns up to `limit` requests with an open task at `target`, in deadline order after the
    /// cursor. Reads the primary, because a standby could offer a task that is under a legal hold.
    pub async fn list_manual_tasks(
        &self,
        target: &str,
        after: Option<Cursor>,
        limit: u32,
    ) -> Result<Vec<RequestRow>, LedgerError> {
        let params: [&(dyn ToSql + Sync); 4] = [
            &target,
            &after.map(|after| after.at),
            &after.map_or(Uuid::nil(), |after| after.id),
            &i32::try_from(limit).unwrap_or(i32::MAX),
        ];
        let rows = self.pool.query(&LIST_TASKS_QUERY, &params).await?;
        decode_json(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}

impl Casework {
    /// Completes the tasks of these requests at `target`, in one transaction. Returns the requests
    /// that it [skipped](TASK_NOT_COMPLETED).
    pub async fn complete_tasks(
        &self,
        ids: &[Uuid],
        target: &str,
        result: TaskResult,
    ) -> Result<Vec<Uuid>, CaseworkError> {
        if !(1..=MAX_TASKS_PER_CALL).contains(&ids.len()) {
            let remedy = format!("select 1 to {MAX_TASKS_PER_CALL} requests");
            return Err(CaseworkError::invalid("requests", remedy));
        }
        let params: [&(dyn ToSql + Sync); 4] = [&ids, &self.actor, &target, &variant_name(&result)];
        Ok(self.query_value(&COMPLETE_TASKS_QUERY, &params).await?)
    }

    /// Completes the task of an access request with a file, which becomes the target's part of the
    /// export. The caller limits the size.
    pub async fn upload_export(
        &self,
        id: Uuid,
        target: &str,
        file_name: &str,
        content: &[u8],
    ) -> Result<(), CaseworkError> {
        if content.is_empty() || !is_single_line(file_name, MAX_FILE_NAME_CHARS) {
            let remedy = format!(
                "upload a file that is not empty, with a name of 1 to {MAX_FILE_NAME_CHARS} characters"
            );
            return Err(CaseworkError::invalid("file", remedy));
        }
        let key = self.request_key(id).await?;
        let key = self.keyring.chunk_key(id, key.epoch, &key.bytes)?;
        let queue: Option<i32> = self
            .query_value(&EXPORT_QUEUE_QUERY, &[&id, &target])
            .await?;
        let queue = queue.ok_or(CaseworkError::Conflict(NO_UPLOAD_TASK))?;
        let mut chunks = Vec::new();
        for (chunk, index) in encode_file(file_name, content).chunks(CHUNK_BYTES).zip(0..) {
            chunks.push(key.encrypt(queue, index, chunk)?);
        }
        let chunks: Vec<_> = chunks.iter().map(|chunk| RedactedBytes(chunk)).collect();
        let digest = hex::encode(Sha256::digest(content));
        let hash = self.keyring.hash_input(id, &[file_name, &digest]);
        let params: [&(dyn ToSql + Sync); 5] =
            [&id, &self.actor, &queue, &chunks, &hash.as_slice()];
        self.apply(&UPLOAD_QUERY, &params).await
    }
}

/// Encodes an export that consists of one file.
fn encode_file(name: &str, content: &[u8]) -> Vec<u8> {
    let mut stream = Vec::new();
    write_frame(&mut stream, FrameTag::File, name.as_bytes());
    for bytes in content.chunks(CHUNK_BYTES) {
        write_frame(&mut stream, FrameTag::Bytes, bytes);
    }
    stream
}
