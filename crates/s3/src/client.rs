//! Creates the client of a bucket from options and credentials, and refuses those that cannot work. It sends
//! no requests.

use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider, S3ConditionalPut,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use weir_core::address::{AddressGuard, Reach, host_of};
use weir_core::residency::{self, Destination, Endpoint};
use weir_core::{Backoff, Settings};

use crate::address::{is_s3, split};
use crate::credentials;
use crate::options::{S3_ENDPOINT, S3_REGION};
use crate::region::{REGION_DEFAULT, UnlocatedBucket};
use crate::transport::Transport;
use crate::{S3Encryption, S3Environment, S3Error, S3Options};

/// Pauses before a request is repeated, by the client and by those who use it.
pub const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(5));
/// Longest time for retries. A retry has the signature of the first try; S3 accepts it for 15 minutes, and
/// the client recommends less than 5.
const RETRY_TIMEOUT_MAX: Duration = Duration::from_secs(240);
/// Most retries. High enough that only the time limits them.
const RETRIES_MAX: usize = 1000;

/// Limits of requests.
#[derive(Clone, PartialEq, Debug)]
pub struct RequestLimits {
    /// Longest time of a call with all its retries.
    pub call_deadline: Duration,
    /// Longest time of one HTTP request with its body.
    pub request_timeout: Duration,
    /// Longest time to connect.
    pub connect_timeout: Duration,
    /// Idle connections that are kept for later requests.
    pub requests_in_flight_max: usize,
}

impl RequestLimits {
    pub(crate) fn retries(&self) -> RetryConfig {
        RetryConfig {
            backoff: BackoffConfig {
                init_backoff: BACKOFF.first,
                max_backoff: BACKOFF.max,
                base: BACKOFF.multiplier,
            },
            max_retries: RETRIES_MAX,
            retry_timeout: self.call_deadline.min(RETRY_TIMEOUT_MAX),
        }
    }
}

/// Creates the client for one bucket. Errors name it `url`.
///
/// **Errors**: an option that cannot be used, and what to set instead; a bucket outside the residency list.
pub fn client(
    url: &str,
    bucket: &str,
    access: (&S3Options, &S3Environment),
    limits: &RequestLimits,
) -> Result<AmazonS3, S3Error> {
    residency::check(&destination(bucket, access)?).map_err(|reason| S3Error::new(url, reason))?;
    build(url, bucket, access, limits)
}

/// Finds the credentials that a client would use, for another `service` of AWS.
///
/// **Errors**: an option that cannot be used.
pub fn credential_provider(
    service: &str,
    access: (&S3Options, &S3Environment),
    limits: &RequestLimits,
) -> Result<AwsCredentialProvider, S3Error> {
    Ok(endpoint_and_credentials(service, "none", access, limits)?.1)
}

/// Where a connector with these `s3.*` settings finds a path; `None` if that is not in S3.
pub fn destination_of(path: &str, settings: &Settings<'_>) -> Option<Destination> {
    is_s3(path).then(|| {
        let [endpoint, region] =
            [S3_ENDPOINT, S3_REGION].map(|key| settings.text(key).filter(|text| !text.is_empty()));
        let options = S3Options { endpoint, region, allow_http: true, ..S3Options::default() };
        let found =
            split(path).and_then(|(bucket, _)| destination(bucket, (&options, &S3Environment::of_process())));
        found.unwrap_or(Destination::Unknown)
    })
}

fn destination(
    bucket: &str,
    (options, environment): (&S3Options, &S3Environment),
) -> Result<Destination, S3Error> {
    // In this style the host is that of the store, without the bucket.
    let options = S3Options { path_style: true, ..options.clone() };
    let endpoint = Endpoint::of_http(&resolve_endpoint(bucket, &options, environment)?.bucket_url);
    Ok(endpoint.map_or(Destination::Unknown, |endpoint| Destination::Bucket(bucket.to_owned(), endpoint)))
}

