//! Resolves the regions that a residency policy permits for each kind of data.
//!
//! Only listed regions are permitted, and an undefined region or jurisdiction never widens the
//! permissions. The operator, the chart's admission policy and the CLI use the same denial message,
//! which a test against a real API server checks.

use std::collections::{BTreeMap, BTreeSet};

use domicile_api::residency_policy::{Basis, Data, NamespaceSelector, ResolvedPermit};
use domicile_api::{Region, ResidencyPolicy, labels};

/// A policy with its jurisdictions resolved against the existing Regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permissions {
    policy: String,
    basis: Basis,
    citation: String,
    regions: BTreeMap<Data, BTreeSet<String>>,
    /// The regions and jurisdictions that the policy names but no Region defines.
    unknown: BTreeSet<String>,
    /// The permissions of the namespace's own policy, which are an upper bound.
    ceiling: Option<Box<Permissions>>,
}

/// The policy does not permit a kind of data in a region.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("region {region} is not permitted for {data} by ResidencyPolicy {policy} (basis {basis}{}); permitted for {data}: {}", cite(.citation), list(.permitted))]
pub struct RegionRefusal {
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

fn cite(citation: &str) -> String {
    if citation.is_empty() {
        String::new()
    } else {
        format!(": {citation}")
    }
}

fn list(regions: &[String]) -> String {
    if regions.is_empty() {
        "nowhere".to_owned()
    } else {
        regions.join(", ")
    }
}

impl Permissions {
    /// Resolves `policy` against the given Regions.
    #[must_use]
    pub fn resolve<'a>(
        policy: &ResidencyPolicy,
        regions: impl IntoIterator<Item = &'a Region>,
    ) -> Self {
        let known: BTreeMap<&str, &Region> = regions
            .into_iter()
            .filter_map(|r| Some((r.metadata.name.as_deref()?, r)))
            .collect();
        let mut permitted: BTreeMap<Data, BTreeSet<String>> = BTreeMap::new();
        let mut unknown = BTreeSet::new();
        for permit in &policy.spec.permits {
            let set = permitted.entry(permit.data).or_default();
            for name in &permit.regions {
                // An undefined Region stays permitted, so that a policy and its Regions can be
                // applied in any order. No node can be in it, so no data can go there.
                set.insert(name.clone());
                if !known.contains_key(name.as_str()) {
                    unknown.insert(format!("region {name}"));
                }
            }
            for jurisdiction in &permit.jurisdictions {
                let mut found = known
                    .iter()
                    .filter(|(_, r)| r.spec.jurisdictions.contains(jurisdiction))
                    .peekable();
                if found.peek().is_none() {
                    unknown.insert(format!("jurisdiction {jurisdiction}"));
                }
                set.extend(found.map(|(name, _)| (*name).to_owned()));
            }
        }
        Self {
            policy: policy.metadata.name.clone().unwrap_or_default(),
            basis: policy.spec.basis,
            citation: policy.spec.citation.clone().unwrap_or_default(),
            regions: permitted,
            unknown,
            ceiling: None,
        }
    }

    /// Restricts these permissions to what `limit` also permits.
    #[must_use]
    pub fn under(self, ceiling: Self) -> Self {
        Self {
            ceiling: Some(Box::new(ceiling)),
            ..self
        }
    }

    /// Returns whether `other` permits everything that this policy permits, ignoring namespace
    /// limits.
    #[must_use]
    pub fn lies_within(&self, other: &Self) -> bool {
        self.regions.iter().all(|(data, regions)| {
            regions.is_empty()
                || other
                    .regions
                    .get(data)
                    .is_some_and(|permitted| regions.is_subset(permitted))
        })
    }

    #[must_use]
    pub fn policy(&self) -> &str {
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
        self.regions
            .get(&data)
            .is_some_and(|regions| regions.contains(region))
            && self
                .ceiling
                .as_ref()
                .is_none_or(|c| c.permits(data, region))
    }

