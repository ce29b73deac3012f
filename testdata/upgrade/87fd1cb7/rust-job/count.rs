//! The smallest process function: it numbers the rows of each key.

use weir::process::{Context, Output, ProcessFunction, Result, Row, Setup, ValueState};

pub struct Count {
    count: ValueState<i64>,
    out: Output<i64>,
}

impl Count {
    pub fn open(setup: &mut Setup<'_>) -> Result<Count> {
        Ok(Count { count: setup.value_state("count"), out: setup.output(&["count"]) })
    }
}

impl ProcessFunction for Count {
    fn process(&mut self, _row: Row<'_>, ctx: &mut Context<'_>) -> Result {
        let count = self.count.get(ctx).map_or(1, |count| count + 1);
        self.count.set(ctx, count);
        self.out.emit(ctx, count);
        Ok(())
    }
}

#[test]
fn count_goes_on_after_a_restore() -> Result {
    let counts = weir::process::Harness::of(Count::open).columns(&["vehicle STRING"]).key(&["vehicle"]);
    let mut harness = counts.start()?;
    harness.rows(r#"{"vehicle": "a"}"#)?;
    let mut harness = counts.restore(&harness.snapshot()?)?;
    harness.rows(r#"{"vehicle": "a"}"#)?;
    assert_eq!(harness.output().json(), [r#"{"vehicle":"a","count":2}"#]);
    assert_eq!(harness.state()?.json(), [r#"{"key.vehicle":"a","value.count":2}"#]);
    Ok(())
}
