//! Connects orders with their payments, and reports what was still due an hour after an order. Give the
//! operator a longer `state_ttl`, which removes the payments that come later or have no order.

use std::time::Duration;

use weir::process::{
    Context, Input, ListState, Output, ProcessFunction, Result, Row, Setup, Timer, Timers, Timestamp,
    ValueState,
};

pub struct Unpaid {
    time: Input<Timestamp>,
    price: Input<i64>,
    amount: Input<i64>,
    ordered: ValueState<i64>,
    payments: ListState<(Timestamp, i64)>,
    timers: Timers,
    out: Output<i64>,
}

impl Unpaid {
    pub fn open(setup: &mut Setup<'_>) -> Result<Unpaid> {
        Ok(Unpaid {
            time: setup.event_time(),
            price: setup.input("price"),
            amount: setup.second_input("amount"),
            ordered: setup.value_state("ordered"),
            payments: setup.list_state("payments"),
            timers: setup.event_timers(),
            out: setup.output(&["due"]),
        })
    }
}

impl ProcessFunction for Unpaid {
    fn process(&mut self, order: Row<'_>, ctx: &mut Context<'_>) -> Result {
        self.ordered.set(ctx, order.require(self.price)?);
        self.timers.set(ctx, order.require(self.time)? + Duration::from_secs(3600));
        Ok(())
    }

    /// Payments can arrive before their order. The timer decides which of them were made in time.
    fn process_second(&mut self, payment: Row<'_>, ctx: &mut Context<'_>) -> Result {
        self.payments.push(ctx, (payment.require(self.time)?, payment.require(self.amount)?));
        Ok(())
    }

    fn on_timer(&mut self, timer: Timer<'_>, ctx: &mut Context<'_>) -> Result {
        let in_time = self.payments.iter(ctx).filter(|(time, _)| *time <= timer.time);
        let paid: i64 = in_time.map(|(_, amount)| amount).sum();
        self.payments.clear(ctx);
        if let Some(price) = self.ordered.take(ctx).filter(|price| *price > paid) {
            self.out.emit(ctx, price - paid);
        }
        Ok(())
    }
}

#[test]
fn payments_count_by_their_time_and_not_by_their_arrival() -> Result {
    let unpaid = weir::process::Harness::of(Unpaid::open)
        .columns(&["id INT", "price INT", "t TIMESTAMP"])
        .key(&["id"])
        .event_time("t")
        .connect(&["paid TIMESTAMP", "amount BIGINT", "order_id INT"], &["order_id"])
        .second_event_time("paid");
    let mut harness = unpaid.start()?;
    harness.second_rows(r#"{"order_id": 1, "amount": 10, "paid": 0}"#)?;
    harness.rows(r#"{"id": 1, "price": 10, "t": 0} {"id": 2, "price": 10, "t": 0}"#)?;
    let mut harness = unpaid.restore(&harness.snapshot()?)?;
    harness.second_rows(r#"{"order_id": 2, "amount": 3, "paid": 0}"#)?;
    harness.second_rows(r#"{"order_id": 2, "amount": 7, "paid": "1970-01-01T02:00:00Z"}"#)?;
    harness.watermark(Timestamp::from_secs(3600))?;
    assert_eq!(harness.output().json(), [r#"{"id":2,"due":7,"t":"1970-01-01T01:00:00Z"}"#]);
    assert!(harness.state()?.json().is_empty());
    Ok(())
}
