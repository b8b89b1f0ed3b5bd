//! Checks the purposes of an opt-out in the form for a new request.

use super::super::fixture::team_lead;
use super::BrowserFixture;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn purposes_appear_only_for_an_opt_out_and_are_accessible() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        fixture.navigate("/file").await;
        assert!(!fixture.browser.text().await.contains("Direct marketing"));
        let script = "document.querySelector('[value=opt-out]').click()";
        fixture.browser.execute_script(script).await;
        fixture.check_page("purposes", "Direct marketing").await;
        fixture.browser.close().await;
    })
    .await;
}
