//! The wall clock against which the sign-in sessions, cookies and OpenID Connect ID tokens of the
//! desk expire. Unit tests get a clock that does not advance.

use jiff::Timestamp;

#[cfg(not(test))]
pub(super) fn now() -> Timestamp {
    Timestamp::now()
}

/// Does not advance during a unit test, so that expiry does not depend on how long the test takes.
#[cfg(test)]
pub(super) fn now() -> Timestamp {
    thread_local! {
        static NOW: Timestamp = Timestamp::now();
    }
    NOW.with(|now| *now)
}
