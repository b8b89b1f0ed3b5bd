//! Detects a `spec.postgres.image` whose PostgreSQL major version does not match the existing data
//! of a store.
//!
//! An instance cannot start with such an image, so the store keeps its current image and reports
//! the problem instead of replacing more pods. The version is taken from the image tag or, failing
//! that, from the first instance that tries the image.
//!
//! The short and the fully qualified name of a Docker Hub image count as the same image.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::recorded_status::instance_status;
use super::{primary, upgrade};
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::{
    ImageRefusal, InstanceRole, InstanceStatus, RefusedImage, SUPPORTED_MAJOR_VERSIONS, Upgrade,
    short_image_name as short_name,
};

/// Only numbers in this range are interpreted as a major version in a tag of the running repository.
const PLAUSIBLE_MAJOR_VERSIONS: std::ops::RangeInclusive<u32> = 9..=30;

/// Returns `Some` if the images in the spec cannot run the data. The result names the only image to use instead.
#[must_use]
pub fn find_refused_image(store: &PrivacyDataStore, pods: &[Pod]) -> Option<RefusedImage> {
    find_incompatible_pair(store, pods)
        .or_else(|| find_wrong_version(store, pods))
        .or_else(|| find_reversed_pair(store))
}

/// Describes a result of [`find_refused_image`], and its remedy.
pub(super) fn describe(store: &PrivacyDataStore, refused: &RefusedImage) -> String {
    let RefusedImage {
        image,
        reason,
        version,
        instead,
    } = refused;
    match reason {
        ImageRefusal::FromImageUnusable => format!(
            "the PostgreSQL of {instead} does not run in spec.postgres.image {image}, so the instances keep running {instead}. An upgrade \
             needs two images of the same release of the same Linux distribution, and the old version's system libraries in the new image"
        ),
        ImageRefusal::FromImageNotOlder => format!(
            "spec.postgres.upgrade is ignored, because its fromImage is not older than PostgreSQL {version} in spec.postgres.image. Set \
             fromImage to the store's current image, and spec.postgres.image to the new major version"
        ),
        ImageRefusal::OtherMajorVersion => format!(
            "spec.postgres.image {image} contains PostgreSQL {version}, but the store's data was created by a different major version, so the \
             instances keep running {instead}. Revert spec.postgres.image. {}",
            version_advice(store, refused)
        ),
    }
}

fn version_advice(store: &PrivacyDataStore, refused: &RefusedImage) -> String {
    let (first, last) = SUPPORTED_MAJOR_VERSIONS.into_inner();
    let instances = store.status.iter().flat_map(|status| &status.instances);
    match refused.version.parse().ok() {
        Some(major) if !SUPPORTED_MAJOR_VERSIONS.contains(&major) => {
            format!("Only PostgreSQL {first} to {last} are supported")
        }
        major if major < instances.filter_map(major_version).max() => {
            "To return to an older version, see docs/stores/major-upgrades.md".to_owned()
        }
        _ => format!(
            "To upgrade the data instead, spec.postgres.upgrade.fromImage must be the current image, {}",
            refused.instead
        ),
    }
}

/// Returns `Some` once an instance has found that `fromImage` does not run in the
/// new image. Its pod would otherwise stay down, and it may be the only one.
fn find_incompatible_pair(store: &PrivacyDataStore, pods: &[Pod]) -> Option<RefusedImage> {
    let (spec, status) = (&store.spec.postgres, store.status.as_ref()?);
    let refusal = RefusedImage {
        image: spec.image.clone(),
        reason: ImageRefusal::FromImageUnusable,
        version: String::new(),
        instead: spec.upgrade.as_ref()?.from_image.clone(),
    };
    let has_failed = |pod: &Pod| {
        let instance = instance_status(store, &pod.name_any())?;
        // The status of the pod's predecessor may be about other images.
        let is_current = instance.address.as_ref()? == pod.status.as_ref()?.pod_ip.as_ref()?;
        Some(
            is_current
                && instance.previous_version_unusable?
                && pod_image(pods, &instance.name)? == refusal.image
                && upgrade::previous_image(pod)? == refusal.instead,
        )
    };
    let is_refused = status.refused_image.as_ref() == Some(&refusal)
        || pods.iter().any(|pod| has_failed(pod) == Some(true));
    is_refused.then_some(refusal)
}

/// Returns `Some` if the tags show that `fromImage` is not the older version.
fn find_reversed_pair(store: &PrivacyDataStore) -> Option<RefusedImage> {
    let spec = &store.spec.postgres;
    let [from, to] = [&spec.upgrade.as_ref()?.from_image, &spec.image].map(|image| {
        tag_major_version(image).filter(|major| SUPPORTED_MAJOR_VERSIONS.contains(major))
    });
    let to = to.filter(|to| from >= Some(*to))?;
    Some(RefusedImage {
        image: spec.image.clone(),
        reason: ImageRefusal::FromImageNotOlder,
        version: to.to_string(),
        instead: spec.image.clone(),
    })
}

