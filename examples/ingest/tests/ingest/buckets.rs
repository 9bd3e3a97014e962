//! Buckets as input and output, on SeaweedFS. Keys that it would change are tested on moto.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use ratified::{object_store::store::aws::AmazonS3Builder, prelude::*};
use ratified_servers::{
    Moto, SeaweedFs,
    proxy::{HttpProxy, Request, Response},
};

use super::*;
use crate::deliveries::{ids, seeds};

struct Site {
    server: SeaweedFs,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        let server = SeaweedFs::with_identities(
            r#"{"identities": [
                {"name": "anonymous", "actions": ["Admin"]},
                {"name": "job", "credentials": [{"accessKey": "job", "secretKey": "secret"}],
                 "actions": ["Read", "List", "Write"]},
                {"name": "blind", "credentials": [{"accessKey": "blind", "secretKey": "secret"}], "actions": ["Read"]}
            ]}"#,
        );
        server.make_bucket("data");
        Self { server, dir: tempdir().unwrap() }
    }

    fn send(&self, method: &str, key: &str, body: impl Into<Vec<u8>>) -> String {
        send(self.server.address(), method, key, body)
    }

    fn command(&self, args: &str) -> Command {
        command_at(&self.dir, self.server.address(), args)
    }

    fn ingest(&self, args: &str) -> Result<String, String> {
        run(&mut self.command(args))
    }

    /// A proxy that responds to some requests itself.
    fn proxy(&self, answer: impl Fn(&Request) -> Option<io::Result<Response>> + Send + Sync + 'static) -> HttpProxy {
        let server = self.server.address();
        HttpProxy::start(move |mut request| {
            request.headers.remove("authorization");
            answer(&request).unwrap_or_else(|| request.send(server))
        })
    }
}

pub(crate) fn send(server: SocketAddr, method: &str, key: &str, body: impl Into<Vec<u8>>) -> String {
    let escape = |byte: u8| if byte == b'/' { "/".to_owned() } else { format!("%{byte:02X}") };
    let path: String = key.bytes().map(escape).collect();
    let mut request = Request::new(method, &format!("/data/{path}"), body);
    // These requests are anonymous, and moto would not let them delete a private object.
    request.headers.insert("x-amz-acl".to_owned(), "public-read-write".to_owned());
    let response = request.send(server).unwrap();
    assert!(response.status < 300, "{method} {key}: {}", response.text());
    response.text()
}

pub(crate) fn command_at(dir: &TempDir, server: SocketAddr, args: &str) -> Command {
    let mut command = command(dir, args);
    let endpoint = format!("http://{server}");
    command.env_clear().envs([("AWS_ENDPOINT", &endpoint), ("AWS_METADATA_ENDPOINT", &endpoint)]);
    command.envs([("AWS_ACCESS_KEY_ID", "job"), ("AWS_SECRET_ACCESS_KEY", "secret")]);
    command
}

fn rows(ids: std::ops::Range<u64>) -> String {
    format!("note,id\n{}", ids.map(|id| format!("x,{id}\n")).collect::<String>())
}

