//! The programs under kills, against APIs and databases on loopback.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod feed;
mod incidents;

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    process::{Child, Command},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use ratified::testkit::{Operation, TestCoordinator};
use ratified_servers::{
    Postgres,
    process::{reserved_port, terminate, wait_for},
    proxy::{HttpProxy, Request, Response},
};
use serde_json::{Value, json};

fn database() -> Postgres {
    let database = Postgres::start();
    database.sql(include_str!("../../schema.sql"));
    database
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[derive(Default)]
struct Pages {
    published: u64,
    is_token_expired: bool,
    /// The page of each request.
    requests: Vec<u64>,
}

/// Payment `n` has `n` cents.
struct Api {
    server: HttpProxy,
    pages: Arc<Mutex<Pages>>,
}

const PAGE_SIZE: u64 = 5;

impl Api {
    fn start(is_limited: bool, note_bytes: usize) -> Self {
        let pages = Arc::<Mutex<Pages>>::default();
        let state = pages.clone();
        let server = HttpProxy::start(move |request| {
            let page = request.path.split_once("cursor=").map_or(0, |(_, cursor)| cursor.parse().unwrap());
            let mut state = state.lock().unwrap();
            state.requests.push(page);
            if state.is_token_expired {
                return Ok(Response::new(401, "text/plain", ""));
            }
            if is_limited && state.requests.len() % 4 == 0 {
                let mut response = Response::new(429, "text/plain", "");
                response.headers.insert("retry-after".to_owned(), u8::from(state.requests.len() % 64 == 0).to_string());
                return Ok(response);
            }
            let payment = |n| json!({"customer": format!("c{}", n % 7), "cents": n, "note": "x".repeat(note_bytes)});
            let body = match page < state.published {
                true => {
                    let items = Vec::from_iter((page * PAGE_SIZE..(page + 1) * PAGE_SIZE).map(payment));
                    json!({"items": items, "next": (page + 1).to_string()})
                }
                false => json!({"items": []}),
            };
            Ok(Response::new(200, "application/json", body.to_string()))
        });
        Self { server, pages }
    }

    fn publish(&self, pages: u64) {
        self.pages.lock().unwrap().published += pages;
    }

    fn balance(&self, customer: u64) -> u64 {
        (0..self.pages.lock().unwrap().published * PAGE_SIZE).filter(|n| n % 7 == customer).sum()
    }

    fn command(&self, database: &Postgres) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_service"));
        command.env_clear().env("DATABASE_URL", database.url()).env("PAYMENTS_URL", self.server.url());
        command
    }

    fn first_deploy(&self, database: &Postgres) {
        assert!(self.command(database).args(["seek", "--to", "initial", "--yes"]).status().unwrap().success());
    }

    fn replica(&self, database: &Postgres) -> (Process, SocketAddr) {
        Self::launch(self.command(database))
    }

    fn launch(mut command: Command) -> (Process, SocketAddr) {
        let address = SocketAddr::from(([127, 0, 0, 1], reserved_port()));
        command.args(["--listen", &address.to_string(), "--takeover-seconds", "2"]);
        let process = Process(command.spawn().unwrap());
        wait_for("a ready replica", || {
            Request::new("GET", "/readyz", "").send(address).ok().filter(|ready| ready.status == 200)
        });
        (process, address)
    }

    /// Waits until all payments are booked, and checks each balance.
    fn assert_booked(&self, database: &Postgres) {
        let expected = Vec::from_iter((0..7).map(|customer| self.balance(customer)));
        let mut booked = 0;
        while booked < expected.iter().sum() {
            booked = wait_for("more payments", || {
                thread::sleep(Duration::from_millis(100));
                database.sql("SELECT sum(cents) FROM balances").parse().ok().filter(|sum: &u64| *sum > booked)
            });
        }
        let found = database.sql("SELECT cents FROM balances ORDER BY customer");
        assert_eq!(Vec::from_iter(found.lines().map(|cents| cents.parse::<u64>().unwrap())), expected);
    }
}

#[test]
fn two_replicas_stay_exact_under_kills_rate_limits_and_a_database_restart() {
    let mut database = database();
    let api = Api::start(true, 0);
    api.first_deploy(&database);
    let mut replicas = [api.replica(&database), api.replica(&database)];
    for round in 0..6 {
        let middle = api.pages.lock().unwrap().published + 20;
        api.publish(60);
        wait_for("half the pages", || api.pages.lock().unwrap().requests.contains(&middle).then_some(()));
        if round == 3 {
            database.crash();
        } else {
            replicas[round % 2].0.0.kill().unwrap();
            replicas[round % 2] = api.replica(&database);
        }
    }
    api.assert_booked(&database);

    for (mut process, address) in replicas {
        let get = || Request::new("GET", "/balances/c3", "").send(address).ok().filter(|found| found.status == 200);
        assert_eq!(wait_for("a balance", get).text(), api.balance(3).to_string());
        api.publish(3);
        api.assert_booked(&database);
        terminate(process.0.id());
        assert!(process.0.wait().unwrap().success());
    }
}

