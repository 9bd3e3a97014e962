//! What must hold in every run. The first violation ends the run.
//!
//! | When | Module | Checks |
//! |---|---|---|
//! | At each HTTP response | [`responses`] | The coordinator never contradicts an earlier response |
//! | At each call of the sink | `sink` | It applies only the reported outcome, and publishes no record twice |
//! | When a job fails | [`job_errors`] | An injected fault can explain the error |
//! | After the faults stop | [`convergence`] | All actors finish, and every record and outcome is applied |

pub mod convergence;
pub mod job_errors;
pub mod responses;
mod sink;