#[test]
fn a_killed_job_loads_what_a_busy_producer_has_uploaded() {
    const NAMES: [&str; 6] = ["plain", "a b", "a+b", "100%", "a%20b", "żółć/日本"];
    let mut site = Site::new();
    for seed in seeds(1) {
        site.dir = tempdir().unwrap();
        let mut random = StdRng::seed_from_u64(seed);
        let mut objects = BTreeMap::<String, std::ops::Range<u64>>::new();
        let args = format!("s3://data/{seed}/**/*.csv out");
        let mut written = 1;
        let mut loaded = 0;
        site.send("PUT", &format!("{seed}/first.csv"), rows(0..1));
        for round in 0..9 {
            let mut job = site.command(&args).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            for _ in 0..random.random_range(1..12) {
                let earlier = objects
                    .iter()
                    .nth(random.random_range(0..=objects.len()))
                    .map(|(key, ids)| (key.clone(), ids.clone()));
                match (random.random_range(0..4), earlier) {
                    (0, Some((key, ids))) => drop(site.send("PUT", &key, rows(ids))),
                    (1, Some((key, ids))) if ids.end <= loaded => drop(site.send("DELETE", &key, "")),
                    // A random start makes most keys late.
                    _ => {
                        let name = NAMES[random.random_range(0..NAMES.len())];
                        let key = format!("{seed}/{}{name}-{written}.csv", random.random_range(0..100));
                        let ids = written..written + random.random_range(1..300);
                        site.send("PUT", &key, rows(ids.clone()));
                        written = ids.end;
                        objects.insert(key, ids);
                    }
                }
                thread::sleep(Duration::from_millis(random.random_range(5..25)));
            }
            job.kill().unwrap();
            let ended = job.wait_with_output().unwrap();
            let is_killed = ended.status.signal() == Some(SIGKILL);
            assert!(is_killed || ended.status.success(), "seed {seed}: {}", String::from_utf8_lossy(&ended.stderr));
            if round % 3 == 2 {
                site.ingest(&args).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                loaded = written;
                assert!(ids(&site.dir) == Vec::from_iter(0..loaded), "seed {seed}, round {round}");
            }
        }
    }
}

