//! What the operator has confirmed, and whether a later plan still matches it. No I/O.

use std::collections::BTreeSet;

use ratified_protocol::ClientName;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Consent {
    /// The command asks and then applies its plan, because the question delays no copy.
    #[default]
    Inline,
    /// The command only plans, beside a working owner.
    Preview,
    /// The command has the job and only plans. It releases the job before it asks.
    Pending,
    /// The command applies a plan that these effects cover.
    Given(Vec<Effect>),
}

/// The kind of a planned change. It omits what a working owner keeps changing, such as the number of skipped records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Effect {
    Move(ClientName, MoveKind),
    /// With the text of its preview, which names the input.
    Skip(ClientName, String),
    /// With the keys of the letters.
    Redrive(BTreeSet<u128>),
    /// The job stays paused after a `reset`.
    Pause,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MoveKind {
    /// Committed input is read again.
    pub(super) replays: bool,
    /// The source no longer has some of the input to replay.
    pub(super) lacks_input: bool,
    /// The move also accepts a difference between the job and its destination.
    pub(super) accepts_difference: bool,
    /// The position to which the operator's `--forward` refers.
    pub(super) declared_forward_from: Option<Vec<u8>>,
}

impl Effect {
    fn covers(&self, planned: &Self) -> bool {
        match (self, planned) {
            (Self::Redrive(confirmed), Self::Redrive(letters)) => letters.is_subset(confirmed),
            _ => self == planned,
        }
    }
}

/// Whether a plan does nothing but what was confirmed. A pause changes no output, so it needs no consent.
pub(super) fn is_covered(planned: &[Effect], confirmed: &[Effect]) -> bool {
    planned.iter().all(|effect| *effect == Effect::Pause || confirmed.iter().any(|other| other.covers(effect)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moving(client: &str, kind: MoveKind) -> Effect {
        Effect::Move(client.parse().unwrap(), kind)
    }

    #[test]
    fn a_move_of_another_kind_or_client_is_not_covered() {
        let confirmed = [moving("a", MoveKind::default())];
        assert!(is_covered(&[moving("a", MoveKind::default()), Effect::Pause], &confirmed));
        for other in [
            moving("b", MoveKind::default()),
            moving("a", MoveKind { replays: true, ..MoveKind::default() }),
            moving("a", MoveKind { accepts_difference: true, ..MoveKind::default() }),
        ] {
            assert!(!is_covered(&[confirmed[0].clone(), other], &confirmed));
        }
    }

    #[test]
    fn a_redrive_may_send_fewer_letters_but_no_others() {
        let confirmed = [Effect::Redrive([1, 2].into())];
        assert!(is_covered(&[Effect::Redrive([2].into())], &confirmed));
        assert!(!is_covered(&[Effect::Redrive([2, 3].into())], &confirmed));
    }
}
