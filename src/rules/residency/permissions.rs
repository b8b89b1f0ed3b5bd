//! Resolves the regions that a `ResidencyPolicy` permits for each kind of data (such as primary,
//! standby or backup). A policy names Regions (custom resources that define a location) directly,
//! or by a jurisdiction that Regions declare.
//!
//! Only listed regions are permitted, and an undefined region or jurisdiction never widens the
//! permissions. Only `Export` is unrestricted in a policy that does not list it: it narrows the
//! `Gateway` permit, because gateways serve the exports.
//!
//! The operator, the chart's admission policy and the CLI use the same denial message, which a test
//! against a real API server checks.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::residency_policy::{Basis, Data, NamespaceSelector, ResolvedPermit};
use domicile_api::{Region, ResidencyPolicy, labels};

/// A policy with its jurisdictions resolved against the existing Regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResidencyPermissions {
    /// The policy's name.
    policy: String,
    basis: Basis,
    citation: String,
    /// The names of the permitted Regions, for each kind of data.
    regions: BTreeMap<Data, BTreeSet<String>>,
    /// The regions and jurisdictions that the policy names but no Region defines.
    undefined: BTreeSet<String>,
    /// The permissions of the namespace's own policy, which are an upper bound.
    namespace_limit: Option<Box<ResidencyPermissions>>,
}

/// The policy does not permit a kind of data in a region.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("region {region} is not permitted for {data} by ResidencyPolicy {policy} (basis {basis}{}); permitted for {data}: {}", citation_suffix(.citation), format_regions(.permitted))]
pub struct RegionNotPermittedError {
    pub region: String,
    pub data: Data,
    /// The name of the denying policy.
    pub policy: String,
    /// The kind of obligation behind the policy.
    pub basis: Basis,
    /// The policy's citation, which may be empty.
    pub citation: String,
    /// The regions that are permitted for `data`, sorted.
    pub permitted: Vec<String>,
}

fn citation_suffix(citation: &str) -> String {
    if citation.is_empty() {
        String::new()
    } else {
        format!(": {citation}")
    }
}

fn format_regions(regions: &[String]) -> String {
    if regions.is_empty() {
        "nowhere".to_owned()
    } else {
        regions.join(", ")
    }
}

