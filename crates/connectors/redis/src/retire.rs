//! Retires a run of the primary site: its newest attempt in Redis becomes one that no attempt passes. Every
//! script compares that before it writes.

use redis::{Cmd, Value as Answer};
use weir_connector_api::promotion::{Effect, Outlook, PrimarySink, RETIRED, Step, retired};
use weir_connector_api::{Gauges, OperatorError, Result};

use crate::connect::Believe;
use crate::increments::Origin;
use crate::link::Link;
use crate::publish::fence_key;
use crate::sink_settings::UnboundSettings;
use crate::writer::{home_key, one, read, token_text};

/// See [`weir_connector_api::Sink::retire`].
pub async fn retire(settings: UnboundSettings, primary: &PrimarySink, step: Step) -> Result<Outlook> {
    let (context, token) = (&primary.context, token_text(RETIRED));
    let counts = settings.counts();
    let mut link = Link::new(settings.address, context.clock.clone(), Gauges::default());
    link.doubt_primary(Believe::Latest);
    let home = home_key(context.job, &context.sink);
    let call = match step {
        Step::Preview => redis::cmd("HGET").arg(home).arg("token").take(),
        Step::Fence if counts => redis::cmd("SET").arg(fence_key(context)).arg(token).take(),
        Step::Fence => redis::cmd("HSET").arg(home).arg("token").arg(token).take(),
    };
    ask(&mut link, call).await?;
    if primary.has_stopped || counts && has_counted_only_the_copy(&mut link, primary).await? {
        return Ok(Outlook::new(Effect::Exact, "Redis has no output from after the copy"));
    }
    let text = match counts {
        true => "counters go back to their totals of the copy, and count on from there",
        false => "what the primary wrote after the copy is overwritten, and its messages are sent again",
    };
    Ok(Outlook::new(Effect::Repeats, text))
}

/// The error of an attempt that finds the token `newest` in Redis.
pub fn fenced(newest: Option<&str>, message: String) -> OperatorError {
    match newest == Some(&token_text(RETIRED)) {
        true => retired("the keys of this sink in Redis"),
        false => OperatorError::external("sink-fenced", message),
    }
}

async fn has_counted_only_the_copy(link: &mut Link, primary: &PrimarySink) -> Result<bool> {
    let output = primary.copy.as_ref().and_then(|copy| copy.committables.last());
    let Some(origin) = output.and_then(|output| Origin::read(&output.description)) else { return Ok(false) };
    let call = redis::cmd("HMGET").arg(origin.home()).arg("owner").arg("part").take();
    let (owner, part): (Option<String>, Option<String>) = read(ask(link, call).await?)?;
    let begun = part.and_then(|part| part.split_once(' ')?.0.parse::<u64>().ok());
    Ok(owner == Some(primary.context.incarnation.to_string()) && begun <= Some(primary.copied().0))
}

async fn ask(link: &mut Link, call: Cmd) -> Result<Answer> {
    let answers = link.try_ask(&[call]).await?;
    one(answers
        .map_err(|error| OperatorError::external("sink-io", "Redis does not answer").because(error))?)
}
