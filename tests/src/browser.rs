//! A real browser, driven by the protocol of WebDriver itself: the few calls that tests of pages need. A library for it would
//! cost the gate a minute of building.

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

/// Keys as WebDriver names them.
pub mod key {
    /// Tab.
    pub const TAB: &str = "\u{e004}";
    /// Enter.
    pub const ENTER: &str = "\u{e007}";
    /// Escape.
    pub const ESCAPE: &str = "\u{e00c}";
}

/// Chromium with one window and a profile of its own. It ends when this is dropped.
#[derive(Debug)]
pub struct Browser {
    driver: Child,
    /// Kept open: the driver may say more.
    _said: BufReader<ChildStdout>,
    http: reqwest::Client,
    session: String,
    profile: TempDir,
}

impl Browser {
    /// Starts one.
    ///
    /// # Panics
    /// When Chromium or its driver is not installed, or does not start.
    pub async fn start() -> Self {
        let mut driver = Command::new("chromedriver")
            // With port 0 it chooses one for IPv6, and exits if that port is taken for IPv4.
            .arg(format!("--port={}", ratified_servers::process::lasting_port()))
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver runs: Debian has it as chromium-driver");
        let mut said = BufReader::new(driver.stdout.take().unwrap());
        let port = said.by_ref().lines().map_while(Result::ok).find_map(|line| {
            let (_, port) = line.split_once("successfully on port ")?;
            Some(port.trim_end_matches('.').to_owned())
        });
        let port = port.expect("chromedriver says its port");
        let profile = tempfile::Builder::new().prefix("ratified-").tempdir().unwrap();
        let http = ratified_servers::http::client().timeout(Duration::from_secs(60)).build().unwrap();
        let mut browser =
            Self { driver, _said: said, http, session: format!("http://127.0.0.1:{port}/session"), profile };
        browser.begin().await;
        browser
    }

    async fn begin(&mut self) {
        let mut args = vec![format!("--user-data-dir={}", self.profile.path().display())];
        let quiet = ["headless=new", "disable-gpu", "disable-quic", "no-first-run", "disable-sync", "no-proxy-server"];
        let offline = ["disable-background-networking", "disable-component-update", "disable-dev-shm-usage"];
        args.extend(quiet.iter().chain(&offline).map(|name| format!("--{name}")));
        if geteuid().is_root() {
            // It does not start as root otherwise.
            args.push("--no-sandbox".to_owned());
        }
        let options = json!({
            "goog:chromeOptions": {"args": args},
            "goog:loggingPrefs": {"browser": "ALL"},
            "timeouts": {"script": 60_000},
        });
        let begun = self.say("", json!({"capabilities": {"alwaysMatch": options}})).await;
        self.session = format!("{}/{}", self.session, begun["sessionId"].as_str().unwrap());
        let size = json!({"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
    }

    async fn say(&self, what: &str, body: Value) -> Value {
        let answer = self.http.post(format!("{}{what}", self.session)).json(&body).send().await.unwrap();
        let is_done = answer.status().is_success();
        let mut answer: Value = answer.json().await.unwrap();
        assert!(is_done, "{what}: {answer}");
        answer["value"].take()
    }

    async fn devtools(&self, cmd: &str, params: Value) {
        self.say("/goog/cdp/execute", json!({"cmd": cmd, "params": params})).await;
    }

    /// Opens a page.
    pub async fn go(&self, url: &str) {
        self.say("/url", json!({"url": url})).await;
    }

    /// What the body of a function returns in the page; a promise is waited for.
    pub async fn run(&self, script: &str) -> Value {
        self.say("/execute/sync", json!({"script": script, "args": []})).await
    }

    /// Waits until the expression is true in the page, or not empty; what it is then.
    ///
    /// # Panics
    /// When it does not come to it.
    pub async fn until(&self, expression: &str) -> Value {
        let script = format!("return ({expression}) || null");
        poll::until(expression, async || Some(self.run(&script).await).filter(|found| !found.is_null())).await
    }

    /// Types, as somebody at a keyboard does.
    pub async fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let typed = json!({"type": "key", "id": "keyboard", "actions": strokes.collect::<Vec<_>>()});
        self.say("/actions", json!({"actions": [typed]})).await;
    }

    /// Has the user prefer `light` or `dark`.
    pub async fn prefer(&self, scheme: &str) {
        let feature = json!({"name": "prefers-color-scheme", "value": scheme});
        self.devtools("Emulation.setEmulatedMedia", json!({"features": [feature]})).await;
    }

    /// What it shows, as PNG.
    ///
    /// # Panics
    /// When it shows nothing.
    pub async fn picture(&self) -> Vec<u8> {
        let answer = self.http.get(format!("{}/screenshot", self.session)).send().await.unwrap();
        let answer: Value = answer.json().await.unwrap();
        STANDARD.decode(answer["value"].as_str().unwrap()).unwrap()
    }

    /// What the page complained of since the last time: errors of scripts, what its policy refused, answers that failed.
    ///
    /// # Panics
    /// When the driver does not tell.
    pub async fn complaints(&self) -> Vec<String> {
        let log = self.say("/se/log", json!({"type": "browser"})).await;
        log.as_array().unwrap().iter().map(|entry| entry["message"].as_str().unwrap().to_owned()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser is in the group of its driver, and would outlive it.
        let _ = kill_process_group(Pid::from_child(&self.driver), Signal::KILL);
        let _ = self.driver.wait();
    }
}
