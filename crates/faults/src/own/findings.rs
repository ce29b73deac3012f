//! From the comparison of a user's sinks to a verdict with its reasons (pure).

use weir_graph::SubmittedJob;
use weir_graph::topology::ALL_DEAD_LETTERS;
use weir_rehearsal::{Difference, Outcome as Compared, Publication, Rehearsal, SinkComparison};

use crate::report::{Report, Sink};
use crate::subject::Outcome;
use crate::tally::Tally;
use crate::verdict::{ALL_PLAYED, Happened, Verdict};

#[derive(Default)]
pub(super) struct Findings {
    /// The wall time from which the report counts.
    pub(super) began_unix_us: i64,
    /// Why the job did not outlast the faults.
    pub(super) failure: Option<String>,
    pub(super) failed_orders: Vec<String>,
    /// The sinks of dead letters and late rows. Rows in them alone prove nothing.
    pub(super) asides: Vec<String>,
    pub(super) sinks: Vec<SinkComparison>,
    pub(super) published: Vec<Publication>,
    pub(super) notes: Vec<String>,
}

/// What the test does with each source and sink.
pub(super) fn treatments(rehearsal: &Rehearsal) -> Vec<String> {
    let (sources, sinks) = (rehearsal.sources().into_iter(), rehearsal.sinks().into_iter());
    let sources = sources.map(|of| format!("source {} ({} rows): {}", of.uid, of.rows, of.treatment));
    let sinks = sinks.map(|of| format!("sink {}: {}", of.uid, of.treatment));
    sources.chain(sinks).chain(rehearsal.notes().iter().cloned()).collect()
}

pub(super) fn asides(job: &SubmittedJob) -> Vec<String> {
    let is_aside = |input: &String| {
        input == ALL_DEAD_LETTERS || input.ends_with(".dead_letter") || input.ends_with(".late")
    };
    job.operators.iter().filter(|of| of.inputs.iter().any(is_aside)).map(|of| of.uid.clone()).collect()
}

fn tally(sink: &SinkComparison) -> Tally {
    let SinkComparison { expected_rows: expected, found_rows: found, missing, extra, changed, .. } = *sink;
    Tally { expected, found, missing, doubled: extra, wrong: changed, examples: Vec::new() }
}

fn varies(sink: &SinkComparison) -> bool {
    matches!(sink.outcome, Compared::NotDeterministic)
}

fn row(sink: &SinkComparison) -> Sink {
    let compared = match sink.repeated {
        _ if varies(sink) => format!("{}; not deterministic", sink.method),
        0 => sink.method.clone(),
        count => format!("{}; {count} allowed repeats", sink.method),
    };
    Sink { name: sink.sink.clone(), compared, records: tally(sink) }
}

impl Findings {
    /// For the checks, which judge only the sinks that are deterministic.
    pub(super) fn outcome(&self) -> Result<Outcome, String> {
        let mut all: Option<Tally> = None;
        for sink in self.sinks.iter().filter(|sink| !varies(sink)) {
            all.get_or_insert_default().merge(tally(sink));
        }
        self.failure.clone().map_or(Ok(Outcome { tally: all, notes: Vec::new() }), Err)
    }

    fn at_ms(&self, unix_us: i64) -> u64 {
        (unix_us - self.began_unix_us).max(0) as u64 / 1000
    }

    fn sample(&self, sink: &SinkComparison, sample: &Difference, faults: &[Happened]) -> String {
        let when = sample.at_unix_us.filter(|_| !varies(sink)).map(|unix_us| {
            match faults.iter().rposition(|fault| fault.began_ms <= self.at_ms(unix_us)) {
                Some(at) => format!(", after fault {} ({}: {})", at + 1, faults[at].kind, faults[at].target),
                None => ", before the first fault".to_owned(),
            }
        });
        let mut text = format!("{}: {} row{}", sink.sink, sample.kind, when.unwrap_or_default());
        text.extend(sample.expected.iter().map(|row| format!("\n  without faults: {row}")));
        text.extend(sample.found.iter().map(|row| format!("\n  under faults:   {row}")));
        text
    }

