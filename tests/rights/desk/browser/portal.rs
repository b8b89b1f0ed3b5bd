//! Takes a consumer from the portal's form to the download in Chromium, by keyboard at 320 pixels, with
//! the review at the desk in between. `DOMICILE_SCREENSHOTS` names a directory for the manual's images.

use serde_json::json;

use super::driver::{Browser, ENTER, TAB};
use super::scenario::DeskServer;
use crate::gateway::fixture::GatewayFixture;
use crate::portal::fixture::{PortalFixture, between, sample_frames, unzip, workflow};
use crate::servers::{temp_dir, wait_until};
use crate::with_timeout;

const EMAIL: &str = "consumer@mail.test";

impl Browser {
    /// Presses Tab until the focused element matches `selector`, and then types `keys`.
    async fn type_into(&self, selector: &str, keys: &str) {
        let is_focused = format!("return document.activeElement.matches({})", json!(selector));
        for _ in 0..60 {
            if self.execute_script(&is_focused).await == true {
                return self.press_keys(&Vec::from_iter(keys.chars())).await;
            }
            self.press_keys(&[TAB]).await;
        }
        panic!(
            "the keyboard does not reach {selector}: {}",
            self.text().await
        );
    }

    async fn activate(&self, selector: &str) {
        self.type_into(selector, &ENTER.to_string()).await;
    }

    async fn save_for_manual(&self, name: &str, width: u32) {
        if let Some(dir) = std::env::var_os("DOMICILE_SCREENSHOTS") {
            self.set_viewport_width(width).await;
            self.set_dark_mode(false).await;
            let path = std::path::Path::new(&dir).join(format!("{name}.png"));
            std::fs::write(path, self.screenshot(true).await).unwrap();
            self.set_viewport_width(320).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: runs axe-core on every page at two widths"]
async fn portal_takes_a_consumer_from_the_form_to_the_download() {
    with_timeout(async {
        let (browser, ledger) = tokio::join!(Browser::launch(), GatewayFixture::new());
        let portal = PortalFixture::start(&ledger, workflow(&ledger), 1_000).await;
        let desk = DeskServer::start(portal.desk.clone()).await;
        let downloads = temp_dir();
        let behavior = json!({"behavior": "allow", "downloadPath": downloads.path()});
        browser
            .devtools("Browser.setDownloadBehavior", behavior)
            .await;

        browser.navigate(&portal.url).await;
        browser
            .check_page("portal-start", "Your privacy choices")
            .await;
        assert_eq!(
            browser
                .execute_script(
                    "return [document.scripts.length, document.images[0].naturalWidth > 0]"
                )
                .await,
            json!([0, true])
        );
        browser
            .type_into("#email", &format!("{EMAIL}{ENTER}"))
            .await;
        browser.check_page("portal-code", "Enter your code").await;
        browser.reload().await;
        browser.type_into("#code", &format!("1{ENTER}")).await;
        browser.check_page("portal-wrong-code", "not correct").await;
        // Tab selects the field's content, so typing replaces it.
        browser
            .type_into(
                "#code",
                &format!("{}{ENTER}", portal.inbox.code(EMAIL).await),
            )
            .await;
        browser
            .check_page("portal-request", "Where do you live?")
            .await;
        browser.type_into("#regime", "Cal").await;
        browser.type_into("[value=access]", " ").await;
        browser.save_for_manual("portal-request", 390).await;
        browser.activate("button").await;
        browser
            .check_page("portal-submitted", "reference number")
            .await;
        let id = browser
            .execute_script("return document.querySelector('.reference').innerText")
            .await;
        let id = id.as_str().unwrap();

        assert_eq!(portal.act(id, "approve").await, 200);
        portal.export(sample_frames(EMAIL)).await;
        browser
            .navigate(&format!("{}/requests/{id}", desk.url))
            .await;
        browser.activate("[action$=review] button").await;
        browser.check_page("review", "public.gift").await;
        for row in [5, 7] {
            browser
                .type_into(&format!("li:nth-child({row}) [name=excluded]"), " ")
                .await;
        }
        browser.save_for_manual("desk-review", 1200).await;
        browser.activate("button.first").await;
        browser
            .check_page("review-summary", "Items left out: 2")
            .await;
        browser.activate("button.first").await;
        browser.check_page("released", "Released on").await;

        let letter = portal.inbox.wait_for(EMAIL, "Your copy is ready").await;
        browser
            .navigate(&format!("https://{}", between(&letter, "https://", "\n")))
            .await;
        browser
            .check_page("portal-export", "Get a copy of your data")
            .await;
        browser.activate("button").await;
        browser.wait_for_text("Enter your code").await;
        browser
            .type_into(
                "#code",
                &format!("{}{ENTER}", portal.inbox.code(EMAIL).await),
            )
            .await;
        browser
            .check_page("portal-download", "Download your data")
            .await;
        browser.save_for_manual("portal-download", 390).await;
        browser.activate("button").await;
        let file = downloads.path().join(format!("{id}.zip"));
        wait_until("the export is saved", async || file.exists()).await;
        let archive = unzip(&std::fs::read(file).unwrap());
        assert!(
            archive.contains(EMAIL) && !archive.contains("neighbor"),
            "{archive}"
        );
        browser.type_into("[name=saved]", " ").await;
        browser.activate(".next button").await;
        browser
            .check_page("portal-closed", "Your request is closed")
            .await;
        assert_eq!(portal.view(id).await["state"], "closed");

        browser.activate("nav [lang=de]").await;
        browser
            .check_page("portal-translated", "Rufen Sie uns an.")
            .await;
        browser.activate("[href^='/opt-out']").await;
        browser
            .check_page("portal-opt-out", "What should we stop?")
            .await;
        browser.type_into("#email", EMAIL).await;
        browser.type_into("#regime", "Cal").await;
        browser.activate("button").await;
        browser
            .check_page("portal-opted-out", "We have received your opt-out")
            .await;
        let home = browser.close().await;
        assert_eq!(super::files_containing(&home, "Sacramento"), "");
    })
    .await;
}
