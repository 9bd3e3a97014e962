//! A record wakes a job that has found its topic idle.

use std::time::Duration;

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{CustomSource, Job, Read, Source, SourceCapabilities},
    spi::SourceHooks,
    testkit::MemorySink,
};
use ratified_kafka::{KafkaMessage, KafkaSource, spi::KafkaPosition};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::harness::{Cluster, TIMEOUT};

/// After an idle read, only a wake-up makes the job read again.
struct NeverPolled {
    inner: KafkaSource,
    is_idle: watch::Sender<bool>,
}

#[async_trait]
impl Source for NeverPolled {
    type Record = KafkaMessage;
    type Position = KafkaPosition;

    async fn seek(&mut self, position: Option<&KafkaPosition>) -> Result<(), Cause> {
        self.inner.seek(position).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<KafkaMessage>, Cause> {
        let read = self.inner.read(max_records).await?;
        self.is_idle.send_replace(matches!(read, Read::Idle));
        Ok(read)
    }

    fn position(&self) -> KafkaPosition {
        self.inner.position()
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.inner.capabilities().poll_interval(Duration::from_secs(3600))
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<KafkaPosition> {
        self.inner.hooks()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_record_wakes_an_idle_job() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("wakeups", 3, &[]);
    let is_idle = watch::Sender::new(false);
    let inner = KafkaSource::new(cluster.connection(), &topic, &topic).unwrap();
    let sink = MemorySink::<u64>::new().direct_commit(true);
    let source = CustomSource::new(NeverPolled { inner, is_idle: is_idle.clone() });
    let job = Job::named("woken").source(source).map(|_| 1).sink(sink.clone()).state_in_destination();
    let job = job.checkpoint_interval(Duration::from_millis(1)).stop_on_signals(false);
    let stop = job.stop_handle();
    let running = tokio::spawn(job.run());
    let send_all = async {
        for count in 1..=6 {
            is_idle.subscribe().wait_for(|is_idle| *is_idle).await.unwrap();
            cluster.put(&topic, i32::try_from(count % 3).unwrap(), "key", "value");
            while sink.visible().len() < count {
                sleep(Duration::from_millis(10)).await;
            }
        }
    };
    timeout(TIMEOUT, send_all).await.unwrap();
    stop.stop();
    running.await.unwrap().unwrap();
}
