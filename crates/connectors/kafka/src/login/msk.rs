//! Tokens for IAM of Amazon MSK: a URL for the action `kafka-cluster:Connect`, signed in its query by
//! Signature Version 4, in base64url. Nobody requests the URL; the brokers have AWS check it.

use std::time::Duration;

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chrono::DateTime;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use weir_connector_api::{OperatorError, Result};
use weir_core::error::report;
use weir_core::hex;
use weir_s3::{RequestLimits, S3Environment, S3Options};

use super::Token;
use crate::client::{REFUSED, TIMEOUT, with_secrets};

const SERVICE: &str = "kafka-cluster";
const LIFETIME_SECONDS: i64 = 900;
/// A token ends with the credentials that have signed it, and those do not tell when they expire.
const RENEWAL: Duration = Duration::from_secs(60);
/// What a signed query encodes: all but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Who logs in to MSK.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MskLogin {
    /// The region of the cluster.
    pub region: String,
    /// The job's own credentials, with references to their secrets. `None` for those of the process.
    pub keys: Option<AwsKeys>,
}

/// Credentials of AWS.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AwsKeys {
    /// The id of the access key.
    pub id: String,
    /// Its secret.
    pub secret: String,
    /// The token of temporary credentials.
    pub session: Option<String>,
}

/// The region in the name of a broker of MSK; `None` for other hosts.
pub fn region_of(host: &str) -> Option<String> {
    let host = host.to_ascii_lowercase();
    let inner = host.strip_suffix(".amazonaws.com").or_else(|| host.strip_suffix(".amazonaws.com.cn"))?;
    let (rest, region) = inner.rsplit_once('.')?;
    // The name of a bucket can end like this too, before `.s3.amazonaws.com`.
    let is_msk = [".kafka", ".kafka-serverless"].iter().any(|service| rest.ends_with(service));
    (is_msk && !region.starts_with("s3")).then(|| region.to_owned())
}

impl MskLogin {
    /// Signs a token.
    ///
    /// **Errors**: `kafka-refused`; there are no credentials.
    pub async fn token(&self, now_ms: i64) -> Result<Token> {
        let keys = match &self.keys {
            Some(AwsKeys { id, secret, session }) => AwsKeys {
                id: id.clone(),
                secret: with_secrets(secret)?,
                session: session.as_deref().map(with_secrets).transpose()?,
            },
            None => keys_of(&S3Environment::of_process(), &self.region).await?,
        };
        let seconds = now_ms.div_euclid(1000);
        let text = URL_SAFE_NO_PAD.encode(signed_url(&keys, &self.region, seconds));
        Ok(Token { text, expires_ms: (seconds + LIFETIME_SECONDS) * 1000, renewal_max: RENEWAL })
    }
}

/// The credentials that S3 would get. Only a client of a bucket finds them; this one sends it nothing.
async fn keys_of(environment: &S3Environment, region: &str) -> Result<AwsKeys> {
    let missing = |error: &dyn std::error::Error| {
        let why = environment.without_secrets(&report(error));
        OperatorError::external(REFUSED, format!("there are no credentials of AWS for MSK: {why}"))
    };
    let options = S3Options { region: Some(region.to_owned()), ..S3Options::default() };
    let limits = RequestLimits {
        call_deadline: TIMEOUT,
        request_timeout: TIMEOUT,
        connect_timeout: TIMEOUT,
        requests_in_flight_max: 1,
    };
    let provider = weir_s3::client::credential_provider("MSK", (&options, environment), &limits);
    let provider = provider.map_err(|error| missing(&error))?;
    let found = provider.get_credential().await.map_err(|error| missing(&error))?;
    Ok(AwsKeys { id: found.key_id.clone(), secret: found.secret_key.clone(), session: found.token.clone() })
}

