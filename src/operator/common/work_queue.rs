//! Schedules the reconciliations of one controller.
//!
//! An object is queued at most once and is never reconciled twice at the same time. Each
//! [`Priority`] is served in FIFO order and has its own concurrency limit, so a failure overtakes
//! the waiting resyncs, and no priority starves.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kube::ResourceExt;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::Instrument as _;

use super::context::reconcile_span;
use super::lock;

/// How long other reconciliations wait for urgent ones, with which they compete for the API server.
const MAX_YIELD: Duration = Duration::from_secs(1);

/// The namespace and name of an object.
pub type ObjectKey = (String, String);

#[must_use]
pub fn object_key(object: &impl ResourceExt) -> ObjectKey {
    (object.namespace().unwrap_or_default(), object.name_any())
}

/// Why an object is reconciled, from the highest priority to the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The first change to a settled object, such as the failure of a pod.
    Urgent,
    /// A further change, a change to the topology, a retry or a timer.
    Converging,
    /// A resync.
    Routine,
}

/// One reconciliation.
#[derive(Clone, Debug)]
pub struct Job {
    pub key: ObjectKey,
    pub priority: Priority,
    /// Whether the object existed at startup and has not been reconciled since.
    pub is_initial: bool,
}

/// When to reconcile an object again if nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requeue {
    /// At the next resync. The caches show that the object needs no write: it is *settled*.
    Settled,
    /// At the next resync.
    Resync,
    After(Duration),
    /// After a delay, as if this reconciliation had not happened.
    Deferred(Duration),
    Never,
}

/// The timing and the concurrency of one controller.
#[derive(Clone, Copy, Debug)]
pub struct QueueConfig {
    /// The controller's name in logs.
    pub controller: &'static str,
    /// The log field for the name of the reconciled object.
    pub name_field: &'static str,
    /// The delay that batches a burst of changes into one reconciliation.
    pub debounce: Duration,
    pub resync_interval: Duration,
    /// The maximum number of running reconciliations for each [`Priority`], including those of
    /// higher priorities. Each priority can always use a quarter of its limit.
    pub limits: [usize; 3],
}

#[derive(Default)]
struct Entry {
    /// The pending request. It enters its lane only while the object is not being reconciled.
    waiting: Option<(Priority, Instant)>,
    running: bool,
    settled: bool,
}

#[derive(Default)]
struct Schedule {
    entries: HashMap<ObjectKey, Entry>,
    /// The waiting objects of each priority, by due time.
    lanes: [BTreeSet<(Instant, ObjectKey)>; 3],
    running: [usize; 3],
    /// The objects that existed at startup and have not been reconciled since.
    initial: BTreeSet<ObjectKey>,
    /// `None` until the controller runs.
    config: Option<QueueConfig>,
}

impl Schedule {
    /// Requests a reconciliation. Never postpones or demotes an earlier request.
    fn request(&mut self, key: ObjectKey, mut priority: Priority, mut due: Instant) {
        let entry = self.entries.entry(key.clone()).or_default();
        if let Some((old_priority, old_due)) = entry.waiting {
            self.lanes[old_priority as usize].remove(&(old_due, key.clone()));
            (priority, due) = (priority.min(old_priority), due.min(old_due));
        }
        if !entry.settled {
            priority = priority.max(Priority::Converging);
        }
        entry.waiting = Some((priority, due));
        if !entry.running {
            self.lanes[priority as usize].insert((due, key));
        }
    }

    /// Returns the earliest start time of each priority that has spare capacity.
    fn startable(&self, limits: [usize; 3]) -> impl Iterator<Item = (Priority, Instant)> {
        let priorities = [Priority::Urgent, Priority::Converging, Priority::Routine];
        let urgent = Priority::Urgent as usize;
        let has_urgent_work = self.running[urgent] > 0 || !self.lanes[urgent].is_empty();
        priorities.into_iter().filter_map(move |priority| {
            let lane = priority as usize;
            let running: usize = self.running[..=lane].iter().sum();
            let (due, _) = self.lanes[lane].first()?;
            let start = if has_urgent_work && lane != urgent {
                *due + MAX_YIELD
            } else {
                *due
            };
            (self.running[lane] < limits[lane].div_ceil(4) || running < limits[lane])
                .then_some((priority, start))
        })
    }

