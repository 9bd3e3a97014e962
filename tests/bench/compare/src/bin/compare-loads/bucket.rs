//! CSV objects in SeaweedFS, against the same files in a directory.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::TcpStream,
    path::Path,
    process::Command,
    sync::Mutex,
    thread,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use ratified_compare::{
    Ratio, Report, Sample, interleave,
    loads::{Input, Shape},
    measure, output,
};
use ratified_servers::{SeaweedFs, proxy::Request};

/// Rows of payments in 5 MB.
const LARGE: usize = 37_000;
const UPLOADS: usize = 16;
const TOTALS: &str = "import glob, pyarrow.compute as pc, pyarrow.parquet as pq
ids = pq.read_table(glob.glob('out/*.parquet'), columns=['id'])['id']
print(len(ids), pc.sum(ids).as_py(), sep='|')";

struct BucketBench<'a> {
    job: &'a Path,
    server: SeaweedFs,
}

pub(crate) fn compare(job: &Path, rounds: u32, report: &mut Report) -> Result<()> {
    let site = BucketBench { job, server: SeaweedFs::start() };
    site.server.make_bucket("large");
    site.large_objects(rounds, report)
}

impl BucketBench<'_> {
    /// Uploads payments in parts, each with the header, and also writes them to `dir`.
    fn upload(&self, bucket: &str, objects: usize, rows: usize, dir: &Path) -> Result<Input> {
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
                let name = format!("{number:06}.csv");
                let text = format!("{header}\n{}\n", part.join("\n"));
                fs::write(dir.join(&name), &text)?;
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

    fn command(&self, mode: &str, path: &str) -> Command {
        let server = self.server.address();
        let mut command = Command::new(self.job);
        command.args([mode, "payments", path]).env("AWS_ENDPOINT", format!("http://{server}"));
        command.envs([("AWS_ACCESS_KEY_ID", "key"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_REGION", "us-east-1")]);
        command
    }

    /// Loads into a new local directory, and checks that with pyarrow.
    fn load(&self, mode: &str, path: &str, input: &Input) -> Result<Sample> {
        let dir = tempfile::tempdir()?;
        let sample = measure(self.command(mode, path).current_dir(&dir))?;
        let totals = output(Command::new(ratified_servers::python()).args(["-c", TOTALS]).current_dir(&dir))?;
        ensure!(totals == input.totals, "the output has {totals}, and the input {}", input.totals);
        Ok(sample)
    }

    fn large_objects(&self, rounds: u32, report: &mut Report) -> Result<()> {
        let dir = tempfile::tempdir()?;
        let input = self.upload("large", 200, LARGE, dir.path())?;
        let glob = format!("{}/*.csv", dir.path().display());
        let [bucket, directory] = interleave(
            rounds,
            [
                ("bucket", &mut || self.load("bucket", "s3://large/*.csv", &input)),
                ("directory", &mut || self.load("directory", &glob, &input)),
            ],
        )?;
        report.ratio("200 objects of 5 MB, against a directory", Ratio::of_speeds(&bucket, &directory), 0.8);
        report.at_most("200 objects of 5 MB, peak MiB", bucket.peak_mib, 192.0);
        Ok(())
    }
}
