//! Combines the errors of several members into one error that names each failed member.

use std::time::Duration;

use super::names::MemberName;
use crate::error::{Cause, Certainty, ErrorScope, MayBeStale, SharedTransaction, SinkError};

#[derive(Debug, Default)]
pub(super) struct Failures(Vec<(MemberName, SinkError)>);

impl Failures {
    /// Returns a member's value, or records its error and returns `None`.
    pub(super) fn note<T>(&mut self, member: &MemberName, result: Result<T, SinkError>) -> Option<T> {
        result.map_err(|error| self.0.push((member.clone(), error))).ok()
    }

    /// Combines the errors of a call before the decision. The most severe determines what the runtime may do: an error
    /// of the sink itself, or else that of the earliest record. A determinate failure may be retried, because the retry
    /// skips the members that succeeded.
    pub(super) fn before_decision(self) -> Result<(), SinkError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let permanent = self.errors().filter(|error| matches!(error, SinkError::Rejected(_)));
        let most_severe = permanent.min_by_key(|error| (error.scope() != ErrorScope::Sink, error.record_index()));
        if let Some(error) = most_severe {
            return Err(reworded(error, self.permanent_cause()));
        }
        if self.errors().all(|error| error.blockage().is_some()) {
            return Err(SinkError::blocked_record(self.cause()));
        }
        let is_determinate = self.errors().all(|error| certainty_of(error) == Some(Certainty::Determinate));
        Err(self.retry(if is_determinate { Certainty::Determinate } else { Certainty::Indeterminate }))
    }

    /// Combines the errors of a call after the commit decision. All members are retried as long as one of them may
    /// still succeed. A permanent error is returned once only permanent errors are left.
    pub(super) fn after_decision(self) -> Result<(), SinkError> {
        if self.0.is_empty() {
            return Ok(());
        }
        if self.errors().all(|error| matches!(error, SinkError::Rejected(_))) {
            return Err(SinkError::Rejected(self.permanent_cause()));
        }
        for (member, error) in &self.0 {
            if let SinkError::Rejected(cause) = error {
                tracing::error!(%member, %cause, "a member failed permanently after the decision; retrying the others");
            }
        }
        Err(self.retry(Certainty::Indeterminate))
    }

    fn errors(&self) -> impl Iterator<Item = &SinkError> {
        self.0.iter().map(|(_, error)| error)
    }

    fn retry(self, certainty: Certainty) -> SinkError {
        let after: Option<Duration> = self.errors().filter_map(after_of).max();
        SinkError::Retry { after, certainty, cause: self.cause() }
    }

    fn message(&self) -> String {
        let messages: Vec<_> = self.0.iter().map(|(member, error)| describe(member, error)).collect();
        messages.join("; ")
    }

    fn cause(&self) -> Cause {
        Cause::new(self.message())
    }

    /// A loss in one member stays a loss while another member is down, because only a loss gets its remedies.
    fn permanent_cause(&self) -> Cause {
        let is_lost = self.errors().all(|error| error.is_lost() || matches!(error, SinkError::Retry { .. }));
        if is_lost { Cause::lost(self.message()) } else { self.cause() }
    }
}

pub(super) fn named<T>(member: &MemberName, result: Result<T, SinkError>) -> Result<T, SinkError> {
    result.map_err(|error| match error {
        _ if error.blockage().is_some() => SinkError::blocked_record(describe(member, &error)),
        SinkError::Retry { after, certainty, .. } => {
            SinkError::Retry { after, certainty, cause: Cause::new(describe(member, &error)) }
        }
        _ if error.is_lost() => reworded(&error, Cause::lost(describe(member, &error))),
        SinkError::Rejected(_) => reworded(&error, Cause::new(describe(member, &error))),
    })
}

/// A permanent error with another message. It keeps all that decides how a job handles it.
fn reworded(error: &SinkError, cause: Cause) -> SinkError {
    let mut reworded = SinkError::Rejected(cause).with_scope(error.scope());
    if let Some(index) = error.record_index() {
        reworded = reworded.at_record(index);
    }
    if error.attached::<SharedTransaction>().is_some() {
        reworded = reworded.attach(SharedTransaction);
    }
    if error.attached::<MayBeStale>().is_some() {
        reworded = reworded.may_be_stale();
    }
    reworded
}

