//! AWS's settings, without a network: nothing here has an HTTP client.

use reqsign_core::{Context, ProvideCredential};

use super::super::address::take_apart;
use super::*;

fn locate(url: &str, variables: &str, config: &str) -> Result<Location, String> {
    let (env, profiles) = (Environment::parse(variables), Profiles::of_config(config));
    Settings { env: &env, profile: profiles.profile("default") }.locate(&take_apart("s3", url).unwrap(), true)
}

#[test]
fn the_most_specific_endpoint_wins() {
    let general = "[default]\nendpoint_url = http://profile\n";
    let services =
        format!("{general}services = own\n[services own]\ns3 =\n  endpoint_url = http://services\n");
    let both = "AWS_ENDPOINT_URL=http://all AWS_ENDPOINT_URL_S3=http://s3/";
    for (url, variables, config, want) in [
        ("b?endpoint=http://url", both, &*services, "http://url"),
        ("b", both, &services, "http://s3"),
        ("b", "AWS_ENDPOINT_URL=http://all", &services, "http://all"),
        ("b", "AWS_S3_ENDPOINT=host:9000", "", "https://host:9000"),
        ("b", "", &services, "http://services"),
        ("b", "", general, "http://profile"),
        ("b?region=r", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", general, "https://s3.r.amazonaws.com"),
        ("b?region=r", "AWS_USE_FIPS_ENDPOINT=true", "", "https://s3-fips.r.amazonaws.com"),
        ("b?region=r", "AWS_USE_DUALSTACK_ENDPOINT=true", "", "https://s3.dualstack.r.amazonaws.com"),
        ("b?region=cn-north-1", "", "", "https://s3.cn-north-1.amazonaws.com.cn"),
        ("b?region=eusc-de-east-1", "", "", "https://s3.eusc-de-east-1.amazonaws.eu"),
        ("b?region=us-gov-west-1", "", "", "https://s3.us-gov-west-1.amazonaws.com"),
        ("b?region=us-iso-east-1", "", "", "https://s3.us-iso-east-1.c2s.ic.gov"),
        ("b?region=us-isob-east-1", "", "", "https://s3.us-isob-east-1.sc2s.sgov.gov"),
    ] {
        assert_eq!(locate(url, variables, config).unwrap().endpoint, want, "{url} {variables}");
    }
    let error = locate("b", "AWS_ENDPOINT_URL_S3=http://id:SECRET@host", "").unwrap_err();
    assert!(error.contains("AWS_ENDPOINT_URL_S3") && !error.contains("SECRET"), "{error}");
}

#[test]
fn region_and_style_come_from_the_profile_unless_they_are_given() {
    let config = "[default]\nregion = of-profile\ns3 =\n  addressing_style = virtual\n";
    let want = |region: &str, is_virtual| {
        Ok(Location {
            endpoint: format!("https://s3.{region}.amazonaws.com"),
            region: region.into(),
            is_virtual,
        })
    };
    assert_eq!(locate("b", "", config), want("of-profile", true));
    assert_eq!(locate("b?style=path", "AWS_DEFAULT_REGION=r", config), want("r", false));
    assert!(locate("b", "", "").unwrap_err().contains("the region is missing"));
}

/// Denies every request, and names its URL and the key that signed it.
#[derive(Debug)]
struct Denying;

impl HttpSend for Denying {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let signed = request.headers().get("authorization").map_or("", |value| value.to_str().unwrap());
        let signed = signed.split('/').next().unwrap();
        Err(Error::permission_denied(format!("{} denies {signed}", request.uri().host().unwrap())))
    }
}

