//! What is asked of etcd stays within its default limits: 128 operations and 1.5 MiB a request.

/// Most compares, and most operations, of one transaction.
pub const MAX_TXN_OPERATIONS: usize = 100;

/// Most bytes of keys and values that a fold writes at once, unless one record alone has more.
pub const MAX_COMPACTION_TXN_BYTES: usize = 512 * 1024;

/// Least that `etcd_max_entry_bytes` may be: the largest record there is fits.
pub const MIN_ENTRY_BYTES: usize = 256 * 1024;

/// Most that `etcd_max_entry_bytes` may be, and what it is unless configured: a request of etcd has room for it.
pub const MAX_ENTRY_BYTES: usize = 1024 * 1024;

/// Records of the map that a load reads at once.
pub const MAP_PAGE: u32 = 500;

/// Entries of the log that a load reads at once. Most are short, and all of them together are no longer than a log may get before it is
/// folded: writes wait for that.
pub const LOG_PAGE: u32 = 256;

/// Target size of a page: half of the 4 MiB that early etcd 3.4 gateways can return. etcd limits a range only by key count,
/// so the count follows the sizes seen so far, and a page that is rejected as too large is retried with fewer keys.
pub const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// Cells that a fold reads at once: one may be as large as an entry.
pub const CELL_PAGE: usize = 32;

/// Most nodes of a cluster.
pub const MAX_MEMBERS: u32 = 1000;

/// Most partitions that one node claims and loads at the same time.
pub const MAX_LOADS_AT_ONCE: usize = 4;
