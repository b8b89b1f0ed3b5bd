//! Places a hold in one of two workflows for the same tables, and asks the other for a deletion.

use domicile_test_support::gateway_client::{GatewayClient, GatewayResponse};
use serde_json::{Value, json};

use super::Runner;
use crate::fixture::wait_until;
use crate::history::application::Account;
use crate::history::events::{Approval, Given, Kind};
use crate::history::oracle::{Violation, ViolationKind};

async fn post(gateway: &mut GatewayClient, path: &str, body: &Value) -> GatewayResponse {
    let mut response = None;
    wait_until(path, async || {
        response.insert(gateway.post(path, body).await).status != 503
    })
    .await;
    response.unwrap()
}

impl Runner {
    pub(super) async fn use_second_workflow(&mut self, account: &Account) -> Result<(), Violation> {
        let (name, spec) = (
            format!("second-{}", self.now),
            self.manifest.to_spec(&self.data),
        );
        let mut second = self.store.start_second_workflow(&name, spec).await;
        let result = if self.oracle.held.contains(&account.subject) {
            self.delete_through(&mut second.gateway, account).await
        } else {
            self.hold_through(&mut second.gateway, account).await
        };
        self.store.delete_second_workflow(second).await;
        result
    }

    /// The request must be accepted. The check after the event finds any held row that it has erased.
    async fn delete_through(
        &self,
        gateway: &mut GatewayClient,
        account: &Account,
    ) -> Result<(), Violation> {
        let body = json!({"kind": "deletion", "identifiers": self.all_identifiers(account)});
        let response = post(gateway, "/v1/requests", &body).await;
        if response.status >= 300 {
            return ViolationKind::RequestRejected.of(&[account.subject], response.text);
        }
        let path = format!("/v1/requests/{}", response.id());
        wait_until(
            "the second workflow closes or holds up the deletion",
            async || {
                let view = gateway.get(&path).await.body;
                let mut steps = view["steps"].as_array().into_iter().flatten();
                !view["closedAt"].is_null()
                    || !view["heldUp"].is_null()
                    || steps.any(|step| {
                        !step["heldUp"].is_null() || step["evidence"]["awaitsSelection"] == true
                    })
            },
        )
        .await;
        Ok(())
    }

    async fn hold_through(
        &mut self,
        gateway: &mut GatewayClient,
        account: &Account,
    ) -> Result<(), Violation> {
        let hold = json!({"identifiers": self.all_identifiers(account), "basis": "litigation", "reference": "Case 2"});
        let response = post(gateway, "/v1/holds", &hold).await;
        if response.status == 409 {
            return Ok(());
        }
        assert_eq!(response.status, 201, "{}", response.text);
        self.oracle.held.insert(account.subject);
        self.submit(
            Kind::Deletion,
            account,
            Given::AddressAndId,
            Approval::NotNeeded,
        )
        .await?;
        Box::pin(self.check()).await?;
        // The hold ends with its workflow.
        self.oracle.held.remove(&account.subject);
        Ok(())
    }
}
