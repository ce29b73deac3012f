//! A report as JUnit XML (pure): a suite for each scenario, and a case for its verdict, each check and each
//! fault. The time of a fault is its pause.

use weir_rehearsal::junit::{self, Case, Ending};

use crate::report::{Report, Suite};
use crate::verdict::Verdict;

/// The whole document.
pub fn page(suite: &Suite) -> String {
    let scenario = |report: &Report| junit::Suite {
        name: report.scenario.clone(),
        time_ms: report.took_ms,
        properties: vec![("seed", report.seed.to_string()), ("replay", report.replay.clone())],
        cases: cases(report),
    };
    junit::page(&Vec::from_iter(suite.scenarios.iter().map(scenario)))
}

fn cases(report: &Report) -> Vec<Case> {
    let case =
        |name: &str, ending, text: &str| Case { name: name.into(), time_ms: 0, ending, text: text.into() };
    // Only a wrong result is a failure. Without proof the run must not look green either.
    let broken = if report.verdict == Verdict::Wrong { Ending::Failed } else { Ending::Error };
    let ending = if report.verdict == Verdict::Right { Ending::Passed } else { broken };
    let why = format!("{}\n{}", report.verdict.word(), report.reasons.join("\n"));
    let mut cases = vec![case("verdict", ending, why.trim_end())];
    cases.extend(report.checks.iter().map(|check| {
        let ending = check.holds.map_or(Ending::Skipped, |holds| if holds { Ending::Passed } else { broken });
        case(check.rule, ending, &check.found)
    }));
    cases.extend((1..).zip(&report.faults).map(|(number, fault)| Case {
        time_ms: fault.gap_ms,
        ..case(&format!("fault {number}: {}", fault.kind), Ending::Passed, &fault.target)
    }));
    cases.extend(report.skipped.iter().map(|skipped| case(skipped.kind, Ending::Skipped, &skipped.why)));
    let empty = report.sinks.iter().filter(|sink| sink.records.expected + sink.records.found == 0);
    cases.extend(empty.map(|sink| case(&format!("sink {}", sink.name), Ending::Skipped, "it got no row")));
    cases
}
