//! Reads each file of a directory, a glob or a bucket once, and remembers which ones it has finished.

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
