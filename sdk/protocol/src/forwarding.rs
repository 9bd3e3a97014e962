//! The HTTP headers with which the coordinators of a cluster forward a request to the owner of its partition.
//!
//! Each client (a named writer, like Kafka's transactional id) belongs to one partition, and one coordinator at a time
//! owns that partition. `GET /v1/cluster` lists the owners.
//!
//! 1. A coordinator that is not the owner forwards the request, with `Ratified-Hops`, `Ratified-Partition` and
//!    `Ratified-Caller`. A request is forwarded at most once.
//! 2. If the recipient does not own the partition either, it returns 503 with `Ratified-Not-Owner`.
//! 3. If no owner is found, the caller gets 503 `COORDINATOR_LOADING`, and the request was not applied. After 503
//!    `STORAGE_UNAVAILABLE`, it may have been applied.
//!
//! An operator action, such as retiring a participant, can be forwarded to several partitions. Each partition records
//! the action, and the audit log shows these records as one entry.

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
