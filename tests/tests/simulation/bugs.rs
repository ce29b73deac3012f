//! The simulation, shown red: each of these bugs is planted (`weir_core::planted`), and some seed must find
//! it. Seeds are searched and not written down, because every change of the product shifts what a seed does.

use weir_core::planted::*;

use crate::campaign::on_all_cores;
use crate::cluster::play;
use crate::invariants::Invariant;
use crate::scenario::{Kind, Run};

/// Seeds within which a bug must be found.
const SEEDS_MAX: u64 = 300;

/// What a bug must lead to: the invariant that breaks, and words of the details. Another violation does not
/// count, or a bug could seem to be found while the check that is meant for it is blind.
type Symptom = (Invariant, &'static str);

const TWO_WRITERS: Symptom = (Invariant::OneWriterPerSubtask, "");
const WRONG_ROWS: Symptom = (Invariant::ExactOutput, "");
const ROWS_TWICE: Symptom = (Invariant::NothingTwice, "");
const PART_LOST: Symptom = (Invariant::EndsAsOrdered, "[sink-part-lost]");
const NEVER_ENDS: Symptom = (Invariant::Liveness, "the job is Finished");

/// The area of each bug, and the kind of scenario in which it is looked for.
pub const BUGS: [(&str, &str, Kind, Symptom); 35] = [
    ("retention", SHARED_OBJECT_DELETED_EARLY, Kind::Upgrades, (Invariant::NeededObjectsStay, "")),
    ("replicated log", ACKNOWLEDGED_BEFORE_SYNC, Kind::Blackouts, (Invariant::OneLeaderPerTerm, "")),
    ("fencing", LEASE_NEVER_ENDS, Kind::Isolation, TWO_WRITERS),
    ("fencing", LOST_WITHIN_LEASE, Kind::Isolation, TWO_WRITERS),
    ("fencing", ORPHANS_RUN_ON, Kind::MasterPanics, TWO_WRITERS),
    ("checkpoint commit", BARRIER_BEFORE_FREEZE, Kind::PowerCuts, WRONG_ROWS),
    ("checkpoint commit", OFFSETS_AFTER_BARRIER, Kind::PowerCuts, WRONG_ROWS),
    ("checkpoint commit", NOTIFIED_IS_COMMITTED, Kind::PowerCuts, ROWS_TWICE),
    (
        "checkpoint commit",
        MANIFEST_BEFORE_LAST_OBJECT,
        Kind::PowerCuts,
        (Invariant::EndsAsOrdered, "[checkpoint-"),
    ),
    ("checkpoint commit", SAVEPOINT_NOT_PINNED, Kind::Savepoint, PART_LOST),
    ("restore", KEY_GROUP_OFF_BY_ONE, Kind::Rescales, WRONG_ROWS),
    ("restore", KEYED_STATE_NOT_RESTORED, Kind::Rescales, WRONG_ROWS),
    ("restore", ROLLBACK_UNDOES_NOTHING, Kind::Crashes, WRONG_ROWS),
    ("adoption", MISSING_TASKS_ADOPTED, Kind::PowerCuts, NEVER_ENDS),
    ("adoption", ADOPTED_OUTPUT_SKIPPED, Kind::Adoptions, WRONG_ROWS),
    ("adoption", CHECKPOINT_IDS_REUSED, Kind::Adoptions, (Invariant::CheckpointIdsNeverBack, "")),
    ("adoption", ORPHANS_RUN_ON, Kind::AdoptionPanics, TWO_WRITERS),
    ("sink publish", RESTORED_OUTPUT_SKIPPED, Kind::PowerCuts, WRONG_ROWS),
    ("sink publish", MARKER_OFF_BY_ONE, Kind::Crashes, ROWS_TWICE),
    ("sink publish", CANCEL_TAKES_END_BACK, Kind::CancelAtEnd, (Invariant::NoProcessFails, "a durable end")),
    (
        "sink publish",
        GIVEN_UP_END_FORGOTTEN,
        Kind::GivesUp,
        (Invariant::EndsAsOrdered, "Failed and not Finished"),
    ),
    ("sink publish", UNCOMMITTED_ADDED_AGAIN, Kind::Outage, ROWS_TWICE),
    ("sink publish", SHOWN_PARTS_FORGOTTEN, Kind::LastSteps, PART_LOST),
    ("split assignment", SPLIT_POSITION_LOST, Kind::Rescales, ROWS_TWICE),
    ("split assignment", SPLIT_OWNERS_IGNORED, Kind::Rescales, ROWS_TWICE),
    ("watermarks", FASTEST_CHANNEL_COUNTS, Kind::Rescales, WRONG_ROWS),
    ("watermarks", SILENT_SPLIT_IGNORED, Kind::Rescales, WRONG_ROWS),
    ("watermarks", WATERMARK_NOT_RESTORED, Kind::Rescales, (Invariant::WatermarksNeverBack, "")),
    ("watermarks", LEAST_WATERMARK_RESTORED, Kind::Idleness, (Invariant::WatermarksNeverBack, "")),
    ("orders", CHECKPOINT_OUTLIVES_STOP, Kind::StopHangs, (Invariant::EndsAsOrdered, "[sink-state]")),
    ("orders", ENDS_AFTER_LAST_BARRIER, Kind::LastBarriers, ROWS_TWICE),
    ("orders", WAKES_AFTER_LAST_BARRIER, Kind::LastBarriers, ROWS_TWICE),
    ("orders", STOP_DRAINS, Kind::Stops, WRONG_ROWS),
    ("orders", RESCALE_IGNORED, Kind::Rescales, (Invariant::OrdersTakeEffect, "parallelism")),
    ("orders", SUBMITTED_TWICE, Kind::Submission, (Invariant::OneJobPerSubmission, "")),
];

/// Prints the rows of the table of `make sim-bugs`.
#[test]
fn planted_mistakes_are_found() {
    let bugs: Vec<_> = BUGS.into_iter().rev().step_by(weir_testkit::quick_or_long(10, 1)).rev().collect();
    let rows = on_all_cores(&bugs, |&(area, bug, kind, (invariant, words))| {
        let mut runs = (0..SEEDS_MAX).map(|seed| Run { kind, seed, bug: Some(bug) });
        let found = runs.find_map(|run| {
            let violation = play(run).violation?;
            eprintln!("{run}: {violation}");
            (violation.invariant == invariant && violation.details.contains(words)).then_some(run)
        });
        let run = found.unwrap_or_else(|| panic!("{bug} is not found by {SEEDS_MAX} seeds"));
        // It is the bug that was found: without it the same run is green.
        let clean = Run { bug: None, ..run };
        if let Some(violation) = play(clean).violation {
            panic!("{clean}: {violation}");
        }
        format!("| {area} | `{bug}` | {kind:?} | {} | {invariant:?} |", run.seed + 1)
    });
    eprintln!("\n{}", rows.join("\n"));
}
