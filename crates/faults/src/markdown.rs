//! A report as a short page of Markdown, to be kept beside the sources (pure): when and on what it was
//! played, what was found, and how much that proves. The bound keeps a run without a
//! loss from being read as "nothing is ever lost".

use std::fmt::Write;

use crate::report::{Report, Suite, seconds};
use crate::verdict::Verdict;

/// How sure the bound is.
const CONFIDENCE: f64 = 0.95;

/// The whole page. `command` has played the suite.
pub fn page(suite: &Suite, command: &str) -> String {
    let faults = suite.fault_count();
    let verdict = if suite.verdict == Verdict::Wrong { "WRONG" } else { suite.verdict.word() };
    let mut text = format!(
        "# Chaos: {faults} faults, {verdict}\n\nPlayed on {} at commit `{}`, on {} processors \
         with a load of {} (1, 5 and 15 minutes):\n\n```sh\n{command}\n```\n\n",
        suite.date, suite.commit, suite.processors, suite.load
    );
    let compared =
        suite.scenarios.iter().filter(|report| report.records.as_ref().is_some_and(|all| all.found > 0));
    let judged: usize = compared.map(|report| report.faults.len()).sum();
    if suite.verdict == Verdict::Right && judged > 0 {
        let _ = writeln!(
            text,
            "No record was lost or doubled in {judged} faults. So the chance that a fault of this mix does \
             that\nis below {:.2} %, with a confidence of {:.0} %. What is rarer, this run cannot \
             show.\n",
            100.0 * chance_max(judged),
            100.0 * CONFIDENCE
        );
    }
    text += "| Scenario | Seconds | Faults | Restarts | Rows expected | Found | Missing | Doubled | Wrong |\n\
             |---|---|---|---|---|---|---|---|---|\n";
    suite.scenarios.iter().for_each(|report| scenario(&mut text, report));
    text += "\n| Fault | Times | Nothing new for (p50 / p99 / max) | Recovered after its end |\n\
             |---|---|---|---|\n";
    for (kind, recovery) in &suite.recovery {
        let (gap, recovered) = (seconds(recovery.gap_ms), seconds(recovery.recovered_ms));
        let _ = writeln!(text, "| `{kind}` | {} | {gap} | {recovered} |", recovery.faults);
    }
    text += "\n";
    rules(&mut text, suite);
    text
}

/// The greatest chance of a loss per fault with which so many faults without one are still likely enough.
fn chance_max(faults: usize) -> f64 {
    1.0 - (1.0 - CONFIDENCE).powf(1.0 / faults as f64)
}

fn scenario(text: &mut String, report: &Report) {
    let counts = report.records.as_ref().map_or_else(
        || "- | - | - | - | -".to_owned(),
        |all| format!("{} | {} | {} | {} | {}", all.expected, all.found, all.missing, all.doubled, all.wrong),
    );
    let (name, took, faults) = (&report.scenario, report.took_ms / 1000, report.faults.len());
    let _ = writeln!(text, "| {name} | {took} | {faults} | {} | {counts} |", report.restarts);
}

/// Names what was not seen to hold, and what was not played.
fn rules(text: &mut String, suite: &Suite) {
    let before = text.len();
    for report in &suite.scenarios {
        for check in report.checks.iter().filter(|check| check.holds != Some(true)) {
            let what = if check.holds.is_none() { "Unknown" } else { "Broken" };
            let _ = writeln!(text, "- {what} in {}: {}: {}", report.scenario, check.rule, check.found);
        }
        for skipped in &report.skipped {
            let _ = writeln!(text, "- Skipped in {}: `{}` {}", report.scenario, skipped.kind, skipped.why);
        }
    }
    if text.len() == before {
        *text += "Every rule was seen to hold in every scenario, and no kind of fault was skipped.\n";
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tally::Tally;
    use crate::verdict::{Check, Happened};

    fn suite(holds: Option<bool>, records: Option<Tally>) -> Suite {
        let fault = Happened {
            kind: "kill-worker",
            target: "worker-1".to_owned(),
            began_ms: 0,
            ended_ms: 1,
            gap_ms: 900,
            recovered_ms: None,
        };
        let report = Report {
            scenario: "processes".to_owned(),
            about: String::new(),
            is_right: holds != Some(false),
            verdict: if holds == Some(false) { Verdict::Wrong } else { Verdict::Right },
            reasons: Vec::new(),
            sinks: Vec::new(),
            seed: 1,
            replay: String::new(),
            played: String::new(),
            took_ms: 0,
            checks: vec![Check { rule: "nothing is published twice", holds, found: "so".to_owned() }],
            records,
            faults: vec![fault; 1000],
            skipped: Vec::new(),
            restarts: 0,
            notes: Vec::new(),
            samples: Vec::new(),
        };
        Suite::new(vec![report], String::new())
    }

    #[test]
    fn only_faults_whose_records_were_compared_and_right_give_a_bound() {
        let records = Some(Tally { expected: 5, found: 5, ..Tally::default() });
        let right = page(&suite(Some(true), records.clone()), "weir-chaos run");
        assert!(right.contains("below 0.30 %") && right.contains("Every rule"), "{right}");
        let wrong = page(&suite(Some(false), records), "weir-chaos run");
        assert!(!wrong.contains("below") && wrong.contains("- Broken in processes"), "{wrong}");
        let unknown = page(&suite(None, None), "weir-chaos run");
        assert!(!unknown.contains("below") && unknown.contains("- Unknown in processes"), "{unknown}");
    }
}
