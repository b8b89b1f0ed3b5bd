//! Reads the inputs of a reconciliation, either from the caches or from the API server.
//!
//! The caches can be stale. They decide whether a reconciliation has work to do, but never that an
//! object is deleted or changed: such plans are made from live reads.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::context::{Context, call_api};
use super::object_cache::{ObjectCache, Owner};

/// A source of objects. In each method, `action` is as for [`call_api`].
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub ctx: &'a Context,
    cache: Option<&'a ObjectCache>,
}

impl<'a> Reader<'a> {
    #[must_use]
    pub fn live(ctx: &'a Context) -> Self {
        Self { ctx, cache: None }
    }

    /// Returns a reader that calls the API server only for objects that the caches cannot serve.
    #[must_use]
    pub fn cached(ctx: &'a Context) -> Self {
        Self {
            ctx,
            cache: Some(&ctx.caches.objects),
        }
    }

    #[must_use]
    pub fn is_live(self) -> bool {
        self.cache.is_none()
    }

    /// Lists an owner's objects of one kind.
    pub async fn list<K>(self, action: &'static str, owner: Owner<'_>) -> anyhow::Result<Vec<K>>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + DeserializeOwned,
    {
        let api = || Api::namespaced(self.ctx.client.clone(), owner.namespace);
        self.list_from(action, &K::kind(&()), owner, api).await
    }

    /// Lists the objects of several kinds concurrently, by kind and name.
    pub async fn list_kinds<K: Copy + Ord>(
        self,
        action: &'static str,
        kinds: Vec<(K, ApiResource)>,
        owner: Owner<'_>,
    ) -> anyhow::Result<BTreeMap<(K, String), DynamicObject>> {
        let lists = kinds.into_iter().map(|(kind, resource)| async move {
            let api = || Api::namespaced_with(self.ctx.client.clone(), owner.namespace, &resource);
            let objects = self.list_from(action, &resource.kind, owner, api).await?;
            let keyed = |object: DynamicObject| ((kind, object.name_any()), object);
            anyhow::Ok(Vec::from_iter(objects.into_iter().map(keyed)))
        });
        let lists = futures::future::try_join_all(lists).await?;
        Ok(lists.into_iter().flatten().collect())
    }

    async fn list_from<K>(
        self,
        action: &'static str,
        kind: &str,
        owner: Owner<'_>,
        api: impl FnOnce() -> Api<K>,
    ) -> anyhow::Result<Vec<K>>
    where
        K: Resource + Clone + Debug + DeserializeOwned,
    {
        if let Some(objects) = self.cache.and_then(|cache| cache.list(kind, owner)) {
            return Ok(objects);
        }
        let params = ListParams::default().labels(&format!("{}={}", owner.label, owner.name));
        Ok(Box::pin(call_api(action, api().list(&params))).await?.items)
    }

    /// Gets an object that is expected to belong to `owner`. The caches hold it only if it does.
    pub async fn get_owned<K>(
        self,
        action: &'static str,
        api: &Api<K>,
        owner: Owner<'_>,
        name: &str,
    ) -> anyhow::Result<Option<K>>
    where
        K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
    {
        match self
            .cache
            .and_then(|cache| cache.list::<K>(&K::kind(&()), owner))
        {
            Some(objects) => Ok(objects.into_iter().find(|object| object.name_any() == name)),
            None => Box::pin(call_api(action, api.get_opt(name))).await,
        }
    }

    /// Gets a cluster-scoped object. Only the API server can report that it does not exist.
    pub async fn get<K>(
        self,
        action: &'static str,
        resource: &K::DynamicType,
        name: &str,
    ) -> anyhow::Result<Option<K>>
    where
        K: Resource + Clone + Debug + DeserializeOwned,
    {
        if let Some(object) = self
            .cache
            .and_then(|cache| cache.get(&K::kind(resource), name))
        {
            return Ok(Some(object));
        }
        let api = Api::all_with(self.ctx.client.clone(), resource);
        Box::pin(call_api(action, api.get_opt(name))).await
    }

    pub async fn get_namespace(
        self,
        namespaces: &Store<PartialObjectMeta<Namespace>>,
        name: &str,
    ) -> anyhow::Result<Option<Arc<PartialObjectMeta<Namespace>>>> {
        if let Some(namespace) = self
            .cache
            .and_then(|_| namespaces.get(&ObjectRef::new(name)))
        {
            return Ok(Some(namespace));
        }
        let api: Api<Namespace> = Api::all(self.ctx.client.clone());
        Ok(
            Box::pin(call_api("get the namespace", api.get_metadata_opt(name)))
                .await?
                .map(Arc::new),
        )
    }
}