/// Returns `Some` if no image in the spec has the PostgreSQL major version of the data, or if
/// `spec.postgres.image` has an older or unsupported one.
fn find_wrong_version(store: &PrivacyDataStore, pods: &[Pod]) -> Option<RefusedImage> {
    let desired = store.spec.postgres.image.as_str();
    let is_desired = |image: &str| short_name(image) == short_name(desired);
    let status = store.status.as_ref()?;
    let upgrade = store.spec.postgres.upgrade.as_ref();
    let recorded = status.refused_image.as_ref();
    let recorded =
        recorded.filter(|r| is_desired(&r.image) && r.reason != ImageRefusal::FromImageNotOlder);
    if recorded.is_some() && upgrade.is_none() {
        return recorded.cloned();
    }
    let refusal = |fallback: &str, version: u32| {
        Some(RefusedImage {
            image: desired.to_owned(),
            reason: ImageRefusal::OtherMajorVersion,
            version: version.to_string(),
            instead: fallback.to_owned(),
        })
    };
    let leader = primary::current(store)?.name;
    let Some(serving) = instance_status(store, leader).filter(|e| e.ready == Some(true)) else {
        // A refusal outlasts a failover, but not a correction of the spec.
        let from_image = upgrade.map(|upgrade| short_name(&upgrade.from_image));
        return recorded
            .filter(|r| Some(short_name(&r.instead)) != from_image)
            .cloned();
    };
    let (major, image) = (major_version(serving)?, data_image(pods, serving)?);
    if is_desired(image) {
        return None;
    }
    let tagged_major = |other: &str| {
        let tagged = tag_major_version(other)?;
        // Within one repository, trust the tag only if the current tag also gives the major version.
        match repository(short_name(image)) == repository(short_name(other)) {
            true => tag_major_version(image) == Some(major),
            false => SUPPORTED_MAJOR_VERSIONS.contains(&tagged),
        }
        .then_some(tagged)
    };
    let can_upgrade = |to: u32| {
        let is_start =
            |upgrade: &Upgrade| tagged_major(&upgrade.from_image).is_none_or(|from| from == major);
        to > major && SUPPORTED_MAJOR_VERSIONS.contains(&to) && upgrade.is_some_and(is_start)
    };
    if let Some(tagged) = tagged_major(desired).filter(|to| *to != major && !can_upgrade(*to)) {
        return refusal(image, tagged);
    }
    if upgrade.is_some() {
        return None;
    }
    let failed = status.instances.iter().filter(|e| {
        e.role == Some(InstanceRole::Failed) && pod_image(pods, &e.name).is_some_and(is_desired)
    });
    let other_major = failed.filter_map(major_version).find(|m| *m != major)?;
    refusal(image, other_major)
}

/// Returns the PostgreSQL major version that an instance reports.
pub(super) fn major_version(instance: &InstanceStatus) -> Option<u32> {
    leading_number(instance.postgres_version.as_deref()?)
}

fn pod_image<'a>(pods: &'a [Pod], instance: &str) -> Option<&'a str> {
    let pod: &Pod = pods.iter().find(|p| p.name_any() == instance)?;
    let mut containers = pod.spec.as_ref()?.containers.iter();
    containers.find(|c| c.name == "postgres")?.image.as_deref()
}

/// Returns the image whose PostgreSQL an instance runs. Until an upgrade, that is the old one.
fn data_image<'a>(pods: &'a [Pod], instance: &InstanceStatus) -> Option<&'a str> {
    let pod = pods.iter().find(|p| p.name_any() == instance.name)?;
    let previous =
        upgrade::previous_image(pod).filter(|_| instance.runs_previous_version == Some(true));
    previous.or_else(|| pod_image(pods, &instance.name))
}

/// Returns the fully qualified name of a Docker Hub image for its short name, and the reverse.
/// Returns `None` for an image in another registry.
pub(super) fn other_spelling(image: &str) -> Option<String> {
    if image.starts_with("docker.io/") {
        return Some(short_name(image).to_owned());
    }
    match image.split_once('/') {
        None => Some(format!("docker.io/library/{image}")),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => None,
        Some(_) => Some(format!("docker.io/{image}")),
    }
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
fn tag_major_version(image: &str) -> Option<u32> {
    let image = image.split_once('@').map_or(image, |(name, _)| name);
    let tag = image.strip_prefix(repository(image))?.strip_prefix(':')?;
    leading_number(tag).filter(|number| PLAUSIBLE_MAJOR_VERSIONS.contains(number))
}

fn leading_number(text: &str) -> Option<u32> {
    let end = text.find(|c: char| !c.is_ascii_digit());
    let (digits, rest) = text.split_at(end.unwrap_or(text.len()));
    // "17a4c0" is part of a hash.
    let at_boundary = !rest.starts_with(|c: char| c.is_alphanumeric());
    digits.parse().ok().filter(|_| at_boundary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_docker_hub_images_have_another_spelling() {
        for (short, qualified) in [
            ("postgres:17", "docker.io/library/postgres:17"),
            ("postgis/postgis:17-3.5", "docker.io/postgis/postgis:17-3.5"),
        ] {
            assert_eq!(other_spelling(short).as_deref(), Some(qualified));
            assert_eq!(other_spelling(qualified).as_deref(), Some(short));
        }
        for image in ["ghcr.io/team/pg:17", "localhost/pg", "mirror:5000/pg"] {
            assert_eq!(other_spelling(image), None, "{image}");
        }
    }

    #[test]
    fn parses_major_version_from_image_tag() {
        for (image, expected) in [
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
            assert_eq!(tag_major_version(image), expected, "{image}");
        }
        assert_eq!(
            repository("localhost:5000/postgres"),
            "localhost:5000/postgres"
        );
    }
}
