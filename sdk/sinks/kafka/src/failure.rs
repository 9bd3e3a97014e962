//! Classifies librdkafka's errors, and converts them to [`SinkError`]s that name the failed operation and its remedy.

use ratified_runtime::{Certainty, SinkError};
use rdkafka::error::{KafkaError as DriverError, RDKafkaErrorCode as Code};

/// The class of a librdkafka error, which determines how the caller handles it.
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
    /// A retry may succeed.
    Transient,
}

/// Returns the error's code, if it has one.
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
    code_of(error).map_or(FailureKind::Transient, kind_of_code)
}

/// Classifies an error code.
pub(crate) fn kind_of_code(code: Code) -> FailureKind {
    match code {
        Code::Fenced
        | Code::ProducerFenced
        | Code::InvalidProducerEpoch
        | Code::InvalidProducerIdMapping
        | Code::UnknownProducerId
        | Code::InvalidTransactionalState => FailureKind::Fenced,
        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicId => {
            FailureKind::Missing
        }
        Code::OffsetOutOfRange | Code::AutoOffsetReset | Code::NoOffset | Code::LogTruncation => {
            FailureKind::OutOfRange
        }
        _ => remedy(code).map_or(FailureKind::Transient, FailureKind::Permanent),
    }
}

/// Returns the remedy for a permanent error, or `None` for any other code.
fn remedy(code: Code) -> Option<&'static str> {
    Some(match code {
        Code::TopicAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed
        | Code::ClusterAuthorizationFailed => {
            "grant the job's principal the ACL for this operation (see docs/connectors/kafka.md)"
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
        Code::BadMessage | Code::BadCompression | Code::InvalidMessage => {
            "a record batch is corrupt; move the partition's leadership to an intact replica"
        }
        Code::NotImplemented | Code::UnsupportedCompressionType | Code::UnsupportedForMessageFormat => {
            "use a compression.type and message format that both the brokers and this client support"
        }
        Code::PolicyViolation | Code::InvalidConfig => "check the cluster's topic policy",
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

/// Returns a message with the failed operation, the error and, if the error is permanent, its remedy.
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
    use rdkafka::ClientConfig;

    use super::*;

    #[test]
    fn error_codes_are_classified_by_how_they_are_handled() {
        for (code, expected) in [
            (Code::ProducerFenced, FailureKind::Fenced),
            (Code::Fenced, FailureKind::Fenced),
            (Code::InvalidProducerEpoch, FailureKind::Fenced),
            (Code::UnknownTopicOrPartition, FailureKind::Missing),
            (Code::OffsetOutOfRange, FailureKind::OutOfRange),
            (Code::BrokerTransportFailure, FailureKind::Transient),
            (Code::NotEnoughReplicas, FailureKind::Transient),
        ] {
            assert_eq!(kind_of_code(code), expected, "{code:?}");
            assert_eq!(kind_of(&DriverError::MessageProduction(code)), expected, "{code:?}");
            assert_eq!(kind_of(&DriverError::AdminOp(code)), expected, "{code:?}");
        }
        assert_eq!(kind_of(&DriverError::Canceled), FailureKind::Transient);
    }

    #[test]
    fn errors_omit_the_value_of_a_property() {
        let mut config = ClientConfig::new();
        let error = config.set("security.protocol", "hunter2").create_native_config().err().unwrap();
        assert_eq!(error_text(&error), "librdkafka rejected the property security.protocol");
        assert!(!indeterminate_error("connect", &error).to_string().contains("hunter2"));
    }

    #[test]
    fn a_permanent_failure_is_not_retried_and_never_blamed_on_a_record() {
        for (code, remedy) in [
            (Code::TopicAuthorizationFailed, "ACL"),
            (Code::TransactionalIdAuthorizationFailed, "ACL"),
            (Code::UnsupportedCompressionType, "compression.type"),
            (Code::MessageSizeTooLarge, "max.message.bytes"),
            (Code::InvalidTimestamp, "message.timestamp.before.max.ms"),
        ] {
            let error = indeterminate_error("write to orders", &DriverError::MessageProduction(code));
            assert!(matches!(error, SinkError::Rejected(_)) && error.to_string().contains(remedy), "{error}");
            assert_eq!(error.scope(), ratified_runtime::ErrorScope::Sink);
        }
    }
}
