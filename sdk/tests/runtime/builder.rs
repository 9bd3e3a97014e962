//! `Job::named`: transforms, dead letters, the state directory and the metrics endpoint.

use std::{collections::BTreeMap, fs, path::Path};

use ratified::{
    ApiOptions, CoordinatorApi, Credential, SinkError,
    job::{JobBuilder, JobError, channel, encode_position},
    prelude::*,
    protocol::{ClientQuery, Code},
};

use crate::support::{World, sink::TestSink};

fn numbers(world: &World, inputs: &[&'static str]) -> JobBuilder<MemorySource<&'static str>, TestSink> {
    Job::named("numbers")
        .source(MemorySource::new(inputs.to_vec()))
        .parse(|text| Ok(text.parse::<u32>()?.to_string()))
        .sink(world.sink.clone())
        .coordinator_api(world.api())
}

fn content(letter: &DeadLetter) -> String {
    letter.content.replace('"', "")
}

fn json_lines(dir: &Path) -> Vec<serde_json::Value> {
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "jsonl"));
    files.sort();
    let text: String = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn every_kind_of_step_chains_and_the_state_resumes() {
    let world = World::start().await;
    let letters = TestSink::default();
    for inputs in [&["1", "x", "0", "2"][..], &["1", "x", "0", "2", "3"]] {
        let job = Job::named("sums")
            .source(MemorySource::new(inputs.to_vec()))
            .parse(|text| Ok(text.parse::<u32>()?))
            .filter(|n| *n > 0)
            .flat_map(|n| [n, n])
            .map_async(4, |n| async move { Ok(u8::try_from(n * 10)?) })
            .stateful(State::version(1), |sum: &mut u8, n, emit| {
                *sum += n;
                emit.push(*sum);
                Ok(())
            })
            .map(|sum| sum.to_string())
            .sink(world.sink.clone())
            .dead_letters_with(letters.clone(), content)
            .coordinator_api(world.api());
        assert_eq!(tokio::spawn(job.run()).await.unwrap().unwrap().resumed, inputs.len() == 5);
    }
    assert_eq!(world.sink.visible(), ["10", "20", "40", "60", "90", "120"]);
    assert_eq!(letters.visible(), ["x"]);
}

#[tokio::test]
async fn an_error_in_a_transform_stops_the_job_and_is_no_dead_letter() {
    let world = World::start().await;
    let letters = TestSink::default();
    let job = Job::named("bytes").source(MemorySource::new([300])).try_map(|n: u32| Ok(u8::try_from(n)?.to_string()));
    let job = job.sink(world.sink.clone()).dead_letters_with(letters.clone(), content).coordinator_api(world.api());
    let error = job.run().await.unwrap_err();
    assert!(format!("{error:?}").starts_with("the transform failed: "), "{error}");
    assert!(letters.visible().is_empty());
}

#[tokio::test]
async fn unreadable_and_rejected_inputs_are_dead_letters_at_any_checkpoint_size() {
    for (size, call) in [(1, "write"), (2, "pre_commit"), (100, "write"), (100, "pre_commit")] {
        let world = World::start().await;
        let letters = TestSink::default();
        world.sink.reject(call, "3");
        let job = numbers(&world, &["a", "1", "b", "03", "4", "c"]).dead_letters_with(letters.clone(), content);
        let summary = job.checkpoint_records(size as u64).batch_records(size).run().await.unwrap();
        assert_eq!(world.sink.visible(), ["1", "4"]);
        assert_eq!(letters.visible(), ["a", "b", "03", "c"]);
        assert!(summary.to_string().starts_with("numbers: 6 records read, 2 written, 4 dead letters"), "{summary}");
        assert_eq!(world.sink.staged() + letters.staged(), 0);
    }
}

#[tokio::test]
async fn a_bad_input_stops_the_job_until_a_dead_letter_sink_is_added() {
    let world = World::start().await;
    let letters = TestSink::default();
    let error = numbers(&world, &["1", "x", "2"]).run().await.unwrap_err().to_string();
    assert!(error.starts_with("cannot read") && error.contains(".dead_letters(sink)"), "{error}");
    assert_eq!(world.sink.visible(), ["1"]);
    numbers(&world, &["1", "x", "2"]).dead_letters_with(letters.clone(), content).run().await.unwrap();
    assert_eq!([world.sink.visible().concat(), letters.visible().concat()], ["12", "x"]);
}

#[tokio::test]
async fn the_default_budget_counts_unreadable_and_rejected_inputs_together() {
    for (unreadable, rejected) in [(95, 0), (88, 4)] {
        let world = World::start().await;
        let letters = TestSink::default();
        world.sink.reject("write", "3");
        let inputs = [vec!["1"; 100 - unreadable - rejected], vec!["x"; unreadable], vec!["3"; rejected]].concat();
        let error = numbers(&world, &inputs).dead_letters_with(letters.clone(), content).run().await.unwrap_err();
        assert!(matches!(error.job_error(), Some(JobError::TooManyRejected { .. })), "{error}");
        assert!(error.to_string().contains("invalid digit"), "{error}");
        assert!(letters.visible().is_empty());
    }
}

#[tokio::test]
async fn dead_letters_commit_with_the_output_or_not_at_all() {
    let world = World::start().await;
    let letters = TestSink::default();
    let job = || numbers(&world, &["1", "x"]).dead_letters_with(letters.clone(), content);
    letters.reject("pre_commit", "x");
    assert!(job().run().await.unwrap_err().to_string().contains("dead-letters"));
    assert!(world.sink.visible().is_empty());

    letters.validate("pre_commit", |_| None);
    letters.fail("commit", SinkError::unusable("no permission"));
    job().run().await.unwrap_err();
    let error = numbers(&world, &["1", "x"]).run().await.unwrap_err();
    assert!(error.to_string().contains("add the dead-letter sink again"), "{error}");
    assert_eq!(job().run().await.unwrap().records_in, 0);
    assert_eq!([world.sink.visible(), letters.visible()], [["1"], ["x"]]);
}

#[tokio::test]
async fn a_csv_job_resumes_from_its_state_directory_and_notices_its_loss() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name);
    fs::write(path("in.csv"), "a,b\n1.5,2\nmany,\"3\"\ninf,4\n").unwrap();
    let job = || {
        Job::named("csv")
            .source(CsvSource::<BTreeMap<String, f64>>::new(path("in.csv")))
            .sink(FileSink::json(path("out")))
            .dead_letters(FileSink::json(path("rejects")))
            .state_dir(path("state"))
    };
    assert_eq!(job().run().await.unwrap().records_in, 3);
    assert_eq!(job().run().await.unwrap().records_in, 0);
    fs::remove_dir_all(path("state")).unwrap();
    let error = job().run().await.unwrap_err();
    assert!(error.to_string().contains("the job's state was lost"), "{error}");

    assert_eq!(json_lines(&path("out")), [serde_json::json!({"a": 1.5, "b": 2.0})]);
    let letters = json_lines(&path("rejects"));
    assert_eq!(letters.iter().map(|letter| &letter["content"]).collect::<Vec<_>>(), ["many,\"3\"", "inf,4"]);
    assert!(letters[1]["position"].as_str().unwrap().ends_with("line 4"), "{letters:?}");
}

