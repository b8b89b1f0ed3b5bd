//! Tests the desk in Chromium: layout, accessibility, keyboard navigation, and what the browser
//! stores on disk.
//!
//! `DOMICILE_AXE` names the axe-core script, and `make test` sets it. Without it, the accessibility
//! checks are skipped. `DOMICILE_PICTURES` names a world-writable directory that receives a
//! screenshot of each page at both widths.

pub mod driver;
pub mod scene;
mod screenshots;
mod sign_in;
mod stories;

use std::sync::OnceLock;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::driver::{Browser, ENTER, ESCAPE, TAB};
use self::scene::{Day, Site, systems};
use super::bed::{CANARY, desk, visitor};
use crate::bounded;
use crate::ledger::desk::Desk as Ledger;
use crate::log::logged;
use crate::servers::until;
use domicile::desk::visitor::User;

/// The source of axe-core, if `DOMICILE_AXE` is set.
static AXE: OnceLock<String> = OnceLock::new();

/// Loads axe-core. Must run before the test process drops root privileges, after which the file may
/// be unreadable.
pub fn prepare() {
    if let Some(path) = std::env::var_os("DOMICILE_AXE") {
        let text = std::fs::read_to_string(&path);
        let text = text.unwrap_or_else(|e| panic!("DOMICILE_AXE={}: {e}", path.display()));
        AXE.set(text).unwrap();
    }
}

/// A browser and a desk whose ledger holds the sample requests.
struct Office {
    ledger: Ledger,
    day: Day,
    site: Site,
    browser: Browser,
}

impl Office {
    async fn open() -> Self {
        Self::of(visitor(true, true)).await
    }

    async fn of(visitor: User) -> Self {
        let systems = systems();
        let (browser, ledger) = tokio::join!(Browser::open(), Ledger::with(&systems));
        let day = Day::new(&ledger).await;
        let site = Site::open(desk(&ledger, &[&ledger.bed.address], visitor)).await;
        Self {
            ledger,
            day,
            site,
            browser,
        }
    }

    /// Asserts that nothing overflows the viewport horizontally and that axe-core finds no
    /// violations. `name` labels the screenshot.
    async fn has_no_barriers(&self, name: &str) {
        self.browser.picture(name).await;
        let nothing = Value::Array(Vec::new());
        assert_eq!(self.browser.run(TOO_WIDE).await, nothing, "{name}");
        if let Some(axe) = AXE.get() {
            self.browser.run(axe).await;
            assert_eq!(self.browser.run(BARRIERS).await, nothing, "{name}");
        }
    }

    async fn go(&self, path: &str) {
        self.browser
            .go(&format!("{}{path}", self.site.address))
            .await;
    }

    async fn path(&self) -> String {
        let address = self.browser.address().await;
        address.strip_prefix(&self.site.address).unwrap().to_owned()
    }

    /// Returns the `href` of the focused element.
    async fn focus(&self) -> Value {
        self.browser
            .run("return document.activeElement.getAttribute('href')")
            .await
    }

    async fn until_at(&self, path: &str) {
        until(path, async || self.path().await == path).await;
    }

    fn pages(&self) -> Vec<(&'static str, String)> {
        let request = |id| format!("/requests/{id}");
        vec![
            ("overview", "/overview".to_owned()),
            ("to-do", "/".to_owned()),
            ("open", "/open".to_owned()),
            ("ended", "/ended".to_owned()),
            ("figures", "/figures".to_owned()),
            ("stuck", request(self.day.stuck)),
            ("copy", request(self.day.copy)),
            ("done", request(self.day.ended)),
            ("correction", request(self.day.correction)),
            (
                "nothing",
                "/?after=9999999999999999.019b2f0e6c3a7d108a552f7f6a1f3c11&what=approve".to_owned(),
            ),
            ("notice", "/requests/x".to_owned()),
        ]
    }
}

const OPEN_ALL: &str = "for (const it of document.querySelectorAll('details')) it.open = true";

/// Returns the elements that extend beyond the right edge of the viewport.
const TOO_WIDE: &str = "
    const width = document.documentElement.clientWidth
    const wide = [...document.body.querySelectorAll('*')].filter(it => it.getBoundingClientRect().right > width + 1)
    return wide.map(it => it.outerHTML.slice(0, 200))";

/// Returns the paths of the files in Chromium's home directory that contain `text`, one per line.
fn keeps(home: &TempDir, text: &str) -> String {
    let mut search = std::process::Command::new("grep");
    let found = search
        .args(["-r", "-a", "-l", text])
        .arg(home.path())
        .output();
    String::from_utf8(found.unwrap().stdout).unwrap()
}

