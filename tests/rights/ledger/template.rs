//! Starts PostgreSQL servers that already have a ledger. The migration takes more CPU time than most
//! tests, so it runs once for each workflow name, and the tests get copies of the data directory.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use tokio::sync::Mutex;

use super::fixture::PostgresFixture;
use crate::TEST_PROCESS;
use crate::clusters::run_checked;
use crate::postgres_server::PostgresServer;
use crate::servers::TestCa;

/// Like [`PostgresServer::start`], but with the roles, database and schema of a workflow's ledger.
pub async fn start_with_ledger(
    workflow: &str,
    ca: &TestCa,
    settings: &str,
    hba: &str,
) -> PostgresServer {
    let template = template_dir(workflow).await;
    let server = PostgresServer::new(&TEST_PROCESS, ca);
    run_checked(
        Command::new("cp")
            .arg("-a")
            .arg(template)
            .arg(server.data_dir()),
    );
    server.configure(settings, hba);
    server.start_process().await;
    server
}

/// Returns the data directory of a stopped server with that workflow's ledger.
async fn template_dir(workflow: &str) -> PathBuf {
    static TEMPLATES: Mutex<BTreeMap<String, PostgresFixture>> = Mutex::const_new(BTreeMap::new());
    let mut templates = TEMPLATES.lock().await;
    if !templates.contains_key(workflow) {
        let template = PostgresFixture::start(&[]).await;
        template.create_ledger(workflow).await;
        template.stop();
        templates.insert(workflow.to_owned(), template);
    }
    templates[workflow].data_dir()
}