    /// Returns the regions that are permitted for `data`.
    pub fn regions(&self, data: Data) -> impl Iterator<Item = &str> {
        self.regions
            .get(&data)
            .into_iter()
            .flatten()
            .map(String::as_str)
            .filter(move |region| {
                self.ceiling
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
    pub fn check(&self, data: Data, region: &str) -> Result<(), Box<RegionRefusal>> {
        if self.permits(data, region) {
            return Ok(());
        }
        let own = self.regions.get(&data).is_some_and(|r| r.contains(region));
        if let Some(ceiling) = self.ceiling.as_ref().filter(|_| own) {
            // Name the policy that denies the region, not the one that permits it.
            return ceiling.check(data, region);
        }
        Err(Box::new(RegionRefusal {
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
    pub fn unknown(&self) -> impl Iterator<Item = &str> {
        self.unknown.iter().map(String::as_str)
    }

    /// Returns the permits for the policy's status, which admission reads. Includes only Regions
    /// that exist.
    #[must_use]
    pub fn published<'a>(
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

/// Returns the denial message for a store whose policy permits more than its namespace's policy.
#[must_use]
pub fn beyond_ceiling(policy: &str, ceiling: &str, namespace: &str) -> String {
    format!(
        "ResidencyPolicy {policy} permits more than ResidencyPolicy {ceiling}, which is the limit for namespace {namespace} (set by its \
         label {}): use {ceiling}, or a policy that is at least as strict",
        labels::RESIDENCY
    )
}

/// Returns whether a namespace with these labels may use a policy with this selector. Without a
/// selector, every namespace may.
#[must_use]
pub fn namespace_permitted(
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
        let own = |s: &[&str]| s.iter().map(|&x| x.to_owned()).collect();
        Permit {
            data,
            regions: own(regions),
            jurisdictions: own(jurisdictions),
        }
    }

    #[test]
    fn the_refusal_names_region_policy_basis_and_what_is_permitted() {
        let p = Permissions::resolve(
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
    fn jurisdictions_are_the_regions_that_list_them() {
        let regions = [
            region("west", &["US", "US-CA"]),
            region("east", &["US"]),
            region("eu", &["DE"]),
        ];
        let p = Permissions::resolve(
            &policy(vec![permit(Data::Worker, &[], &["US-CA", "FR"])]),
            &regions,
        );
        assert!(p.permits(Data::Worker, "west") && !p.permits(Data::Worker, "east"));
        assert_eq!(p.unknown().collect::<Vec<_>>(), ["jurisdiction FR"]);
        assert_eq!(p.published(&regions)[0].node_regions, ["west-1"]);
    }

    #[test]
    fn under_a_ceiling_is_what_both_permit_and_the_one_that_refuses_is_named() {
        let wide = policy(vec![permit(Data::Standby, &["a", "b"], &[])]);
        let mut narrow = policy(vec![permit(Data::Standby, &["a"], &[])]);
        narrow.metadata.name = Some("ceiling".into());
        let (wide, narrow) = (
            Permissions::resolve(&wide, &[]),
            Permissions::resolve(&narrow, &[]),
        );
        assert!(narrow.lies_within(&wide) && !wide.lies_within(&narrow));
        assert!(narrow.lies_within(&narrow));
        let both = wide.under(narrow);
        assert_eq!(both.regions(Data::Standby).collect::<Vec<_>>(), ["a"]);
        let names = |region| both.check(Data::Standby, region).unwrap_err().policy;
        assert_eq!(
            (names("b").as_str(), names("c").as_str()),
            ("ceiling", "records")
        );
    }

    #[test]
    fn a_namespace_needs_every_label() {
        let selector = NamespaceSelector {
            match_labels: [("team".to_owned(), "records".to_owned())].into(),
        };
        let with = |k: &str, v: &str| [(k.to_owned(), v.to_owned())].into();
        assert!(namespace_permitted(None, &BTreeMap::new()));
        assert!(namespace_permitted(
            Some(&selector),
            &with("team", "records")
        ));
        assert!(!namespace_permitted(
            Some(&selector),
            &with("team", "other")
        ));
        assert!(!namespace_permitted(Some(&selector), &BTreeMap::new()));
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
        fn a_ceiling_only_takes_away(own in proptest::collection::vec(any_permit(), 0..5), above in proptest::collection::vec(any_permit(), 0..5)) {
            let regions = [region("a", &["US"]), region("b", &["DE"]), region("c", &["US", "FR"])];
            let own = Permissions::resolve(&policy(own), &regions);
            let above = Permissions::resolve(&policy(above), &regions);
            let both = own.clone().under(above.clone());
            for data in [Data::Primary, Data::Standby, Data::Worker] {
                for name in ["a", "b", "c", "d"] {
                    prop_assert_eq!(both.permits(data, name), own.permits(data, name) && above.permits(data, name));
                    prop_assert_eq!(both.check(data, name).is_ok(), both.permits(data, name));
                    if own.lies_within(&above) {
                        prop_assert_eq!(both.permits(data, name), own.permits(data, name));
                    }
                }
            }
        }

        /// Also checks that every permitted region is listed in the policy, by name or by
        /// jurisdiction.
        #[test]
        fn permits_only_ever_add(permits in proptest::collection::vec(any_permit(), 0..5), extra in any_permit()) {
            let regions = [region("a", &["US"]), region("b", &["DE"]), region("c", &["US", "FR"])];
            let before = Permissions::resolve(&policy(permits.clone()), &regions);
            let mut more = permits.clone();
            more.push(extra);
            let after = Permissions::resolve(&policy(more), &regions);
            for data in [Data::Primary, Data::Standby, Data::Worker, Data::Backup] {
                for name in ["a", "b", "c", "d", "e"] {
                    if before.permits(data, name) {
                        prop_assert!(after.permits(data, name));
                        let written = permits.iter().filter(|p| p.data == data).any(|p| {
                            p.regions.iter().any(|r| r == name)
                                || regions.iter().any(|r| r.metadata.name.as_deref() == Some(name)
                                    && r.spec.jurisdictions.iter().any(|j| p.jurisdictions.contains(j)))
                        });
                        prop_assert!(written);
                    }
                    prop_assert_eq!(before.permits(data, name), before.check(data, name).is_ok());
                }
            }
        }
    }
}
