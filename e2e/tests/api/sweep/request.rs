//! A request of the operator to the API server, in a form that is easy to inspect and rewrite.

use anyhow::Result;
use hyper::{HeaderMap, Method, Request};
use kube::client::Body;
use serde_json::Value;

const CLUSTER_SCOPED_RESOURCES: [&str; 9] = [
    "clusterrolebindings",
    "namespaces",
    "nodes",
    "persistentvolumes",
    "regions",
    "residencypolicies",
    "storageclasses",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
];

/// The parts of the path that a request does not have are empty.
#[derive(Clone, Debug, Default)]
pub(super) struct ApiRequest {
    pub(super) method: Method,
    /// The path up to the API version, such as `apis/apps/v1`.
    root: String,
    namespace: String,
    pub(super) resource: String,
    pub(super) name: String,
    pub(super) subresource: String,
    query: String,
    headers: HeaderMap,
    pub(super) body: Value,
}

impl ApiRequest {
    pub(super) async fn parse(request: Request<Body>) -> Result<Self> {
        let (head, body) = request.into_parts();
        let segments: Vec<&str> = head.uri.path().split('/').skip(1).collect();
        let root_length = if segments.first() == Some(&"api") {
            2
        } else {
            3
        };
        let (root, rest) = segments.split_at(root_length.min(segments.len()));
        let (namespace, rest) = match rest {
            ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
            _ => ("", rest),
        };
        let segment = |index: usize| rest.get(index).copied().unwrap_or_default().to_owned();
        Ok(Self {
            method: head.method,
            root: root.join("/"),
            namespace: namespace.to_owned(),
            resource: segment(0),
            name: segment(1),
            subresource: segment(2),
            query: head.uri.query().unwrap_or_default().to_owned(),
            headers: head.headers,
            body: serde_json::from_slice(&body.collect_bytes().await?).unwrap_or_default(),
        })
    }

    pub(super) fn to_http(&self) -> Result<Request<Body>> {
        let scope = if self.namespace.is_empty() {
            ""
        } else {
            "namespaces"
        };
        let mut path: Vec<&str> = vec![
            &self.root,
            scope,
            &self.namespace,
            &self.resource,
            &self.name,
            &self.subresource,
        ];
        path.retain(|segment| !segment.is_empty());
        let body = match &self.body {
            Value::Null => Body::empty(),
            body => serde_json::to_vec(body)?.into(),
        };
        let uri = format!("/{}?{}", path.join("/"), self.query);
        let mut request = Request::builder()
            .method(&self.method)
            .uri(uri)
            .body(body)?;
        request.headers_mut().clone_from(&self.headers);
        Ok(request)
    }

    /// Hides the objects of other runs, so that many operators can share one API server. Each run
    /// has a namespace and a policy of the same name.
    pub(super) fn confine_to(&mut self, namespace: &str) {
        match self.resource.as_str() {
            "" => {}
            "residencypolicies" | "namespaces" if self.name.is_empty() => {
                self.query += &format!("&fieldSelector=metadata.name%3D{namespace}");
            }
            // The status of a Region counts its stores, so the operators would overwrite each
            // other forever.
            "regions" => (self.method, self.body) = (Method::GET, Value::Null),
            // The workflows of other runs are hidden, so their bindings seem orphaned.
            "clusterrolebindings"
                if self.method == Method::DELETE
                    && self.name.split(':').nth(1) != Some(namespace) =>
            {
                (self.method, self.body) = (Method::GET, Value::Null);
            }
            resource if CLUSTER_SCOPED_RESOURCES.contains(&resource) => {}
            _ if self.namespace.is_empty() => namespace.clone_into(&mut self.namespace),
            // A ClusterRoleBinding reveals the workflow of another run, which must not be found.
            _ if self.namespace != namespace => "nonexistent".clone_into(&mut self.namespace),
            _ => {}
        }
    }

    pub(super) fn is_watch(&self) -> bool {
        self.query.contains("watch=true")
    }

    /// Returns whether this writes to an object of the run. All runs share the nodes.
    pub(super) fn is_write(&self) -> bool {
        self.method != Method::GET && self.resource != "nodes"
    }

    /// Describes a write in the same way in every run, such as `create pods/db-1`.
    pub(super) fn describe(&self) -> String {
        // Events have random names, and a repeated event is a patch.
        if let ("events", Some(reason)) = (self.resource.as_str(), self.body["reason"].as_str()) {
            return format!("record events/{reason}");
        }
        let verb = match self.method {
            Method::POST => "create",
            Method::DELETE => "delete",
            _ => "update",
        };
        let name = self.body["metadata"]["name"].as_str().unwrap_or(&self.name);
        let object = format!("{verb} {}/{name}/{}", self.resource, self.subresource);
        // Other controllers write their own parts of a store's status.
        let parts = ["backup", "restored", "rights"];
        match parts
            .iter()
            .find(|part| !self.body["status"][**part].is_null())
        {
            Some(part) => format!("{object}.{part}"),
            None => object.trim_end_matches('/').to_owned(),
        }
    }
}