impl ResidencyPermissions {
    /// Resolves `policy` against the given Regions.
    #[must_use]
    pub fn resolve<'a>(
        policy: &ResidencyPolicy,
        regions: impl IntoIterator<Item = &'a Region>,
    ) -> Self {
        let defined: BTreeMap<&str, &Region> = regions
            .into_iter()
            .filter_map(|r| Some((r.metadata.name.as_deref()?, r)))
            .collect();
        let mut permitted: BTreeMap<Data, BTreeSet<String>> = BTreeMap::new();
        let mut undefined = BTreeSet::new();
        for permit in &policy.spec.permits {
            let set = permitted.entry(permit.data).or_default();
            for name in &permit.regions {
                // An undefined Region stays permitted, so that a policy and its Regions can be
                // applied in any order. No node can be in it, so no data can go there.
                set.insert(name.clone());
                if !defined.contains_key(name.as_str()) {
                    undefined.insert(format!("region {name}"));
                }
            }
            for jurisdiction in &permit.jurisdictions {
                let mut matching = defined
                    .iter()
                    .filter(|(_, r)| r.spec.jurisdictions.contains(jurisdiction))
                    .peekable();
                if matching.peek().is_none() {
                    undefined.insert(format!("jurisdiction {jurisdiction}"));
                }
                set.extend(matching.map(|(name, _)| (*name).to_owned()));
            }
        }
        Self {
            policy: policy.metadata.name.clone().unwrap_or_default(),
            basis: policy.spec.basis,
            citation: policy.spec.citation.clone().unwrap_or_default(),
            regions: permitted,
            undefined,
            namespace_limit: None,
        }
    }

    /// Restricts these permissions to what `limit` also permits.
    #[must_use]
    pub fn limited_by(self, limit: Self) -> Self {
        Self {
            namespace_limit: Some(Box::new(limit)),
            ..self
        }
    }

    /// Returns whether `other` permits everything that this policy permits, ignoring namespace
    /// limits.
    #[must_use]
    pub fn is_subset_of(&self, other: &Self) -> bool {
        self.regions.iter().all(|(data, regions)| {
            regions
                .iter()
                .all(|region| other.policy_permits(*data, region))
        })
    }

    /// Like [`Self::permits`], but ignores the namespace limit.
    fn policy_permits(&self, data: Data, region: &str) -> bool {
        let regions = self.regions.get(&data);
        regions.map_or(data == Data::Export, |regions| regions.contains(region))
    }

    #[must_use]
    pub fn policy_name(&self) -> &str {
        &self.policy
    }

    /// Returns the kind of obligation behind the policy.
    #[must_use]
    pub fn basis(&self) -> Basis {
        self.basis
    }

    /// Returns whether `data` is permitted in `region`.
    #[must_use]
    pub fn permits(&self, data: Data, region: &str) -> bool {
        self.policy_permits(data, region)
            && self
                .namespace_limit
                .as_ref()
                .is_none_or(|c| c.permits(data, region))
    }

    /// Returns the regions that the policy lists for `data`, within the namespace limit.
    pub fn regions(&self, data: Data) -> impl Iterator<Item = &str> {
        self.regions
            .get(&data)
            .into_iter()
            .flatten()
            .map(String::as_str)
            .filter(move |region| {
                self.namespace_limit
                    .as_ref()
                    .is_none_or(|c| c.permits(data, region))
            })
    }

    /// Returns the kinds of data for which the policy has a permit.
    pub fn kinds(&self) -> impl Iterator<Item = Data> {
        self.regions.keys().copied()
    }

    /// Like [`Self::permits`], but returns an error that names the policy, its basis and the
    /// permitted regions.
    pub fn check(&self, data: Data, region: &str) -> Result<(), Box<RegionNotPermittedError>> {
        if self.permits(data, region) {
            return Ok(());
        }
        let permitted_by_policy = self.policy_permits(data, region);
        if let Some(limit) = self
            .namespace_limit
            .as_ref()
            .filter(|_| permitted_by_policy)
        {
            // Name the policy that denies the region, not the one that permits it.
            return limit.check(data, region);
        }
        Err(Box::new(RegionNotPermittedError {
            region: region.to_owned(),
            data,
            policy: self.policy.clone(),
            basis: self.basis,
            citation: self.citation.clone(),
            permitted: self.regions(data).map(str::to_owned).collect(),
        }))
    }

    /// Returns the regions and jurisdictions that the policy names but no Region defines, sorted
    /// and formatted for display.
    pub fn undefined_references(&self) -> impl Iterator<Item = &str> {
        self.undefined.iter().map(String::as_str)
    }

    /// Returns the permits for the policy's status, which admission reads. Includes only Regions
    /// that exist.
    #[must_use]
    pub fn resolved_permits<'a>(
        &self,
        regions: impl IntoIterator<Item = &'a Region>,
    ) -> Vec<ResolvedPermit> {
        let defined: Vec<(&str, &Region)> = regions
            .into_iter()
            .filter_map(|r| Some((r.metadata.name.as_deref()?, r)))
            .collect();
        self.regions
            .iter()
            .map(|(data, permitted)| {
                let existing: BTreeMap<&str, &Region> = defined
                    .iter()
                    .filter(|(name, _)| permitted.contains(*name))
                    .copied()
                    .collect();
                let node_regions: BTreeSet<String> = existing
                    .values()
                    .filter_map(|r| {
                        r.spec
                            .nodes
                            .labels
                            .get(labels::NODE_TOPOLOGY_REGION)
                            .cloned()
                    })
                    .collect();
                ResolvedPermit {
                    data: *data,
                    regions: existing.keys().map(|name| (*name).to_owned()).collect(),
                    node_regions: node_regions.into_iter().collect(),
                }
            })
            .collect()
    }
}

/// Returns the denial message for a store (a PostgreSQL cluster) whose policy permits more than its
/// namespace's policy.
#[must_use]
pub fn exceeds_limit_message(policy: &str, limit_policy: &str, namespace: &str) -> String {
    format!(
        "ResidencyPolicy {policy} permits more than ResidencyPolicy {limit_policy}, which is the limit for namespace {namespace} (set by its \
         label {}): use {limit_policy}, or a policy that is at least as strict",
        labels::RESIDENCY
    )
}

