//! Release e223ad2 has neither jobs without a disk nor the cases of later releases.

use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource},
};

pub(super) async fn run(case: &str) {
    panic!("release e223ad2 does not support the case named-{case}");
}

pub(super) fn without_disk<J: JobSource, S: TwoPhaseSink>(_: JobBuilder<J, S>) -> JobBuilder<J, S> {
    panic!("release e223ad2 cannot keep a job's state in its destination");
}
