//! Tests the pages for legal holds and the form for exceptions in Chromium.

use domicile::ledger::model::PrivacyRequestKind;

use super::{BrowserFixture, EXPAND_DETAILS_JS, files_containing};
use crate::desk::canary_submission;
use crate::desk::fixture::{CANARY, team_lead};
use crate::ledger::ledger_fixture::two_targets;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn hold_pages_are_accessible_and_leave_no_personal_data_in_browser() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        let submission = canary_submission(PrivacyRequestKind::Deletion);
        let id = fixture.ledger.submit(&submission, &two_targets()).await;
        let browser = &fixture.browser;
        let check = async |name: &str, expected: &str| {
            wait_until(expected, async || browser.text().await.contains(expected)).await;
            browser.wait_until_loaded().await;
            browser.execute_script(EXPAND_DETAILS_JS).await;
            for (width, dark) in [(1440, false), (320, true)] {
                browser.set_viewport_width(width).await;
                browser.set_dark_mode(dark).await;
                fixture.assert_accessible(&format!("{name}-{width}")).await;
            }
        };

        fixture.navigate("/holds/new").await;
        check("new-hold", "New legal hold").await;
        let script = format!(
            "const form = document.getElementById('hold')
             form['identifier.email'].value = form.reference.value = '{}'
             form.basis.value = 'litigation'
             form.incomplete.checked = true
             form.requestSubmit()",
            submission.identifiers.values("email")[0]
        );
        browser.execute_script(&script).await;
        check("hold", "Release the hold").await;
        fixture.navigate("/holds").await;
        check("holds", "Litigation").await;
        fixture.navigate(&format!("/requests/{id}")).await;
        check("exception", "On legal hold").await;
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
