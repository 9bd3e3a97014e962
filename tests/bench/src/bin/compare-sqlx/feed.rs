//! A job and a hand-written loop on a WebSocket, with one payment in each message.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::{TcpListener, TcpStream},
    process::Stdio,
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow};
use ratified_compare::{Background, Options, Ratio, Report, Sample, interleave, measure, median};
use ratified_servers::proxy::Side;
use tokio_tungstenite::tungstenite::{self, WebSocket};

use crate::{database::Database, input::Input, latency::Stream};

const ROUND_TRIP: Duration = Duration::from_millis(2);
const INTERVAL: Duration = Duration::from_millis(1);
const LIVE_RECORDS: usize = 2000;

fn listen() -> Result<(TcpListener, String)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("ws://{}", listener.local_addr()?);
    Ok((listener, url))
}

fn accept(listener: &TcpListener) -> Result<WebSocket<TcpStream>> {
    let (stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    Ok(tungstenite::accept(stream)?)
}

fn load(database: &Database, input: &Input, args: &[&str]) -> Result<Sample> {
    database.reset();
    let (listener, url) = listen()?;
    let lines = BufReader::new(File::open(input.file.path())?).lines();
    let server = thread::spawn(move || {
        let mut socket = accept(&listener)?;
        for line in lines {
            socket.write(line?.into())?;
        }
        socket.close(None)?;
        // It stays open until the client has read everything.
        anyhow::Ok(socket)
    });
    let sample = measure(&database.command(url, args))?;
    server.join().map_err(|_| anyhow!("the feed's thread panicked"))??;
    database.check(&input.expected)?;
    Ok(sample)
}

pub(crate) fn backlog(database: &Database, handler: &str, options: &Options, report: &mut Report) -> Result<()> {
    let name = format!("{}, {handler}, feed", database.name);
    let input = Input::write(options.rows.unwrap_or(if handler == "batch" { 400_000 } else { 25_000 }), 0)?;
    let mut job = || load(database, &input, &[handler, "feed-job"]);
    let mut by_hand = || load(database, &input, &[handler, "feed-loop"]);
    let [job, by_hand] = interleave(options.rounds, [("job", &mut job), ("loop", &mut by_hand)])?;
    report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), 0.9);
    report.at_most(&format!("{name}, peak MiB"), job.peak_mib, 64.0);
    if handler == "batch" {
        let larger = load(database, &Input::write(input.records * 10, 0)?, &[handler, "feed-job"])?;
        report.at_most(&format!("{name}, peak MiB at ten times the backlog"), larger.peak_mib, job.peak_mib * 1.1);
    }
    Ok(())
}

/// The cost of a commit, at 1,000 records a second on a slow network.
pub(crate) fn commits(database: &Database, options: &Options, report: &mut Report) -> Result<()> {
    let mut latencies = Vec::new();
    let mut trips = Vec::new();
    for round in 1..=options.rounds {
        let (job_ms, job_trips) = live(database, "feed-prompt")?;
        let (loop_ms, loop_trips) = live(database, "feed-loop")?;
        eprintln!(
            "round {round}: job {job_ms:.1} ms and {job_trips:.2} round trips, loop {loop_ms:.1} ms and {loop_trips:.2}"
        );
        latencies.push(job_ms / loop_ms);
        trips.push(job_trips.round() - loop_trips.round());
    }
    report.at_most(&format!("{}, p50 relative to the loop", database.name), median(latencies), 1.2);
    report.at_most(&format!("{}, additional round trips per commit", database.name), median(trips), 0.0);
    Ok(())
}

/// The median latency in milliseconds, and the requests per commit on all connections.
fn live(database: &Database, mode: &str) -> Result<(f64, f64)> {
    database.reset();
    let (listener, url) = listen()?;
    let (meter, mut command) = database.metered(ROUND_TRIP)?;
    let _program = Background(command.args([&url, "batch", mode]).stdout(Stdio::null()).spawn()?);
    let mut socket = accept(&listener)?;
    let mut stream = Stream::new(database, INTERVAL, move |line| Ok(socket.send(line.into())?))?;
    stream.send(LIVE_RECORDS / 10)?;
    meter.take();
    stream.commits = 0;
    let latencies = stream.send(LIVE_RECORDS)?;
    let requests = meter.take().iter().filter(|piece| piece.side == Side::Caller).count();
    stream.check(database)?;
    Ok((median(latencies), requests as f64 / f64::from(stream.commits)))
}
