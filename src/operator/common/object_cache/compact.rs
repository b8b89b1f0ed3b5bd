//! The compact form of cached objects: JSON without bookkeeping fields, compressed with Zstandard.
//!
//! A deserialized pod takes tens of kilobytes. Objects of one kind are nearly identical, so with one
//! of them as the dictionary, each of the others takes a few hundred bytes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kube::Resource;
use kube::core::{ApiResource, DynamicResourceScope, ObjectMeta};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::{RawValue, to_raw_value};
use sha2::{Digest, Sha256};
use zstd::bulk::{Compressor, Decompressor};

const COMPRESSION_LEVEL: i32 = 3;
/// Of a larger object, only a digest is kept, and its owner reads the kind from the API server.
const MAX_JSON_BYTES: usize = 128 << 10;

/// A watched object whose content has not been parsed.
#[derive(Clone, Debug)]
pub struct RawObject {
    /// Only the name, the namespace, the labels and the resource version.
    metadata: ObjectMeta,
    fields: BTreeMap<String, Box<RawValue>>,
    /// The object was deleted without a grace period and has no finalizer, so the same API request
    /// also removes it.
    pub is_removal_imminent: bool,
}

impl RawObject {
    fn from_fields(mut fields: BTreeMap<String, Box<RawValue>>) -> serde_json::Result<Self> {
        let text = fields.get("metadata").map_or("{}", |raw| raw.get());
        let mut meta: BTreeMap<&str, &RawValue> = serde_json::from_str(text)?;
        let field = |name: &str| meta.get(name).map_or("null", |raw| raw.get());
        let metadata = ObjectMeta {
            name: serde_json::from_str(field("name"))?,
            namespace: serde_json::from_str(field("namespace"))?,
            labels: serde_json::from_str(field("labels"))?,
            resource_version: serde_json::from_str(field("resourceVersion"))?,
            ..ObjectMeta::default()
        };
        let is_removal_imminent =
            field("deletionGracePeriodSeconds") == "0" && !meta.contains_key("finalizers");
        meta.retain(|name, _| !matches!(*name, "managedFields" | "resourceVersion"));
        let meta = to_raw_value(&meta)?;
        fields.insert("metadata".to_owned(), meta);
        Ok(Self {
            metadata,
            fields,
            is_removal_imminent,
        })
    }

    /// Returns the JSON without the `omitted` field. It also lacks the type, which watch events
    /// state and lists do not, so that equal content gives equal bytes.
    fn to_json(&self, omitted: Option<&str>) -> serde_json::Result<Vec<u8>> {
        let is_kept = |name: &str| !matches!(name, "apiVersion" | "kind") && Some(name) != omitted;
        let kept = self.fields.iter().filter(|(name, _)| is_kept(name));
        serde_json::to_vec(&kept.collect::<BTreeMap<_, _>>())
    }
}

impl<'de> Deserialize<'de> for RawObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_fields(BTreeMap::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl Resource for RawObject {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[derive(PartialEq, Eq)]
pub struct CompactObject {
    compressed: Box<[u8]>,
    json_len: usize,
}

/// Compresses and decompresses the objects of one kind.
pub struct Codec {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
    omitted: Option<&'static str>,
}

impl Codec {
    pub fn new(kind: &str, sample: &RawObject) -> std::io::Result<Self> {
        // The dictionary outlives the sample, so it must not retain a key that is destroyed later.
        let dictionary = match kind {
            "Secret" => serde_json::to_vec(&sample.metadata)?,
            _ => sample.to_json(None)?,
        };
        // These statuses change often, and no plan reads them.
        let ignores_status = matches!(kind, "HorizontalPodAutoscaler" | "PodDisruptionBudget");
        Ok(Self {
            compressor: Compressor::with_dictionary(COMPRESSION_LEVEL, &dictionary)?,
            decompressor: Decompressor::with_dictionary(&dictionary)?,
            omitted: ignores_status.then_some("status"),
        })
    }

    pub fn compress(&mut self, object: &RawObject) -> std::io::Result<CompactObject> {
        let json = object.to_json(self.omitted)?;
        let bytes = if json.len() > MAX_JSON_BYTES {
            Sha256::digest(&json).to_vec()
        } else {
            self.compressor.compress(&json)?
        };
        Ok(CompactObject {
            // Copied, because shrinking the buffer in place would fragment the heap.
            compressed: bytes.as_slice().into(),
            json_len: json.len(),
        })
    }

    /// Returns the object's JSON.
    pub fn decompress(&mut self, object: &CompactObject) -> std::io::Result<Vec<u8>> {
        if object.json_len > MAX_JSON_BYTES {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        self.decompressor
            .decompress(&object.compressed, object.json_len)
    }
}
