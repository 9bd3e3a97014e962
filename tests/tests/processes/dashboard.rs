//! End-to-end tests of the web dashboard. Each starts a `ratifyd` process, creates clients and transactions through its
//! HTTP API, and drives the pages at `/ui` in a headless Chromium.
//!
//! A client is a name under which a job commits. A job is *parked* when it has stopped after an error.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use std::{collections::BTreeMap, env, fs, net::SocketAddr, path::PathBuf, process::Command, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{StreamExt as _, stream};
use ratified::{
    job::{Command as JobCommand, CommandOptions, JobState},
    prelude::{FileSink, Job, JsonLinesSource},
};
use ratified_tests::{
    binary,
    browser::{Browser, key},
    config::Config,
    process::Ratifyd,
    proxy::{HttpProxy, Response},
    session::{Session, id, incarnation},
};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Untrusted text with markup, a script, a terminal escape sequence, a line break and a right-to-left override.
const HOSTILE: &str = "<img src=x onerror=\"document.title='taken'\">\u{1b}[2J\n\u{202e}";
/// [`HOSTILE`] as the dashboard must display it.
const HOSTILE_ESCAPED: &str = "<img src=x onerror=\"document.title='taken'\">\\u{1b}[2J\\n\\u{202e}";

/// Returns the visible text of the first element that matches, or an empty string if none does.
async fn text(browser: &Browser, selector: &str) -> String {
    let value = browser.run(&format!("return document.querySelector('{selector}')?.innerText ?? ''")).await;
    value.as_str().unwrap().to_owned()
}

/// Presses Tab until the focused element's text starts with `label`.
async fn tab_to(browser: &Browser, label: &str) {
    for _ in 0..50 {
        browser.press(key::TAB).await;
        let focused = browser.run("return document.activeElement.textContent").await;
        if focused.as_str().is_some_and(|text| text.starts_with(label)) {
            return;
        }
    }
    panic!("{label} cannot be reached by keyboard");
}

/// Opens a client, and prepares its transaction 1 for checkpoint 42.
async fn prepare(ratifyd: &Ratifyd, client: &str) -> Session {
    let job = Session::open(&ratifyd.raw(), client, 1).await;
    job.begin(1, json!({})).await.ok(201);
    job.prepare(1, json!({"checkpointId": 42})).await.ok(200);
    job
}

#[tokio::test]
async fn stuck_transaction_can_be_aborted_by_keyboard_alone() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let job = prepare(&ratifyd, "orders.0").await;
    let browser = Browser::start().await;
    browser.goto(&format!("{}/ui#/stuck?olderThanMs=0", ratifyd.url())).await;
    browser.wait_until("document.querySelector('td.acts button') !== null").await;
    tab_to(&browser, "Abort… orders.0").await;
    browser.press(key::ENTER).await;
    browser.wait_until("document.activeElement.id === 'dialog-reason'").await;
    let dialog = text(&browser, "dialog").await;
    for part in ["Restart the job instead if you can", "a job restored from checkpoint 42 fails"] {
        assert!(dialog.contains(part), "{dialog}");
    }

    // The first Enter moves the focus to the confirm button, and the second submits the form without a reason.
    browser.press(&format!("{0}{0}", key::ENTER)).await;
    browser.wait_until("document.activeElement.id === 'dialog-reason'").await;
    assert_eq!(text(&browser, "[role=alert]").await, "Enter a reason for the audit log.");
    browser.press(&format!("the job was removed{}", key::ENTER)).await;
    assert_eq!(browser.run("return document.activeElement.textContent").await, "Abort this transaction");
    assert_eq!(job.get(1).await.ok(200)["state"], "PREPARED", "the abort must wait for the confirmation");
    browser.press(key::ENTER).await;
    browser.wait_until("document.activeElement.id === 'dialog-close'").await;
    assert!(text(&browser, "dialog").await.contains("ABORTED"));
    assert_eq!(job.get(1).await.ok(200)["state"], "ABORTED");
    browser.press(key::ENTER).await;
    browser
        .wait_until("!document.querySelector('dialog').open && document.querySelector('main .empty') !== null")
        .await;
    assert_ne!(
        browser.run("return document.activeElement.tagName").await,
        "BODY",
        "closing the dialog must not lose the focus"
    );

    let audit = ratifyd.raw().get("/v1/audit").await.ok(200)["items"].clone();
    assert_eq!((audit.as_array().unwrap().len(), &audit[0]["reason"]), (1, &json!("the job was removed")));
    assert_eq!(browser.console_messages().await, [""; 0]);
}

