//! Replicates keys between three operators, with real instances and real cryptography.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::api::{PrivacyDataStore, RightsWorkflow, labels};
use domicile::operator::backup::store::keys::{BackupKeys, PrivateKeys};
use domicile::operator::common::context::Context;
use domicile::operator::common::owned_objects::OwnedObjects;
use domicile::operator::coordination::keys::task::key_sets;
use domicile::operator::coordination::keys::{KeyChange, leave, leftovers, replicate};
use domicile::operator::coordination::poll::declare_store;
use domicile::operator::coordination::{transact, view};
use domicile::operator::workflow::apply::apply;
use domicile::operator::workflow::step::{AcceptedKeyLoss, Step};
use domicile::shared::encryption::{DecryptionError, KeyPair, Keyring};
use domicile_coordination::keys::conditions::key_conditions;
use domicile_coordination::schema::DATABASE;
use futures::future::join_all;
use jiff::Timestamp;
use jiff::civil::{Date, date};
use k8s_openapi::ByteString;
use serde_json::{Value, from_value, json};

use crate::backup_controllers::fixture::{FakeApiServer, SECRETS_PATH, STORE_PATH};
use crate::coordination::join_cluster;
use crate::fixture::*;
use crate::multi_cluster::start_store;
use crate::with_timeout;

const BACKUP_KEYS: &str = "s-backup-keys";
const REQUEST_KEYS: &str = "w-rights-keys";
const COOKIE_KEYS: &str = "w-rights-desk-cookie-keys";

/// Keeps every version of the document, as the WAL archive does.
const RECORD_HISTORY_SQL: &str = "CREATE TABLE history (document text);
    CREATE FUNCTION record_history() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN INSERT INTO public.history VALUES (NEW.document); RETURN NULL; END';
    CREATE TRIGGER record_history AFTER UPDATE ON state FOR EACH ROW EXECUTE FUNCTION record_history()";

struct Operator {
    ctx: Context,
    server: FakeApiServer,
    store: PrivacyDataStore,
    workflows: Vec<Arc<RightsWorkflow>>,
}

impl Operator {
    async fn start((cluster, fixture): (usize, &Fixture)) -> Self {
        let (server, store) = (FakeApiServer::default(), fixture.store());
        let mut ctx = server.operator_context();
        join_cluster(&mut ctx, &server, fixture, cluster);
        server.update(STORE_PATH, |stored| *stored = json!(store));
        wait_until("the operator joins", async || {
            declare_store(&ctx, &store).await.is_ok()
        })
        .await;
        let workflow = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "w", "namespace": "n", "uid": "w-1" },
            "spec": { "ledgerRef": { "name": "s" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                      "identifiers": ["id"], "targets": [], "workers": { "pools": [] }, "desk": {} },
        });
        let workflows = vec![Arc::new(from_value(workflow).unwrap())];
        Self {
            ctx,
            server,
            store,
            workflows,
        }
    }

    fn secret(&self, name: &str) -> Value {
        self.server.get(&format!("{SECRETS_PATH}/{name}"))
    }

    fn keys(&self, secret: &str) -> PrivateKeys {
        from_value(self.secret(secret)["data"].take()).unwrap_or_default()
    }

    fn owned(&self) -> OwnedObjects<'_> {
        OwnedObjects::new(&self.ctx, &self.store, "store", labels::STORE)
    }

    async fn backup_keys(&self, cached: &PrivateKeys, now: Timestamp) -> BackupKeys {
        Box::pin(BackupKeys::ensure(&self.owned(), &self.store, cached, now))
            .await
            .unwrap()
    }

    async fn apply(&self, step: Step) -> anyhow::Result<()> {
        Ok(Box::pin(apply(&self.ctx, &self.workflows[0], &[step])).await?)
    }

    async fn delete_workflow(&mut self) {
        let workflow = self.workflows.remove(0);
        leave(&self.ctx, &self.store, &workflow).await.unwrap();
    }

    /// Returns the status of `KeysReplicated` and `KeysDestroyed`.
    fn conditions(&self) -> Vec<Option<bool>> {
        let conditions = key_conditions(&self.store, view(&self.ctx, &self.store).ok().as_ref());
        conditions
            .iter()
            .map(|condition| condition.status)
            .collect()
    }
}

/// Does the work of the operators' background tasks until the document stops changing.
async fn settle(operators: &[Operator]) {
    let mut previous = None;
    loop {
        let first = &operators[0];
        let view = transact(&first.ctx, &first.store, |view| Ok(view.clone()))
            .await
            .unwrap();
        if previous.replace(view.document().clone()).as_ref() == Some(view.document()) {
            return;
        }
        for operator in operators {
            for set in key_sets(&operator.store, &view, &operator.workflows) {
                replicate(&operator.ctx, &set, KeyChange::default())
                    .await
                    .unwrap();
            }
        }
    }
}

