//! Detects an image whose PostgreSQL major version does not match the store's data.
//!
//! An instance cannot start with such an image, so the store keeps its current image and reports
//! the problem instead of replacing more pods. The version is taken from the image tag or, failing
//! that, from the first instance that tries the image.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::lifecycle::entry;
use super::observe::Observed;
use super::primary;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus, RefusedImage};

/// Only numbers in this range are interpreted as a major version in a tag.
const MAJORS: std::ops::RangeInclusive<u32> = 15..=18;

/// If the image in the spec is incompatible, returns a copy of `observed` in which the spec has the
/// running image instead.
#[must_use]
pub fn without_refused(observed: &Observed) -> Option<Observed> {
    let refused = refused(observed)?;
    let mut store = (*observed.store).clone();
    store.spec.postgres.image.clone_from(&refused.instead);
    Some(Observed {
        store: Arc::new(store),
        refused_image: Some(refused),
        ..observed.clone()
    })
}

fn refused(observed: &Observed) -> Option<RefusedImage> {
    let wanted = observed.store.spec.postgres.image.as_str();
    let status = observed.store.status.as_ref()?;
    let known = status.refused_image.as_ref();
    if let Some(known) = known.filter(|r| r.image == wanted) {
        return Some(known.clone());
    }
    let refusal = |instead: &str, has: u32| {
        Some(RefusedImage {
            image: wanted.to_owned(),
            version: has.to_string(),
            instead: instead.to_owned(),
        })
    };
    let leader = primary::of(&observed.store)?.name;
    let serving = entry(observed, leader).filter(|e| e.ready == Some(true))?;
    let (major, image) = (major(serving)?, image_of(observed, leader)?);
    if image == wanted {
        return None;
    }
    if let Some(told) = tag_major(wanted).filter(|told| *told != major)
        // Within one repository, trust the tag only if the current tag also gives the major
        // version.
        && (repository(image) != repository(wanted) || tag_major(image) == Some(major))
    {
        return refusal(image, told);
    }
    let tried = status.instances.iter().filter(|e| {
        e.role == Some(InstanceRole::Failed) && image_of(observed, &e.name) == Some(wanted)
    });
    let other = tried.filter_map(self::major).find(|m| *m != major)?;
    refusal(image, other)
}

/// Returns the PostgreSQL major version that an instance reports.
pub(super) fn major(instance: &InstanceStatus) -> Option<u32> {
    leading_number(instance.postgres_version.as_deref()?)
}

fn image_of<'a>(observed: &'a Observed, instance: &str) -> Option<&'a str> {
    let pod: &Pod = observed.pods.iter().find(|p| p.name_any() == instance)?;
    let mut containers = pod.spec.as_ref()?.containers.iter();
    containers.find(|c| c.name == "postgres")?.image.as_deref()
}

/// Returns an image reference without its tag and digest.
fn repository(image: &str) -> &str {
    let image = image.split_once('@').map_or(image, |(name, _)| name);
    match image.rsplit_once(':') {
        // A colon before a slash introduces the registry port, not a tag.
        Some((name, tag)) if !tag.contains('/') => name,
        _ => image,
    }
}

/// Returns the major version in an image tag, such as 17 for `postgres:17.6-bookworm`.
fn tag_major(image: &str) -> Option<u32> {
    let image = image.split_once('@').map_or(image, |(name, _)| name);
    let tag = image.strip_prefix(repository(image))?.strip_prefix(':')?;
    leading_number(tag).filter(|number| MAJORS.contains(number))
}

fn leading_number(text: &str) -> Option<u32> {
    let end = text.find(|c: char| !c.is_ascii_digit());
    let (digits, rest) = text.split_at(end.unwrap_or(text.len()));
    // "17a4c0" is part of a hash.
    let ends = !rest.starts_with(|c: char| c.is_alphanumeric());
    digits.parse().ok().filter(|_| ends)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_tells_the_major_version_or_nothing() {
        for (image, told) in [
            ("postgres:17", Some(17)),
            ("postgres:15.8-bookworm", Some(15)),
            (
                "localhost:5000/team/postgres:18-alpine@sha256:abc",
                Some(18),
            ),
            ("localhost:5000/postgres", None),
            ("registry.example/postgres@sha256:17", None),
            ("postgres:latest", None),
            ("postgres:17a4c0", None),
            ("postgres:2026.1", None),
        ] {
            assert_eq!(tag_major(image), told, "{image}");
        }
        assert_eq!(
            repository("localhost:5000/postgres"),
            "localhost:5000/postgres"
        );
    }
}
