//! Finds reports that are above the speed limit of their road. The limits come by a broadcast.

use weir::process::{
    BroadcastContext, BroadcastState, Context, Input, Output, ProcessFunction, Result, Row, Setup,
};

pub struct Speeding {
    road: Input<String>,
    speed: Input<i64>,
    signed_road: Input<String>,
    limit: Input<i64>,
    limits: BroadcastState<String, i64>,
    out: Output<(i64, i64)>,
}

impl Speeding {
    pub fn open(setup: &mut Setup<'_>) -> Result<Speeding> {
        Ok(Speeding {
            road: setup.input("road"),
            speed: setup.input("speed"),
            signed_road: setup.second_input("road"),
            limit: setup.second_input("limit"),
            limits: setup.broadcast_state("limits"),
            out: setup.output(&["speed", "limit"]),
        })
    }
}

impl ProcessFunction for Speeding {
    fn process(&mut self, report: Row<'_>, ctx: &mut Context<'_>) -> Result {
        let speed = report.require(self.speed)?;
        let limit = report.text(self.road).and_then(|road| self.limits.read(ctx).get(road));
        if let Some(limit) = limit.filter(|limit| speed > **limit) {
            self.out.emit(ctx, (speed, *limit));
        }
        Ok(())
    }

    /// A null lifts the limit of a road.
    fn process_broadcast(&mut self, sign: Row<'_>, ctx: &mut BroadcastContext<'_>) -> Result {
        let road = sign.require(self.signed_road)?;
        match sign.get(self.limit) {
            Some(limit) => self.limits.write(ctx).insert(road, limit),
            None => self.limits.write(ctx).remove(&road),
        };
        Ok(())
    }
}

#[test]
fn newest_limits_hold_after_a_restore() -> Result {
    let speeding = weir::process::Harness::of(Speeding::open)
        .columns(&["vehicle STRING", "road STRING", "speed INT"])
        .key(&["vehicle"])
        .broadcast(&["road STRING", "limit INT"]);
    let mut harness = speeding.start()?;
    harness.second_rows(r#"{"road": "A1", "limit": 100} {"road": "B2", "limit": 50}"#)?;
    assert_eq!(harness.broadcast_state("limits")?.json().len(), 2);
    harness.second_rows(r#"{"road": "A1", "limit": 80} {"road": "B2"}"#)?;
    let mut harness = speeding.restore(&harness.snapshot()?)?;
    assert_eq!(harness.broadcast_state("limits")?.json(), [r#"{"map_key":"A1","value":80}"#]);
    harness.rows(r#"{"vehicle": "a", "road": "A1", "speed": 90}"#)?;
    harness.rows(r#"{"vehicle": "b", "road": "B2", "speed": 90}"#)?;
    assert_eq!(harness.output().json(), [r#"{"vehicle":"a","speed":90,"limit":80}"#]);
    Ok(())
}
