//! Keeps proxy URLs that contain credentials out of pod specs. Each store and workflow gets a Secret
//! with these URLs, and its pods refer to that Secret.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use k8s_openapi::api::core::v1::{Pod, Secret};
use ring::pbkdf2;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::manifests::{push_env, set_env};

/// Changes with the URLs, so that pods are replaced. They read the Secret only at their start.
const REVISION_VARIABLE: &str = "DOMICILE_PROXY_REVISION";
/// The revision is public, so guessing a password from it must be as slow as from a password hash.
const REVISION_ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(600_000);

#[must_use]
pub fn name_for_store(store: &str) -> String {
    format!("{store}-instance-proxy")
}

#[must_use]
pub fn name_for_workflow(workflow: &str) -> String {
    format!("{workflow}-rights-proxy")
}

/// Identifies the content of a proxy Secret. It must not be published, because it is a fast hash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl std::fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Fingerprint(..)")
    }
}

impl Fingerprint {
    #[must_use]
    pub fn from_secret(secret: &Secret) -> Self {
        let data = secret.data.iter().flatten();
        Self::new(data.map(|(name, url)| (name, &url.0)))
    }

    fn new<'a>(entries: impl IntoIterator<Item = (&'a String, &'a Vec<u8>)>) -> Self {
        let mut hasher = Sha256::new();
        for (name, url) in entries {
            hasher.update([name.as_bytes(), b"=", url, b"\0"].concat());
        }
        Self(hasher.finalize().into())
    }
}

/// A write that a proxy Secret needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretChange {
    Write,
    Delete,
}

/// The proxy URLs that contain credentials, by variable.
#[derive(Clone, Default)]
pub struct ProxySecret {
    urls: BTreeMap<String, Vec<u8>>,
    /// Every proxy variable, empty if it is unset. A pod from before a change may refer to any of
    /// them, and cannot restart a container if the key is missing.
    content: BTreeMap<String, Vec<u8>>,
    revision: String,
}

impl ProxySecret {
    pub(super) fn new(urls: BTreeMap<String, Vec<u8>>, content: BTreeMap<String, Vec<u8>>) -> Self {
        if urls.is_empty() {
            return Self::default();
        }
        let (Fingerprint(digest), mut revision) = (Fingerprint::new(&urls), [0; 8]);
        let (algorithm, salt) = (pbkdf2::PBKDF2_HMAC_SHA256, REVISION_VARIABLE.as_bytes());
        pbkdf2::derive(algorithm, REVISION_ITERATIONS, salt, &digest, &mut revision);
        let revision = hex::encode(revision);
        Self {
            urls,
            content,
            revision,
        }
    }

    #[must_use]
    pub fn content(&self) -> BTreeMap<String, Vec<u8>> {
        self.content.clone()
    }

    /// Returns `None` if no URL contains credentials.
    #[must_use]
    pub fn fingerprint(&self) -> Option<Fingerprint> {
        (!self.urls.is_empty()).then(|| Fingerprint::new(&self.content))
    }

    /// Plans the Secret `name`. An obsolete Secret stays while a pod needs it to restart a container.
    #[must_use]
    pub fn plan(
        &self,
        name: &str,
        observed: Option<Fingerprint>,
        pods: &[Pod],
    ) -> Option<SecretChange> {
        match self.fingerprint() {
            desired if desired == observed => None,
            Some(_) => Some(SecretChange::Write),
            None => (!pods.iter().any(|pod| refers_to(pod, name))).then_some(SecretChange::Delete),
        }
    }

    /// Makes a container read the URLs from the Secret `secret`.
    pub(super) fn apply(&self, container: &mut Value, secret: &str) {
        for name in self.urls.keys() {
            let source = json!({ "secretKeyRef": { "name": secret, "key": name } });
            push_env(container, json!({ "name": name, "valueFrom": source }));
        }
        if !self.urls.is_empty() {
            set_env(container, REVISION_VARIABLE, &self.revision);
        }
    }
}

fn refers_to(pod: &Pod, secret: &str) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    containers
        .flat_map(|container| container.env.iter().flatten())
        .filter_map(|variable| variable.value_from.as_ref()?.secret_key_ref.as_ref())
        .any(|reference| reference.name == secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_password(password: &str) -> ProxySecret {
        let url = format!("http://user:{password}@proxy.example");
        let urls = BTreeMap::from([("HTTPS_PROXY".to_owned(), url.into_bytes())]);
        let mut content = urls.clone();
        content.insert("HTTP_PROXY".to_owned(), Vec::new());
        ProxySecret::new(urls, content)
    }

    #[test]
    fn follows_password_changes_and_outlives_its_pods() {
        let (old, new) = (with_password("old"), with_password("new"));
        let container = |desired: &ProxySecret| {
            let mut container = json!({ "name": "c" });
            desired.apply(&mut container, "s");
            container
        };
        assert_ne!(container(&old), container(&new), "pods are replaced");
        let data = old.content().into_iter();
        let observed = Some(Fingerprint::from_secret(&Secret {
            data: Some(data.map(|(k, v)| (k, k8s_openapi::ByteString(v))).collect()),
            ..Secret::default()
        }));
        let pod = json!({ "spec": { "containers": [container(&old)] } });
        let pods = [serde_json::from_value::<Pod>(pod).unwrap()];
        let unset = ProxySecret::default();
        assert_eq!(old.plan("s", None, &[]), Some(SecretChange::Write));
        assert_eq!(old.plan("s", observed, &pods), None);
        assert_eq!(new.plan("s", observed, &pods), Some(SecretChange::Write));
        assert_eq!(unset.plan("s", observed, &pods), None);
        assert_eq!(unset.plan("s", observed, &[]), Some(SecretChange::Delete));
        assert_eq!(unset.plan("s", None, &[]), None);
    }
}
