//! CSV objects in SeaweedFS, against the same files in a directory.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
    sync::Mutex,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use ratified_compare::{Background, Options, Ratio, Report, Sample, interleave, measure, output};
use ratified_servers::{
    SeaweedFs,
    proxy::{Meter, Request},
};

use crate::inputs::{Input, Shape};

/// Rows of payments in 5 MB, and in 2 kB.
const LARGE: usize = 37_000;
const SMALL: usize = 15;
const UPLOADS: usize = 16;
const TOTALS: &str = "import glob, pyarrow.compute as pc, pyarrow.parquet as pq
ids = pq.read_table(glob.glob('out/*.parquet'), columns=['id'])['id']
print(len(ids), pc.sum(ids).as_py(), sep='|')";

struct Site<'a> {
    job: &'a Path,
    server: SeaweedFs,
}

pub(crate) fn compare(job: &Path, options: &Options, report: &mut Report) -> Result<()> {
    let site = Site { job, server: SeaweedFs::start() };
    ["large", "small", "many", "out", "idle", "idle-out"].iter().for_each(|bucket| site.server.make_bucket(bucket));
    if options.runs("bucket") {
        site.large_objects(options.rounds, report)?;
        site.small_objects(options.rounds, report)?;
    }
    if options.runs("bucket-requests") {
        site.idle_minute(report)?;
        site.start_after_many(report)?;
    }
    Ok(())
}

/// The requests since the last call whose first line starts like this.
fn requests(meter: &Meter, starts: &[&str]) -> f64 {
    meter.take().iter().map(|piece| starts.iter().map(|start| piece.count(start)).sum::<usize>()).sum::<usize>() as f64
}

impl Site<'_> {
    /// Uploads payments in parts, each with the header, and also writes them to `dir`.
    fn upload(&self, bucket: &str, objects: usize, rows: usize, dir: Option<&Path>) -> Result<Input> {
        let input = Input::write(Shape::Payments, (objects * rows) as u64, None)?;
        let mut lines = BufReader::new(File::open(&input.path)?).lines();
        let header = lines.next().context("no header")??;
        let unsent = Mutex::new((0..objects, lines));
        let send = || {
            let server = TcpStream::connect(self.server.address())?;
            loop {
                let mut unsent = unsent.lock().map_err(|_| anyhow!("an upload has panicked"))?;
                let Some(number) = unsent.0.next() else { return Ok(()) };
                let part = unsent.1.by_ref().take(rows).collect::<Result<Vec<_>, _>>()?;
                drop(unsent);
                let (name, text) = (format!("{number:06}.csv"), format!("{header}\n{}\n", part.join("\n")));
                dir.iter().try_for_each(|dir| fs::write(dir.join(&name), &text))?;
                let response = Request::new("PUT", &format!("/{bucket}/{name}"), text).send_on(&server)?;
                ensure!(response.status == 200, "cannot upload {name}: {}", response.text());
                if number % 10_000 == 0 {
                    eprintln!("uploading object {number} of {objects}");
                }
            }
        };
        thread::scope(|scope| {
            let senders: Vec<_> = (0..UPLOADS).map(|_| scope.spawn(send)).collect();
            senders.into_iter().try_for_each(|sender| sender.join().map_err(|_| anyhow!("an upload has panicked"))?)
        })?;
        Ok(input)
    }

    fn command(&self, server: SocketAddr, mode: &str, paths: &[&str]) -> Command {
        let mut command = Command::new(self.job);
        command.args([mode, "payments"]).args(paths).env("AWS_ENDPOINT", format!("http://{server}"));
        command.envs([("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_REGION", "us-east-1")]);
        command
    }

    /// Loads into a new local directory, and checks that with pyarrow.
    fn load(&self, server: SocketAddr, mode: &str, path: &str, input: &Input) -> Result<Sample> {
        let dir = tempfile::tempdir()?;
        let sample = measure(self.command(server, mode, &[path]).current_dir(&dir))?;
        let totals = output(Command::new(ratified_servers::python()).args(["-c", TOTALS]).current_dir(&dir))?;
        ensure!(totals == input.totals, "the output has {totals}, and the input {}", input.totals);
        Ok(sample)
    }

    fn large_objects(&self, rounds: u32, report: &mut Report) -> Result<()> {
        let (dir, server) = (tempfile::tempdir()?, self.server.address());
        let input = self.upload("large", 200, LARGE, Some(dir.path()))?;
        let glob = format!("{}/*.csv", dir.path().display());
        let [bucket, directory] = interleave(
            rounds,
            [
                ("bucket", &mut || self.load(server, "bucket", "s3://large/*.csv", &input)),
                ("directory", &mut || self.load(server, "directory", &glob, &input)),
            ],
        )?;
        report.ratio("200 objects of 5 MB, against a directory", Ratio::of_speeds(&bucket, &directory), 0.8);
        report.at_most("200 objects of 5 MB, peak MiB", bucket.peak_mib, 192.0);
        Ok(())
    }

    fn small_objects(&self, rounds: u32, report: &mut Report) -> Result<()> {
        let input = self.upload("small", 5000, SMALL, None)?;
        let meter = Meter::start(self.server.address(), Duration::from_millis(20));
        let mut load = || self.load(meter.address(), "bucket", "s3://small/*.csv", &input);
        let [sample] = interleave(rounds, [("5,000 objects", &mut load)])?;
        report.at_least("objects of 2 kB per second, with 20 ms per request", 5000.0 / sample.seconds, 200.0);
        Ok(())
    }

    fn start_after_many(&self, report: &mut Report) -> Result<()> {
        self.upload("many", 100_000, 1, None)?;
        let run = |server| measure(&self.command(server, "diskless", &["s3://many/*.csv", "s3://out"]));
        eprintln!("loading 100,000 objects");
        eprintln!("{}", run(self.server.address())?.stdout);
        let meter = Meter::start(self.server.address(), Duration::ZERO);
        let start = run(meter.address())?;
        ensure!(start.stdout.contains(": 0 records read"), "{}", start.stdout);
        report.at_most("requests of a start after 100,000 objects", requests(&meter, &[" HTTP/1.1\r\n"]), 299.0);
        report.at_most("peak MiB of that start", start.peak_mib, 128.0);
        Ok(())
    }

    fn idle_minute(&self, report: &mut Report) -> Result<()> {
        self.upload("idle", 999, 1, None)?;
        let (meter, paths) =
            (Meter::start(self.server.address(), Duration::ZERO), ["s3://idle/*.csv", "s3://idle-out"]);
        measure(&self.command(meter.address(), "diskless", &paths))?;
        let _job = Background(self.command(meter.address(), "follow", &paths).stdout(Stdio::null()).spawn()?);
        thread::sleep(Duration::from_secs(5));
        meter.take();
        thread::sleep(Duration::from_secs(60));
        report.at_most("requests of the source in an idle minute", requests(&meter, &[" /idle?", " /idle/"]), 10.0);
        Ok(())
    }
}
