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
        ("b?endpoint=http://url", both, &*services, Some("http://url")),
        ("b", both, &services, Some("http://s3")),
        ("b", "AWS_ENDPOINT_URL=http://all", &services, Some("http://all")),
        ("b", "AWS_S3_ENDPOINT=host:9000", "", Some("https://host:9000")),
        ("b", "", &services, Some("http://services")),
        ("b", "", general, Some("http://profile")),
        ("b?region=r", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", general, None),
        ("b?region=r", "AWS_USE_FIPS_ENDPOINT=true", "", Some("https://s3-fips.r.amazonaws.com")),
        ("b?region=r", "AWS_USE_DUALSTACK_ENDPOINT=true", "", Some("https://s3.dualstack.r.amazonaws.com")),
        ("b?region=cn-north-1", "", "", Some("https://s3.cn-north-1.amazonaws.com.cn")),
    ] {
        assert_eq!(locate(url, variables, config).unwrap().endpoint.as_deref(), want, "{url} {variables}");
    }
    let error = locate("b", "AWS_ENDPOINT_URL_S3=http://id:SECRET@host", "").unwrap_err();
    assert!(error.contains("AWS_ENDPOINT_URL_S3") && !error.contains("SECRET"), "{error}");
}

#[test]
fn region_and_style_come_from_the_profile_unless_they_are_given() {
    let config = "[default]\nregion = of-profile\ns3 =\n  addressing_style = virtual\n";
    let want = |region: &str, is_virtual| Ok(Location { endpoint: None, region: region.into(), is_virtual });
    assert_eq!(locate("b", "", config), want("of-profile", true));
    assert_eq!(locate("b?style=path", "AWS_DEFAULT_REGION=r", config), want("r", false));
    assert!(locate("b", "", "").unwrap_err().contains("the region is missing"));
}

/// Denies every request, and names its URL and the key that signed it.
#[derive(Debug)]
struct Denying;

impl HttpSend for Denying {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let signed = request.headers()["authorization"].to_str().unwrap().split('/').next().unwrap();
        Err(Error::permission_denied(format!("{} denies {signed}", request.uri().host().unwrap())))
    }
}

#[tokio::test]
async fn a_role_is_assumed_at_the_configured_endpoint_and_its_failure_is_reported() {
    let profiles = Profiles::of_config(
        "[default]\nrole_arn = arn:aws:iam::123456789012:role/log\nsource_profile = base\n\
         [profile base]\naws_access_key_id = BASE\naws_secret_access_key = secret\n",
    );
    let sts = Sts { clients: Denying, endpoint: Some("https://own".to_owned()) };
    let (env, context) = (Environment::parse(""), Context::new().with_http_send(sts));
    let selector = Selector { env: &env, region: REGION, context: &context };
    let source = selector.select(profiles.profile("default"), false).unwrap();
    let error = source.provide_credential(&context).await.unwrap_err().to_string();
    assert!(error.contains("role/log") && error.contains("own denies") && error.contains("=BASE"), "{error}");
}
