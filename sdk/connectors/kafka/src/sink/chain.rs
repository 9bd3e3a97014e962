//! A direct writer's producer and last commit marker, which pass from one [session](super::session) to the next.

use std::{collections::BTreeMap, mem, time::Instant};

use ratified_runtime::SinkError;

use super::{
    config::Settings, link::Link, outputs::Outputs, proof::Marker, read_back, reader::Reader,
    transactional::Transactional,
};

/// The part of a session that outlives its writer. A search for dead letters uses many writers.
pub(super) struct ProducerState {
    pub(crate) producer: Transactional,
    pub(crate) marker: Marker,
    pub(crate) markers_id: String,
    /// The end of the marker's partition, as far as the last commit knew it.
    pub(crate) markers_end: i64,
    /// When the topics were last found to have all commits.
    pub(crate) checked_at: Instant,
    /// The number of partitions that the producer knows in each topic.
    pub(crate) partitions: BTreeMap<String, i32>,
}

impl ProducerState {
    /// Takes the producer and the marker of a link that has fenced. Lost output is an error only with `needs_outputs`,
    /// which is set if the runtime expects an earlier commit.
    pub(crate) fn take_from(
        link: &mut Link,
        settings: &Settings,
        reader: &Reader,
        needs_outputs: bool,
    ) -> Result<Self, SinkError> {
        let mut marker = link.log.state.marker.clone();
        // A loss that an operator has accepted must not return in the next marker.
        let verified = mem::take(&mut marker.outputs).verify(reader, &settings.topics);
        let read_back = |outputs| read_back::check(settings, &outputs, |_| true).map(|()| outputs);
        marker.outputs = match verified.and_then(read_back) {
            Err(error) if error.is_lost() && !needs_outputs => Outputs::default(),
            verified => verified?,
        };
        Ok(Self {
            marker,
            markers_id: reader.identity(&settings.markers())?,
            markers_end: link.log.state.read_to(),
            checked_at: Instant::now(),
            partitions: BTreeMap::new(),
            producer: link.take_producer().ok_or_else(closed)?,
        })
    }

    /// Fails if a topic was recreated or truncated since the last commit.
    pub(crate) fn check(&mut self, settings: &Settings, reader: &Reader) -> Result<(), SinkError> {
        self.marker.outputs.clone().verify(reader, &settings.topics)?;
        if reader.identity(&settings.markers())? != self.markers_id {
            return Err(markers_lost(settings));
        }
        self.checked_at = Instant::now();
        Ok(())
    }
}

pub(crate) fn markers_lost(settings: &Settings) -> SinkError {
    let markers = settings.markers();
    SinkError::lost(format!("Kafka topic {markers} was recreated or truncated, so its commit markers are lost"))
}

pub(super) fn closed() -> SinkError {
    SinkError::indeterminate("the Kafka transaction has ended after an earlier failure")
}
