//! The names of the clients that belong to a job.

use ratified_protocol::ClientName;

/// `None` if the job's name is too long.
pub(in crate::job) fn redrive_client(job: &ClientName) -> Option<ClientName> {
    format!("{job}.redrive").parse().ok()
}

/// Whether a client has the name of one of the job's partitions: `JOB.TOPIC-NUMBER`.
pub(in crate::job) fn is_partition_of(job: &ClientName, client: &ClientName) -> bool {
    let partition = client.as_str().strip_prefix(&format!("{job}.")).and_then(|rest| rest.rsplit_once('-'));
    partition.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
}
