//! Release ad0744ae lacks the cases of later releases.

pub(super) async fn run(case: &str) {
    panic!("release ad0744ae does not support the case named-{case}");
}