/// Creates data for every page, with [`HOSTILE`] as an owner, a label, a sink name, a reason and an actor.
async fn populate(ratifyd: &Ratifyd) {
    let raw = ratifyd.raw();
    for n in 0..3 {
        prepare(ratifyd, &format!("orders.{n}")).await;
    }
    let open = json!({"incarnation": incarnation(9), "owner": HOSTILE, "create": true});
    let epoch = raw.post("/v1/clients/strange/open", open).await.ok(200)["epoch"].clone();
    let begin = json!({"epoch": epoch, "labels": {HOSTILE: HOSTILE}, "participants": ["shard"]});
    let path = format!("/v1/clients/strange/txns/{}", id(1));
    raw.put(&path, begin).await.ok(201);
    // The payload is `<b>bold</b>` in Base64.
    raw.post(&format!("{path}/prepare"), json!({"epoch": epoch, "payload": "PGI+Ym9sZDwvYj4="})).await.ok(200);

    // This payload marks a direct commit, which the sink's own commit decides. The Stuck page shows the sink's name.
    let length = u32::try_from(HOSTILE.len()).unwrap().to_le_bytes();
    let payload = [b"\x02\x02\0\0\0\0", &length[..], HOSTILE.as_bytes(), b"\x01\0\0\x007\x02\0\0\0\x017"].concat();
    let direct = Session::open(&raw, "direct", 1).await;
    direct.begin(2, json!({})).await.ok(201);
    direct.prepare(2, json!({"payload": STANDARD.encode(payload)})).await.ok(200);

    let retire = json!({"reason": HOSTILE, "actor": HOSTILE});
    raw.post("/v1/participants/gone/retire", retire).await.ok(200);
}

/// Returns a URL fragment for every kind of page, given the data of [`populate`].
fn pages() -> [String; 11] {
    [
        String::new(),
        "stuck?olderThanMs=0".to_owned(),
        "clients".to_owned(),
        "participants".to_owned(),
        "audit".to_owned(),
        "cluster".to_owned(),
        "jobs".to_owned(),
        "jobs/strange".to_owned(),
        format!("jobs?q={}", id(1)),
        "clients/strange".to_owned(),
        format!("clients/strange/{}", id(1)),
    ]
}

/// Navigates to a page, and waits until it has loaded its data.
async fn visit(browser: &Browser, ratifyd: &Ratifyd, page: &str) {
    browser.goto(&format!("{}/ui#/{page}", ratifyd.url())).await;
    let path = page.split('?').next().unwrap_or_default();
    let is_current = format!("document.querySelector('.page')?.dataset.way === '{path}'");
    browser.wait_until(&format!("{is_current} && document.getElementById('live').textContent === 'Live'")).await;
}

/// Returns the source of axe-core, an accessibility checker. `scripts/test` downloads it, and `AXE_CORE` overrides its
/// path.
fn axe_source() -> String {
    let target = env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../target")), PathBuf::from);
    let file = env::var_os("AXE_CORE").map_or_else(|| target.join("axe-core/axe.min.js"), PathBuf::from);
    fs::read_to_string(&file)
        .unwrap_or_else(|e| panic!("{}: {e}; run scripts/test downloads, or set AXE_CORE", file.display()))
}

/// Runs axe-core, which the page must have loaded. Returns each violated rule with the elements that violate it.
async fn accessibility_violations(browser: &Browser) -> Value {
    let script = "const { violations } = await axe.run(); \
                  return violations.map((one) => [one.id, one.nodes.map((node) => node.html + node.failureSummary)])";
    browser.run(&format!("return (async () => {{ {script} }})()")).await
}