fn signed_url(keys: &AwsKeys, region: &str, unix_seconds: i64) -> String {
    let time = DateTime::from_timestamp(unix_seconds, 0).unwrap_or_default();
    let (day, time) = (time.format("%Y%m%d"), time.format("%Y%m%dT%H%M%SZ"));
    let (host, scope) =
        (format!("kafka.{region}.amazonaws.com"), format!("{day}/{region}/{SERVICE}/aws4_request"));
    let encoded = |text: &str| utf8_percent_encode(text, RESERVED).to_string();
    let session = keys.session.as_deref().map(|token| format!("&X-Amz-Security-Token={}", encoded(token)));
    // In the order of the names, as the signature needs them.
    let query = format!(
        "Action={SERVICE}%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={time}\
         &X-Amz-Expires={LIFETIME_SECONDS}{}&X-Amz-SignedHeaders=host",
        encoded(&format!("{}/{scope}", keys.id)),
        session.unwrap_or_default(),
    );
    let hash = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
    let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", hash(""));
    let to_sign = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hash(&request));
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let key = scope.split('/').fold(format!("AWS4{}", keys.secret).into_bytes(), sign);
    let (signature, version) = (hex::encode(sign(key, &to_sign)), env!("CARGO_PKG_VERSION"));
    format!("https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=weir%2F{version}")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::tests::tokio_run;

    /// 2026-03-01T06:00:00Z
    const NOW_MS: i64 = 1_772_344_800_000;

    fn keys(session: Option<&str>) -> AwsKeys {
        let (id, secret) = ("AKIDEXAMPLE".to_owned(), "secret/key+1".to_owned());
        AwsKeys { id, secret, session: session.map(str::to_owned) }
    }

    /// The expected URLs and the expiry are those of aws-msk-iam-sasl-signer-python 1.0.2 at that time.
    #[test]
    fn token_is_that_of_the_signer_of_aws() {
        let common = "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256\
            &X-Amz-Credential=AKIDEXAMPLE%2F20260301%2Feu-west-1%2Fkafka-cluster%2Faws4_request\
            &X-Amz-Date=20260301T060000Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host";
        let lasting = "X-Amz-Signature=b9c416cb48af294e8f97932edb3023d543b5108ce229c375d25e8481bbbd5e8d";
        let temporary = "X-Amz-Security-Token=to%2Fken%2B%3D~%20x\
            &X-Amz-Signature=71960f52cafb1a823790c13b6ac0aee8d849d064566ea4c0ab8067c0f32a79ef";
        for (session, own) in [(None, lasting), (Some("to/ken+=~ x"), temporary)] {
            let login = MskLogin { region: "eu-west-1".to_owned(), keys: Some(keys(session)) };
            let token = tokio_run(login.token(NOW_MS + 999)).expect("there are keys");
            assert_eq!(token.expires_ms, 1_772_345_700_000);
            let url =
                String::from_utf8(URL_SAFE_NO_PAD.decode(token.text).expect("base64url")).expect("a text");
            let query = url.strip_prefix("https://kafka.eu-west-1.amazonaws.com/?").expect("the service");
            let found: BTreeSet<_> =
                query.split('&').filter(|part| !part.starts_with("User-Agent=")).collect();
            assert_eq!(found, common.split('&').chain(own.split('&')).collect());
        }
    }

    #[test]
    fn credentials_of_the_process_are_those_for_s3() {
        let variables = [
            ("AWS_ACCESS_KEY_ID", "AKIDEXAMPLE"),
            ("AWS_SECRET_ACCESS_KEY", "secret/key+1"),
            ("AWS_SESSION_TOKEN", "session"),
        ];
        let environment =
            S3Environment::of(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(
            tokio_run(keys_of(&environment, "eu-west-1")).expect("they are set"),
            keys(Some("session"))
        );
    }

    #[test]
    fn only_names_of_msk_have_a_region() {
        assert_eq!(region_of("B-1.a.b.c3.kafka.cn-north-1.amazonaws.com.cn").as_deref(), Some("cn-north-1"));
        for other in ["my.kafka.s3.amazonaws.com", "ec2-1-2-3-4.eu-west-1.compute.amazonaws.com", "kafka"] {
            assert_eq!(region_of(other), None, "{other}");
        }
    }
}
