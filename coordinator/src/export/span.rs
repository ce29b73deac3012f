//! Spans of things that have already happened (pure). Their ids are derived from their subject, so a later
//! span, or another leader, can add to a trace. **Units**: times are microseconds since 1970-01-01 UTC.

use std::collections::BTreeMap;
use std::ops::Range;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message;

use super::derived_id;

/// The attribute with the code of an error.
const ERROR_TYPE: &str = "error.type";

/// The ids of a span and of its trace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpanId {
    trace: u128,
    span: u64,
}

impl SpanId {
    /// The root of the trace about a subject.
    pub(crate) fn of(subject: &str) -> SpanId {
        SpanId { trace: derived_id(subject), span: 0 }.below("")
    }

    fn below(self, part: &str) -> SpanId {
        SpanId { span: derived_id(&format!("{} {} {part}", self.trace, self.span)) as u64, ..self }
    }

    /// The root span with this id.
    pub(crate) fn root(self, name: &str, time: Range<i64>) -> Span {
        let message = otlp::Span {
            trace_id: self.trace.to_be_bytes().to_vec(),
            span_id: self.span.to_be_bytes().to_vec(),
            name: name.to_owned(),
            kind: otlp::span::SpanKind::Internal.into(),
            start_time_unix_nano: nanos(time.start),
            // The clocks of two leaders may differ.
            end_time_unix_nano: nanos(time.end.max(time.start)),
            ..otlp::Span::default()
        };
        Span { id: self, message }
    }

    /// A child of the span with this id. `key` tells it from others with the same name and start.
    pub(crate) fn child(self, name: &str, key: &str, time: Range<i64>) -> Span {
        let mut child = self.below(&format!("{name} {} {key}", time.start)).root(name, time);
        child.message.parent_span_id = self.span.to_be_bytes().to_vec();
        child
    }
}

/// A span that has ended.
#[derive(Debug)]
pub(crate) struct Span {
    pub(crate) id: SpanId,
    message: otlp::Span,
}

impl Span {
    /// Adds a name or an id, unless it is empty.
    pub(crate) fn text(mut self, key: &str, value: &str) -> Span {
        self.message.attributes.extend(text(key, value));
        self
    }

    pub(crate) fn number(mut self, key: &str, value: impl TryInto<i64>) -> Span {
        self.message.attributes.push(attribute(key, Value::IntValue(value.try_into().unwrap_or(i64::MAX))));
        self
    }

    pub(crate) fn flag(mut self, key: &str, value: bool) -> Span {
        self.message.attributes.push(attribute(key, Value::BoolValue(value)));
        self
    }

    /// Marks it as failed, if there is the code of an error.
    pub(crate) fn error(mut self, code: Option<&str>) -> Span {
        let Some(code) = code else { return self };
        let error = otlp::status::StatusCode::Error.into();
        self.message.status = Some(otlp::Status { code: error, message: code.to_owned() });
        self.text(ERROR_TYPE, code)
    }

    /// Adds an event. The code and the worker may be empty.
    pub(crate) fn event(mut self, name: &str, at: i64, code: &str, worker: &str) -> Span {
        self.message.events.push(otlp::span::Event {
            name: name.to_owned(),
            time_unix_nano: nanos(at),
            attributes: text(ERROR_TYPE, code).into_iter().chain(text("weir.worker", worker)).collect(),
            ..otlp::span::Event::default()
        });
        self
    }

    /// The answer is the same for all spans of a trace.
    pub(super) fn is_sampled(&self, share: f64) -> bool {
        f64::from(self.id.trace as u32) < share * 2f64.powi(32)
    }

    /// Its name, its times in milliseconds, and its error.
    #[cfg(test)]
    pub(crate) fn outline(&self) -> String {
        let otlp::Span { name, start_time_unix_nano: start, end_time_unix_nano: end, .. } = &self.message;
        let error = self.message.status.as_ref().map(|status| format!(" {}", status.message));
        format!("{name} {}..{}{}", start / 1_000_000, end / 1_000_000, error.unwrap_or_default())
    }
}

/// An encoded request. Several in a row are one request too, since Protobuf appends repeated fields.
pub(super) fn request(spans: Vec<Span>, resource: &BTreeMap<String, String>) -> Vec<u8> {
    let (name, version) = ("weir".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    let scope_spans = vec![otlp::ScopeSpans {
        scope: Some(InstrumentationScope { name, version, ..InstrumentationScope::default() }),
        spans: spans.into_iter().map(|span| span.message).collect(),
        ..otlp::ScopeSpans::default()
    }];
    let attributes = resource.iter().filter_map(|(key, value)| text(key, value)).collect();
    let resource = Some(Resource { attributes, ..Resource::default() });
    let resource_spans = vec![otlp::ResourceSpans { resource, scope_spans, ..Default::default() }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

fn text(key: &str, value: &str) -> Option<KeyValue> {
    (!value.is_empty()).then(|| attribute(key, Value::StringValue(value.to_owned())))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

fn nanos(unix_us: i64) -> u64 {
    u64::try_from(unix_us).unwrap_or(0).saturating_mul(1000)
}
