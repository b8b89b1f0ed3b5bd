//! Filters the byte stream from PostgreSQL to PgBouncer in the pooler's proxy: drops the fatal
//! error with which PostgreSQL terminates an idle session, for example when the primary shuts down.
//! It also drops the error of a failed session reset. In both cases, the proxy closes the
//! connection instead.
//!
//! If the fatal error arrived together with a response, PgBouncer would forward both to the client,
//! which would lose its connection. Without the error, the client stays connected, and its next
//! statement goes to the new primary. A termination that is the response to a statement is always
//! forwarded.
//!
//! The filter also withholds the response to a [canceled commit](crate::canceled_commits).

use crate::canceled_commits::{CommitTracker, TAIL_BYTES};
use crate::login::{has_field, is_transient_error};

/// Size of a message's type byte and length field.
const HEADER_BYTES: usize = 5;
const READY_FOR_QUERY: u8 = b'Z';
const ERROR_RESPONSE: u8 = b'E';

/// What to do with a chunk of PostgreSQL's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Forward,
    /// Forward this many bytes, and close the connection.
    Close(usize),
    /// Forward this many bytes, which end at a message boundary, report that the commit is
    /// unconfirmed, and close the connection.
    Unconfirmed(usize),
}

/// Tracks message boundaries and the session state in the byte streams to and from PostgreSQL.
#[derive(Debug, Default)]
pub struct TerminationFilter {
    requests: MessageReader,
    responses: MessageReader,
    /// Whether the last message was `ReadyForQuery` and no statement has been sent since.
    idle: bool,
    /// PgBouncer's reset query is running.
    resetting: bool,
    pub commits: CommitTracker,
}

impl TerminationFilter {
    /// Records a chunk that is sent to PostgreSQL, so the next message is a response.
    pub fn record_requests(&mut self, mut bytes: &[u8]) {
        self.idle = false;
        while let Some(kind) = self.requests.read_message(&mut bytes) {
            self.commits.record_request(kind);
        }
    }

    /// Records that PgBouncer has sent its reset query.
    pub fn record_reset(&mut self) {
        self.resetting = true;
        self.commits.record_reset();
    }

    /// Inspects the next chunk from PostgreSQL.
    pub fn inspect(&mut self, bytes: &[u8]) -> Verdict {
        let mut rest = bytes;
        // The first message boundary of the current response in this chunk.
        let mut response_start = None;
        while !rest.is_empty() {
            if self.responses.header.is_empty() {
                let offset = bytes.len() - rest.len();
                if std::mem::take(&mut self.idle) && is_termination(rest) {
                    return Verdict::Close(offset);
                }
                // A client's statement_timeout can abort the reset. PgBouncer ignores that error,
                // and would reuse the session as it is.
                if self.resetting && rest.starts_with(&[ERROR_RESPONSE]) {
                    return Verdict::Close(0);
                }
                // A cancel request that timed out could hit the next client of the session.
                if self.resetting && self.commits.has_cancel_in_flight() {
                    return Verdict::Close(0);
                }
                response_start.get_or_insert(offset);
            }
            let Some(kind) = self.responses.read_message(&mut rest) else {
                break;
            };
            if !self.resetting && self.commits.is_unconfirmed(kind, &self.responses.tail) {
                // An error cannot follow a message that was forwarded in part.
                return response_start.map_or(Verdict::Close(0), Verdict::Unconfirmed);
            }
            if kind == READY_FOR_QUERY {
                (self.idle, self.resetting, response_start) = (true, false, None);
            }
        }
        Verdict::Forward
    }
}

#[derive(Debug, Default)]
struct MessageReader {
    /// The part of the current message's header that has been received.
    header: Vec<u8>,
    /// Bytes remaining in the body of the current message.
    remaining: usize,
    /// The last bytes of that body that have been received.
    tail: Vec<u8>,
}