#[test]
fn slow_a_load_requests_each_page_once_and_its_memory_does_not_grow() {
    let [small, large] = [2000, 20_000].map(|pages| {
        let database = database();
        let api = Api::start(false, 2000);
        api.first_deploy(&database);
        api.publish(pages);
        let (process, _) = api.replica(&database);
        api.assert_booked(&database);
        let requests = api.pages.lock().unwrap().requests.clone();
        assert!(requests.into_iter().filter(|page| *page < pages).eq(0..pages));
        let status = fs::read_to_string(format!("/proc/{}/status", process.0.id())).unwrap();
        status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    });
    println!("peak KiB: {small}, and {large} at ten times the pages");
    assert!(large < small * 3 / 2, "{small} KiB, then {large} KiB");
}

#[test]
fn each_order_is_charged_once_under_kills_and_a_declined_one_is_a_dead_letter() {
    const ORDERS: usize = 600;
    let database = database();
    let dir = tempfile::tempdir().unwrap();
    let orders = (0..ORDERS).map(|id| format!("{}\n", json!({"id": id, "cents": id % 100})));
    fs::write(dir.path().join("orders.jsonl"), String::from_iter(orders)).unwrap();
    // The number of requests, and the order of each key.
    let seen = Arc::<Mutex<(usize, BTreeMap<String, Value>)>>::default();
    let state = seen.clone();
    let api = HttpProxy::start(move |request| {
        thread::sleep(Duration::from_millis(10));
        let order = serde_json::from_slice::<Value>(&request.body)?;
        let key = &request.headers["idempotency-key"];
        let (requests, charges) = &mut *state.lock().unwrap();
        *requests += 1;
        if order["cents"] == 0 {
            return Ok(Response::new(422, "text/plain", "declined"));
        }
        let charge = format!("charge of {}", charges.entry(key.clone()).or_insert(order)["id"]);
        // Some responses are lost after the charge.
        Ok(Response::new(if *requests % 50 == 0 { 504 } else { 200 }, "text/plain", charge))
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_charges"));
    command.env_clear().env("DATABASE_URL", database.url()).env("CHARGES_URL", api.url()).current_dir(&dir);
    for charged in [100, 250, 400] {
        let _killed = Process(command.spawn().unwrap());
        wait_for("charges", || (seen.lock().unwrap().1.len() >= charged).then_some(()));
    }
    assert!(command.status().unwrap().success());

    assert_eq!(seen.lock().unwrap().1.len(), ORDERS - 6);
    assert_eq!(database.sql("SELECT count(*) FROM receipts WHERE charge_id = 'charge of ' || order_id"), "594");
    assert_eq!(database.sql("SELECT count(*) FROM rejects WHERE reason LIKE '%declined%'"), "6");
}

#[tokio::test]
async fn transfers_survive_fifty_deploys_and_kills() {
    let banks = [(); 2].map(|()| Postgres::start_with(&[("max_prepared_transactions", "10")]));
    for bank in &banks {
        bank.sql("CREATE TABLE account AS SELECT 0::bigint AS cents");
    }
    let coordinator = TestCoordinator::start().await;
    let start = |deploy: usize, transfers: usize| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_transfers"));
        command.arg(coordinator.url()).arg(coordinator.pending_dir().join((deploy % 3).to_string()));
        Process(command.args(banks.iter().map(Postgres::url)).arg(transfers.to_string()).spawn().unwrap())
    };
    let mut old = start(0, 1_000_000);
    for deploy in 1..=50 {
        let commits = coordinator.count(Operation::Commit);
        wait_for("two transfers", || (coordinator.count(Operation::Commit) > commits + 2).then_some(()));
        if deploy % 3 == 0 {
            old.0.kill().unwrap();
        }
        let new = if deploy % 9 == 1 {
            // The old copy prepares only after the new one has recovered, and dies before it learns of that.
            let mut begin = coordinator.hold(Operation::Begin);
            begin.arrived().await;
            ratified_servers::process::pause(old.0.id());
            begin.release().await;
            let mut begin = coordinator.hold(Operation::Begin);
            let new = start(deploy, 1_000_000);
            begin.arrived().await;
            let mut commit = coordinator.hold(Operation::Commit);
            ratified_servers::process::resume(old.0.id());
            commit.arrived().await;
            old.0.kill().unwrap();
            assert_eq!(banks[1].sql("SELECT count(*) FROM pg_prepared_xacts"), "1");
            begin.release().await;
            new
        } else {
            start(deploy, 1_000_000)
        };
        wait_for("the old copy to exit", || old.0.try_wait().unwrap());
        old = new;
    }
    drop(old);
    let transfers = coordinator.count(Operation::Commit) + 5;
    assert!(start(0, transfers).0.wait().unwrap().success());
    for (bank, sign) in banks.iter().zip(["-", ""]) {
        assert_eq!(bank.sql("SELECT cents FROM account"), format!("{sign}{}", transfers * (transfers + 1) / 2));
        assert_eq!(bank.sql("SELECT gid FROM pg_prepared_xacts"), "");
    }
}