#[tokio::test]
async fn a_role_is_assumed_at_the_configured_endpoint_and_its_failure_is_reported() {
    let config = tempfile::NamedTempFile::new().unwrap();
    let save = |key: &str| {
        let role = "[default]\nrole_arn = arn:aws:iam::123456789012:role/log\nsource_profile = base";
        let base = format!("[profile base]\naws_access_key_id = {key}\naws_secret_access_key = secret");
        std::fs::write(&config, format!("{role}\n{base}\n")).unwrap();
    };
    save("BASE");
    let env = Environment::parse(&format!("AWS_CONFIG_FILE={}", config.path().display()));
    let sts = Sts { clients: Denying, endpoint: Some("https://own".to_owned()) };
    let (profiles, context) = (Profiles::load(&env).unwrap(), Context::new().with_http_send(sts));
    let source = Selector { env: &env, region: REGION }.select(profiles.profile("default"), false).unwrap();
    let error = source.provide_credential(&context).await.unwrap_err().to_string();
    assert!(error.contains("role/log") && error.contains("own denies") && error.contains("=BASE"), "{error}");
    save("ROTATED");
    let error = source.provide_credential(&context).await.unwrap_err().to_string();
    assert!(error.contains("=ROTATED"), "the source profile is read again: {error}");
}

#[tokio::test]
async fn a_web_identity_uses_the_sts_of_its_region() {
    let (token, profiles) = (tempfile::NamedTempFile::new().unwrap(), Profiles::default());
    std::fs::write(&token, "dummy").unwrap();
    let path = token.path().display();
    let env = Environment::parse(&format!("AWS_ROLE_ARN=r AWS_WEB_IDENTITY_TOKEN_FILE={path}"));
    for (region, host) in [
        ("eu-west-1", "sts.eu-west-1.amazonaws.com"),
        ("us-gov-west-1", "sts.us-gov-west-1.amazonaws.com"),
        ("cn-north-1", "sts.cn-north-1.amazonaws.com.cn"),
        ("eusc-de-east-1", "sts.eusc-de-east-1.amazonaws.eu"),
    ] {
        let source = Selector { env: &env, region }.select(profiles.profile("default"), false).unwrap();
        for (endpoint, host) in [(None, host), (Some("https://own".to_owned()), "own")] {
            let context = context(&env, Sts { clients: Denying, endpoint });
            let error = source.fetch(&context).await.unwrap_err().to_string();
            assert!(error.contains(&format!("{host} denies")), "{error}");
        }
    }
}

/// Creates an S3 Express session for the key `NEW` only.
#[derive(Debug)]
struct Express;

impl HttpSend for Express {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        if !request.headers()["authorization"].to_str().unwrap().contains("=NEW/") {
            return Ok(Response::builder().status(403).body(Bytes::new()).unwrap());
        }
        let expiry = (Timestamp::now() + std::time::Duration::from_secs(300)).format_rfc3339_zulu();
        Ok(Response::new(Bytes::from(format!(
            "<CreateSessionResult><Credentials><AccessKeyId>SESSION</AccessKeyId>\
             <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>{expiry}</Expiration></Credentials></CreateSessionResult>"
        ))))
    }
}

#[tokio::test]
async fn keys_that_s3_express_refuses_are_read_again() {
    let config = tempfile::NamedTempFile::new().unwrap();
    let save = |key: &str| {
        std::fs::write(&config, format!("[default]\naws_access_key_id={key}\naws_secret_access_key=s"))
            .unwrap();
    };
    save("OLD");
    let env = Environment::parse(&format!("AWS_CONFIG_FILE={}", config.path().display()));
    let (profiles, context) = (Profiles::load(&env).unwrap(), Context::new().with_http_send(Express));
    let source = Selector { env: &env, region: REGION }.select(profiles.profile("default"), false).unwrap();
    let keys = Cache::new(source, context.clone());
    keys.current().await.unwrap();
    save("NEW");
    let sessions = Sessions { bucket: "b--use1-az4--x-s3".to_owned(), region: REGION.to_owned(), keys };
    assert_eq!(sessions.provide_credential(&context).await.unwrap().unwrap().access_key_id, "SESSION");
}
