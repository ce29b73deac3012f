//! The way to the systems outside a simulated cluster, for the models of the store and the broker. A request
//! takes effect when it arrives, also if its sender has died or given up since, and requests overtake each
//! other. It must not know what they ask for.

use std::time::Duration;

use tokio::sync::oneshot;

use crate::machine::awake;
use crate::world::{World, below, ms_below, world};

/// An outside system.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum System {
    Store,
    Broker,
}

/// What becomes of a request.
struct Fate {
    /// When it takes effect, if ever.
    arrives_after: Option<Duration>,
    /// When the caller learns the answer, or gives up.
    returns_after: Duration,
    is_answered: bool,
}

fn draw_fate(world: &mut World, system: System) -> Fate {
    let (soon, late) = (ms_below(20), ms_below(2500));
    if world.troubled_until.get(&system).is_none_or(|until| *until <= world.now) || below(3) > 0 {
        return Fate { arrives_after: Some(soon), returns_after: Duration::ZERO, is_answered: true };
    }
    let (name, arrives_after, returns_after, is_answered) = match below(5) {
        0 => ("is lost before it is durable", None, soon, false),
        1 => ("is delayed", Some(late), late, true),
        2 => ("is answered late", Some(soon), late, true),
        3 => ("loses its answer", Some(soon), soon * 2, false),
        _ => ("fails and takes effect later", Some(late), soon, false),
    };
    world.count(&format!("request: to the {system:?}, {name}").to_lowercase(), "");
    world.disturb(returns_after.max(arrives_after.unwrap_or_default()));
    Fate { arrives_after, returns_after, is_answered }
}

/// Sends a request. `None`: there is no answer, and it may take effect or not.
pub async fn request<T: Send + 'static>(
    system: System,
    effect: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let host = world(|world| world.host());
    awake(host).await;
    let (tx, rx) = oneshot::channel();
    let fate = world(|world| draw_fate(world, system));
    if let Some(after) = fate.arrives_after {
        world(|world| world.effects.push((world.now + after, Box::new(move || drop(tx.send(effect()))))));
    }
    if !fate.returns_after.is_zero() {
        tokio::time::sleep(fate.returns_after).await;
    }
    let answer = if fate.is_answered { rx.await.ok() } else { None };
    awake(host).await;
    answer
}

/// Carries out the requests that have arrived. Called between two ticks.
pub fn serve() {
    let now = world(|world| world.now);
    let arrived: Vec<_> = world(|world| world.effects.extract_if(.., |(at, _)| *at <= now).collect());
    arrived.into_iter().for_each(|(_, effect)| effect());
}
