//! Tests the selection of accounts in Chromium.

use domicile::ledger::model::{PrivacyRequestKind, RequestState};

use super::{BrowserFixture, files_containing};
use crate::desk::accounts::submit_with_shared_address;
use crate::desk::fixture::{CANARY, team_lead};
use crate::servers::wait_until;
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
        wait_until("the accounts are shown", async || browser.text().await.contains(CANARY)).await;
        browser.wait_until_loaded().await;
        for (width, dark) in [(1440, false), (320, true)] {
            browser.set_viewport_width(width).await;
            browser.set_dark_mode(dark).await;
            fixture.assert_accessible(&format!("accounts-{width}")).await;
        }
        browser.execute_script("const box = document.querySelector('[name=account]'); box.click(); box.form.requestSubmit()").await;
        wait_until("the selection is shown", async || browser.text().await.contains("selected the accounts")).await;
        assert!(!browser.text().await.contains("None of these accounts"));
        assert_eq!(fixture.ledger.state(id).await, RequestState::Open);
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
