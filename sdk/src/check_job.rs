//! The test of a user's job, which needs the embedded coordinator.

use std::fmt::Debug;

use ratified_runtime::{
    job::{JobBuilder, JobSource, RunError},
    spi::{JobOutput, check_job_with},
    testkit::MemorySink,
};

/// Tests a job without servers, and returns its output.
///
/// The job runs once without interruption. It then runs again for each step of a commit, and crashes at that step of
/// every checkpoint. All runs must write the same records and dead letters, in any order.
///
/// `build` stands for the start of a process, and is called again after each crash. Give it a source that ends, and end
/// it with the given sink. The test replaces the coordinator, `state_dir` or `state_in_destination`, and the
/// dead-letter sink, so the function that builds the production job will do. Timers fire only at the end of the input.
///
/// ```
/// use ratified::{prelude::*, testkit::check_job};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), RunError> {
/// let output = check_job(|sink| {
///     Job::named("totals")
///         .source(MemorySource::new([5, 7, 1]))
///         .stateful(State::version(1), |total: &mut u64, cents, emit| {
///             *total += cents;
///             emit.push(*total);
///             Ok(())
///         })
///         .sink(sink)
/// })
/// .await?;
/// assert_eq!(output.records, [5, 12, 13]);
/// # Ok(())
/// # }
/// ```
///
/// With up to 500 inputs, one run restarts after every input. The other runs take 12 checkpoints.
///
/// # Errors
/// The job failed, or wrote something else after a crash. The message shows the difference.
pub async fn check_job<J, R>(
    build: impl Fn(MemorySink<R>) -> JobBuilder<J, MemorySink<R>>,
) -> Result<JobOutput<R>, RunError>
where
    J: JobSource,
    R: Clone + PartialEq + Debug + Send + 'static,
{
    check_job_with(crate::state_dir::LAUNCHER, build).await
}
