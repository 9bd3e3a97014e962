//! Size limits. They keep each request within etcd's defaults of 128 operations and 1.5 MiB.
//!
//! Each partition has a log of changes in etcd. Compaction copies the latest value of each record from the log to a key
//! range called the *map*, where a *cell* packs several records of one client into one value. A new owner *loads* a
//! partition by reading its map and its log, one page at a time.

/// The maximum number of compares, and of operations, in one etcd transaction.
pub const MAX_TXN_OPERATIONS: usize = 100;

/// The maximum size of the keys and values in one write of a log compaction. A larger record is written alone.
pub const MAX_COMPACTION_TXN_BYTES: usize = 512 * 1024;

/// The highest and default value of the setting `etcd_max_entry_bytes`. A log entry of this size fits in one etcd
/// request.
pub const MAX_ENTRY_BYTES: usize = 1024 * 1024;

/// The maximum number of compacted records per read while a partition is loaded.
pub(crate) const MAP_PAGE: u32 = 500;

/// The maximum number of log entries per read while a partition is loaded.
///
/// Most entries are short. Their total size is bounded too, because appends wait for compaction when the log is long.
pub(crate) const LOG_PAGE: u32 = 256;

/// The target size of a page: half of the 4 MiB that the HTTP/JSON gateway of early etcd 3.4 releases can return.
///
/// etcd limits a range only by key count, so the count follows the sizes seen so far. A page that is rejected as too
/// large is retried with fewer keys.
pub const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// The maximum number of [cells](crate::schema::Cell) per read during a log compaction. It is small because one cell
/// can be as large as a log entry.
pub(crate) const CELL_PAGE: usize = 32;

/// The maximum number of nodes in a cluster.
pub(crate) const MAX_MEMBERS: u32 = 1000;

/// The maximum number of partitions that one node takes over and loads concurrently.
pub(crate) const MAX_LOADS_AT_ONCE: usize = 4;
