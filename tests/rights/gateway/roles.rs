//! Tests the chart's ClusterRoles against the gateway.

use std::collections::BTreeMap;

use k8s_openapi::api::rbac::v1::ClusterRole;

use super::*;

/// Returns the verbs that each ClusterRole grants on requests.
fn chart_roles() -> BTreeMap<String, Vec<String>> {
    let documents = include_str!("../../../config/rbac/user-roles.yaml").split("\n---\n");
    let roles = documents.map(|text| serde_yaml::from_str::<ClusterRole>(text).unwrap());
    let verbs = roles.filter_map(|role| {
        let mut rules = role.rules?.into_iter();
        let rule =
            rules.find(|rule| rule.resources == Some(vec!["rightsworkflows/requests".into()]))?;
        Some((role.metadata.name?, rule.verbs))
    });
    verbs.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn form_only_submits_and_reads_and_each_denial_names_a_role_that_helps() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        for (role, verbs) in chart_roles() {
            let verbs: Vec<&str> = verbs.iter().map(String::as_str).collect();
            fixture.kube.grant(&role, &verbs);
        }
        let gateway = fixture.start_gateway(&[]).await;
        let mut form = gateway.client("domicile-requests-token");
        let mut request = deletion_request("c-1");
        request["needsApproval"] = json!(true);
        let path = format!("/v1/requests/{}", form.submit(None, &request).await.id());
        assert_eq!(form.get(&path).await.body["state"], "awaiting-approval");

        let empty = Some(json!({}));
        for (path, body, verb, role) in [
            (
                format!("{path}/close"),
                &empty,
                "update",
                "domicile-casework",
            ),
            (
                format!("{path}/refuse"),
                &empty,
                "approve",
                "domicile-approvals",
            ),
            (
                format!("{path}/approve"),
                &empty,
                "approve",
                "domicile-approvals",
            ),
            (
                format!("{path}/reveal"),
                &empty,
                "identify",
                "domicile-desk",
            ),
            (
                format!("{path}/archive"),
                &None,
                "fetch",
                "domicile-archives",
            ),
            (
                format!("{path}/withdraw"),
                &empty,
                "update",
                "domicile-casework",
            ),
            ("/v1/opt-ins".into(), &empty, "update", "domicile-casework"),
            ("/v1/requests".into(), &None, "list", "domicile-casework"),
            ("/v1/lookups".into(), &empty, "lookup", "domicile-lookups"),
            ("/v1/holds".into(), &None, "hold", "domicile-desk-lead"),
            ("/v1/record".into(), &None, "audit", "domicile-auditor"),
            (
                "/v1/portal/codes".into(),
                &empty,
                "portal",
                "domicile-portal",
            ),
        ] {
            let call = async |role: &str| {
                let mut client = gateway.client(&format!("{role}-token"));
                match body {
                    Some(body) => client.post(&path, body).await,
                    None => client.get(&path).await,
                }
            };
            let denied = call("domicile-requests").await;
            assert_eq!(denied.status, 403, "{path}: {denied:?}");
            for remedy in [format!("verb {verb} "), format!("ClusterRole {role} ")] {
                assert!(denied.text.contains(&remedy), "{path}: {denied:?}");
            }
            let authorized = call(role).await;
            assert!(
                ![401, 403].contains(&authorized.status),
                "{path}: {authorized:?}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn form_reads_and_appeals_only_its_own_requests() {
    with_timeout(async {
        let fixture = GatewayFixture::new().await;
        let roles = chart_roles();
        for (role, verbs) in &roles {
            let verbs: Vec<&str> = verbs.iter().map(String::as_str).collect();
            fixture.kube.grant(role, &verbs);
        }
        fixture.kube.grant("other-form", &["create", "get"]);
        let gateway = fixture.start_gateway(&[]).await;
        let mut form = gateway.client("domicile-requests-token");
        let mut other = gateway.client("other-form-token");
        let mut lead = gateway.client("domicile-desk-lead-token");
        let path_of = |id: &str| format!("/v1/requests/{id}");
        let request = deletion_request("c-1");
        let own = path_of(&form.submit(Some("key"), &request).await.id());
        let by_staff = path_of(&lead.submit(None, &deletion_request("c-2")).await.id());

        let unknown = other.get(&path_of(&uuid::Uuid::nil().to_string())).await;
        assert!(
            unknown.text.contains("ClusterRole domicile-casework"),
            "{unknown:?}"
        );
        let refusal = json!({"reason": "not-verifiable"});
        for is_closed in [false, true] {
            if is_closed {
                let refused = lead.post(&format!("{own}/refuse"), &refusal).await;
                assert_eq!(refused.status, 200, "{refused:?}");
            }
            assert_eq!(form.get(&own).await.status, 200);
            assert_eq!(form.submit(Some("key"), &request).await.status, 200);
            let hidden = other.get(&own).await;
            assert_eq!((hidden.status, &hidden.body), (404, &unknown.body));
        }
        for (role, verbs) in &roles {
            if role != "domicile-requests" && verbs.contains(&"get".to_owned()) {
                let mut client = gateway.client(&format!("{role}-token"));
                assert_eq!(client.get(&own).await.status, 200, "{role}");
            }
        }
        assert_eq!(other.submit(Some("key"), &request).await.status, 201);

        let appeal = json!({"identifiers": request["identifiers"]});
        let appeal_path = format!("{own}/appeal");
        let hidden = other.post(&appeal_path, &appeal).await;
        assert_eq!((hidden.status, &hidden.body), (404, &unknown.body));
        let appeal_id = lead.post(&appeal_path, &appeal).await.id();
        assert_eq!(form.post(&appeal_path, &appeal).await.status, 409);
        assert_eq!(
            lead.post(&format!("{}/withdraw", path_of(&appeal_id)), &json!({}))
                .await
                .status,
            200
        );
        let own_appeal = path_of(&form.post(&appeal_path, &appeal).await.id());
        assert_eq!(form.post(&appeal_path, &appeal).await.status, 200);
        assert_eq!(form.get(&own_appeal).await.status, 200);

        // The previous release recorded only staff, in the audit log.
        let forget =
            "UPDATE ledger.request SET submitter = NULL; UPDATE ledger.closed SET submitter = NULL";
        fixture
            .superuser()
            .await
            .batch_execute(forget)
            .await
            .unwrap();
        assert_eq!(form.get(&own).await.status, 200);
        assert_eq!(form.get(&by_staff).await.status, 404);
    })
    .await;
}
