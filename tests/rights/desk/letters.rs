//! Tests the letters to data subjects and their templates.

use domicile::requests::model::PrivacyRequestKind;

use super::actions::redirect_location;
use super::canary_submission;
use super::fixture::{DeskFixture, team_lead};
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renders_letters_and_records_when_they_are_sent() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        fixture.set_user(team_lead("ada"));
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Correction),
                &fixture.targets(),
            )
            .await;
        let path = format!("/requests/{id}");
        let letters = format!("{path}/letters");
        let page = fixture.get(&letters).await;
        assert!(
            page.text
                .contains("you asked us to correct your personal data"),
            "{}",
            page.text
        );
        let letter = format!("{path}/letter");
        assert_eq!(
            redirect_location(&fixture.submit_form(&page, &letter, "").await),
            format!("{path}?done")
        );
        let request = fixture.get(&path).await;
        assert!(
            request.text.contains("<dt>Acknowledged</dt>"),
            "{}",
            request.text
        );
        assert!(
            fixture
                .get(&letters)
                .await
                .text
                .contains("You marked this letter as sent on")
        );
        // The final response is offered once the request is closed.
        fixture
            .submit_form(&request, &format!("{path}/close"), "")
            .await;
        let page = fixture.get(&letters).await;
        assert!(
            page.text.contains("We have corrected your personal data"),
            "{}",
            page.text
        );
        assert_eq!(fixture.submit_form(&page, &letter, "").await.status, 303);
        assert!(
            fixture
                .get(&path)
                .await
                .text
                .contains("You sent the final response")
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uses_custom_letter_templates_and_reports_their_errors() {
    with_timeout(async {
        let mut fixture = DeskFixture::new().await;
        let id = fixture
            .ledger
            .submit(
                &canary_submission(PrivacyRequestKind::Deletion),
                &fixture.targets(),
            )
            .await;
        let dir = crate::servers::temp_dir();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("receipt.de", "Wir haben <b>Ihre</b> Nummer {reference}.");
        write("receipt.fr", "Bonjour {nom}");
        write("signature", "Example Inc.");
        fixture.use_letter_templates(dir.path());
        let letters = format!("/requests/{id}/letters");
        let page = fixture.get(&letters).await;
        let german =
            format!("dir=\"auto\" lang=\"de\">Wir haben &lt;b&gt;Ihre&lt;/b&gt; Nummer {id}.");
        assert!(page.text.contains(&german), "{}", page.text);
        assert!(
            page.text.contains("<code>extension.de</code>"),
            "{}",
            page.text
        );
        assert!(
            page.text
                .contains("receipt.fr: line 1: unknown placeholder {nom}"),
            "{}",
            page.text
        );
        for english in [
            fixture.get(&format!("{letters}?language=en")).await,
            fixture
                .get_with_headers(&letters, &[("accept-language", "fr,en-GB;q=0.8,de;q=0.5")])
                .await,
        ] {
            assert!(
                english
                    .text
                    .contains("you asked us to delete your personal data"),
                "{}",
                english.text
            );
            assert!(english.text.contains("Sincerely,\nExample Inc.</p>"));
            assert!(!english.text.contains(&german));
        }
    })
    .await;
}
