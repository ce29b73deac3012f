//! Runs named jobs. Each has a driver, which carries out the steps that its book asks for. A revision runs as
//! an ordinary job, from the checkpoint that the run before it has left.

mod connectors;
mod driver;
mod earlier_runs;
mod forgotten;
mod one_way;
mod rebuild;
mod runs;
mod sink_keys;
mod spans;
mod stand_ins;
mod succession;

use tokio_util::sync::CancellationToken;
use tracing::Instrument;

pub(crate) use self::connectors::check_connectors;
pub(crate) use self::forgotten::check_forgotten;
pub(crate) use self::one_way::reads_once;
pub(crate) use self::rebuild::{
    choose_succession, effects_of_discard, effects_of_fresh, examine_build, source_named, ways_on,
};
pub(crate) use self::succession::{Rejection, Succession, keep_steps_if_asked, take_over};
use crate::job::master::CoordinatorContext;
use crate::standby_bucket::Bucket;

/// The drivers of one term; cheap to clone.
#[derive(Clone)]
pub(crate) struct Drivers {
    context: CoordinatorContext,
    bucket: Option<Bucket>,
    stopped: CancellationToken,
}

impl Drivers {
    /// Starts one for each book. All jobs must have their masters: a run without one counts as ended.
    pub(crate) fn start(
        context: &CoordinatorContext,
        bucket: Option<Bucket>,
        stopped: CancellationToken,
    ) -> Drivers {
        let drivers = Drivers { context: context.clone(), bucket, stopped };
        context.named.books().iter().for_each(|book| drivers.add(&book.name));
        drivers
    }

    /// Starts that of a new book. It ends when the book is removed.
    pub(crate) fn add(&self, name: &str) {
        if let Some(books) = self.context.named.follow(name) {
            let driving = Box::pin(driver::drive(books, self.bucket.clone(), self.context.clone()));
            let driving = driving.instrument(tracing::info_span!("named", name));
            tokio::spawn(self.stopped.clone().run_until_cancelled_owned(driving));
        }
    }

    /// The next leader goes on from the books.
    pub(crate) fn stop(&self) {
        self.stopped.cancel();
    }
}
