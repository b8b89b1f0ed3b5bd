//! Tests the data map page in Chromium.

use super::{BrowserFixture, DeskServer};
use crate::desk::fixture::team_lead;
use crate::verification::deployment::Deployment;
use crate::with_timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn data_map_with_a_finding_is_accessible() {
    with_timeout(async {
        let (mut fixture, (_app, shop)) =
            tokio::join!(BrowserFixture::new(), Deployment::with_finding());
        fixture.server = DeskServer::start(shop.desk(team_lead("ada"))).await;
        fixture.navigate("/data-map").await;
        fixture.check_page("data-map", "Path of an erasure").await;
        fixture
            .browser
            .execute_script("document.querySelector('#finding-1 button').click()")
            .await;
        fixture.check_page("finding-rows", "id=7").await;
        fixture.browser.close().await;
    })
    .await;
}
