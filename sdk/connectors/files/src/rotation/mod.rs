//! Finds where a log has gone after a rotation, and reads on from there. A *generation* of a log is one of the files
//! that it was rotated to, such as `app.log.1`.
//!
//! `follow.rs` and `generations.rs` do this for the one file of a `FileSource`. A `DirectorySource` has a listing to
//! search, so it uses the same `names.rs` in `directory/successors.rs`, and in `directory/opening.rs` for a file that
//! is rotated while it is being read.
//!
//! An error `is_moved` if the path has lost the bytes that were read. `Kinship` grades how well a name marks a
//! generation: `Named` suffices, while `Likely` and `Unrelated`, which compare greater, need more evidence.

pub(crate) mod edits;
pub(crate) mod follow;
pub(crate) mod generations;
pub(crate) mod names;
pub(crate) mod replaced;
pub(crate) mod sampling;
