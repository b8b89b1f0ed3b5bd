//! Tests the pages for legal holds and the form for exceptions in Chromium.

use domicile::requests::model::PrivacyRequestKind;

use super::{BrowserFixture, files_containing};
use crate::desk::canary_submission;
use crate::desk::fixture::{CANARY, team_lead};
use crate::ledger::REGION;
use crate::ledger::fixture::{new_deletion, target};
use crate::ledger::ledger_fixture::two_targets;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn hold_pages_are_accessible_and_leave_no_personal_data_in_browser() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        let submission = canary_submission(PrivacyRequestKind::Deletion);
        let (ledger, targets) = (&fixture.ledger, two_targets());
        ledger.worker.publish_targets(2, &targets).await.unwrap();
        let id = ledger.submit(&submission, &targets).await;
        let browser = &fixture.browser;

        fixture.navigate("/holds/new").await;
        fixture.check_page("new-hold", "New legal hold").await;
        let script = format!(
            "const form = document.getElementById('hold')
             form['identifier.email'].value = form.reference.value = '{}'
             form.basis.value = 'litigation'
             form.incomplete.checked = true
             form.requestSubmit()",
            submission.identifiers.values("email")[0]
        );
        browser.execute_script(&script).await;
        fixture.check_page("hold", "Release the hold").await;
        fixture.navigate("/holds").await;
        fixture.check_page("holds", "Litigation").await;
        fixture.navigate(&format!("/requests/{id}")).await;
        fixture.check_page("exception", "On legal hold").await;
        let script = "const form = document.getElementById('exception-form')
             form.querySelector('[name=target]').click()
             form.purpose.value = 'legal-claims'
             form.provision.value = 'GDPR Art. 17(3)(e)'
             form.requestSubmit()";
        browser.execute_script(script).await;
        fixture
            .check_page("excepted", "Legal exemption: GDPR")
            .await;

        let submission = new_deletion("not-held@mail.example");
        let path = format!("/requests/{}", ledger.submit(&submission, &targets).await);
        fixture.navigate(&path).await;
        browser.execute_script(script).await;
        fixture.wait_for_text("Legal exemption: GDPR").await;
        let targets = ["a", "b", "c"].map(|name| target(name, &[REGION]));
        ledger.worker.publish_targets(3, &targets).await.unwrap();
        ledger.finish_steps("b", Some(true)).await;
        fixture.navigate(&path).await;
        fixture
            .check_page("exception-review", "Review the exception")
            .await;
        let script = "document.querySelector('#exception-review button').click()";
        browser.execute_script(script).await;
        wait_until("the deletion completes", async || {
            ledger.finish_steps("c", Some(true)).await;
            ledger.state(submission.id).await.is_terminal()
        })
        .await;
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
