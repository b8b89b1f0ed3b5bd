//! The timeouts that connectors get in tests, and helpers for tests in which a timeout expires.

use std::time::Duration;

use domicile::connectors::ConnectorLimits;

use crate::servers::{WAIT_TIMEOUT, wait_until};

/// Timeouts that do not expire even on a stalled machine. The lock timeout is short, because it
/// only expires where a test holds a lock.
pub const TEST_LIMITS: ConnectorLimits = ConnectorLimits {
    connect: Duration::from_secs(60),
    response: Duration::from_secs(120),
    lock: Duration::from_millis(800),
    bisection: Duration::from_secs(300),
    replication: Duration::from_secs(60),
    operation: Duration::from_secs(600),
};

/// For calls to a server that never responds. They can also expire on a busy machine, so a test
/// must not expect a particular call to succeed under them.
pub const UNRESPONSIVE_SERVER_LIMITS: ConnectorLimits = ConnectorLimits {
    connect: Duration::from_millis(1_500),
    response: Duration::from_secs(2),
    replication: Duration::from_millis(500),
    ..TEST_LIMITS
};

/// For calls that wait for a replica or an archive that never catches up.
pub const LAGGING_REPLICA_LIMITS: ConnectorLimits = ConnectorLimits {
    replication: Duration::from_millis(200),
    ..TEST_LIMITS
};

/// Fails the test if `operation` hangs. The deadline is shorter than the operation timeout of
/// [`TEST_LIMITS`], so that timeout cannot stand in for a missing connect or response timeout.
pub async fn assert_finishes<T>(operation: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, Box::pin(operation))
        .await
        .expect("the connector does not hang")
}

/// Runs `operation` and makes the response timeout of [`TEST_LIMITS`] expire as soon as
/// `is_waiting` is true, by advancing Tokio's clock. Requires a current-thread runtime.
pub async fn expire_response_timeout<T>(
    operation: impl Future<Output = T>,
    is_waiting: impl AsyncFnMut() -> bool,
) -> T {
    let advance_clock = async {
        wait_until("the connector waits for the response", is_waiting).await;
        tokio::time::pause();
        tokio::time::advance(TEST_LIMITS.response + Duration::from_secs(1)).await;
        tokio::time::resume();
    };
    tokio::join!(operation, advance_clock).0
}
