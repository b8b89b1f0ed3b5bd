//! Detects a store's residency violations from the observed state.
//!
//! Each instance and volume is classified as compliant, violating, temporarily tolerated, or in a
//! location that cannot be verified. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::Outside;
use crate::common::pods::pod_ready;
use crate::common::selectors;
use crate::store::elsewhere;
use crate::store::lifecycle::entry;
use crate::store::observe::Observed;
use crate::store::tolerated_copies::Tolerated;
use crate::store::validate::Lawful;
use domicile_api::privacy_data_store::{Durability, InstanceElsewhere};
use domicile_api::residency_policy::Data;
use domicile_api::{labels, names};
use domicile_rules::residency::violations::{Finder, Standing};

/// Checks the instances and volumes of one store against its residency policy.
struct Search<'a> {
    observed: &'a Observed,
    lawful: &'a Lawful,
    primary: Option<&'a str>,
    finder: Finder<'a>,
    alone: bool,
}

impl Search<'_> {
    /// Returns the data categories under which an instance may be permitted in its location.
    fn kinds(&self, name: &str) -> &'static [Data] {
        if Some(name) == self.primary {
            &[Data::Primary]
        } else if self.alone {
            // The instance is either about to become the primary or a standby that is being
            // removed.
            &[Data::Primary, Data::Standby]
        } else {
            &[Data::Standby]
        }
    }

    /// Applies `check` to each data category of the instance. The instance is a violation only if
    /// every category is.
    fn judged(&self, name: &str, judge: impl Fn(Data) -> Standing) -> Standing {
        let mut verdict = Standing::Within;
        for data in self.kinds(name) {
            verdict = judge(*data);
            if !matches!(verdict, Standing::Outside(_)) {
                break;
            }
        }
        verdict
    }

    /// Describes the location of an instance's volume if it is known to violate the policy.
    fn lies(&self, name: &str) -> Option<String> {
        let affinity = self.observed.volumes.get(name)?.affinity.as_ref()?;
        self.judged(name, |data| self.finder.reached_by(affinity, data))
            .outside()
    }

    /// Returns whether an instance's volume could be anywhere. Without node affinity its location
    /// is unknown, because some storage systems keep blocks on other nodes.
    fn says_nothing(&self, name: &str) -> bool {
        let volume = self.observed.volumes.get(name);
        volume.is_some_and(|v| !v.gone && v.affinity.is_none() && !v.vouched)
    }

    /// Returns the reason why the region in which a PVC was created is no longer permitted, if any.
    fn refused(&self, name: &str, region: Option<&String>) -> Option<String> {
        let region = region?;
        let check = |data| match self.lawful.permissions.check(data, region) {
            Ok(()) => Standing::Within,
            Err(refusal) => Standing::Outside(refusal.to_string()),
        };
        self.judged(name, check).outside()
    }
}

