//! Sends the portal's codes. A visitor is waiting for each, so they have their own queue and their own
//! connection to the relay, and never wait behind letters.

use std::time::Duration;

use domicile_ledger::verification::{ClaimedCode, SessionKey};
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::notices::NoticeFailure;
use domicile_requests::workflow_file::Mail;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::relay::Relay;
use super::{BATCH_SIZE, MAX_BATCH_DURATION, MailLoop};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The delay after an error, and while the worker sends no codes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Results {
    done: Vec<SessionKey>,
    deferred: Vec<SessionKey>,
}

impl MailLoop {
    /// Runs until `stop` is canceled.
    pub async fn run_codes(self) {
        while !self.stop.is_cancelled() {
            let mail = {
                let workflow = self.workflow.borrow();
                workflow
                    .mail
                    .clone()
                    .filter(|mail| workflow.portal.is_some() && mail.region == self.region)
            };
            let delay = match mail {
                None => IDLE_INTERVAL,
                Some(mail) => Box::pin(self.process_codes(&mail))
                    .await
                    .unwrap_or_else(|error| {
                        warn!(%error, "failed to read or update the queue of codes");
                        IDLE_INTERVAL
                    }),
            };
            self.stop.run_until_cancelled(sleep(delay)).await;
        }
    }

    /// Claims, sends and records one batch. Returns the delay before the next.
    async fn process_codes(&self, mail: &Mail) -> Result<Duration, LedgerError> {
        let codes = self.ledger.claim_codes(&self.keys, BATCH_SIZE).await?;
        if codes.is_empty() {
            return Ok(POLL_INTERVAL);
        }
        let mut results = Results::default();
        let sent = self.send_codes(mail, &codes, &mut results).await;
        retry_while_unavailable(RECORD_TIMEOUT, || {
            self.ledger.finish_codes(&results.done, &results.deferred)
        })
        .await?;
        if let Err(error) = sent {
            warn!(
                error = format!("{error:#}"),
                "failed to send email; the codes stay queued"
            );
            return Ok(IDLE_INTERVAL);
        }
        Ok(Duration::ZERO)
    }

    /// Codes without a result are claimed again when their lease expires.
    async fn send_codes(
        &self,
        mail: &Mail,
        codes: &[ClaimedCode],
        results: &mut Results,
    ) -> anyhow::Result<()> {
        let started_at = Instant::now();
        // Unlike a letter, a code has no approved wording, so an invalid template does not stop it.
        let composer = self.load_composer(mail)?;
        let mut relay = Relay::load(&self.relay_dir, mail)?;
        for code in codes {
            if self.stop.is_cancelled() || started_at.elapsed() > MAX_BATCH_DURATION {
                break;
            }
            let error = match code
                .email
                .as_ref()
                .map_err(|failure| *failure)
                .and_then(|email| composer.compose_code(email))
            {
                Ok(message) => relay.send(&message).await?.err(),
                Err(failure) => Some(failure.into()),
            };
            match error {
                Some(error) if !error.failure.is_permanent() => {
                    warn!(error = %error.failure, reply_code = error.reply_code, "failed to send a code");
                    results
                        .deferred
                        .extend((error.failure == NoticeFailure::Deferred).then_some(code.session));
                }
                // Visitors mistype addresses and guess links, which is no reason for a warning.
                _ => results.done.push(code.session),
            }
        }
        relay.disconnect().await;
        Ok(())
    }
}
