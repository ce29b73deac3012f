//! Builds under orders and failures, with a model in place of the cluster.

use proptest::prelude::*;
use weir_proto::v1::{self, ApplyOutcome, NamedJobPhase as Phase, RevisionStatus};

use super::tests::{MINUTE, Model, application};
use super::*;

const DAY: i64 = 24 * 60 * MINUTE;
const SOURCE: &str = "orders";

/// A job with its builds. A graft counts as a checkpoint of the job.
struct Site {
    job: Model,
    /// The job of the build with this key.
    helper: Option<(u64, Seen)>,
    /// How long each round reads.
    read_ms: i64,
    round_count: u32,
    /// The checkpoint of the job that the last round has read up to.
    bound: u32,
    /// Whether the keyed sinks lack the rows of the job's state.
    has_stale_sinks: bool,
}

fn kept_for_a_day(plan: &str, build: Option<BuildOrder>, now: i64) -> Application {
    let mut application = Application { build, ..application(plan) };
    application.revision.keep_cut_ms = DAY as u64;
    application.revision.shown.applied_at_unix_ms = now;
    application
}

impl Site {
    fn running() -> Site {
        Site {
            job: Model::running(),
            helper: None,
            read_ms: 0,
            round_count: 0,
            bound: 0,
            has_stale_sinks: false,
        }
    }

    fn book(&self) -> &Book {
        &self.job.book
    }

    fn rebuild(&mut self, plan: &str) -> Novelty {
        self.job.order(kept_for_a_day(plan, Some(BuildOrder::default()), self.job.now))
    }

    fn start_helper(&mut self, key: u64, bound: String) -> BuildEvent {
        assert!(!matches!(self.helper, Some((_, Seen::Live(..)))), "two jobs of builds at once");
        let health = RunHealth { running_since: Some(self.job.now), ..RunHealth::default() };
        self.helper = Some((key, Seen::Live(JobId(999), health)));
        BuildEvent::JobStarts(bound)
    }

    fn end_helper(&mut self, ending: Ending) -> &mut Self {
        if let Some((key, Seen::Live(id, _))) = self.helper {
            let is_round = self.book().reconciliation().is_none_or(|build| build.key != key);
            self.has_stale_sinks &= is_round || ending != Ending::Finished;
            let paths = Vec::from_iter(is_round.then(|| format!("round {}", self.round_count)));
            let checkpoints = Checkpoints { paths, ..Checkpoints::default() };
            self.helper = Some((key, Seen::Ended(id, RunEnd::of(ending, checkpoints))));
        }
        self
    }

    /// Returns whether a build had something to do.
    fn build_step(&mut self) -> bool {
        let Some(build) = self.book().busy_build().cloned() else { return false };
        let own = self.helper.clone().filter(|(key, _)| *key == build.key);
        let event =
            match self.book().build_step(&build, &own.map_or(Seen::Absent, |(_, seen)| seen), self.job.now) {
                BuildStep::Watch => return false,
                BuildStep::Record(event) => event,
                BuildStep::StartRound => {
                    self.round_count += 1;
                    self.bound = self.job.newest_checkpoint;
                    let bound = if self.book().run.is_none() {
                        self.book().state.path.clone()
                    } else {
                        String::new()
                    };
                    self.start_helper(build.key, bound)
                }
                BuildStep::MeasureRound(..) => BuildEvent::RoundDone(self.read_ms),
                BuildStep::End(_) => return self.end_helper(Ending::Canceled).helper.is_some(),
                BuildStep::Graft => {
                    assert_eq!(
                        self.bound, self.job.newest_checkpoint,
                        "the build has not read up to the cut"
                    );
                    self.job.newest_checkpoint += 1;
                    self.has_stale_sinks = true;
                    let paths = vec![self.job.newest_checkpoint.to_string()];
                    BuildEvent::Grafted(Graft {
                        checkpoint: Checkpoints { paths, ..Checkpoints::default() },
                        replaces: self.book().state.path.clone(),
                        operators: vec!["sink".to_owned()],
                        now_unix_ms: self.job.now,
                        ..Graft::default()
                    })
                }
                BuildStep::StartReconciling => {
                    assert!(!matches!(self.job.seen, Seen::Live(..)), "a run writes to the same sinks");
                    self.start_helper(build.key, String::new())
                }
                BuildStep::Release => BuildEvent::Released(None),
            };
        self.job.book.on_build(build.key, event);
        true
    }

    fn run_step(&mut self) -> bool {
        let run_count = self.job.starts.len();
        let has_worked = self.job.step();
        assert!(self.job.starts.len() == run_count || !self.has_stale_sinks, "a run starts on stale sinks");
        has_worked
    }

    fn settle(&mut self) -> &mut Self {
        assert!(
            (0..200).any(|_| !self.build_step() && !self.run_step()),
            "it never rests: {:?}",
            self.book()
        );
        self
    }

    fn fail_in_source(&mut self) -> &mut Self {
        if let Seen::Ended(_, end) = &mut self.job.end(Ending::Failed("truncated".to_owned())).seen {
            end.stale_source = Some((SOURCE.to_owned(), 0));
        }
        self
    }
}

