//! Reads the `OTEL_*` and `OPENLINEAGE_*` variables. An error names its variable, and never quotes the value,
//! which may be a secret.

use std::collections::BTreeMap;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use reqwest::{ClientBuilder, Url};
use weir_core::settings::parse_duration;
use weir_http::{Builder, Proxies};

use super::endpoint::{Endpoint, Protocol};

const TIMEOUT: Duration = Duration::from_secs(10);
const RUNNING_INTERVAL: Duration = Duration::from_secs(300);
const GRPC_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
const GRPC_PORT: u16 = 4317;

#[derive(Debug)]
pub(super) struct TraceSettings {
    pub(super) resource: BTreeMap<String, String>,
    /// The share of traces that are sent, from 0 to 1.
    pub(super) sampled_share: f64,
}

/// How runs are reported.
#[derive(Debug)]
pub(crate) struct LineageSettings {
    /// The namespace of jobs.
    pub(crate) namespace: String,
    /// Time between two `RUNNING` events of a run.
    pub(crate) interval: Duration,
    /// Whether inputs have a schema.
    pub(crate) has_input_schemas: bool,
}

/// The environment.
pub(super) struct Variables(pub(super) BTreeMap<String, String>);

/// One that is set, and not empty.
#[derive(Clone, Copy)]
struct Variable<'v> {
    name: &'v str,
    value: &'v str,
}

impl Variables {
    /// `None` if no spans are to be sent.
    pub(super) fn traces(&self) -> Result<Option<(Endpoint, TraceSettings)>, String> {
        let is_other = |exporters: Variable<'_>| !exporters.value.to_lowercase().contains("otlp");
        let is_off =
            is_true(self.get("OTEL_SDK_DISABLED")) || self.get("OTEL_TRACES_EXPORTER").is_some_and(is_other);
        let Some(address) = self.otlp("ENDPOINT").filter(|_| !is_off) else { return Ok(None) };
        let protocols = [("grpc", Protocol::OtlpGrpc), ("http/protobuf", Protocol::OtlpHttp)];
        let protocol = choice(self.otlp("PROTOCOL"), &protocols)?;
        let mut url = if protocol == Some(Protocol::OtlpGrpc) && !address.value.contains("://") {
            let scheme = if is_true(self.otlp("INSECURE")) { "http" } else { "https" };
            Variable { value: &format!("{scheme}://{}", address.value), ..address }.url()?
        } else {
            address.url()?
        };
        // SDKs differ in their default, so an environment may name just the port of gRPC.
        let by_port = if url.port() == Some(GRPC_PORT) { Protocol::OtlpGrpc } else { Protocol::OtlpHttp };
        let protocol = protocol.unwrap_or(by_port);
        let proxies = if protocol == Protocol::OtlpGrpc { Proxies::Never } else { Proxies::Standard };
        let mut client = self.otlp_client(&url, proxies)?;
        if protocol == Protocol::OtlpGrpc {
            url.set_path(GRPC_PATH);
            client = client.tune(ClientBuilder::http2_prior_knowledge);
        } else if !address.name.contains("TRACES") {
            url = below(url, "v1/traces");
        }
        let mut resource = BTreeMap::from([
            ("service.name".to_owned(), "weir".to_owned()),
            ("service.version".to_owned(), env!("CARGO_PKG_VERSION").to_owned()),
        ]);
        resource.extend(self.get("OTEL_RESOURCE_ATTRIBUTES").map_or(Ok(Vec::new()), Variable::pairs)?);
        resource.extend(self.get("OTEL_SERVICE_NAME").map(|name| ("service.name".into(), name.value.into())));
        let settings = TraceSettings { resource, sampled_share: self.sampled_share()? };
        Ok(Some((endpoint(client, url, protocol, self.otlp("COMPRESSION"))?, settings)))
    }

