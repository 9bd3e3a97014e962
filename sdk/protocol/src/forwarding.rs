//! The HTTP headers with which coordinators of a cluster forward a request to the owner of its partition.
//!
//! A coordinator forwards a request at most once, with `Ratified-Hops`, `Ratified-Partition` and `Ratified-Caller`. A
//! recipient that does not own the partition returns 503 with `Ratified-Not-Owner`. `GET /v1/cluster` shows the owners.
//!
//! A request that finds no owner returns 503 `COORDINATOR_LOADING` and was not applied. After 503
//! `STORAGE_UNAVAILABLE`, it may have been applied. The audit feed merges the partitions' records of one action into
//! one row.

/// Response header: the URL of the coordinator that owns the client's partition. Later requests may go there directly.
pub const OWNER_HEADER: &str = "ratified-owner";
/// Request header: the forwarding count. A request that has it is never forwarded again.
pub const HOPS_HEADER: &str = "ratified-hops";
/// Request header: the partition that a forwarded request is for.
pub const PARTITION_HEADER: &str = "ratified-partition";
/// Repeatable request header: the original caller's address (`addr:`) and certificate names (`uri:`, `dns:`). Trusted
/// only from a coordinator that presented a peer certificate.
pub const CALLER_HEADER: &str = "ratified-caller";
/// Header of a 503 response: the request was forwarded to a coordinator that is not the owner, and had no effect.
pub const NOT_OWNER_HEADER: &str = "ratified-not-owner";
