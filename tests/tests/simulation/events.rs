//! Brings the log lines and panics of simulated processes into the event log of their run. The product
//! catches many panics, and a test would miss them.

use std::fmt::{Debug, Write};
use std::sync::Once;

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::invariants::Invariant;
use crate::world::world;

/// What a coordinator logs when it begins to act as the leader. Workers are started only after this line, so
/// no run passes if it changes.
const LEADS: &str = "this coordinator leads term=";

/// Records from now on, for all runs of this process.
pub fn record() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::subscriber::set_global_default(Recorder).expect("nobody else records");
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !panic.payload_as_str().unwrap_or_default().starts_with("the simulation wants") {
                before(panic);
                world(|world| world.violate(Invariant::NoProcessFails, panic.to_string()));
            }
        }));
    });
}

struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("weir")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::DEBUG)
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let written = match field.name() {
                "message" => write!(text, "{value:?}"),
                name => write!(text, " {name}={value:?}"),
            };
            written.expect("a string takes everything");
        });
        world(|world| {
            if let Some(term) = text.strip_prefix(LEADS).and_then(|term| term.parse().ok()) {
                world.leads(term);
            }
            if text.starts_with("the input of a sink is limited") {
                world.count("check: a slow target limits the input of its sink", "");
            }
            if let Some(rest) = text.strip_prefix("named job changed phase=") {
                world.phase_begins(rest);
            }
            // The tasks of a killed process are dropped in any order, and a real one says nothing more.
            if world.up.contains(world.host()) {
                world.log(text);
            }
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
