//! The page of a report: one file that needs nothing else, in light and dark (pure).

use std::fmt::Write;

pub use weir_rehearsal::junit::escape;

use crate::chart::{draw, family};
use crate::report::{Report, Suite, seconds};
use crate::tally::Tally;
use crate::verdict::Verdict;

const STYLE: &str = r#"
:root{color-scheme:light dark;--ink:#1d2733;--soft:#5c6b7a;--line:#d8dee5;--back:#fff;--card:#f6f8fa;
--right:#18794e;--wrong:#c2271d;--kill:#d64933;--pause:#e08e00;--network:#2f6fde;--store:#8a4fd3;--machine:#168a8a}
@media(prefers-color-scheme:dark){:root{--ink:#e4e9ee;--soft:#9aa8b5;--line:#35404b;--back:#151b21;--card:#1d252d;
--right:#4cc38a;--wrong:#ff7a6b;--kill:#ff7a6b;--pause:#f0b04a;--network:#76a6ff;--store:#bb93f5;--machine:#56c5c5}}
body{margin:0 auto;padding:24px;max-width:1080px;font:15px/1.5 system-ui,sans-serif;color:var(--ink);background:var(--back)}
h1{font-size:24px;margin:0}h2{font-size:19px;margin:40px 0 4px}p{margin:4px 0}.soft{color:var(--soft)}
.right{color:var(--right)}.wrong{color:var(--wrong)}.open{color:var(--pause)}
li{white-space:pre-wrap;overflow-wrap:anywhere}
table{border-collapse:collapse;margin:12px 0;width:100%;font-variant-numeric:tabular-nums}
th{text-align:left;color:var(--soft);font-weight:500}td,th{padding:4px 12px 4px 0;border-bottom:1px solid var(--line);vertical-align:top}
.number{text-align:right}code{background:var(--card);padding:2px 6px;border-radius:4px;overflow-wrap:anywhere}
.scroll{overflow-x:auto}svg{width:100%;min-width:640px;height:auto;margin:12px 0;display:block}
svg text{font:11px system-ui,sans-serif;fill:var(--soft)}svg .title{font-size:12px;fill:var(--ink)}
.grid{stroke:var(--line)}polyline{fill:none;stroke:var(--ink);stroke-width:1.4;stroke-linejoin:round}
.fault rect{opacity:.22}.kill rect,.dot.kill{fill:var(--kill);background:var(--kill)}
.pause rect,.dot.pause{fill:var(--pause);background:var(--pause)}
.network rect,.dot.network{fill:var(--network);background:var(--network)}
.store rect,.dot.store{fill:var(--store);background:var(--store)}
.machine rect,.dot.machine{fill:var(--machine);background:var(--machine)}
.dot{display:inline-block;width:10px;height:10px;border-radius:2px;margin-right:6px}
details{margin:8px 0}summary{cursor:pointer}
"#;

/// The whole page.
pub fn page(suite: &Suite) -> String {
    let faults = suite.fault_count();
    let (class, word) = verdict(suite.verdict);
    let mut html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>Chaos: {word}</title>\
         <style>{STYLE}</style>\
         <h1>Chaos: <span class=\"{class}\">{word}</span></h1>\
         <p class=\"soft\">{faults} faults; {}, commit {}; {} processors, load {}</p>",
        suite.date,
        escape(&suite.commit),
        suite.processors,
        escape(&suite.load)
    );
    // Otherwise it would repeat the list of faults.
    if suite.scenarios.len() > 1 || faults > suite.recovery.len() {
        times(&mut html, suite);
    }
    suite.scenarios.iter().for_each(|report| scenario(&mut html, report));
    html + "</html>\n"
}

fn verdict(verdict: Verdict) -> (&'static str, &'static str) {
    let is_decided = matches!(verdict, Verdict::Right | Verdict::Wrong);
    (if is_decided { verdict.word() } else { "open" }, verdict.word())
}

/// Why a user's job got its verdict, and what each of its sinks had.
fn findings(html: &mut String, report: &Report) {
    if !report.reasons.is_empty() {
        let items: String = report.reasons.iter().map(|why| format!("<li>{}", escape(why))).collect();
        let _ = write!(html, "<ul>{items}</ul>");
    }
    if report.sinks.is_empty() {
        return;
    }
    *html += "<div class=\"scroll\"><table><tr><th>Sink<th>Compared";
    html.extend(Tally::COUNTS.map(|name| format!("<th class=\"number\">{name}")));
    for sink in &report.sinks {
        let _ = write!(html, "<tr><td>{}<td>{}", escape(&sink.name), escape(&sink.compared));
        html.extend(sink.records.counts().map(|count| format!("<td class=\"number\">{count}")));
    }
    *html += "</table></div>";
}

fn times(html: &mut String, suite: &Suite) {
    *html += "<div class=\"scroll\"><table><tr><th>Fault<th class=\"number\">Times\
              <th class=\"number\">Nothing new for readers (p50 / p99 / max)\
              <th class=\"number\">Recovered after its end (p50 / p99 / max)";
    for (kind, recovery) in &suite.recovery {
        let (gap, recovered) = (seconds(recovery.gap_ms), seconds(recovery.recovered_ms));
        let _ = write!(
            html,
            "<tr><td><span class=\"dot {}\"></span>{kind}<td class=\"number\">{}\
             <td class=\"number\">{gap}<td class=\"number\">{recovered}",
            family(kind),
            recovery.faults
        );
    }
    *html += "</table></div>";
}

fn scenario(html: &mut String, report: &Report) {
    let (class, word) = verdict(report.verdict);
    let _ = write!(
        html,
        "<h2>{}: <span class=\"{class}\">{word}</span></h2><p>{}</p>\
         <p class=\"soft\">{}; {} s; {} restarts; seed {}</p>\
         <p class=\"soft\">Again: <code>{}</code></p>",
        escape(&report.scenario),
        escape(&report.about),
        escape(&report.played),
        report.took_ms / 1000,
        report.restarts,
        report.seed,
        escape(&report.replay)
    );
    findings(html, report);
    let _ =
        write!(html, "<div class=\"scroll\">{}</div>", draw(&report.samples, &report.faults, report.took_ms));
    *html += "<div class=\"scroll\"><table><tr><th>Must hold<th><th>Found";
    for check in &report.checks {
        let (class, word) = match check.holds {
            Some(holds) => verdict(if holds { Verdict::Right } else { Verdict::Wrong }),
            None => ("soft", "unknown"),
        };
        let (rule, found) = (check.rule, escape(&check.found));
        let _ = write!(html, "<tr><td>{rule}<td class=\"{class}\">{word}<td>{found}");
    }
    *html += "</table></div>";
    for skipped in &report.skipped {
        let _ = write!(html, "<p><b>Skipped:</b> {}: {}</p>", skipped.kind, escape(&skipped.why));
    }
    let is_open = if report.faults.len() <= 30 { " open" } else { "" };
    let _ = write!(
        html,
        "<details{is_open}><summary>{} faults</summary><div class=\"scroll\"><table><tr><th>\
         <th>Fault<th>What it hit<th class=\"number\">At<th class=\"number\">Lasted\
         <th class=\"number\">Nothing new for<th class=\"number\">Recovered after its end",
        report.faults.len()
    );
    for (number, fault) in report.faults.iter().enumerate() {
        let time = |ms: u64| format!("{:.1} s", ms as f64 / 1000.0);
        let _ = write!(
            html,
            "<tr><td>{}<td><span class=\"dot {}\"></span>{}<td>{}<td class=\"number\">{}\
             <td class=\"number\">{}\
             <td class=\"number\">{}<td class=\"number\">{}",
            number + 1,
            family(fault.kind),
            fault.kind,
            escape(&fault.target),
            time(fault.began_ms),
            time(fault.ended_ms - fault.began_ms),
            time(fault.gap_ms),
            fault.recovered_ms.map_or_else(|| "next fault at once".to_owned(), time)
        );
    }
    *html += "</table></div></details>";
    for note in &report.notes {
        let _ = write!(html, "<p class=\"soft\">{}</p>", escape(note).replace('\n', "<br>"));
    }
}
