//! Withholds the error with which PostgreSQL terminates an idle session.
//!
//! PgBouncer forwards anything that arrives with a response to that response's client. The client
//! would then lose a connection that it could have kept, because its next statement would go to the
//! new primary. A termination that is the response to a statement is always forwarded.

use crate::login::{has_field, is_passing};

/// Size of a message's type byte and length field.
const HEADER: usize = 5;
const READY: u8 = b'Z';
const ERROR: u8 = b'E';

/// Tracks message boundaries and the session state in the byte stream from PostgreSQL.
#[derive(Debug, Default)]
pub struct Said {
    /// Bytes remaining in the body of the current message.
    left: usize,
    /// The part of the next message's header that has been received.
    header: Vec<u8>,
    /// Whether the last message was `ReadyForQuery` and no statement has been sent since.
    waits: bool,
    /// PgBouncer's reset query is running.
    resetting: bool,
}

impl Said {
    /// Records that a statement was sent, so the next message is a response to it.
    pub fn note_statement(&mut self) {
        self.waits = false;
    }

    /// Records that PgBouncer has sent its reset query.
    pub fn note_reset(&mut self) {
        self.resetting = true;
    }

    /// Returns how many bytes to forward. Fewer than all means that the connection must be closed: PostgreSQL is terminating the idle
    /// session, or the reset query failed.
    pub fn repeated(&mut self, said: &[u8]) -> usize {
        let mut rest = said;
        while !rest.is_empty() {
            if self.left > 0 {
                let (_, next) = rest.split_at(self.left.min(rest.len()));
                self.left -= rest.len() - next.len();
                rest = next;
                continue;
            }
            if self.waits && self.header.is_empty() && is_farewell(rest) {
                return said.len() - rest.len();
            }
            let missing = HEADER - self.header.len();
            let (part, next) = rest.split_at(missing.min(rest.len()));
            self.header.extend_from_slice(part);
            rest = next;
            if let [kind, length @ ..] = self.header.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                // A client's statement_timeout can abort the reset. PgBouncer ignores that error, and would reuse the session as it is.
                if self.resetting && *kind == ERROR {
                    return 0;
                }
                self.waits = *kind == READY;
                self.resetting &= !self.waits;
                self.left = body(length);
                self.header.clear();
            }
        }
        said.len()
    }
}

/// Converts a message's length field, which includes its own four bytes, to the length of the body.
fn body(length: [u8; 4]) -> usize {
    let length = u32::from_be_bytes(length).saturating_sub(4);
    usize::try_from(length).unwrap_or(usize::MAX)
}

fn is_farewell(message: &[u8]) -> bool {
    let Some(([ERROR, length @ ..], rest)) = message.split_first_chunk::<HEADER>() else {
        return false;
    };
    // Severity ERROR only aborts the statement, and the session continues.
    let ends = |body: &[u8]| has_field(body, b"VFATAL") || has_field(body, b"VPANIC");
    rest.get(..body(*length))
        .is_some_and(|body| is_passing(body) && ends(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len() + 4).unwrap();
        [&[kind][..], &length.to_be_bytes(), body].concat()
    }

    #[test]
    fn a_statement_that_has_come_is_answered() {
        let mut all = Said::default();
        assert_eq!(all.repeated(&message(READY, b"I")), 6);
        all.note_statement();
        let farewell = message(ERROR, b"SFATAL\0VFATAL\0C57P01\0Mterminating\0\0");
        assert_eq!(all.repeated(&farewell), farewell.len());
    }

    #[test]
    fn a_farewell_is_kept_back_and_every_answer_is_repeated() {
        let farewell = message(
            ERROR,
            b"SFATAL\0VFATAL\0C57P01\0Mterminating connection\0\0",
        );
        let refusal = message(ERROR, b"SERROR\0VERROR\0C57P01\0Manother server ends\0\0");
        let answer = [
            message(b'D', b"C57P"),
            message(b'C', b"SELECT 1\0"),
            message(READY, b"I"),
        ]
        .concat();
        for (said, repeated) in [
            ([answer.clone(), farewell.clone()].concat(), answer.len()),
            (
                [answer.clone(), refusal.clone()].concat(),
                answer.len() + refusal.len(),
            ),
            // The termination interrupts a statement.
            (
                [answer.clone(), message(b'D', b"x"), farewell].concat(),
                usize::MAX,
            ),
        ] {
            assert_eq!(Said::default().repeated(&said), repeated.min(said.len()));
            // The result is the same for any split that leaves the termination message intact.
            for cut in 1..answer.len() {
                let mut all = Said::default();
                assert_eq!(all.repeated(&said[..cut]), cut);
                assert_eq!(
                    all.repeated(&said[cut..]) + cut,
                    repeated.min(said.len()),
                    "{cut}"
                );
            }
        }
    }
}