#[tokio::test]
async fn a_running_job_locks_its_directory_requires_its_token_and_serves_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let sink = TestSink::default();
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (mut sender, source) = channel::<String, u64>(1);
    let job = Job::named("live").source(source).sink(sink.clone()).state_dir(dir.path()).checkpoint_records(1);
    let running = tokio::spawn(job.serve_metrics(address).run());
    sender.send(41, "a".to_owned()).await.unwrap();
    sink.until_called("commit 0").await;

    let second = Job::named("live").source(MemorySource::new([])).sink(sink).state_dir(dir.path());
    assert!(second.run().await.unwrap_err().to_string().contains("another job is running"));
    let url = fs::read_to_string(dir.path().join("url")).unwrap();
    let all = ClientQuery::default();
    let anonymous = CoordinatorApi::new(&url).unwrap().clients(&all).await.unwrap_err();
    assert_eq!(anonymous.code(), Some(Code::Unauthenticated));
    let options = ApiOptions::default().credential(Credential::token_file(dir.path().join("token")));
    let mut clients = CoordinatorApi::with_options(&url, options).unwrap().clients(&all).await.unwrap().items;
    assert!(clients.remove(0).last_committed.unwrap().position.unwrap().contains("41"));

    let metrics = http_get(address, "/metrics").await;
    assert!(metrics.contains("ratified_job_restarts_total{client=\"live\"} 0"), "{metrics}");
    drop(sender);
    assert_eq!(running.await.unwrap().unwrap().records_out, 1);
}

