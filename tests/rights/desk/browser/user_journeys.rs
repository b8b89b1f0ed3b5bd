//! Walks through a privacy team's daily tasks by keyboard alone, and checks that no personal data
//! remains in the browser or the logs.
//!
//! The journeys run on a wide screen, and on a narrow screen without scripts. They operate a page's
//! controls only through key presses.

use domicile::requests::model::RequestState;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use nix::sys::signal::Signal;
use uuid::Uuid;

use super::driver::{Browser, ENTER, TAB};
use super::scenario::{DeskServer, SampleRequests, sample_targets};
use super::{BrowserFixture, files_containing};
use crate::desk::fixture::{CANARY, new_desk, team_lead};
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::log::captured_logs;
use crate::servers::{temp_dir, wait_until};
use crate::with_timeout;

/// Returns the short reference under which pages list a request.
fn short_reference(id: Uuid) -> String {
    id.simple().to_string()[20..].to_owned()
}

/// Presses Tab until the label or text of the focused element starts with `label`.
async fn tab_to(browser: &Browser, label: &str) {
    let focused_label_script = "const focused = document.activeElement
        return focused && focused !== document.body ? (focused.labels?.[0] ?? focused).innerText.trim() : ''";
    browser.wait_until_loaded().await;
    for _ in 0..200 {
        browser.press_keys(&[TAB]).await;
        if browser
            .execute_script(focused_label_script)
            .await
            .as_str()
            .is_some_and(|focused| focused.starts_with(label))
        {
            return;
        }
    }
    panic!("failed to tab to {label}: {}", browser.text().await);
}

pub(super) async fn activate(browser: &Browser, label: &str) {
    tab_to(browser, label).await;
    browser.press_keys(&[ENTER]).await;
}

async fn wait_for_text(browser: &Browser, text: &str) {
    wait_until(text, async || browser.text().await.contains(text)).await;
}

/// Filters the task list by `task_type` and opens the request `id`.
async fn open_task(browser: &Browser, task_type: &str, id: Uuid) {
    activate(browser, task_type).await;
    wait_until("the task list is filtered", async || {
        browser.current_url().await.contains("what=")
    })
    .await;
    activate(browser, &short_reference(id)).await;
    wait_for_text(browser, &id.to_string()).await;
}

/// Runs the journeys in sequence at one viewport width.
struct UserJourneys {
    fixture: BrowserFixture,
    width: u32,
    scripts_enabled: bool,
}

impl UserJourneys {
    async fn new(width: u32, scripts_enabled: bool) -> Self {
        let fixture = BrowserFixture::with_user(team_lead("ada")).await;
        fixture.browser.set_viewport_width(width).await;
        if !scripts_enabled {
            fixture.browser.disable_scripts().await;
        }
        Self {
            fixture,
            width,
            scripts_enabled,
        }
    }

    /// Asserts that the page's title and URL contain no identifier and, if scripts are enabled,
    /// that the page is accessible.
    async fn check_page(&self, name: &str) {
        let browser = &self.fixture.browser;
        let name = format!("journey-{name}-{}", self.width);
        if self.scripts_enabled {
            self.fixture.assert_accessible(&name).await;
        } else {
            browser.save_screenshot(&name).await;
        }
        for text in [browser.title().await, browser.current_url().await] {
            assert!(!text.contains(CANARY), "{name}: {text}");
        }
    }

    async fn state(&self, id: Uuid) -> RequestState {
        self.fixture.ledger.state(id).await
    }

    /// Views the data subject and approves the request. The desk stays on it.
    async fn approve_request(&self) {
        let (browser, id) = (&self.fixture.browser, self.fixture.requests.unverified);
        self.fixture.navigate("/").await;
        self.check_page("to-do").await;
        open_task(browser, "Verify identity", id).await;
        activate(browser, "Show data subject").await;
        wait_for_text(browser, CANARY).await;
        self.check_page("approve").await;
        activate(browser, "Approve").await;
        wait_for_text(browser, "You approved the request").await;
        self.check_page("approved").await;
        assert_eq!(self.state(id).await, RequestState::Open);
        let path = self.fixture.current_path().await;
        assert!(path.starts_with(&format!("/requests/{id}")), "{path}");
        let enabled = "return document.querySelectorAll('main button:enabled').length";
        assert_eq!(browser.execute_script(enabled).await, 0);
    }

