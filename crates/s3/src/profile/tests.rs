//! Profiles in temporary files, with mocks of STS and of the metadata service on loopback.

use std::sync::atomic::{AtomicU16, Ordering};

use object_store::ObjectStoreExt;
use object_store::aws::AwsCredentialProvider;
use tempfile::TempDir;
use weir_core::error::report;
use weir_testkit::aws_emulator::{Request, mock};
use weir_testkit::python;

use super::origin::FirstKeys;
use super::*;
use crate::client::credential_provider;
use crate::region::TOKEN_HEADER;
use crate::{RequestLimits, S3Options};

/// 2100-01-01T00:00:00Z, when the sessions of the mocks end.
const END: i64 = 4_102_444_800;

const TIMEOUT: Duration = Duration::from_secs(10);
const LIMITS: RequestLimits = RequestLimits {
    call_deadline: TIMEOUT,
    request_timeout: TIMEOUT,
    connect_timeout: TIMEOUT,
    requests_in_flight_max: 1,
};

/// A home directory. In its files `|` is a line break, `KEYS x` a key with the id `x`, and `@` the directory.
struct Home(TempDir);

impl Home {
    fn with(credentials: &str, config: &str) -> Home {
        let home = Home(TempDir::new().unwrap());
        std::fs::create_dir(home.0.path().join(".aws")).unwrap();
        home.write(".aws/credentials", credentials);
        home.write(".aws/config", config);
        home
    }

    fn path(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        let text = text.replace("KEYS ", "aws_secret_access_key = hunter2|aws_access_key_id = ");
        std::fs::write(self.0.path().join(name), text.replace('|', "\n").replace('@', self.path())).unwrap();
    }

    /// With variables like `A=b C=d`.
    fn environment(&self, variables: &str) -> S3Environment {
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('=')).chain([(HOME, self.path())]);
        S3Environment::of(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())))
    }

    fn profile(&self, variables: &str) -> Arc<Profile> {
        Profile::of(&self.environment(variables)).unwrap()
    }

    /// The credentials for Amazon, or for another store. The store is sent nothing.
    fn provider(&self, variables: &str, is_amazon: bool) -> Result<AwsCredentialProvider, String> {
        let endpoint = (!is_amazon).then(|| "https://store.invalid".to_owned());
        let options = S3Options { endpoint, ..S3Options::default() };
        credential_provider("S3", (&options, &self.environment(variables)), &LIMITS).map_err(|why| why.reason)
    }

    async fn key_id(&self, variables: &str, is_amazon: bool) -> Result<String, String> {
        let keys = self.provider(variables, is_amazon)?.get_credential().await;
        keys.map(|keys| keys.key_id.clone()).map_err(|error| report(&error))
    }
}

async fn id_at(profile: &Profile, now_unix_s: i64) -> String {
    profile.keys(|| now_unix_s).await.map_or_else(|reason| reason, |keys| keys.key_id.clone())
}

/// An STS that gives the key `of-ROLE` for every role except `denied`, and its requests.
async fn sts() -> (String, Arc<Mutex<Vec<Request>>>) {
    let requests = Arc::<Mutex<Vec<Request>>>::default();
    let seen = Arc::clone(&requests);
    let url = mock(move |request| {
        let form = request.body.as_str().unwrap().to_owned();
        seen.lock().push(request);
        let field = |name: &str| form.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap().to_owned();
        let [action, role] = ["Action=", "RoleArn="].map(field);
        let session = format!(
            "<{action}Response><{action}Result><Audience>a</Audience><Credentials>\
             <AccessKeyId>of-{role}</AccessKeyId><SecretAccessKey>hunter2</SecretAccessKey>\
             <SessionToken>token-{role}</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
             </Credentials></{action}Result><ResponseMetadata/></{action}Response>"
        );
        if role == "denied" { (403, format!("AccessDenied {form}").into()) } else { (200, session.into()) }
    });
    (format!("AWS_ENDPOINT_URL_STS={}", url.await), requests)
}

/// A metadata service that answers with the status in `status`, and gives the key `machine`.
async fn metadata_service(status: &Arc<AtomicU16>) -> String {
    let status = Arc::clone(status);
    let keys = serde_json::json!({
        "AccessKeyId": "machine", "SecretAccessKey": "s", "Token": "t", "Expiration": "2100-01-01T00:00:00Z"
    });
    // A client asks for a token, for the name of the role, and for its keys.
    let answers = ["token".into(), "role".into(), keys];
    let step = Mutex::new(0_usize);
    let url = mock(move |request| {
        let mut step = step.lock();
        *step = if request.headers.contains_key("x-aws-ec2-metadata-token") { *step + 1 } else { 0 };
        (status.load(Ordering::Relaxed), answers[*step].clone())
    });
    format!("AWS_EC2_METADATA_SERVICE_ENDPOINT={}", url.await)
}

