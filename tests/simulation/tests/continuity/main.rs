//! Models of the protocol by which a job keeps its position and its destination in step.
#![allow(clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod commit_record;
mod direct_commit;
