//! Sends the letters in the ledger's outbox to data subjects, if the workflow's `spec.mail` names
//! the worker's region. The loop is independent of the targets' loops and their backlogs.
//!
//! A letter is recorded as sent only after the relay has accepted it, so a crash or a lost reply
//! causes a duplicate with the same `Message-ID`, and never a loss.
//!
//! - `codes`: a second loop, for the portal's codes
//! - `message`: turns a letter into an email
//! - `relay`: the SMTP client

mod codes;
mod message;
mod relay;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use domicile_ledger::encryption::Keyring;
use domicile_ledger::outbox::{ClaimedNotice, NoticeResult};
use domicile_ledger::{Ledger, LedgerError, retry_while_unavailable};
use domicile_letters::{CustomTemplates, DEFAULT_LANGUAGE};
use domicile_requests::notices::{NoticeFailure, NoticeState};
use domicile_requests::workflow_file::{Mail, Workflow};
use domicile_shared::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::message::Composer;
use self::relay::{Relay, SendError};
use crate::metrics::Metrics;

const BATCH_SIZE: i32 = 50;
/// The delay after a poll that found no letter or sent none.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// No letter of a batch is started after this time. Together with the relay's timeouts and
/// [`RECORD_TIMEOUT`], it fits in the lease of two minutes.
const MAX_BATCH_DURATION: Duration = Duration::from_secs(20);
const RECORD_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone)]
pub struct MailLoop {
    pub region: String,
    /// The directory with the relay's URL and CA.
    pub relay_dir: PathBuf,
    pub letters_dir: PathBuf,
    pub ledger: Ledger,
    pub keys: Keyring,
    pub workflow: watch::Receiver<Workflow>,
    pub metrics: Arc<Metrics>,
    pub stop: CancellationToken,
}

impl MailLoop {
    /// Runs until `stop` is canceled and the current letter is recorded.
    pub async fn run(self) {
        let mut backoff = POLL_BACKOFF;
        while !self.stop.is_cancelled() {
            let mail = self.workflow.borrow().mail.clone();
            if let Some(mail) = mail.filter(|mail| mail.region == self.region) {
                match Box::pin(self.process_batch(&mail)).await {
                    Ok(true) => {
                        backoff = POLL_BACKOFF;
                        continue;
                    }
                    Ok(false) => {}
                    Err(error) => warn!(%error, "failed to read or update the email outbox"),
                }
            }
            let delay = sleep(backoff.next_delay());
            self.stop.run_until_cancelled(delay).await;
        }
    }

    /// Claims, sends and records one batch. Returns whether a letter has left the queue.
    async fn process_batch(&self, mail: &Mail) -> Result<bool, LedgerError> {
        let notices = self.ledger.claim_notices(&self.keys, BATCH_SIZE).await?;
        let mut results = Vec::with_capacity(notices.len());
        if !notices.is_empty()
            && let Err(error) = self.send_batch(mail, &notices, &mut results).await
        {
            warn!(
                error = format!("{error:#}"),
                "failed to send email; the letters stay queued"
            );
            let unsent = notices.iter().skip(results.len());
            results.extend(unsent.map(|n| to_result(n, Some(NoticeFailure::Relay.into()))));
        }
        self.metrics.count_notices(&results);
        if !results.is_empty() {
            retry_while_unavailable(RECORD_TIMEOUT, || self.ledger.finish_notices(&results))
                .await?;
        }
        Ok(results.iter().any(|r| r.state != NoticeState::Queued))
    }

    fn load_composer<'a>(&self, mail: &'a Mail) -> anyhow::Result<Composer<'a>> {
        Ok(Composer {
            from: mail
                .from
                .parse()
                .context("spec.mail.from is not an email address")?,
            language: mail.language.as_deref().unwrap_or(DEFAULT_LANGUAGE),
            templates: CustomTemplates::load(&self.letters_dir),
            portal_url: self
                .workflow
                .borrow()
                .portal
                .as_ref()
                .map(|portal| portal.url.clone()),
        })
    }

    /// Appends a result for each attempted letter. The others are claimed again when their lease
    /// expires. Fails if the settings or the connection prevent all further letters.
    async fn send_batch(
        &self,
        mail: &Mail,
        notices: &[ClaimedNotice],
        results: &mut Vec<NoticeResult>,
    ) -> anyhow::Result<()> {
        let started_at = Instant::now();
        let composer = self.load_composer(mail)?;
        // An email cannot be recalled, so the default text must not replace an approved one.
        ensure!(
            composer.templates.errors.is_empty(),
            "the templates in spec.desk.lettersFrom are invalid: {}",
            composer.templates.errors.join(" ")
        );
        let mut relay = Relay::load(&self.relay_dir, mail)?;
        for notice in notices {
            if self.stop.is_cancelled() || started_at.elapsed() > MAX_BATCH_DURATION {
                break;
            }
            let (error, content) = match composer.compose(notice) {
                Ok((message, letter)) => (relay.send(&message).await?.err(), Some(letter)),
                Err(failure) => (Some(failure.into()), None),
            };
            if let Some(SendError {
                failure,
                reply_code,
            }) = error
            {
                warn!(request = %notice.request.id, error = %failure, reply_code, "failed to send a letter");
            }
            results.push(NoticeResult {
                content,
                portal_url: composer.portal_url.clone(),
                ..to_result(notice, error)
            });
        }
        relay.disconnect().await;
        Ok(())
    }
}

fn to_result(notice: &ClaimedNotice, error: Option<SendError>) -> NoticeResult {
    NoticeResult {
        request: notice.request.id,
        letter: notice.letter,
        state: match error {
            None => NoticeState::Accepted,
            Some(error) if error.failure.is_permanent() => NoticeState::Failed,
            Some(_) => NoticeState::Queued,
        },
        failure: error.map(|error| error.failure),
        reply_code: error.and_then(|error| error.reply_code),
        content: None,
        portal_url: None,
    }
}
