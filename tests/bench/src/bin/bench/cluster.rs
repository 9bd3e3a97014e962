//! One, two and three coordinators over an etcd, next to one with a store of its own, and next to what etcd does by itself.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use ratified::CoordinatorApi;
use ratified_servers::Etcd;
use ratified_tests::{config::Config, process::Ratifyd};
use serde_json::{Value, json};

use super::{
    Opened, client, median, single,
    table::{self, Aim, Figure},
};

/// So many that each write has decisions of several to carry. They share requests, as the jobs of a process do.
const CALLERS: usize = 512;
/// How many of them begin at once: each has a connection of its own for that.
const OPENERS: usize = 32;
/// One, two and three coordinators have the same share of them each.
const PARTITIONS: usize = 6;
/// Of etcd, as where a machine may be lost.
pub(crate) const MEMBERS: usize = 3;
/// How often is looked what a coordinator serves, and how long a load of many clients may take.
const LOOK: Duration = Duration::from_millis(20);
const LOADED_WITHIN: Duration = Duration::from_secs(120);
/// A round measures so many things, one after the other.
const LEGS: u32 = 5;
/// Of all rounds together.
const LONGEST: Duration = Duration::from_secs(180);

/// A coordinator, or several that share a store, and those who call it.
pub(crate) struct Site {
    name: String,
    pub(crate) nodes: Vec<Ratifyd>,
    pub(crate) callers: Vec<Arc<Opened>>,
}

/// What a leg of a round came to, per second.
struct Leg {
    decisions: f64,
    writes: f64,
}

/// Decisions per second of all of them, one after the other in every round, and writes per second of etcd.
pub(crate) async fn measure(round: Duration, rounds: u64) -> Vec<Figure> {
    let rounds = u32::try_from(rounds.clamp(1, 100)).expect("a small number");
    let round = round.min(LONGEST / (LEGS * rounds));
    let etcd = Etcd::start(MEMBERS);
    println!("decisions, {CALLERS} callers of one process, {PARTITIONS} partitions, {MEMBERS} members of etcd:");
    let mut sites = vec![Site::new("a store of its own".to_owned(), vec![Ratifyd::start(Config::new()).await]).await];
    for count in 1..=3 {
        sites.push(Site::over(&etcd, count).await);
    }
    for site in &sites {
        single::decide_for(&site.callers, round / 5).await;
    }
    let entry = mean_entry(&etcd, &prefix(1));
    let (mut legs, mut alone): (Vec<Vec<Leg>>, _) = (sites.iter().map(|_| Vec::new()).collect(), Vec::new());
    for number in 1..=rounds {
        for (site, legs) in sites.iter().zip(&mut legs) {
            let leg = site.decide_for(&etcd, round).await;
            println!(
                "  round {number}: {:<24} {:>7.0} decisions/s {:>7.0} writes/s",
                site.name, leg.decisions, leg.writes
            );
            legs.push(leg);
        }
        alone.push(write_for(&etcd, entry, round).await);
        println!("  round {number}: {:<24} {:>27.0} writes/s", "etcd alone", alone[alone.len() - 1]);
    }
    judge(&legs, &alone, entry)
}

/// The medians, as they stand in the tables.
fn judge(legs: &[Vec<Leg>], alone: &[f64], entry: usize) -> Vec<Figure> {
    let own = &legs[0];
    let against_own =
        |legs: &Vec<Leg>| median(legs.iter().zip(own).map(|(leg, own)| leg.decisions / own.decisions).collect());
    let ratios: Vec<_> = legs[1..].iter().map(against_own).collect();
    let per_write = median(legs[3].iter().map(|leg| leg.decisions / leg.writes.max(1.0)).collect());
    let used = median(legs[3].iter().zip(alone).map(|(leg, alone)| leg.writes / alone).collect());
    // Fuller writes are fewer: what counts is how much is decided by what etcd can do.
    let both = median(legs[3].iter().zip(alone).map(|(leg, alone)| leg.decisions / alone).collect());
    let [one, two, three] = ratios[..] else { unreachable!("three numbers of coordinators") };
    table::print_for_docs(&[
        (
            format!(
                "decisions per second of 1, 2 and 3 coordinators over an etcd of {MEMBERS} members, {CALLERS} callers"
            ),
            "one coordinator with a store of its own".to_owned(),
            format!("{one:.2}, {two:.2}, {three:.2}"),
        ),
        (
            "decisions for each write of etcd, 3 coordinators".to_owned(),
            "aim: >= 10".to_owned(),
            format!("{per_write:.1}"),
        ),
        (
            "writes of etcd per second, 3 coordinators".to_owned(),
            format!("{PARTITIONS} callers of etcd that write {entry} bytes at a time; aim: >= 0.7"),
            format!("{used:.2}"),
        ),
        (
            "decisions per second, 3 coordinators".to_owned(),
            "writes per second of etcd alone; aim: >= 7, which is 10 for each of 0.7 as many writes".to_owned(),
            format!("{both:.1}"),
        ),
    ]);
    let counted = [(one, "1 coordinator"), (two, "2 coordinators"), (three, "3 coordinators")];
    let mut figures: Vec<_> = counted
        .into_iter()
        .map(|(ratio, who)| {
            Figure::new(format!("decisions per second, {who} over an etcd, against one without"), ratio, Aim::None)
        })
        .collect();
    figures.push(Figure::new("decisions for each write of etcd, 3 coordinators", per_write, Aim::AtLeast(10.0)));
    figures.push(Figure::new("writes of etcd by 3 coordinators against what it does alone", used, Aim::AtLeast(0.7)));
    figures.push(Figure::new(
        "decisions by 3 coordinators for each write that etcd does alone",
        both,
        Aim::AtLeast(7.0),
    ));
    figures
}

