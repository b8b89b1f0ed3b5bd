//! The wall clock against which sessions, cookies and ID tokens expire.

use jiff::Timestamp;

#[cfg(not(test))]
pub(super) fn now() -> Timestamp {
    Timestamp::now()
}

/// Frozen during a unit test, so that expiry does not depend on how long the test takes.
#[cfg(test)]
pub(super) fn now() -> Timestamp {
    thread_local! {
        static NOW: Timestamp = Timestamp::now();
    }
    NOW.with(|now| *now)
}
