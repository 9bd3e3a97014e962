//! Mistakes that authors of sinks make.

/// One deviation from the correct sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Takes a missing staged file as proof of a commit.
    AlreadyWithoutProof,
    /// Does nothing in an abort without a handle.
    AbortNeedsHandle,
    /// Links the staged file into the output in `pre_commit`.
    PublishesInPreCommit,
    /// Names files by the transaction id alone.
    IgnoresClient,
    /// Discards the error of a failed write.
    SwallowsWriteErrors,

    /// Keeps the rows in a static until the commit.
    StagingInMemory,
    /// Appends the rows to one file, and remembers the commit in a static.
    MarkerInMemory,
    /// Lists the transactions that a static remembers.
    ListsFromMemory,
    /// Aborts only the transactions that a static remembers.
    AbortsFromMemory,
    /// Returns a handle that is a key into a static.
    HandleIntoMemory,
    /// Leaves the last rows in a `BufWriter`, which flushes on drop.
    NeverFlushes,
    /// Numbers its output files with a static counter.
    CountsFilesInMemory,
    /// Notes a commit in the committer before performing it, to skip repeats.
    CachesCommitEarly,

    /// Appends the rows to one file, then writes a marker.
    AppendsBeforeMarker,
    /// Writes a marker, then appends the rows to one file.
    MarksBeforeAppend,
    /// Reads and removes the staged file, then publishes the rows.
    RemovesStagedFirst,
    /// Copies the staged file to its final name, whose existence is the proof.
    CopiesToFinalName,
    /// Publishes one file per row, and takes the first file as proof of all.
    TrustsFirstPart,
    /// Keeps rows and markers in one file, which it overwrites in place.
    RewritesInPlace,
    /// Locks by creating a file, which a crash leaves behind.
    LeavesLockFile,
    /// Links and then unlinks the staged file, and does not clean up on a retry.
    LeavesStagedCopy,
    /// Writes a manifest in place, and cannot list transactions while one is incomplete.
    TearsManifest,
    /// Writes a tombstone before removing the rows, and skips an abort that has one.
    TombstoneBeforeRemoval,

    /// Takes the contents of borrowed records and leaves empty ones.
    EmptiesBorrowedRecords,
    /// Stages the records that it should only check.
    CheckRecordStages,
    /// Stages a batch up to its invalid record.
    KeepsPartOfRejectedBatch,
    /// Declares `can_undo` and removes nothing.
    UndoDoesNothing,
    /// Keeps the claims of all clients together.
    SharesClaims,
}
