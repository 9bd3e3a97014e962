//! A minimal WebDriver client that drives a headless Chromium for the dashboard's tests.
//!
//! It implements only the few commands that those tests need. A WebDriver library would add a minute to CI's build.

use std::{
    io::{BufRead, BufReader, Read},
    os::unix::process::CommandExt,
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::poll;

/// WebDriver's codes for special keys, for use with [`Browser::press`].
pub mod key {
    /// The Tab key.
    pub const TAB: &str = "\u{e004}";
    /// The Enter key.
    pub const ENTER: &str = "\u{e007}";
    /// The Escape key.
    pub const ESCAPE: &str = "\u{e00c}";
}

/// A Chromium process with one window and a temporary profile. Dropping this value kills the process.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    /// Keeps the pipe open, so that the driver's later output does not fail.
    _driver_stdout: BufReader<ChildStdout>,
    http: reqwest::Client,
    /// The URL of the WebDriver session, to which each command's path is appended.
    session_url: String,
    profile: TempDir,
}

impl Browser {
    /// Starts `chromedriver` and a browser.
    ///
    /// # Panics
    /// Panics if Chromium or its driver is not installed, or fails to start.
    pub async fn start() -> Self {
        let mut driver = Command::new("chromedriver")
            // Given port 0, the driver picks a port that is free for IPv6, and exits if it is taken for IPv4.
            .arg(format!("--port={}", ratified_servers::process::reserved_port()))
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("cannot start chromedriver; on Debian, install chromium-driver");
        let mut stdout = BufReader::new(driver.stdout.take().unwrap());
        let port = stdout.by_ref().lines().map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("successfully on port ")?;
            Some(port.trim_end_matches('.').to_owned())
        });
        let port = port.expect("chromedriver did not print its port");
        let profile = tempfile::Builder::new().prefix("ratified-").tempdir().unwrap();
        let http = ratified_servers::http::client().timeout(Duration::from_secs(60)).build().unwrap();
        let session_url = format!("http://127.0.0.1:{port}/session");
        let mut browser = Self { driver, _driver_stdout: stdout, http, session_url, profile };
        browser.create_session().await;
        browser
    }

    /// Launches Chromium, and appends the new session's id to `session_url`.
    async fn create_session(&mut self) {
        let mut args = vec![format!("--user-data-dir={}", self.profile.path().display())];
        let quiet = ["headless=new", "disable-gpu", "disable-quic", "no-first-run", "disable-sync", "no-proxy-server"];
        let offline = ["disable-background-networking", "disable-component-update", "disable-dev-shm-usage"];
        args.extend(quiet.iter().chain(&offline).map(|name| format!("--{name}")));
        if geteuid().is_root() {
            // Chromium's sandbox does not work as root.
            args.push("--no-sandbox".to_owned());
        }
        let options = json!({
            "goog:chromeOptions": {"args": args},
            "goog:loggingPrefs": {"browser": "ALL"},
            "timeouts": {"script": 60_000},
        });
        let session = self.command("", json!({"capabilities": {"alwaysMatch": options}})).await;
        self.session_url = format!("{}/{}", self.session_url, session["sessionId"].as_str().unwrap());
        let size = json!({"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
    }

    /// Sends a WebDriver command and returns its result. Panics if the command fails.
    async fn command(&self, path: &str, body: Value) -> Value {
        let response = self.http.post(format!("{}{path}", self.session_url)).json(&body).send().await.unwrap();
        let is_success = response.status().is_success();
        let mut result: Value = response.json().await.unwrap();
        assert!(is_success, "{path}: {result}");
        result["value"].take()
    }

    /// Sends a command of the Chrome DevTools Protocol.
    async fn devtools(&self, cmd: &str, params: Value) {
        self.command("/goog/cdp/execute", json!({"cmd": cmd, "params": params})).await;
    }

    /// Navigates to a URL.
    pub async fn goto(&self, url: &str) {
        self.command("/url", json!({"url": url})).await;
    }

    /// Runs `script` in the page as the body of a function, and returns its result. A returned promise is awaited.
    pub async fn run(&self, script: &str) -> Value {
        self.command("/execute/sync", json!({"script": script, "args": []})).await
    }

    /// Waits until a JavaScript expression is truthy in the page, and returns its value.
    ///
    /// # Panics
    /// Panics if the wait times out.
    pub async fn wait_until(&self, expression: &str) -> Value {
        let script = format!("return ({expression}) || null");
        poll::until(expression, async || Some(self.run(&script).await).filter(|value| !value.is_null())).await
    }

    /// Presses and releases the key for each character, as a user at a keyboard does.
    pub async fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>()});
        self.command("/actions", json!({"actions": [keyboard]})).await;
    }

    /// Sets the preferred colour scheme to `light` or `dark`.
    pub async fn set_color_scheme(&self, scheme: &str) {
        let feature = json!({"name": "prefers-color-scheme", "value": scheme});
        self.devtools("Emulation.setEmulatedMedia", json!({"features": [feature]})).await;
    }

    /// Returns a screenshot of the window in PNG format.
    ///
    /// # Panics
    /// Panics if the driver returns no image.
    pub async fn screenshot(&self) -> Vec<u8> {
        let response = self.http.get(format!("{}/screenshot", self.session_url)).send().await.unwrap();
        let result: Value = response.json().await.unwrap();
        STANDARD.decode(result["value"].as_str().unwrap()).unwrap()
    }

    /// Returns the console's messages since the previous call, such as script errors, violations of the Content
    /// Security Policy and failed requests.
    ///
    /// # Panics
    /// Panics if the driver returns no log.
    pub async fn console_messages(&self) -> Vec<String> {
        let log = self.command("/se/log", json!({"type": "browser"})).await;
        log.as_array().unwrap().iter().map(|entry| entry["message"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium would outlive its driver, so this kills the process group that they share.
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        let _ = self.driver.wait();
    }
}
