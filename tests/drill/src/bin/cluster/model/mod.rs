//! The system under test, a cluster of coordinators that store their state in etcd, and its workload.
//!
//! * `cluster.rs`: three etcd members and three coordinators.
//! * `node.rs`: one coordinator process. TCP proxies and an adjustable clock let the test inject faults into it.
//! * `job.rs`: a job that writes consecutive numbers to files, so that lost or duplicated output is evident.
//! * `prober.rs`: clients that commit in a loop, and measure how long each commit takes. The coordinators divide their
//!   clients into partitions, and the prober has one client in each.

mod cluster;
mod job;
mod node;
mod prober;

pub(crate) use self::{
    cluster::{CLUSTER_SIZE, Cluster, RECOVERY_TIMEOUT},
    job::CountingJob,
    node::{Node, NodeArgs},
    prober::{ProbeCounts, Prober},
};