    fn otlp_client(&self, url: &Url, proxies: Proxies) -> Result<Builder, String> {
        let (mut client, mut headers) = (client(url, proxies)?, HeaderMap::new());
        if let Some(given) = self.otlp("HEADERS") {
            for (name, value) in given.pairs()? {
                let name =
                    HeaderName::try_from(name).map_err(|_| given.must("have valid names of headers"))?;
                headers.insert(name, given.header(&value)?);
            }
        }
        if let Some(timeout) = self.otlp("TIMEOUT") {
            let timeout = timeout.timeout("milliseconds", 1e-3)?;
            client = client.tune(|client| client.timeout(timeout));
        }
        if let Some(file) = self.otlp("CERTIFICATE") {
            let authorities = weir_http::certificates(&file.read()?);
            let authorities = authorities.ok_or_else(|| file.must("name a file with certificates in PEM"))?;
            client = client.trust_only(authorities);
        }
        match (self.otlp("CLIENT_CERTIFICATE"), self.otlp("CLIENT_KEY")) {
            (Some(certificate), Some(key)) => {
                let pem = [certificate.read()?, key.read()?].join(&b'\n');
                let wrong = |_| format!("{} and {} must name files in PEM", certificate.name, key.name);
                client = client.identity(&pem).map_err(wrong)?;
            }
            (Some(only), None) => return Err(only.must("go with OTEL_EXPORTER_OTLP_CLIENT_KEY")),
            (None, Some(only)) => return Err(only.must("go with OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE")),
            (None, None) => {}
        }
        Ok(client.tune(|client| client.default_headers(headers)))
    }

    fn sampled_share(&self) -> Result<f64, String> {
        // No trace has a parent outside of Weir.
        let sampler = self.get("OTEL_TRACES_SAMPLER");
        let sampler =
            sampler.map(|own| Variable { value: own.value.trim_start_matches("parentbased_"), ..own });
        let samplers = [("always_on", Some(1.0)), ("always_off", Some(0.0)), ("traceidratio", None)];
        match (choice(sampler, &samplers)?, self.get("OTEL_TRACES_SAMPLER_ARG")) {
            (Some(None), Some(ratio)) => {
                let share = ratio.value.parse().ok().filter(|share| (0.0..=1.0).contains(share));
                share.ok_or_else(|| ratio.must("be a number from 0 to 1"))
            }
            (fixed, _) => Ok(fixed.flatten().unwrap_or(1.0)),
        }
    }

    /// `None` if no events are to be sent.
    pub(super) fn lineage(&self) -> Result<Option<(Endpoint, LineageSettings)>, String> {
        if is_true(self.get("OPENLINEAGE_DISABLED")) {
            return Ok(None);
        }
        let transport = |name: &str| self.get(&format!("OPENLINEAGE__TRANSPORT__{name}"));
        let Some(address) = transport("URL").or(self.get("OPENLINEAGE_URL")) else {
            let unread =
                self.get("OPENLINEAGE_CONFIG").or(self.get("OPENLINEAGE__TRANSPORT")).or(transport("TYPE"));
            let cure = "go with OPENLINEAGE_URL, since Weir sends by HTTP and reads no configuration file";
            return unread.map_or(Ok(None), |unread| Err(unread.must(cure)));
        };
        let path = transport("ENDPOINT").or(self.get("OPENLINEAGE_ENDPOINT"));
        let url = below(address.url()?, path.map_or("api/v1/lineage", |path| path.value));
        let mut client = client(&url, Proxies::Standard)?;
        choice(transport("AUTH__TYPE"), &[("api_key", ())])?;
        let key = transport("AUTH__API_KEY").or(transport("AUTH__APIKEY"));
        if let Some(key) = key.or(self.get("OPENLINEAGE_API_KEY")) {
            let bearer = key.header(&format!("Bearer {}", key.value))?;
            let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer)]);
            client = client.tune(|client| client.default_headers(headers));
        } else if let Some(unread) = transport("AUTH") {
            return Err(unread.must("be replaced by OPENLINEAGE_API_KEY"));
        }
        if let Some(timeout) = transport("TIMEOUT") {
            let timeout = timeout.timeout("seconds", 1.0)?;
            client = client.tune(|client| client.timeout(timeout));
        }
        let interval = self.get("WEIR_LINEAGE_INTERVAL").map_or(Ok(RUNNING_INTERVAL), |given| {
            let interval = parse_duration(given.value).ok().filter(|interval| interval.as_secs() > 0);
            interval.ok_or_else(|| given.must("be a duration of at least 1 s, like '5 min'"))
        })?;
        let namespace = self.get("OPENLINEAGE_NAMESPACE").map_or("weir", |given| given.value).to_owned();
        let endpoint = endpoint(client, url, Protocol::OpenLineage, transport("COMPRESSION"))?;
        let has_input_schemas =
            choice(self.get("WEIR_LINEAGE_INPUT_SCHEMAS"), &[("true", true), ("false", false)])?
                .unwrap_or(true);
        Ok(Some((endpoint, LineageSettings { namespace, interval, has_input_schemas })))
    }

    fn get(&self, name: &str) -> Option<Variable<'_>> {
        let (name, value) = self.0.get_key_value(name)?;
        Some(Variable { name, value: value.trim() }).filter(|variable| !variable.value.is_empty())
    }

    fn otlp(&self, name: &str) -> Option<Variable<'_>> {
        let of_traces = self.get(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}"));
        of_traces.or(self.get(&format!("OTEL_EXPORTER_OTLP_{name}")))
    }
}

