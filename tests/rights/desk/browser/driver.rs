//! A minimal WebDriver client that controls headless Chromium.
//!
//! The chromedriver and Chromium processes are killed when the test ends. The client never sleeps
//! for a guessed duration, and Chromium's background networking is disabled so that it contacts no
//! other machine.

use std::path::Path;
use std::process::Stdio;

use domicile::shared::postgres::tls_client_config;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::servers::{Authority, folder};

pub const TAB: char = '\u{e004}';
pub const ENTER: char = '\u{e007}';
pub const ESCAPE: char = '\u{e00c}';

/// A WebDriver session with one window.
pub struct Browser {
    http: reqwest::Client,
    session: String,
    /// Chromium's home directory, which holds its profile and everything else that it stores.
    pub home: TempDir,
    driver: Group,
    _said: Lines<BufReader<ChildStdout>>,
}

/// The process group of chromedriver. The whole group is killed on drop, because Chromium would
/// outlive chromedriver.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(i32::try_from(id).unwrap()), Signal::SIGKILL);
        }
    }
}

impl Browser {
    pub async fn open() -> Self {
        let home = folder();
        let mut driver = Command::new("chromedriver")
            .arg("--port=0")
            .env("HOME", home.path())
            .env_remove("DBUS_SESSION_BUS_ADDRESS")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .expect(
                "no chromedriver: install the packages chromium and chromium-driver, as `make setup` does. Without root, put a Chromium and its \
                 chromedriver on the PATH",
            );
        let mut said = BufReader::new(driver.stdout.take().unwrap()).lines();
        let port = loop {
            let line = said.next_line().await.unwrap();
            let line = line.expect("chromedriver prints its port");
            if let Some((_, port)) = line.split_once("successfully on port ") {
                break port.trim_end_matches('.').to_owned();
            }
        };
        // WebDriver uses plain HTTP, but reqwest requires a TLS configuration anyway.
        let tls = tls_client_config(Some(Authority::new().pem.as_bytes()), None).unwrap();
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .no_proxy()
            .build()
            .unwrap();
        let arguments = [
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            // The identity provider of the sign-in test has a self-signed certificate.
            "--ignore-certificate-errors",
            &format!("--user-data-dir={}/profile", home.path().display()),
        ];
        let wanted =
            json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": arguments}}}});
        let mut browser = Self {
            http,
            session: format!("http://127.0.0.1:{port}/session"),
            home,
            driver: Group(driver),
            _said: said,
        };
        let session = browser.post("", wanted).await;
        browser.session = format!(
            "{}/{}",
            browser.session,
            session["sessionId"].as_str().unwrap()
        );
        browser
    }

    async fn post(&self, what: &str, body: Value) -> Value {
        let asked = self
            .http
            .post(format!("{}{what}", self.session))
            .json(&body);
        let mut answer: Value = asked.send().await.unwrap().json().await.unwrap();
        let value = answer["value"].take();
        assert!(
            value["error"].is_null(),
            "{what} {body}: {} {}",
            value["error"],
            value["message"]
        );
        value
    }

    async fn get(&self, what: &str) -> String {
        let asked = self.http.get(format!("{}{what}", self.session)).send();
        let answer: Value = asked.await.unwrap().json().await.unwrap();
        answer["value"]
            .as_str()
            .unwrap_or_else(|| panic!("{what}: {answer}"))
            .to_owned()
    }

    /// Opens a URL and waits until the page has loaded.
    pub async fn go(&self, address: &str) {
        self.post("/url", json!({"url": address})).await;
    }

    pub async fn address(&self) -> String {
        self.get("/url").await
    }

    pub async fn title(&self) -> String {
        self.get("/title").await
    }

    /// Runs `script` as a function body and returns its result. A promise is awaited.
    pub async fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", json!({"script": script, "args": []}))
            .await
    }

    /// Returns the visible text of the page.
    pub async fn text(&self) -> String {
        let text = self.run("return document.body.innerText").await;
        text.as_str().unwrap().to_owned()
    }

    /// Presses and releases each key in order.
    pub async fn strike(&self, keys: &[char]) {
        let actions = keys
            .iter()
            .flat_map(|key| ["keyDown", "keyUp"].map(|what| json!({"type": what, "value": key})));
        let actions: Vec<Value> = actions.collect();
        let keyboard = json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]});
        self.post("/actions", keyboard).await;
    }

    /// Selects a file in the file input that matches `selector`.
    pub async fn choose(&self, field: &str, file: &Path) {
        let wanted = json!({"using": "css selector", "value": field});
        let found = self.post("/element", wanted).await;
        let mut elements = found.as_object().unwrap().values();
        let element = elements.next().unwrap().as_str().unwrap();
        let value = json!({"text": file});
        self.post(&format!("/element/{element}/value"), value).await;
    }

    /// Reloads the page, like the browser's button.
    pub async fn reload(&self) {
        self.post("/refresh", json!({})).await;
    }

    /// Runs a Chrome DevTools Protocol command.
    pub async fn devtools(&self, command: &str, parameters: Value) -> Value {
        self.post(
            "/goog/cdp/execute",
            json!({"cmd": command, "params": parameters}),
        )
        .await
    }

    /// Runs a command of the DevTools `Emulation` domain, which WebDriver does not cover.
    async fn set(&self, command: &str, parameters: Value) {
        self.devtools(&format!("Emulation.{command}"), parameters)
            .await;
    }

    pub async fn width(&self, pixels: u32) {
        let screen =
            json!({"width": pixels, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.set("setDeviceMetricsOverride", screen).await;
        self.set("setScrollbarsHidden", json!({"hidden": true}))
            .await;
    }

    pub async fn dark(&self, dark: bool) {
        let value = if dark { "dark" } else { "light" };
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": value}]});
        self.set("setEmulatedMedia", scheme).await;
    }

    /// Disables the scripts of pages. `execute_script` still works.
    pub async fn without_scripts(&self) {
        self.set("setScriptExecutionDisabled", json!({"value": true}))
            .await;
    }

    /// Saves a screenshot of the whole page if `DOMICILE_PICTURES` names a directory.
    pub async fn picture(&self, name: &str) {
        let Some(folder) = std::env::var_os("DOMICILE_PICTURES") else {
            return;
        };
        let path = Path::new(&folder).join(format!("{name}.png"));
        std::fs::write(path, self.screenshot(true).await).unwrap();
    }

    /// Returns a PNG image of the whole page, or of the part that fits the screen.
    pub async fn screenshot(&self, whole_page: bool) -> Vec<u8> {
        let options = json!({"captureBeyondViewport": whole_page});
        let image = self.devtools("Page.captureScreenshot", options).await;
        let data = image["data"].as_str().unwrap();
        base64::Engine::decode(&base64::prelude::BASE64_STANDARD, data).unwrap()
    }

    /// Ends the session, so that Chromium flushes its profile to disk, and returns the home
    /// directory.
    pub async fn close(mut self) -> TempDir {
        let asked = self.http.delete(&self.session).send().await;
        asked.unwrap().error_for_status().unwrap();
        self.driver.0.kill().await.unwrap();
        self.home
    }
}
