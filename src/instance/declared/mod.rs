//! Creates the databases, roles and extensions that the store's spec declares. Runs on the primary.
//!
//! The work runs in a background task, which the manager's loop only starts and collects. It runs
//! when the spec changes, and periodically, because objects can be dropped with SQL. A run that
//! finds nothing to do costs a few queries, and a store that declares nothing is checked once after
//! each promotion.
//!
//! Nothing is ever dropped, and no statement waits for a standby. One object's failure does not
//! block the others. Errors never include PostgreSQL's message text.

mod databases;
mod extensions;
pub mod roles;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::postgres::session::{Link, Session};
use crate::workflows::PostgresSocket;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{DeclaredRole, declared_fingerprint};
use domicile_shared::tls::Passwords;

/// Interval between runs while the spec is unchanged.
const AGAIN: Duration = Duration::from_secs(60);
/// Interval while an object cannot be created, since a user may have fixed the cause.
const AGAIN_INCOMPLETE: Duration = Duration::from_secs(30);
/// Delay after the first failed run. It doubles with each further failure.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Number of consecutive failures after which the error is reported. A single failure may be caused
/// by a failover.
const TOLD_AFTER: u32 = 3;
const CONNECT: Duration = Duration::from_secs(5);
/// The timeout is long because some extensions create thousands of functions. It is set on the
/// server so that an abandoned statement ends there too.
const OPTIONS: &str = "-c statement_timeout=180s";
/// This limit and the next two come from the schema of the store's status.
const TROUBLES_MAX: usize = 32;
const LEFT_MAX: usize = 64;
const MESSAGE_MAX: usize = 512;

/// The databases, roles and extensions that must exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Reported in the status, so that the operator knows which spec was reconciled. `None` if
    /// nothing is declared.
    fingerprint: Option<String>,
    application: String,
    /// The owner of the application's database, and the default owner of the others.
    owner: String,
    /// The additional databases, each with its explicit owner, if any.
    databases: BTreeMap<String, Option<String>>,
    roles: Vec<DeclaredRole>,
    /// The role passwords that have been mounted so far.
    passwords: Passwords,
    /// The extensions of each database that declares any.
    extensions: BTreeMap<String, Vec<String>>,
}

impl Wanted {
    #[must_use]
    pub fn of(store: &PrivacyDataStore, passwords: &Passwords) -> Self {
        let spec = &store.spec;
        let own = (&spec.database.name, &spec.database.extensions);
        let others = spec.databases.iter().map(|d| (&d.name, &d.extensions));
        let extensions = std::iter::once(own).chain(others);
        let databases = spec.databases.iter();
        let databases = databases.map(|d| (d.name.clone(), d.owner.clone()));
        Self {
            fingerprint: declared_fingerprint(spec),
            application: spec.database.name.clone(),
            owner: spec.database.owner.clone(),
            databases: databases.collect(),
            roles: spec.roles.clone(),
            passwords: passwords.clone(),
            extensions: extensions
                .filter(|(_, all)| !all.is_empty())
                .map(|(name, all)| (name.clone(), all.clone()))
                .collect(),
        }
    }
}

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Found {
    /// One message per missing object, with the cause and the remedy.
    troubles: Vec<String>,
    /// Databases that are no longer declared.
    left: Vec<String>,
    /// Whether a role's password has not been mounted yet.
    waits: bool,
}

/// Schedules the runs and holds the last result. It is discarded when PostgreSQL exits, so that a
/// new primary reconciles again.
#[derive(Debug, Default)]
pub struct DeclaredKeeper {
    done: Option<(Wanted, Instant)>,
    work: Option<(Wanted, AbortOnDropHandle<anyhow::Result<Found>>)>,
    failures: u32,
    not_before: Option<Instant>,
    found: Found,
}

impl DeclaredKeeper {
    /// Returns the fingerprint of the last reconciled spec. Returns `None` while a password is
    /// missing, because that role cannot log in yet.
    #[must_use]
    pub fn fingerprint(&self) -> Option<String> {
        if self.found.waits {
            return None;
        }
        self.done.as_ref()?.0.fingerprint.clone()
    }

    /// Returns the error messages of the last run, truncated to fit the status.
    #[must_use]
    pub fn troubles(&self) -> Vec<String> {
        let troubles = self.found.troubles.iter().take(TROUBLES_MAX);
        troubles
            .map(|words| words.chars().take(MESSAGE_MAX).collect())
            .collect()
    }

    /// Returns the databases that are no longer declared. They are left untouched.
    #[must_use]
    pub fn left(&self) -> Vec<String> {
        self.found.left.iter().take(LEFT_MAX).cloned().collect()
    }

