//! Tests the desk in Chromium: layout, accessibility, keyboard navigation, and what the browser
//! stores on disk. Chromium is slow, so `make test` runs one journey and `make soak` runs the rest.
//!
//! `DOMICILE_AXE` names the axe-core script, and the scripts set it. `DOMICILE_PICTURES` names a
//! world-writable directory that receives a screenshot of each page at both widths.

mod accounts;
mod appeals;
mod casework;
mod data_map;
pub mod driver;
mod emails;
mod legal_holds;
mod opt_outs;
mod portal;
pub mod scenario;
mod screenshots;
mod sign_in;
mod user_journeys;

use std::sync::OnceLock;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::driver::{Browser, ENTER, ESCAPE, TAB};
use self::scenario::{DeskServer, SampleRequests, sample_targets};
use super::fixture::{CANARY, new_desk, read_only_user};
use crate::ledger::ledger_fixture::LedgerFixture;
use crate::log::captured_logs;
use crate::servers::wait_until;
use crate::with_timeout;
use domicile::desk::user::User;

/// The source of axe-core, if `DOMICILE_AXE` is set.
static AXE_SCRIPT: OnceLock<String> = OnceLock::new();

/// Loads axe-core. Must run before the test process drops root privileges, after which the file may
/// be unreadable.
pub fn load_axe_script() {
    if let Some(path) = std::env::var_os("DOMICILE_AXE") {
        let text = std::fs::read_to_string(&path);
        let text = text.unwrap_or_else(|e| panic!("DOMICILE_AXE={}: {e}", path.display()));
        AXE_SCRIPT.set(text).unwrap();
    }
}

/// A browser and a desk whose ledger holds the sample requests.
struct BrowserFixture {
    ledger: LedgerFixture,
    requests: SampleRequests,
    server: DeskServer,
    browser: Browser,
}

impl BrowserFixture {
    async fn new() -> Self {
        Self::with_user(read_only_user(true, true)).await
    }

    async fn with_user(user: User) -> Self {
        let targets = sample_targets();
        let (browser, ledger) =
            tokio::join!(Browser::launch(), LedgerFixture::with_targets(&targets));
        let requests = SampleRequests::seed(&ledger).await;
        let server = DeskServer::start(new_desk(&ledger, &[&ledger.postgres.address], user)).await;
        Self {
            ledger,
            requests,
            server,
            browser,
        }
    }

    async fn assert_accessible(&self, name: &str) {
        self.browser.assert_accessible(name).await;
    }

    async fn wait_for_text(&self, text: &str) {
        self.browser.wait_for_text(text).await;
    }

    async fn check_page(&self, name: &str, text: &str) {
        self.browser.check_page(name, text).await;
    }

    async fn navigate(&self, path: &str) {
        self.browser
            .navigate(&format!("{}{path}", self.server.url))
            .await;
    }

    async fn current_path(&self) -> String {
        let url = self.browser.current_url().await;
        url.strip_prefix(&self.server.url).unwrap().to_owned()
    }

    /// Returns the `href` of the focused element.
    async fn focused_href(&self) -> Value {
        self.browser
            .execute_script("return document.activeElement.getAttribute('href')")
            .await
    }

    async fn wait_for_path(&self, path: &str) {
        wait_until(path, async || self.current_path().await == path).await;
        self.browser.wait_until_loaded().await;
    }

    fn pages(&self) -> Vec<(&'static str, String)> {
        let request = |id| format!("/requests/{id}");
        vec![
            ("overview", "/overview".to_owned()),
            ("to-do", "/".to_owned()),
            ("open", "/open".to_owned()),
            ("ended", "/ended".to_owned()),
            ("figures", "/figures".to_owned()),
            ("stuck", request(self.requests.blocked)),
            ("copy", request(self.requests.export_ready)),
            ("done", request(self.requests.completed)),
            ("correction", request(self.requests.correction)),
            (
                "nothing",
                "/?after=9999999999999999.019b2f0e6c3a7d108a552f7f6a1f3c11&what=approve".to_owned(),
            ),
            ("notice", "/requests/x".to_owned()),
        ]
    }
}

impl Browser {
    /// Asserts that nothing overflows the viewport horizontally and that axe-core finds no
    /// violations. `name` labels the screenshot.
    async fn assert_accessible(&self, name: &str) {
        self.save_screenshot(name).await;
        let empty = Value::Array(Vec::new());
        assert_eq!(self.execute_script(FIND_OVERFLOW_JS).await, empty, "{name}");
        let axe = AXE_SCRIPT
            .get()
            .expect("DOMICILE_AXE is not set: run the test with scripts/cargo");
        self.execute_script(axe).await;
        assert_eq!(
            self.execute_script(FIND_VIOLATIONS_JS).await,
            empty,
            "{name}"
        );
    }