#[tokio::test]
async fn every_page_is_accessible_in_both_schemes_and_escapes_untrusted_text() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    populate(&ratifyd).await;
    let browser = Browser::start().await;
    visit(&browser, &ratifyd, "").await;
    browser.run(&axe_source()).await;
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme).await;
        for page in pages() {
            visit(&browser, &ratifyd, &page).await;
            assert_eq!(accessibility_violations(&browser).await, json!([]), "{scheme} {page}");
            let shown = text(&browser, "body").await;
            let has_hostile_text =
                ["jobs", "stuck", "clients", "participants", "audit"].iter().any(|name| page.starts_with(name));
            assert_eq!(shown.contains(HOSTILE_ESCAPED), has_hostile_text, "{page}: {shown}");
            assert!(!shown.contains(['\u{1b}', '\u{202e}']), "{page}: {shown}");
        }
        visit(&browser, &ratifyd, "stuck?olderThanMs=0").await;
        let shown = text(&browser, "main").await;
        for part in ["its job to settle it in", "the job will settle the transaction when it starts and reaches"] {
            assert!(shown.contains(&format!("{part} {HOSTILE_ESCAPED}")), "{shown}");
        }
        browser.run("document.querySelector('td.acts button').click()").await;
        browser.wait_until("document.activeElement.id === 'dialog-reason'").await;
        assert_eq!(accessibility_violations(&browser).await, json!([]), "{scheme}: the dialog");
        browser.press(key::ESCAPE).await;
    }
    assert_eq!(browser.run("return document.querySelectorAll('main img, main b').length").await, 0);
    assert_eq!(browser.console_messages().await, [""; 0]);
}

/// Restarts the coordinator with a token for each set of permissions, and returns the tokens.
async fn require_tokens<const N: usize>(ratifyd: &mut Ratifyd, permissions: [&str; N]) -> [String; N] {
    ratifyd.kill();
    let mut entries = Vec::new();
    let tokens = permissions.map(|permissions| {
        let name = format!("viewer{}", entries.len());
        let file = ratifyd.scratch_dir().join(&name);
        let output = Command::new(binary::ratifyd()).args(["token", &name, "--out"]).arg(&file).output().unwrap();
        // The generated entry grants write access to the clients named after the token, so comment that line out.
        let entry = String::from_utf8(output.stdout).unwrap().replace("\nwrite", "\n# write");
        entries.push(format!("{entry}\n{permissions}\n"));
        fs::read_to_string(file).unwrap().trim().to_owned()
    });
    let token_file = ratifyd.scratch_dir().join("tokens.toml");
    fs::write(&token_file, entries.concat()).unwrap();
    ratifyd.configure(&Config::new().with("token_file", format!("{token_file:?}")));
    ratifyd.start_again().await;
    tokens
}

#[tokio::test]
async fn token_permissions_limit_the_pages_rows_and_buttons() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    for client in ["orders.0", "billing"] {
        prepare(&ratifyd, client).await;
    }
    let [token] = require_tokens(&mut ratifyd, ["read = [\"orders.*\"]"]).await;

    let browser = Browser::start().await;
    browser.goto(&format!("{}/ui#/clients", ratifyd.url())).await;
    browser.wait_until("document.activeElement.id === 'token'").await;
    browser.press(&format!("rtf1_wrong{}", key::ENTER)).await;
    browser.wait_until("document.getElementById('refused') !== null").await;
    browser.press(&format!("{token}{}", key::ENTER)).await;
    browser.wait_until("document.querySelector('td') !== null").await;
    let shown = text(&browser, "body").await;
    assert!(shown.contains("orders.0") && !shown.contains("billing"), "{shown}");
    assert!(shown.contains("only orders.*"), "{shown}");
    assert_eq!(text(&browser, "nav").await.replace('\n', " "), "Jobs Stuck Clients Participants Audit Cluster");
    visit(&browser, &ratifyd, &format!("jobs?q={}", id(1))).await;
    let shown = text(&browser, "main").await;
    assert!(shown.contains("orders.0") && !shown.contains("billing"), "{shown}");
    visit(&browser, &ratifyd, &format!("clients/orders.0/{}", id(1))).await;
    assert!(!text(&browser, "main").await.contains("Abort…"));
    // The token must not be stored anywhere that outlives the tab.
    assert_eq!(browser.run("return localStorage.length + document.cookie.length").await, 0);
}

