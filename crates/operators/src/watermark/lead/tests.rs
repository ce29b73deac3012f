//! Tests of `lead.rs`: fleets with wrong clocks, and streams that are ahead as a whole. Times are seconds.

use proptest::prelude::*;

use super::*;

const SECOND: i64 = 1_000_000;
const HOUR: i64 = 3600;
const YEAR: i64 = 365 * 24 * HOUR;
const TOLERANCE: i64 = 10 * SECOND;

fn row(time: i64, arrival: i64) -> RowTimes {
    let lead_us = (time - arrival) * SECOND;
    RowTimes { reached_us: time * SECOND, arrival_us: arrival * SECOND, lead_us, sender: None }
}

/// The same rows, from these senders in turn.
fn sent_by(senders: &[u64], rows: Vec<RowTimes>) -> Vec<RowTimes> {
    let pairs = rows.into_iter().zip(senders.iter().cycle());
    pairs.map(|(times, sender)| RowTimes { sender: Some(*sender), ..times }).collect()
}

/// Each truck reports every 30 s, by a clock that is so far ahead.
fn fleet(clock_errors: &[i64], rounds: std::ops::Range<i64>) -> Vec<RowTimes> {
    rounds
        .flat_map(|round| clock_errors.iter().map(move |error| row(30 * round + error, 30 * round)))
        .collect()
}

/// The same rows, all written at one moment.
fn arrived_at(arrival: i64, rows: Vec<RowTimes>) -> Vec<RowTimes> {
    rows.iter().map(|times| row(times.reached_us / SECOND, arrival)).collect()
}

/// How far time has come with these rows, and how many of them are early.
fn judged(lead: &mut CommonLead, rows: &[RowTimes]) -> (i64, usize) {
    let verdicts: Vec<Verdict> = rows.iter().map(|row| lead.judge(*row, row.arrival_us)).collect();
    let reached_us = verdicts.iter().map(|verdict| verdict.reached_us).max().expect("there are rows");
    (reached_us / SECOND, verdicts.iter().filter(|verdict| verdict.is_early).count())
}

fn after_a_punctual_hour() -> CommonLead {
    let mut lead = CommonLead::new(TOLERANCE);
    assert_eq!(judged(&mut lead, &fleet(&[0; 20], -120..0)), (-30, 0));
    lead
}

#[test]
fn fast_clock_never_sets_the_time_although_it_sends_the_first_row() {
    for error in [120, 8 * HOUR, 9 * YEAR] {
        for trucks in [2, 20] {
            let mut errors = vec![0; trucks];
            errors[0] = error;
            let mut lead = CommonLead::new(TOLERANCE);
            for times in fleet(&errors, 0..300) {
                let verdict = lead.judge(times, times.arrival_us);
                assert_eq!(verdict.is_early, times.lead_us > 0);
                assert!(verdict.reached_us <= times.arrival_us);
            }
        }
    }
}

#[test]
fn buffer_of_a_fast_clock_does_not_set_the_time() {
    let mut lead = after_a_punctual_hour();
    let buffer = arrived_at(0, fleet(&[8 * HOUR], -240..0));
    assert_eq!(judged(&mut lead, &buffer), (-30, 240));
}

#[test]
fn time_passes_by_arrival_while_only_wrong_clocks_report() {
    let mut lead = after_a_punctual_hour();
    assert_eq!(judged(&mut lead, &fleet(&[120, 9 * YEAR], 0..961)), (8 * HOUR - 30, 1922));
}

#[test]
fn stream_in_local_time_is_followed_and_its_wrong_clock_is_not() {
    for error in [120, 9 * YEAR, -20 * YEAR] {
        let mut errors = [8 * HOUR; 20];
        errors[0] += error;
        let rows = sent_by(&Vec::from_iter(0..20), fleet(&errors, 0..101));
        assert_eq!(judged(&mut CommonLead::new(TOLERANCE), &rows).0, 8 * HOUR + 3000, "{error}");
    }
}

#[test]
fn simulation_that_overtakes_the_wall_clock_is_followed_in_the_end() {
    let rows = arrived_at(0, fleet(&[0; 20], 1..121));
    assert_eq!(judged(&mut after_a_punctual_hour(), &rows), (HOUR, CREDIT_MAX as usize - 1));
}

#[test]
fn simulation_is_followed_for_days_and_its_stray_row_is_not() {
    let mut rows = arrived_at(0, fleet(&[0; 4], 0..48 * 120 + 1));
    rows.insert(1200, row(9 * YEAR, 0));
    assert_eq!(judged(&mut CommonLead::new(TOLERANCE), &rows).0, 48 * HOUR);
}

/// A simulation that is three days ahead of the wall clock, which stands at 0.
fn after_three_simulated_days() -> CommonLead {
    let mut lead = CommonLead::new(TOLERANCE);
    assert_eq!(judged(&mut lead, &arrived_at(0, fleet(&[0; 4], 0..72 * 120 + 1))).0, 72 * HOUR);
    lead
}

#[test]
fn simulation_that_skips_a_weekend_is_followed_again() {
    let monday = sent_by(&[1, 2, 3, 4], arrived_at(0, fleet(&[120 * HOUR; 4], 0..601)));
    assert_eq!(judged(&mut after_three_simulated_days(), &monday), (125 * HOUR, CREDIT_MAX as usize - 1));
}