#[track_caller]
fn common_keys(operators: &[Operator], secret: &str, count: usize) -> PrivateKeys {
    let keys = operators[0].keys(secret);
    assert_eq!(keys.len(), count, "{secret}");
    for operator in operators {
        assert_eq!(operator.keys(secret), keys);
        assert!(operator.secret(&format!("{secret}.staged")).is_null());
    }
    keys
}

fn days(days: &[i8]) -> BTreeSet<Date> {
    days.iter().map(|day| date(2020, 1, *day)).collect()
}

/// Returns whether `key` is in the history or a Secret, or whether any age key in them decrypts any
/// envelope.
fn is_recoverable(key: &ByteString, history: &str, operators: &[Operator]) -> bool {
    let mut known = history.to_owned();
    for object in operators
        .iter()
        .flat_map(|operator| operator.server.objects())
    {
        known += &object.to_string();
        let data: PrivateKeys = from_value(object["data"].clone()).unwrap_or_default();
        known.extend(
            data.values()
                .map(|value| format!("\"{}\"", String::from_utf8_lossy(&value.0))),
        );
    }
    let strings: BTreeSet<&str> = known.split('"').collect();
    let keyring = Keyring::new(
        strings
            .iter()
            .filter(|text| text.starts_with("AGE-SECRET-KEY-")),
    )
    .unwrap();
    let envelopes = history.split(r#""envelope":""#).skip(1);
    let envelopes: BTreeSet<&str> = envelopes
        .filter_map(|rest| rest.split('"').next())
        .collect();
    assert!(envelopes.len() >= 6 && keyring.public_keys().count() >= 3);
    let is_readable = |envelope: &&str| {
        let ciphertext = STANDARD.decode(envelope).unwrap();
        !matches!(
            keyring.decrypt(ciphertext.as_slice()),
            Err(DecryptionError::NoMatchingKey)
        )
    };
    let encodings = [
        STANDARD.encode(&key.0),
        hex::encode(&key.0),
        json!(key.0).to_string(),
        String::from_utf8_lossy(&key.0).into(),
    ];
    encodings.iter().any(|encoding| known.contains(encoding)) || envelopes.iter().any(is_readable)
}

/// Starts with backup keys in the last cluster only, and lets all operators create keys at once.
async fn create_keys(operators: &[Operator], now: Timestamp) {
    let existing =
        ["2020-01-01", "2020-01-02"].map(|day| (day, STANDARD.encode(KeyPair::new().private())));
    operators[2]
        .server
        .update(&format!("{SECRETS_PATH}/{BACKUP_KEYS}"), |secret| {
            *secret =
                json!({ "metadata": { "name": BACKUP_KEYS }, "data": BTreeMap::from(existing) });
        });
    let early = operators[0].backup_keys(&PrivateKeys::new(), now).await;
    assert!(!early.is_complete() && early.recipients(now).is_empty());
    settle(operators).await;
    join_all(operators.iter().map(|operator| async move {
        operator.backup_keys(&PrivateKeys::new(), now).await;
        operator
            .apply(Step::CreateKeys {
                epochs: days(&[1, 2]),
                accepted: None,
            })
            .await
            .unwrap();
        operator
            .apply(Step::RenewCookieKeys {
                epochs: days(&[1, 2, 3]),
            })
            .await
            .unwrap();
    }))
    .await;
    settle(operators).await;
    assert_eq!(operators[0].conditions(), [Some(true); 2]);
}

async fn destroy_keys_while_a_cluster_is_away(
    operators: &[Operator],
    primary: &Node,
    now: Timestamp,
) {
    let cached = common_keys(operators, BACKUP_KEYS, 4);
    let requests = common_keys(operators, REQUEST_KEYS, 3);
    let cookies = common_keys(operators, COOKIE_KEYS, 3);
    let destroyed = [
        &cached["2020-01-01"],
        &requests["epoch-2020-01-01"],
        &cookies["epoch-2020-01-02"],
    ];
    let recoverable = async || {
        let history = primary
            .sql_in(DATABASE, "SELECT string_agg(document, '') FROM history")
            .await
            .unwrap();
        destroyed.map(|key| is_recoverable(key, &history, operators))
    };

    // A leader that lacks the keys still counts, publishes and expires them.
    let leader = &operators[0];
    leader
        .server
        .remove(&format!("{SECRETS_PATH}/{BACKUP_KEYS}"));
    let mut lagging = leader.backup_keys(&PrivateKeys::new(), now).await;
    assert!(!lagging.is_complete());
    assert_eq!(
        (
            lagging.available().days.len(),
            lagging.recipients(now).len()
        ),
        (4, 2)
    );
    assert_eq!(
        lagging.expire(&leader.owned(), now).await.unwrap(),
        ["2020-01-01"]
    );
    leader
        .apply(Step::DestroyDailyKeys {
            epochs: days(&[1]),
            version: String::new(),
        })
        .await
        .unwrap();
    leader
        .apply(Step::RenewCookieKeys {
            epochs: days(&[3, 4, 5]),
        })
        .await
        .unwrap();
    settle(&operators[..2]).await;
    assert_eq!(leader.conditions(), [Some(true), Some(false)]);
    assert_eq!(recoverable().await, [true; 3]);

    // The returning operator must not escrow the key, or merge it back from its cache.
    let returned = operators[2].backup_keys(&cached, now).await;
    assert_eq!(returned.private_keys_by_day().count(), 3);
    assert!(returned.is_complete() && returned.private_keys().is_empty());
    settle(operators).await;
    common_keys(operators, BACKUP_KEYS, 3);
    common_keys(operators, COOKIE_KEYS, 4);
    assert_eq!(leader.conditions(), [Some(true); 2]);
    assert_eq!(recoverable().await, [false; 3]);
}

async fn accept_a_loss_only_if_no_cluster_has_the_keys(operators: &[Operator], now: Timestamp) {
    let (path, old) = (
        format!("{SECRETS_PATH}/{REQUEST_KEYS}"),
        common_keys(operators, REQUEST_KEYS, 2),
    );
    let accept = Step::CreateKeys {
        epochs: days(&[2]),
        accepted: Some(AcceptedKeyLoss {
            confirmation_code: format!("KeysLost@{now}"),
            lost_at: Some(now),
            lost_days: BTreeMap::new(),
        }),
    };
    let lost_at = || {
        operators[2].secret(REQUEST_KEYS)["metadata"]["annotations"][labels::KEYS_LOST_AT].clone()
    };
    operators[0].server.remove(&path);
    operators[1]
        .server
        .update(&path, |secret| secret["data"]["hash"] = json!("AAAA"));
    let error = operators[0].apply(accept.clone()).await.unwrap_err();
    assert!(error.to_string().contains("keys have changed"), "{error}");
    settle(operators).await;
    assert_eq!(common_keys(operators, REQUEST_KEYS, 2), old);
    assert!(lost_at().is_null());

    operators
        .iter()
        .for_each(|operator| operator.server.remove(&path));
    settle(operators).await;
    operators[0].apply(accept).await.unwrap();
    settle(operators).await;
    assert_ne!(common_keys(operators, REQUEST_KEYS, 2)["hash"], old["hash"]);
    assert_eq!(lost_at(), json!(now));
}

async fn mount_staged_keys_after_shrinking(operator: &Operator) {
    let (name, mut expected) = (format!("{COOKIE_KEYS}.staged"), operator.keys(COOKIE_KEYS));
    let (mut staged, key) = (operator.secret(COOKIE_KEYS), ByteString(vec![7; 32]));
    staged["metadata"]["name"] = json!(name);
    staged["data"] = json!({ "epoch-2020-01-05": key, "epoch-2020-01-06": key, "corrupt": "AAAA" });
    operator
        .server
        .update(&format!("{SECRETS_PATH}/{name}"), |secret| *secret = staged);
    let secrets = BTreeMap::from([(name.clone(), String::new())]);
    let (mut store, workflow) = (operator.store.clone(), Some(&*operator.workflows[0]));
    assert!(leftovers::find(&store, workflow, &secrets).is_empty());
    store.spec.clusters.truncate(1);
    let sets = leftovers::find(&store, workflow, &secrets);
    assert!(leftovers::mount(&operator.ctx, sets).await.unwrap());
    expected.insert("epoch-2020-01-06".into(), key);
    assert_eq!(operator.keys(COOKIE_KEYS), expected);
    assert!(operator.secret(&name).is_null());
}

async fn leave_all_clusters(operators: &mut [Operator]) {
    let keys = common_keys(operators, REQUEST_KEYS, 2);
    operators[2]
        .server
        .remove(&format!("{SECRETS_PATH}/{REQUEST_KEYS}"));
    operators[0].delete_workflow().await;
    // The workflow stays in the cache until its finalizer is removed.
    let terminating = &operators[1];
    leave(
        &terminating.ctx,
        &terminating.store,
        &terminating.workflows[0],
    )
    .await
    .unwrap();
    settle(operators).await;
    operators[2].delete_workflow().await;
    settle(operators).await;
    common_keys(&operators[..2], REQUEST_KEYS, 0);
    assert_eq!(operators[2].keys(REQUEST_KEYS), keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_reach_every_cluster_and_cannot_be_recovered_once_destroyed() {
    Box::pin(with_timeout(async {
        let (fixtures, nodes, primary) = start_store().await;
        let mut operators = join_all(fixtures.iter().enumerate().map(Operator::start)).await;
        let (primary, now) = (nodes[primary as usize].as_ref().unwrap(), Timestamp::now());
        primary.sql_in(DATABASE, RECORD_HISTORY_SQL).await.unwrap();
        Box::pin(create_keys(&operators, now)).await;
        Box::pin(destroy_keys_while_a_cluster_is_away(
            &operators, primary, now,
        ))
        .await;
        Box::pin(accept_a_loss_only_if_no_cluster_has_the_keys(
            &operators, now,
        ))
        .await;
        Box::pin(mount_staged_keys_after_shrinking(&operators[0])).await;
        settle(&operators).await;
        Box::pin(leave_all_clusters(&mut operators)).await;
        kill_all(nodes.into_iter().flatten()).await;
    }))
    .await;
}
