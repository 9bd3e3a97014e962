//! Classifies librdkafka's errors, and converts them to [`SinkError`]s that name the failed operation and its remedy.

use ratified_protocol::{Escaped, shortened};
use ratified_runtime::{SinkError, spi::Certainty};
use rdkafka::error::{KafkaError as DriverError, RDKafkaErrorCode as Code};

/// The most bytes of a record's or another client's text that a message shows.
const SHOWN_BYTES: usize = 400;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// Another producer has taken over the transactional id, or the broker has aborted the transaction.
    Fenced,
    /// Retrying cannot help. The text is the remedy.
    Permanent(&'static str),
    /// The topic or the partition does not exist.
    Missing,
    /// The requested offset is before the start of the log, or after its end.
    OutOfRange,
    Transient,
}

pub(crate) fn code_of(error: &DriverError) -> Option<Code> {
    match error {
        DriverError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    }
}

/// Classifies an error. One without a code is transient, unless the client's configuration is invalid.
pub(crate) fn kind_of(error: &DriverError) -> FailureKind {
    if matches!(error, DriverError::ClientConfig(..) | DriverError::ClientCreation(_)) {
        return FailureKind::Permanent("correct the properties passed to Brokers::set");
    }
    let Some(code) = code_of(error) else { return FailureKind::Transient };
    match code {
        Code::Fenced
        | Code::ProducerFenced
        | Code::InvalidProducerEpoch
        | Code::InvalidProducerIdMapping
        | Code::UnknownProducerId
        | Code::InvalidTransactionalState => FailureKind::Fenced,
        _ if is_missing(code) => FailureKind::Missing,
        Code::OffsetOutOfRange | Code::AutoOffsetReset | Code::NoOffset | Code::LogTruncation => {
            FailureKind::OutOfRange
        }
        _ => remedy(error, code).map_or(FailureKind::Transient, FailureKind::Permanent),
    }
}

pub(crate) const fn is_missing(code: Code) -> bool {
    matches!(code, Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicId)
}

fn remedy(error: &DriverError, code: Code) -> Option<&'static str> {
    let is_write = matches!(error, DriverError::MessageProduction(_) | DriverError::Transaction(_));
    let is_read = matches!(error, DriverError::MessageConsumption(_) | DriverError::MessageConsumptionFatal(_));
    Some(match code {
        Code::TopicAuthorizationFailed if is_write => {
            "grant the ACL for this operation, Write on the topic (WriteData in MSK's IAM)"
        }
        Code::TopicAuthorizationFailed if is_read => {
            "grant the ACL for this operation, Read on the topic (ReadData in MSK's IAM)"
        }
        Code::TopicAuthorizationFailed if matches!(error, DriverError::MetadataFetch(_)) => {
            "grant the ACL for this operation, Describe on the topic (DescribeTopic in MSK's IAM)"
        }
        Code::TransactionalIdAuthorizationFailed => {
            "grant the ACL for this operation, Write on the transactional id (AlterTransactionalId and \
             DescribeTransactionalId in MSK's IAM)"
        }
        // Apache Kafka also gives a producer id to a principal that may write any topic.
        Code::ClusterAuthorizationFailed if is_write => {
            "grant the ACL for this operation, Write on the sink's topics and IdempotentWrite on the cluster \
             (WriteDataIdempotently in MSK's IAM)"
        }
        Code::TopicAuthorizationFailed | Code::ClusterAuthorizationFailed => {
            "grant the ACL for this operation (see docs/connectors/kafka.md)"
        }
        Code::MessageSizeTooLarge | Code::MessageBatchTooLarge => {
            "raise the topic's max.message.bytes, or restore the compression.type that the rows were checked with"
        }
        Code::InvalidTimestamp => {
            "raise the topic's message.timestamp.before.max.ms or message.timestamp.after.max.ms, and check the clocks"
        }
        Code::InvalidRecord => {
            "check the topic's message.timestamp.before.max.ms, message.timestamp.after.max.ms and cleanup.policy \
             (compaction requires keys)"
        }
        // In any other request, these mean that a message was damaged on its way.
        Code::BadMessage | Code::BadCompression | Code::InvalidMessage if is_read => {
            "a record batch is corrupt or too large; move the partition's leadership to an intact replica, or raise \
             receive.message.max.bytes, which also limits a zstd batch after decompression"
        }
        Code::NotImplemented | Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat => {
            "use a compression.type and message format that both the brokers and this client support"
        }
        // Event Hubs throttles with `PolicyViolation`, so that is final only for an admin request.
        Code::PolicyViolation | Code::InvalidConfig if matches!(error, DriverError::AdminOp(_)) => {
            "check the cluster's topic policy"
        }
        Code::InvalidTransactionTimeout => {
            "lower transaction_timeout, or raise the brokers' transaction.max.timeout.ms"
        }
        _ => return None,
    })
}

