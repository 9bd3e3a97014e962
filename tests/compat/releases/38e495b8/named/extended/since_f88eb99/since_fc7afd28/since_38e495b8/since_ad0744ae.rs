//! Release 38e495b8 lacks the cases of later releases.

pub(super) use ratified::prelude::SqlxSink as SqlSink;

pub(super) async fn run(case: &str) {
    panic!("release 38e495b8 does not support the case named-{case}");
}