    fn start_next(&mut self, limits: [usize; 3], now: Instant) -> Option<Job> {
        let (priority, _) = self.startable(limits).find(|(_, due)| *due <= now)?;
        let (_, key) = self.lanes[priority as usize].pop_first()?;
        let entry = self.entries.get_mut(&key)?;
        (entry.waiting, entry.running) = (None, true);
        self.running[priority as usize] += 1;
        Some(Job {
            is_initial: self.initial.contains(&key),
            key,
            priority,
        })
    }

    fn finish(&mut self, job: &Job, requeue: Requeue, now: Instant, resync_at: Instant) {
        self.running[job.priority as usize] -= 1;
        if !matches!(requeue, Requeue::Deferred(_)) {
            self.initial.remove(&job.key);
        }
        let requested_meanwhile = self.entries.remove(&job.key).and_then(|e| e.waiting);
        if requeue == Requeue::Settled {
            self.entries.entry(job.key.clone()).or_default().settled = true;
        }
        let next = match requeue {
            Requeue::Settled | Requeue::Resync => Some((Priority::Routine, resync_at)),
            Requeue::After(delay) => Some((Priority::Converging, now + delay)),
            Requeue::Deferred(delay) => Some((job.priority, now + delay)),
            Requeue::Never => None,
        };
        for (priority, due) in requested_meanwhile.into_iter().chain(next) {
            self.request(job.key.clone(), priority, due);
        }
    }
}

/// Returns the time until an object's next resync. Each object has a fixed offset within the
/// interval, which spreads the resyncs evenly.
fn resync_delay(key: &ObjectKey, interval: Duration, uptime: Duration) -> Duration {
    let offset = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
    let elapsed = (uptime.as_nanos() + u128::from(offset)) % interval.as_nanos();
    interval - Duration::from_nanos(u64::try_from(elapsed).unwrap_or_default())
}

/// The queue of one controller. Clones share the same state.
#[derive(Clone, Default)]
pub struct WorkQueue {
    schedule: Arc<Mutex<Schedule>>,
    requested: Arc<Notify>,
}

impl WorkQueue {
    /// Requests a reconciliation. [`Priority::Urgent`] applies only if the object is settled.
    pub fn add(&self, key: ObjectKey, priority: Priority) {
        let mut schedule = lock(&self.schedule);
        if let Some(config) = schedule.config {
            schedule.request(key, priority, Instant::now() + config.debounce);
            self.requested.notify_one();
        } else {
            schedule.initial.insert(key);
        }
    }

    /// Requests the last reconciliation of a deleted object. A replica that is not the leader
    /// forgets the object instead.
    pub fn add_deleted(&self, key: ObjectKey) {
        if lock(&self.schedule).config.is_some() {
            self.add(key, Priority::Converging);
        } else {
            lock(&self.schedule).initial.remove(&key);
        }
    }

