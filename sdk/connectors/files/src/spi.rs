//! What the connectors of this project and its tests need besides the public API. **Nothing here is promised.**

pub use crate::{
    Bucket, BucketObject,
    bytes::{
        binary_format::{RowLayout, RowSummary},
        encoding::UnknownEncoding,
    },
    lines::source::{BadLine, Line, LineFault},
    records::{
        path_columns::{FolderColumn, folder_columns},
        record::FileRecord,
    },
    sink::{committer::FileCommitter, config::FileSinkTuning, disk::FileStep, handle::FileHandle, writer::FileWriter},
    sources::row_files::RowFile,
};