impl MessageReader {
    /// Consumes the bytes of the current message, and returns its type if it is now complete.
    fn read_message(&mut self, bytes: &mut &[u8]) -> Option<u8> {
        let mut take = |count: usize| {
            let (part, rest) = bytes.split_at(count.min(bytes.len()));
            *bytes = rest;
            part
        };
        if self.header.len() < HEADER_BYTES {
            let missing = HEADER_BYTES - self.header.len();
            self.header.extend_from_slice(take(missing));
            let [_, length @ ..] = *self.header.first_chunk::<HEADER_BYTES>()?;
            self.remaining = body_len(length);
            self.tail.clear();
        }
        let body = take(self.remaining);
        self.remaining -= body.len();
        let (_, end) = body.split_at(body.len().saturating_sub(TAIL_BYTES));
        self.tail.extend_from_slice(end);
        self.tail
            .drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        if self.remaining > 0 {
            return None;
        }
        self.header.drain(..).next()
    }
}

/// Converts a message's length field, which includes its own four bytes, to the length of the body.
fn body_len(length: [u8; 4]) -> usize {
    let length = u32::from_be_bytes(length).saturating_sub(4);
    usize::try_from(length).unwrap_or(usize::MAX)
}

/// Returns whether `message` starts with a complete, fatal `ErrorResponse` with SQLSTATE 57Pxx, as
/// on a server shutdown.
fn is_termination(message: &[u8]) -> bool {
    let Some(([ERROR_RESPONSE, length @ ..], rest)) = message.split_first_chunk::<HEADER_BYTES>()
    else {
        return false;
    };
    // Severity ERROR only aborts the statement, and the session continues.
    let is_fatal = |body: &[u8]| has_field(body, b"VFATAL") || has_field(body, b"VPANIC");
    rest.get(..body_len(*length))
        .is_some_and(|body| is_transient_error(body) && is_fatal(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).unwrap();
        [&[kind][..], &length.to_be_bytes(), body].concat()
    }

    #[test]
    fn forwards_termination_in_response_to_statement() {
        let mut filter = TerminationFilter::default();
        filter.inspect(&message(READY_FOR_QUERY, b"I"));
        filter.record_requests(&message(b'Q', b"SELECT 1\0"));
        let termination = message(ERROR_RESPONSE, b"SFATAL\0VFATAL\0C57P01\0Mterminating\0\0");
        assert_eq!(filter.inspect(&termination), Verdict::Forward);
    }

    #[test]
    fn withholds_idle_termination_and_forwards_responses() {
        let termination = message(
            ERROR_RESPONSE,
            b"SFATAL\0VFATAL\0C57P01\0Mterminating connection\0\0",
        );
        let statement_error = message(
            ERROR_RESPONSE,
            b"SERROR\0VERROR\0C57P01\0Manother server ends\0\0",
        );
        let response = [
            message(b'D', b"C57P"),
            message(b'C', b"SELECT 1\0"),
            message(READY_FOR_QUERY, b"I"),
        ]
        .concat();
        for (next, closes) in [
            (termination.clone(), true),
            (statement_error, false),
            // The termination interrupts a statement.
            ([message(b'D', b"x"), termination].concat(), false),
        ] {
            let bytes = [response.clone(), next].concat();
            // The result is the same for any split that leaves the termination message intact.
            for split in 0..response.len() {
                let mut filter = TerminationFilter::default();
                assert_eq!(filter.inspect(&bytes[..split]), Verdict::Forward);
                let expected = if closes {
                    Verdict::Close(response.len() - split)
                } else {
                    Verdict::Forward
                };
                assert_eq!(filter.inspect(&bytes[split..]), expected, "{split}");
            }
        }
    }

    /// Encodes a response that consists of these command tags and the final transaction status.
    /// The tag `!NAME` stands for an error from PostgreSQL's function NAME.
    fn response(tags: &[&str], status: &str) -> Vec<u8> {
        let messages = tags.iter().map(|tag| match tag.strip_prefix('!') {
            Some(routine) => message(b'E', format!("VERROR\0R{routine}\0\0").as_bytes()),
            None => message(b'C', format!("{tag}\0").as_bytes()),
        });
        let ready = message(READY_FOR_QUERY, status.as_bytes());
        messages.chain([ready]).flatten().collect()
    }

    #[test]
    fn withholds_response_after_warning_in_any_language_and_at_any_split() {
        let notice = |routine: &str| {
            let body = format!("SWARNUNG\0C01000\0MWarten wird storniert\0R{routine}\0\0");
            message(b'N', body.as_bytes())
        };
        let (earlier, success) = (response(&["SELECT 1"], "I"), response(&["COMMIT"], "I"));
        let warning = notice("SyncRepWaitForLSN");
        let bytes = [&earlier[..], &warning, &success].concat();
        for split in 0..earlier.len() + warning.len() {
            let mut filter = TerminationFilter::default();
            assert_eq!(filter.inspect(&bytes[..split]), Verdict::Forward);
            let expected =
                (earlier.len().checked_sub(split)).map_or(Verdict::Close(0), Verdict::Unconfirmed);
            assert_eq!(filter.inspect(&bytes[split..]), expected, "{split}");
        }
        let harmless = [notice("exec_stmt_raise"), success].concat();
        let verdict = TerminationFilter::default().inspect(&harmless);
        assert_eq!(verdict, Verdict::Forward);
    }

    #[test]
    fn withholds_only_possible_commits_after_cancel_request() {
        for (tags, status, expected) in [
            (&["INSERT 0 1"][..], "I", Verdict::Unconfirmed(0)),
            (&["COMMIT"], "T", Verdict::Unconfirmed(0)),
            (&["COMMIT", "!int4div"], "I", Verdict::Unconfirmed(0)),
            (
                &["PREPARE TRANSACTION", "BEGIN"],
                "T",
                Verdict::Unconfirmed(0),
            ),
            (&["SET", "!ProcessInterrupts"], "I", Verdict::Forward),
            (&["!int4div"], "I", Verdict::Forward),
            (&["BEGIN", "INSERT 0 1"], "T", Verdict::Forward),
            (&["ROLLBACK"], "I", Verdict::Forward),
        ] {
            let mut filter = TerminationFilter::default();
            filter.commits.begin_cancel();
            filter.commits.finish_cancel();
            assert_eq!(
                filter.inspect(&response(tags, status)),
                expected,
                "{tags:?}"
            );
        }
    }

    #[test]
    fn cancel_request_affects_next_statement_only_while_undelivered() {
        for (tag, is_acknowledged, expected) in [
            ("SELECT 1", true, Verdict::Forward),
            ("!ProcessInterrupts", true, Verdict::Forward),
            // The error may come from `statement_timeout`.
            ("!ProcessInterrupts", false, Verdict::Unconfirmed(0)),
            ("SELECT 1", false, Verdict::Unconfirmed(0)),
        ] {
            let mut filter = TerminationFilter::default();
            filter.commits.begin_cancel();
            assert_eq!(filter.inspect(&response(&[tag], "T")), Verdict::Forward);
            if is_acknowledged {
                filter.commits.finish_cancel();
            }
            filter.record_requests(&message(b'Q', b"COMMIT\0"));
            assert_eq!(
                filter.inspect(&response(&["COMMIT"], "I")),
                expected,
                "{tag}"
            );
        }
    }

    #[test]
    fn cancel_request_affects_pipelined_commit() {
        // The types of the messages that precede the cancel request.
        for (kinds, is_reset, expected) in [
            ("QQ", false, Verdict::Unconfirmed(0)),
            ("BESBES", false, Verdict::Unconfirmed(0)),
            ("BESBE", false, Verdict::Unconfirmed(0)),
            ("BES", false, Verdict::Forward),
            ("BESH", false, Verdict::Forward),
            ("Qdc", false, Verdict::Forward),
            // A COPY with two Syncs has only one response.
            ("BESdcS", true, Verdict::Forward),
        ] {
            let mut filter = TerminationFilter::default();
            for byte in kinds.bytes().flat_map(|kind| message(kind, b"Q")) {
                filter.record_requests(&[byte]);
            }
            filter.inspect(&response(&["!ProcessInterrupts"], "I"));
            filter.commits.begin_cancel();
            filter.commits.finish_cancel();
            if is_reset {
                filter.record_requests(&message(b'Q', b"RESET ALL\0"));
                filter.record_reset();
                filter.inspect(&response(&["RESET"], "I"));
            }
            filter.record_requests(&message(b'Q', b"SELECT 1\0"));
            let verdict = filter.inspect(&response(&["COMMIT"], "I"));
            assert_eq!(verdict, expected, "{kinds}");
        }
    }
}
