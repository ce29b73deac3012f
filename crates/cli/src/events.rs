//! `weir events`: what happened to a job, oldest first, for people on call and for programs. `report.rs`
//! shows the last events with `weir info`.

use std::collections::VecDeque;
use std::time::Duration;

use chrono::DateTime;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use tonic::{Code, Status};
use weir_connector_api::SystemClock;
use weir_core::Clock;
use weir_proto::v1::{self, JobEvent, JobState, JobTimeline};

use crate::arguments::JobOptions;
use crate::client::{self, Client};
use crate::output::{line, warning};
use crate::report::is_terminal;

/// A coordinator that is silent for this long is frozen or cut off. It says something every 2 s.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Pause before the next coordinator is looked for.
const PAUSE: Duration = Duration::from_millis(500);
/// How many events are remembered as shown. A coordinator has far fewer to show again.
const SHOWN_MAX: usize = 1000;
/// Events that `weir info` shows.
const LAST_COUNT: usize = 8;

/// Arguments of `weir events`.
#[derive(Args, Debug)]
pub struct EventsOptions {
    /// Which job.
    #[command(flatten)]
    pub job: JobOptions,
    /// Show new events as they happen, until the job has ended.
    #[arg(short = 'f', long)]
    pub follow: bool,
    /// Lines for people, or one JSON object per line.
    #[arg(short = 'o', long, value_enum, default_value_t = EventsFormat::Text)]
    pub output: EventsFormat,
}

/// Format of the events.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum EventsFormat {
    /// Lines for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Runs the command. With `--follow` it outlives its coordinator: it finds the next one, and goes on.
pub async fn run(options: &EventsOptions) -> anyhow::Result<()> {
    let (mut client, job_id) = client::open(&options.job).await?;
    let (clock, mut shown) = (SystemClock::default(), Shown { format: options.output, ..Shown::default() });
    loop {
        let request = v1::JobEventsRequest { job_id: job_id.clone(), follow: options.follow };
        match show(&mut client, request, &mut shown, &clock).await {
            Ok(state) if !options.follow || (is_terminal(state) && state != JobState::Suspended) => {
                return Ok(());
            }
            Err(status)
                if !options.follow || matches!(status.code(), Code::NotFound | Code::InvalidArgument) =>
            {
                return Err(client::refused(&status));
            }
            _ => {}
        }
        let mut is_told = false;
        client = loop {
            clock.sleep(PAUSE).await;
            match client::connect(&options.job.target.coordinator).await {
                Ok(client) => break client,
                Err(error) if !is_told => warning(&format!("{error:#}; waits for a coordinator")),
                Err(_) => {}
            }
            is_told = true;
        };
    }
}

/// Shows the events of one answer after the other, until there are no more. Returns the last state of the
/// job.
async fn show(
    client: &mut Client,
    request: v1::JobEventsRequest,
    shown: &mut Shown,
    clock: &dyn Clock,
) -> Result<JobState, Status> {
    let mut answers = client.job_events(request).await?.into_inner();
    let mut state = JobState::Unspecified;
    loop {
        let answer = tokio::select! {
            answer = answers.message() => answer?,
            () = clock.sleep(SILENCE_MAX) => return Err(Status::unavailable("the coordinator is silent")),
        };
        let Some(answer) = answer else { return Ok(state) };
        state = answer.summary.unwrap_or_default().state();
        shown.show(&answer.timeline.unwrap_or_default());
    }
}

/// What was shown already. Another coordinator begins with all events.
#[derive(Debug)]
struct Shown {
    format: EventsFormat,
    has_begun: bool,
    /// By number and time: the last second of a coordinator that died may be told differently by the next.
    events: VecDeque<(u64, i64)>,
}

impl Default for Shown {
    fn default() -> Self {
        Shown { format: EventsFormat::Text, has_begun: false, events: VecDeque::new() }
    }
}

impl Shown {
    fn show(&mut self, timeline: &JobTimeline) {
        if !std::mem::replace(&mut self.has_begun, true) && self.format == EventsFormat::Text {
            line(&heading(timeline));
        }
        for event in &timeline.events {
            let key = (event.number, event.at_unix_ms);
            if self.events.contains(&key) {
                continue;
            }
            self.events.push_back(key);
            if self.events.len() > SHOWN_MAX {
                self.events.pop_front();
            }
            match self.format {
                EventsFormat::Text => line(&text(event)),
                EventsFormat::Json => line(&json(event).to_string()),
            }
        }
    }
}

fn heading(timeline: &JobTimeline) -> String {
    let forgotten = match timeline.forgotten_count {
        0 => String::new(),
        count => format!("\n{count} older events are forgotten"),
    };
    format!("{:23}  {:19}  What happened{forgotten}", "Time (UTC)", "Event")
}

fn text(event: &JobEvent) -> String {
    let time = DateTime::from_timestamp_millis(event.at_unix_ms);
    let time = time.map_or_else(|| "-".to_owned(), |time| time.format("%Y-%m-%d %H:%M:%S%.3f").to_string());
    format!("{time:23}  {:19}  {}", event.kind, event.text)
}

