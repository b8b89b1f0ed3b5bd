//! The instance manager's supervision of an import, on the primary.

use super::Manager;
use crate::import::{ImportContext, ImportRequest, Importer};
use domicile_api::privacy_data_store::{ImportPhase, ImportStatus};
use domicile_rules::import::CANCEL_SQL;

impl Manager {
    pub(super) fn reconcile_import(&mut self) {
        let Some((store, request)) = self
            .store_cache
            .store
            .as_deref()
            .and_then(|store| Some((store, ImportRequest::from_store(store)?)))
        else {
            self.maintenance.importer = None;
            return;
        };
        if let Some(importer) = &self.maintenance.importer {
            importer.update(request);
        }
        // The cached store may request a cutover that the user has since canceled.
        else if let Some(tools) = self
            .job_context()
            .filter(|_| self.maintenance.roles_ready && self.store_cache.live)
        {
            let config = &self.context.config;
            let context = ImportContext {
                tools,
                socket: self.postgres_socket(),
                secret_dir: config.import.clone(),
                database: store.spec.database.name.clone(),
                poll_interval: config.timing.poll_interval,
            };
            self.maintenance.importer = Some(Importer::start(context, request));
        }
    }

    pub(super) fn import_status(&self) -> Option<ImportStatus> {
        if self.store_cache.store.as_ref()?.spec.import.is_some() {
            return self.maintenance.importer.as_ref()?.status();
        }
        self.maintenance.is_importing.then(|| ImportStatus {
            phase: ImportPhase::Blocked,
            message: "the volumes hold an unfinished import".to_owned(),
            blockers: vec![format!(
                "run {CANCEL_SQL} at the source unless another store imports it. Then delete the store, keep its PVCs, which may \
                 hold ledgers, and create it again with spec.import and without spec.restore"
            )],
            ..ImportStatus::default()
        })
    }
}
