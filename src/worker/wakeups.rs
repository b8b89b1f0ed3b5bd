//! Broadcasts the ledger's notifications of new work (`LISTEN`/`NOTIFY`) to all step loops of a
//! worker.
//!
//! One connection listens on behalf of all loops. Notifications are only hints: a missed one delays
//! work until the next poll. A notification that arrives while a loop is busy is retained, and
//! several are coalesced into one.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The receiving side of the channel, with one clone per loop.
#[derive(Clone, Debug)]
pub struct WakeupReceiver(watch::Receiver<()>);

/// The sending side of the channel.
#[derive(Debug)]
pub struct WakeupSender(watch::Sender<()>);

#[must_use]
pub fn channel() -> (WakeupSender, WakeupReceiver) {
    let (sender, wakeups) = watch::channel(());
    (WakeupSender(sender), WakeupReceiver(wakeups))
}

impl WakeupSender {
    /// Wakes every loop.
    pub fn wake(&self) {
        self.0.send_replace(());
    }

    /// Forwards notifications from the ledger's listener until `stop` is canceled.
    pub async fn forward_notifications(
        self,
        listener: domicile_ledger::WorkListener,
        stop: CancellationToken,
    ) {
        let forward = async {
            loop {
                listener.notified().await;
                self.wake();
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = forward => {}
        }
    }
}

impl WakeupReceiver {
    /// Waits for the next notification. Returns immediately if one has arrived since the previous
    /// call.
    pub async fn notified(&mut self) {
        if self.0.changed().await.is_err() {
            // The sender is dropped at shutdown. The loop keeps polling until it stops.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn retains_and_coalesces_notifications() {
        let (sender, mut wakeups) = channel();
        assert!(wakeups.notified().now_or_never().is_none());
        sender.wake();
        sender.wake();
        let mut other = wakeups.clone();
        for wakeups in [&mut wakeups, &mut other] {
            assert!(wakeups.notified().now_or_never().is_some());
            assert!(wakeups.notified().now_or_never().is_none());
        }
        drop(sender);
        assert!(wakeups.notified().now_or_never().is_none());
    }
}
