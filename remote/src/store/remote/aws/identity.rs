//! Selects the source of AWS credentials, in the order of the AWS CLI.
//!
//! Sources: AWS CLI User Guide, "Configuration and credentials precedence" and "Sourcing credentials with an
//! external process"; botocore's `credentials.py`.

use std::sync::Arc;

use reqsign_aws_v4 as aws;
use reqsign_core::{Context, Error, ProvideCredential, Signer};
use serde::Deserialize;

use super::super::credentials::Source;
use super::super::environment::Environment;
use super::profiles::{Paths, Profile};

/// Most profiles in a chain of roles. A longer chain is a cycle.
const ROLES_MAX: u32 = 16;
/// The session name of an assumed role, unless one is configured.
const SESSION_NAME: &str = "thalweg";
/// The names of the id and the secret in a profile.
const PROFILE_KEYS: [&str; 2] = ["aws_access_key_id", "aws_secret_access_key"];

type Selected = Result<Option<Source<aws::Credential>>, String>;

/// What the selection depends on.
pub(super) struct Selector<'a> {
    pub(super) env: &'a Environment,
    pub(super) region: &'a str,
}

impl Selector<'_> {
    /// The first source that is configured. `is_named`: a variable names the profile, so it must exist.
    ///
    /// # Errors
    /// That source is configured incompletely, or there is none.
    pub(super) fn select(
        &self,
        profile: Profile<'_>,
        is_named: bool,
    ) -> Result<Source<aws::Credential>, String> {
        if let Some(source) = self.environment_keys()? {
            return Ok(source);
        }
        if is_named && !profile.exists() {
            let name = profile.name;
            return Err(format!("the AWS profile {name:?} is not in the config or credentials file"));
        }
        if profile.get("role_arn").is_none()
            && let Some(file) = self.env.get("AWS_WEB_IDENTITY_TOKEN_FILE")
        {
            let role = self.env.get("AWS_ROLE_ARN");
            let role = role.ok_or("AWS_WEB_IDENTITY_TOKEN_FILE is set, but AWS_ROLE_ARN is not")?;
            return Ok(self.web_identity(role, file, self.env.get("AWS_ROLE_SESSION_NAME")));
        }
        let found = self.of_profile(profile, 0)?.or_else(|| self.container()).or_else(|| self.instance());
        found.ok_or_else(|| {
            "no AWS credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
                .to_owned()
        })
    }

    fn environment_keys(&self) -> Selected {
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let token = self.env.any(&["AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"]);
        let keys = keys("the environment", names, |name| self.env.get(name), token)?;
        Ok(keys.map(|keys| Source::new("the environment", static_provider(&keys))))
    }

    fn container(&self) -> Option<Source<aws::Credential>> {
        let names = ["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"];
        self.env.first(&names).map(|(name, _)| Source::new(name, aws::ECSCredentialProvider::new()))
    }

    fn instance(&self) -> Option<Source<aws::Credential>> {
        let name = "the EC2 instance metadata service (no other source is configured)";
        let is_enabled = !self.env.is_true("AWS_EC2_METADATA_DISABLED");
        is_enabled.then(|| Source::new(name, aws::IMDSv2CredentialProvider::new()))
    }

    fn of_profile(&self, profile: Profile<'_>, depth: u32) -> Selected {
        let name = format!("the AWS profile {:?}", profile.name);
        let [key_id, ..] = PROFILE_KEYS;
        // A source profile that has keys ends the chain: this lets a profile be its own source.
        if let Some(role) = profile.get("role_arn").filter(|_| depth == 0 || profile.get(key_id).is_none()) {
            return self.role(profile, role, depth).map(Some);
        }
        if profile.get("sso_session").or_else(|| profile.get("sso_start_url")).is_some() {
            let provider = aws::SSOCredentialProvider::new().with_profile(profile.name);
            return Ok(Some(Source::new(format!("the SSO login of {name}"), provider)));
        }
        let has_saved_keys = profile.is_in_credentials_file(key_id);
        if profile.get("login_session").is_some() && !has_saved_keys {
            // The CLI owns the session, and renews it with a key of its own.
            let export =
                ["configure", "export-credentials", "--format", "process", "--profile", profile.name];
            return Ok(Some(Source::new(format!("the `aws login` of {name}"), Process::new("aws", &export))));
        }
        match profile.lines("credential_process").filter(|_| !has_saved_keys) {
            // The shell runs it, because reqsign's provider does not understand single quotes.
            Some(command) => Ok(Some(Source::new(
                format!("credential_process of {name}"),
                Process::new("/bin/sh", &["-c", command]),
            ))),
            None => Ok(profile_keys(&name, profile)?.map(|_| {
                Source::of_file(&name, ProfileKeys { paths: profile.paths(), name: profile.name.to_owned() })
            })),
        }
    }

    fn role(&self, profile: Profile<'_>, role: &str, depth: u32) -> Result<Source<aws::Credential>, String> {
        let invalid = |why: &str| format!("the AWS profile {:?} {why}", profile.name);
        let session = profile.get("role_session_name");
        if let Some(file) = profile.get("web_identity_token_file") {
            return Ok(self.web_identity(role, file, session));
        }
        let base = match (profile.get("source_profile"), profile.get("credential_source")) {
            _ if depth >= ROLES_MAX => return Err(invalid("is part of a cycle of source_profile settings")),
            _ if profile.get("mfa_serial").is_some() => {
                return Err(invalid("needs an MFA code: use credential_process, or temporary keys"));
            }
            (Some(source), None) => self.of_profile(profile.other(source), depth + 1)?,
            (None, Some("Environment")) => self.environment_keys()?,
            (None, Some("EcsContainer")) => self.container(),
            (None, Some("Ec2InstanceMetadata")) => self.instance(),
            _ => return Err(invalid("has role_arn, and needs either source_profile or credential_source")),
        };
        let base = base.ok_or_else(|| invalid("has role_arn, but its source provides no credentials"))?;
        let seconds = profile.get("duration_seconds").map(str::parse).transpose();
        let provider = Role {
            arn: role.to_owned(),
            region: self.region.to_owned(),
            session: session.unwrap_or(SESSION_NAME).to_owned(),
            external_id: profile.get("external_id").map(str::to_owned),
            seconds: seconds.map_err(|_| invalid("has a duration_seconds that is not a number"))?,
            base: Arc::new(base),
        };
        Ok(Source::new(format!("the role {role}"), provider))
    }

    fn web_identity(&self, role: &str, file: &str, session: Option<&str>) -> Source<aws::Credential> {
        let provider =
            aws::AssumeRoleWithWebIdentityCredentialProvider::with_config(role.to_owned(), file.into())
                .with_region(self.region.to_owned())
                .with_regional_sts_endpoint()
                .with_role_session_name(session.unwrap_or(SESSION_NAME).to_owned());
        Source::new(format!("the web identity token {file}"), provider)
    }
}

