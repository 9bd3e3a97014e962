//! Release 6a97d1f has neither direct commits nor job commands.

use ratified::{
    Point, TwoPhaseSink,
    job::{JobBuilder, JobSource},
};

use crate::{coordinator, kill_hook};

pub(super) async fn run(case: &str) {
    panic!("release 6a97d1f does not support the case named-{case}");
}

pub(super) fn observer(skip: usize) -> impl Fn(Point) {
    kill_hook(skip, [Point::PreCommitted, Point::Decided, Point::Applied])
}

pub(super) async fn launch<J: JobSource, S: TwoPhaseSink>(job: JobBuilder<J, S>) {
    job.coordinator_api(coordinator()).run().await.unwrap();
}
