//! A program with its own consumer loop.

use ratified::{BoxError, JobSink, RuntimeError, prelude::JobSinkExt as _};

use super::{JobSpec, Row, RowSink, Workload};

pub(super) async fn run<S: RowSink>(job: &Workload, sink: S) -> Result<(), BoxError> {
    let Workload { spec, control } = job.clone();
    let mut named = JobSink::named(spec.sink_name(), sink);
    if let Some(dir) = spec.durable_dir() {
        named = named.durable_dir(dir);
    }
    let named = if spec.has_no_disk { named.state_in_destination() } else { named };
    let named = if let Some(dir) = &spec.state_dir {
        let is_first = spec.needs_first_start();
        named
            .state_dir(dir)
            .sink_options(move |options| options.first_start(is_first).on_point(move |point| control.point(point)))
    } else if spec.has_no_disk {
        named.sink_options(move |options| options.on_point(move |point| control.point(point)))
    } else {
        let job = job.clone();
        named.coordinator_api(spec.coordinator()?).sink_options(move |options| job.options(options))
    };
    let mut sink =
        if spec.opens_from_destination { named.open_from_destination().await? } else { named.open().await? };
    while let Err(error) = copy(&spec, &mut sink).await {
        if !error.is_temporary() {
            let _ = sink.close().await;
            return Err(error.into());
        }
        sink.reopen().await?;
    }
    Ok(sink.close().await?)
}

async fn copy<S: RowSink>(spec: &JobSpec, sink: &mut JobSink<S>) -> Result<(), RuntimeError> {
    let mut next: u64 = sink.committed_position()?.unwrap_or(0);
    while next < spec.records {
        let end = spec.records.min(next + spec.per_txn);
        for n in next..end {
            sink.write(Row::new(n).into()).await?;
        }
        sink.commit_position(&end).await?;
        next = end;
    }
    sink.flush_commits().await
}
