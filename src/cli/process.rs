//! Sets up the Tokio runtime, signal handling and exit status for the `domicile` and
//! `kubectl-domicile` binaries.

use std::process::ExitCode;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::errors::format_error;

const WORKER_THREADS: usize = 2;
/// How long a stuck blocking task may delay the exit of the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

#[must_use]
pub fn multi_thread_runtime() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(WORKER_THREADS);
    builder
}

/// Runs `command` on a new runtime and returns its exit status. An error is printed to standard
/// error and yields status 1.
pub fn run_to_exit(
    mut runtime: Builder,
    command: impl Future<Output = anyhow::Result<ExitCode>>,
) -> ExitCode {
    let result = runtime
        .enable_all()
        .build()
        .map_err(anyhow::Error::from)
        .and_then(|runtime| {
            let result = runtime.block_on(command);
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
            result
        });
    result.unwrap_or_else(|error| {
        eprintln!("domicile: {}", format_error(&error));
        ExitCode::FAILURE
    })
}

/// Returns a token that is canceled on SIGTERM or SIGINT.
pub fn shutdown_token() -> anyhow::Result<CancellationToken> {
    let token = CancellationToken::new();
    let (mut sigterm, mut sigint) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    let stop = token.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = sigterm.recv() => {}
            _ = sigint.recv() => {}
        }
        stop.cancel();
    });
    Ok(token)
}