fn endpoint_and_credentials(
    url: &str,
    bucket: &str,
    (options, environment): (&S3Options, &S3Environment),
    limits: &RequestLimits,
) -> Result<(ResolvedEndpoint, AwsCredentialProvider), S3Error> {
    let endpoint = resolve_endpoint(bucket, options, environment)?;
    let (host, guard) = host(bucket, (options, environment))?;
    guard.check_number(&host).map_err(|reason| S3Error::new("s3.endpoint", reason))?;
    let transport = Transport::new(limits, !endpoint.is_loopback);
    let provider = credentials::provider(environment, endpoint.is_amazon, &endpoint.region, transport);
    Ok((endpoint, provider.map_err(|reason| S3Error::new(url, reason))?))
}

fn build(
    url: &str,
    bucket: &str,
    (options, environment): (&S3Options, &S3Environment),
    limits: &RequestLimits,
) -> Result<AmazonS3, S3Error> {
    let (endpoint, credentials) = endpoint_and_credentials(url, bucket, (options, environment), limits)?;
    let (transport, connections) = endpoint.transport(&credentials, limits);
    let unusable = |error: object_store::Error| S3Error::new(url, weir_core::error::report(&error));
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(&endpoint.region)
        .with_virtual_hosted_style_request(!is_in_path(bucket, options))
        .with_conditional_put(S3ConditionalPut::ETagMatch)
        .with_credentials(credentials)
        .with_retry(limits.retries());
    if let Some(address) = &endpoint.address {
        builder = builder.with_endpoint(address);
    }
    let mut settings: Vec<(AmazonS3ConfigKey, &str)> = Vec::new();
    let (algorithm, key_id) = match &options.encryption {
        None => (None, None),
        Some(S3Encryption::S3) => (Some("AES256"), None),
        Some(S3Encryption::Kms { key_id }) => (Some("aws:kms"), key_id.as_deref()),
    };
    // The library has these keys only by their names.
    for (name, value) in [("aws_server_side_encryption", algorithm), ("aws_sse_kms_key_id", key_id)] {
        let key: AmazonS3ConfigKey = name.parse().map_err(unusable)?;
        settings.extend(value.map(|value| (key, value)));
    }
    builder = settings.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    builder.with_http_connector(transport).with_client_options(connections).build().map_err(unusable)
}

/// The host that the client of a bucket connects to, and which addresses it may have. A job names it.
///
/// **Errors**: an option that cannot be used.
pub fn host(
    bucket: &str,
    (options, environment): (&S3Options, &S3Environment),
) -> Result<(String, AddressGuard), S3Error> {
    let url = resolve_endpoint(bucket, options, environment)?.bucket_url;
    let variable = Reach::Private.variable();
    let guard = AddressGuard::new(Reach::Private, environment.get(variable).unwrap_or_default());
    let authority = url.split('/').nth(2).unwrap_or_default();
    Ok((host_of(authority).to_owned(), guard.map_err(|reason| S3Error::new(variable, reason))?))
}

/// The endpoint of a bucket.
pub(crate) struct ResolvedEndpoint {
    pub(crate) region: String,
    /// The endpoint for the client: with the bucket before the host, unless the bucket is in the path. Absent
    /// for Amazon.
    address: Option<String>,
    is_plain: bool,
    is_loopback: bool,
    is_amazon: bool,
    /// The bucket, and whether it is in the path, if it may be in another region of Amazon.
    unlocated: Option<(String, bool)>,
    /// The bucket's own URL.
    pub(crate) bucket_url: String,
}

/// Amazon's certificates do not cover a host that begins with a bucket with dots.
fn is_in_path(bucket: &str, options: &S3Options) -> bool {
    let is_amazon = |url: &str| {
        url.starts_with("https://") && endpoint_host(url.trim_end_matches('/')).is_ok_and(is_amazon_s3)
    };
    options.path_style || bucket.contains('.') && options.endpoint.as_deref().is_none_or(is_amazon)
}

