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