impl Variable<'_> {
    fn must(self, rule: &str) -> String {
        format!("{} must {rule}", self.name)
    }

    fn url(self) -> Result<Url, String> {
        let url = Url::parse(self.value).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.ok_or_else(|| self.must("be a URL that begins with http:// or https://"))
    }

    fn pairs(self) -> Result<Vec<(String, String)>, String> {
        let decoded = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
        let entries = self.value.split(',').filter(|entry| !entry.trim().is_empty());
        let pairs = entries
            .map(|entry| entry.split_once('=').and_then(|(key, value)| decoded(key).zip(decoded(value))));
        pairs.collect::<Option<_>>().ok_or_else(|| self.must("have the form key=value,key=value"))
    }

    fn header(self, text: &str) -> Result<HeaderValue, String> {
        let mut value = HeaderValue::try_from(text).map_err(|_| self.must("have no control characters"))?;
        value.set_sensitive(true);
        Ok(value)
    }

    /// 0 stands for no limit in the specification, but one hanging request would then end the export.
    fn timeout(self, unit: &str, seconds_per_unit: f64) -> Result<Duration, String> {
        let count = self.value.parse::<f64>().ok().filter(|count| *count >= 0.0);
        let seconds = count.ok_or_else(|| self.must(&format!("be a number of {unit}")))? * seconds_per_unit;
        Ok(Duration::from_secs_f64(if seconds > 0.0 { seconds.min(600.0) } else { 600.0 }))
    }

    fn read(self) -> Result<Vec<u8>, String> {
        std::fs::read(self.value).map_err(|error| self.must(&format!("name a readable file: {error}")))
    }
}

fn is_true(variable: Option<Variable<'_>>) -> bool {
    variable.is_some_and(|variable| variable.value.eq_ignore_ascii_case("true"))
}

fn choice<T: Copy>(variable: Option<Variable<'_>>, known: &[(&str, T)]) -> Result<Option<T>, String> {
    let Some(variable) = variable else { return Ok(None) };
    let found = known.iter().find(|(word, _)| word.eq_ignore_ascii_case(variable.value));
    let words = Vec::from_iter(known.iter().map(|(word, _)| *word));
    found.map(|(_, value)| Some(*value)).ok_or_else(|| variable.must(&format!("be {}", words.join(" or "))))
}

fn below(mut url: Url, path: &str) -> Url {
    let (path, query) = path.split_once('?').map_or((path, None), |(path, query)| (path, Some(query)));
    url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), path.trim_start_matches('/')));
    if query.is_some() {
        url.set_query(query);
    }
    url
}