/// Prints for each home directory where botocore takes the keys of the profile `p` from. Its ways to send a
/// request or to run a program are replaced.
const BOTOCORE: &str = "
import os, sys
from botocore import credentials as c, session
c.ProcessProvider._retrieve_credentials_using = lambda _, line: dict(
    access_key='run ' + ','.join(c.compat_shell_split(line)), secret_key='s')
def told(keys):
    if not hasattr(keys, '_refresh_using'):
        return keys.access_key + ('' if keys.method == 'custom-process' else '/' + (keys.token or ''))
    fetcher = keys._refresh_using.__self__
    source = getattr(fetcher, '_source_credentials', None)
    return (told(source) if source else 'web') + ' > ' + fetcher._role_arn
for home in sys.argv[1:]:
    os.environ.clear()
    os.environ.update(HOME=home, AWS_PROFILE='p', AWS_EC2_METADATA_DISABLED='true')
    try:
        one = session.Session()
        print(told(one.get_credentials()), one.get_config_variable('region') or '-')
    except Exception:
        print('refused')";

#[test]
fn files_mean_what_they_mean_to_botocore() {
    let homes = [
        ("[p]|KEYS a|aws_session_token = t=", "[profile p]|KEYS b|region = eu-west-1"),
        ("[p]|region=eu-west-2", "[profile p]|KEYS b|region = eu-west-1"),
        ("[p]|KEYS a", "[profile p]|aws_session_token = other|credential_process = x"),
        ("[p]|KEYS a|aws_session_token = new|aws_security_token = old", ""),
        ("", r#"[profile p]|KEYS b|credential_process = "/a b/c" --x 'y\z' d\ e "" "f\"\g" #h"#),
        ("# a|; b|[p] # c\r|  AWS_ACCESS_KEY_ID: a\r||  aws_secret_access_key=s\r|", ""),
        ("", "[profile  \"p\"]|s3 =|  region = no|  role_arn = no|KEYS b"),
        ("[p]\raws_access_key_id = a\raws_secret_access_key = s\r", ""),
        ("", "[profile p] /* s3://a */| aws_access_key_id = a| aws_secret_access_key = s"),
        ("[DEFAULT]|region = eu-west-3|[p]|KEYS a", ""),
        ("[profile p]|KEYS a", "[p]|KEYS b"),
        ("[default]|KEYS a", "[profile p]|region = eu-west-1"),
        ("[p]|aws_access_key_id = a", "[profile p]|aws_secret_access_key = s"),
        ("[p]|KEYS a|[p]|region = x", ""),
        ("[p]|KEYS a|aws_access_key_id = b", ""),
        ("[p]|KEYS a", "region = x"),
        ("[p]|KEYS a", "[profile p]|role_arn = r|source_profile = p"),
        ("[p]|KEYS a", "[profile p]|role_arn = r"),
        ("[p]|KEYS a", "[profile p]|role_arn = r|web_identity_token_file = f"),
        ("[q]|KEYS a|role_arn = no|source_profile = q", "[profile p]|role_arn = r|source_profile = q"),
        ("[default]|KEYS a|[q]|role_arn=s|source_profile=default", "[profile p]|role_arn=r|source_profile=q"),
        ("[q]|role_arn = s|web_identity_token_file = f", "[profile p]|role_arn = r|source_profile = q"),
        ("[q]|credential_process = x", "[profile p]|role_arn = r|source_profile = q"),
        ("[p]|KEYS a|[q]|role_arn = s|source_profile = p", "[profile p]|role_arn = r|source_profile = q"),
        ("[q]|KEYS a", "[profile p]|role_arn = r|source_profile = q|credential_source = Environment"),
        ("", "[profile p]|role_arn = r|source_profile = p"),
    ]
    .map(|(credentials, config)| Home::with(credentials, config));
    let told = |home: &Home| {
        let environment = home.environment("AWS_PROFILE=p");
        let origin = Origin::of("p", &ProfileFiles::read(&environment).ok()?).ok()?;
        let first = match origin.first {
            FirstKeys::Written(keys) => format!("{}/{}", keys.key_id, keys.token.as_deref().unwrap_or("")),
            FirstKeys::Process(command) => format!("run {}", command.join(",")),
            FirstKeys::WebIdentity { role, .. } => format!("web > {}", role.arn),
            other => format!("{other:?}"),
        };
        let roles = String::from_iter(origin.roles.iter().map(|role| format!(" > {}", role.arn)));
        Some(format!("{first}{roles} {}", environment.region().as_deref().unwrap_or("-")))
    };
    let ours = Vec::from_iter(homes.iter().map(|home| told(home).unwrap_or_else(|| "refused".to_owned())));
    let paths = Vec::from_iter(homes.iter().map(Home::path));
    let paths = Vec::from_iter(paths.iter().map(|path| path as &dyn AsRef<std::ffi::OsStr>));
    assert_eq!(ours, Vec::from_iter(python::run(BOTOCORE, &paths).lines()));
}

#[tokio::test]
async fn profile_that_cannot_be_used_is_refused_with_the_cure_and_without_a_secret() {
    let (sts, _) = sts().await;
    let web = "[profile p]|role_arn = denied|web_identity_token_file = @/token";
    for (config, reason) in [
        ("[default]|KEYS a", "the profile 'p' is not in ~/.aws/credentials or ~/.aws/config"),
        ("[profile p]|region = eu-west-1", "has no credentials: give it"),
        ("\u{feff}[profile p]|region = eu-west-1", "has no credentials: give it"),
        ("[profile p]|KEYS \"a\"", "has a key in quotes"),
        ("[profile p]|KEYS a # old", "with a comment after it"),
        ("[profile p]|hunter2", ".aws/config', line 2: expected NAME = VALUE"),
        ("[profile p]|sso_account_id = 1|KEYS a", "export-credentials --profile p --format process"),
        ("[profile p]|role_arn = r|source_profile = p|mfa_serial = 1|KEYS a", "signs in by MFA"),
        ("[profile p]|KEYS a\u{7}b", "control character"),
        ("[profile p]|credential_process = @/absent hunter2", "/absent' does not start"),
        ("[profile p]|credential_process = echo hunter2", "must print JSON"),
        ("[profile p]|credential_process = sh -c 'echo hunter2; echo sign in >&2; exit 3'", "3: sign in"),
        ("[profile p]|role_arn = r|credential_source = Environment", "AWS_ACCESS_KEY_ID and"),
        ("[profile p]|role_arn = r|credential_source = EcsContainer", "a container sets"),
        ("[profile p]|role_arn = r|credential_source = Ec2InstanceMetadata", "DISABLED is true"),
        (web, "sts:AssumeRoleWithWebIdentity fails for denied: status code: 403"),
    ] {
        let home = Home::with("", config);
        home.write("token", "hunter2|");
        let variables = format!("AWS_PROFILE=p AWS_EC2_METADATA_DISABLED=true {sts}");
        let found = home.key_id(&variables, false).await.unwrap_err();
        assert!(found.contains(reason) && !found.contains("hunter2"), "{config}: {found}");
    }
}

#[tokio::test]
async fn rewritten_keys_are_read_again_and_outlast_a_broken_file() {
    let home = Home::with("", "");
    home.write("keys", "[default]|KEYS old");
    let variables = "AWS_SHARED_CREDENTIALS_FILE=~/keys";
    let profile = home.profile(variables);
    assert_eq!(id_at(&profile, 0).await, "old");
    home.write("keys", "[defau");
    assert_eq!(id_at(&profile, CHECK_SECONDS).await, "old");
    home.write("keys", "[default]|KEYS new");
    assert_eq!(id_at(&profile, CHECK_SECONDS + 1).await, "old");
    assert_eq!(id_at(&profile, 2 * CHECK_SECONDS).await, "new");
}

#[tokio::test]
async fn store_gets_the_session_token_and_its_refusal_does_not_show_it() {
    let store = mock(|request| {
        (400, format!("<Token-0>{}</Token-0>", request.headers[TOKEN_HEADER].to_str().unwrap()).into())
    });
    let options = S3Options { endpoint: Some(store.await), path_style: true, ..S3Options::default() };
    let home = Home::with("[p]|KEYS a|aws_session_token = hunter2", "");
    let access = (&options, &home.environment("AWS_PROFILE=p"));
    let client = crate::client("s3://bucket", "bucket", access, &LIMITS).unwrap();
    let refusal = report(&client.get(&"object".into()).await.unwrap_err());
    assert!(refusal.contains("<Token-0>***</Token-0>") && !refusal.contains("hunter2"), "{refusal}");
}

#[tokio::test]
async fn program_runs_once_for_each_session_whose_keys_serve_to_their_end() {
    let home = Home::with("", "[default]|credential_process = sh -c 'echo >> @/runs; cat @/printed'");
    let print = |id: &str, end: &str| {
        let keys = format!(r#""AccessKeyId": "{id}", "SecretAccessKey": "s", "Expiration": "{end}""#);
        home.write("printed", &format!(r#"{{"Version": 1, {keys}}}"#));
    };
    print("first", "2100-01-01T01:00:00+01:00");
    let [one, other] = [home.profile(""), home.profile("")];
    assert_eq!(tokio::join!(id_at(&one, 0), id_at(&other, 0)), ("first".to_owned(), "first".to_owned()));
    assert_eq!(id_at(&one, END - MARGIN_SECONDS - CHECK_SECONDS).await, "first");
    assert_eq!(std::fs::read(home.0.path().join("runs")).unwrap().len(), 1);
    home.write("printed", "");
    assert_eq!(id_at(&one, END - MARGIN_SECONDS).await, "first");
    assert!(id_at(&one, END).await.contains("must print JSON"));
    print("stale", "2100-01-01T00:00:00Z");
    assert!(id_at(&one, END + CHECK_SECONDS).await.contains("have expired"));
    print("second", "2100-01-01T01:00:00+0000");
    assert_eq!(id_at(&one, END + 2 * CHECK_SECONDS).await, "second");
}

#[tokio::test]
async fn each_role_is_assumed_with_the_keys_before_it() {
    let (sts, requests) = sts().await;
    let home = Home::with(
        "",
        "[profile p]|role_arn = outer|source_profile = q|external_id = a&b|duration_seconds = 900|\
         region = eu-west-1|[profile q]|role_arn = inner|web_identity_token_file = @/token|\
         [profile e]|role_arn = own|credential_source = Environment",
    );
    home.write("token", "jwt|");
    for _client in 0..2 {
        assert_eq!(home.key_id(&format!("AWS_PROFILE=p {sts}"), false).await.unwrap(), "of-outer");
    }
    let with_keys = format!("AWS_ACCESS_KEY_ID=given AWS_SECRET_ACCESS_KEY=s {sts}");
    assert_eq!(home.key_id(&format!("AWS_PROFILE=e {with_keys}"), false).await.unwrap(), "given");
    assert_eq!(home.key_id(&format!("WEIR_AWS_PROFILE=e {with_keys}"), false).await.unwrap(), "of-own");
    let requests = requests.lock();
    let [inner, outer, own] = &requests[..] else { panic!("{} requests", requests.len()) };
    let signature = |request: &Request| request.headers["authorization"].to_str().unwrap().to_owned();
    assert!(
        inner.body.as_str().unwrap().ends_with("RoleArn=inner&RoleSessionName=weir&WebIdentityToken=jwt")
    );
    assert!(!inner.headers.contains_key("authorization"));
    assert!(outer.body.as_str().unwrap().ends_with("=weir&ExternalId=a%26b&DurationSeconds=900"));
    assert!(signature(outer).contains("=of-inner/") && signature(outer).contains("/eu-west-1/sts/"));
    assert_eq!(outer.headers["x-amz-security-token"], "token-inner");
    assert!(signature(own).contains("=given/"));
}

#[tokio::test]
async fn default_profile_serves_only_amazon_on_a_machine_that_never_had_a_role() {
    let status = Arc::new(AtomicU16::new(200));
    let service = metadata_service(&status).await;
    let [with_role, without] = [(); 2].map(|()| Home::with("[default]|KEYS file", ""));
    assert_eq!(with_role.key_id(&service, true).await.unwrap(), "machine");
    status.store(503, Ordering::Relaxed);
    assert!(without.key_id(&service, true).await.unwrap_err().contains("503"));
    status.store(404, Ordering::Relaxed);
    assert!(with_role.key_id(&service, true).await.unwrap_err().contains("has no role"));
    assert_eq!(without.key_id(&service, true).await.unwrap(), "file");
    assert!(without.key_id(&service, false).await.unwrap_err().contains("has no role"));
    status.store(200, Ordering::Relaxed);
    assert_eq!(without.key_id(&service, true).await.unwrap(), "file");

    let disabled = "AWS_EC2_METADATA_DISABLED=true";
    assert_eq!(without.key_id(disabled, true).await.unwrap(), "file");
    for variables in ["", disabled] {
        assert!(without.provider(variables, false).unwrap_err().contains("in AWS_PROFILE"));
    }
}

#[test]
fn region_is_that_of_a_profile_only_if_it_is_named_for_credentials() {
    let home = Home::with("[default]|KEYS a", "[default]|region = eu-west-1");
    for (variables, expected) in [
        ("", None),
        ("AWS_PROFILE=default AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=s", None),
        ("AWS_PROFILE=default", Some("eu-west-1")),
        ("AWS_PROFILE=default AWS_DEFAULT_REGION=eu-west-2", Some("eu-west-2")),
    ] {
        assert_eq!(home.environment(variables).region().as_deref(), expected, "{variables}");
    }
}
