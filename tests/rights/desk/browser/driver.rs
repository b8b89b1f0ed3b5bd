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

use crate::servers::{TestCa, temp_dir, wait_until};

pub const TAB: char = '\u{e004}';
pub const ENTER: char = '\u{e007}';
pub const ESCAPE: char = '\u{e00c}';

/// A WebDriver session with one window.
pub struct Browser {
    http: reqwest::Client,
    session_url: String,
    /// Chromium's home directory, which holds its profile and everything else that it stores.
    pub home: TempDir,
    driver: ProcessGroup,
    _stdout: Lines<BufReader<ChildStdout>>,
}

/// The process group of chromedriver. The whole group is killed on drop, because Chromium would
/// outlive chromedriver.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(id) = self.0.id() {
            let _ = killpg(Pid::from_raw(i32::try_from(id).unwrap()), Signal::SIGKILL);
        }
    }
}

impl Browser {
    pub async fn launch() -> Self {
        let home = temp_dir();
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
        let mut stdout = BufReader::new(driver.stdout.take().unwrap()).lines();
        let port = loop {
            let line = stdout.next_line().await.unwrap();
            let line = line.expect("chromedriver prints its port");
            if let Some((_, port)) = line.split_once("successfully on port ") {
                break port.trim_end_matches('.').to_owned();
            }
        };
        // WebDriver uses plain HTTP, but reqwest requires a TLS configuration anyway.
        let tls = tls_client_config(Some(TestCa::new().pem.as_bytes()), None).unwrap();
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
        let capabilities =
            json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": arguments}}}});
        let mut browser = Self {
            http,
            session_url: format!("http://127.0.0.1:{port}/session"),
            home,
            driver: ProcessGroup(driver),
            _stdout: stdout,
        };
        let session = browser.post("", capabilities).await;
        browser.session_url = format!(
            "{}/{}",
            browser.session_url,
            session["sessionId"].as_str().unwrap()
        );
        browser
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let request = self
            .http
            .post(format!("{}{path}", self.session_url))
            .json(&body);
        let mut response: Value = request.send().await.unwrap().json().await.unwrap();
        let value = response["value"].take();
        assert!(
            value["error"].is_null(),
            "{path} {body}: {} {}",
            value["error"],
            value["message"]
        );
        value
    }

    async fn get(&self, path: &str) -> String {
        let request = self.http.get(format!("{}{path}", self.session_url)).send();
        let response: Value = request.await.unwrap().json().await.unwrap();
        response["value"]
            .as_str()
            .unwrap_or_else(|| panic!("{path}: {response}"))
            .to_owned()
    }

    /// Opens a URL and waits until the page has loaded.
    pub async fn navigate(&self, url: &str) {
        self.post("/url", json!({"url": url})).await;
    }

    /// Waits until the page has loaded and run its scripts. The URL changes before that.
    pub async fn wait_until_loaded(&self) {
        wait_until("the page has loaded", async || {
            self.execute_script("return document.readyState").await == "complete"
        })
        .await;
    }

    pub async fn current_url(&self) -> String {
        self.get("/url").await
    }

    pub async fn title(&self) -> String {
        self.get("/title").await
    }

    /// Runs `script` as a function body and returns its result. A promise is awaited.
    pub async fn execute_script(&self, script: &str) -> Value {
        self.post("/execute/sync", json!({"script": script, "args": []}))
            .await
    }

    /// Returns the visible text of the page.
    pub async fn text(&self) -> String {
        let text = self.execute_script("return document.body.innerText").await;
        text.as_str().unwrap().to_owned()
    }

    /// Presses and releases each key in order.
    pub async fn press_keys(&self, keys: &[char]) {
        let actions = keys.iter().flat_map(|key| {
            ["keyDown", "keyUp"].map(|event_type| json!({"type": event_type, "value": key}))
        });
        let actions: Vec<Value> = actions.collect();
        let keyboard = json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]});
        self.post("/actions", keyboard).await;
    }

    /// Selects a file in the file input that matches `selector`.
    pub async fn choose_file(&self, selector: &str, file: &Path) {
        let locator = json!({"using": "css selector", "value": selector});
        let found = self.post("/element", locator).await;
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
    async fn emulate(&self, command: &str, parameters: Value) {
        self.devtools(&format!("Emulation.{command}"), parameters)
            .await;
    }

    pub async fn set_viewport_width(&self, pixels: u32) {
        let screen =
            json!({"width": pixels, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.emulate("setDeviceMetricsOverride", screen).await;
        self.emulate("setScrollbarsHidden", json!({"hidden": true}))
            .await;
    }

    pub async fn set_dark_mode(&self, dark: bool) {
        let value = if dark { "dark" } else { "light" };
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": value}]});
        self.emulate("setEmulatedMedia", scheme).await;
    }

    /// Disables the scripts of pages. `execute_script` still works.
    pub async fn disable_scripts(&self) {
        self.emulate("setScriptExecutionDisabled", json!({"value": true}))
            .await;
    }

    /// Saves a screenshot of the whole page if `DOMICILE_PICTURES` names a directory.
    pub async fn save_screenshot(&self, name: &str) {
        let Some(dir) = std::env::var_os("DOMICILE_PICTURES") else {
            return;
        };
        let path = Path::new(&dir).join(format!("{name}.png"));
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
        let response = self.http.delete(&self.session_url).send().await;
        response.unwrap().error_for_status().unwrap();
        self.driver.0.kill().await.unwrap();
        self.home
    }
}