#[tokio::test]
async fn the_position_of_a_job_is_shown_as_text() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let job = Session::open(&ratifyd.raw(), "orders", 1).await;
    job.begin(1, json!({})).await.ok(201);
    // The payload holds a checkpoint whose position is `<b>in.csv line 7`.
    job.commit(1, json!({"payload": "AQMAAAAAHAAAAAMQAAAAPGI+aW4uY3N2IGxpbmUgNwMAAAACAwc="})).await.ok(200);
    let browser = Browser::start().await;
    for page in ["clients", "clients/orders", "jobs", "jobs/orders"] {
        visit(&browser, &ratifyd, page).await;
        browser.wait_until("document.querySelector('main').innerText.includes('<b>in.csv line 7')").await;
    }
}

#[tokio::test]
async fn long_lists_are_paginated_and_stale_data_is_marked() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    for n in 0..=200 {
        Session::open(&raw, &format!("c{n:03}"), 1).await;
    }
    for n in 0..=100 {
        raw.post(&format!("/v1/participants/p{n}/retire"), json!({"reason": "gone"})).await.ok(200);
    }
    let browser = Browser::start().await;
    let rows = "[...document.querySelectorAll('tbody tr')].map((row) => row.cells[0].textContent)";
    // Clicks a link of the pager, and waits for a page with that first cell and that number of rows.
    let turn_page = async |label: &str, first: &str, count: usize| {
        let link = format!("[...document.querySelectorAll('.pager a')].find((a) => a.textContent === '{label}')");
        browser.run(&format!("{link}.click()")).await;
        browser.wait_until(&format!("{rows}[0] === '{first}' && {rows}.length === {count}")).await;
    };
    visit(&browser, &ratifyd, "audit").await;
    turn_page("Next page", "1", 1).await;
    turn_page("First page", "101", 100).await;
    visit(&browser, &ratifyd, "clients").await;
    turn_page("Next page", "c100", 100).await;
    turn_page("Next page", "c200", 1).await;
    turn_page("Previous page", "c100", 100).await;
    turn_page("First page", "c000", 100).await;

    // The page picks up a new client by itself, and is marked as stale while the coordinator is suspended.
    Session::open(&raw, "a", 1).await;
    browser.wait_until(&format!("{rows}[0] === 'a'")).await;
    ratifyd.signal(Signal::STOP);
    browser.wait_until("document.getElementById('live').textContent.startsWith('Stale')").await;
    assert!(text(&browser, "[role=status]").await.contains("stale"));
    ratifyd.signal(Signal::CONT);
    browser.wait_until("document.getElementById('live').textContent === 'Live'").await;
}

/// Commits transaction `n` with the payload that a job writes: an envelope around a checkpoint, which holds the
/// description of the source position.
async fn commit_position(client: &Session, n: u64, description: &str) {
    let length_prefixed = |bytes: &[u8]| [&u32::try_from(bytes.len()).unwrap().to_le_bytes(), bytes].concat();
    let checkpoint = [vec![3], length_prefixed(description.as_bytes()), length_prefixed(&[2, 0])].concat();
    let payload = STANDARD.encode([vec![1, 3, 0, 0, 0, 0], length_prefixed(&checkpoint)].concat());
    client.begin(n, json!({})).await.ok(201);
    client.commit(n, json!({"payload": payload})).await.ok(200);
}

/// A JavaScript expression for the first cell of each row in the table of jobs, joined by commas.
const JOB_ROWS: &str =
    "[...document.querySelectorAll('tr.job, tr.member')].map((row) => row.cells[0].textContent).join()";

/// Reports a job as parked or paused in the way that the SDK does: as the owner of the client `<job>.standby`.
async fn report_state(ratifyd: &Ratifyd, job: &str, owner: &str) {
    let open = json!({"incarnation": uuid::Uuid::new_v4(), "owner": owner, "create": true});
    ratifyd.raw().post(&format!("/v1/clients/{job}.standby/open"), open).await.ok(200);
}

#[tokio::test]
async fn each_parked_job_of_a_group_shows_its_cause_as_text() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    Session::open(&ratifyd.raw(), "orders", 1).await;
    for (job, owner) in [("orders", "(parked) <b>HTTP 401"), ("shard.1", "(paused) a"), ("shard.2", "(parked) b")] {
        report_state(&ratifyd, job, owner).await;
    }
    let browser = Browser::start().await;
    for (page, parts) in [
        ("jobs", ["PARKED <b>HTTP 401", "PAUSED shard.1: a", "PARKED shard.2: b"]),
        ("", ["2 jobs are parked.", "orders\tPARKED\t<b>HTTP 401", "shard.2\tPARKED\tb\nshard.1\tPAUSED\ta"]),
    ] {
        visit(&browser, &ratifyd, page).await;
        let shown = text(&browser, "main").await;
        assert!(parts.iter().all(|part| shown.contains(part)), "{shown}");
    }
}

