//! Derives the spec that the operator reconciles toward from the spec that the user wrote for a
//! store.
//!
//! The operator overrides the spec in two cases: it keeps the running image if the requested one is
//! incompatible, and it adds an instance during a node drain. Neither is written to the API server.

use std::borrow::Cow;

use super::image::find_refused_image;
use super::observed_state::{NodeTopology, Workload};
use super::temporary_standby::with_temporary_standby;
use super::validate::{ValidationInput, validate};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::RefusedImage;

/// A store with the operator's overrides applied to its spec.
#[derive(Clone, Debug)]
pub struct EffectiveStore<'a> {
    pub store: Cow<'a, PrivacyDataStore>,
    /// The incompatible image that the user requested, if `store` has the running image instead.
    pub refused_image: Option<RefusedImage>,
    /// Whether `store` has an additional instance so that a node can be drained.
    pub adding_temporary_standby: bool,
}

impl<'a> EffectiveStore<'a> {
    /// Returns the store without overrides.
    #[must_use]
    pub fn unchanged(store: &'a PrivacyDataStore) -> Self {
        Self {
            store: Cow::Borrowed(store),
            refused_image: None,
            adding_temporary_standby: false,
        }
    }

    /// Applies the overrides that the state of the store calls for.
    #[must_use]
    pub fn resolve(
        store: &'a PrivacyDataStore,
        workload: &Workload,
        topology: &NodeTopology,
        validation: &ValidationInput<'_>,
    ) -> Self {
        let mut effective = Self::unchanged(store);
        if let Some(refused) = find_refused_image(store, &workload.pods) {
            let spec = &mut effective.store.to_mut().spec;
            spec.postgres.image.clone_from(&refused.instead);
            spec.postgres.upgrade = None;
            effective.refused_image = Some(refused);
        }
        // The requirements for new volumes must not stall a store that needs no new volume
        // otherwise.
        if let Some(extended) = with_temporary_standby(&effective.store, workload, topology)
            && validate(&extended, validation).is_ok_and(|validated| validated.problems.is_empty())
        {
            effective.store = Cow::Owned(extended);
            effective.adding_temporary_standby = true;
        }
        effective
    }
}