    async fn wait_for_text(&self, text: &str) {
        wait_until(text, async || self.text().await.contains(text)).await;
        self.wait_until_loaded().await;
    }

    /// Waits until the page shows `text`, and checks it on a desktop and on a dark phone screen.
    async fn check_page(&self, name: &str, text: &str) {
        self.wait_for_text(text).await;
        self.execute_script(EXPAND_DETAILS_JS).await;
        for (width, dark) in [(1440, false), (320, true)] {
            self.set_viewport_width(width).await;
            self.set_dark_mode(dark).await;
            self.assert_accessible(&format!("{name}-{width}")).await;
        }
    }
}

const EXPAND_DETAILS_JS: &str =
    "for (const details of document.querySelectorAll('details')) details.open = true";

/// Returns the elements that extend beyond the right edge of the viewport. A diagram scrolls within its frame.
const FIND_OVERFLOW_JS: &str = "
    const width = document.documentElement.clientWidth
    const wide = [...document.body.querySelectorAll('*')].filter(element => !element.closest('.diagram svg') && element.getBoundingClientRect().right > width + 1)
    return wide.map(element => element.outerHTML.slice(0, 200))";

/// Returns the paths of the files in Chromium's home directory that contain `text`, one per line.
fn files_containing(home: &TempDir, text: &str) -> String {
    let mut search = std::process::Command::new("grep");
    let found = search
        .args(["-r", "-a", "-l", text])
        .arg(home.path())
        .output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

/// Returns the accessibility violations that axe-core finds, including click targets that are too
/// small.
const FIND_VIOLATIONS_JS: &str = "
    return axe.run(document, { resultTypes: ['violations'], rules: { 'target-size': { enabled: true } } })
        .then(result => result.violations.flatMap(rule => rule.nodes.map(node => `${rule.id}: ${node.html} ${node.failureSummary}`)))";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: runs axe-core on every page at two widths"]