#[test]
fn rebuild_reads_beside_the_run_then_up_to_its_cut_and_corrects_the_sinks_before_the_next() {
    let mut site = Site::running();
    site.rebuild("b");
    assert_eq!(site.rebuild("b"), Novelty::Known(ApplyOutcome::Unchanged, 2));
    let shown = site.book().shown(v1::TokenRole::Viewer);
    assert_eq!((shown.phase(), shown.revision, shown.target_revision), (Phase::Building, 1, 2));
    assert!(!site.run_step(), "the run goes on");
    assert_eq!((site.settle().book().phase(), site.round_count), (Phase::Reconciling, 2));
    assert!(site.job.book.cancel_build().is_err());
    assert_eq!(site.end_helper(Ending::Finished).settle().job.starts, [(1, 0), (2, 3)]);
    assert!(site.book().builds.is_empty());
    assert_eq!(site.book().obsolete[0].paths, ["round 1", "round 2"]);
    assert_eq!(site.book().cut_of(1).unwrap().path, "2");
}

#[test]
fn run_is_not_cut_while_the_rounds_are_long() {
    let mut site = Site::running();
    site.read_ms = 10 * MINUTE;
    site.rebuild("b");
    (0..50).for_each(|_| assert!(site.build_step() && !site.run_step()));
    assert_eq!(site.book().alarm, "the rebuild does not catch up with the job");
    site.read_ms = 30_000;
    assert_eq!((site.settle().book().phase(), site.book().alarm.as_str()), (Phase::Reconciling, ""));
}

#[test]
fn build_that_is_given_up_at_any_step_leaves_the_job_as_it_was() {
    let ways: [fn(&mut Site); 3] = [
        |site| site.job.book.cancel_build().unwrap(),
        |site| _ = site.job.apply("a"),
        |site| site.job.book.on_build(site.book().builds[0].key, BuildEvent::Failed("no slots".to_owned())),
    ];
    for (give_up, step_count) in
        ways.into_iter().flat_map(|way| (0..).map(move |count| (way, count)).take(15))
    {
        let mut site = Site::running();
        site.rebuild("b");
        (0..step_count).for_each(|_| assert!(site.build_step() || site.run_step()));
        if site.book().open_build().is_some() {
            give_up(&mut site);
            let book = site.settle().job.checkpoint().settle().book.clone();
            assert_eq!(
                (book.phase(), book.target, book.state.writer),
                (Phase::Running, 1, 1),
                "{step_count}"
            );
            assert!(book.builds.is_empty() && book.status(2) != RevisionStatus::Pending);
        }
    }
}

#[test]
fn sinks_that_refuse_their_correction_keep_every_run_waiting() {
    let mut site = Site::running();
    site.rebuild("b");
    site.settle().end_helper(Ending::Failed("a constraint".to_owned())).settle();
    assert_eq!(site.book().phase(), Phase::Failed);
    site.job.apply("c");
    assert_eq!(site.settle().book().phase(), Phase::Reconciling);
    assert_eq!(site.end_helper(Ending::Finished).settle().job.starts, [(1, 0), (3, 3)]);
}

#[test]
fn sinks_are_corrected_after_all_if_a_fresh_start_fails() {
    let mut site = Site::running();
    site.rebuild("b");
    site.settle().end_helper(Ending::Failed(String::new())).settle();
    let mut fresh = application("c");
    fresh.revision.is_fresh = true;
    site.job.order(fresh);
    assert_eq!(site.job.settle().starts[1], (3, 0));
    site.job.end(Ending::Failed(String::new()));
    assert_eq!((site.settle().book().phase(), site.book().target), (Phase::Reconciling, 2));
}

#[test]
fn job_that_is_cancelled_during_its_rebuild_stays_suspended_and_writes_nothing() {
    let mut site = Site::running();
    site.rebuild("b");
    site.job.end(Ending::Canceled).settle();
    assert_eq!((site.settle().book().phase(), site.book().state.writer), (Phase::Suspended, 2));
    assert!(site.has_stale_sinks && site.book().reconciliation().unwrap().job.is_none());
}

#[test]
fn suspended_job_stays_so_during_its_rebuild_and_runs_after_it() {
    let mut site = Site::running();
    site.job.book.suspend().unwrap();
    site.settle().rebuild("b");
    assert_eq!((site.settle().round_count, site.job.starts.len()), (1, 1));
    assert_eq!(site.end_helper(Ending::Finished).settle().job.starts[1], (2, 3));
}

#[test]
fn truncated_table_is_read_again_by_itself_but_not_for_ever() {
    let mut site = Site::running();
    for run_count in 2..=4 {
        site.fail_in_source().settle().end_helper(Ending::Finished).settle();
        assert_eq!((site.job.starts.len(), site.book().alarm.as_str()), (run_count, ""));
    }
    assert_eq!(site.fail_in_source().settle().book().phase(), Phase::Failed);
    assert_eq!(site.book().alarm_cause, "truncated");
}