    /// Collects the result of a finished run, and starts the next run if it is due.
    pub fn turn(&mut self, wanted: &Wanted, socket: &PostgresSocket, now: Instant) {
        self.collect(now);
        if self.work.is_none() && self.due(wanted, now) {
            let work = make(wanted.clone(), socket.clone());
            self.work = Some((wanted.clone(), AbortOnDropHandle::new(tokio::spawn(work))));
        }
    }

    fn due(&self, wanted: &Wanted, now: Instant) -> bool {
        if self.not_before.is_some_and(|at| now < at) {
            return false;
        }
        match &self.done {
            None => true,
            Some((done, _)) if done != wanted => true,
            Some(_) if wanted.fingerprint.is_none() => false,
            Some((_, at)) => {
                let complete = self.found.troubles.is_empty();
                let pause = if complete { AGAIN } else { AGAIN_INCOMPLETE };
                now.saturating_duration_since(*at) >= pause
            }
        }
    }

    fn collect(&mut self, now: Instant) {
        let Some((wanted, work)) = self.work.take_if(|(_, work)| work.is_finished()) else {
            return;
        };
        let outcome = match work.now_or_never() {
            Some(Ok(outcome)) => outcome,
            _ => Err(anyhow::anyhow!("the background task exited unexpectedly")),
        };
        match outcome {
            Ok(found) => {
                let new = found.troubles.iter();
                let new = new.filter(|words| !self.found.troubles.contains(words));
                new.for_each(|words| warn!("{words}"));
                self.found = found;
                self.done = Some((wanted, now));
                (self.failures, self.not_before) = (0, None);
            }
            Err(e) => {
                let words =
                    format!("failed to apply the declared roles, databases and extensions: {e:#}");
                let pause = PAUSE.saturating_mul(1 << self.failures.min(8));
                self.not_before = Some(now + pause.min(PAUSE_MAX));
                self.failures = self.failures.saturating_add(1);
                if self.failures == TOLD_AFTER {
                    warn!("{words}");
                }
                if self.failures >= TOLD_AFTER {
                    self.found.troubles = vec![words];
                }
            }
        }
    }
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<Link> {
    let link = Link::connect(&socket.run, socket.port, database, OPTIONS, CONNECT);
    link.await
        .with_context(|| format!("failed to connect to database {database}"))
}

/// Creates the missing objects. Roles come first, because they own the databases.
async fn make(wanted: Wanted, socket: PostgresSocket) -> anyhow::Result<Found> {
    let session = Session::connect(&socket.run, socket.port, "postgres", CONNECT).await?;
    let roles = roles::make(&session, &wanted).await?;
    drop(session);
    let link = connect(&socket, "postgres").await?;
    let mut found = databases::make(&link.client, &wanted).await?;
    drop(link);
    for (database, names) in &wanted.extensions {
        // A database that could not be created has already been reported.
        if *database != wanted.application && !found.there.contains(database) {
            continue;
        }
        match extensions::make(&socket, database, names).await {
            Ok(troubles) => found.troubles.extend(troubles),
            Err(e) => found.troubles.push(format!(
                "failed to create the extensions of database {database}: {e:#}"
            )),
        }
    }
    Ok(Found {
        troubles: [roles.troubles, found.troubles].concat(),
        left: found.left,
        waits: roles.waits,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(fingerprint: Option<&str>) -> Wanted {
        Wanted {
            fingerprint: fingerprint.map(str::to_owned),
            ..Wanted::default()
        }
    }

    #[test]
    fn it_is_looked_at_again_when_the_spec_changes_or_time_has_passed() {
        let begin = Instant::now();
        let (nothing, one) = (wanted(None), wanted(Some("1")));
        let mut keeper = DeclaredKeeper::default();
        assert!(keeper.due(&nothing, begin), "a database may have been removed from the spec");
        keeper.done = Some((nothing.clone(), begin));
        assert!(!keeper.due(&nothing, begin + AGAIN * 9), "an empty spec is not resynced");
        assert!(keeper.due(&one, begin));
        keeper.done = Some((one.clone(), begin));
        assert!(!keeper.due(&one, begin + AGAIN_INCOMPLETE));
        assert!(keeper.due(&one, begin + AGAIN));
        keeper.found.troubles = vec!["a typo".into()];
        assert!(keeper.due(&one, begin + AGAIN_INCOMPLETE));
        keeper.not_before = Some(begin + AGAIN * 2);
        assert!(!keeper.due(&one, begin + AGAIN));
    }
}