fn certainty_of(error: &SinkError) -> Option<Certainty> {
    match error {
        SinkError::Retry { certainty, .. } => Some(*certainty),
        SinkError::Rejected(_) => None,
    }
}

fn after_of(error: &SinkError) -> Option<Duration> {
    match error {
        SinkError::Retry { after, .. } => *after,
        SinkError::Rejected(_) => None,
    }
}

fn describe(member: &MemberName, error: &SinkError) -> String {
    match error {
        SinkError::Retry { cause, .. } => format!("member {member} failed temporarily: {cause}"),
        SinkError::Rejected(cause) => format!("member {member} failed: {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(errors: impl IntoIterator<Item = SinkError>) -> Failures {
        let mut failures = Failures::default();
        for (index, error) in errors.into_iter().enumerate() {
            assert_eq!(failures.note::<()>(&format!("m{index}").parse().unwrap(), Err(error)), None);
        }
        failures
    }

    fn busy(seconds: u64) -> SinkError {
        let certainty = Certainty::Determinate;
        SinkError::Retry { after: Some(Duration::from_secs(seconds)), certainty, cause: Cause::new("busy") }
    }

    fn summary(result: Result<(), SinkError>) -> (bool, Option<Certainty>, Option<Duration>, String) {
        let error = result.unwrap_err();
        let is_rejected = matches!(error, SinkError::Rejected(_));
        (is_rejected, certainty_of(&error), after_of(&error), error.to_string())
    }

    #[test]
    fn before_the_decision_the_most_severe_error_wins() {
        assert!(of([]).before_decision().is_ok());
        let (_, certainty, after, text) = summary(of([busy(1), busy(3)]).before_decision());
        assert_eq!((certainty, after), (Some(Certainty::Determinate), Some(Duration::from_secs(3))));
        let expected = "temporary failure: member m0 failed temporarily: busy; member m1 failed temporarily: busy";
        assert_eq!(text, expected);
        let (_, certainty, ..) = summary(of([busy(1), SinkError::indeterminate("lost")]).before_decision());
        assert_eq!(certainty, Some(Certainty::Indeterminate));
        let (is_rejected, ..) = summary(of([busy(1), SinkError::rejected("no")]).before_decision());
        assert!(is_rejected);
    }

    #[test]
    fn a_loss_is_reported_as_one_unless_another_member_has_failed_permanently() {
        let is_lost = |other| of([other, SinkError::lost("gone")]).before_decision().unwrap_err().is_lost();
        assert!(is_lost(busy(1)));
        assert!(is_lost(SinkError::lost("gone too")));
        assert!(!is_lost(SinkError::unusable("denied")));
    }

    #[test]
    fn the_error_of_one_member_keeps_what_a_job_acts_on() {
        let of_member = |error| named::<()>(&"m".parse().unwrap(), Err(error)).unwrap_err();
        assert!(of_member(SinkError::lost("gone")).is_lost());
        assert!(of_member(SinkError::shared_transaction("role")).attached::<SharedTransaction>().is_some());
        let stale = of([SinkError::invalid_record("old").may_be_stale()]).before_decision().unwrap_err();
        assert!(stale.attached::<MayBeStale>().is_some());
    }

    #[test]
    fn after_the_decision_a_rejection_waits_for_members_that_may_still_succeed() {
        assert!(of([]).after_decision().is_ok());
        let (is_rejected, certainty, after, text) =
            summary(of([SinkError::rejected("lost"), busy(2)]).after_decision());
        assert!(!is_rejected);
        assert_eq!((certainty, after), (Some(Certainty::Indeterminate), Some(Duration::from_secs(2))));
        assert!(text.contains("member m0 failed: lost; member m1 failed temporarily: busy"), "{text}");
        let (is_rejected, .., text) = summary(of([SinkError::rejected("lost")]).after_decision());
        assert!(is_rejected);
        assert_eq!(text, "permanent sink error: member m0 failed: lost");
    }
}
