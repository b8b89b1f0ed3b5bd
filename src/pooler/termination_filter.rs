//! Filters the byte stream from PostgreSQL to PgBouncer in the pooler's proxy: drops the fatal
//! error with which PostgreSQL terminates an idle session, for example when the primary shuts down.
//! It also drops the error of a failed session reset. In both cases, the proxy closes the
//! connection instead.
//!
//! If the fatal error arrived together with a response, PgBouncer would forward both to the client,
//! which would lose its connection. Without the error, the client stays connected, and its next
//! statement goes to the new primary. A termination that is the response to a statement is always
//! forwarded.

use crate::login::{has_field, is_transient_error};

/// Size of a message's type byte and length field.
const HEADER_BYTES: usize = 5;
const READY_FOR_QUERY: u8 = b'Z';
const ERROR_RESPONSE: u8 = b'E';

/// Tracks message boundaries and the session state in the byte stream from PostgreSQL.
#[derive(Debug, Default)]
pub struct TerminationFilter {
    /// Bytes remaining in the body of the current message.
    remaining: usize,
    /// The part of the next message's header that has been received.
    header: Vec<u8>,
    /// Whether the last message was `ReadyForQuery` and no statement has been sent since.
    idle: bool,
    /// PgBouncer's reset query is running.
    resetting: bool,
}

impl TerminationFilter {
    /// Records that a statement was sent, so the next message is a response to it.
    pub fn record_statement(&mut self) {
        self.idle = false;
    }

    /// Records that PgBouncer has sent its reset query.
    pub fn record_reset(&mut self) {
        self.resetting = true;
    }

    /// Returns how many bytes to forward. Fewer than all means that the connection must be closed:
    /// PostgreSQL is terminating the idle session, or the reset query failed.
    pub fn forwardable_len(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while !rest.is_empty() {
            if self.remaining > 0 {
                let (_, next) = rest.split_at(self.remaining.min(rest.len()));
                self.remaining -= rest.len() - next.len();
                rest = next;
                continue;
            }
            if self.idle && self.header.is_empty() && is_termination(rest) {
                return bytes.len() - rest.len();
            }
            let missing = HEADER_BYTES - self.header.len();
            let (part, next) = rest.split_at(missing.min(rest.len()));
            self.header.extend_from_slice(part);
            rest = next;
            if let [kind, length @ ..] = self.header.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                // A client's statement_timeout can abort the reset. PgBouncer ignores that error,
                // and would reuse the session as it is.
                if self.resetting && *kind == ERROR_RESPONSE {
                    return 0;
                }
                self.idle = *kind == READY_FOR_QUERY;
                self.resetting &= !self.idle;
                self.remaining = body_len(length);
                self.header.clear();
            }
        }
        bytes.len()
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
        assert_eq!(filter.forwardable_len(&message(READY_FOR_QUERY, b"I")), 6);
        filter.record_statement();
        let termination = message(ERROR_RESPONSE, b"SFATAL\0VFATAL\0C57P01\0Mterminating\0\0");
        assert_eq!(filter.forwardable_len(&termination), termination.len());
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
        for (bytes, expected_len) in [
            (
                [response.clone(), termination.clone()].concat(),
                response.len(),
            ),
            (
                [response.clone(), statement_error.clone()].concat(),
                response.len() + statement_error.len(),
            ),
            // The termination interrupts a statement.
            (
                [response.clone(), message(b'D', b"x"), termination].concat(),
                usize::MAX,
            ),
        ] {
            assert_eq!(
                TerminationFilter::default().forwardable_len(&bytes),
                expected_len.min(bytes.len())
            );
            // The result is the same for any split that leaves the termination message intact.
            for split in 1..response.len() {
                let mut filter = TerminationFilter::default();
                assert_eq!(filter.forwardable_len(&bytes[..split]), split);
                assert_eq!(
                    filter.forwardable_len(&bytes[split..]) + split,
                    expected_len.min(bytes.len()),
                    "{split}"
                );
            }
        }
    }
}