/// Returns whether a namespace with these labels may use a policy with this selector. Without a
/// selector, every namespace may.
#[must_use]
pub fn is_namespace_permitted(
    selector: Option<&NamespaceSelector>,
    labels: &BTreeMap<String, String>,
) -> bool {
    selector.is_none_or(|s| {
        s.match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeCriteria, RegionSpec};
    use domicile_api::residency_policy::{Permit, ResidencyPolicySpec};
    use proptest::prelude::*;

    fn region(name: &str, jurisdictions: &[&str]) -> Region {
        let labels = [(labels::NODE_TOPOLOGY_REGION.to_owned(), format!("{name}-1"))].into();
        Region::new(
            name,
            RegionSpec {
                buckets: None,
                jurisdictions: jurisdictions.iter().map(|&j| j.to_owned()).collect(),
                nodes: NodeCriteria {
                    labels,
                    provider_id_prefix: None,
                    ..NodeCriteria::default()
                },
            },
        )
    }

    fn policy(permits: Vec<Permit>) -> ResidencyPolicy {
        ResidencyPolicy::new(
            "records",
            ResidencyPolicySpec {
                basis: Basis::Contract,
                citation: Some("Annex 2".into()),
                permits,
                namespaces: None,
                on_violation: Default::default(),
            },
        )
    }

    fn permit(data: Data, regions: &[&str], jurisdictions: &[&str]) -> Permit {
        let to_owned = |s: &[&str]| s.iter().map(|&x| x.to_owned()).collect();
        Permit {
            data,
            regions: to_owned(regions),
            jurisdictions: to_owned(jurisdictions),
        }
    }

    #[test]
    fn export_is_restricted_only_by_policies_that_list_it() {
        let resolve = |permits| ResidencyPermissions::resolve(&policy(permits), []);
        let gateway = || permit(Data::Gateway, &["a", "b"], &[]);
        let open = resolve(vec![gateway()]);
        let strict = resolve(vec![gateway(), permit(Data::Export, &["a"], &[])]);
        assert!(open.permits(Data::Export, "b") && !open.permits(Data::Snapshot, "b"));
        assert!(strict.is_subset_of(&open));
        for both in [
            open.clone().limited_by(strict.clone()),
            strict.limited_by(open),
        ] {
            assert!(both.permits(Data::Export, "a"));
            assert_eq!(both.check(Data::Export, "b").unwrap_err().permitted, ["a"]);
        }
    }

    #[test]
    fn error_names_region_policy_basis_and_alternatives() {
        let p = ResidencyPermissions::resolve(
            &policy(vec![permit(Data::Standby, &["us-east", "us-west"], &[])]),
            &[],
        );
        assert_eq!(
            p.check(Data::Standby, "eu-central")
                .unwrap_err()
                .to_string(),
            "region eu-central is not permitted for Standby by ResidencyPolicy records (basis Contract: Annex 2); permitted for Standby: us-east, us-west"
        );
        assert_eq!(
            p.check(Data::Primary, "us-west").unwrap_err().to_string(),
            "region us-west is not permitted for Primary by ResidencyPolicy records (basis Contract: Annex 2); permitted for Primary: nowhere"
        );
    }

    #[test]
    fn jurisdiction_resolves_to_regions_that_list_it() {
        let regions = [
            region("west", &["US", "US-CA"]),
            region("east", &["US"]),
            region("eu", &["DE"]),
        ];
        let p = ResidencyPermissions::resolve(
            &policy(vec![permit(Data::Worker, &[], &["US-CA", "FR"])]),
            &regions,
        );
        assert!(p.permits(Data::Worker, "west") && !p.permits(Data::Worker, "east"));
        assert_eq!(
            p.undefined_references().collect::<Vec<_>>(),
            ["jurisdiction FR"]
        );
        assert_eq!(p.resolved_permits(&regions)[0].node_regions, ["west-1"]);
    }

    #[test]
    fn limit_intersects_and_error_names_denying_policy() {
        let wide = policy(vec![permit(Data::Standby, &["a", "b"], &[])]);
        let mut narrow = policy(vec![permit(Data::Standby, &["a"], &[])]);
        narrow.metadata.name = Some("ceiling".into());
        let (wide, narrow) = (
            ResidencyPermissions::resolve(&wide, &[]),
            ResidencyPermissions::resolve(&narrow, &[]),
        );
        assert!(narrow.is_subset_of(&wide) && !wide.is_subset_of(&narrow));
        assert!(narrow.is_subset_of(&narrow));
        let both = wide.limited_by(narrow);
        assert_eq!(both.regions(Data::Standby).collect::<Vec<_>>(), ["a"]);
        let denying_policy = |region| both.check(Data::Standby, region).unwrap_err().policy;
        assert_eq!(
            (denying_policy("b").as_str(), denying_policy("c").as_str()),
            ("ceiling", "records")
        );
    }

    #[test]
    fn namespace_must_match_every_selector_label() {
        let selector = NamespaceSelector {
            match_labels: [("team".to_owned(), "records".to_owned())].into(),
        };
        let labels_with = |k: &str, v: &str| [(k.to_owned(), v.to_owned())].into();
        assert!(is_namespace_permitted(None, &BTreeMap::new()));
        assert!(is_namespace_permitted(
            Some(&selector),
            &labels_with("team", "records")
        ));
        assert!(!is_namespace_permitted(
            Some(&selector),
            &labels_with("team", "other")
        ));
        assert!(!is_namespace_permitted(Some(&selector), &BTreeMap::new()));
    }

    fn any_permit() -> impl Strategy<Value = Permit> {
        let data = prop_oneof![Just(Data::Primary), Just(Data::Standby), Just(Data::Worker)];
        let names =
            |all: &'static [&'static str]| proptest::sample::subsequence(all, 0..=all.len());
        (
            data,
            names(&["a", "b", "c", "d"]),
            names(&["US", "DE", "FR"]),
        )
            .prop_map(|(d, r, j)| permit(d, &r, &j))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(10_000))]

        /// A limited policy permits only what both policies permit, and a policy that is a subset
        /// of its limit loses nothing.
        #[test]
        fn namespace_limit_only_restricts(own in proptest::collection::vec(any_permit(), 0..5), limit in proptest::collection::vec(any_permit(), 0..5)) {
            let regions = [region("a", &["US"]), region("b", &["DE"]), region("c", &["US", "FR"])];
            let own = ResidencyPermissions::resolve(&policy(own), &regions);
            let limit = ResidencyPermissions::resolve(&policy(limit), &regions);
            let both = own.clone().limited_by(limit.clone());
            for data in [Data::Primary, Data::Standby, Data::Worker] {
                for name in ["a", "b", "c", "d"] {
                    prop_assert_eq!(both.permits(data, name), own.permits(data, name) && limit.permits(data, name));
                    prop_assert_eq!(both.check(data, name).is_ok(), both.permits(data, name));
                    if own.is_subset_of(&limit) {
                        prop_assert_eq!(both.permits(data, name), own.permits(data, name));
                    }
                }
            }
        }

        /// Also checks that every permitted region is listed in the policy, by name or by
        /// jurisdiction.
        #[test]
        fn adding_permit_never_restricts(permits in proptest::collection::vec(any_permit(), 0..5), extra in any_permit()) {
            let regions = [region("a", &["US"]), region("b", &["DE"]), region("c", &["US", "FR"])];
            let before = ResidencyPermissions::resolve(&policy(permits.clone()), &regions);
            let mut more = permits.clone();
            more.push(extra);
            let after = ResidencyPermissions::resolve(&policy(more), &regions);
            for data in [Data::Primary, Data::Standby, Data::Worker, Data::Backup] {
                for name in ["a", "b", "c", "d", "e"] {
                    if before.permits(data, name) {
                        prop_assert!(after.permits(data, name));
                        let listed = permits.iter().filter(|p| p.data == data).any(|p| {
                            p.regions.iter().any(|r| r == name)
                                || regions.iter().any(|r| r.metadata.name.as_deref() == Some(name)
                                    && r.spec.jurisdictions.iter().any(|j| p.jurisdictions.contains(j)))
                        });
                        prop_assert!(listed);
                    }
                    prop_assert_eq!(before.permits(data, name), before.check(data, name).is_ok());
                }
            }
        }
    }
}
