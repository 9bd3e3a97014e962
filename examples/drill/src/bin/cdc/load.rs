//! pgbench on the source, and a reader that checks balances on the target.

use std::{
    fs, io,
    path::Path,
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::Duration,
};

use ratified_drill::{DrillError, of_subject};
use ratified_servers::Postgres;

/// The job creates this file to end the load.
pub(crate) const ENOUGH: &str = "enough";
/// The load creates this file after its last transaction.
pub(crate) const STOPPED: &str = "stopped";
const READ_PAUSE: Duration = Duration::from_millis(100);
/// Returns no row while the target is empty.
const BALANCES: &str = "SELECT (accounts = 100000 AND a = b AND b = t AND t = coalesce(h, 0)) IS TRUE FROM \
     (SELECT count(*) AS accounts, sum(abalance) AS a FROM pgbench_accounts) AS a, \
     (SELECT sum(bbalance) AS b FROM pgbench_branches) AS b, (SELECT sum(tbalance) AS t FROM pgbench_tellers) AS t, \
     (SELECT sum(delta) AS h FROM pgbench_history) AS h WHERE coalesce(a, b, t, h) IS NOT NULL";

/// Both threads end when this is dropped.
pub(crate) struct Load {
    stops: [Sender<()>; 2],
    writer: JoinHandle<io::Result<()>>,
    reader: JoinHandle<io::Result<Vec<bool>>>,
}

impl Load {
    /// Both programs fail while their server is down, and are then run again.
    pub(crate) fn start(dir: &Path, source: &str, target: &str, rate: u32) -> Self {
        let (mut pgbench, mut psql, dir) = (Postgres::program("pgbench"), Postgres::program("psql"), dir.to_owned());
        pgbench.args(["--no-vacuum", "--client=2", "--time=1", "--rate", &rate.to_string(), source]);
        psql.args(["-XAtc", BALANCES, target]);
        let ((stop_writer, writes), (stop_reader, reads)) = (mpsc::channel(), mpsc::channel());
        let writer = thread::spawn(move || {
            while !dir.join(ENOUGH).exists() && writes.recv_timeout(READ_PAUSE / 5) == Err(RecvTimeoutError::Timeout) {
                pgbench.output()?;
            }
            fs::write(dir.join(STOPPED), "")
        });
        let reader = thread::spawn(move || {
            let mut results = Vec::new();
            while reads.recv_timeout(READ_PAUSE) == Err(RecvTimeoutError::Timeout) {
                results.extend(psql.output()?.stdout.first().map(|result| *result == b't'));
            }
            Ok(results)
        });
        Self { stops: [stop_writer, stop_reader], writer, reader }
    }

    /// Whether the balances agreed, for each read.
    pub(crate) fn finish(self) -> Result<Vec<bool>, DrillError> {
        drop(self.stops);
        match (self.writer.join(), self.reader.join()) {
            (Ok(written), Ok(read)) => written.and(read).map_err(of_subject),
            _ => Err(of_subject("a load thread panicked")),
        }
    }
}
