//! The NATS JetStream connector, which erases and exports a stream's messages by their NATS
//! subjects.
//!
//! The server overwrites messages that are deleted individually, but leaves purged messages in its
//! files. The connector therefore prefers deletion if the stream allows it. It never reads from a
//! mirror that has stopped following its origin.

mod address;
mod calls;
mod connection;
mod exporting;
mod rules;
mod stream;
mod subjects;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use jiff::Timestamp;
use serde_json::{Map, json};
use tokio::sync::Mutex;

use self::calls::Erased;
use self::connection::Connection;
use self::stream::{Left, Stream};
use self::subjects::{Filters, Subjects, matches};
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, declared_residue, residue_or_default,
};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;

/// Maximum number of data subjects that are processed concurrently. Each may hold one message in
/// memory.
const AT_ONCE: usize = 16;
/// Up to this many wildcard filters are sent to the server individually. With more, the stream's
/// subjects are listed and matched locally, because the server scans all subjects for each wildcard
/// filter.
const FEW: usize = 4;
/// The evidence key for the time of the erasure.
const ERASED_AT: &str = "erasedAt";

/// The connector for one JetStream stream.
pub struct Nats {
    /// The directory with `url` and, optionally, `ca.crt`.
    credentials: PathBuf,
    stream: Arc<str>,
    /// The streams that the workflow also erases from.
    listed: Vec<String>,
    subjects: Subjects,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Mutex<Option<Connection>>,
    prober: Mutex<Option<Connection>>,
}

/// A data subject's NATS subject filters, or the error that prevented building them.
type Person = Result<Filters, TargetError>;