/// Returns the error's text. It omits the values of properties, which may be secrets.
pub(crate) fn error_text(error: &DriverError) -> String {
    match error {
        DriverError::ClientConfig(_, _, property, _) => format!("librdkafka rejected the property {property}"),
        other => other.to_string(),
    }
}

/// Escapes a record's or another client's text, and omits the middle of a long one.
pub(crate) fn shown(text: &str) -> String {
    Escaped(&shortened(text, SHOWN_BYTES)).to_string()
}

pub(crate) fn describe(doing: &str, error: &DriverError) -> String {
    match kind_of(error) {
        FailureKind::Permanent(remedy) => format!("cannot {doing}: {}; {remedy}", error_text(error)),
        _ => format!("cannot {doing}: {}", error_text(error)),
    }
}

/// Converts the error of a call that may have taken effect.
pub(crate) fn indeterminate_error(doing: &str, error: &DriverError) -> SinkError {
    classify(doing, error, SinkError::indeterminate)
}

/// Converts the error of a call that has changed nothing, or is safe to repeat.
pub(crate) fn determinate_error(doing: &str, error: &DriverError) -> SinkError {
    classify(doing, error, SinkError::determinate)
}

/// Marks a temporary failure as one that follows steps which did take effect.
pub(crate) fn indeterminate(mut error: SinkError) -> SinkError {
    if let SinkError::Retry { certainty, .. } = &mut error {
        *certainty = Certainty::Indeterminate;
    }
    error
}

fn classify(doing: &str, error: &DriverError, temporary: fn(String) -> SinkError) -> SinkError {
    match kind_of(error) {
        FailureKind::Permanent(_) => SinkError::unusable(describe(doing, error)),
        _ => temporary(describe(doing, error)),
    }
}

#[cfg(test)]
mod tests {
    use DriverError::{AdminOp, MessageConsumption as Read, MessageProduction as Write, MetadataFetch as Query};
    use ratified_runtime::ErrorScope;
    use rdkafka::ClientConfig;

    use super::*;
    use crate::source::consumer::cannot;

    #[derive(Debug, Clone, Copy)]
    enum Expected {
        Retry,
        Fenced,
        Missing,
        OutOfRange,
        /// With a part of the remedy.
        Stop(&'static str),
    }
    use Expected::{Fenced, Missing, OutOfRange, Retry, Stop};