impl Outside {
    /// Finds the residency violations of the observed store.
    #[must_use]
    pub fn of(observed: &Observed, lawful: &Lawful, primary: Option<&str>, now: Timestamp) -> Self {
        let search = Search {
            observed,
            lawful,
            primary,
            finder: Finder {
                permissions: &lawful.permissions,
                regions: observed.regions.iter().map(AsRef::as_ref).collect(),
                nodes: &observed.nodes,
            },
            alone: observed.store.spec.instances_everywhere() < 2,
        };
        let store = observed.store.name_any();
        let mut found = Self {
            primary: primary.map(str::to_owned),
            ..Self::default()
        };
        let mut stayed = BTreeMap::new();
        let mut bound = BTreeSet::new();
        for pod in &observed.pods {
            let name = pod.name_any();
            // A user's own pod may also carry the store label.
            if names::slot(&store, &name).is_none() {
                continue;
            }
            let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
            let Some(node) = node.filter(|n| !n.is_empty()) else {
                continue;
            };
            match search.judged(&name, |data| search.finder.on(node, data)) {
                Standing::Outside(words) => {
                    let words = format!("{name} is on {words}");
                    let all = if search.finder.has_stayed(node, &selectors::required_by(pod)) {
                        &mut stayed
                    } else {
                        &mut found.running
                    };
                    all.insert(name.clone(), words);
                }
                Standing::Unknown(words) => {
                    found.unsure.push(format!("{name} is bound to {words}"));
                }
                Standing::Within => {
                    if let Some(words) = search.lies(&name) {
                        let words = format!("the volume of {name} is on {words}");
                        found.running.insert(name.clone(), words);
                    } else if search.says_nothing(&name) {
                        found.unsure.push(format!(
                            "the location of the volume of {name} is unknown because it has no node affinity: if volumes of its \
                             StorageClass stay in the region of their node, annotate the StorageClass with {}=true",
                            labels::STAYS_IN_REGION
                        ));
                    }
                }
            }
            bound.insert(name);
        }
        found.tolerated = Tolerated::of(observed, lawful, primary, &mut found.running, stayed, now);
        let word = observed.store.annotations().get(labels::STOP_OUTSIDE);
        if word.is_some_and(|w| w.trim() == found.word()) {
            found.confirmed = true;
            found.running.append(&mut found.tolerated.take());
        }
        found.stops_the_store = found.stops(observed, lawful, primary);
        found.held_back = observed.held_back && found.stops_the_store && !found.confirmed;
        for claim in &observed.claims {
            let name = claim.name_any();
            if names::slot(&store, &name).is_none() || bound.contains(&name) {
                continue;
            }
            let refused = search.refused(&name, claim.labels().get(labels::REGION));
            if let Some(words) = search.lies(&name) {
                let words = format!("PVC {name} is retained on {words}");
                found.kept.insert(name.clone(), words);
                found.out_of_reach.insert(name);
            } else if let Some(refusal) = refused {
                let words = format!(
                    "PVC {name} is retained in violation of the residency policy: {refusal}"
                );
                found.kept.insert(name, words);
            }
        }
        found.strangers = strangers(observed);
        found.unsure.sort();
        found
    }

    /// Returns whether stopping the violating instances would take down a store whose primary is
    /// running.
    fn stops(&self, observed: &Observed, lawful: &Lawful, primary: Option<&str>) -> bool {
        let Some(primary) = primary.filter(|_| !self.running.is_empty()) else {
            return false;
        };
        // Readiness is ignored, so that a store whose stop is deferred by the rate limit is not
        // stopped merely because it fails a probe.
        let runs = |pod: &&Pod| {
            let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
            pod.metadata.deletion_timestamp.is_none() && node.is_some_and(|n| !n.is_empty())
        };
        let mut living = observed.pods.iter().filter(runs);
        living.any(|p| p.name_any() == primary)
            && !takes_writes(observed, lawful, primary, |name| {
                !self.running.contains_key(name)
            })
    }
}

/// Returns whether the store would accept writes with only the instances for which `remains` is
/// true. That requires enough ready instances for a commit, including one that is or may become the
/// primary.
pub(in crate::store) fn takes_writes(
    observed: &Observed,
    lawful: &Lawful,
    primary: &str,
    stay: impl Fn(&str) -> bool,
) -> bool {
    let total = observed.store.spec.instances_everywhere();
    let total = usize::try_from(total).unwrap_or(0);
    let needed = if observed.store.spec.durability == Durability::Required && total > 1 {
        // The synchronous standbys that a commit waits for, plus the primary.
        total / 2 + 1
    } else {
        1
    };
    let ready = |pod: &&Pod| {
        let name = pod.name_any();
        stay(&name)
            && pod_ready(Some(pod))
            && entry(observed, &name).is_some_and(|e| e.ready == Some(true))
    };
    let staying: Vec<&Pod> = observed.pods.iter().filter(ready).collect();
    let permits = |region: &str| lawful.permissions.permits(Data::Primary, region);
    let far: Vec<_> = elsewhere::serving(&observed.store).collect();
    let leads =
        |e: &&InstanceElsewhere| e.name == primary || e.region.as_deref().is_some_and(permits);
    staying.len() + far.len() >= needed
        && (far.iter().any(leads)
            || staying.iter().any(|pod| {
                let region = pod.labels().get(labels::REGION);
                pod.name_any() == primary || region.is_some_and(|r| permits(r))
            }))
}

/// Describes the unauthorized replication clients that the running instances report.
fn strangers(observed: &Observed) -> Vec<String> {
    let entries = observed.store.status.iter().flat_map(|s| &s.instances);
    entries
        .filter(|e| observed.pods.iter().any(|p| p.name_any() == e.name))
        .flat_map(|e| {
            e.strangers
                .iter()
                .map(|words| format!("{words}; {} disconnects this replication client", e.name))
        })
        .collect()
}
