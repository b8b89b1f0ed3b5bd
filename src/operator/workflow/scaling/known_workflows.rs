//! Caches the latest scaling decision of each workflow for reconciliation and metrics, and detects
//! the changes that must be reported.
//!
//! The cache holds no personal data.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use kube::ResourceExt;

use super::reasons;
use super::scale::Scaled;
use domicile_api::RightsWorkflow;
use domicile_rules::scaling::{Doubt, Outlook, Pool, Reason, WantedWorkers};

/// The number of consecutive failed reads after which the backlog counts as unknown. Fewer are
/// tolerated because a failover takes about a second.
const FORGIVEN: u32 = 3;
/// How long a forecast of missed deadlines or a scaling reason is kept before it is replaced. This
/// prevents flapping near a threshold.
const CALM: Duration = Duration::from_secs(60);

/// The scaling decision for one region's workers.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolStanding {
    pub found: Pool,
    pub wish: WantedWorkers,
    /// The result of applying the decision.
    pub scaled: Scaled,
}

/// The scaling decision for all workers of a workflow.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkflowStanding {
    /// One entry for each region whose Deployment exists.
    pub pools: Vec<PoolStanding>,
    /// The forecast of missed deadlines. `None` if unknown.
    pub outlook: Option<Outlook>,
    /// Why the backlog is unknown, if it is.
    pub doubt: Option<Doubt>,
}

/// A workflow's latest scaling decision, with explanations for the status.
#[derive(Clone, Debug, PartialEq)]
pub struct ExplainedStanding {
    pub standing: WorkflowStanding,
    /// The explanation of each region's worker count. It is updated only when the count or the kind
    /// of reason changes, so that the numbers in it stay stable between reads.
    pub reasons: HashMap<String, String>,
}

/// The reported explanation of a region's worker count.
struct Why {
    workers: u32,
    kind: Discriminant<Reason>,
    at: Instant,
    words: String,
}

#[derive(Default)]
struct Entry {
    workflow: (String, String),
    twin: bool,
    standing: WorkflowStanding,
    reasons: HashMap<String, Why>,
    vain: u32,
    late: Option<(Instant, Outlook)>,
}

/// The scaling state of all workflows, by UID.
#[derive(Default)]
pub struct Standings {
    entries: Mutex<HashMap<String, Entry>>,
}

impl Standings {
    fn entries(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a decision, and returns whether the status must be updated.
    pub fn note(&self, uid: &str, workflow: &RightsWorkflow, standing: WorkflowStanding) -> bool {
        let mut entries = self.entries();
        let entry = entries.entry(uid.to_owned()).or_default();
        entry.workflow = (
            workflow.namespace().unwrap_or_default(),
            workflow.name_any(),
        );
        entry.twin = workflow.is_twin();
        entry.take(standing, Instant::now())
    }

    /// Returns the latest decision for a workflow.
    #[must_use]
    pub fn of(&self, uid: Option<&str>) -> Option<ExplainedStanding> {
        let entries = self.entries();
        let entry = entries.get(uid?)?;
        let reasons = entry.reasons.iter();
        Some(ExplainedStanding {
            standing: entry.standing.clone(),
            reasons: reasons
                .map(|(region, why)| (region.clone(), why.words.clone()))
                .collect(),
        })
    }

    /// Returns the state of each workflow with its namespace and name. Shadow workflows are
    /// excluded, because alerts and dashboards aggregate these values.
    #[must_use]
    pub fn all(&self) -> Vec<((String, String), WorkflowStanding)> {
        let entries = self.entries();
        let all = entries.values().filter(|e| !e.twin);
        all.map(|e| (e.workflow.clone(), e.standing.clone()))
            .collect()
    }

    /// Removes the state of a deleted or paused workflow.
    pub fn forget(&self, uid: &str) {
        self.entries().remove(uid);
    }
}

impl Entry {
    fn take(&mut self, mut standing: WorkflowStanding, now: Instant) -> bool {
        self.vain = if standing.doubt.is_some() {
            self.vain.saturating_add(1)
        } else {
            0
        };
        let forgiven = self.vain > 0 && self.vain < FORGIVEN;
        if forgiven {
            // Keep the previous values during a brief outage.
            standing.doubt = self.standing.doubt;
            standing.outlook.clone_from(&self.standing.outlook);
        }
        match &standing.outlook {
            Some(outlook) if outlook.late.steps > 0 => self.late = Some((now, outlook.clone())),
            Some(_) => {
                let late = self.late.take();
                self.late = late.filter(|(at, _)| now.saturating_duration_since(*at) < CALM);
                if let Some((_, late)) = &self.late {
                    standing.outlook = Some(late.clone());
                }
            }
            None => {}
        }
        for pool in &standing.pools {
            let (workers, kind) = (pool.wish.workers, discriminant(&pool.wish.reason));
            let known = self.reasons.get(&pool.wish.region);
            let current = known.is_some_and(|known| {
                let recent = now.saturating_duration_since(known.at) < CALM;
                known.workers == workers && (known.kind == kind || recent || forgiven)
            });
            if !current {
                let why = Why {
                    workers,
                    kind,
                    at: now,
                    words: reasons::why(&pool.wish.reason),
                };
                self.reasons.insert(pool.wish.region.clone(), why);
            }
        }
        let before = std::mem::replace(&mut self.standing, standing);
        notable(&before) != notable(&self.standing)
    }
}

/// Returns the parts of the state that conditions depend on, without the counters that change with
/// every read.
fn notable(standing: &WorkflowStanding) -> impl PartialEq + use<> {
    let pools: Vec<_> = standing
        .pools
        .iter()
        .map(|p| (p.wish.region.clone(), p.wish.workers, p.scaled.clone()))
        .collect();
    let late = standing.outlook.as_ref().map(|o| o.late.steps > 0);
    (pools, late, standing.doubt)
}
