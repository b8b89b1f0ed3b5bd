//! Walks through a privacy team's daily tasks by keyboard alone, and checks that no personal data
//! remains in the browser or the logs.
//!
//! The journeys run on a wide screen, and on a narrow screen without scripts. They operate a page's
//! controls only through key presses.

use domicile::ledger::model::RequestState;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use nix::sys::signal::Signal;
use uuid::Uuid;

use super::driver::{Browser, ENTER, TAB};
use super::scene::{Day, Site, systems};
use super::{Office, keeps};
use crate::bounded;
use crate::desk::bed::{CANARY, desk, lead};
use crate::ledger::desk::Desk as Ledger;
use crate::log::logged;
use crate::servers::{folder, until};

/// Returns the short reference under which pages list a request.
fn short(id: Uuid) -> String {
    id.simple().to_string()[20..].to_owned()
}

/// Presses Tab until the label or text of the focused element starts with `label`.
async fn reach(browser: &Browser, words: &str) {
    let here = "const it = document.activeElement
        return it && it !== document.body ? (it.labels?.[0] ?? it).innerText.trim() : ''";
    for _ in 0..200 {
        browser.strike(&[TAB]).await;
        if browser
            .run(here)
            .await
            .as_str()
            .is_some_and(|at| at.starts_with(words))
        {
            return;
        }
    }
    panic!("failed to tab to {words}: {}", browser.text().await);
}

pub(super) async fn press(browser: &Browser, words: &str) {
    reach(browser, words).await;
    browser.strike(&[ENTER]).await;
}

async fn until_says(browser: &Browser, words: &str) {
    until(words, async || browser.text().await.contains(words)).await;
}

/// Filters the task list by `task_type` and opens the request `id`.
async fn open(browser: &Browser, sort: &str, id: Uuid) {
    press(browser, sort).await;
    until("the task list is filtered", async || {
        browser.address().await.contains("what=")
    })
    .await;
    press(browser, &short(id)).await;
    until_says(browser, &id.to_string()).await;
}

/// Runs the journeys in sequence at one viewport width.
struct Morning {
    office: Office,
    width: u32,
    scripts: bool,
}

impl Morning {
    async fn new(width: u32, scripts: bool) -> Self {
        let office = Office::of(lead("ada")).await;
        office.browser.width(width).await;
        if !scripts {
            office.browser.without_scripts().await;
        }
        Self {
            office,
            width,
            scripts,
        }
    }

    /// Asserts that the page's title and URL contain no identifier and, if scripts are enabled,
    /// that the page is accessible.
    async fn look(&self, name: &str) {
        let browser = &self.office.browser;
        let name = format!("story-{name}-{}", self.width);
        if self.scripts {
            self.office.has_no_barriers(&name).await;
        } else {
            browser.picture(&name).await;
        }
        for text in [browser.title().await, browser.address().await] {
            assert!(!text.contains(CANARY), "{name}: {text}");
        }
    }

    async fn state(&self, id: Uuid) -> RequestState {
        self.office.ledger.state(id).await
    }

    /// Views the data subject and approves the request. The desk then opens the next one.
    async fn approve(&self) {
        let (browser, id) = (&self.office.browser, self.office.day.unproven);
        self.office.go("/").await;
        self.look("to-do").await;
        open(browser, "Verify identity", id).await;
        press(browser, "Show data subject").await;
        until_says(browser, CANARY).await;
        self.look("approve").await;
        press(browser, "Approve").await;
        until_says(browser, "you approved the request").await;
        self.look("next").await;
        assert_eq!(self.state(id).await, RequestState::Open);
        let next = self.office.path().await;
        assert!(!next.starts_with(&format!("/requests/{id}")), "{next}");
        assert!(browser.text().await.contains("Awaiting verification"));
    }

    /// Reads why a request is blocked and the message for the administrator, then retries the
    /// request.
    async fn stuck(&self) {
        let (browser, id) = (&self.office.browser, self.office.day.stuck);
        self.office.go("/").await;
        press(browser, "Message for the administrator").await;
        until_says(browser, "blocked in workflow records/w").await;
        self.look("tell").await;
        open(browser, "Resubmit", id).await;
        until_says(browser, "required to search orders").await;
        // Expand the details of each blocking target.
        for detail in ["connection refused", "customerId"] {
            press(browser, "Details").await;
            until_says(browser, detail).await;
        }
        self.look("stuck").await;
        self.office.go(&format!("/requests/{id}")).await;
        press(browser, "Retry now").await;
        until_says(browser, "you retried the request").await;
    }

    /// Downloads an export and marks it as delivered.
    async fn copy(&self) {
        let (browser, id) = (&self.office.browser, self.office.day.copy);
        self.office.go("/").await;
        open(browser, "Deliver export", id).await;
        press(browser, "Download export").await;
        until("the export is downloaded", async || {
            let sql = "SELECT count(*) FROM ledger.record WHERE request = $1 AND entry::jsonb ->> 'act' = 'fetch'";
            let row = self.office.ledger.root.query_one(sql, &[&id]).await;
            row.unwrap().get::<_, i64>(0) == 1
        })
        .await;
        self.look("copy").await;
        press(browser, "Mark export as delivered").await;
        until_says(browser, "you closed the request").await;
        assert_eq!(self.state(id).await, RequestState::Closed);
    }

