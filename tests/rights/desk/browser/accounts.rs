//! Tests the selection of accounts in Chromium.

use domicile::requests::model::{PrivacyRequestKind, RequestState};

use super::{BrowserFixture, files_containing};
use crate::desk::accounts::submit_with_shared_address;
use crate::desk::fixture::{CANARY, team_lead};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn account_selection_is_accessible_and_leaves_no_personal_data_in_browser() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        let browser = &fixture.browser;
        let id = submit_with_shared_address(&fixture.ledger, PrivacyRequestKind::Deletion).await;
        fixture.navigate(&format!("/requests/{id}")).await;
        browser.execute_script("document.getElementById('person').requestSubmit()").await;
        fixture.check_page("accounts", CANARY).await;
        browser.execute_script("const box = document.querySelector('[name=account]'); box.click(); box.form.requestSubmit()").await;
        fixture.wait_for_text("selected the accounts").await;
        assert!(!browser.text().await.contains("None of these accounts"));
        assert_eq!(fixture.ledger.state(id).await, RequestState::Open);
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
