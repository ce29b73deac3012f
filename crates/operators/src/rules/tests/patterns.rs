//! Tests of rules that are patterns: scripts, restores, and a model that tries every run of events.

use weir_testkit::{RestoreCheck, RowDistribution};

use super::*;

/// Two or more small values, and then a large one.
fn testing(version: i64, small: i64, more: &str) -> String {
    format!(
        "{{id: testing, version: {version}, pattern: 'S{{2,}} B', within: 10 s, action: block, \
         define: {{S: 'S.v < :small', B: v > 50}}, parameters: {{small: {small}}}{more}}}"
    )
}

fn keyed(rules: &[String]) -> String {
    format!("{{partition: k, rules: [{}]}}", rules.join(", "))
}

/// The times of the events that a script blocks.
fn blocked(subtask: &mut Runner, script: &str) -> Vec<String> {
    let transcript = subtask.run(script);
    let words = transcript.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let blocked = words.filter(|words| words[0] == "main" && words[4] == "block");
    blocked.map(|words| words[3].to_owned()).collect()
}

#[test]
fn pattern_fires_at_once_for_the_event_that_ends_a_match() {
    let mut subtask = subtask(&keyed(&[testing(1, 3, "")]));
    expect![[r#"
        > rows a 1 1 | b 1 2 | a 2 3
          main (k v t* action score rule rule_version fired skipped revision)
          main a 1 1 allow 0.0 - - [] - 1
          main b 1 2 allow 0.0 - - [] - 1
          main a 2 3 allow 0.0 - - [] - 1
        > rows b 99 4 | a 99 5 | a 99 6
          main b 99 4 allow 0.0 - - [] - 1
          main a 99 5 block 0.0 testing 1 [{rule: testing, version: 1, action: block, score: 0.0, values: {"v":99,"match.start":"1970-01-01T00:00:01Z","match.events":3}}] - 1
          main a 99 6 allow 0.0 - - [] - 1
    "#]].assert_eq(&subtask.run("rows a 1 1 | b 1 2 | a 2 3\nrows b 99 4 | a 99 5 | a 99 6"));
    assert_eq!(blocked(&mut subtask, "rows c 1 10 | c 1 11 | c 99 20"), [""; 0], "within is exclusive");
    assert_eq!(blocked(&mut subtask, "rows d 1 10 | d 1 11 | d 1 12 | d 99 20"), ["20"], "by a later start");
    let late = "rows e 1 30 | e 1 31\nwm 40\nrows e 99 32";
    assert_eq!(blocked(&mut subtask, late), [""; 0], "a late event counts as of the watermark");
    subtask.run("wm 41");
    let kept = subtask.snapshot().into_iter().find(|table| table.name == "partial-matches");
    assert_eq!(kept.expect("it has a partition").num_rows(), 0, "keys are forgotten");
}

#[test]
fn finished_match_does_not_come_back_from_disk_after_a_drain() {
    let [mut before, mut after] = [(); 2].map(|()| subtask(&keyed(&[testing(1, 3, "")])));
    before.run("rows a 1 1 | a 1 2");
    before.operator().spill().expect("the store is there");
    assert_eq!(blocked(&mut before, "rows a 99 3\nwm max"), ["3"]);
    after.restore(before.snapshot(), EventTime::MIN).expect("it fits");
    assert_eq!(blocked(&mut after, "rows a 99 4"), [""; 0]);
}

#[test]
fn changed_constant_keeps_partial_matches_and_a_shadow_goes_its_own_way() {
    let initial = keyed(&[testing(1, 3, "")]);
    let (mut check, mut subtask) = (check_with(&initial, |_| {}), subtask(&initial));
    subtask.run("rows a 2 1 | a 2 1 | b 2 1 | c 2 1 | c 2 1 | d 1 1 | d 1 1");
    offer(&mut check, &[testing(2, 2, ", mode: shadow")], &mut [&mut subtask]);
    let differences = |subtask: &mut Runner, script: &str| -> Vec<String> {
        let transcript = subtask.run(script);
        let rows = transcript.lines().filter(|line| line.starts_with("  shadow") && !line.contains("(k v"));
        rows.filter_map(|line| line.split_whitespace().nth(7).map(str::to_owned)).collect()
    };
    assert_eq!(differences(&mut subtask, "rows a 99 2"), ["both"]);
    assert_eq!(differences(&mut subtask, "rows b 2 2\nrows b 99 3 | e 2 3 | e 2 3"), ["active_only"]);
    offer(&mut check, &[testing(3, 2, "")], &mut [&mut subtask]);
    assert_eq!(blocked(&mut subtask, "rows c 99 4 | e 99 5"), ["4"], "it has the matches of its shadow");
    let another = testing(4, 2, "").replace("S{2,}", "S{1,}");
    offer(&mut check, &[another], &mut [&mut subtask]);
    assert_eq!(blocked(&mut subtask, "rows d 99 6"), [""; 0], "another pattern begins anew");
}

#[test]
fn event_that_a_rule_has_not_seen_ends_its_partial_matches() {
    let initial = keyed(&[testing(1, 3, "")]);
    let (mut check, mut subtask) = (check_with(&initial, |_| {}), subtask(&initial));
    subtask.run("rows a 1 1 | a 1 1 | b 1 1 | b 1 1");
    offer(&mut check, &["{id: testing, version: 2, mode: off}"], &mut [&mut subtask]);
    subtask.run("rows a 20 2");
    offer(&mut check, &[testing(3, 3, "")], &mut [&mut subtask]);
    assert_eq!(blocked(&mut subtask, "rows a 99 3 | b 99 4"), ["4"]);
}

#[test]
fn match_may_begin_before_its_version_counts_and_when_judges_its_end() {
    let rule = testing(1, 3, ", valid_from: '1970-01-01T00:00:05Z', when: v < 90");
    let script = "rows a 1 1 | a 1 1 | b 1 1 | b 1 1 | c 1 1 | c 1 1\nrows a 60 4 | b 60 5 | c 99 6";
    assert_eq!(blocked(&mut subtask(&keyed(&[rule])), script), ["5"]);
}

#[test]
fn patterns_that_cannot_run_are_refused_with_the_cure() {
    let mut subtask = subtask("{}");
    offer(&mut check_with("{}", |_| {}), &[testing(1, 3, "")], &mut [&mut subtask]);
    let mut check = check_with("{partition: k}", |_| {});
    check.run("rows a 0 1 | a 0 2");
    let rules = [
        "{id: a, pattern: A B}",
        "{id: b, when: v > 1, within: 1 s}",
        "{id: c, pattern: A (B, within: 1 s}",
        "{id: d, pattern: A B, within: 1 s, define: {C: v > 1}}",
        "{id: e, pattern: A B, within: 1 s, define: {B: B.v > A.v}}",
        "{id: f, pattern: 'A{300}', within: 1 s}",
        "{id: g, pattern: A B, within: 1 s, define: {B: 1 / v > 1}}",
    ];
    offer(&mut check, &rules, &mut [&mut subtask]);
    let messages = subtask.recorder.bad_records().into_iter().map(|bad| bad.message + "\n");
    expect![[r#"
        version 1 of the rule 'testing' is refused: a pattern needs a key: give the rules operator a 'partition'
        a record is no rule: within: is missing: expected a duration with its unit, like '10 s'
        a record is no rule: within: belongs to a 'pattern', and the rule has none
        version 1 of the rule 'c' is refused: pattern: at character 5: expected ')', found the end of the pattern
        version 1 of the rule 'd' is refused: define.C: the pattern has no variable 'C'; it has A, B; did you mean 'A'?
        version 1 of the rule 'e' is refused: define.B: a condition of a rule reads only the event that is tried; let an `over` operator add what it needs of earlier ones, like lag(amount)
        version 1 of the rule 'f' is refused: the pattern has more than 256 states or 2048 steps when it is written out; use smaller bounds, or a count of an `over` operator in a condition
        version 1 of the rule 'g' is refused: it fails for 2 of 2 recent events: division by zero
    "#]].assert_eq(&messages.collect::<String>());
}

#[test]
fn partial_matches_survive_restores_at_any_parallelism() {
    let rules = settings(&keyed(&[
        testing(1, 3, ""),
        testing(2, 2, ", mode: shadow"),
        "{id: again, pattern: B Any*? B, within: 4 s, define: {B: v > 50}, action: review}".to_owned(),
    ]));
    let script = "rows a 1 1 | b 2 1 | c 1 2 | d 99 2 | - 1 2
        rows a 1 3 | b 1 3 | c 2 3 | - 1 3
        wm 2
        rows a 99 4 | c 20 4 | d 5 4
        rows b 99 5 | c 99 5 | d 99 5 | a 1 5 | - 99 5
        wm 9
        rows a 1 3 | d 99 8 | e 1 10
        rows a 99 12 | e 1 13
        wm 21
        rows e 99 15 | a 1 22 | a 1 23
        rows a 99 24
        wm max";
    let (context, _) = context(vec![schema(EVENTS)], appended(&schema(EVENTS), decision_fields()));
    let make = |context: &OperatorContext| crate::rules::create(&rules, context).expect("it was planned");
    let check = RestoreCheck { context, distribution: RowDistribution::ByKey(vec![vec![0]]), make: &make };
    check.check_everywhere(&weir_testkit::events(script, &[schema(EVENTS)]), &[1, 2], &[3]);
}

/// A part of a pattern: one of two variables, so many times at least and at most.
type Part = ([usize; 2], usize, usize);

/// A variable takes the values in which its bit is set.
fn is_match(parts: &[Part], values: &[i64]) -> bool {
    let Some(((variables, least, most), rest)) = parts.split_first() else { return values.is_empty() };
    let fits = |value: &&i64| variables.iter().any(|variable| (**value >> variable) & 1 == 1);
    let longest = values.iter().take_while(fits).count().min(*most);
    (*least..=longest).any(|count| is_match(rest, &values[count..]))
}

/// A rule with this pattern that blocks.
fn rule_of(parts: &[Part], within: i64) -> String {
    let text = |([a, b], least, most): &Part| {
        let most = if *most == usize::MAX { String::new() } else { most.to_string() };
        format!("(V{a} | V{b}){{{least},{most}}} ")
    };
    let used: BTreeSet<usize> = parts.iter().flat_map(|part| part.0).collect();
    let define: String = used.iter().map(|bit| format!("V{bit}: v / {} % 2 = 1, ", 1 << bit)).collect();
    let text: String = parts.iter().map(text).collect();
    format!("{{id: a, pattern: '{text}', within: {within} s, define: {{{define}}}, action: block}}")
}

proptest! {
    #![proptest_config(weir_testkit::cases(100))]
    #[test]
    fn pattern_fires_where_some_run_of_events_matches(
        parts in prop::collection::vec(([0usize..3, 0usize..3], 0usize..3, 0usize..3), 1..4),
        events in prop::collection::vec((0usize..2, 0i64..8, 0i64..5), 1..24),
        (within, batch_rows) in (1i64..12, 1usize..9),
    ) {
        let bounded = |(of, least, more): Part| (of, least, [least.max(1), least + 2, usize::MAX][more]);
        let parts: Vec<Part> = parts.into_iter().map(bounded).collect();
        // Somewhat out of order.
        let events: Vec<(usize, i64, i64)> =
            (0..).zip(events).map(|(number, (key, value, ahead))| (key, value, number + ahead)).collect();
        let mut subtask = subtask(&keyed(&[rule_of(&parts, within)]));
        for (first, batch) in (0..).step_by(batch_rows).zip(events.chunks(batch_rows)) {
            let rows: Vec<_> = batch.iter().map(|(key, value, at)| format!("k{key} {value} {at}")).collect();
            let fires = |last: &usize| {
                let own: Vec<_> = events[..=*last].iter().filter(|it| it.0 == events[*last].0).collect();
                (0..own.len()).map(|start| &own[start..]).any(|run| {
                    let values: Vec<i64> = run.iter().map(|event| event.1).collect();
                    run.iter().all(|event| event.2 < run[0].2 + within) && is_match(&parts, &values)
                })
            };
            let expected = (first..first + batch.len()).filter(fires).map(|last| events[last].2.to_string());
            let found = blocked(&mut subtask, &format!("rows {}", rows.join(" | ")));
            prop_assert_eq!(found, expected.collect::<Vec<_>>());
        }
    }
}
