//! Topics in a local log or in NATS.

use ratified::{
    BoxError,
    topic::{
        LocalLog, Topic, TopicSink,
        nats::{Durability, NatsLog},
    },
};
use ratified_crash::job::Workload;

pub(super) async fn sink(job: &Workload, part: &'static str, nats: Option<&str>) -> Result<TopicSink, BoxError> {
    Ok(open(job, part, nats).await?.sink())
}

pub(super) async fn open(job: &Workload, part: &str, nats: Option<&str>) -> Result<Topic, BoxError> {
    let topic = match nats {
        Some(url) => {
            Topic::new(NatsLog::builder(url, job.spec.location(part).parse()?, Durability::SyncAlways).connect().await?)
        }
        None => Topic::new(LocalLog::open(job.spec.dir.join(part)).await?),
    };
    Ok(topic?)
}