    /// Reads why a request is blocked and the message for the administrator, then retries the
    /// request.
    async fn retry_blocked_request(&self) {
        let (browser, id) = (&self.fixture.browser, self.fixture.requests.blocked);
        self.fixture.navigate("/").await;
        activate(browser, "Message for the administrator").await;
        wait_for_text(browser, "blocked in workflow records/w").await;
        self.check_page("tell").await;
        open_task(browser, "Resubmit", id).await;
        wait_for_text(browser, "required to search orders").await;
        // Expand the details of each blocking target.
        for detail in ["connection refused", "customerId"] {
            activate(browser, "Details").await;
            wait_for_text(browser, detail).await;
        }
        self.check_page("stuck").await;
        self.fixture.navigate(&format!("/requests/{id}")).await;
        activate(browser, "Retry now").await;
        wait_for_text(browser, "You retried the request").await;
    }

    /// Downloads an export and marks it as delivered.
    async fn deliver_export(&self) {
        let (browser, id) = (&self.fixture.browser, self.fixture.requests.export_ready);
        self.fixture.navigate("/").await;
        open_task(browser, "Deliver export", id).await;
        activate(browser, "Download export").await;
        wait_until("the export is downloaded", async || {
            let sql = "SELECT count(*) FROM ledger.audit_entry WHERE request = $1 AND entry::jsonb ->> 'act' = 'fetch'";
            let row = self.fixture.ledger.superuser.query_one(sql, &[&id]).await;
            row.unwrap().get::<_, i64>(0) == 1
        })
        .await;
        self.check_page("copy").await;
        activate(browser, "Mark export as delivered").await;
        wait_for_text(browser, "You closed the request").await;
        assert_eq!(self.state(id).await, RequestState::Closed);
    }

    /// Reads the subject's message, completes the correction, and records the final response.
    async fn complete_correction(&self) {
        let (browser, id) = (&self.fixture.browser, self.fixture.requests.correction);
        self.fixture.navigate("/").await;
        open_task(browser, "Fulfill manually", id).await;
        activate(browser, "Show data subject").await;
        wait_for_text(browser, "4 Main Street").await;
        self.check_page("correction").await;
        activate(browser, "Mark correction as completed").await;
        wait_for_text(browser, "You closed the request").await;
        assert_eq!(self.state(id).await, RequestState::Closed);
        self.fixture.navigate(&format!("/requests/{id}")).await;
        activate(browser, "Letters to the data subject").await;
        wait_for_text(browser, "We have corrected your personal data").await;
        self.check_page("letters").await;
        activate(browser, "Mark as sent").await;
        wait_for_text(browser, "sent the final response").await;
    }

    /// Finds a request by email address, as when a data subject calls about its status.
    async fn find_subject(&self) {
        let (browser, id) = (&self.fixture.browser, self.fixture.requests.unverified);
        self.fixture.navigate(&format!("/requests/{id}")).await;
        activate(browser, "Show data subject").await;
        wait_for_text(browser, CANARY).await;
        let text = browser.text().await;
        let email = text.split_whitespace().find(|word| word.contains(CANARY));
        let email: Vec<char> = email.unwrap().chars().collect();
        activate(browser, "Find data subject").await;
        wait_for_text(browser, "Identifier type").await;
        tab_to(browser, "Value").await;
        browser.press_keys(&email).await;
        browser.press_keys(&[ENTER]).await;
        wait_for_text(browser, &short_reference(id)).await;
        self.check_page("find").await;
    }

    /// Submits a deletion request, as when a data subject calls to make one.
    async fn submit_request(&self) {
        let browser = &self.fixture.browser;
        self.fixture.navigate("/").await;
        activate(browser, "New request").await;
        wait_for_text(browser, "Request type").await;
        tab_to(browser, "Deletion").await;
        browser.press_keys(&[' ']).await;
        if self.scripts_enabled {
            // Submitting without an identifier shows an error and keeps the form's input.
            tab_to(browser, "Message from the data subject").await;
            browser.press_keys(&Vec::from_iter(CANARY.chars())).await;
            activate(browser, "Submit request").await;
            wait_for_text(browser, "The request was not submitted.").await;
        }
        tab_to(browser, "Email").await;
        let email = format!("{CANARY}.calls@mail.example");
        browser.press_keys(&Vec::from_iter(email.chars())).await;
        self.check_page("file").await;
        activate(browser, "Submit request").await;
        wait_for_text(browser, "Request submitted").await;
        self.check_page("filed").await;
    }