    /// Reads the subject's message, completes the correction, and records the final response.
    async fn correction(&self) {
        let (browser, id) = (&self.office.browser, self.office.day.correction);
        self.office.go("/").await;
        open(browser, "Fulfill manually", id).await;
        press(browser, "Show data subject").await;
        until_says(browser, "4 Main Street").await;
        self.look("correction").await;
        press(browser, "Mark correction as completed").await;
        until_says(browser, "you closed the request").await;
        assert_eq!(self.state(id).await, RequestState::Closed);
        self.office.go(&format!("/requests/{id}")).await;
        press(browser, "Letters to the data subject").await;
        until_says(browser, "We have corrected your personal data").await;
        self.look("letters").await;
        press(browser, "Mark as sent").await;
        until_says(browser, "sent the final response").await;
    }

    /// Finds a request by email address, as when a data subject calls about its status.
    async fn find(&self) {
        let (browser, id) = (&self.office.browser, self.office.day.unproven);
        self.office.go(&format!("/requests/{id}")).await;
        press(browser, "Show data subject").await;
        until_says(browser, CANARY).await;
        let text = browser.text().await;
        let address = text.split_whitespace().find(|word| word.contains(CANARY));
        let address: Vec<char> = address.unwrap().chars().collect();
        press(browser, "Find data subject").await;
        until_says(browser, "Identifier type").await;
        reach(browser, "Value").await;
        browser.strike(&address).await;
        browser.strike(&[ENTER]).await;
        until_says(browser, &short(id)).await;
        self.look("find").await;
    }

    /// Submits a deletion request, as when a data subject calls to make one.
    async fn file(&self) {
        let browser = &self.office.browser;
        self.office.go("/").await;
        press(browser, "New request").await;
        until_says(browser, "Request type").await;
        reach(browser, "Deletion").await;
        browser.strike(&[' ']).await;
        if self.scripts {
            // Submitting without an identifier shows an error and keeps the form's input.
            reach(browser, "Message from the data subject").await;
            browser.strike(&Vec::from_iter(CANARY.chars())).await;
            press(browser, "Submit request").await;
            until_says(browser, "The request was not submitted.").await;
        }
        reach(browser, "Email").await;
        let address = format!("{CANARY}.calls@mail.example");
        browser.strike(&Vec::from_iter(address.chars())).await;
        self.look("file").await;
        press(browser, "Submit request").await;
        until_says(browser, "Request submitted").await;
        self.look("filed").await;
    }

    /// Imports a CSV file that uses an unrecognized term for the request type.
    async fn table(&self) {
        let browser = &self.office.browser;
        let folder = folder();
        let list = folder.path().join("people.csv");
        let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
        let text = format!("E-Mail;Art;Eingang\n{CANARY}.listed@mail.example;Weg damit;{today}\n");
        std::fs::write(&list, text).unwrap();
        self.office.go("/file/table").await;
        browser.choose("#file", &list).await;
        press(browser, "Preview import").await;
        until_says(browser, "Weg damit").await;
        self.look("table").await;
        reach(browser, "Weg damit").await;
        browser.strike(&['d']).await;
        press(browser, "Update preview").await;
        until_says(browser, "Submit 1 request").await;
        press(browser, "Submit 1 request").await;
        until_says(browser, "1 submitted").await;
        self.look("table-filed").await;
    }

    /// Resets the data access limit of a colleague who has reached it.
    async fn permit(&self) {
        let many = "INSERT INTO ledger.record (request, entry) \
             SELECT gen_random_uuid(), '{\"act\": \"look\", \"by\": \"user/desk:ben@example.com\"}' FROM generate_series(1, 500)";
        self.office.ledger.root.batch_execute(many).await.unwrap();
        let browser = &self.office.browser;
        self.office.go("/looks").await;
        until_says(browser, "ben@example.com").await;
        self.look("permit").await;
        press(browser, "Allow 500 more lookups").await;
        until_says(browser, "No user has reached the limit.").await;
    }

    async fn tell(self) {
        self.approve().await;
        self.stuck().await;
        self.copy().await;
        self.correction().await;
        self.find().await;
        self.permit().await;
        self.file().await;
        self.table().await;
        let home = self.office.browser.close().await;
        assert_eq!(keeps(&home, CANARY), "");
        assert!(!logged().contains(CANARY));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_morning_takes_a_keyboard_and_leaves_nothing_of_the_people() {
    bounded(async { Morning::new(1440, true).await.tell().await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_narrow_screen_without_scripts_is_enough_for_it() {
    bounded(async { Morning::new(320, false).await.tell().await }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_approved_in_a_failover_is_approved_once_it_is_over() {
    bounded(async {
        let systems = systems();
        let (browser, ledger) = tokio::join!(Browser::open(), Ledger::with(&systems));
        let day = Day::new(&ledger).await;
        let standby = ledger.bed.standby().await;
        let hosts = [&*ledger.bed.address, &standby.address];
        let site = Site::open(desk(&ledger, &hosts, lead("ada"))).await;
        browser.go(&site.address).await;
        open(&browser, "Verify identity", day.unproven).await;
        reach(&browser, "Approve").await;

        ledger.bed.signal(Signal::SIGSTOP);
        let promoted = async {
            ledger.bed.kill();
            let database = standby.as_superuser("postgres");
            let standby = crate::postgres_server::connect(&database).await.unwrap();
            standby.execute("SELECT pg_promote()", &[]).await.unwrap();
        };
        let (_, ()) = tokio::join!(browser.strike(&[ENTER]), promoted);
        until_says(&browser, "you approved the request").await;
        browser.picture("story-failover").await;
    })
    .await;
}
