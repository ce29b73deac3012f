//! Copies the events of each job into its log in memory. An event belongs to the job in its own field `job`,
//! or in that of a span around it.

use std::fmt::{Debug, Write};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;
use weir_connector_api::{SystemClock, job_log};
use weir_core::{Clock, JobId};

/// Of other targets, only warnings and errors are kept.
const OWN: [&str; 3] = ["weir", "python", job_log::SPAN_TARGET];
/// These log a store's raw answers, which may repeat a secret.
const LEFT_OUT: [&str; 2] = ["delta_kernel", "object_store"];

/// The layer. It does not depend on the level of standard error.
pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let own = OWN.map(|target| (target, LevelFilter::INFO));
    let left_out = LEFT_OUT.map(|target| (target, LevelFilter::OFF));
    let filter = Targets::new().with_default(LevelFilter::WARN).with_targets(own).with_targets(left_out);
    JobEvents(SystemClock::default()).with_filter(filter)
}

struct JobEvents(SystemClock);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for JobEvents {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, ctx: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if let Some((job, span)) = fields.job.zip(ctx.span(id)) {
            span.extensions_mut().insert(job);
        }
    }

    fn on_event(&self, event: &Event<'_>, ctx: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let of_span = || ctx.event_scope(event)?.find_map(|span| span.extensions().get::<JobId>().copied());
        let Some(job) = fields.job.or_else(of_span) else { return };
        let level = match event.metadata().target() {
            "python" => job_log::OUTPUT,
            _ => event.metadata().level().as_str(),
        };
        job_log::write(job, self.0.wall_unix_us(), level, [(fields.message + &fields.others).as_str()]);
    }
}

#[derive(Default)]
struct Fields {
    job: Option<JobId>,
    message: String,
    others: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        match field.name() {
            "job" => self.job = format!("{value:?}").trim_matches('"').parse().ok(),
            "message" => self.message = format!("{value:?}"),
            // The file and line of a library that uses the crate `log`.
            name if name.starts_with("log.") => {}
            name => _ = write!(self.others, " {name}={value:?}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn event_belongs_to_the_job_of_its_field_or_else_of_its_span() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer()), || {
            tracing::error!("of no job");
            let _task = tracing::info_span!("task", job = %JobId(1)).entered();
            let _inner = tracing::info_span!("inner").entered();
            tracing::warn!(tries = 3, "output waits");
            tracing::error!(job = JobId(2).to_string(), "of another job");
            tracing::debug!("a detail");
            tracing::warn!(target: "delta_kernel::engine", "a raw answer");
            tracing::info!(target: "python", "score: hello");
        });
        let lines = |job| {
            Vec::from_iter(
                job_log::read(JobId(job)).lines.iter().map(|of| format!("{} {}", of.level, of.text)),
            )
        };
        assert_eq!(lines(1), ["WARN output waits tries=3", "OUTPUT score: hello"]);
        assert_eq!(lines(2), ["ERROR of another job"]);
    }
}
