//! Checks the form that records an appeal.

use super::super::fixture::team_lead;
use super::BrowserFixture;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn appeal_form_fits_viewport_and_is_accessible() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        for width in [1440, 320] {
            fixture.browser.set_viewport_width(width).await;
            fixture
                .navigate(&format!("/file?appeal={}", fixture.requests.completed))
                .await;
            assert!(fixture.browser.title().await.contains("Record an appeal"));
            fixture.assert_accessible(&format!("appeal-{width}")).await;
        }
        fixture.browser.close().await;
    })
    .await;
}
