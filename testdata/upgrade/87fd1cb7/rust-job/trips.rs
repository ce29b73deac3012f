//! Cuts the speed reports of each vehicle into trips. A trip ends when no report has come for `gap`.

use std::time::Duration;

use weir::process::{
    Context, Input, ListState, MapState, Output, ProcessFunction, Result, Row, Setup, Timer, Timers,
    Timestamp, ValueState,
};

pub struct Trips {
    gap: Duration,
    time: Input<Timestamp>,
    speed: Input<f64>,
    /// Reports wait here for the watermark, so that their order of arrival does not matter.
    waiting: MapState<Timestamp, f64>,
    /// The first and the last report of the open trip.
    span: ValueState<(Timestamp, Timestamp)>,
    speeds: ListState<f64>,
    timers: Timers,
    trips: Output<(Timestamp, i64, f64)>,
    late: Output<f64>,
}

impl Trips {
    pub fn open(setup: &mut Setup<'_>) -> Result<Trips> {
        Ok(Trips {
            gap: setup.config().required_duration("gap"),
            time: setup.event_time(),
            speed: setup.input("speed"),
            waiting: setup.map_state("waiting"),
            span: setup.value_state("span"),
            speeds: setup.list_state("speeds"),
            timers: setup.event_timers(),
            trips: setup.output(&["started", "reports", "median_speed"]),
            late: setup.side_output("late", &["speed"]),
        })
    }
}

impl ProcessFunction for Trips {
    fn process(&mut self, row: Row<'_>, ctx: &mut Context<'_>) -> Result {
        // An error does not undo changes of state, so the checks come first.
        let (time, speed) = (row.require(self.time)?, row.require(self.speed)?);
        if speed < 0.0 {
            return Err(format!("the speed {speed} is negative").into());
        }
        if time <= ctx.watermark() {
            self.late.emit(ctx, speed);
        } else {
            self.waiting.insert(ctx, time, speed);
            self.timers.set(ctx, time);
        }
        Ok(())
    }

    fn on_timer(&mut self, timer: Timer<'_>, ctx: &mut Context<'_>) -> Result {
        let span = self.span.get(ctx).copied();
        if let Some(speed) = self.waiting.remove(ctx, &timer.time) {
            self.span.set(ctx, (span.map_or(timer.time, |(first, _)| first), timer.time));
            self.speeds.push(ctx, speed);
            self.timers.set(ctx, timer.time + self.gap);
        } else if let Some((first, _)) = span.filter(|(_, last)| *last + self.gap <= timer.time) {
            let mut speeds: Vec<f64> = self.speeds.iter(ctx).copied().collect();
            speeds.sort_by(f64::total_cmp);
            self.trips.emit(ctx, (first, speeds.len() as i64, speeds[speeds.len() / 2]));
            self.span.take(ctx);
            self.speeds.clear(ctx);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use weir::process::{Harness, HarnessBuilder};

    use super::*;

    fn trips() -> HarnessBuilder {
        let input = Harness::of(Trips::open).columns(&["vehicle STRING", "t TIMESTAMP", "speed DOUBLE"]);
        input.key(&["vehicle"]).event_time("t").config("gap", "5 min")
    }

    #[test]
    fn trip_ends_after_the_gap_and_survives_a_restore() -> Result {
        let mut harness = trips().start()?;
        harness.rows(
            r#"{"vehicle": "a", "t": "1970-01-01T00:02:00Z", "speed": 50}
               {"vehicle": "a", "t": "1970-01-01T00:01:00Z", "speed": 70}
               {"vehicle": "a", "t": "1970-01-01T00:03:00Z", "speed": 10}"#,
        )?;
        harness.watermark(Timestamp::from_secs(479))?;
        assert!(harness.output().json().is_empty());
        assert!(harness.state()?.json()[0].contains(r#""list.speeds":[70.0,50.0,10.0]"#));

        let mut harness = trips().restore(&harness.snapshot()?)?;
        harness.watermark(Timestamp::from_secs(480))?;
        let trip = r#"{"vehicle":"a","started":"1970-01-01T00:01:00Z","reports":3,"median_speed":50.0,"#;
        assert_eq!(harness.output().json(), [format!(r#"{trip}"t":"1970-01-01T00:08:00Z"}}"#)]);
        assert!(harness.state()?.json().is_empty());
        Ok(())
    }

    #[test]
    fn late_and_wrong_reports_are_set_aside() -> Result {
        let mut harness = trips().start()?;
        harness.watermark(Timestamp::from_secs(60))?;
        harness.rows(
            r#"{"vehicle": "a", "t": "1970-01-01T00:01:00Z", "speed": 50}
               {"vehicle": "a", "t": "1970-01-01T00:02:00Z", "speed": -1}"#,
        )?;
        let late = r#"{"vehicle":"a","speed":50.0,"t":"1970-01-01T00:01:00Z"}"#;
        assert_eq!(harness.side_output("late")?.json(), [late]);
        assert_eq!(harness.dead_letters()[0].message, "the speed -1 is negative");
        Ok(())
    }
}
