//! The rare situations that a campaign must reach. Pairs of choices do not show that the SDK has taken a path.

use serde::{Deserialize, Serialize};

use self::Situation::*;
use super::choices::Choice::{self, *};

/// Something that has happened in a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Situation {
    /// A direct commit has written its record with separate calls, before its decision.
    AnnouncedCommit,
    /// A commit was published without another listing, because the sink checks the predecessor.
    SinkCheckedCommit,
    /// A failover has struck after a commit's check, and the commit was published without its predecessor.
    PublishedAfterGap,
    /// An error has advised a reload, and the lost writes have justified it.
    JustifiedReload,
    /// `open_from_destination` has resolved a stop.
    OpenedFromDestination,
    /// A process has read a record that was cut short.
    ReadTornRecord,
    /// A job has deleted a superseded snapshot.
    DeletedSnapshot,
    /// It has done so although it keeps spare ones.
    DeletedSpareSnapshot,
    /// An owner has passed the target of a `seek` just before that command opened the job at the coordinator.
    OvertakenAtCoordinator,
    /// The same with the state in the destination.
    OvertakenInDestination,
    /// Standbys have kept running through a `reset` that no pause preceded.
    ResetBesideStandbys,
    /// A job without a position has stopped, and `seek --to initial` has started it.
    FirstDeploy,
    /// A sink has made the job commit each input alone.
    SeparatedInputs,
    /// A feed whose cursors have no known order has resumed before its cursor.
    UnorderedOverlap,
    /// The output's transaction has taken dead letters.
    LettersJoined,
    /// The sink has staged a batch without its bad records.
    RecordsLeftOut,
    /// A commit has changed only the commit row.
    NarrowCommit,
    /// A process has replaced the base under a commit row that has a later commit.
    BaseReplacedAfterCommit,
}

/// Every situation, with choices that make it likely.
pub const SITUATIONS: &[(Situation, &[Choice])] = &[
    (AnnouncedCommit, &[Direct, TwoTables]),
    (SinkCheckedCommit, &[CheckedCommits]),
    (PublishedAfterGap, &[Failover, Staged, NoSteps, NoRejections]),
    (JustifiedReload, &[Failover, Channel]),
    (OpenedFromDestination, &[Failover, OwnLoop, Coordinator]),
    (ReadTornRecord, &[TornRecord]),
    (DeletedSnapshot, &[LargeState, StateInDestination]),
    (DeletedSpareSnapshot, &[LargeState, Coordinator]),
    (OvertakenAtCoordinator, &[Race, Standbys, Replayable, NoRejections, NamedJob, Coordinator]),
    (OvertakenInDestination, &[Race, Standbys, Replayable, NoRejections, NamedJob, StateInDestination]),
    (ResetBesideStandbys, &[Reset, Standbys, Replayable]),
    (FirstDeploy, &[Direct, Adds, NamedJob]),
    (SeparatedInputs, &[LeavesState]),
    (UnorderedOverlap, &[ResumesEarly]),
    (LettersJoined, &[JoinedLetters, RareRejections]),
    (RecordsLeftOut, &[NamedRejects, RareRejections, NoSteps]),
    (NarrowCommit, &[CommitRow]),
    (BaseReplacedAfterCommit, &[CommitRow, RollingDeploy, TinySizes]),
];
