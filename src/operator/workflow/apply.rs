//! Executes the plan that the operator made for a workflow. Each step of the plan is one write to
//! the Kubernetes API, such as creating a Deployment, issuing a certificate or adding an encryption
//! key.
//!
//! This module performs the plan's writes and all operations that need key material, but makes no
//! decisions. It deletes only with a UID precondition and never adopts an object that does not
//! belong to the workflow. It never logs key material or overwrites a valid key.

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use jiff::civil::Date;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{ApiResource, DynamicObject, ObjectMeta, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use std::collections::BTreeSet;

use super::build;
use super::clusters;
use super::key_material;
use super::shared_keys;
use super::step::{AcceptedKeyLoss, DesiredCertificate, Frontend, ObjectKind, Step};
use crate::common::certificates::{self, CertKeyPair};
use crate::common::context::{Context, call_api};
use crate::common::metadata::{DESK, workflow_labels, workflow_metadata};
use crate::common::owned_objects::{
    self, ApplyError, OwnedObjects, is_already_exists, is_not_found,
};
use crate::common::proxy_secret;
use crate::common::status_patch::apply_status;
use crate::coordination;
use crate::coordination::keys::{KeySet, is_replicated, replicate};
use domicile_api::names::rights as names;
use domicile_api::privacy_data_store::RightsAccess;
use domicile_api::{PrivacyDataStore, RightsWorkflow, labels};

/// The finalizer has its own field manager, so that applying the status does not remove it.
const FINALIZER_MANAGER: &str = "domicile-operator-finalizer";

/// Applies `steps` in order. Stops at the first failure, because each step depends on the previous
/// ones. The exception is a failed adoption, which is returned at the end.
pub async fn apply(
    ctx: &Context,
    workflow: &RightsWorkflow,
    steps: &[Step],
) -> Result<(), ApplyError> {
    let applier = StepApplier {
        workflow,
        owned: OwnedObjects::new(ctx, workflow, "workflow", labels::WORKFLOW),
    };
    let mut deferred_error = None;
    for step in steps {
        let (name, namespace) = (applier.owned.name(), applier.owned.namespace());
        tracing::info!(workflow = name, namespace, step = %step, "applying a reconciliation step");
        if let Err(source) = applier.apply_step(step).await {
            let error = ApplyError::new(step.to_string(), source);
            if !matches!(step, Step::Ownership(step) if step.is_independent()) {
                return Err(error);
            }
            deferred_error.get_or_insert(error);
        }
    }
    deferred_error.map_or(Ok(()), Err)
}

struct StepApplier<'a> {
    workflow: &'a RightsWorkflow,
    owned: OwnedObjects<'a>,
}

