//! Reads and writes the objects of one run directly, without the fault layer.

use anyhow::Result;
use hyper::{Method, Request};
use kube::Client;
use serde_json::Value;

/// The API paths of collections. `NS` stands for the run's namespace.
pub(super) const STORES: &str = "/apis/domicile.dev/v1alpha1/namespaces/NS/privacydatastores";
pub(super) const WORKFLOWS: &str = "/apis/domicile.dev/v1alpha1/namespaces/NS/rightsworkflows";
pub(super) const LOCATIONS: &str = "/apis/domicile.dev/v1alpha1/namespaces/NS/backuplocations";
pub(super) const POLICIES: &str = "/apis/domicile.dev/v1alpha1/residencypolicies";
pub(super) const PODS: &str = "/api/v1/namespaces/NS/pods";
pub(super) const PVCS: &str = "/api/v1/namespaces/NS/persistentvolumeclaims";
pub(super) const SECRETS: &str = "/api/v1/namespaces/NS/secrets";
pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/NS/configmaps";
pub(super) const EVENTS: &str = "/api/v1/namespaces/NS/events";
pub(super) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/NS/deployments";

/// The namespace of a run. The run's residency policy has the same name.
pub(super) struct RunNamespace {
    pub(super) client: Client,
    pub(super) name: String,
}

impl RunNamespace {
    /// Replaces the name of the namespace with `NS`, so that runs can be compared.
    pub(super) fn anonymize(&self, text: &str) -> String {
        text.replace(&self.name, "NS")
    }

    /// Sends a request, with the namespace in place of `NS`. A patch is a merge patch.
    pub(super) async fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        let content_type = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string().replace("NS", &self.name),
        };
        let request = Request::builder()
            .method(method)
            .uri(path.replace("NS", &self.name))
            .header("content-type", content_type);
        Ok(self
            .client
            .request(request.body(body.into_bytes())?)
            .await?)
    }

    pub(super) async fn get(&self, collection: &str, name: &str) -> Result<Value> {
        self.send(Method::GET, &format!("{collection}/{name}"), &Value::Null)
            .await
    }

    pub(super) async fn list(&self, collection: &str) -> Result<Vec<Value>> {
        match self.send(Method::GET, collection, &Value::Null).await?["items"].take() {
            Value::Array(items) => Ok(items),
            _ => Ok(Vec::new()),
        }
    }
}

pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn name_of(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub(super) fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

pub(super) fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub(super) fn is_ready(object: &Value) -> bool {
    let mut conditions = items(&object["status"]["conditions"]);
    !is_terminating(object) && conditions.any(|c| c["type"] == "Ready" && c["status"] == "True")
}
