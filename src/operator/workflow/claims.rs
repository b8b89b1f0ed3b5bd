//! Describes the data that a workflow erases, in a form that can be compared with another workflow's.
//! Does no I/O.
//!
//! - [`locations`]: the server and the database of each target
//! - [`recorded`]: the claims that outlive their workflow
//! - [`registry`]: the claims of all workflows

pub mod locations;
pub mod recorded;
pub mod registry;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use self::locations::Locations;
use domicile_api::RightsWorkflow;
use domicile_api::rights_targets::System;
use domicile_api::schema_pattern::matches_wildcards;
use domicile_api::table_name;
use domicile_requests::workflow_file::{Overlap, Workflow, table_digest};

/// A table, collection, index or key pattern.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dataset {
    pub name: String,
    /// The constants to which the rule is limited.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    only: BTreeMap<String, String>,
    /// Whether a SQL rule keeps its rows, so that no foreign key acts on them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    anonymizes: bool,
}

impl Dataset {
    fn new(name: &str, only: &BTreeMap<String, String>) -> Self {
        Self {
            name: name.to_owned(),
            only: only.clone(),
            anonymizes: false,
        }
    }

    /// Returns a table's entry in the `neighbor_tables` of another workflow.
    #[must_use]
    pub fn conceal(&self) -> String {
        let (schema, table) = table_name::split(&self.name);
        table_name::join("", &schema.unwrap_or_default(), &table_digest(&table))
    }

    /// Leaves out the names of the identifiers, which each workflow chooses for itself.
    fn from_pattern(pattern: &str) -> Self {
        let parts = pattern.split('{');
        let literals = parts.map(|part| part.split_once('}').map_or(part, |(_, rest)| rest));
        Self::new(&Vec::from_iter(literals).join("{}"), &BTreeMap::new())
    }
}

/// The data that one target erases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Claim {
    pub target: String,
    /// Each address of the system, with its type and database. Empty if they are unknown.
    addresses: BTreeSet<String>,
    pub is_sql: bool,
    pub datasets: Vec<Dataset>,
}

impl Claim {
    /// Returns `None` for a manual target.
    fn new<Store>(target: &str, system: &System<Store>, locations: &Locations) -> Option<Self> {
        let mut location = locations.get(target).cloned().unwrap_or_default();
        let datasets: Vec<Dataset> = match system {
            System::PostgreSql { erase, .. } | System::MySql { erase, .. } => {
                // A MySQL rule can name any database of the server.
                let default = match system {
                    System::MySql { .. } => std::mem::take(&mut location.database),
                    _ => "public".to_owned(),
                };
                let qualify = |name: &str| match table_name::split(name) {
                    (None, table) => table_name::join("", &default, &table),
                    (Some(_), _) => name.to_owned(),
                };
                let rules = erase.iter();
                rules
                    .map(|rule| Dataset {
                        anonymizes: !rule.clear_columns.is_empty(),
                        ..Dataset::new(&qualify(&rule.table), &rule.only)
                    })
                    .collect()
            }
            System::MongoDb { erase } => erase
                .iter()
                .map(|rule| Dataset::new(&rule.collection, &rule.only))
                .collect(),
            System::OpenSearch { erase } => erase
                .iter()
                .map(|rule| Dataset::new(&rule.index, &rule.only))
                .collect(),
            System::Redis { keys, .. } => keys.iter().map(|k| Dataset::from_pattern(k)).collect(),
            System::Nats {
                stream, subjects, ..
            } => subjects
                .iter()
                .map(|subject| format!("{stream}/{}", subject.replace('>', "*")))
                .map(|pattern| Dataset::from_pattern(&pattern))
                .collect(),
            System::Kafka(kafka) => kafka
                .topics
                .iter()
                .filter_map(|topic| Some(format!("{}/{}", topic.name, topic.key.as_ref()?)))
                .map(|pattern| Dataset::from_pattern(&pattern))
                .collect(),
            System::S3(store) => store
                .prefixes
                .iter()
                .map(|prefix| format!("{prefix}*"))
                .chain(store.objects.iter().cloned())
                .map(|pattern| Dataset::from_pattern(&pattern))
                .collect(),
            System::Webhook(_) => vec![Dataset::from_pattern("eraseUrl")],
            System::Manual(_) => return None,
        };
        let address = |host: &String| format!("{} {host}/{}", system.name(), location.database);
        Some(Self {
            target: target.to_owned(),
            addresses: location.hosts.iter().map(address).collect(),
            is_sql: matches!(system, System::PostgreSql { .. } | System::MySql { .. }),
            datasets,
        })
    }

