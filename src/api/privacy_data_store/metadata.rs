//! Labels and annotations that users add to the objects of a store.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::schema::{annotations_schema, label_map_schema};

const KEYS_RULE: &str = "self.all(k, k.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))";
const KEYS_MESSAGE: &str = "invalid key: use a name of at most 63 characters with an optional DNS prefix, for example example.com/team";
const RESERVED_RULE: &str = "!self.exists(k, k.startsWith('domicile.dev/') || k.startsWith('cluster-autoscaler.kubernetes.io/safe-to-evict') \
    || k.startsWith('topology.kubernetes.io/') || k in ['pod-template-hash', 'app.kubernetes.io/managed-by', 'app.kubernetes.io/component'])";
const RESERVED_MESSAGE: &str = "Domicile or Kubernetes manages the keys domicile.dev/*, topology.kubernetes.io/*, pod-template-hash, cluster-autoscaler.kubernetes.io/safe-to-evict*, \
    app.kubernetes.io/managed-by and app.kubernetes.io/component: remove them";

/// Additional labels and annotations. Do not include personal data.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomMetadata {
    /// Labels to add, at most 16. Removing an entry removes it from the objects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "label_map_schema")]
    #[x_kube(validation = Rule::new(KEYS_RULE).message(KEYS_MESSAGE), validation = Rule::new(RESERVED_RULE).message(RESERVED_MESSAGE))]
    pub labels: BTreeMap<String, String>,

    /// Annotations to add, at most 16. Removing an entry removes it from the objects.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations_schema")]
    #[x_kube(validation = Rule::new(KEYS_RULE).message(KEYS_MESSAGE), validation = Rule::new(RESERVED_RULE).message(RESERVED_MESSAGE))]
    pub annotations: BTreeMap<String, String>,
}