/// A token is valid only with its own keys, so the other file's token is ignored.
fn profile_keys(place: &str, profile: Profile<'_>) -> Result<Option<aws::Credential>, String> {
    let [key_id, _] = PROFILE_KEYS;
    let token_names = ["aws_session_token", "aws_security_token"];
    let token = token_names.into_iter().find_map(|name| profile.get_beside(name, key_id));
    keys(place, PROFILE_KEYS, |key| profile.get(key), token)
}

/// Static keys, under the names of the id and the secret.
fn keys<'a>(
    place: &str,
    names: [&str; 2],
    get: impl Fn(&str) -> Option<&'a str>,
    token: Option<&str>,
) -> Result<Option<aws::Credential>, String> {
    match names.map(|name| get(name).map(str::to_owned)) {
        [None, None] => Ok(None),
        [Some(access_key_id), Some(secret_access_key)] => {
            let session_token = token.map(str::to_owned);
            Ok(Some(aws::Credential { access_key_id, secret_access_key, session_token, expires_in: None }))
        }
        _ => Err(format!("{place} has only one of {} and {}: set both", names[0], names[1])),
    }
}

pub(super) fn static_provider(keys: &aws::Credential) -> aws::StaticCredentialProvider {
    let provider = aws::StaticCredentialProvider::new(&keys.access_key_id, &keys.secret_access_key);
    match &keys.session_token {
        Some(token) => provider.with_session_token(token),
        None => provider,
    }
}

/// The keys that a profile has at the time of each fetch.
#[derive(Debug)]
struct ProfileKeys {
    paths: Paths,
    name: String,
}

impl ProvideCredential for ProfileKeys {
    type Credential = aws::Credential;

    async fn provide_credential(&self, _: &Context) -> reqsign_core::Result<Option<aws::Credential>> {
        let paths = self.paths.clone();
        let read = tokio::task::spawn_blocking(|| paths.read()).await;
        let profiles =
            read.map_err(|error| Error::unexpected(error.to_string()))?.map_err(Error::config_invalid)?;
        profile_keys("it", profiles.profile(&self.name)).map_err(Error::config_invalid)
    }
}

/// A role that is assumed with the credentials of another source.
#[derive(Debug)]
struct Role {
    arn: String,
    region: String,
    session: String,
    external_id: Option<String>,
    seconds: Option<u32>,
    base: Arc<Source<aws::Credential>>,
}

