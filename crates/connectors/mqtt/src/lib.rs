//! The source `mqtt_source`, a subscriber of an MQTT 5 broker. See `docs/internals/design/mqtt.md`.

mod broker;
mod filter;
mod ledger;
mod numbering;
pub mod options;
mod page;
mod reader;
mod retired;
mod saved;
mod session;
mod settings;
mod source;
mod throttle;
mod wire;

pub use source::MqttSource;

/// Error code of settings, rights or a broker with which the source cannot work.
const SETUP: &str = "mqtt-setup";
/// Error code of a broker that does not answer.
const UNAVAILABLE: &str = "mqtt-unavailable";
/// Error code of messages that the broker has not kept for the job.
const LOST: &str = "mqtt-messages-lost";
/// Error code of a session that another client uses too.
const TAKEN_OVER: &str = "mqtt-session-taken";
/// Error code of a broker that waits for acknowledgements.
const WINDOW_FULL: &str = "mqtt-window-full";
/// Error code of a message that reaches no decoder.
const BAD_RECORD: &str = "bad-record-mqtt";

#[cfg(test)]
mod rules_tests;
#[cfg(test)]
mod tests;
