//! Tests the pages that show the status of emailed letters in Chromium.

use super::BrowserFixture;
use crate::desk::fixture::team_lead;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn pages_of_a_delayed_email_are_accessible() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        let delay = "UPDATE ledger.notice SET queued_at = now() - interval '5 hours'";
        fixture.ledger.superuser.batch_execute(delay).await.unwrap();
        let path = format!("/requests/{}", fixture.requests.correction);
        for (name, suffix) in [("email", ""), ("email-letters", "/letters")] {
            fixture.navigate(&format!("{path}{suffix}")).await;
            fixture.check_page(name, "more than four hours").await;
        }
        fixture.browser.close().await;
    })
    .await;
}