/// Resolves the endpoint of a bucket from its options.
///
/// **Errors**: an endpoint that cannot be used.
pub(crate) fn resolve_endpoint(
    bucket: &str,
    options: &S3Options,
    environment: &S3Environment,
) -> Result<ResolvedEndpoint, S3Error> {
    let region = options.region.clone().or_else(|| environment.region());
    let region = region.unwrap_or_else(|| REGION_DEFAULT.to_owned());
    let Some(endpoint) = &options.endpoint else {
        // It becomes part of the host.
        if !region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(S3Error::new("s3.region", "it has only letters, digits and '-', like eu-west-1"));
        }
        let bucket_url = match is_in_path(bucket, options) {
            true => format!("https://s3.{region}.amazonaws.com/{bucket}"),
            false => format!("https://{bucket}.s3.{region}.amazonaws.com"),
        };
        return Ok(ResolvedEndpoint {
            region,
            address: None,
            is_plain: false,
            is_loopback: false,
            is_amazon: true,
            unlocated: options.region.is_none().then(|| (bucket.to_owned(), is_in_path(bucket, options))),
            bucket_url,
        });
    };
    // It becomes part of a header.
    if region.contains(char::is_control) {
        return Err(S3Error::new("s3.region", "it has a line break or another control character"));
    }
    let endpoint = endpoint.trim_end_matches('/');
    let host = endpoint_host(endpoint)?;
    let is_plain = endpoint.starts_with("http://");
    if is_plain && !options.allow_http && !is_loopback(host) {
        return Err(S3Error::new(endpoint, "it is not encrypted: use https, or set s3.allow-http"));
    }
    // The client expects the endpoint of the bucket itself, unless the bucket is in the path.
    let of_bucket = endpoint.replacen("://", &format!("://{bucket}."), 1);
    let (address, bucket_url) = match is_in_path(bucket, options) {
        true => (endpoint.to_owned(), format!("{endpoint}/{bucket}")),
        false => (of_bucket.clone(), of_bucket),
    };
    let (is_loopback, is_amazon) = (is_loopback(host), !is_plain && is_amazon_s3(host));
    let address = Some(address);
    Ok(ResolvedEndpoint { region, address, is_plain, is_loopback, is_amazon, unlocated: None, bucket_url })
}

impl ResolvedEndpoint {
    /// What makes the connections, and the options to give it.
    pub(crate) fn transport(
        &self,
        credentials: &AwsCredentialProvider,
        limits: &RequestLimits,
    ) -> (Transport, ClientOptions) {
        let mut transport = Transport::new(limits, !self.is_loopback);
        transport.unlocated = self.unlocated.clone().map(|(name, path_style)| UnlocatedBucket {
            name,
            assumed_region: self.region.clone(),
            path_style,
            credentials: Arc::clone(credentials),
        });
        (transport, ClientOptions::new().with_allow_http(self.is_plain))
    }
}

/// Whether a host is one of Amazon S3: regional, FIPS, in China or in a VPC. Other names in these domains
/// belong to Amazon's customers.
fn is_amazon_s3(host: &str) -> bool {
    let service = [".amazonaws.com", ".amazonaws.com.cn"].iter().find_map(|domain| host.strip_suffix(domain));
    let labels: Vec<&str> = service.unwrap_or_default().split('.').collect();
    matches!(
        labels.as_slice(),
        ["s3" | "s3-fips" | "s3-accelerate"]
            | ["s3" | "s3-fips" | "s3-accelerate", _]
            | ["s3" | "s3-fips", "dualstack", _]
            | [.., "s3" | "s3-fips", _, "vpce"]
    )
}

