//! Charges each drive at the price that held at its time. The prices come by a broadcast with event time.

use weir::process::{
    BroadcastContext, BroadcastState, Context, Input, MapState, Output, ProcessFunction, Result, Row, Setup,
    Timer, Timers, Timestamp,
};

pub struct Tolls {
    time: Input<Timestamp>,
    km: Input<i64>,
    cents_per_km: Input<i64>,
    /// Each price by the time from which it holds.
    prices: BroadcastState<Timestamp, i64>,
    /// The kilometres of the drives that wait for the watermark.
    waiting: MapState<Timestamp, i64>,
    timers: Timers,
    out: Output<i64>,
}

impl Tolls {
    pub fn open(setup: &mut Setup<'_>) -> Result<Tolls> {
        Ok(Tolls {
            time: setup.event_time(),
            km: setup.input("km"),
            cents_per_km: setup.second_input("cents_per_km"),
            prices: setup.broadcast_state("prices"),
            waiting: setup.map_state("waiting"),
            timers: setup.event_timers(),
            out: setup.output(&["cents"]),
        })
    }
}

impl ProcessFunction for Tolls {
    fn process(&mut self, drive: Row<'_>, ctx: &mut Context<'_>) -> Result {
        let time = drive.require(self.time)?;
        let km = self.waiting.get(ctx, &time).unwrap_or(&0) + drive.require(self.km)?;
        self.waiting.insert(ctx, time, km);
        self.timers.set(ctx, time);
        Ok(())
    }

    fn process_broadcast(&mut self, price: Row<'_>, ctx: &mut BroadcastContext<'_>) -> Result {
        self.prices.write(ctx).insert(price.require(self.time)?, price.require(self.cents_per_km)?);
        Ok(())
    }

    /// Both inputs have come as far as this time.
    fn on_timer(&mut self, timer: Timer<'_>, ctx: &mut Context<'_>) -> Result {
        let km = self.waiting.remove(ctx, &timer.time).unwrap_or(0);
        let newest = self.prices.read(ctx).range(..=timer.time).next_back();
        let (_, cents_per_km) = newest.ok_or("there was no price yet")?;
        self.out.emit(ctx, km * cents_per_km);
        Ok(())
    }
}

#[test]
fn price_of_its_time_holds_for_a_drive_that_came_first() -> Result {
    let tolls = weir::process::Harness::of(Tolls::open)
        .columns(&["vehicle STRING", "km INT", "t TIMESTAMP"])
        .key(&["vehicle"])
        .event_time("t")
        .broadcast(&["cents_per_km INT", "since TIMESTAMP"])
        .second_event_time("since");
    let mut harness = tolls.start()?;
    harness.rows(r#"{"vehicle": "a", "km": 10, "t": 1000000}"#)?;
    harness.second_rows(r#"{"cents_per_km": 2, "since": 0} {"cents_per_km": 3, "since": 2000000}"#)?;
    harness.watermark(Timestamp::from_secs(2))?;
    assert_eq!(harness.output().json(), [r#"{"vehicle":"a","cents":20,"t":"1970-01-01T00:00:01Z"}"#]);
    Ok(())
}
