//! Builds the JSON output of `kubectl domicile explain STORE`: the conditions and quorum of a store
//! (a replicated PostgreSQL cluster), and what would happen if an instance, zone or region failed.

use std::collections::BTreeMap;

use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::{
    FailureDomain, REQUEST_ANNOTATIONS, failure_scenarios, is_notable, non_voters, rank_candidates,
};
use crate::availability::has_lost_primary;
use crate::output::condition_json;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{Durability, PrivacyDataStoreStatus};
use domicile_failover::Configuration;
use domicile_operator::store::primary::{self, instance_name};
use domicile_rules::whatif::{CommitStatus, FailureForecast, Voter, quorum_configuration};

/// Returns the explanation of a store. `quorum` is null and `scenarios` is empty until the
/// instances have formed a quorum.
pub(super) fn explanation(store: &PrivacyDataStore) -> Value {
    let store = &store.with_remote_instances();
    let status = store.status.clone().unwrap_or_default();
    let config = quorum_configuration(store);
    let conditions: Vec<Value> = status
        .conditions
        .iter()
        .filter(|c| is_notable(c))
        .map(condition_json)
        .collect();
    let requested = REQUEST_ANNOTATIONS
        .into_iter()
        .filter_map(|name| Some((name, store.annotations().get(name)?)));
    let requested: BTreeMap<_, _> = requested.collect();
    let ready = status.instances.iter().filter(|i| i.ready == Some(true));
    let messages: BTreeMap<_, _> = ready
        .filter_map(|i| Some((&i.name, i.message.as_ref().filter(|m| !m.is_empty())?)))
        .collect();
    let leaving: Vec<&String> = status
        .instances
        .iter()
        .filter(|i| i.leaving == Some(true))
        .map(|i| &i.name)
        .collect();
    let primary = primary::current(store).map(|leader| {
        let instance = status.instances.iter().find(|i| i.name == leader.name);
        let (region, zone) = (
            instance.and_then(|e| e.region.as_ref()),
            instance.and_then(|e| e.zone.as_ref()),
        );
        json!({ "name": leader.name, "term": leader.term, "region": region, "zone": zone })
    });
    let last_failover = status.last_failover.as_ref().map(|failover| {
        let at = failover.promoted_at.as_ref().or(failover.elected_at.as_ref()).map(|at| at.0);
        json!({ "primary": failover.primary, "previousPrimary": failover.previous_primary, "term": failover.term, "reason": failover.reason, "at": at })
    });
    let mut forecasts = Vec::new();
    if let Some(config) = config.as_ref().filter(|_| !has_lost_primary(&status)) {
        for (domain, forecast) in failure_scenarios(&status, config) {
            forecasts.push(scenario_json(
                &status,
                config,
                store.spec.durability,
                domain,
                &forecast,
            ));
        }
    }
    json!({
        "namespace": store.namespace(),
        "name": store.name_any(),
        "conditions": conditions,
        "requestedActions": requested,
        "instanceMessages": messages,
        "leaving": leaving,
        "primary": primary,
        "durability": store.spec.durability,
        "quorum": config.as_ref().map(|config| quorum_json(&status, config)),
        "lastFailover": last_failover,
        "scenarios": forecasts,
    })
}

fn instance_names<'a>(voters: impl IntoIterator<Item = &'a Voter>) -> Vec<&'a str> {
    voters
        .into_iter()
        .map(|voter| instance_name(voter))
        .collect()
}

/// Describes the voters, which elect the primary, and the synchronous standbys. A witness is a
/// voter without data, and `acks` is the number of standbys that a commit waits for.
fn quorum_json(status: &PrivacyDataStoreStatus, config: &Configuration<Voter>) -> Value {
    json!({
        "voters": instance_names(&config.voters),
        "hasWitness": config.witness.is_some(),
        "majority": config.voters.len() / 2 + 1,
        "nonVoters": non_voters(status, config),
        "acks": config.sync.acks,
        "synchronousStandbys": instance_names(&config.sync.members),
        "eligiblePrimaries": instance_names(&config.may_be_primary),
    })
}

/// Describes what would happen if all instances in `domain` failed.
fn scenario_json(
    status: &PrivacyDataStoreStatus,
    config: &Configuration<Voter>,
    durability: Durability,
    domain: FailureDomain<'_>,
    forecast: &FailureForecast,
) -> Value {
    let failure = match domain {
        FailureDomain::Instance(name) => json!({ "scope": "instance", "name": name }),
        FailureDomain::Zone { zone, region } => {
            json!({ "scope": "zone", "name": zone, "region": region })
        }
        FailureDomain::Region(name) => json!({ "scope": "region", "name": name }),
    };
    let (outcome, candidates, commits) = match forecast {
        FailureForecast::PrimarySurvives(commits) => ("primaryUnchanged", Vec::new(), commits),
        FailureForecast::Failover(candidates, commits) => (
            "failover",
            rank_candidates(status, candidates, &config.primary),
            commits,
        ),
        FailureForecast::Unavailable {
            reason,
            may_lose_commits,
        } => {
            let loss = match (*may_lose_commits, durability) {
                (false, _) => "none",
                (true, Durability::Required) => "noneAfterRecovery",
                (true, Durability::Preferred) => "possible",
            };
            return json!({ "failure": failure, "outcome": "unavailable", "message": reason, "commits": "stop", "dataLoss": loss });
        }
    };
    let (commits, missing) = match commits {
        CommitStatus::Acknowledged => ("continue", 0),
        CommitStatus::Blocked(standbys) => ("wait", *standbys),
    };
    json!({
        "failure": failure, "outcome": outcome, "candidates": candidates, "commits": commits, "missingStandbys": missing,
        "dataLoss": "none",
    })
}
