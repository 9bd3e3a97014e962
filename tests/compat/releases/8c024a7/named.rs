//! Release 8c024a7 has no `Job::named`.

pub(crate) async fn run(case: &str) {
    panic!("release 8c024a7 does not support the case named-{case}");
}