/// A JavaScript expression for the text, the text colour and the background colour of each state badge.
const STATE_BADGES: &str = "[...document.querySelectorAll('.standing')].map((state) => \
    [state.textContent, getComputedStyle(state).color, getComputedStyle(state).backgroundColor])";

/// Checks that PARKED and PAUSED share their colour with no other state on the page.
async fn assert_distinct_colours(browser: &Browser) {
    let states: Vec<[String; 3]> =
        serde_json::from_value(browser.run(&format!("return {STATE_BADGES}")).await).unwrap();
    let colours = BTreeMap::from_iter(states.iter().map(|[state, foreground, background]| {
        let is_filled = background != "rgba(0, 0, 0, 0)";
        (state.as_str(), if is_filled { background } else { foreground })
    }));
    assert!(colours.contains_key("PREPARED"), "{colours:?}");
    for stopped in ["PARKED", "PAUSED"] {
        assert_eq!(colours.values().filter(|colour| **colour == colours[stopped]).count(), 1, "{colours:?}");
    }
}

#[tokio::test]
async fn the_overview_shows_a_parked_and_a_paused_job_until_they_run_again() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("in.jsonl"), "1\n").unwrap();
    // The job `orders` fails, and so parks, until the file `table` exists.
    let job = |name: &'static str| {
        let table = dir.path().join("table");
        Job::named(name)
            .source(JsonLinesSource::<u64>::new(dir.path().join("in.jsonl")).follow(true))
            .try_map(move |row| if name == "orders" && !table.exists() { Err("<b>no table".into()) } else { Ok(row) })
            .sink(FileSink::json(dir.path().join(name)))
            .coordinator(ratifyd.url())
            .durable_dir(dir.path())
            .checkpoint_interval(Duration::from_millis(20))
            .park_on_error(true)
            .standby_timeout(Duration::from_secs(3))
            .stop_on_signals(false)
    };
    let [billing, orders] = ["billing", "orders"].map(job);
    let billing_health = billing.health();
    let operate = async {
        let browser = Browser::start().await;
        billing_health.wait_for(|state| *state == JobState::Active).await;
        job("billing").execute(JobCommand::Pause, CommandOptions::default().reason("a migration")).await.unwrap();
        prepare(&ratifyd, "healthy").await;
        assert_parked_and_paused(&browser, &ratifyd).await;

        visit(&browser, &ratifyd, "").await;
        job("billing").execute(JobCommand::Resume, CommandOptions::default()).await.unwrap();
        browser.wait_until("document.querySelector('.parked') && !document.querySelector('.paused')").await;
        fs::write(dir.path().join("table"), "").unwrap();
        job("orders").execute(JobCommand::Resume, CommandOptions::default()).await.unwrap();
        browser.wait_until("!/parked|paused/i.test(document.querySelector('main').textContent)").await;
        assert_eq!(browser.console_messages().await, [""; 0]);
    };
    tokio::select! {
        result = Box::pin(billing.run()) => panic!("billing stopped unexpectedly: {result:?}"),
        result = Box::pin(orders.run()) => panic!("orders stopped unexpectedly: {result:?}"),
        () = Box::pin(operate) => {}
    }
}

/// Checks that the overview begins with `orders` as parked and `billing` as paused, and links to the job's page.
async fn assert_parked_and_paused(browser: &Browser, ratifyd: &Ratifyd) {
    visit(browser, ratifyd, "").await;
    browser.wait_until("document.querySelectorAll('.attention tbody tr').length === 2").await;
    let shown = text(browser, ".page > :first-child").await;
    for part in
        ["1 job is parked.", "1 job is paused.", "orders\tPARKED\t", "<b>no table", "billing\tPAUSED\ta migration"]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    browser.run(&axe_source()).await;
    for scheme in ["light", "dark"] {
        browser.set_color_scheme(scheme).await;
        for page in ["jobs", ""] {
            visit(browser, ratifyd, page).await;
            assert_distinct_colours(browser).await;
        }
        assert_eq!(accessibility_violations(browser).await, json!([]), "{scheme}");
    }
    browser.run("document.querySelector('.attention a').click()").await;
    browser
        .wait_until("document.title.startsWith('orders') && document.querySelector('.facts .parked') !== null")
        .await;
}

