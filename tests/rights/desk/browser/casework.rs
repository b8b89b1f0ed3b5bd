//! Tests the pages for manual tasks, corrections, assignees and notes in Chromium.

use domicile::api::rights_workflow::Regime;
use domicile::requests::model::{PrivacyRequestKind, RequestState};

use super::scenario::DeskServer;
use super::{BrowserFixture, files_containing};
use crate::desk::canary_submission;
use crate::desk::fixture::{CANARY, named_desk, team_lead};
use crate::ledger::fixture::manual_target;
use crate::servers::temp_dir;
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
        let opt_out = canary_submission(PrivacyRequestKind::OptOut);
        ledger.submit(&opt_out, &targets).await;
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
            fixture.wait_for_text(expected).await;
        };

        fixture.navigate(&format!("/requests/{correction}")).await;
        submit("correction-form", CANARY, "needs a colon").await;
        submit(
            "correction-form",
            &format!("city: {CANARY}"),
            "Manual task in vendor",
        )
        .await;
        fixture.navigate(&format!("/requests/{correction}")).await;
        submit("note-form", CANARY, "and notes (1)").await;
        fixture.navigate(&format!("/requests/{correction}")).await;
        submit("person", "", CANARY).await;
        fixture.check_page("casework", "Corrected values").await;
        fixture.navigate(&format!("/requests/{access}")).await;
        fixture
            .check_page("task-upload", "Upload and complete")
            .await;
        fixture.navigate("/").await;
        fixture
            .check_page("task-links", "to carry out in vendor")
            .await;
        fixture.navigate("/tasks/vendor").await;
        submit("reveal", "", CANARY).await;
        fixture
            .check_page("manual-tasks", "Sharing and targeted")
            .await;
        submit("complete", "", "Hidden").await;
        assert_eq!(ledger.state(correction).await, RequestState::Closed);
        assert_eq!(ledger.state(access).await, RequestState::Open);
        let dir = temp_dir();
        let file = dir.path().join("tickets.csv");
        std::fs::write(&file, CANARY).unwrap();
        fixture.navigate(&format!("/requests/{access}")).await;
        browser.choose_file("#file-vendor", &file).await;
        let upload = "document.getElementById('file-vendor').form.requestSubmit()";
        browser.execute_script(upload).await;
        fixture.check_page("task-completed", "Export expires").await;
        assert_eq!(files_containing(&fixture.browser.close().await, CANARY), "");
    })
    .await;
}