impl Nats {
    /// Creates the connector without connecting. Fails if a subject template is invalid.
    pub fn new(
        target: &Target,
        stream: &str,
        subjects: &[String],
        listed: &[String],
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            credentials: credentials.join(&target.name),
            stream: stream.into(),
            listed: listed.to_vec(),
            subjects: Subjects::parse(subjects, target.system.required())?,
            residue: declared_residue(target),
            limits,
            eraser: Mutex::new(None),
            prober: Mutex::new(None),
        })
    }

    /// Takes the cached connection out of `slot`, or connects, and then fetches and validates the
    /// stream's current state.
    async fn open(&self, slot: &mut Option<Connection>) -> Result<(Connection, Stream), TargetError> {
        let mut kept = slot.take().filter(Connection::is_whole);
        loop {
            let fresh = kept.is_none();
            let connection = match kept.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            match connection.about().await {
                Ok(stream) => {
                    self.check_subjects(&stream)?;
                    stream.check_current()?;
                    return Ok((connection, stream));
                }
                // The server may have restarted since the last use.
                Err(e) if !fresh && e.reason == FailureReason::Unreachable => {}
                Err(e) => return Err(e),
            }
        }
    }

    /// Fails if a rule's subject cannot occur in the stream, because every data subject would then
    /// appear to be erased.
    fn check_subjects(&self, stream: &Stream) -> Result<(), TargetError> {
        let Some(kept) = stream.kept_subjects() else {
            return Ok(());
        };
        // Messages from other streams keep their original subjects.
        if stream.origins().next().is_some() {
            return Ok(());
        }
        match self.subjects.untaken(&kept) {
            None => Ok(()),
            Some(subject) => Err(TargetError::new(
                FailureReason::Missing,
                format!(
                    "the NATS subject {subject} matches none of the subjects of stream {} ({}); correct it in the workflow",
                    self.stream,
                    kept.join(", ")
                ),
            )),
        }
    }

    /// Builds each data subject's filters. If the batch has many wildcard filters, replaces them
    /// with the matching subjects that exist.
    async fn people(
        &self,
        connection: &Connection,
        subjects: &[Subject<'_>],
    ) -> Result<Vec<Person>, TargetError> {
        let of = |subject: &Subject<'_>| self.subjects.of(subject.identifiers);
        let mut people: Vec<Person> = subjects.iter().map(of).collect();
        let rules = self.subjects.rules.iter().enumerate();
        let open: Vec<_> = rules.filter(|(_, rule)| rule.is_open()).collect();
        let is_open = |number: &usize| open.iter().any(|(open, _)| open == number);
        let filters = people.iter().flatten().flatten();
        if filters.filter(|(number, _)| is_open(number)).count() <= FEW {
            return Ok(people);
        }
        for (number, rule) in open {
            let mut whose: HashMap<String, Vec<(usize, String)>> = HashMap::new();
            for (who, filters) in people.iter_mut().enumerate() {
                let Ok(filters) = filters else { continue };
                let all = std::mem::take(filters).into_iter();
                let (by_rule, others): (Filters, _) = all.partition(|(of, _)| *of == number);
                *filters = others;
                for (_, filter) in by_rule {
                    let same = whose.entry(rule.key(&filter)).or_default();
                    same.push((who, filter));
                }
            }
            let show = |subject: &str| {
                for (who, filter) in whose.get(&rule.key(subject)).into_iter().flatten() {
                    if matches(filter, subject)
                        && let Some(Ok(filters)) = people.get_mut(*who)
                    {
                        filters.insert((number, subject.to_owned()));
                    }
                }
            };
            connection.subjects(&rule.everybody, show).await?;
        }
        Ok(people)
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let mut slot = self.eraser.lock().await;
        let (connection, stream) = self.open(&mut slot).await?;
        let means = stream.means()?;
        let people = self.people(&connection, subjects).await?;
        let rules = self.subjects.rules.len();
        let work = people.into_iter().map(|person| {
            let connection = connection.clone();
            async move {
                let mut by_rule = vec![Erased::default(); rules];
                for (number, filter) in person? {
                    let erased = connection.erase(&filter, means).await;
                    let some = by_rule.iter().any(|erased| erased.all() > 0);
                    let erased = erased.map_err(|f| if some { f.mark_maybe_applied() } else { f })?;
                    if let Some(of) = by_rule.get_mut(number) {
                        of.deleted += erased.deleted;
                        of.purged += erased.purged;
                    }
                }
                Ok(by_rule)
            }
            .boxed()
        });
        // Some messages may have been erased before the error.
        let erased = each(work.collect()).await.map_err(TargetError::mark_maybe_applied)?;
        keep(&mut slot, connection, &erased);
        let evidence = |by_rule: Vec<Erased>| self.evidence(&by_rule, &stream);
        Ok(erased.into_iter().map(|e| e.map(evidence)).collect())
    }

    fn evidence(&self, by_rule: &[Erased], stream: &Stream) -> Evidence {
        let rules = self.subjects.rules.iter().zip(by_rule);
        let messages: Map<_, _> = rules
            .map(|(rule, erased)| (rule.text.clone(), json!(erased.all())))
            .collect();
        let mut evidence = Map::new();
        evidence.insert("messages".into(), messages.into());
        let found = by_rule.iter().any(|erased| erased.all() > 0);
        evidence.insert(Evidence::FOUND.into(), json!(found));
        evidence.insert(ERASED_AT.into(), json!(Timestamp::now()));
        if stream.has_files() && by_rule.iter().any(|erased| erased.purged > 0) {
            let words = "purged messages were not overwritten; their bytes remain until JetStream removes the stream's file blocks \
                that hold them";
            evidence.insert("bytes".into(), json!(words));
        }
        Evidence(evidence)
    }

    async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let mut slot = self.prober.lock().await;
        let (connection, stream) = self.open(&mut slot).await?;
        let people = self.people(&connection, subjects).await?;
        let work = people.into_iter().map(|person| {
            let connection = connection.clone();
            async move {
                for (_, filter) in person? {
                    if connection.has(&filter).await? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            .boxed()
        });
        let there = each(work.collect()).await?;
        keep(&mut slot, connection, &there);
        let answers = there.into_iter().enumerate().map(|(place, there)| {
            if there? {
                return Ok(Presence::Present);
            }
            self.absent(&stream, erased.get(place))
        });
        Ok(answers.collect())
    }

    /// Builds the probe result for a data subject without matching messages.
    fn absent(&self, stream: &Stream, erased: Option<&Evidence>) -> Result<Presence, TargetError> {
        let now = Timestamp::now();
        let at = erased.and_then(|e| e.0.get(ERASED_AT)?.as_str()?.parse().ok());
        let since = at.map(|at: Timestamp| {
            let since = now.duration_since(at);
            Duration::try_from(since).unwrap_or_default()
        });
        let mut said = Map::new();
        said.insert("readAt".into(), json!(now));
        let files = if stream.has_files() {
            "files"
        } else {
            "memory"
        };
        said.insert("storage".into(), json!(files));
        if stream.replicas() > 0 {
            let (all, behind) = (stream.replicas(), stream.behind());
            let replicas = json!({"haveIt": all - behind, "awayOrBehind": behind});
            said.insert("replicas".into(), replicas);
        }
        let bounded = match stream.left(since) {
            Left::Unknown => {
                let words = "failed to verify the erasure: the time of the erasure was not recorded. The stream's files, replicas or \
                 sources may still hold the erased messages, so the erasure must be repeated";
                return Err(TargetError::new(FailureReason::Protocol, words));
            }
            Left::Returning(again) => {
                let evidence = Evidence(said);
                return Ok(Presence::NotDurable { evidence, retry_after: again });
            }
            Left::Nothing => None,
            Left::Copies => Some(residue_or_default(self.residue, &mut said).expires_at(now)),
        };
        let evidence = Evidence(said);
        Ok(Presence::Absent { evidence, residue_until: bounded })
    }

    /// Applies the timeout for a whole operation.
    async fn within<T>(
        &self,
        work: impl Future<Output = Result<T, TargetError>>,
    ) -> Result<T, TargetError> {
        let done = tokio::time::timeout(self.limits.operation, work).await;
        done.unwrap_or_else(|_| {
            let words = format!(
                "timed out after {}s searching the JetStream stream; use NATS subjects without wildcards where possible",
                self.limits.operation.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, words).mark_maybe_applied())
        })
    }
}

/// Runs the tasks with bounded concurrency, and returns their results in order. Stops at the first
/// error that affects the whole target.
async fn each<T>(
    work: Vec<BoxFuture<'static, Result<T, TargetError>>>,
) -> Result<Vec<Result<T, TargetError>>, TargetError> {
    let mut answers = Vec::with_capacity(work.len());
    let mut running = futures::stream::iter(work).buffered(AT_ONCE);
    while let Some(answer) = running.next().await {
        match answer {
            Err(failure) if failure.reason.is_target_wide() => return Err(failure),
            answer => answers.push(answer),
        }
    }
    Ok(answers)
}

/// Caches a connection, unless a request was denied. The permission may be granted later, but this
/// connection would remember the denial.
fn keep<T>(slot: &mut Option<Connection>, connection: Connection, answers: &[Result<T, TargetError>]) {
    let refused = |a: &Result<T, TargetError>| a.as_ref().is_err_and(|f| f.reason == FailureReason::Refused);
    if !answers.iter().any(refused) {
        *slot = Some(connection);
    }
}

impl Connector for Nats {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.within(self.erase_all(subjects)).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.within(self.probe_all(subjects, erased)).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.within(self.export_all(subject, to)).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.look_at_rules().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
