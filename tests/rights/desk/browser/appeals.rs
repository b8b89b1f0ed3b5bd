//! Tests the pages of an appeal in Chromium.

use domicile::requests::actions::{Refusal, RefusalReason, RequestAction};
use domicile::requests::model::PrivacyRequestKind;

use super::scenario::sample_targets;
use super::{BrowserFixture, files_containing};
use crate::desk::canary_submission;
use crate::desk::fixture::{CANARY, team_lead};
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn appeal_pages_are_accessible_and_leave_no_personal_data_in_browser() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        let submission = canary_submission(PrivacyRequestKind::Deletion);
        let id = fixture.ledger.submit(&submission, &sample_targets()).await;
        let refusal = RequestAction::Refuse(Refusal {
            reason: RefusalReason::NotVerifiable,
            section: None,
            explanation: None,
        });
        let gateway = &fixture.ledger.gateway;
        gateway.apply_action(id, "ben", &refusal).await.unwrap();
        fixture.navigate(&format!("/file?appeal={id}")).await;
        fixture.check_page("new-appeal", "Record an appeal").await;
        let script = format!(
            "const form = document.getElementById('file')
             form['who.email'].value = '{CANARY}@mail.example'
             form.requestSubmit()"
        );
        fixture.browser.execute_script(&script).await;
        let is_submitted = async || fixture.current_path().await.starts_with("/filed/");
        wait_until("the appeal is submitted", is_submitted).await;
        let path = fixture.current_path().await.replace("filed", "requests");
        fixture.navigate(&path).await;
        fixture.check_page("appeal", "Original request").await;
        fixture.navigate(&format!("/requests/{id}")).await;
        fixture.check_page("appealed", "View the appeal").await;
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