/// Returns the accessibility violations that axe-core finds, including click targets that are too
/// small.
const BARRIERS: &str = "
    return axe.run(document, { resultTypes: ['violations'], rules: { 'target-size': { enabled: true } } })
        .then(said => said.violations.flatMap(it => it.nodes.map(node => `${it.id}: ${node.html} ${node.failureSummary}`)))";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_fits_the_screen_and_has_no_barriers() {
    bounded(async {
        let office = Office::open().await;
        if AXE.get().is_none() {
            eprintln!("DOMICILE_AXE is not set: skipping accessibility checks");
        }
        let browser = &office.browser;
        for (name, path) in office.pages() {
            for (width, dark) in [(1440, false), (320, true)] {
                browser.width(width).await;
                browser.dark(dark).await;
                office.go(&path).await;
                browser.picture(&format!("{name}-{width}")).await;
                browser.run(OPEN_ALL).await;
                office
                    .has_no_barriers(&format!("{name}-{width}-opened"))
                    .await;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyboard_is_enough() {
    bounded(async {
        let office = Office::open().await;
        let browser = &office.browser;
        office.go("/").await;
        browser.strike(&['j']).await;
        let first = office.focus().await;
        browser.strike(&['j']).await;
        let second = office.focus().await;
        assert!(
            first.is_string() && second.is_string() && first != second,
            "{first} {second}"
        );
        browser.strike(&['k']).await;
        assert_eq!(office.focus().await, first, "k moves the focus back");
        browser.strike(&['j', ENTER]).await;
        office.until_at(second.as_str().unwrap()).await;
        browser.strike(&['u']).await;
        office.until_at("/").await;

        // The slash moves the focus to the search, which accepts the short reference from the list.
        let request = first.as_str().unwrap();
        let mut keys = vec!['/'];
        keys.extend(request[request.len() - 12..].chars());
        keys.push(ENTER);
        browser.strike(&keys).await;
        office.until_at(request).await;
        office.go("/").await;

        // The question mark opens the list of shortcuts, which has a checkbox to disable them.
        let is_open = async || {
            browser
                .run("return document.getElementById('keys').open")
                .await
        };
        browser.strike(&['?']).await;
        assert_eq!(is_open().await, true);
        browser.strike(&[' ', ESCAPE]).await;
        assert_eq!(is_open().await, false);
        browser.strike(&['?']).await;
        assert_eq!(is_open().await, false, "shortcuts are disabled");
        office.go("/open").await;
        browser.strike(&['?']).await;
        assert_eq!(is_open().await, false, "shortcuts stay disabled on other pages");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_need_no_script() {
    bounded(async {
        let office = Office::open().await;
        let browser = &office.browser;
        browser.without_scripts().await;
        office.go("/open").await;
        // Follow the skip link to the content, choose the opt-out filter, and submit it.
        browser
            .strike(&[TAB, ENTER, TAB, TAB, 'o', TAB, TAB, ENTER])
            .await;
        office.until_at("/open?state=&kind=opt-out&due=").await;
        let text = browser.text().await;
        assert!(
            text.contains("Updated ") && !text.contains("Deletion\t"),
            "{text}"
        );
        office.go("/").await;
        browser.strike(&['?']).await;
        assert!(!browser.text().await.contains("Enable keyboard shortcuts"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_script_formats_times_like_the_server() {
    bounded(async {
        let office = Office::open().await;
        office.go("/open").await;
        let script = "const time = document.createElement('time')
            time.dateTime = new Date(2026, 8, 5, 23, 59).toISOString()
            time.dataset.moment = ''
            document.body.append(time)
            localise(document)
            return time.textContent";
        assert_eq!(office.browser.run(script).await, "5 Sep 2026, 23:59");
        let stamp = "isTrue(new Date(2026, 8, 5, 23, 59).toISOString())
            return document.getElementById('truth').textContent";
        assert_eq!(office.browser.run(stamp).await, "Updated 5 Sep 2026, 23:59");
    })
    .await;
}

/// The response lacks the form if, for example, the user's session has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_filled_in_outlives_an_answer_without_the_form() {
    bounded(async {
        let office = Office::of(super::bed::lead("ada")).await;
        office.go("/file").await;
        let send = "
            const form = document.getElementById('file')
            Object.assign(form, { action: '/requests/x/approve', noValidate: true })
            form.elements.message.value = 'by letter'
            form.requestSubmit()";
        office.browser.run(send).await;
        until("the error is shown above the form", async || {
            let said = "return document.querySelector('#said + #file') !== null";
            office.browser.run(said).await == true
        })
        .await;
        let kept = "return document.getElementById('file').elements.message.value";
        assert_eq!(office.browser.run(kept).await, "by letter");
        office.browser.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_of_who_asked_stays_in_the_browser() {
    bounded(async {
        let office = Office::open().await;
        for (_, path) in office.pages() {
            office.go(&path).await;
            let browser = &office.browser;
            let page = browser
                .run("return document.documentElement.outerHTML")
                .await;
            for text in [
                page.as_str().unwrap(),
                &browser.title().await,
                &browser.address().await,
            ] {
                assert!(!text.contains(CANARY), "{path}: {text}");
            }
        }
        let id = office.day.stuck.to_string();
        let home = office.browser.close().await;
        assert!(
            keeps(&home, &id).contains("History"),
            "the search must cover the browser's history: {}",
            keeps(&home, &id)
        );
        assert_eq!(keeps(&home, CANARY), "");
        assert!(!logged().contains(CANARY));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_that_is_open_in_a_failover_says_its_age_and_comes_back() {
    bounded(async {
        let systems = systems();
        let (browser, ledger) = tokio::join!(Browser::open(), Ledger::with(&systems));
        let day = Day::new(&ledger).await;
        let standby = ledger.bed.standby().await;
        let hosts = [&*ledger.bed.address, &standby.address];
        let site = Site::open(desk(&ledger, &hosts, visitor(true, true))).await;
        browser.go(&site.address).await;
        let says = async |what: &str| {
            until(what, async || browser.text().await.contains(what)).await;
        };
        says("Updated ").await;
        ledger.bed.signal(Signal::SIGSTOP);
        says("This page is out of date.").await;
        browser.picture("failover").await;
        let text = browser.text().await;
        assert!(
            text.contains("The primary database is not responding"),
            "{text}"
        );
        let row = format!(
            "return document.getElementById('r-{}') != null",
            day.correction
        );
        assert_eq!(browser.run(&row).await, true, "the stale list stays readable");

        ledger.bed.kill();
        let promoted = crate::postgres_server::connect(&standby.as_superuser("postgres"))
            .await
            .unwrap();
        promoted.execute("SELECT pg_promote()", &[]).await.unwrap();
        says("Updated ").await;
        assert_eq!(browser.run(&row).await, true);
    })
    .await;
}
