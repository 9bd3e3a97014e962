//! A job and a hand-written loop on a WebSocket, with one payment in each message.

use std::{
    fmt,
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

use crate::{
    database::Database,
    input::{Defects, Input},
    latency::{Stream, p99},
};

const ROUND_TRIP: Duration = Duration::from_millis(2);
const INTERVAL: Duration = Duration::from_millis(1);
/// Ten seconds of the stream.
const LIVE_RECORDS: u64 = 10_000;
const WARM_UP_RECORDS: usize = 200;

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
    let input = Input::for_a_round(options, Defects::default(), |input| load(database, input, &[handler, "feed-job"]))?;
    let mut job = || load(database, &input, &[handler, "feed-job"]);
    let mut by_hand = || load(database, &input, &[handler, "feed-loop"]);
    let [job, by_hand] = interleave(options.rounds, [("job", &mut job), ("loop", &mut by_hand)])?;
    let target = if handler == "batch" { 1.0 } else { 0.97 };
    report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), target);
    report.at_most(&format!("{name}, peak MiB"), job.peak_mib, 64.0);
    if handler == "batch" {
        let smaller = load(database, &Input::write(input.records / 10, Defects::default())?, &[handler, "feed-job"])?;
        println!("{name}, peak MiB at a tenth of the backlog: {:.0}", smaller.peak_mib);
    }
    Ok(())
}

/// The cost of a commit, at 1,000 records a second on a slow network.
pub(crate) fn commits(database: &Database, options: &Options, report: &mut Report) -> Result<()> {
    let records = usize::try_from(options.rows.unwrap_or(LIVE_RECORDS))?;
    let mut rounds = Vec::new();
    for round in 1..=options.rounds {
        let job = live(database, "feed-prompt", records)?;
        let by_hand = live(database, "feed-loop", records)?;
        eprintln!("round {round}/{}: job {job}; loop {by_hand}", options.rounds);
        rounds.push((job, by_hand));
    }
    let name = database.name;
    let relative =
        |figure: fn(&Live) -> f64| Ratio::of(rounds.iter().map(|(job, by_hand)| figure(job) / figure(by_hand)));
    report.cost(&format!("{name}, p50 relative to the loop"), relative(|run| run.p50_ms), 1.1);
    report.cost(&format!("{name}, p99 relative to the loop"), relative(|run| run.p99_ms), 1.5);
    let trips = rounds.iter().map(|(job, by_hand)| job.round_trips.round() - by_hand.round_trips.round());
    report.at_most(&format!("{name}, additional round trips per commit"), median(trips), 0.0);
    Ok(())
}

/// One run on a live stream.
struct Live {
    p50_ms: f64,
    p99_ms: f64,
    /// Per commit, on all connections.
    round_trips: f64,
}

impl fmt::Display for Live {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {:.1} ms, p99 {:.1} ms, {:.2} round trips", self.p50_ms, self.p99_ms, self.round_trips)
    }
}

fn live(database: &Database, mode: &str, records: usize) -> Result<Live> {
    database.reset();
    let (listener, url) = listen()?;
    let (meter, mut command) = database.metered(ROUND_TRIP)?;
    let _program = Background(command.args([&url, "batch", mode]).stdout(Stdio::null()).spawn()?);
    let mut socket = accept(&listener)?;
    let mut stream = Stream::new(database, INTERVAL, move |line| Ok(socket.send(line.into())?))?;
    stream.send(WARM_UP_RECORDS)?;
    meter.take();
    stream.commits = 0;
    let latencies = stream.send(records)?;
    let requests = meter.take().iter().filter(|piece| piece.side == Side::Caller).count();
    stream.check(database)?;
    let round_trips = requests as f64 / f64::from(stream.commits);
    Ok(Live { p99_ms: p99(&latencies)?, p50_ms: median(latencies), round_trips })
}
