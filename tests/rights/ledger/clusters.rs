//! Tests a ledger whose clients run in several Kubernetes clusters.

use std::collections::BTreeMap;

use domicile::api::names::rights::Role;
use domicile::ledger::key_pins::{are_keys_pinned, pin_keys};
use domicile::ledger::{Ledger, LedgerError, key_fingerprint};
use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile_coordination::schema::DATABASE;
use serde_json::json;

use super::REGION;
use super::fixture::*;
use super::ledger_fixture::{LedgerFixture, two_targets};
use crate::with_timeout;

fn is_key_refused<T>(result: Result<T, LedgerError>) -> bool {
    result.is_err_and(
        |e| matches!(e, LedgerError::Unavailable(cause) if cause.contains("encryption key")),
    )
}

/// A forced promotion has lost a key's registration, and the cluster west returns with that key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refuses_data_under_a_superseded_key() {
    with_timeout(async {
        let fixture = LedgerFixture::with_targets(&two_targets()).await;
        let (postgres, targets) = (&fixture.postgres, two_targets());
        let [gateway, desk, worker] =
            [Role::Gateway, Role::Desk, Role::Worker].map(|role| postgres.ledger_in("west", role));
        let operator = postgres.connect_primary("w", Role::Observer).await.unwrap();
        let encrypt = || {
            [encrypt_submission(
                &fixture.keyring,
                &new_deletion("a@b.example"),
                30,
            )]
        };
        let submit = async |client: &Ledger| client.submit(&encrypt(), &targets).await;
        submit(&gateway).await.expect("nothing is pinned yet");

        let mut mounted = BTreeMap::new();
        for file in std::fs::read_dir(fixture.key_dir.path()).unwrap().flatten() {
            let fingerprint = key_fingerprint(&std::fs::read(file.path()).unwrap());
            mounted.insert(file.file_name().into_string().unwrap(), fingerprint);
        }
        for superseded in ["hash", "epoch-"] {
            let mut pins = mounted.clone();
            for (name, pin) in pins.iter_mut().filter(|(n, _)| n.starts_with(superseded)) {
                *pin = key_fingerprint(name.as_bytes());
            }
            assert_eq!(are_keys_pinned(&operator, &pins).await, Ok(false));
            pin_keys(&operator, &pins).await.unwrap();
            assert_eq!(are_keys_pinned(&operator, &pins).await, Ok(true));
            let batch = encrypt();
            for result in [
                gateway.submit(&batch, &targets).await,
                gateway.submit_audited(&batch, &targets, "ben", &[]).await,
                desk.submit_from_desk(&batch, &targets, "ben").await,
            ] {
                assert!(is_key_refused(result), "{superseded}");
            }
        }
        assert_eq!(fixture.counts().await.open(), 1);

        // The pins do not apply to the clients of a store that has shrunk to one cluster.
        let id = fixture.submit(&new_deletion("c@d.example"), &targets).await;
        fixture.worker.track_responses(1, true).await.unwrap();
        let refuse = RequestAction::Refuse(Refusal {
            reason: RefusalReason::Other,
            section: None,
            explanation: None,
        });
        gateway.apply_action(id, "ben", &refuse).await.unwrap();
        assert!(is_key_refused(
            worker.rotate_contacts(&fixture.keyring).await
        ));

        let as_gateway = postgres.connect_primary("w", Role::Gateway).await.unwrap();
        let denied = LedgerError::Rejected("42501".to_owned());
        assert_eq!(pin_keys(&as_gateway, &mounted).await, Err(denied));
        pin_keys(&operator, &mounted).await.unwrap();
        submit(&gateway).await.unwrap();
        let make_due = "UPDATE ledger.contact SET rotate_at = now()";
        fixture.superuser.batch_execute(make_due).await.unwrap();
        assert_eq!(worker.rotate_contacts(&fixture.keyring).await, Ok(1));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_publish_targets_while_store_has_several_clusters() {
    with_timeout(async {
        let fixture = LedgerFixture::new().await;
        let (superuser, worker) = (&fixture.superuser, &fixture.worker);
        let operator = fixture.postgres.connect_primary("w", Role::Observer).await;
        let operator = operator.unwrap();
        let adopt = async |revision: i64, name: &str, keep_others: bool| {
            let sql = "SELECT observer.adopt($1, ARRAY[$2], '{here}', '{digest}', $3, true, $4)";
            let accepted = json!([{ "target": name, "omission": "table t", "reason": "NobodyInIt" }]);
            let row = operator.client.query_one(sql, &[&revision, &name, &accepted, &keep_others]).await;
            row.map(|row| row.get::<_, i64>(0)).map_err(LedgerError::from)
        };
        let publish_as_worker = async |revision| {
            worker.track_responses(revision, false).await.unwrap();
            let targets = [target("local", &[REGION])];
            worker.publish_targets(revision, &targets).await.unwrap();
            worker.publish_accepted_omissions(revision, &[]).await.unwrap();
        };
        let published = async || -> String {
            let sql = "SELECT concat_ws(' ', observer.targets(), (SELECT 'accepts-' || target FROM ledger.acceptance), \
                 (SELECT 'desk' FROM ledger.response_tracking))";
            superuser.query_one(sql, &[]).await.unwrap().get(0)
        };
        let execute = async |sql: &str| superuser.batch_execute(sql).await.unwrap();

        publish_as_worker(100).await;
        execute(&format!("CREATE DATABASE \"{DATABASE}\"")).await;
        assert_eq!(adopt(2, "a", true).await, Ok(2));
        assert_eq!(published().await, "{a,local} desk");
        assert_eq!(adopt(3, "b", false).await, Ok(3));
        execute("UPDATE ledger.revision SET reported_at = now() - interval '1 hour'").await;
        for revision in [2, 3] {
            assert_eq!(adopt(revision, "stale", false).await, Ok(3));
        }
        for revision in [1, 3, 101] {
            publish_as_worker(revision).await;
        }
        assert_eq!(published().await, "{b} accepts-b desk");

        let incomplete = "SELECT observer.adopt(4, '{b}', '{here}', '{other}', '[]', false, true)";
        operator.client.batch_execute(incomplete).await.unwrap();
        assert_eq!(published().await, "{b} accepts-b desk");
        let rules = operator.client.query_one("SELECT observer.rules_digests()", &[]).await;
        assert_eq!(rules.unwrap().get::<_, serde_json::Value>(0), json!({ "b": "other" }));

        // Only the operations of the revision in effect are stored.
        for (revision, expected) in [(3_i64, "{erase,export}"), (4, "{correct}")] {
            let sql = "SELECT observer.adopt_operations($1, $2)";
            let capabilities = json!({ "b": { "operations": ["correct"], "purposes": [] } });
            operator.client.execute(sql, &[&revision, &capabilities]).await.unwrap();
            let stored = superuser.query_one("SELECT operations::text FROM ledger.target", &[]).await;
            assert_eq!(stored.unwrap().get::<_, &str>(0), expected);
        }

        execute(&format!("DROP DATABASE \"{DATABASE}\"")).await;
        publish_as_worker(1).await;
        let refused = LedgerError::Rejected("DR010".to_owned());
        assert_eq!(adopt(5, "stale", false).await, Err(refused));
        assert_eq!(published().await, "{local}");
    })
    .await;
}