    /// Imports a CSV file that uses an unrecognized term for the request type.
    async fn import_spreadsheet(&self) {
        let browser = &self.fixture.browser;
        let dir = temp_dir();
        let csv_path = dir.path().join("people.csv");
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        let text = format!("E-Mail;Art;Eingang\n{CANARY}.listed@mail.example;Weg damit;{today}\n");
        std::fs::write(&csv_path, text).unwrap();
        self.fixture.navigate("/file/table").await;
        browser.choose_file("#file", &csv_path).await;
        activate(browser, "Preview import").await;
        wait_for_text(browser, "Weg damit").await;
        self.check_page("table").await;
        tab_to(browser, "\"Weg damit\" means Access").await;
        browser.press_keys(&[' ']).await;
        activate(browser, "Continue").await;
        wait_for_text(browser, "Submit 1 request").await;
        activate(browser, "Submit 1 request").await;
        wait_for_text(browser, "1 submitted").await;
        self.check_page("table-filed").await;
    }

    /// Resets the data access limit of a colleague who has reached it.
    async fn reset_access_limit(&self) {
        let insert_accesses = "INSERT INTO ledger.audit_entry (request, entry) \
             SELECT gen_random_uuid(), '{\"act\": \"look\", \"by\": \"user/desk:ben@example.com\"}' FROM generate_series(1, 500)";
        self.fixture
            .ledger
            .superuser
            .batch_execute(insert_accesses)
            .await
            .unwrap();
        let browser = &self.fixture.browser;
        self.fixture.navigate("/looks").await;
        wait_for_text(browser, "ben@example.com").await;
        self.check_page("permit").await;
        activate(browser, "Allow 500 more lookups").await;
        wait_for_text(browser, "No user has reached the limit.").await;
    }

    async fn run_all(self) {
        self.approve_request().await;
        self.retry_blocked_request().await;
        self.deliver_export().await;
        self.complete_correction().await;
        self.find_subject().await;
        self.reset_access_limit().await;
        self.submit_request().await;
        self.import_spreadsheet().await;
        self.assert_no_personal_data_remains().await;
    }

    async fn assert_no_personal_data_remains(self) {
        let visited = self.fixture.requests.unverified.to_string();
        let home = self.fixture.browser.close().await;
        assert!(
            files_containing(&home, &visited).contains("History"),
            "the search must cover the browser's history"
        );
        assert_eq!(files_containing(&home, CANARY), "");
        assert!(!captured_logs().contains(CANARY));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn approval_works_by_keyboard_is_accessible_and_leaves_no_personal_data() {
    with_timeout(async {
        let journeys = UserJourneys::new(1440, true).await;
        journeys.approve_request().await;
        journeys.assert_no_personal_data_remains().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: eight journeys in Chromium"]
async fn journeys_work_by_keyboard_and_leave_no_personal_data() {
    with_timeout(async { UserJourneys::new(1440, true).await.run_all().await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: eight journeys in Chromium"]
async fn journeys_work_on_narrow_screen_without_scripts() {
    with_timeout(async { UserJourneys::new(320, false).await.run_all().await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium and a standby"]
async fn approval_during_failover_succeeds_after_promotion() {
    with_timeout(async {
        let targets = sample_targets();
        let (browser, ledger) =
            tokio::join!(Browser::launch(), LedgerFixture::with_targets(&targets));
        let requests = SampleRequests::seed(&ledger).await;
        let standby = ledger.postgres.start_standby().await;
        let hosts = [&*ledger.postgres.address, &standby.address];
        let server = DeskServer::start(new_desk(&ledger, &hosts, team_lead("ada"))).await;
        browser.navigate(&server.url).await;
        open_task(&browser, "Verify identity", requests.unverified).await;
        tab_to(&browser, "Approve").await;

        ledger.postgres.signal(Signal::SIGSTOP);
        let failover = async {
            ledger.postgres.kill();
            let database = standby.superuser_config("postgres");
            let standby = crate::postgres_server::connect(&database).await.unwrap();
            standby.execute("SELECT pg_promote()", &[]).await.unwrap();
        };
        let (_, ()) = tokio::join!(browser.press_keys(&[ENTER]), failover);
        wait_for_text(&browser, "You approved the request").await;
        browser.save_screenshot("journey-failover").await;
    })
    .await;
}
