//! Release fc7afd28 lacks the cases of later releases.

pub(super) async fn run(case: &str) {
    panic!("release fc7afd28 does not support the case named-{case}");
}
