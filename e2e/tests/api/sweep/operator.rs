//! Runs the operator's controllers inside the test process, on a thread and a Tokio runtime of
//! their own.
//!
//! A crash drops the runtime, and with it every task, cache and timer. A new operator then starts
//! immediately. The separate runtime also has its own clock, which the test advances instead of
//! waiting for a retry or a resync.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Args as _, FromArgMatches};
use domicile::operator::{Args, Operator};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::layer::FaultLayer;

/// The operator is idle if it has no request in flight for this long.
const IDLE_INTERVAL: Duration = Duration::from_millis(60);

struct ClockAdvance {
    duration: Duration,
    done: oneshot::Sender<()>,
}

/// Dropping this value stops the operator.
pub(super) struct OperatorThread {
    advances: mpsc::UnboundedSender<ClockAdvance>,
    stop: CancellationToken,
}

impl OperatorThread {
    pub(super) fn start(layer: Arc<FaultLayer>) -> Self {
        let (advances, receiver) = mpsc::unbounded_channel();
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        std::thread::spawn(move || {
            if let Err(error) = supervise(&layer, receiver, &stopped) {
                drop(
                    layer
                        .violation
                        .set(format!("the operator exited: {error:#}")),
                );
            }
        });
        Self { advances, stop }
    }

    /// Advances the operator's clock, and waits until the operator is idle again or has crashed.
    pub(super) async fn advance(&self, duration: Duration) -> Result<()> {
        let (done, finished) = oneshot::channel();
        let sent = self.advances.send(ClockAdvance { duration, done });
        sent.ok().context("the operator panicked")?;
        let _ = finished.await;
        Ok(())
    }
}

impl Drop for OperatorThread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn supervise(
    layer: &Arc<FaultLayer>,
    mut advances: mpsc::UnboundedReceiver<ClockAdvance>,
    stop: &CancellationToken,
) -> Result<()> {
    let command_line = format!(
        "operator --image domicile:test --identity sweep --residency-grace 1s --lease-namespace {}",
        layer.namespace.name
    );
    let command = Args::augment_args(clap::Command::new("operator"));
    let args = Args::from_arg_matches(&command.try_get_matches_from(command_line.split(' '))?)?;
    while !stop.is_cancelled() {
        layer.record("the operator starts");
        let crash = stop.child_token();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let result = runtime.block_on(Box::pin(async {
            tokio::select! {
                biased;
                () = crash.cancelled() => Ok(()),
                result = run_controllers(args.clone(), layer.client(&crash)) => result,
                () = drive_clock(layer, &mut advances) => Ok(()),
            }
        }));
        // A plain drop would wait for pending DNS lookups.
        runtime.shutdown_background();
        result?;
    }
    Ok(())
}

async fn run_controllers(args: Args, client: kube::Client) -> Result<()> {
    let operator = Operator::new(args)?;
    Box::pin(operator.start(client)).await?.await;
    bail!("the controllers stopped")
}

async fn drive_clock(layer: &FaultLayer, advances: &mut mpsc::UnboundedReceiver<ClockAdvance>) {
    while let Some(ClockAdvance { duration, done }) = advances.recv().await {
        // A request in flight would time out.
        let requests = *layer.requests();
        if requests.started != requests.finished {
            wait_until_idle(layer).await;
        }
        tokio::time::pause();
        tokio::time::advance(duration).await;
        tokio::time::resume();
        wait_until_idle(layer).await;
        let _ = done.send(());
    }
}

/// Runs on the operator's own thread, so an operator that is starved of CPU does not seem idle.
async fn wait_until_idle(layer: &FaultLayer) {
    loop {
        let finished = layer.requests().finished;
        tokio::time::sleep(IDLE_INTERVAL).await;
        tokio::task::yield_now().await;
        if layer.requests().started == finished {
            return;
        }
    }
}