    /// Reconciles the queued objects. Dropping the future aborts all running reconciliations.
    pub async fn run<F>(&self, config: QueueConfig, reconcile: impl Fn(Job) -> F)
    where
        F: Future<Output = Requeue> + Send + 'static,
    {
        let started_at = Instant::now();
        {
            let mut schedule = lock(&self.schedule);
            schedule.config = Some(config);
            for key in schedule.initial.clone() {
                schedule.request(key, Priority::Routine, started_at);
            }
        }
        let (mut tasks, mut starting) = (JoinSet::new(), true);
        loop {
            if starting && lock(&self.schedule).initial.is_empty() {
                starting = false;
                tracing::info!(
                    controller = config.controller,
                    "finished the initial reconciliation"
                );
            }
            for job in std::iter::from_fn(|| {
                lock(&self.schedule).start_next(config.limits, Instant::now())
            }) {
                let span = reconcile_span(config.name_field, &job.key);
                let work = reconcile(job.clone()).instrument(span);
                tasks.spawn(async move { (job, work.await) });
            }
            let next_due = lock(&self.schedule)
                .startable(config.limits)
                .map(|(_, due)| due)
                .min();
            tokio::select! {
                () = self.requested.notified() => {}
                () = tokio::time::sleep_until(next_due.unwrap_or(started_at)), if next_due.is_some() => {}
                Some(finished) = tasks.join_next() => match finished {
                    Ok((job, requeue)) => {
                        let now = Instant::now();
                        let resync_at = now + resync_delay(&job.key, config.resync_interval, now - started_at);
                        lock(&self.schedule).finish(&job, requeue, now, resync_at);
                    }
                    Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                    // The runtime is shutting down.
                    Err(_) => return,
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: [usize; 3] = [4, 3, 2];
    const MINUTE: Duration = Duration::from_secs(60);

    fn key(number: u32) -> ObjectKey {
        ("ns".into(), number.to_string())
    }

    fn start_all(schedule: &mut Schedule, now: Instant) -> Vec<Job> {
        std::iter::from_fn(|| schedule.start_next(LIMITS, now)).collect()
    }

    /// Returns a schedule of settled objects whose resync is due at `resync_at`.
    fn settled(count: u32, now: Instant, resync_at: Instant) -> Schedule {
        let mut schedule = Schedule::default();
        for number in 0..count {
            schedule.request(key(number), Priority::Routine, now);
            let job = schedule.start_next(LIMITS, now).unwrap();
            schedule.finish(&job, Requeue::Settled, now, resync_at);
        }
        schedule
    }

    #[test]
    fn failure_overtakes_waiting_resyncs() {
        let now = Instant::now();
        let mut schedule = settled(9, now, now + MINUTE);
        assert_eq!(start_all(&mut schedule, now + MINUTE).len(), 2);
        schedule.request(key(8), Priority::Urgent, now + MINUTE);
        let started = start_all(&mut schedule, now + MINUTE);
        assert_eq!(
            started.iter().map(|job| &job.key).collect::<Vec<_>>(),
            [&key(8)]
        );
    }

    #[test]
    fn failures_are_limited_and_do_not_starve_resyncs() {
        let now = Instant::now();
        let mut schedule = settled(9, now, now + MINUTE);
        (0..6).for_each(|number| schedule.request(key(number), Priority::Urgent, now));
        start_all(&mut schedule, now + MINUTE);
        assert_eq!(schedule.running, [4, 0, 0]);
        start_all(&mut schedule, now + MINUTE + MAX_YIELD);
        assert_eq!(schedule.running, [4, 0, 1]);
    }

    #[test]
    fn follow_up_waits_for_the_remaining_failures() {
        let now = Instant::now();
        let mut schedule = settled(2, now, now + MINUTE);
        (0..2).for_each(|number| schedule.request(key(number), Priority::Urgent, now));
        for (job, follow_ups) in start_all(&mut schedule, now).iter().zip([0, 2]) {
            schedule.finish(job, Requeue::After(Duration::ZERO), now, now + MINUTE);
            assert_eq!(start_all(&mut schedule, now).len(), follow_ups);
        }
    }

    #[test]
    fn change_during_reconciliation_waits_and_is_urgent_only_if_nothing_was_written() {
        for (requeue, expected) in [
            (Requeue::Settled, Priority::Urgent),
            (Requeue::Resync, Priority::Converging),
            (Requeue::Never, Priority::Converging),
        ] {
            let now = Instant::now();
            let mut schedule = settled(1, now, now);
            let job = schedule.start_next(LIMITS, now).unwrap();
            schedule.request(key(0), Priority::Urgent, now);
            assert!(schedule.start_next(LIMITS, now).is_none());
            schedule.finish(&job, requeue, now, now + MINUTE);
            let job = schedule.start_next(LIMITS, now).unwrap();
            assert_eq!(job.priority, expected);
            schedule.finish(&job, Requeue::Never, now, now);
            assert!(schedule.entries.is_empty() && schedule.startable(LIMITS).next().is_none());
        }
    }

    #[test]
    fn resyncs_are_spread_and_one_interval_apart() {
        let first = |number| resync_delay(&key(number), MINUTE, Duration::ZERO);
        let seconds: BTreeSet<u64> = (0..1000).map(|number| first(number).as_secs()).collect();
        assert_eq!(seconds, (0..60).collect());
        assert_eq!(resync_delay(&key(7), MINUTE, first(7)), MINUTE);
    }
}
