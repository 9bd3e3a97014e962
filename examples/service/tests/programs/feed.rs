//! The program `feed` against a WebSocket server, under kills and cut connections.

use std::{
    net::{TcpListener, TcpStream},
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use ratified_servers::process::wait_for;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{accept_hdr, handshake::server::Request};

use crate::{Process, database};

/// A block's id is its cursor, and the cents of its deposits. Block 0 is the empty root.
struct Chain {
    parents: Vec<usize>,
    canonical: Vec<usize>,
    /// The last cursor that was sent.
    sent: usize,
    cuts: usize,
}

impl Chain {
    fn mine(&mut self, undone: usize) -> usize {
        self.canonical.truncate(self.canonical.len().saturating_sub(undone).max(1));
        for _ in 0..undone + 3 {
            self.parents.push(*self.canonical.last().unwrap());
            self.canonical.push(self.parents.len() - 1);
        }
        self.parents.len() - 1
    }

    /// Like a real chain, this never repeats a block that has been undone.
    fn after(&self, cursor: usize) -> Option<(usize, Vec<Value>)> {
        let mut ancestors = std::iter::successors(Some(cursor), |block| Some(self.parents[*block]));
        let height = ancestors.find_map(|block| self.canonical.binary_search(&block).ok())?;
        if self.canonical[height] != cursor {
            return Some((self.canonical[height], vec![json!({"Undo": {"last_valid_block": height}})]));
        }
        let id = *self.canonical.get(height + 1)?;
        let deposit =
            |customer: &str, cents| json!({"Deposit": {"block": height + 1, "customer": customer, "cents": cents}});
        let rejected = id.is_multiple_of(25).then(|| deposit("a", 0));
        Some((id, [deposit("a", id)].into_iter().chain(rejected).chain([deposit("b", id)]).collect()))
    }
}

#[allow(clippy::result_large_err, reason = "the library sets the type")]
fn serve(stream: TcpStream, chain: &Mutex<Chain>) -> Option<()> {
    let mut cursor = 0;
    let accepted = accept_hdr(stream, |request: &Request, response| {
        cursor = request.uri().path().trim_start_matches('/').parse().unwrap_or(0);
        Ok(response)
    });
    let mut socket = accepted.ok()?;
    let cuts = chain.lock().unwrap().cuts;
    loop {
        thread::sleep(Duration::from_millis(2));
        let mut chain = chain.lock().ok().filter(|chain| chain.cuts == cuts)?;
        while let Some((next, events)) = chain.after(cursor) {
            socket.send(json!({"cursor": next.to_string(), "events": events}).to_string().into()).ok()?;
            cursor = next;
            chain.sent = next;
        }
    }
}

fn survives(kills: usize, has_forks: bool) {
    let database = database();
    let chain = Arc::new(Mutex::new(Chain { parents: vec![0], canonical: vec![0], sent: 0, cuts: 0 }));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_feed"));
    command
        .env_clear()
        .env("DATABASE_URL", database.url())
        .env("FEED_URL", format!("ws://{}", listener.local_addr().unwrap()));
    let served = chain.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let chain = served.clone();
            thread::spawn(move || serve(stream, &chain));
        }
    });
    for round in 0..kills {
        let _killed = Process(command.spawn().unwrap());
        for step in 0..3 {
            chain.lock().unwrap().cuts += usize::from(step != 2);
            let head = chain.lock().unwrap().mine(if has_forks { (round + step) % 5 } else { 0 });
            wait_for("the head", || (chain.lock().unwrap().sent == head).then_some(()));
        }
        thread::sleep(Duration::from_millis(round as u64 * 37 % 130));
    }
    let _last = Process(command.spawn().unwrap());
    let head = chain.lock().unwrap().mine(0).to_string();
    wait_for("the last block", || (database.sql("SELECT max(cents) FROM deposits") == head).then_some(()));

    let blocks = chain.lock().unwrap().canonical[1..].to_vec();
    let total: usize = blocks.iter().sum();
    assert_eq!(database.sql("SELECT cents FROM balances"), format!("{total}\n{total}"));
    assert_eq!(database.sql("SELECT count(*) FROM deposits"), (blocks.len() * 2).to_string());
    for id in blocks.iter().filter(|id| id.is_multiple_of(25)) {
        let letters =
            format!("SELECT count(*) FROM rejects WHERE position = 'record 2 of the page with cursor \"{id}\"'");
        assert_eq!(database.sql(&letters), "1", "block {id}");
    }
}

#[test]
fn a_feed_with_forks_is_exact_through_kills_and_cut_connections() {
    survives(10, true);
}

#[test]
fn slow_feeds_are_exact_through_a_hundred_kills() {
    survives(100, false);
    survives(100, true);
}