fn prefix(coordinators: usize) -> String {
    format!("bench-{coordinators}")
}

/// What a coordinator needs to be one of those that share this store.
pub(crate) fn shared(etcd: &Etcd, prefix: &str, partitions: usize) -> Config {
    Config::new()
        .with("store", "\"etcd\"")
        .with("etcd_endpoints", format!("{:?}", etcd.endpoints()))
        .with("etcd_prefix", format!("{prefix:?}"))
        .with("partitions", partitions)
        .with("rebalance_delay_seconds", 0)
}

/// Waits until a coordinator serves so many partitions.
pub(crate) async fn until_serving(node: &Ratifyd, partitions: usize) {
    let raw = node.raw();
    let served = async {
        loop {
            let told = raw.get("/v1/cluster").await;
            let owners = told.json["owners"].as_array().cloned().unwrap_or_default();
            if owners.iter().filter(|owner| owner["state"] == "SERVING").count() == partitions {
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
    };
    tokio::time::timeout(LOADED_WITHIN, served).await.expect("a coordinator has its share of the partitions");
}

impl Site {
    pub(crate) async fn new(name: String, nodes: Vec<Ratifyd>) -> Self {
        let urls = nodes.iter().map(Ratifyd::url).collect::<Vec<_>>().join(",");
        let api: CoordinatorApi = client(&urls, true);
        let open = |first| {
            let api = api.clone();
            tokio::spawn(async move {
                let mut opened = Vec::new();
                for at in (first..CALLERS).step_by(OPENERS) {
                    // With a dot they would be slots of one sink, and lie in one partition.
                    opened.push(Arc::new(Opened::new(&api, format!("bench-{at}")).await));
                }
                opened
            })
        };
        let opening: Vec<_> = (0..OPENERS).map(open).collect();
        let mut callers = Vec::new();
        for opened in opening {
            callers.extend(opened.await.expect("callers are there"));
        }
        Self { name, nodes, callers }
    }

    /// So many coordinators that share a store.
    pub(crate) async fn over(etcd: &Etcd, count: usize) -> Self {
        let mut nodes = Vec::new();
        for _ in 0..count {
            nodes.push(Ratifyd::start(shared(etcd, &prefix(count), PARTITIONS)).await);
        }
        for node in &nodes {
            until_serving(node, PARTITIONS / count).await;
        }
        Self::new(format!("{count} over etcd"), nodes).await
    }

    async fn decide_for(&self, etcd: &Etcd, round: Duration) -> Leg {
        let (before, began) = (revision(etcd), Instant::now());
        let decisions = single::decide_for(&self.callers, round).await;
        let took = began.elapsed().as_secs_f64();
        Leg { decisions, writes: (revision(etcd) - before) / took }
    }
}

fn ask(etcd: &Etcd, arguments: &[&str]) -> Value {
    serde_json::from_str(&etcd.ctl(&[arguments, &["-w", "json"]].concat())).expect("etcdctl speaks JSON")
}

/// How often etcd was written to, by whomever.
fn revision(etcd: &Etcd) -> f64 {
    ask(etcd, &["get", "nothing"])["header"]["revision"].as_f64().expect("a revision")
}

/// How many bytes of its store a member uses.
pub(crate) fn in_use(etcd: &Etcd) -> f64 {
    ask(etcd, &["endpoint", "status"])[0]["Status"]["dbSizeInUse"].as_f64().expect("a size")
}

/// How long the newest writes of a cluster are, in bytes.
fn mean_entry(etcd: &Etcd, prefix: &str) -> usize {
    let log = ask(etcd, &["get", "--prefix", &format!("{prefix}/log/"), "--order=DESCEND", "--limit=50"]);
    let entries = log["kvs"].as_array().cloned().unwrap_or_default();
    let bytes = entries.iter().filter_map(|entry| Some(STANDARD.decode(entry["value"].as_str()?).ok()?.len()));
    bytes.sum::<usize>() / entries.len().max(1)
}

/// Writes per second that etcd does for callers who do nothing else, each one after the other: as many of them as there are
/// partitions, in the same form and of the same length.
async fn write_for(etcd: &Etcd, bytes: usize, time: Duration) -> f64 {
    let (http, began) = (reqwest::Client::builder().no_proxy().build().expect("a client"), Instant::now());
    let url = format!("http://{}/v3/kv/txn", etcd.address(0));
    let writers: Vec<_> = (0..PARTITIONS)
        .map(|writer| {
            let key = STANDARD.encode(format!("alone/{writer}"));
            let absent = json!({"target": "CREATE", "result": "EQUAL", "key": STANDARD.encode("alone/none"), "create_revision": "0"});
            let put = json!({"request_put": {"key": key, "value": STANDARD.encode(vec![b'x'; bytes])}});
            let body = json!({"compare": [absent], "success": [put]}).to_string();
            let (http, url) = (http.clone(), url.clone());
            tokio::spawn(async move {
                let mut writes = 0_u32;
                while began.elapsed() < time {
                    let answer = http.post(&url).body(body.clone()).send().await.expect("etcd answers");
                    let answer: Value = answer.json().await.expect("an answer");
                    assert_eq!(answer["succeeded"], true, "{answer}");
                    writes += 1;
                }
                writes
            })
        })
        .collect();
    let mut writes = 0;
    for writer in writers {
        writes += writer.await.expect("a writer ends");
    }
    f64::from(writes) / began.elapsed().as_secs_f64()
}
