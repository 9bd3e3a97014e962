//! Release 35a2bae has no `Job::named`.

pub(crate) async fn run(case: &str) {
    panic!("release 35a2bae does not support the case named-{case}");
}
