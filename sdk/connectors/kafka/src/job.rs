//! Runs a job, or an operator's command, on each kind of Kafka source.
//!
//! A job reads a [`KafkaSource`] or a [`KafkaGroup`], either as it is or decoded by [`KafkaJson`] or [`KafkaTyped`]. A
//! group and a command create their own `KafkaSource`s, so each kind splits into its plain input and a [`Wrap`], which
//! adds the decoding to those sources.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_runtime::{
    job::{DeadLetter, JobError, JobInput, JobSource, Source},
    spi::{JobHooks, Runner},
};
use serde::de::DeserializeOwned;

use crate::{
    KafkaGroup, KafkaJson, KafkaSource, KafkaTyped,
    group::{GroupCheck, operate_source},
    source::Wrap,
};

impl KafkaSource {
    fn into_parts(self) -> (Self, Wrap<Self>) {
        (self, Arc::new(|source| source))
    }
}

impl KafkaGroup {
    fn into_parts(self) -> (Self, Wrap<KafkaSource>) {
        (self, Arc::new(|source| source))
    }
}

impl<T: 'static, S> KafkaJson<T, S> {
    fn into_parts(self) -> (S, Wrap<KafkaJson<T>>) {
        (self.source, Arc::new(KafkaJson::new))
    }
}

impl<T: 'static, S> KafkaTyped<T, S> {
    fn into_parts(self) -> (S, Wrap<KafkaTyped<T>>) {
        let decoder = self.decoder;
        (self.source, Arc::new(move |source| KafkaTyped::with_decoder(source, decoder.clone())))
    }
}

/// Implements the job's traits for one kind of source, and for the group whose partitions are such sources.
/// `$field` holds the `KafkaSource` of a kind that decodes.
macro_rules! job_source {
    ($source:ty $(=> $field:ident)?, $group:ty $(, where T: $($bounds:tt)+)?) => {
        #[async_trait]
        impl$(<T: $($bounds)+>)? JobHooks for $source {
            async fn run(mut self, job: Runner<$source>) -> Result<(), JobError> {
                let source = &mut self$(.$field)?;
                source.settings.repeats_order = false; // A job keeps copies of records instead of rereading.
                // The first seek checks that no `KafkaGroup` of this job's name has newer output.
                source.unchecked_job = Some(GroupCheck::new(&job));
                job.run(self).await
            }

            async fn operate(self, job: Runner<$source>) -> Result<(), JobError> {
                let (mut source, wrap) = self.into_parts();
                source.settings.repeats_order = false;
                operate_source(job, source, wrap).await
            }
        }

        #[async_trait]
        impl$(<T: $($bounds)+>)? JobHooks for $group {
            async fn run(self, job: Runner<$source>) -> Result<(), JobError> {
                let (group, wrap) = self.into_parts();
                group.run_as(job, wrap).await
            }

            async fn operate(self, job: Runner<$source>) -> Result<(), JobError> {
                let (group, wrap) = self.into_parts();
                group.operate_as(job, wrap).await
            }
        }

        impl$(<T: $($bounds)+>)? JobSource for $group {
            type Source = $source;
            type Value = <$source as JobSource>::Value;

            fn value(record: <$source as Source>::Record) -> Result<Self::Value, DeadLetter> {
                <$source as JobSource>::value(record)
            }

            fn value_ref(record: &<$source as Source>::Record) -> Option<&Self::Value> {
                <$source as JobSource>::value_ref(record)
            }

            fn dead_letter(record: &<$source as Source>::Record, reason: String) -> DeadLetter {
                <$source as JobSource>::dead_letter(record, reason)
            }

            fn into_input(self) -> JobInput<$source> {
                self.hooked()
            }
        }
    };
}

job_source!(KafkaSource, KafkaGroup);
job_source!(KafkaJson<T> => source, KafkaJson<T, KafkaGroup>, where T: DeserializeOwned + Send + 'static);
job_source!(KafkaTyped<T> => source, KafkaTyped<T, KafkaGroup>, where T: Send + 'static);
