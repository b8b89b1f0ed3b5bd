//! Deletes or counts the keys of a batch of data subjects.
//!
//! Keys without wildcards are addressed by name, and the others are found with `SCAN`. Every
//! scanned key is matched again locally before it is deleted, so ownership never depends on how the
//! server interprets a glob. Only keys of data subjects in the batch are deleted.

use std::collections::BTreeMap;
use std::time::Instant;

use redis::RedisResult;
use redis::aio::MultiplexedConnection;

use super::Redis;
use super::fault::failure;
use crate::templates::{Index, Pattern};
use domicile_ledger::failure::{TargetError, FailureReason};

/// The `COUNT` of one `SCAN` call. The server serves no other client during the call.
const STEP: usize = 1000;
/// Maximum number of commands per pipeline, and of keys per command.
const MANY: usize = 500;
/// Up to this many patterns are scanned individually, which transfers only their keys. Above it,
/// one scan per template returns the keys of all data subjects, and they are matched locally.
const FEW: usize = 4;

/// The key patterns of one data subject.
pub struct Person {
    /// Position of the data subject in the batch.
    pub place: usize,
    /// Each pattern with the index of its template.
    pub patterns: Vec<(usize, Pattern)>,
}

/// The operation to apply to matching keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Doing {
    Erasing,
    Reading,
}

/// For each data subject, the number of keys per template or a failure.
pub type Counts = Vec<Result<Vec<u64>, TargetError>>;

/// One full scan of the keyspace.
struct Walk<'p> {
    glob: Vec<u8>,
    index: Index<'p>,
    template: usize,
    begun: Instant,
}

impl Redis {
    /// Deletes or counts the keys of these data subjects.
    pub(super) async fn go(
        &self,
        connection: &mut MultiplexedConnection,
        people: &[Person],
        doing: Doing,
    ) -> Result<Counts, TargetError> {
        let mut counts: Counts = vec![Ok(vec![0; self.templates.len()]); people.len()];
        let mut named = Vec::new();
        // Wildcard patterns and their owners, by template.
        let mut open: BTreeMap<usize, Vec<(usize, &Pattern)>> = BTreeMap::new();
        for (who, person) in people.iter().enumerate() {
            for (template, pattern) in &person.patterns {
                match pattern.exact() {
                    Some(key) => named.push((who, *template, vec![key.to_vec()])),
                    None => open.entry(*template).or_default().push((who, pattern)),
                }
            }
        }
        // One EXISTS for all keys is much faster than one per data subject.
        if doing == Doing::Erasing || !none_there(connection, &named).await? {
            self.act(connection, &named, doing, &mut counts).await?;
        }
        let begun = Instant::now();
        let patterns: usize = open.values().map(Vec::len).sum();
        for (template, patterns_of) in &open {
            let Some(everybody) = self.templates.get(*template) else {
                continue;
            };
            if patterns <= FEW {
                for one in patterns_of {
                    let walk = Walk {
                        glob: one.1.glob(),
                        index: Index::new(std::slice::from_ref(one)),
                        template: *template,
                        begun,
                    };
                    self.walk(connection, &walk, doing, &mut counts).await?;
                }
            } else {
                let walk = Walk {
                    glob: everybody.everybody(),
                    index: Index::new(patterns_of),
                    template: *template,
                    begun,
                };
                self.walk(connection, &walk, doing, &mut counts).await?;
            }
        }
        Ok(counts)
    }

    /// Scans the whole keyspace once and applies the operation to the matching keys.
    async fn walk(
        &self,
        connection: &mut MultiplexedConnection,
        walk: &Walk<'_>,
        doing: Doing,
        counts: &mut Counts,
    ) -> Result<(), TargetError> {
        let mut cursor = 0_u64;
        loop {
            let (next, keys) = scan(connection, &walk.glob, cursor).await?;
            let mut found: BTreeMap<usize, Vec<Vec<u8>>> = BTreeMap::new();
            for key in keys {
                for who in walk.index.whose(&key) {
                    let keys = found.entry(who).or_default();
                    // Two spellings of an identifier may match the same key.
                    if keys.last() != Some(&key) {
                        keys.push(key.clone());
                    }
                }
            }
            let mut named = Vec::new();
            for (who, keys) in found {
                for keys in keys.chunks(MANY) {
                    named.push((who, walk.template, keys.to_vec()));
                }
            }
            self.act(connection, &named, doing, counts).await?;
            cursor = next;
            if cursor == 0 {
                return Ok(());
            }
            if walk.begun.elapsed() > self.limits.operation {
                return Err(TargetError::new(
                    FailureReason::Timeout,
                    format!(
                        "timed out after {}s scanning the Redis keyspace; use key templates without '*' where possible",
                        self.limits.operation.as_secs()
                    ),
                ));
            }
        }
    }