impl ProvideCredential for Role {
    type Credential = aws::Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<aws::Credential>> {
        // A new signer each time, because a signer keeps keys without an expiry time for ever.
        let signer =
            Signer::new(context.clone(), self.base.clone(), aws::RequestSigner::new("sts", &self.region));
        let mut provider = aws::AssumeRoleCredentialProvider::new(self.arn.clone(), signer)
            .with_region(self.region.clone())
            .with_regional_sts_endpoint()
            .with_role_session_name(self.session.clone());
        if let Some(id) = &self.external_id {
            provider = provider.with_external_id(id.clone());
        }
        if let Some(seconds) = self.seconds {
            provider = provider.with_duration_seconds(seconds);
        }
        provider.provide_credential(context).await
    }
}

/// A program that prints credentials as a `credential_process` does.
#[derive(Debug)]
struct Process {
    program: &'static str,
    arguments: Vec<String>,
}

impl Process {
    fn new(program: &'static str, arguments: &[&str]) -> Process {
        Process { program, arguments: arguments.iter().map(|&argument| argument.to_owned()).collect() }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProcessOutput {
    version: u32,
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl ProvideCredential for Process {
    type Credential = aws::Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<aws::Credential>> {
        let arguments: Vec<_> = self.arguments.iter().map(String::as_str).collect();
        let output = context.command_execute(self.program, &arguments).await?;
        if !output.success() {
            let (status, stderr) = (output.status, String::from_utf8_lossy(&output.stderr));
            return Err(Error::credential_invalid(format!("exit status {status}: {}", stderr.trim())));
        }
        // The parser's own message may quote a secret.
        let printed = serde_json::from_slice::<ProcessOutput>(&output.stdout).ok();
        let printed = printed.filter(|printed| printed.version == 1).ok_or_else(|| {
            Error::credential_invalid(
                "its output is not JSON with Version 1, AccessKeyId and SecretAccessKey",
            )
        })?;
        Ok(Some(aws::Credential {
            access_key_id: printed.access_key_id,
            secret_access_key: printed.secret_access_key,
            session_token: printed.session_token,
            expires_in: printed.expiration.map(|time| time.parse()).transpose()?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::profiles::Profiles;
    use super::*;

    /// The name of the selected source, or the error. Nothing is fetched.
    fn selected(variables: &str, config: &str) -> String {
        let (env, profiles) = (Environment::parse(variables), Profiles::of_config(config));
        let selector = Selector { env: &env, region: "us-east-1" };
        let named = env.get("AWS_PROFILE");
        let source = selector.select(profiles.profile(named.unwrap_or("default")), named.is_some());
        source.map_or_else(|error| format!("error: {error}"), |source| source.name().to_owned())
    }

    #[test]
    fn the_first_configured_source_is_selected() {
        let keys = "[default]\naws_access_key_id=a\naws_secret_access_key=b\n";
        let own_source = format!("{keys}role_arn=R\nsource_profile=default");
        let of_process = "[default]\nrole_arn=R\nsource_profile=p\n[profile p]\ncredential_process=x";
        for (variables, config, want) in [
            ("AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b", keys, "the environment"),
            ("AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=", keys, "the AWS profile"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE=t AWS_ROLE_ARN=R", keys, "the web identity token t"),
            ("", "[default]\nrole_arn=R\nweb_identity_token_file=t", "the web identity token t"),
            ("", &own_source, "the role R"),
            ("", of_process, "the role R"),
            ("AWS_PROFILE=p", of_process, "credential_process of the AWS profile \"p\""),
            ("", "[default]\nsso_session=s", "the SSO login"),
            ("", "[default]\nlogin_session=s\ncredential_process=x", "the `aws login`"),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI=x", "[default]\nregion=r", "AWS_CONTAINER"),
            ("", "", "the EC2 instance metadata service"),
        ] {
            let found = selected(variables, config);
            assert!(found.starts_with(want), "{variables} {config}: {found}");
        }
    }

    #[test]
    fn an_incomplete_source_is_an_error_and_is_not_skipped() {
        for (variables, config, want) in [
            ("AWS_ACCESS_KEY_ID=a", "", "only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"),
            ("", "[default]\naws_access_key_id=a", "only one of aws_access_key_id"),
            ("AWS_PROFILE=typo", "[default]\nregion=r", "\"typo\" is not in the config"),
            ("AWS_WEB_IDENTITY_TOKEN_FILE=t", "", "AWS_ROLE_ARN is not"),
            ("", "[default]\nrole_arn=R", "needs either source_profile or credential_source"),
            ("", "[default]\nrole_arn=R\nsource_profile=gone", "provides no credentials"),
            ("", "[default]\nrole_arn=R\nsource_profile=default", "cycle"),
            ("AWS_EC2_METADATA_DISABLED=true", "", "no AWS credentials found"),
        ] {
            let found = selected(variables, config);
            assert!(found.starts_with("error") && found.contains(want), "{variables} {config}: {found}");
        }
    }
}
