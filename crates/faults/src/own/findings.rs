//! From the comparison of a user's sinks to a verdict with its reasons (pure).

use weir_graph::SubmittedJob;
use weir_graph::topology::ALL_DEAD_LETTERS;
use weir_rehearsal::{Difference, Outcome as Compared, Publication, Rehearsal, SinkComparison};

use super::flow::{RARE_ROWS_MAX, gaps_without_results};
use crate::report::{Report, Sink};
use crate::subject::Outcome;
use crate::tally::Tally;
use crate::verdict::{ALL_PLAYED, Happened, Verdict};

const MORE_FLOW: &str = "Faults can only lose or double results that flow.
  If results are rare, give the job more input, or choose fewer --faults.
  If windows wait for the last of several files, and each is later than the one before, set time_ordered on
  the source ('weir.source.time_ordered' = 'true').
  If the job gives its results at the end of its input, pass --results-at-end to judge those alone.";

#[derive(Default)]
pub(super) struct Findings {
    /// The wall time from which the report counts.
    pub(super) began_unix_us: i64,
    /// Why the job did not outlast the faults.
    pub(super) failure: Option<String>,
    pub(super) failed_orders: Vec<String>,
    /// The sinks of dead letters and late rows. Rows in them alone prove nothing.
    pub(super) asides: Vec<String>,
    /// Whether faults count although no results flow between them.
    pub(super) has_results_at_end: bool,
    pub(super) sinks: Vec<SinkComparison>,
    /// Empty if the rows were not captured.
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

pub(super) fn ms_since(began_unix_us: i64, unix_us: i64) -> u64 {
    (unix_us - began_unix_us).max(0) as u64 / 1000
}

fn tally(sink: &SinkComparison) -> Tally {
    let SinkComparison { expected_rows: expected, found_rows: found, missing, extra, changed, .. } = *sink;
    Tally { expected, found, missing, doubled: extra, wrong: changed, examples: Vec::new() }
}

fn varies(sink: &SinkComparison) -> bool {
    matches!(sink.outcome, Compared::NotDeterministic)
}

fn row(sink: &SinkComparison) -> Sink {
    let columns = sink.varying_columns.join(", ");
    let compared = match sink.repeated {
        _ if varies(sink) && !columns.is_empty() => {
            format!("{}; not deterministic in {columns}", sink.method)
        }
        _ if !columns.is_empty() => format!("{}; without {columns}", sink.method),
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
        ms_since(self.began_unix_us, unix_us)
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

    /// Where results did not flow, so that a fault could not have lost or doubled one.
    fn lack_of_flow(&self, faults: &[Happened]) -> Vec<(Verdict, String)> {
        let times_of = |is_wanted: &dyn Fn(&String) -> bool| {
            let wanted = self.published.iter().filter(|rows| is_wanted(&rows.sink));
            Vec::from_iter(wanted.map(|rows| self.at_ms(rows.at_unix_us)))
        };
        let all = times_of(&|sink| !self.asides.contains(sink));
        if all.is_empty() || faults.is_empty() {
            return Vec::new();
        }
        let (verdict, advice) = match self.has_results_at_end {
            true => (Verdict::Right, "The final results were compared (--results-at-end)."),
            false => (Verdict::Inconclusive, MORE_FLOW),
        };
        let gaps = gaps_without_results(&all, faults);
        if !gaps.is_empty() {
            return vec![(verdict, format!("No result was published {}. {advice}", gaps.join(", nor ")))];
        }
        let is_missed = |sink: &&SinkComparison| {
            let times = times_of(&|name| *name == sink.sink);
            let Some((first, last)) = times.iter().min().zip(times.iter().max()) else { return false };
            !faults.iter().any(|fault| (*first..*last).contains(&fault.began_ms))
        };
        let results = self.sinks.iter().filter(|sink| !self.asides.contains(&sink.sink));
        let missed = Vec::from_iter(results.filter(is_missed));
        let names = Vec::from_iter(missed.iter().map(|sink| sink.sink.as_str())).join(", nor of ");
        let why = format!("No fault came between two rows of {names}.");
        match missed.iter().map(|sink| sink.expected_rows).max() {
            None => Vec::new(),
            Some(..=RARE_ROWS_MAX) => vec![(Verdict::Right, why)],
            Some(_) => vec![(verdict, format!("{why} {advice}"))],
        }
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
        all.extend(self.lack_of_flow(&report.faults));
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
            varying_columns: Vec::new(),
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

    /// Faults come at 1 s and 2 s. Each sink has its number of rows, and the times at which it publishes.
    fn report_of_flow(sinks: &[(&str, u64, &[i64])], has_results_at_end: bool) -> Report {
        let mut findings =
            Findings { has_results_at_end, asides: vec!["late".into()], ..Findings::default() };
        let mut compared = Vec::new();
        for (name, rows, times_ms) in sinks {
            let at =
                |ms| Publication { sink: (*name).to_owned(), at_unix_us: 5_000_000 + ms * 1000, rows: 1 };
            findings.published.extend(times_ms.iter().copied().map(at));
            compared.push(SinkComparison { sink: (*name).to_owned(), ..sink(Compared::Same, *rows) });
        }
        report_with(findings, compared, 2)
    }

    #[test]
    fn results_must_flow_before_between_and_after_the_faults() {
        let throughout: &[i64] = &[500, 1500, 2500];
        assert_eq!(report_of_flow(&[("out", 5, throughout)], false).reasons, [""; 0]);
        for (times_ms, gap) in [
            (&[2500][..], "before faults 1, 2."),
            (&[500, 2500], "before fault 2."),
            (&[500, 1500], "after the last fault."),
        ] {
            let sinks = [("out", 5, times_ms), ("late", 5, throughout)];
            let report = report_of_flow(&sinks, false);
            assert_eq!(report.verdict, Verdict::Inconclusive);
            assert!(report.reasons[0].contains(gap), "{:?}", report.reasons);
            assert_eq!(report_of_flow(&sinks, true).verdict, Verdict::Right);
        }
    }

    #[test]
    fn rows_of_one_sink_prove_nothing_about_another() {
        for (rows, verdict) in [(11, Verdict::Inconclusive), (10, Verdict::Right)] {
            let report =
                report_of_flow(&[("archive", 5, &[500, 1500, 2500]), ("trips", rows, &[2500])], false);
            assert_eq!(report.verdict, verdict);
            assert!(report.reasons[0].contains("two rows of trips"), "{:?}", report.reasons);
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