    /// Faults after the last published row could not have lost one.
    fn idle_faults(&self, faults: &[Happened]) -> Option<(Verdict, String)> {
        let results = self.published.iter().filter(|of| of.rows > 0 && !self.asides.contains(&of.sink));
        let last = results.map(|of| of.at_unix_us).max()?;
        let first = faults.iter().position(|fault| fault.began_ms > self.at_ms(last))?;
        let why = format!("No row was published after fault {} began. Pass a longer --for.", first + 1);
        Some((if first == 0 { Verdict::Inconclusive } else { Verdict::Right }, why))
    }

    /// What the user must know, each with the best verdict that it allows. The worst comes first.
    fn objections(&self, report: &Report) -> Vec<(Verdict, String)> {
        let mut all = Vec::from_iter(self.failed_orders.iter().map(|why| (Verdict::Wrong, why.clone())));
        for check in report.checks.iter().filter(|check| check.holds == Some(false)) {
            all.push(match check.rule {
                ALL_PLAYED => {
                    (Verdict::Inconclusive, format!("Not all faults hit the job: {}.", check.found))
                }
                _ if self.failure.as_ref() == Some(&check.found) => (Verdict::Wrong, check.found.clone()),
                rule => (Verdict::Wrong, format!("The check \"{rule}\" failed: {}.", check.found)),
            });
        }
        for sink in &self.sinks {
            let (verdict, shown, headline) = match sink.outcome {
                Compared::Same => continue,
                Compared::Differs => (Verdict::Wrong, usize::MAX, "has other rows under faults"),
                Compared::NotDeterministic => (Verdict::NotDeterministic, 1, "is not deterministic"),
            };
            let label = if varies(sink) { "cause" } else { "possible cause" };
            let causes: String = sink.causes.iter().map(|cause| format!("\n  {label}: {cause}")).collect();
            all.push((verdict, format!("{} {headline}.{causes}", sink.sink)));
            let samples = sink.samples.iter().take(shown);
            all.extend(samples.map(|sample| (verdict, self.sample(sink, sample, &report.faults))));
        }
        if report.faults.is_empty() {
            all.push((Verdict::Inconclusive, "No fault hit the job.".to_owned()));
        }
        all.extend(self.idle_faults(&report.faults));
        let results = self.sinks.iter().filter(|sink| !self.asides.contains(&sink.sink));
        let (empty, filled): (Vec<_>, Vec<_>) = results.partition(|of| of.expected_rows + of.found_rows == 0);
        if self.failure.is_none() && filled.is_empty() {
            all.push((Verdict::Inconclusive, "No row of a result was compared.".to_owned()));
        }
        all.extend(
            empty.iter().map(|of| (Verdict::Right, format!("{} got no row, so it was not tested.", of.sink))),
        );
        all.sort_by_key(|(verdict, _)| std::cmp::Reverse(*verdict));
        all
    }