#[tokio::test]
async fn the_overview_warns_when_permissions_may_hide_jobs() {
    let mut ratifyd = Ratifyd::start(Config::new()).await;
    for job in ["orders", "billing"] {
        report_state(&ratifyd, job, "(parked) HTTP 401").await;
    }
    let tokens = require_tokens(&mut ratifyd, ["metrics = true", "metrics = true\nread = [\"orders.*\"]"]).await;
    let browser = Browser::start().await;
    let expected = [("your token may not read any client", false), ("your permissions cover only orders.*", true)];
    browser.goto(&format!("{}/ui", ratifyd.url())).await;
    for (token, (reason, sees_orders)) in tokens.iter().zip(expected) {
        browser.wait_until("document.activeElement.id === 'token'").await;
        browser.press(&format!("{token}{}", key::ENTER)).await;
        browser.wait_until("document.querySelector('.tiles') !== null").await;
        let shown = text(&browser, "main").await;
        assert!(shown.contains(&format!("Parked and paused jobs may be missing: {reason}.")), "{shown}");
        assert_eq!((shown.contains("orders\tPARKED"), shown.contains("billing")), (sees_orders, false), "{shown}");
        // Sign out.
        browser.run("document.querySelector('#who button').click()").await;
    }
}

#[tokio::test]
async fn a_job_shows_its_clients_together_and_is_found_by_name_or_transaction_id() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    for partition in [10, 2] {
        let client = Session::open(&raw, &format!("prod.lake.shop.orders-{partition}"), partition).await;
        for n in [partition * 10, partition * 10 + 1] {
            commit_position(&client, n, &format!("shop.orders-{partition}@{n}")).await;
        }
    }
    for name in ["prod.lake.shop.orders-3", "prod.lake.shop.orders-start", "prod.lake.redrive", "etl.orders-2"] {
        Session::open(&raw, name, 2).await;
    }
    for name in ["flink.0", "flink.1"] {
        prepare(&ratifyd, name).await;
    }
    let browser = Browser::start().await;
    visit(&browser, &ratifyd, "jobs").await;
    let lake = "prod.lake,prod.lake.shop.orders-2,prod.lake.shop.orders-3,prod.lake.shop.orders-10,prod.lake.redrive,\
                prod.lake.shop.orders-start";
    assert_eq!(browser.run(&format!("return {JOB_ROWS}")).await, format!("etl.orders-2,flink,flink.0,flink.1,{lake}"));
    let shown = text(&browser, "tbody").await;
    for part in
        ["2 workers", "PREPARED 2", "3 partitions", "1 without a commit", "2 owners", "shop.orders-10@101", " ago"]
    {
        assert!(shown.contains(part), "{part}: {shown}");
    }

    browser.run("document.querySelector('input[name=q]').focus()").await;
    browser.press("LAKE").await;
    browser.wait_until(&format!("{JOB_ROWS} === '{lake}'")).await;
    // Transaction 20 is not its client's last commit, so the search must find it among the retained outcomes.
    let partition_rows = "prod.lake,prod.lake.shop.orders-2";
    for (txn, state, rows) in [(20, "COMMITTED", partition_rows), (1, "PREPARED", "flink,flink.0,flink.1")] {
        visit(&browser, &ratifyd, &format!("jobs?q={}", id(txn))).await;
        browser.wait_until(&format!("{JOB_ROWS} === '{rows}'")).await;
        assert!(text(&browser, ".found").await.contains(state));
    }
    visit(&browser, &ratifyd, &format!("jobs?q={}", id(99))).await;
    browser.wait_until("document.querySelector('main .empty')?.textContent.startsWith('No job or')").await;
    assert_eq!(browser.console_messages().await, [""; 0]);
}