    const CASES: &[(&str, DriverError, Expected)] = &[
        ("Kafka", Write(Code::NotEnoughReplicas), Retry),
        ("Kafka", Write(Code::NotEnoughReplicasAfterAppend), Retry),
        ("Kafka", Write(Code::NotLeaderForPartition), Retry),
        ("Kafka", Write(Code::KafkaStorageError), Retry),
        ("Kafka", Write(Code::RequestTimedOut), Retry),
        ("Kafka", Write(Code::NetworkException), Retry),
        ("Kafka", Write(Code::InvalidMessage), Retry),
        ("Kafka", Write(Code::ConcurrentTransactions), Retry),
        ("Kafka", Write(Code::CoordinatorLoadInProgress), Retry),
        ("Kafka", Write(Code::CoordinatorNotAvailable), Retry),
        ("Kafka", Write(Code::NotCoordinator), Retry),
        ("Kafka", Write(Code::TransactionAbortable), Retry),
        ("Kafka", Write(Code::Unknown), Retry),
        ("Kafka", Read(Code::FencedLeaderEpoch), Retry),
        ("Kafka", Read(Code::InconsistentTopicId), Retry),
        ("Kafka", Read(Code::FetchSessionIdNotFound), Retry),
        ("Kafka", Query(Code::OffsetNotAvailable), Retry),
        ("Kafka", Query(Code::ListenerNotFound), Retry),
        ("Kafka", Query(Code::RebootstrapRequired), Retry),
        ("Kafka", DriverError::OffsetFetch(Code::UnstableOffsetCommit), Retry),
        ("Kafka", AdminOp(Code::NotController), Retry),
        ("Kafka", AdminOp(Code::ThrottlingQuotaExceeded), Retry),
        ("Kafka", Write(Code::ProducerFenced), Fenced),
        ("Kafka", Write(Code::InvalidProducerEpoch), Fenced),
        ("Kafka", Query(Code::UnknownTopicOrPartition), Missing),
        ("Kafka", Read(Code::OffsetOutOfRange), OutOfRange),
        ("Kafka", Read(Code::InvalidMessage), Stop("corrupt")),
        ("Kafka", Write(Code::UnsupportedCompressionType), Stop("compression.type")),
        ("Kafka", Write(Code::MessageSizeTooLarge), Stop("max.message.bytes")),
        ("Kafka", Write(Code::InvalidTimestamp), Stop("message.timestamp.before.max.ms")),
        ("Kafka", AdminOp(Code::TopicAuthorizationFailed), Stop("the ACL for this operation")),
        ("librdkafka", DriverError::Canceled, Retry),
        ("librdkafka", Write(Code::BrokerTransportFailure), Retry),
        ("librdkafka", Write(Code::MessageTimedOut), Retry),
        ("librdkafka", Query(Code::BadMessage), Retry),
        ("librdkafka", Write(Code::Fenced), Fenced),
        ("librdkafka", Read(Code::BadCompression), Stop("receive.message.max.bytes")),
        ("MSK, too many connects", Query(Code::Authentication), Retry),
        ("MSK", Write(Code::ClusterAuthorizationFailed), Stop("WriteDataIdempotently")),
        ("MSK", Write(Code::TransactionalIdAuthorizationFailed), Stop("AlterTransactionalId")),
        ("MSK", Write(Code::TopicAuthorizationFailed), Stop("WriteData in")),
        ("MSK", Read(Code::TopicAuthorizationFailed), Stop("ReadData")),
        ("MSK", Query(Code::TopicAuthorizationFailed), Stop("DescribeTopic")),
        ("Event Hubs, throttled", Write(Code::PolicyViolation), Retry),
        ("Confluent Cloud", AdminOp(Code::PolicyViolation), Stop("topic policy")),
    ];

    #[test]
    fn the_errors_of_each_provider_are_retried_or_name_their_remedy() {
        for (provider, error, expected) in CASES {
            let of_sink = indeterminate_error("work", error);
            let of_source = cannot("work", error);
            let is_expected = match (*expected, kind_of(error)) {
                (Retry, FailureKind::Transient) | (Missing, FailureKind::Missing) => {
                    matches!(of_sink, SinkError::Retry { .. }) && of_source.is_temporary()
                }
                (Fenced, FailureKind::Fenced) | (OutOfRange, FailureKind::OutOfRange) => true,
                // No record is to blame.
                (Stop(remedy), FailureKind::Permanent(_)) => {
                    let stops = matches!(of_sink, SinkError::Rejected(_)) && !of_source.is_temporary();
                    stops && of_sink.scope() == ErrorScope::Sink && of_sink.to_string().contains(remedy)
                }
                _ => false,
            };
            assert!(is_expected, "{provider}: expected {expected:?}, but got {of_sink}");
        }
    }

    #[test]
    fn errors_omit_the_value_of_a_property() {
        let mut config = ClientConfig::new();
        let error = config.set("security.protocol", "hunter2").create_native_config().err().unwrap();
        assert_eq!(error_text(&error), "librdkafka rejected the property security.protocol");
        assert!(!indeterminate_error("connect", &error).to_string().contains("hunter2"));
    }

    #[test]
    fn foreign_text_is_escaped_and_loses_its_middle() {
        assert_eq!(shown("a\nb"), "a\\nb");
        let text = shown(&format!("\u{1b}{}, expected u64", "ä".repeat(100_000)));
        assert!(text.starts_with("\\u{1b}ä") && text.ends_with("ä, expected u64") && text.len() < 1000, "{text}");
    }
}
