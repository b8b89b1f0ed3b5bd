//! Tests the pages for manual tasks, corrections, assignees and notes in Chromium.

use domicile::api::rights_workflow::Regime;
use domicile::ledger::model::{PrivacyRequestKind, RequestState};

use super::scenario::DeskServer;
use super::{BrowserFixture, EXPAND_DETAILS_JS, files_containing};
use crate::desk::canary_submission;
use crate::desk::fixture::{CANARY, named_desk, team_lead};
use crate::ledger::fixture::manual_target;
use crate::servers::wait_until;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn casework_is_accessible_and_leaves_no_personal_data_in_browser() {
    with_timeout(async {
        let mut fixture = BrowserFixture::new().await;
        let (ledger, targets) = (&fixture.ledger, [manual_target("vendor")]);
        ledger.worker.publish_targets(2, &targets).await.unwrap();
        let access = ledger
            .submit(&canary_submission(PrivacyRequestKind::Access), &targets)
            .await;
        let correction = ledger
            .submit(&canary_submission(PrivacyRequestKind::Correction), &targets)
            .await;
        fixture.server = DeskServer::start(named_desk(
            ledger,
            "w",
            &targets,
            &[Regime::EuGdpr],
            team_lead("ada"),
        ))
        .await;
        let browser = &fixture.browser;
        let submit = async |form: &str, text: &str, expected: &str| {
            let script = format!(
                "const form = document.getElementById('{form}')
                 for (const field of form.querySelectorAll('textarea')) field.value = '{text}'
                 form.querySelector('[type=radio]')?.click()
                 form.requestSubmit()"
            );
            browser.execute_script(&script).await;
            wait_until(expected, async || browser.text().await.contains(expected)).await;
            browser.wait_until_loaded().await;
        };
        let check = async |name: &str| {
            browser.execute_script(EXPAND_DETAILS_JS).await;
            for (width, dark) in [(1440, false), (320, true)] {
                browser.set_viewport_width(width).await;
                browser.set_dark_mode(dark).await;
                fixture.assert_accessible(&format!("{name}-{width}")).await;
            }
        };

        fixture.navigate(&format!("/requests/{correction}")).await;
        submit("correction-form", CANARY, "needs a colon").await;
        submit(
            "correction-form",
            &format!("city: {CANARY}"),
            "Manual task in vendor",
        )
        .await;
        submit("note-form", CANARY, "and notes (1)").await;
        submit("person", "", CANARY).await;
        check("casework").await;
        fixture.navigate(&format!("/requests/{access}")).await;
        check("task-upload").await;
        fixture.navigate("/tasks/vendor").await;
        submit("reveal", "", CANARY).await;
        check("manual-tasks").await;
        submit("complete", "", "Hidden").await;
        assert_eq!(ledger.state(correction).await, RequestState::Closed);
        assert_eq!(ledger.state(access).await, RequestState::Open);
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