#[tokio::test]
async fn thousands_of_clients_are_grouped_paged_and_searched() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let names = (0..2000).map(|n| format!("big.{n}")).chain((0..60).map(|n| format!("job{n:02}")));
    stream::iter(names).for_each_concurrent(32, async |name| drop(Session::open(&raw, &name, 1).await)).await;
    let browser = Browser::start().await;
    visit(&browser, &ratifyd, "jobs").await;
    let rows = browser.run(&format!("return {JOB_ROWS}")).await;
    let rows = rows.as_str().unwrap();
    assert!(
        rows.starts_with("big,big.0,big.1,big.2,big.3,big.4,big.5,1,994 more,job00") && rows.ends_with("job48"),
        "{rows}"
    );
    assert!(text(&browser, "tbody").await.contains("2,000 workers"));
    browser.run("document.querySelector('.pager a').click()").await;
    browser.wait_until(&format!("/^job49,.*job59$/.test({JOB_ROWS})")).await;
    visit(&browser, &ratifyd, "jobs?q=g.1999").await;
    browser.wait_until(&format!("{JOB_ROWS} === 'big,big.1999'")).await;
    visit(&browser, &ratifyd, "jobs/big?after=1900").await;
    assert_eq!(text(&browser, "tbody tr:last-child td").await, "big.1999");
    assert_eq!(browser.run("return document.querySelectorAll('tbody tr').length").await, 100);
}

/// Starts a reverse proxy that serves the coordinator below `/ops/ratified` and rewrites `Host`.
fn proxy(upstream: SocketAddr, dropped_headers: &'static [&str]) -> HttpProxy {
    HttpProxy::start(move |mut request| {
        let Some(path) = request.path.strip_prefix("/ops/ratified") else {
            return Ok(Response::new(404, "text/plain", ""));
        };
        request.path = path.to_owned();
        request.headers.retain(|name, _| !dropped_headers.contains(&name.as_str()));
        request.send(upstream)
    })
}

#[tokio::test]
async fn behind_a_proxy_with_a_path_prefix_an_abort_works_and_shows_the_next_step() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let browser = Browser::start().await;
    // Each proxy must stay alive, because its page keeps polling until the next page has loaded.
    let mut proxies = Vec::new();
    // Over plain HTTP to another machine, browsers send no Sec-Fetch-Site.
    for (client, page, dropped) in [("a", "ui", &["host"][..]), ("b", "ui/", &["host", "sec-fetch-site"])] {
        let job = Session::open(&ratifyd.raw(), client, 1).await;
        job.begin(1, json!({"participants": ["shard"]})).await.ok(201);
        job.prepare(1, json!({})).await.ok(200);
        let proxy = proxy(ratifyd.address().current().unwrap(), dropped);
        let url = format!("{}/ops/ratified", proxy.url());
        proxies.push(proxy);
        browser.goto(&format!("{url}/{page}#/stuck?olderThanMs=0&prefix={client}")).await;
        browser.wait_until("document.querySelector('td.acts .danger') !== null").await;
        browser.run("document.querySelector('td.acts .danger').click()").await;
        browser.wait_until("document.activeElement.id === 'dialog-reason'").await;
        browser.press(&format!("job removed{0}{0}", key::ENTER)).await;
        browser.wait_until("document.activeElement.id === 'dialog-close'").await;
        assert_eq!(job.get(1).await.ok(200)["state"], "ABORTING");
        assert!(text(&browser, "dialog").await.contains("stays in Stuck"));
        browser.wait_until("document.querySelector('tbody').textContent.includes('Next: start shard')").await;
        assert_eq!(browser.console_messages().await, [""; 0]);
    }
}

mod etcd {
    use super::*;

    #[tokio::test]
    async fn an_outage_shows_in_the_dashboard_and_in_ratify_status() {
        let (mut etcd, ratifyd) = crate::ratify::etcd::cluster().await;
        etcd.kill(0);
        let browser = Browser::start().await;
        for page in ["", "cluster"] {
            visit(&browser, &ratifyd, page).await;
            browser
                .wait_until("/Not ready.*etcd is unavailable/s.test(document.querySelector('main').innerText)")
                .await;
        }
        let status = Command::new(binary::ratify())
            .args(["status", "--timeout", "1m", "--url", &ratifyd.url()])
            .output()
            .unwrap();
        assert_eq!(status.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&status.stdout).contains("warning: etcd is unavailable"), "{status:?}");
    }
}