    /// Deletes keys or counts the existing ones. Each group holds an owner, a template index and
    /// the keys.
    async fn act(
        &self,
        connection: &mut MultiplexedConnection,
        named: &[(usize, usize, Vec<Vec<u8>>)],
        doing: Doing,
        counts: &mut Counts,
    ) -> Result<(), TargetError> {
        let (command, words) = match doing {
            Doing::Erasing => ("UNLINK", "delete keys"),
            Doing::Reading => ("EXISTS", "check whether keys exist"),
        };
        for some in named.chunks(MANY) {
            let mut pipeline = redis::pipe();
            // An error for one data subject must not fail the others.
            pipeline.ignore_errors();
            for (_, _, keys) in some {
                let command = pipeline.cmd(command);
                for key in keys {
                    command.arg(key.as_slice());
                }
            }
            let answers: RedisResult<Vec<RedisResult<u64>>> =
                pipeline.query_async(connection).await;
            let answers = answers.map_err(|e| failure(&e, words))?;
            if answers.len() != some.len() {
                return Err(TargetError::new(
                    FailureReason::Protocol,
                    format!(
                        "failed to {words}: Redis returned the wrong number of replies to a pipeline"
                    ),
                ));
            }
            for ((who, template, _), answer) in some.iter().zip(answers) {
                if let Some(count) = counts.get_mut(*who) {
                    let answer = answer.map_err(|e| failure(&e, words));
                    take(count, *template, answer);
                }
            }
        }
        Ok(())
    }
}

/// Returns whether the server confirms that none of these keys exists. A rejected command returns
/// `false`, because the rejection may apply to only some keys.
async fn none_there(
    connection: &mut MultiplexedConnection,
    named: &[(usize, usize, Vec<Vec<u8>>)],
) -> Result<bool, TargetError> {
    for some in named.chunks(MANY) {
        let mut exists = redis::cmd("EXISTS");
        for key in some.iter().flat_map(|(_, _, keys)| keys) {
            exists.arg(key.as_slice());
        }
        let answer: RedisResult<u64> = exists.query_async(connection).await;
        match answer {
            Ok(0) => {}
            Ok(_) => return Ok(false),
            Err(e) if e.code().is_some() => return Ok(false),
            Err(e) => return Err(failure(&e, "check whether keys exist")),
        }
    }
    Ok(true)
}

/// Runs one `SCAN` call. Returns the next cursor, which is 0 at the end, and the matching keys,
/// possibly with duplicates.
pub async fn scan(
    connection: &mut MultiplexedConnection,
    glob: &[u8],
    from: u64,
) -> Result<(u64, Vec<Vec<u8>>), TargetError> {
    let mut scan = redis::cmd("SCAN");
    scan.arg(from).arg("MATCH").arg(glob).arg("COUNT").arg(STEP);
    let answer = scan.query_async(connection).await;
    answer.map_err(|e| failure(&e, "scan the keyspace"))
}

/// Adds one reply to a data subject's counts. A failure is marked as possibly applied if other keys
/// were deleted, because a retry will not find them.
fn take(count: &mut Result<Vec<u64>, TargetError>, template: usize, answer: Result<u64, TargetError>) {
    match (&mut *count, answer) {
        (Ok(by_template), Ok(n)) => {
            if let Some(of) = by_template.get_mut(template) {
                *of += n;
            }
        }
        (Ok(by_template), Err(failure)) => {
            let some = by_template.iter().any(|n| *n > 0);
            *count = Err(if some {
                failure.mark_maybe_applied()
            } else {
                failure
            });
        }
        (Err(failure), Ok(n)) => failure.maybe_applied |= n > 0,
        (Err(_), Err(_)) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_remembers_what_was_removed_beside_it() {
        let refused = || Err(TargetError::new(FailureReason::Refused, "why"));
        for (answers, perhaps) in [
            ([Ok(0), refused(), Ok(0)], false),
            ([Ok(1), refused(), Ok(0)], true),
            ([refused(), Ok(0), Ok(2)], true),
            ([refused(), Ok(0), refused()], false),
        ] {
            let mut count = Ok(vec![0; 3]);
            for (template, answer) in answers.into_iter().enumerate() {
                take(&mut count, template, answer);
            }
            assert_eq!(count.unwrap_err().maybe_applied, perhaps);
        }
    }
}