#[test]
fn wrong_dates_are_no_skip_of_a_simulation() {
    let alone = sent_by(&[1], arrived_at(0, fleet(&[YEAR], 0..3000)));
    let among_others = arrived_at(0, fleet(&[YEAR, YEAR, 72 * HOUR], 0..3000));
    let steady = sent_by(&[1, 2], fleet(&[YEAR; 2], 0..3000));
    for rows in [alone, among_others, steady] {
        assert!(judged(&mut after_three_simulated_days(), &rows).0 < 100 * HOUR);
    }
}

#[test]
fn no_leap_of_more_than_a_day_is_followed() {
    let rows = fleet(&[YEAR; 20], 0..121);
    assert_eq!(judged(&mut CommonLead::new(TOLERANCE), &rows), (HOUR, rows.len()));
}

#[test]
fn sender_that_is_alone_from_the_start_sets_the_time_by_its_arrival() {
    for error in [120, 8 * HOUR, 9 * YEAR] {
        let rows = sent_by(&[1], fleet(&[error], 0..121));
        assert_eq!(judged(&mut CommonLead::new(TOLERANCE), &rows), (HOUR, rows.len()));
    }
}

#[test]
fn restored_split_knows_whether_it_was_ahead() {
    for common in [0, 8 * HOUR] {
        let mut errors = [common; 20];
        errors[0] += 120;
        let mut lead = CommonLead::resumed(TOLERANCE, (common - 30) * SECOND, 0);
        assert_eq!(judged(&mut lead, &fleet(&errors, 0..11)).0, common + 300);
    }
}

#[test]
fn next_file_has_the_lead_of_the_last_but_not_its_time() {
    let mut lead = CommonLead::new(TOLERANCE);
    judged(&mut lead, &[row(HOUR + 5, 0); 7]);
    assert_eq!(judged(&mut lead.inherited(), &[row(HOUR, 0)]), (HOUR, 0));
}

#[test]
fn one_sender_never_outweighs_the_others() {
    let buffer = arrived_at(0, fleet(&[HOUR], -120..0));
    let long_buffer = arrived_at(0, fleet(&[HOUR; 3], -120..0));
    for rows in [buffer, long_buffer, fleet(&[8 * HOUR], 0..3000), fleet(&[9 * YEAR], 0..3000)] {
        let mut lead = CommonLead::new(TOLERANCE);
        judged(&mut lead, &sent_by(&[1, 2], fleet(&[0; 2], -120..0)));
        let last_arrival = rows[rows.len() - 1].arrival_us / SECOND;
        assert!(judged(&mut lead, &sent_by(&[1], rows)).0 <= last_arrival);
    }
}

#[test]
fn clocks_with_wrong_dates_do_not_outweigh_the_others_in_a_night() {
    for errors in [[YEAR, 2 * YEAR], [9 * YEAR, 120]] {
        let mut lead = CommonLead::new(TOLERANCE);
        judged(&mut lead, &sent_by(&[1, 2], fleet(&[0; 2], -120..0)));
        let night = sent_by(&[3, 4], fleet(&errors, 0..1441));
        assert_eq!(judged(&mut lead, &night), (12 * HOUR - 30, night.len()));
    }
}

#[test]
fn sender_that_is_years_ahead_is_not_followed_after_a_restore() {
    let mut resumed = CommonLead::resumed(TOLERANCE, 0, 0);
    assert_eq!(judged(&mut resumed, &sent_by(&[1], fleet(&[9 * YEAR], 0..961))), (8 * HOUR, 961));
}

#[test]
fn buffer_of_a_fast_clock_is_no_simulation_although_each_row_has_its_own_key() {
    let buffer = sent_by(&Vec::from_iter(0..50), arrived_at(0, fleet(&[0], 1..51)));
    assert_eq!(judged(&mut after_a_punctual_hour(), &buffer), (-30, 50));
}

#[test]
fn two_clocks_in_local_time_that_report_alone_are_not_followed_in_a_split_that_was_punctual() {
    let mut lead = CommonLead::new(TOLERANCE);
    judged(&mut lead, &sent_by(&[1, 2], fleet(&[0; 2], -600..0)));
    let night = sent_by(&[3, 4], fleet(&[HOUR; 2], 0..1202));
    assert_eq!(judged(&mut lead, &night), (10 * HOUR, night.len()));
}

proptest! {
    #![proptest_config(weir_testkit::cases(64))]
    /// Windows never stall, whatever the arrival times are that a producer has set.
    #[test]
    fn time_keeps_up_with_rows_in_order(
        gaps in prop::collection::vec(0i64..100, 5000),
        offset in -HOUR..HOUR,
        arrival_percent in 0i64..=100,
    ) {
        let mut lead = CommonLead::new(TOLERANCE);
        let mut time = 0;
        for gap in gaps {
            time += gap;
            let times = row(time + offset, time * arrival_percent / 100);
            let verdict = lead.judge(times, times.arrival_us);
            prop_assert!(verdict.reached_us <= (time + offset) * SECOND);
        }
        // Time is that of the earliest of the last rows.
        prop_assert!(lead.reached_us >= (time + offset - 2 * HOUR) * SECOND);
    }
}