/// An event as a JSON object. What does not apply is left out.
fn json(event: &JobEvent) -> Value {
    let time = DateTime::from_timestamp_millis(event.at_unix_ms).unwrap_or_default();
    let mut object = json!({
        "number": event.number,
        "at_unix_ms": event.at_unix_ms,
        "time": time.format("%Y-%m-%dT%H:%M:%S%.3fZ").to_string(),
        "kind": event.kind,
        "text": event.text,
    });
    let more = [
        ("attempt", (event.attempt > 0).then(|| json!(event.attempt))),
        ("duration_ms", event.duration_ms.map(|duration| json!(duration))),
        ("worker", (!event.worker.is_empty()).then(|| json!(event.worker))),
        ("checkpoint_id", (event.checkpoint_id > 0).then(|| json!(event.checkpoint_id))),
        ("failure", event.failure.as_ref().map(failure)),
    ];
    for (name, value) in more {
        value.into_iter().for_each(|value| object[name] = value);
    }
    object
}

fn failure(failure: &v1::Failure) -> Value {
    json!({"code": failure.code, "domain": failure.domain, "chain": failure.chain})
}

/// The last events, with a blank line before them; empty if there are none.
pub fn last(timeline: &JobTimeline) -> String {
    let all = timeline.events.len();
    if all == 0 {
        return String::new();
    }
    let events = timeline.events.iter().skip(all.saturating_sub(LAST_COUNT));
    let lines: String = events.map(|event| format!("{}\n", text(event))).collect();
    let older = match all as u64 + timeline.forgotten_count {
        count if count > LAST_COUNT as u64 => {
            format!(": the last {LAST_COUNT} of {count}; 'weir events' shows more")
        }
        _ => String::new(),
    };
    format!("\nEvents{older}\n{lines}")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn timeline() -> JobTimeline {
        let event = |number: u64, kind: &str, text: &str| JobEvent {
            number,
            at_unix_ms: 1000 * number as i64 + 7,
            kind: kind.to_owned(),
            text: text.to_owned(),
            ..JobEvent::default()
        };
        let lost = JobEvent {
            worker: "b".to_owned(),
            duration_ms: Some(0),
            attempt: 1,
            ..event(12, "worker-lost", "worker b is lost, and with it 2 tasks: its process is gone")
        };
        let cause = v1::Failure { code: "worker-lost".to_owned(), ..v1::Failure::default() };
        let restart = JobEvent { failure: Some(cause), ..event(13, "restarting", "all 4 tasks start again") };
        JobTimeline {
            events: vec![event(1, "submitted", "alice@laptop submits 'counts'"), lost, restart],
            forgotten_count: 10,
        }
    }

    #[test]
    fn events_are_lines_for_people_and_objects_for_programs() {
        let timeline = timeline();
        let all: Vec<String> =
            [heading(&timeline)].into_iter().chain(timeline.events.iter().map(text)).collect();
        expect![[r#"
            Time (UTC)               Event                What happened
            10 older events are forgotten
            1970-01-01 00:00:01.007  submitted            alice@laptop submits 'counts'
            1970-01-01 00:00:12.007  worker-lost          worker b is lost, and with it 2 tasks: its process is gone
            1970-01-01 00:00:13.007  restarting           all 4 tasks start again"#]].assert_eq(&all.join("\n"));
        let all: Vec<String> = timeline.events.iter().map(|event| json(event).to_string()).collect();
        expect![[r#"
            {"number":1,"at_unix_ms":1007,"time":"1970-01-01T00:00:01.007Z","kind":"submitted","text":"alice@laptop submits 'counts'"}
            {"number":12,"at_unix_ms":12007,"time":"1970-01-01T00:00:12.007Z","kind":"worker-lost","text":"worker b is lost, and with it 2 tasks: its process is gone","attempt":1,"duration_ms":0,"worker":"b"}
            {"number":13,"at_unix_ms":13007,"time":"1970-01-01T00:00:13.007Z","kind":"restarting","text":"all 4 tasks start again","failure":{"code":"worker-lost","domain":"","chain":[]}}"#]].assert_eq(&all.join("\n"));
    }

    #[test]
    fn info_shows_the_last_events() {
        assert_eq!(last(&JobTimeline::default()), "");
        expect![[r#"

            Events: the last 8 of 13; 'weir events' shows more
            1970-01-01 00:00:01.007  submitted            alice@laptop submits 'counts'
            1970-01-01 00:00:12.007  worker-lost          worker b is lost, and with it 2 tasks: its process is gone
            1970-01-01 00:00:13.007  restarting           all 4 tasks start again
        "#]].assert_eq(&last(&timeline()));
    }

    #[test]
    fn next_coordinator_repeats_nothing_on_the_screen() {
        let (mut shown, timeline) = (Shown::default(), timeline());
        shown.show(&timeline);
        let told_anew = JobEvent { at_unix_ms: 5, ..timeline.events[2].clone() };
        shown
            .show(&JobTimeline { events: [&timeline.events[..], &[told_anew]].concat(), forgotten_count: 0 });
        assert_eq!(Vec::from(shown.events), [(1, 1007), (12, 12_007), (13, 13_007), (13, 5)]);
    }
}
