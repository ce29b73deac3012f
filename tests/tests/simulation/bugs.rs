//! The simulation, shown red: each of these bugs is planted (`weir_core::planted`), and some seed must find
//! it. Seeds are searched and not written down, because every change of the product shifts what a seed does.

use weir_core::planted::*;

use crate::campaign::on_all_cores;
use crate::cluster::play;
use crate::scenario::{Kind, Run};

/// Seeds within which a bug must be found.
const SEEDS_MAX: u64 = 300;

/// The area of each bug, and the kind of scenario in which it is looked for.
pub const BUGS: [(&str, &str, Kind); 23] = [
    ("fencing", LEASE_NEVER_ENDS, Kind::Isolation),
    ("fencing", LOST_WITHIN_LEASE, Kind::Isolation),
    ("fencing", ORPHANS_RUN_ON, Kind::MasterPanics),
    ("checkpoint commit", BARRIER_BEFORE_FREEZE, Kind::PowerCuts),
    ("checkpoint commit", OFFSETS_AFTER_BARRIER, Kind::PowerCuts),
    ("checkpoint commit", NOTIFIED_IS_COMMITTED, Kind::PowerCuts),
    ("checkpoint commit", MANIFEST_BEFORE_LAST_OBJECT, Kind::PowerCuts),
    ("checkpoint commit", SAVEPOINT_NOT_PINNED, Kind::Savepoint),
    ("restore", KEY_GROUP_OFF_BY_ONE, Kind::Rescales),
    ("restore", KEYED_STATE_NOT_RESTORED, Kind::Rescales),
    ("adoption", MISSING_TASKS_ADOPTED, Kind::PowerCuts),
    ("adoption", ADOPTED_OUTPUT_SKIPPED, Kind::Adoptions),
    ("adoption", CHECKPOINT_IDS_REUSED, Kind::Adoptions),
    ("sink publish", RESTORED_OUTPUT_SKIPPED, Kind::PowerCuts),
    ("sink publish", MARKER_OFF_BY_ONE, Kind::Crashes),
    ("sink publish", CANCEL_TAKES_END_BACK, Kind::CancelAtEnd),
    ("sink publish", GIVEN_UP_END_FORGOTTEN, Kind::GivesUp),
    ("sink publish", UNCOMMITTED_ADDED_AGAIN, Kind::Outage),
    ("split assignment", SPLIT_POSITION_LOST, Kind::Rescales),
    ("split assignment", SPLIT_OWNERS_IGNORED, Kind::Rescales),
    ("watermarks", FASTEST_CHANNEL_COUNTS, Kind::Rescales),
    ("watermarks", SILENT_SPLIT_IGNORED, Kind::Rescales),
    ("watermarks", WATERMARK_NOT_RESTORED, Kind::Rescales),
];

/// Prints the rows of the table in `docs/simulation.md`.
#[test]
fn planted_mistakes_are_found() {
    let rows = on_all_cores(&BUGS, |&(area, bug, kind)| {
        let mut runs = (0..SEEDS_MAX).map(|seed| Run { kind, seed, bug: Some(bug) });
        let found = runs.find_map(|run| Some((run, play(run).violation?)));
        let (run, violation) = found.unwrap_or_else(|| panic!("{bug} is not found by {SEEDS_MAX} seeds"));
        eprintln!("{run}: {violation}");
        // It is the bug that was found: without it the same run is green.
        let clean = Run { bug: None, ..run };
        if let Some(violation) = play(clean).violation {
            panic!("{clean}: {violation}");
        }
        format!("| {area} | `{bug}` | {kind:?} | {} | {:?} |", run.seed + 1, violation.invariant)
    });
    eprintln!("\n{}", rows.join("\n"));
}
