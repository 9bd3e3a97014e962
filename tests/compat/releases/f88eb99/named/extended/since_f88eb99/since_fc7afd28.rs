//! Release f88eb99 lacks the cases of later releases.

pub(super) async fn run(case: &str) {
    panic!("release f88eb99 does not support the case named-{case}");
}