#[test]
fn compressed_objects_dead_letters_commands_and_replaced_objects() {
    let site = Site::new();
    python(&site.dir, "import gzip\nopen('a.gz', 'wb').write(gzip.compress(b'note,id\\nx,1\\nbad\\n'))");
    site.send("PUT", "in/a.csv.gz", fs::read(site.dir.path().join("a.gz")).unwrap());
    site.send("PUT", "in/b.csv", "note,id\nx,2");
    let ingest = |command: &str| site.ingest(format!("s3://data/in out {command}").trim_end());
    assert!(ingest("").unwrap().contains("2 written, 1 dead letter"));
    assert!(ingest("status").unwrap().contains("s3://data/in"));
    let letters = content(&site.dir.path().join("out/_rejected"), "txt");
    assert!(letters.contains("s3://data/in/a.csv.gz line 3"), "{letters}");
    fs::write(site.dir.path().join("fixed"), letters.replace(r#""content":"bad""#, r#""content":"x,3""#)).unwrap();
    ingest("redrive fixed --yes").unwrap();

    site.send("PUT", "in/b.csv", "note,id\nx,2\nx,4\n");
    ingest("").unwrap();
    site.send("PUT", "in/b.csv", "note,id\nx,2\nx,9\n");
    assert!(ingest("").unwrap_err().contains("--on-rewrite"));
    site.send("DELETE", "in/b.csv", "");
    site.send("PUT", "in/c.csv", rows(50..60));
    ingest("seek --to end --yes").unwrap();
    site.send("PUT", "in/0.csv", rows(5..6));
    ingest("").unwrap();
    assert_eq!(ids(&site.dir), [1, 2, 3, 4, 5]);

    site.send("PUT", "json/a[1].json", "[{\"id\": 1},\n{\"id\": 2}]");
    site.send("PUT", "parquet/a.parquet", crate::parquet_input::encode(1..3));
    for input in ["json/a[1].json"].into_iter().chain(cfg!(feature = "parquet").then_some("parquet/*.parquet")) {
        let args = format!("s3://data/{input} s3://data/out/{}", &input[..4]);
        let prefix = &input[..4];
        assert!(
            site.ingest(&args).unwrap().contains("2 written")
                && site.ingest(&args).unwrap().contains(": 0 records read")
        );
        let listing = Request::new("GET", &format!("/data?list-type=2&prefix=out/{prefix}/jsonl/"), "");
        let listing = listing.send(site.server.address()).unwrap().text();
        let keys = listing.split("<Key>").skip(1).map(|rest| rest.split_once('<').unwrap().0);
        assert_eq!(keys.map(|key| site.send("GET", key, "")).collect::<String>(), "{\"id\":1}\n{\"id\":2}\n");
    }
}

#[test]
fn setup_errors_name_their_remedy_and_throttling_and_outages_lose_nothing() {
    let site = Site::new();
    (0..20).for_each(|id| drop(site.send("PUT", &format!("in/{id}.csv"), rows(id..id + 1))));
    let args = "s3://data/in/*.csv out";
    for (error, remedy) in [
        (
            run(site.command(args).env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY")),
            "set AWS_ACCESS_KEY_ID",
        ),
        (run(site.command(args).env("AWS_ACCESS_KEY_ID", "blind")), "s3:ListBucket"),
        (site.ingest("s3://missing/in/*.csv other"), "bucket"),
    ] {
        assert!(error.as_ref().is_err_and(|error| error.contains(remedy)), "{remedy}: {error:?}");
    }
    // The outage outlasts the client's own retries.
    let requests = AtomicUsize::new(0);
    let failures = AtomicUsize::new(0);
    let unreliable = site.proxy(move |request| {
        let is_down = request.path.ends_with("/7.csv") && failures.fetch_add(1, Ordering::SeqCst) < 7;
        match requests.fetch_add(1, Ordering::SeqCst) % 5 {
            _ if is_down => Some(Err(io::ErrorKind::ConnectionReset.into())),
            0 => Some(Ok(Response::new(503, "application/xml", "<Error><Code>SlowDown</Code></Error>"))),
            _ => None,
        }
    });
    run(&mut command_at(&site.dir, unreliable.address(), args)).unwrap();
    assert_eq!(ids(&site.dir), Vec::from_iter(0..20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_following_job_downloads_each_object_once_and_a_restart_downloads_none() {
    let site = Site::new();
    let downloads = Arc::new(AtomicUsize::new(0));
    let counted = downloads.clone();
    let proxy = site.proxy(move |request| {
        counted.fetch_add(usize::from(request.path.starts_with("/data/logs/")), Ordering::SeqCst);
        None
    });
    let store = AmazonS3Builder::new().with_endpoint(proxy.url()).with_allow_http(true).with_bucket_name("data");
    let store = store.with_access_key_id("job").with_secret_access_key("secret").build().unwrap();
    let job = |follows| {
        let lines = DirectorySource::new(LineSource::new("other://data/logs").follow(follows)).store(store.clone());
        let job = Job::named("logs").source(lines.poll_interval(Duration::from_millis(20)));
        job.sink(FileSink::json(site.dir.path().join("out"))).state_dir(site.dir.path().join("state"))
    };
    let running = job(true).stop_on_signals(false).checkpoint_interval(Duration::from_millis(20));
    let stop = running.stop_handle();
    let running = tokio::spawn(running.run());
    for (count, name) in (1..).zip(["c", "b", "a"]) {
        site.send("PUT", &format!("logs/{name}"), name);
        while output(&site.dir).lines().count() < count && !running.is_finished() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    stop.stop();
    running.await.unwrap().unwrap();
    assert_eq!(job(false).run().await.unwrap().records_in, 0);
    assert_eq!((output(&site.dir).replace(['"', '\n'], ""), downloads.load(Ordering::SeqCst)), ("cba".to_owned(), 3));
}

#[test]
fn prefixes_with_the_same_names_are_separate_inputs() {
    let site = Site::new();
    site.send("PUT", "north/part-0.csv", rows(0..1));
    site.send("PUT", "south/part-0.csv", rows(1..2));
    for prefix in ["north", "south", "north", "south"] {
        site.ingest(&format!("s3://data/{prefix}/*.csv out")).unwrap();
    }
    assert_eq!(ids(&site.dir), [0, 1]);
}

#[test]
fn a_bucket_continues_the_inbox_that_was_synced_from_it() {
    let site = Site::new();
    fs::create_dir(site.dir.path().join("inbox")).unwrap();
    fs::write(site.dir.path().join("inbox/a.csv"), rows(0..1)).unwrap();
    site.ingest("inbox out").unwrap();
    site.send("PUT", "in/a.csv", rows(0..1));
    site.send("PUT", "in/b.csv", rows(1..2));
    site.ingest("s3://data/in out").unwrap();
    assert_eq!(ids(&site.dir), [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_glob_reads_each_key_once() {
    let site = Site::new();
    let store = AmazonS3Builder::new().with_endpoint(format!("http://{}", site.server.address())).with_allow_http(true);
    let store =
        store.with_bucket_name("data").with_access_key_id("job").with_secret_access_key("secret").build().unwrap();
    for (key, lines) in [("in/north/a.log", "1\n"), ("in/south/a.log", "1\n2\n"), ("in/west/a.log", "3\n")] {
        site.send("PUT", key, lines);
    }
    for glob in ["in/north/*.log", "in/south/a.log", "in/*/*.log", "in/west", "**/*.log"] {
        let lines = DirectorySource::new(LineSource::new(format!("s3://data/{glob}"))).store(store.clone());
        let job = Job::named("logs").source(lines).sink(FileSink::json(site.dir.path().join("out")));
        job.state_dir(site.dir.path().join("state")).run().await.unwrap();
    }
    assert_eq!(output(&site.dir).replace(['"', '\n'], ""), "1123");
}

#[test]
fn keys_with_repeated_slashes_are_read_once() {
    let server = Moto::start();
    let dir = tempdir().unwrap();
    server.make_bucket("data");
    for (id, key) in (0..).zip(["in//a.csv", "in//b.csv", "in/a.csv", "in//deep/c.csv", "in/deep//d.csv"]) {
        send(server.address(), "PUT", key, rows(id..id + 1));
    }
    send(server.address(), "PUT", "in//", "");
    send(server.address(), "PUT", "in/odd\tnote.md", "no input");
    for (path, count) in [("in/*.csv", 3), ("in//deep/*.csv", 4), ("in/**/*.csv", 5), ("in", 5)] {
        run(&mut command_at(&dir, server.address(), &format!("s3://data/{path} out"))).unwrap();
        assert_eq!(ids(&dir), Vec::from_iter(0..count), "{path}");
    }
}

#[test]
fn a_matching_key_that_cannot_be_downloaded_is_a_bad_file() {
    let server = Moto::start();
    server.make_bucket("data");
    send(server.address(), "PUT", "z.csv", rows(0..1));
    for key in ["/a.csv", "a\tb.csv", "./a.csv"] {
        send(server.address(), "PUT", key, rows(1..2));
        for (way_out, expected) in [("skip --yes", &[0][..]), ("--set-aside-bad-files", &[0]), ("move", &[0, 1])] {
            let dir = tempdir().unwrap();
            let ingest = |more: &str| {
                run(&mut command_at(&dir, server.address(), format!("s3://data/*.csv out {more}").trim_end()))
            };
            let error = ingest("").unwrap_err();
            assert!(error.contains("move the object to a plain key"), "{key:?}: {error}");
            if way_out == "move" {
                send(server.address(), "DELETE", key, "");
                send(server.address(), "PUT", "moved.csv", rows(1..2));
            } else {
                ingest(way_out).unwrap();
            }
            ingest("").unwrap_or_else(|error| panic!("{key:?}, {way_out}: {error}"));
            assert_eq!(ids(&dir), expected, "{key:?}, {way_out}");
        }
        send(server.address(), "DELETE", "moved.csv", "");
    }
}

#[test]
fn a_key_with_a_leading_slash_is_not_taken_for_its_plain_twin() {
    let server = Moto::start();
    let dir = tempdir().unwrap();
    server.make_bucket("data");
    let ingest = |args: &str| run(&mut command_at(&dir, server.address(), args));
    send(server.address(), "PUT", "/a.csv", rows(0..1));
    send(server.address(), "PUT", "a.csv", rows(0..1));
    ingest("s3://data/*.csv out").unwrap();
    send(server.address(), "PUT", "/b.csv", rows(1..2));
    send(server.address(), "PUT", "b.csv", rows(2..3));
    let error = ingest("s3://data/*.csv out").unwrap_err();
    assert!(error.contains(" /b.csv: ") && error.contains("move the object to a plain key"), "{error}");
    ingest("s3://data/*.csv out skip --yes").unwrap();
    ingest("s3://data/*.csv out").unwrap();
    assert_eq!(ids(&dir), [0, 2]);
}

fn s3_error(code: &str) -> Option<io::Result<Response>> {
    Some(Ok(Response::new(403, "application/xml", format!("<Error><Code>{code}</Code></Error>"))))
}

#[test]
fn an_archived_or_denied_object_is_a_bad_file_unless_all_are_denied() {
    let site = Site::new();
    site.send("PUT", "in/2025/old.csv", rows(9..10));
    site.send("PUT", "in/2026/new.csv", rows(0..2));
    let input = "s3://data/in/*/*.csv out";
    for (code, cause) in [("InvalidObjectState", "it is archived"), ("AccessDenied", "kms:Decrypt")] {
        let proxy = site.proxy(move |request| s3_error(code).filter(|_| request.path.ends_with("old.csv")));
        for way in ["skip --yes", "--set-aside-bad-files"] {
            let dir = tempdir().unwrap();
            let error = run(&mut command_at(&dir, proxy.address(), input)).unwrap_err();
            assert!(error.contains(cause) && error.contains("`skip`"), "{error}");
            assert_eq!(error.contains("check the credentials"), code == "AccessDenied", "{error}");
            run(&mut command_at(&dir, proxy.address(), &format!("{input} {way}"))).unwrap();
            run(&mut command_at(&dir, proxy.address(), input)).unwrap();
            assert_eq!(ids(&dir), [0, 1]);
        }
    }
    let proxy = site.proxy(|request| s3_error("AccessDenied").filter(|_| request.path.ends_with(".csv")));
    let error = run(&mut command_at(&site.dir, proxy.address(), &format!("{input} --set-aside-bad-files")));
    assert!(error.as_ref().is_err_and(|error| error.contains("no other object can be read")), "{error:?}");
    site.ingest(input).unwrap();
    assert_eq!(ids(&site.dir), [0, 1, 9]);
}

#[test]
fn seek_downloads_nothing_and_a_large_document_loads_without_a_warning() {
    let site = Site::new();
    (0..120).for_each(|id| drop(site.send("PUT", &format!("in/{id}.json"), "{\"id\":\"1\"}")));
    let downloads = Arc::new(AtomicUsize::new(0));
    let counted = downloads.clone();
    let proxy = site.proxy(move |request| {
        counted.fetch_add(request.path.ends_with(".json").into(), Ordering::SeqCst);
        None
    });
    let command = |rest: &str| command_at(&site.dir, proxy.address(), &format!("s3://data/in/*.json out {rest}"));
    // The first command decides the format of each object.
    run(&mut command("seek --to end --dry-run")).unwrap();
    downloads.store(0, Ordering::SeqCst);
    for target in ["end", "2200-01-01T00:00:00Z"] {
        assert!(run(&mut command(&format!("seek --to {target} --yes"))).unwrap().contains("120"));
    }
    assert_eq!(downloads.load(Ordering::SeqCst), 0);

    site.send("PUT", "in/trail.json", json!({"id": "7", "Records": vec!["event"; 100]}).to_string());
    assert!(run(&mut command("--max-record-bytes 100")).unwrap_err().contains("raise --max-record-bytes"));
    let done = command("--max-record-bytes 1000").output().unwrap();
    assert!(!ratified_servers::program::text(&done).contains("line end"));
    assert_eq!(ids(&site.dir), [7]);
}
