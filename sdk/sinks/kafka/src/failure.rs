//! What a failure of librdkafka means.

use ratified_runtime::{Certainty, SinkError};
use rdkafka::error::{KafkaError as DriverError, RDKafkaErrorCode as Code};

/// What may be done about a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// Somebody else commits for the same client, or the broker has given up the transaction.
    Fenced,
    /// Retrying cannot help. This is the remedy.
    Permanent(&'static str),
    /// The topic or the partition is not there.
    Missing,
    /// The log begins behind what was asked for, or ends before it.
    Gone,
    /// It may work later.
    Passing,
}

/// The code of a failure, if it has one.
pub(crate) fn code_of(error: &DriverError) -> Option<Code> {
    match error {
        DriverError::AdminOp(code) => Some(*code),
        other => other.rdkafka_error_code(),
    }
}

/// What a failure means.
pub(crate) fn meaning_of(error: &DriverError) -> Meaning {
    if matches!(error, DriverError::ClientConfig(..) | DriverError::ClientCreation(_)) {
        return Meaning::Permanent("correct the properties passed to Brokers::set");
    }
    code_of(error).map_or(Meaning::Passing, meaning)
}

/// What a code means.
pub(crate) fn meaning(code: Code) -> Meaning {
    match code {
        Code::Fenced
        | Code::ProducerFenced
        | Code::InvalidProducerEpoch
        | Code::InvalidProducerIdMapping
        | Code::UnknownProducerId
        | Code::InvalidTransactionalState => Meaning::Fenced,
        Code::UnknownTopicOrPartition | Code::UnknownTopic | Code::UnknownPartition | Code::UnknownTopicId => {
            Meaning::Missing
        }
        Code::OffsetOutOfRange | Code::AutoOffsetReset | Code::NoOffset | Code::LogTruncation => Meaning::Gone,
        _ => remedy(code).map_or(Meaning::Passing, Meaning::Permanent),
    }
}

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

/// A failure in words. Values of properties are left out: they may be secrets.
pub(crate) fn told(error: &DriverError) -> String {
    match error {
        DriverError::ClientConfig(_, _, property, _) => format!("librdkafka rejected the property {property}"),
        other => other.to_string(),
    }
}

/// What failed, why, and the remedy if the failure is permanent.
pub(crate) fn describe(doing: &str, error: &DriverError) -> String {
    match meaning_of(error) {
        Meaning::Permanent(remedy) => format!("cannot {doing}: {}; {remedy}", told(error)),
        _ => format!("cannot {doing}: {}", told(error)),
    }
}

/// The failure of a call that may have taken effect.
pub(crate) fn passing(doing: &str, error: &DriverError) -> SinkError {
    classify(doing, error, SinkError::indeterminate)
}

/// The failure of a call that has changed nothing, or is safe to repeat.
pub(crate) fn harmless(doing: &str, error: &DriverError) -> SinkError {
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
    match meaning_of(error) {
        Meaning::Permanent(_) => SinkError::unusable(describe(doing, error)),
        _ => temporary(describe(doing, error)),
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::ClientConfig;

    use super::*;

    #[test]
    fn codes_are_told_apart_by_what_may_be_done() {
        for (code, expected) in [
            (Code::ProducerFenced, Meaning::Fenced),
            (Code::Fenced, Meaning::Fenced),
            (Code::InvalidProducerEpoch, Meaning::Fenced),
            (Code::UnknownTopicOrPartition, Meaning::Missing),
            (Code::OffsetOutOfRange, Meaning::Gone),
            (Code::BrokerTransportFailure, Meaning::Passing),
            (Code::NotEnoughReplicas, Meaning::Passing),
        ] {
            assert_eq!(meaning(code), expected, "{code:?}");
            assert_eq!(meaning_of(&DriverError::MessageProduction(code)), expected, "{code:?}");
            assert_eq!(meaning_of(&DriverError::AdminOp(code)), expected, "{code:?}");
        }
        assert_eq!(meaning_of(&DriverError::Canceled), Meaning::Passing);
    }

    #[test]
    fn the_value_of_a_property_is_never_told() {
        let mut config = ClientConfig::new();
        let error = config.set("security.protocol", "hunter2").create_native_config().err().unwrap();
        assert_eq!(told(&error), "librdkafka rejected the property security.protocol");
        assert!(!passing("connect", &error).to_string().contains("hunter2"));
    }

    #[test]
    fn a_lasting_failure_is_not_retried_and_never_blamed_on_a_record() {
        for (code, remedy) in [
            (Code::TopicAuthorizationFailed, "ACL"),
            (Code::TransactionalIdAuthorizationFailed, "ACL"),
            (Code::UnsupportedCompressionType, "compression.type"),
            (Code::MessageSizeTooLarge, "max.message.bytes"),
            (Code::InvalidTimestamp, "message.timestamp.before.max.ms"),
        ] {
            let error = passing("write to orders", &DriverError::MessageProduction(code));
            assert!(matches!(error, SinkError::Rejected(_)) && error.to_string().contains(remedy), "{error}");
            assert_eq!(error.scope(), ratified_runtime::ErrorScope::Sink);
        }
    }
}