impl StepApplier<'_> {
    async fn apply_step(&self, step: &Step) -> anyhow::Result<()> {
        let owned = &self.owned;
        if step.changes_keys() && Box::pin(self.change_replicated_keys(step)).await? {
            return Ok(());
        }
        match step {
            Step::AddFinalizer => {
                owned
                    .add_finalizer(labels::RIGHTS_FINALIZER, FINALIZER_MANAGER)
                    .await
            }
            Step::RemoveFinalizer => owned.remove_finalizer(labels::RIGHTS_FINALIZER).await,
            Step::Ownership(step) => owned.apply_ownership(step).await,
            Step::GrantAccess { store, uid, access } => {
                self.patch_store_access(store, uid, Some(access)).await
            }
            Step::WithdrawAccess { store, uid } => self.patch_store_access(store, uid, None).await,
            Step::Declare {
                store,
                declaration,
                bounds,
            } => clusters::declare(owned.ctx, store, owned.name(), declaration, *bounds).await,
            Step::Withdraw { store, withdrawal } => {
                clusters::withdraw(owned.ctx, store, self.workflow, withdrawal).await
            }
            Step::CreateKeys { epochs, accepted } => {
                self.create_keys(epochs, accepted.as_ref()).await
            }
            Step::ReplaceLostKeys {
                damaged,
                epochs,
                accepted,
                version,
            } => {
                self.update_keys(version, |secret| {
                    key_material::replace_lost_keys(secret, damaged, epochs, accepted);
                })
                .await
            }
            Step::AddDailyKeys { epochs, version } => {
                self.update_keys(version, |secret| {
                    key_material::add_daily_keys(secret, epochs);
                })
                .await
            }
            Step::DestroyDailyKeys { epochs, version } => {
                self.update_keys(version, |secret| {
                    key_material::destroy_daily_keys(secret, epochs);
                })
                .await
            }
            Step::RenewCookieKeys { epochs } => self.renew_cookie_keys(epochs).await,
            Step::WriteProxySecret => {
                let name = proxy_secret::name_for_workflow(owned.name());
                let metadata = workflow_metadata(self.workflow, &name, None);
                let content = owned.ctx.settings.network_env.proxy_secret.content();
                owned.put_secret(metadata, content).await.map(drop)
            }
            Step::IssueCertificate(desired) => self.issue_certificate(desired).await,
            Step::UpdateCaBundle(desired) => self.update_ca_bundle(desired).await,
            Step::Create(kind, value) => owned.create(&kind.resource(), value).await,
            Step::Update(kind, object) => owned.update(&kind.resource(), object).await,
            Step::Delete { object, name, uid } => {
                let resource = match object {
                    ObjectKind::Secret => ApiResource::erase::<Secret>(&()),
                    ObjectKind::Child(kind) => kind.resource(),
                };
                owned.delete(&resource, name, uid).await
            }
            Step::Fence { name, uid } => owned.fence(name, uid).await,
            Step::ReplaceWorker { name, uid } => self.replace_worker(name, uid).await,
            Step::CreateBinding(component) => self.create_binding(*component).await,
            Step::DeleteBinding { component, uid } => {
                let resource = ApiResource::erase::<ClusterRoleBinding>(&());
                let api: Api<DynamicObject> = Api::all_with(owned.ctx.client.clone(), &resource);
                let binding = component.binding_name(owned.namespace(), owned.name());
                owned_objects::delete(&api, &binding, uid).await
            }
            Step::RemoveAnnotation { name, value } => owned.remove_annotation(name, value).await,
            Step::RecordLedger(record) => {
                let (api, name) = (owned.secrets(), names::keys(owned.name()));
                let mut secret = call_api("get the keys Secret", api.get(&name)).await?;
                owned.check_ownership(
                    "Secret",
                    &name,
                    secret.labels(),
                    secret.owner_references(),
                )?;
                secret
                    .annotations_mut()
                    .insert(labels::LEDGER.into(), serde_json::to_string(record)?);
                call_api(
                    "annotate the keys Secret",
                    api.replace(&name, &PostParams::default(), &secret),
                )
                .await
                .map(drop)
            }
            Step::EmitEvent { reason, note } => {
                owned.emit_event(reason, true, note).await;
                Ok(())
            }
        }
    }

    /// Sets the label first, so that the scheduler knows it when it places the replacement.
    async fn replace_worker(&self, name: &str, uid: &str) -> anyhow::Result<()> {
        let pods = self.owned.api(&ApiResource::erase::<Pod>(&()));
        let patch =
            json!({ "metadata": { "uid": uid, "labels": { labels::UNSTARTED_WORKER: "true" } } });
        let labeled = owned_objects::merge_patch("label the worker pod", &pods, name, patch);
        owned_objects::ignore_stale(labeled.await)?;
        owned_objects::delete(&pods, name, uid).await
    }

    /// Sets or removes this workflow's request for database privileges in `status.rights` of a
    /// store (a PostgreSQL cluster).
    ///
    /// Each workflow uses its own field manager, so that its entry is removed as a whole without
    /// affecting the rest of the status.
    async fn patch_store_access(
        &self,
        store: &str,
        uid: &str,
        access: Option<&RightsAccess>,
    ) -> anyhow::Result<()> {
        let owned = &self.owned;
        let stores: Api<PrivacyDataStore> =
            Api::namespaced(owned.ctx.client.clone(), owned.namespace());
        let store = ObjectMeta {
            name: Some(store.to_owned()),
            uid: Some(uid.to_owned()),
            ..ObjectMeta::default()
        };
        let mut patch = json!({});
        // Omit the status when withdrawing: an empty one would leave a `managedFields` entry behind
        // for every workflow that ever existed.
        if let Some(access) = access {
            patch["status"] = json!({ "rights": [access] });
        }
        let params = PatchParams::apply(&names::field_manager(owned.name())).force();
        let result = call_api(
            "update the status of the store",
            Box::pin(apply_status(&stores, &store, &params, patch)),
        )
        .await;
        match result {
            // The store was deleted, so there is nothing to withdraw.
            Err(error) if access.is_none() && is_not_found(&error) => Ok(()),
            other => other.map(drop),
        }
    }

    // Encryption keys

    /// Applies `step` to the keys of all clusters. Returns `false` if the keys are local.
    async fn change_replicated_keys(&self, step: &Step) -> anyhow::Result<bool> {
        let (ctx, workflow) = (self.owned.ctx, self.workflow);
        let stores: Api<PrivacyDataStore> =
            Api::namespaced(ctx.client.clone(), self.owned.namespace());
        let store = call_api(
            "get the ledger's store",
            stores.get_opt(&workflow.spec.ledger_ref.name),
        )
        .await?;
        let Some(store) = store else {
            // Without the store, the planner renews only local keys.
            anyhow::ensure!(
                matches!(
                    step,
                    Step::AddDailyKeys { .. } | Step::RenewCookieKeys { .. }
                ),
                "the ledger's store does not exist"
            );
            return Ok(false);
        };
        if !is_replicated(workflow, &store) {
            return Ok(false);
        }
        let view = coordination::view(ctx, &store)?;
        let (set, change) = shared_keys::to_change(step, self.owned.name(), &view)?;
        replicate(ctx, &KeySet::new(&store, set, Some(workflow)), change).await?;
        Ok(true)
    }

    /// Creates the keys Secret, with a hash key and an encryption key for each day in `epochs`.
    async fn create_keys(
        &self,
        epochs: &BTreeSet<Date>,
        accepted: Option<&AcceptedKeyLoss>,
    ) -> anyhow::Result<()> {
        let name = names::keys(self.owned.name());
        let mut metadata = build::retained_metadata(self.workflow, &name);
        if let Some(accepted) = accepted {
            metadata["annotations"] = json!(key_material::loss_annotations(accepted));
        }
        let data = key_material::generate(epochs);
        let value = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": data });
        self.owned
            .create(&ApiResource::erase::<Secret>(&()), &value)
            .await
    }

    /// Updates the keys Secret, provided that its resource version is still `version`.
    async fn update_keys(
        &self,
        version: &str,
        change: impl FnOnce(&mut Secret),
    ) -> anyhow::Result<()> {
        let name = names::keys(self.owned.name());
        let secrets = self.owned.secrets();
        let mut secret = call_api(
            "get the Secret with the workflow's encryption keys",
            secrets.get(&name),
        )
        .await?;
        self.owned
            .check_ownership("Secret", &name, secret.labels(), secret.owner_references())?;
        ensure!(
            secret.resource_version().as_deref() == Some(version),
            "Secret {name} was modified concurrently"
        );
        change(&mut secret);
        call_api(
            "update the Secret with the workflow's encryption keys",
            // The object carries its resource version, which makes the replacement conditional.
            secrets.replace(&name, &PostParams::default(), &secret),
        )
        .await?;
        Ok(())
    }

    /// Rotates the session cookie keys of the desk (the web console) to exactly the days in
    /// `epochs`.
    async fn renew_cookie_keys(&self, epochs: &BTreeSet<Date>) -> anyhow::Result<()> {
        let name = names::desk_cookie_keys(self.owned.name());
        let secrets = self.owned.secrets();
        let existing = call_api(
            "get the Secret with the desk's cookie keys",
            secrets.get_opt(&name),
        )
        .await?;
        let keys = key_material::rotate(existing.and_then(|s| s.data), epochs);
        let keys = keys.into_iter().map(|(name, key)| (name, key.0));
        let metadata = workflow_metadata(self.workflow, &name, Some(DESK));
        self.owned.put_secret(metadata, keys).await?;
        Ok(())
    }

    // Certificates

    async fn issue_certificate(&self, desired: &DesiredCertificate) -> anyhow::Result<()> {
        let ca_secret = self.get_ca_secret(&desired.store).await?;
        let signer = certificates::read_cert_key_pair(&ca_secret, certificates::keys::ACTIVE)?;
        let pair = certificates::issue_certificate(
            desired.purpose,
            &signer,
            &desired.common_name,
            &desired.dns_names,
            Timestamp::now(),
        )?;
        self.write_certificate_secret(desired, certificates::ca_bundle(&ca_secret), pair)
            .await
    }

    /// Updates the CA bundle in a certificate Secret and keeps the existing certificate and key.
    async fn update_ca_bundle(&self, desired: &DesiredCertificate) -> anyhow::Result<()> {
        let bundle = certificates::ca_bundle(&self.get_ca_secret(&desired.store).await?);
        let secrets = self.owned.secrets();
        let secret = call_api("get the certificate Secret", secrets.get(&desired.secret)).await?;
        let pair = certificates::read_cert_key_pair(&secret, ("tls.crt", "tls.key"))?;
        self.write_certificate_secret(desired, bundle, pair).await
    }

    async fn get_ca_secret(&self, store: &str) -> anyhow::Result<Secret> {
        let name = domicile_api::names::ca_secret(store);
        call_api(
            "get the store's CA Secret",
            self.owned.secrets().get_opt(&name),
        )
        .await?
        .with_context(|| format!("CA Secret {name} of store {store} does not exist"))
    }

    async fn write_certificate_secret(
        &self,
        desired: &DesiredCertificate,
        bundle: String,
        pair: CertKeyPair,
    ) -> anyhow::Result<()> {
        let content = [
            ("ca.crt", bundle),
            ("tls.crt", pair.certificate),
            ("tls.key", pair.key),
        ];
        let metadata = workflow_metadata(self.workflow, &desired.secret, None);
        let content = content.map(|(k, v)| (k.to_owned(), v.into_bytes()));
        self.owned.put_secret(metadata, content).await?;
        Ok(())
    }

    // RBAC for authenticating and authorizing users

    /// Creates the ClusterRoleBinding that lets the gateway (the requests API) or the desk
    /// authenticate and authorize its users through the API server.
    async fn create_binding(&self, component: Frontend) -> anyhow::Result<()> {
        let (name, namespace) = (self.owned.name(), self.owned.namespace());
        let mut metadata = json!({ "name": component.binding_name(namespace, name) });
        metadata["labels"] = json!(workflow_labels(name, Some(component.label_value())));
        // A namespaced object cannot own a cluster-scoped one, so the finalizer deletes the
        // binding.
        let value: Value = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": metadata,
            "roleRef": {
                "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": names::GATEWAY_CLUSTER_ROLE,
            },
            "subjects": [{
                "kind": "ServiceAccount", "name": component.service_account_name(name), "namespace": namespace,
            }],
        });
        let binding: ClusterRoleBinding = serde_json::from_value(value)?;
        let api: Api<ClusterRoleBinding> = Api::all(self.owned.ctx.client.clone());
        let params = PostParams {
            field_manager: Some(domicile_api::names::OPERATOR_FIELD_MANAGER.to_owned()),
            ..Default::default()
        };
        match call_api(
            "create the ClusterRoleBinding",
            api.create(&params, &binding),
        )
        .await
        {
            // If a concurrent reconciliation just created the binding, the next one verifies its
            // subjects.
            Err(error) if !is_already_exists(&error) => Err(error),
            _ => Ok(()),
        }
    }
}
