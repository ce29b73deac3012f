//! A report as JUnit XML (pure): a suite for each scenario, and a case for its verdict, each check and each
//! fault. The time of a fault is its pause.

use crate::html::escape;
use crate::report::{Report, Suite};
use crate::verdict::Verdict;

struct Case {
    name: String,
    time_ms: u64,
    /// The element that holds `text`.
    result: &'static str,
    text: String,
}

const PASSED: &str = "system-out";

/// The whole document.
pub fn page(suite: &Suite) -> String {
    let suites: String = suite.scenarios.iter().map(scenario).collect();
    format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n{suites}</testsuites>\n")
}

fn cases(report: &Report) -> Vec<Case> {
    let case =
        |name: &str, result, text: &str| Case { name: name.into(), time_ms: 0, result, text: text.into() };
    // Only a wrong result is a failure. Without proof the run must not look green either.
    let broken = if report.verdict == Verdict::Wrong { "failure" } else { "error" };
    let result = if report.verdict == Verdict::Right { PASSED } else { broken };
    let why = format!("{}\n{}", report.verdict.word(), report.reasons.join("\n"));
    let mut cases = vec![case("verdict", result, why.trim_end())];
    cases.extend(report.checks.iter().map(|check| {
        let result = check.holds.map_or("skipped", |holds| if holds { PASSED } else { broken });
        case(check.rule, result, &check.found)
    }));
    cases.extend((1..).zip(&report.faults).map(|(number, fault)| Case {
        time_ms: fault.gap_ms,
        ..case(&format!("fault {number}: {}", fault.kind), PASSED, &fault.target)
    }));
    cases.extend(report.skipped.iter().map(|skipped| case(skipped.kind, "skipped", &skipped.why)));
    let empty = report.sinks.iter().filter(|sink| sink.records.expected + sink.records.found == 0);
    cases.extend(empty.map(|sink| case(&format!("sink {}", sink.name), "skipped", "it got no row")));
    cases
}

fn scenario(report: &Report) -> String {
    let (cases, name) = (cases(report), escape(&report.scenario));
    let [failures, errors, skipped] = ["failure", "error", "skipped"]
        .map(|result| cases.iter().filter(|case| case.result == result).count());
    let mut xml = format!(
        "<testsuite name=\"{name}\" tests=\"{}\" failures=\"{failures}\" errors=\"{errors}\" \
         skipped=\"{skipped}\" time=\"{:.3}\">\n<properties><property name=\"seed\" value=\"{}\"/>\
         <property name=\"replay\" value=\"{}\"/></properties>\n",
        cases.len(),
        report.took_ms as f64 / 1000.0,
        report.seed,
        escape(&report.replay)
    );
    for case in cases {
        let (result, text) = (case.result, escape(&case.text));
        let first = text.lines().next().filter(|_| result != PASSED);
        let message = first.map(|line| format!(" message=\"{line}\"")).unwrap_or_default();
        xml += &format!(
            "<testcase classname=\"{name}\" name=\"{}\" time=\"{:.3}\">\
             <{result}{message}>{text}</{result}></testcase>\n",
            escape(&case.name),
            case.time_ms as f64 / 1000.0
        );
    }
    xml + "</testsuite>\n"
}