fn endpoint_host(endpoint: &str) -> Result<&str, S3Error> {
    let rest = endpoint.strip_prefix("http://").or_else(|| endpoint.strip_prefix("https://"));
    let Some(rest) = rest else {
        return Err(S3Error::new("s3.endpoint", "it begins with https:// or http://"));
    };
    if rest.is_empty() || rest.contains(['/', '@', '?', '#', ' ']) {
        return Err(S3Error::new("s3.endpoint", "it is a scheme, a host and a port, and nothing else"));
    }
    Ok(match rest.strip_prefix('[') {
        Some(address) => &rest[..address.find(']').map_or(rest.len(), |end| end + 2)],
        None => rest.split(':').next().unwrap_or(rest),
    })
}

pub(crate) fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']);
    host == "localhost" || address.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_is_looked_for_only_in_amazon_and_if_the_job_names_none() {
        let environment = S3Environment::of([("AWS_REGION".to_owned(), "eu-west-1".to_owned())]);
        let is_unlocated = |(region, endpoint): (Option<&str>, Option<&str>)| {
            let [region, endpoint] = [region, endpoint].map(|text| text.map(str::to_owned));
            let options = S3Options { region, endpoint, ..S3Options::default() };
            resolve_endpoint("bucket", &options, &environment).unwrap().unlocated.is_some()
        };
        let cases = [(None, None), (Some("eu-west-2"), None), (None, Some("https://store.invalid"))];
        assert_eq!(cases.map(is_unlocated), [true, false, false]);
    }

    #[test]
    fn bucket_with_dots_is_not_in_the_host_of_amazon() {
        let found =
            resolve_endpoint("logs.example", &S3Options::default(), &S3Environment::default()).unwrap();
        assert_eq!(found.bucket_url, "https://s3.us-east-1.amazonaws.com/logs.example");
        assert_eq!(found.unlocated, Some(("logs.example".to_owned(), true)));
        for (endpoint, expected) in [("https://s3.amazonaws.com/", true), ("https://store.invalid", false)] {
            let options = S3Options { endpoint: Some(endpoint.to_owned()), ..S3Options::default() };
            assert_eq!(is_in_path("logs.example", &options), expected, "{endpoint}");
        }
    }

    #[test]
    fn hosts_of_amazon_s3_are_told_from_those_of_its_customers() {
        for (expected, host) in [
            (true, "s3.amazonaws.com"),
            (true, "s3.cn-north-1.amazonaws.com.cn"),
            (true, "s3-fips.dualstack.us-gov-west-1.amazonaws.com"),
            (true, "bucket.vpce-1a2b3c4d-5e6f.s3.us-east-1.vpce.amazonaws.com"),
            (false, "s3.execute-api.us-east-1.amazonaws.com"),
            (false, "s3-1234.us-east-1.elb.amazonaws.com"),
            (false, "s3.amazonaws.com.example"),
            (false, "s3.example"),
        ] {
            assert_eq!(is_amazon_s3(host), expected, "{host}");
        }
    }

    /// Making a client connects to nothing.
    #[test]
    fn no_option_leads_to_a_metadata_service() {
        let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let environment = S3Environment::of(keys.map(|name| (name.to_owned(), "test".to_owned())));
        let second = Duration::from_secs(1);
        let limits = RequestLimits {
            call_deadline: second,
            request_timeout: second,
            connect_timeout: second,
            requests_in_flight_max: 1,
        };
        let at = |endpoint: &str, path_style| S3Options {
            endpoint: Some(endpoint.to_owned()),
            path_style,
            allow_http: true,
            ..S3Options::default()
        };
        for (refused, options) in [
            (None, at("http://127.0.0.1:9000", true)),
            (Some("s3.endpoint"), at("http://169.254.169.254", true)),
            (Some("s3.endpoint"), at("http://2852039166:80", true)),
            (Some("s3.endpoint"), at("http://254.169.254", false)),
            (
                Some("s3.region"),
                S3Options { region: Some("@169.254.169.254/".into()), ..S3Options::default() },
            ),
        ] {
            let error = client("s3://169", "169", (&options, &environment), &limits).err();
            assert_eq!(error.as_ref().map(|error| error.subject.as_str()), refused, "{options:?}");
        }
    }
}