async fn every_page_fits_viewport_and_is_accessible() {
    with_timeout(async {
        let fixture = BrowserFixture::new().await;
        let assign = "SELECT staff.assign(id, 'ada', repeat('w', 242) || '@example.com') FROM ledger.request WHERE kind <> 'deletion'";
        fixture.ledger.superuser.batch_execute(assign).await.unwrap();
        for (name, path) in fixture.pages() {
            fixture.navigate(&path).await;
            fixture.check_page(name, "").await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn keyboard_shortcuts_navigate_and_can_be_disabled() {
    with_timeout(async {
        let fixture = BrowserFixture::new().await;
        let browser = &fixture.browser;
        fixture.navigate("/").await;
        browser.press_keys(&['j']).await;
        let first = fixture.focused_href().await;
        browser.press_keys(&['j']).await;
        let second = fixture.focused_href().await;
        assert!(
            first.is_string() && second.is_string() && first != second,
            "{first} {second}"
        );
        browser.press_keys(&['k']).await;
        assert_eq!(
            fixture.focused_href().await,
            first,
            "k moves the focus back"
        );
        browser.press_keys(&['j', ENTER]).await;
        fixture.wait_for_path(second.as_str().unwrap()).await;
        browser.press_keys(&['u']).await;
        fixture.wait_for_path("/").await;

        // The slash moves the focus to the search, which accepts the short reference from the list.
        let request = first.as_str().unwrap();
        let mut keys = vec!['/'];
        keys.extend(request[request.len() - 12..].chars());
        keys.push(ENTER);
        browser.press_keys(&keys).await;
        fixture.wait_for_path(request).await;
        fixture.navigate("/").await;

        // The question mark opens the list of shortcuts, which has a checkbox to disable them.
        let is_open = async || {
            browser
                .execute_script("return document.getElementById('keys').open")
                .await
        };
        browser.press_keys(&['?']).await;
        assert_eq!(is_open().await, true);
        browser.press_keys(&[' ', ESCAPE]).await;
        assert_eq!(is_open().await, false);
        browser.press_keys(&['?']).await;
        assert_eq!(is_open().await, false, "shortcuts are disabled");
        fixture.navigate("/open").await;
        browser.press_keys(&['?']).await;
        assert_eq!(
            is_open().await,
            false,
            "shortcuts stay disabled on other pages"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn pages_work_without_javascript() {
    with_timeout(async {
        let fixture = BrowserFixture::new().await;
        let browser = &fixture.browser;
        browser.disable_scripts().await;
        fixture.navigate("/open").await;
        // Follow the skip link to the content, choose unassigned opt-outs, and submit the filter.
        browser
            .press_keys(&[
                TAB, ENTER, TAB, TAB, 'o', TAB, TAB, 'u', TAB, TAB, TAB, ENTER,
            ])
            .await;
        fixture
            .wait_for_path("/open?state=&kind=opt-out&due=&assignee=none")
            .await;
        let text = browser.text().await;
        assert!(
            text.contains("Updated ") && !text.contains("Deletion\t"),
            "{text}"
        );
        fixture.navigate("/").await;
        browser.press_keys(&['?']).await;
        assert!(!browser.text().await.contains("Enable keyboard shortcuts"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn script_formats_times_like_the_server() {
    with_timeout(async {
        let fixture = BrowserFixture::new().await;
        fixture.navigate("/open").await;
        let script = "const time = document.createElement('time')
            time.dateTime = new Date(2026, 8, 5, 23, 59).toISOString()
            time.dataset.moment = ''
            document.body.append(time)
            localize(document)
            return time.textContent";
        assert_eq!(
            fixture.browser.execute_script(script).await,
            "5 Sep 2026, 23:59"
        );
        let freshness_script = "markFresh(new Date(2026, 8, 5, 23, 59).toISOString())
            return document.getElementById('truth').textContent";
        assert_eq!(
            fixture.browser.execute_script(freshness_script).await,
            "Updated 5 Sep 2026, 23:59"
        );
    })
    .await;
}

/// The response lacks the form if, for example, the user's session has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium"]
async fn form_input_survives_error_response_without_form() {
    with_timeout(async {
        let fixture = BrowserFixture::with_user(super::fixture::team_lead("ada")).await;
        fixture.navigate("/file").await;
        let submit_script = "
            const form = document.getElementById('file')
            Object.assign(form, { action: '/requests/x/approve', noValidate: true })
            form.elements.message.value = 'by letter'
            form.requestSubmit()";
        fixture.browser.execute_script(submit_script).await;
        wait_until("the error is shown above the form", async || {
            let has_error_script = "return document.querySelector('#said + #file') !== null";
            fixture.browser.execute_script(has_error_script).await == true
        })
        .await;
        let message_script = "return document.getElementById('file').elements.message.value";
        assert_eq!(
            fixture.browser.execute_script(message_script).await,
            "by letter"
        );
        fixture.browser.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: loads every page in Chromium"]
async fn browser_stores_no_subject_identifiers() {
    with_timeout(async {
        let fixture = BrowserFixture::new().await;
        for (_, path) in fixture.pages() {
            fixture.navigate(&path).await;
            let browser = &fixture.browser;
            let page = browser
                .execute_script("return document.documentElement.outerHTML")
                .await;
            for text in [
                page.as_str().unwrap(),
                &browser.title().await,
                &browser.current_url().await,
            ] {
                assert!(!text.contains(CANARY), "{path}: {text}");
            }
        }
        let id = fixture.requests.blocked.to_string();
        let home = fixture.browser.close().await;
        assert!(
            files_containing(&home, &id).contains("History"),
            "the search must cover the browser's history: {}",
            files_containing(&home, &id)
        );
        assert_eq!(files_containing(&home, CANARY), "");
        assert!(!captured_logs().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: starts Chromium and a standby"]
async fn open_page_shows_staleness_during_failover_and_recovers() {
    with_timeout(async {
        let targets = sample_targets();
        let (browser, ledger) =
            tokio::join!(Browser::launch(), LedgerFixture::with_targets(&targets));
        let requests = SampleRequests::seed(&ledger).await;
        let standby = ledger.postgres.start_standby().await;
        let hosts = [&*ledger.postgres.address, &standby.address];
        let server = DeskServer::start(new_desk(&ledger, &hosts, read_only_user(true, true))).await;
        browser.navigate(&server.url).await;
        let wait_for_text = async |expected: &str| {
            wait_until(expected, async || browser.text().await.contains(expected)).await;
        };
        wait_for_text("Updated ").await;
        ledger.postgres.signal(Signal::SIGSTOP);
        wait_until("the page reports the unresponsive primary", async || {
            let text = browser.text().await;
            text.contains("This page is out of date.")
                && text.contains("The primary database is not responding")
        })
        .await;
        browser.save_screenshot("failover").await;
        let has_row_script = format!(
            "return document.getElementById('r-{}') != null",
            requests.correction
        );
        assert_eq!(
            browser.execute_script(&has_row_script).await,
            true,
            "the stale list stays readable"
        );

        ledger.postgres.kill();
        let promoted = crate::postgres_server::connect(&standby.superuser_config("postgres"))
            .await
            .unwrap();
        promoted.execute("SELECT pg_promote()", &[]).await.unwrap();
        wait_for_text("Updated ").await;
        assert_eq!(browser.execute_script(&has_row_script).await, true);
    })
    .await;
}