#[test]
fn revision_on_probation_is_rolled_back_if_its_table_cannot_be_read_again() {
    let mut site = Site::running();
    site.job.apply("b").settle().checkpoint().settle();
    assert!(site.fail_in_source().run_step());
    site.job.book.on_build(site.book().builds[0].key, BuildEvent::Failed("a sink appends".to_owned()));
    assert_eq!(site.settle().job.starts[2], (1, 3));
}

#[test]
fn cut_is_kept_for_its_time_and_while_a_rewind_needs_it() {
    let mut job = Model::running();
    job.order(kept_for_a_day("b", None, 0));
    job.settle().checkpoint().settle();
    assert_eq!((job.book.revision_to_rewind_to(), job.book.next_expiry()), (Some(1), Some(DAY)));
    let order = BuildOrder { kind: BuildKind::Rewind.into(), cut: "2".to_owned(), ..BuildOrder::default() };
    job.order(kept_for_a_day("a", Some(order), 0));
    job.book.on(Event::CutsExpire(DAY));
    assert!(job.book.obsolete.is_empty() && job.book.next_expiry().is_none());
    job.book.cancel_build().unwrap();
    job.book.on_build(job.book.builds[0].key, BuildEvent::Released(None));
    job.book.on(Event::CutsExpire(DAY));
    assert_eq!((job.book.obsolete[0].paths.as_slice(), job.book.cut_of(1)), (&["2".to_owned()][..], None));
}

#[test]
fn cuts_lack_dropped_state_until_a_rebuild() {
    let ways: [fn(&mut Revision); 2] =
        [|revision| revision.is_fresh = true, |revision| revision.discard = vec!["sums".to_owned()]];
    for drop_state in ways {
        let mut site = Site::running();
        let mut dropping = kept_for_a_day("b", None, 0);
        drop_state(&mut dropping.revision);
        site.job.order(dropping);
        site.job.settle().checkpoint().settle();
        site.rebuild("c");
        site.settle().end_helper(Ending::Finished).settle().job.checkpoint().settle();
        site.job.order(kept_for_a_day("d", None, 0));
        site.job.settle().checkpoint().settle();
        let lacks = |revision| site.book().cut_of(revision).unwrap().has_dropped_state;
        assert_eq!([1, 2, 3].map(lacks), [false, true, false]);
    }
}

#[test]
fn reread_that_is_cancelled_after_its_cut_does_not_count_as_done() {
    let mut site = Site::running();
    let order = BuildOrder { kind: BuildKind::Reread.into(), source: SOURCE.into(), ..BuildOrder::default() };
    site.job.book.reread(order.clone(), 5).unwrap();
    while site.book().run.is_some() {
        assert!(site.build_step() || site.run_step());
    }
    site.job.book.cancel_build().unwrap();
    site.settle().job.checkpoint().settle();
    assert_eq!((site.job.starts.len(), site.book().rebuilt_by_order_at_unix_ms), (2, 0));
    site.job.book.reread(order, 7).unwrap();
    assert_eq!(site.settle().book().shown(v1::TokenRole::Viewer).rebuilt_by_order_at_unix_ms, 7);
}

proptest! {
    #![proptest_config(weir_testkit::cases(256))]

    #[test]
    fn every_run_starts_from_the_newest_state_on_corrected_sinks(
        acts in prop::collection::vec(0..40_u8, 0..300),
    ) {
        let mut site = Site::running();
        for (index, act) in acts.into_iter().enumerate() {
            let run_count = site.job.starts.len();
            match act {
                0 => _ = site.job.order(kept_for_a_day(&index.to_string(), None, site.job.now)),
                1 | 2 => _ = site.rebuild(&index.to_string()),
                3 => _ = site.job.book.cancel_build(),
                4 => _ = site.job.checkpoint(),
                5 => _ = site.job.restart(3),
                6 => _ = site.fail_in_source(),
                7 => _ = site.end_helper(Ending::Failed(String::new())),
                8 | 9 => _ = site.end_helper(Ending::Finished),
                10 => site.job.book.suspend().unwrap(),
                11 => site.job.book.resume().unwrap(),
                12 => site.job.book.on(Event::CutsExpire(2 * DAY)),
                13..=24 => _ = site.run_step(),
                _ => _ = site.build_step(),
            }
            let (book, newest) = (site.book(), site.job.newest_checkpoint);
            prop_assert!(site.job.starts[run_count..].iter().all(|(_, from)| *from == newest));
            prop_assert!(book.obsolete.iter().all(|obsolete| !obsolete.paths.contains(&book.state.path)));
            prop_assert!(book.builds.iter().all(|build| book.revision(build.revision).is_some()));
            prop_assert_eq!(&format::open::<Book>(&format::seal(book), "").unwrap(), book);
        }
        site.job.book.delete(&v1::DeleteJobRequest { purge: true, ..Default::default() }).unwrap();
        site.settle().job.book.on(Event::CutsExpire(0));
        site.job.book.obsolete.clear();
        prop_assert!(site.book().is_purged(), "{:?}", site.book());
    }
}