#[tokio::test]
async fn a_job_is_ready_from_its_start_until_it_is_fenced_and_healthy_throughout() {
    let world = World::start().await;
    let dir = tempfile::tempdir().unwrap();
    let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let status = async |path| http_get(address, path).await.split(' ').nth(1).unwrap().to_owned();
    let named = || Job::named("probed");
    let (mut sender, source) = channel::<String, u64>(1);
    let job = named().source(source).sink(world.sink.clone()).coordinator_api(world.api()).checkpoint_records(1);
    let stop = job.stop_handle();
    let readiness = job.readiness();
    assert!(!readiness.is_ready());
    let running = tokio::spawn(job.idle_when_fenced(true).serve_metrics(address).run());
    sender.send(1, "a".to_owned()).await.unwrap();
    world.sink.until_called("commit 0").await;
    assert_eq!([status("/healthz").await, status("/readyz").await], ["200", "200"]);

    world.job_builder().open("probed".parse().unwrap()).await.unwrap().close().await.unwrap();
    let _may_have_ended = sender.send(2, "b".to_owned()).await;
    while status("/readyz").await != "503" {
        tokio::task::yield_now().await;
    }
    assert_eq!(status("/healthz").await, "200");
    stop.stop();
    assert!(running.await.unwrap().unwrap_err().is_fenced());

    // This job opens its client, and then fails at its source.
    let broken = Job::named("broken").source(LineSource::new(dir.path().join("absent")));
    let broken = broken.map(|_| String::new()).sink(TestSink::default()).coordinator_api(world.api());
    let readiness = broken.readiness();
    let became_ready = async {
        while !readiness.is_ready() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = became_ready => panic!("a job without its input was ready"),
        result = broken.run() => assert!(result.is_err()),
    }
}

async fn http_get(address: std::net::SocketAddr, path: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut response = String::new();
    socket.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn an_invalid_configuration_is_reported_before_anything_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let job = |name| Job::named(name).source(MemorySource::new([1])).sink(FileSink::json(&out));
    for (job, message) in [
        (job("two words"), "invalid job name \"two words\""),
        (job("a"), "the job has no coordinator"),
        (job("a").coordinator("ratifyd"), "invalid coordinator client configuration"),
        (job("a").dead_letters(FileSink::json(&out)), "the output also uses directory"),
    ] {
        let error = job.run().await.unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
    assert!(!out.exists());
}

#[tokio::test]
async fn a_url_never_becomes_a_local_directory() {
    let world = World::start().await;
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().join("s3://lake/orders");
    let out = dir.path().join("out");
    let job = |name, out: &Path| {
        let keep = |all: &mut Vec<String>, n: u8, emit: &mut Vec<u8>| {
            all.extend((0..5000).map(|_| uuid::Uuid::new_v4().to_string()));
            emit.push(n);
            Ok(())
        };
        let source = Job::named(name).source(MemorySource::new([1]));
        source.stateful(State::version(1), keep).sink(FileSink::json(out)).coordinator_api(world.api())
    };
    for job in [
        job("output", &url),
        job("letters", &out).dead_letters(FileSink::json(&url)),
        job("state", &out).state_dir(&url),
        job("snapshots", &out).state_store(ratified::job::StateDirectory::new(&url)),
        job("pending", &out).sink_options({
            let store = ratified::pending::FileStore::new(&url);
            move |sink| sink.pending(store)
        }),
    ] {
        let error = job.run().await.unwrap_err().to_string();
        assert!(error.contains("is a URL"), "{error}");
    }
    assert!(!dir.path().join("s3:").exists());
    let error = ratified::embedded::Config::local(&url).check().unwrap_err().to_string();
    assert!(error.contains("data_dir") && error.contains("is a URL"), "{error}");
}

#[tokio::test]
async fn it_finishes_and_resumes_the_work_of_a_job_sink() {
    let world = World::start().await;
    world.sink.fail("commit", SinkError::unusable("no permission"));
    let mut sink = world.job_builder().first_start(true).open("numbers".parse().unwrap()).await.unwrap();
    sink.write("1".to_owned()).await.unwrap();
    sink.commit(&encode_position(&1_u64).unwrap()).await.unwrap();
    sink.close().await.unwrap_err();
    let summary = numbers(&world, &["1", "2"]).dead_letters_with(TestSink::default(), content).run().await.unwrap();
    assert_eq!(summary.last_attempt::<u64>().unwrap().resumed_from, Some(1));
    assert_eq!(world.sink.visible(), ["1", "2"]);
}

#[tokio::test]
async fn a_directory_source_skips_the_state_directory() {
    let input = tempfile::tempdir().unwrap();
    let out = tempfile::tempdir().unwrap();
    fs::write(input.path().join("a"), "1\n").unwrap();
    let job = Job::named("lines").source(DirectorySource::new(LineSource::new(input.path())));
    job.sink(FileSink::json(out.path())).state_dir(input.path().join("state")).run().await.unwrap();
    assert_eq!(json_lines(out.path()), ["1"]);
}
