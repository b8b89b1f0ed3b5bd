//! Watches for delayed codes, and revokes the releases of exports whose links no longer work, so that
//! they do not count as responses. Gateways do this because workers can be scaled to zero.

use domicile_ledger::Ledger;
use tokio::time::Instant;
use tracing::warn;

use crate::api::SharedGateway;

#[derive(Default)]
pub struct PortalMonitor {
    /// The URL at which exports can be downloaded, if any, and when this gateway first saw it.
    download_url: Option<(Option<String>, Instant)>,
}

impl PortalMonitor {
    pub async fn refresh(&mut self, gateway: &SharedGateway, ledger: &Ledger) {
        let workflow = gateway.settings.workflow();
        let delay = match workflow.portal {
            Some(_) => ledger.code_delay().await,
            None => Ok(0.0),
        };
        match delay {
            Ok(seconds) => gateway.metrics.set_code_delay(seconds),
            Err(error) => warn!(%error, "failed to read the delay of the portal's codes"),
        }

        let serving = workflow.portal.iter().find(|_| !gateway.refuses_exports);
        let url = serving.map(|portal| portal.url.clone());
        self.download_url.take_if(|(known, _)| *known != url);
        let (url, since) = self.download_url.get_or_insert((url, Instant::now()));
        match ledger
            .revoke_dead_links(url.as_deref(), since.elapsed())
            .await
        {
            Ok(0) => {}
            Ok(revoked) => warn!(
                revoked,
                "revoked the releases of exports whose links no longer work"
            ),
            Err(error) => warn!(%error, "failed to check the links of released exports"),
        }
    }
}