    pub(super) fn complete(mut self, mut report: Report) -> Report {
        let objections = self.objections(&report);
        report.verdict = objections.first().map_or(Verdict::Right, |(verdict, _)| *verdict);
        report.is_right &= report.verdict != Verdict::Wrong;
        report.reasons = objections.into_iter().map(|(_, why)| why).collect();
        report.sinks = self.sinks.iter().map(row).collect();
        report.notes.append(&mut self.notes);
        for sink in &self.sinks {
            report.notes.extend(sink.notes.iter().map(|note| format!("{}: {note}", sink.sink)));
        }
        self.published.sort_by_key(|rows| rows.at_unix_us);
        let (mut published, mut sum) = (self.published.iter().peekable(), 0);
        for sample in report.samples.iter_mut().filter(|_| !self.published.is_empty()) {
            while let Some(next) = published.next_if(|next| self.at_ms(next.at_unix_us) <= sample.at_ms) {
                sum += next.rows;
            }
            sample.published = Some(sum);
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use weir_rehearsal::DifferenceKind;

    use super::*;
    use crate::ground::{Ground, Machine};
    use crate::report::Suite;
    use crate::run::Plan;
    use crate::scenario::Scenario;

    fn sink(outcome: Compared, rows: u64) -> SinkComparison {
        let (kind, expected) = (DifferenceKind::Missing, Some("<b>\u{1}".to_owned()));
        SinkComparison {
            sink: "out".to_owned(),
            outcome,
            method: String::new(),
            expected_rows: rows,
            found_rows: rows,
            missing: 0,
            extra: 0,
            changed: 0,
            repeated: 0,
            samples: vec![Difference { kind, expected, found: None, at_unix_us: Some(7_500_000) }],
            causes: Vec::new(),
            notes: Vec::new(),
        }
    }

    fn report(sinks: Vec<SinkComparison>, fault_count: u64) -> Report {
        report_with(Findings::default(), sinks, fault_count)
    }

    fn report_with(more: Findings, sinks: Vec<SinkComparison>, fault_count: u64) -> Report {
        let (scenario, directory, replay) = (&Scenario::default(), Path::new(""), String::new());
        let plan = Plan { scenario, seed: 1, directory, bug: None, old_program: None, replay };
        let machine = Machine { ground: Ground::Namespaces, faketime: None, memory_group: None };
        let faults = (1..=fault_count).map(|at| Happened::begun("loss", format!("worker-{at}"), at * 1000));
        let blank = Report::not_played(&plan, &machine, &anyhow::anyhow!(""));
        let report = Report { checks: Vec::new(), faults: faults.collect(), ..blank };
        Findings { began_unix_us: 5_000_000, sinks, ..more }.complete(report)
    }

    #[test]
    fn faults_after_the_last_row_are_named_and_prove_nothing() {
        for (at_unix_us, verdict, named) in
            [(5_500_000, Verdict::Inconclusive, "fault 1"), (6_500_000, Verdict::Right, "fault 2")]
        {
            let published = vec![Publication { sink: "out".to_owned(), at_unix_us, rows: 5 }];
            let more = Findings { published, ..Findings::default() };
            let report = report_with(more, vec![sink(Compared::Same, 5)], 2);
            assert_eq!(report.verdict, verdict);
            assert!(report.reasons[0].contains(named), "{:?}", report.reasons);
        }
    }

    #[test]
    fn equal_rows_excuse_no_failed_order_and_prove_nothing_as_dead_letters() {
        let verdict = |more| report_with(more, vec![sink(Compared::Same, 5)], 1).verdict;
        assert_eq!(
            verdict(Findings { failed_orders: vec!["stop".into()], ..Findings::default() }),
            Verdict::Wrong
        );
        assert_eq!(
            verdict(Findings { asides: vec!["out".into()], ..Findings::default() }),
            Verdict::Inconclusive
        );
    }

    #[test]
    fn only_equal_rows_under_faults_are_right() {
        let varying = || sink(Compared::NotDeterministic, 5);
        for (sinks, fault_count, verdict) in [
            (vec![sink(Compared::Same, 5), sink(Compared::Same, 0)], 1, Verdict::Right),
            (vec![sink(Compared::Same, 5)], 0, Verdict::Inconclusive),
            (vec![sink(Compared::Same, 0)], 1, Verdict::Inconclusive),
            (vec![sink(Compared::Same, 5), varying()], 1, Verdict::NotDeterministic),
            (vec![varying(), sink(Compared::Differs, 5)], 1, Verdict::Wrong),
        ] {
            let suite = Suite::new(vec![report(sinks, fault_count)], String::new());
            let xml = crate::junit::page(&suite);
            assert_eq!(suite.verdict, verdict);
            assert_eq!(xml.contains("<failure"), verdict == Verdict::Wrong);
            assert_eq!(xml.contains("failures=\"0\" errors=\"0\""), verdict == Verdict::Right);
        }
    }

    #[test]
    fn differing_row_names_the_fault_before_it_and_stays_text() {
        let suite = Suite::new(vec![report(vec![sink(Compared::Differs, 5)], 3)], String::new());
        for page in [crate::junit::page(&suite), crate::html::page(&suite)] {
            assert!(page.contains("after fault 2 (loss: worker-2)"), "{page}");
            assert!(page.contains("&lt;b&gt;\u{fffd}"), "{page}");
        }
    }
}
