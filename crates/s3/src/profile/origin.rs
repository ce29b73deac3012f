//! Decides where the keys of a profile come from, in the order of AWS's command line (pure).

use std::sync::Arc;

use object_store::aws::AwsCredential;

use super::files::{ProfileFiles, Section, words};
use crate::credentials::checked_keys;

const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
const TOKEN_FILE: &str = "web_identity_token_file";

/// Where the keys of a profile come from.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Origin {
    pub(super) first: FirstKeys,
    /// Each is assumed with the keys of the one before.
    pub(super) roles: Vec<Role>,
}

/// The keys that need no others.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum FirstKeys {
    Written(Arc<AwsCredential>),
    /// A program and its arguments.
    Process(Vec<String>),
    WebIdentity {
        role: Role,
        token_file: String,
    },
    Variables,
    Container,
    Machine,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Role {
    pub(super) arn: String,
    pub(super) session_name: String,
    pub(super) external_id: Option<String>,
    pub(super) duration_seconds: Option<String>,
}

impl Origin {
    /// **Errors**: a sentence with the profile and the cure.
    pub(super) fn of(name: &str, files: &ProfileFiles) -> Result<Origin, String> {
        let mut roles = Vec::new();
        let mut visited: Vec<String> = Vec::new();
        let mut name = name.to_owned();
        let first = loop {
            let wrong = |reason: String| format!("the profile '{name}' {reason}");
            let profile = files.profile(&name).ok_or_else(|| wrong(format!("is not in {}", files.places)))?;
            // A source with keys gives those and not its role, so a profile can be its own source.
            let gives_keys =
                !roles.is_empty() && [KEY_ID, SECRET_KEY].iter().any(|key| profile.contains_key(*key));
            if visited.contains(&name) && !(gives_keys && visited.last() == Some(&name)) {
                return Err(wrong("is its own source: let source_profile lead to one with keys".to_owned()));
            }
            let role = role_of(&profile).filter(|_| !gives_keys && !profile.contains_key(TOKEN_FILE));
            let Some(role) = role else { break first_keys(&name, &profile, files).map_err(wrong)? };
            if profile.contains_key("mfa_serial") {
                return Err(wrong(needs_person(&name, "MFA")));
            }
            roles.insert(0, role);
            let source = profile.get("credential_source").map(String::as_str);
            let next = match (profile.get("source_profile"), source) {
                (Some(next), None) => next.clone(),
                (None, Some("Environment")) => break FirstKeys::Variables,
                (None, Some("EcsContainer")) => break FirstKeys::Container,
                (None, Some("Ec2InstanceMetadata")) => break FirstKeys::Machine,
                _ => {
                    let reason = "has role_arn, and needs either source_profile, or credential_source with \
                                  Environment, EcsContainer or Ec2InstanceMetadata";
                    return Err(wrong(reason.to_owned()));
                }
            };
            visited.push(std::mem::replace(&mut name, next));
        };
        Ok(Origin { first, roles })
    }
}

fn role_of(profile: &Section) -> Option<Role> {
    Some(Role {
        arn: profile.get("role_arn")?.clone(),
        session_name: profile.get("role_session_name").map_or("weir", String::as_str).to_owned(),
        external_id: profile.get("external_id").cloned(),
        duration_seconds: profile.get("duration_seconds").cloned(),
    })
}

fn first_keys(name: &str, profile: &Section, files: &ProfileFiles) -> Result<FirstKeys, String> {
    if let Some(token_file) = profile.get(TOKEN_FILE) {
        let role = role_of(profile).ok_or_else(|| format!("has {TOKEN_FILE}, and needs role_arn too"))?;
        // This way to assume a role takes none.
        let role = Role { external_id: None, ..role };
        return Ok(FirstKeys::WebIdentity { role, token_file: token_file.clone() });
    }
    if profile.contains_key("sso_account_id") || profile.contains_key("sso_role_name") {
        return Err(needs_person(name, "SSO"));
    }
    if let Some(keys) = files.credentials.get(name).and_then(written_keys) {
        return keys;
    }
    if profile.contains_key("login_session") {
        return Err(needs_person(name, "`aws login`"));
    }
    if let Some(line) = profile.get("credential_process") {
        let command = words(line).filter(|command| !command.is_empty());
        let reason = "has a credential_process that is empty or leaves a quote open";
        return command.map(FirstKeys::Process).ok_or_else(|| reason.to_owned());
    }
    files.config.get(name).and_then(written_keys).unwrap_or_else(|| {
        Err(format!("has no credentials: give it {KEY_ID} and {SECRET_KEY}, credential_process or role_arn"))
    })
}

/// The parts of a key never come from two files.
fn written_keys(section: &Section) -> Option<Result<FirstKeys, String>> {
    let id = section.get(KEY_ID)?;
    let Some(secret) = section.get(SECRET_KEY) else {
        return Some(Err(format!("has {KEY_ID}, and needs {SECRET_KEY} in the same file")));
    };
    // AWS's tools take both for part of the key, and the store then says only that it is wrong.
    let is_quoted = |text: &str| ['"', '\''].iter().any(|&of| text.starts_with(of) && text.ends_with(of));
    if [id, secret].iter().any(|text| is_quoted(text) || text.contains(" #") || text.contains(" ;")) {
        return Some(Err("has a key in quotes, or with a comment after it: remove them".to_owned()));
    }
    let token = section.get("aws_security_token").or(section.get("aws_session_token"));
    let keys = checked_keys(id, secret, token.map(String::as_str));
    Some(keys.map(Arc::new).map(FirstKeys::Written).map_err(|reason| format!("cannot be used: {reason}")))
}

fn needs_person(name: &str, way: &str) -> String {
    format!(
        "signs in by {way}, which Weir leaves to AWS's command line: sign in there, and name another profile \
         that has `credential_process = aws configure export-credentials --profile {name} --format process`"
    )
}