    #[must_use]
    pub fn has_same_system(&self, other: &Self) -> bool {
        !self.addresses.is_disjoint(&other.addresses)
    }

    /// Returns whether this target erases data that `dataset` of the target `other` selects too.
    #[must_use]
    pub fn erases(&self, other: &Self, dataset: &Dataset) -> bool {
        self.has_same_system(other) && self.selects(dataset)
    }

    fn selects(&self, dataset: &Dataset) -> bool {
        let overlaps = |own: &Dataset| {
            let (a, b) = (own.name.as_str(), dataset.name.as_str());
            let is_same_place = match self.is_sql {
                true => table_name::may_overlap("", a, b),
                false => matches_wildcards(a, b) || matches_wildcards(b, a),
            };
            let mut constants = own.only.iter();
            is_same_place
                && constants
                    .all(|(field, value)| dataset.only.get(field).is_none_or(|v| v == value))
        };
        self.datasets.iter().any(overlaps)
    }
}

/// The data that one workflow erases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims {
    /// According to the spec.
    pub desired: Vec<Claim>,
    /// According to `workflow.json`, which an invalid or paused workflow keeps running.
    pub deployed: Vec<Claim>,
    /// According to the record of the ledger, which gives data up only once it knows the holds on it.
    pub recorded: Vec<Claim>,
    /// The data that the record has given up with holds or opt-outs.
    pub former: Vec<Claim>,
    /// The overlap that `workflow.json` records.
    pub overlap: Option<Overlap>,
    /// Whether workers have stopped erasing because a foreign key leads to another workflow's tables.
    pub has_cascade: bool,
    /// The servers to which workers have logged in, by target name. A URL does not reveal these values.
    pub servers: BTreeMap<String, String>,
}

impl Claims {
    /// `locations` are those of the spec's targets.
    #[must_use]
    pub fn new(
        workflow: &RightsWorkflow,
        locations: &Locations,
        running: Option<&Workflow>,
    ) -> Self {
        let targets = &workflow.spec.targets;
        let desired = targets.iter().filter_map(|target| {
            Claim::new(
                &target.name,
                &target.system(None::<()>, targets)?,
                locations,
            )
        });
        let deployed = running.map(|running| {
            // The file of an earlier release has no locations.
            let mut known = locations.clone();
            known.extend(running.sharing.locations.clone());
            let targets = running.targets.iter();
            targets
                .filter_map(|target| Claim::new(&target.name, &target.system, &known))
                .collect()
        });
        Self {
            desired: desired.collect(),
            deployed: deployed.unwrap_or_default(),
            overlap: running.and_then(|running| running.sharing.overlap),
            ..Self::default()
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &Claim> {
        self.desired.iter().chain(&self.deployed)
    }

    /// Returns the claims to which another workflow must not add an overlap.
    pub fn reserved(&self) -> impl Iterator<Item = &Claim> {
        self.all().chain(&self.recorded)
    }

    /// Returns the claims for which the workflow may have acknowledged a hold or erased data.
    #[must_use]
    pub fn established(&self) -> &[Claim] {
        match self.overlap {
            Some(Overlap::Added) => &[],
            _ => &self.deployed,
        }
    }
}