fn client(url: &Url, proxies: Proxies) -> Result<Builder, String> {
    Ok(Builder::new(proxies)?.needs_tls(url.scheme() == "https").tune(|client| {
        // A timeout resets only its stream, so a silent connection would be used for ever.
        client.timeout(TIMEOUT).http2_keep_alive_interval(TIMEOUT / 2).http2_keep_alive_timeout(TIMEOUT)
    }))
}

fn endpoint(
    client: Builder,
    url: Url,
    protocol: Protocol,
    compression: Option<Variable<'_>>,
) -> Result<Endpoint, String> {
    let is_compressed = choice(compression, &[("gzip", true), ("none", false)])?.unwrap_or(false);
    let client = client.unguarded()?;
    Ok(Endpoint { client, url, protocol, is_compressed })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URL that these variables lead to, or the error. `~` stands for `OTEL_EXPORTER_OTLP_`.
    fn outcome(text: &str) -> String {
        let text = text.replace('~', "OTEL_EXPORTER_OTLP_");
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let variables = Variables(pairs.map(|(name, value)| (name.into(), value.into())).collect());
        match (variables.traces(), variables.lineage()) {
            (Err(error), _) | (_, Err(error)) => error.replace("OTEL_EXPORTER_OTLP_", "~"),
            (Ok(Some((to, _))), _) | (_, Ok(Some((to, _)))) => to.url.as_str().replace(GRPC_PATH, " by gRPC"),
            _ => "off".to_owned(),
        }
    }

    #[test]
    fn variables_choose_the_endpoint_or_are_named_without_their_values() {
        let cases = "\
            ~ENDPOINT= ~PROTOCOL=grpc OPENLINEAGE_NAMESPACE=n -> off
            ~ENDPOINT=http://c OTEL_SDK_DISABLED=TRUE -> off
            ~ENDPOINT=http://c OTEL_TRACES_EXPORTER=none -> off
            ~ENDPOINT=http://c/base/ -> http://c/base/v1/traces
            ~ENDPOINT=http://c ~TRACES_ENDPOINT=http://d/own -> http://d/own
            ~ENDPOINT=http://c:4317 -> http://c:4317 by gRPC
            ~ENDPOINT=c:1 ~PROTOCOL=grpc -> https://c:1 by gRPC
            ~ENDPOINT=c:1 ~PROTOCOL=grpc ~INSECURE=true -> http://c:1 by gRPC
            ~ENDPOINT=c:1 -> ~ENDPOINT must be a URL that begins with http:// or https://
            ~ENDPOINT=http://c ~PROTOCOL=http/json -> ~PROTOCOL must be grpc or http/protobuf
            ~ENDPOINT=http://c ~HEADERS=secret -> ~HEADERS must have the form key=value,key=value
            ~ENDPOINT=http://c ~HEADERS=a=b%0Ac -> ~HEADERS must have no control characters
            ~ENDPOINT=http://c ~TIMEOUT=NaN -> ~TIMEOUT must be a number of milliseconds
            ~ENDPOINT=http://c ~CLIENT_KEY=k -> ~CLIENT_KEY must go with ~CLIENT_CERTIFICATE
            OPENLINEAGE_URL=http://m/base -> http://m/base/api/v1/lineage
            OPENLINEAGE__TRANSPORT__URL=http://m OPENLINEAGE_ENDPOINT=/in?a=b -> http://m/in?a=b
            OPENLINEAGE_URL=http://m OPENLINEAGE_DISABLED=true -> off";
        for (variables, expected) in cases.lines().map(|line| line.split_once(" -> ").unwrap()) {
            assert_eq!(outcome(variables), expected, "{variables}");
        }
        assert!(outcome("OPENLINEAGE__TRANSPORT__TYPE=kafka").contains("must go with OPENLINEAGE_URL"));
    }
}
