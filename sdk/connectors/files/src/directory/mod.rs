//! Reads each file of a directory, a glob or a bucket once, and remembers which ones it has finished.
//!
//! The reader lists the files, compares the listing with the finished ones, and *visits* each file that is new or has
//! changed: it reads the unread part. Each visit leaves an *entry*, which records how far the file was read. Entries
//! are part of the job's position, so they commit together with the output. A change shows in a file's *stamp*, a hash
//! of its metadata. The stamp's upper half is the file's *identity*, which survives a rename. A *fresh* file may still
//! be written, and any other has *settled*. A *generation* is a file that a log was rotated to.
//!
//! Only a checksum proves that a file has the bytes that were read, and `Files::starts_with` tests it. An error
//! `is_moved` if the path has lost those bytes. It `is_of_one_file` if other files can still be read, so that this one
//! may be *set aside* until it changes.

// A file imports only from its own row and those below, and never in a cycle.
//
//   relocate, lag, replay, import   Operator commands and reports
//   reader                          The read loop
//   plan                            From a listing to visits and entries
//   successors                      Where a renamed, rotated or compressed file has gone
//   opening                         Starts or resumes a visit
//   files                           Opens and compares files, on a disk or in a bucket
//   bucket/{objects, listing}       Lists and downloads objects
//   index                           The entries that do not fit in a position
//   listing                         Which files a path or a glob selects
//   settings                        The source's options
//   finished, journal, rewrite      The entries in memory, the uncommitted visits, and the rules for replaced files
//   pages, the rest of bucket/      The state store, and requests to a bucket
//   found                           A listed file and its stamp. It takes `BucketObject` from bucket/mod.rs
//   position, sample                The stored formats

pub(crate) mod bucket;
pub(crate) mod files;
pub(crate) mod finished;
pub(crate) mod found;
pub(crate) mod import;
pub(crate) mod index;
pub(crate) mod journal;
pub(crate) mod lag;
pub(crate) mod listing;
pub(crate) mod opening;
pub(crate) mod pages;
pub(crate) mod plan;
pub(crate) mod position;
pub(crate) mod reader;
pub(crate) mod relocate;
pub(crate) mod replay;
pub(crate) mod rewrite;
pub(crate) mod sample;
pub(crate) mod settings;
pub(crate) mod successors;

pub use self::{
    bucket::{Bucket, BucketObject, MAX_BUCKET_OBJECTS},
    position::DirectoryPosition,
    rewrite::OnRewrite,
};
use crate::error::Result;
