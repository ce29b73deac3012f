//! From MQTT to files, as a workload: every message that Mosquitto has acknowledged to paho-mqtt arrives.

use std::collections::BTreeSet;

use weir_testkit::MqttBroker;

use crate::bank::csv_rows;
use crate::tally::Tally;
use crate::workload::{Outcome, Site, Workload};

const SECONDS_PER_ROUND: u64 = 3;
const ROUNDS_PER_RESTART: u64 = 5;
const DEVICES: u64 = 50;

/// The workload.
pub struct Mqtt {
    /// About how many messages there are in a second.
    pub rate: u64,
}

impl Workload for Mqtt {
    fn play(&mut self, site: &Site<'_>) -> Result<Outcome, String> {
        // The queue must outlast any fault.
        let mut broker = MqttBroker::start_with("max_queued_messages 0");
        let (place, rate) = (site.directory.join("reports"), self.rate.max(1));
        let job = site.submit_text(&format!(
            "name: mqtt\noperators:
  - {{uid: reports, kind: mqtt_source, url: '{}', topic: 'devices/+', schema: [n BIGINT],
     metadata: {{device: topic}}}}
  - {{uid: by_device, kind: key_by, input: reports, key: [device]}}
  - {{uid: out, kind: file_sink, input: by_device, path: '{}', format: csv}}",
            broker.url(),
            place.display()
        ))?;
        let topic = |number: u64| format!("devices/{}", number % DEVICES);
        let (per_round, mut rounds) = (rate * SECONDS_PER_ROUND, 0);
        while !site.is_quiet() || rounds == 0 {
            let numbers = rounds * per_round..(rounds + 1) * per_round;
            let messages = numbers.map(|number| (topic(number), format!("{{\"n\":{number}}}")));
            broker.publish_with(&["--rate", &rate.to_string()], &Vec::from_iter(messages));
            rounds += 1;
            if rounds % ROUNDS_PER_RESTART == 0 {
                broker.start_again();
            }
        }
        // The source promises at least once, so repeats are only noted.
        let compare = || {
            let expected = (0..rounds * per_round).map(|number| format!("{number},{}", topic(number)));
            Ok(Tally::of(expected, BTreeSet::from_iter(csv_rows(&place)?)))
        };
        let note = site.until_complete(&job, compare)?;
        site.end(&job, &["stop", &job])?;
        let tally = compare()?;
        let repeats = csv_rows(&place)?.len() as u64 - tally.found;
        let restarts = rounds / ROUNDS_PER_RESTART;
        let summary = format!("the broker was restarted {restarts} times, and {repeats} rows came again");
        Ok(Outcome { tally: Some(tally), notes: vec![note, summary] })
    }
}
