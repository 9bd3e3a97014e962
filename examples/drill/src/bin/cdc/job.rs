//! The supervised job that the crash test kills.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use clap::Args;
use ratified::{BoxError, Cause, Point, job::Job, sinks::composite::Composite};
use ratified_drill::{CommonArgs, Control, DrilledJob, KillPoint};
use ratified_postgres::{
    CopyRow, Database, MirrorSink, PgRecord, PostgresSink, Table,
    cdc::{CdcSource, Change, Operation, Value},
};
use tokio::sync::watch;

use crate::load::{ENOUGH, STOPPED};

pub(crate) const SNAPSHOT_READ: KillPoint = KillPoint::new("read", "reading the snapshot");
pub(crate) const SNAPSHOT_MIRRORED: KillPoint = KillPoint::new("mirrored", "writing the snapshot to the mirror");
pub(crate) const SNAPSHOT_LOGGED: KillPoint = KillPoint::new("logged", "writing the snapshot to the log");
const ROWS_PER_POINT: u64 = 5000;
/// A process that survives this many commits ends the pass.
const COMMITS: u32 = 12;
const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Args)]
pub(crate) struct JobArgs {
    #[arg(long)]
    source: String,
    #[arg(long)]
    target: String,
    /// The directory of the files that end the load.
    #[arg(long)]
    signals: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

struct Entry(Change);

impl PgRecord for Entry {
    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause> {
        let (change, table) = (&self.0, &self.0.table().name);
        let history = change.after().filter(|_| table == "pgbench_history").map(|row| {
            let texts = row.values().filter_map(|value| if let Value::Text(text) = value { Some(text) } else { None });
            texts.collect::<Vec<_>>().join(" ")
        });
        row.value(change.commit_lsn().as_u64()).value(change.index());
        row.value(format_args!("{:?}", change.operation())).text(table).optional(history);
        Ok(())
    }
}

/// Copies changes, and passes a kill point regularly during the snapshot.
fn passing(control: &Arc<Control>, point: KillPoint) -> impl Fn(&Change) -> Change + use<> {
    let control = control.clone();
    move |change| {
        if change.operation() == Operation::Snapshot && (change.index() + 1).is_multiple_of(ROWS_PER_POINT) {
            control.pass(point);
        }
        change.clone()
    }
}

impl JobArgs {
    pub(crate) async fn run(self) -> Result<(), BoxError> {
        let drilled = self.common.start().await?;
        if !self.signals.join(ENOUGH).exists() {
            self.mirror(&drilled, false).await?;
            fs::write(self.signals.join(ENOUGH), "")?;
        }
        while !self.signals.join(STOPPED).exists() {
            tokio::time::sleep(INTERVAL).await;
        }
        self.mirror(&drilled, true).await?;
        Ok(drilled.finish("done").await?)
    }

    async fn mirror(&self, drilled: &DrilledJob, is_last: bool) -> Result<(), BoxError> {
        let source = CdcSource::new(&Database::new(&self.source)?, "bench", "drill")?.until_caught_up(is_last);
        let target = Database::new(&self.target)?;
        let log = Table::new("change_log", ["lsn", "index", "operation", "name", "new_row"])?;
        let log = PostgresSink::builder(target.clone(), [log]).name("log").build()?;
        let [read, mirrored, logged] =
            [SNAPSHOT_READ, SNAPSHOT_MIRRORED, SNAPSHOT_LOGGED].map(|point| passing(&drilled.control, point));
        let both = Composite::builder()
            .member("mirror", MirrorSink::new(&target, &source), move |change, out| out.push(mirrored(change)))
            .member("log", log, move |change, out| out.push(Entry(logged(change))))
            .build()?;
        let (points, (count, mut commits)) = (drilled.control.clone(), watch::channel(0));
        let on_point = move |point| {
            count.send_modify(|count| *count += u32::from(matches!(point, Point::Acked)));
            points.point(point);
        };
        let job = Job::named("drill")
            .source(source)
            .map(move |change| read(&change))
            .sink(drilled.sink(both))
            .coordinator_api(drilled.api.clone())
            .sink_options(move |options| options.on_point(on_point))
            .checkpoint_interval(INTERVAL);
        let stop = job.stop_handle();
        tokio::spawn(async move {
            if !is_last && commits.wait_for(|count| *count >= COMMITS).await.is_ok() {
                stop.stop();
            }
        });
        job.run().await?;
        Ok(())
    }
}
