//! Tests the conversion of oauth2-proxy settings to configurations.

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser};
use serde_json::{Value, json};

use super::{
    arguments::LoginArgs,
    collect_warnings,
    config::{admin_address, build_config},
    secrets::SecretPaths,
    settings::merge_into_flags,
    unsupported::UnsupportedFlag,
};

#[derive(Debug, Parser)]
struct TestCli {
    #[command(flatten)]
    login: LoginArgs,
}

fn parse(flags: &str, variables: &[(&str, &str)], file: Option<&str>) -> Result<LoginArgs, String> {
    let variables = variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let flags = flags.split_whitespace().map(OsString::from).collect();
    let flags = merge_into_flags(flags, &TestCli::command(), variables, file)?;
    let matches = TestCli::command().try_get_matches_from([OsString::from("login")].into_iter().chain(flags));
    let program = matches.and_then(|matches| TestCli::from_arg_matches(&matches));
    Ok(program.map_err(|error| error.to_string())?.login)
}

/// Returns the listener that these settings produce, as JSON, or the error message.
fn build_listener(flags: &str, variables: &[(&str, &str)], file: Option<&str>) -> Result<Value, String> {
    let config = build_config(&parse(flags, variables, file)?, &SecretPaths::default(), None)?;
    Ok(serde_json::to_value(&config.http[0]).unwrap())
}

fn proxy_settings(listener: &Value) -> &Value {
    &listener["authentication"]["oidc"]["oauth2Proxy"]
}

const REQUIRED_FLAGS: &str = "--upstream=http://127.0.0.1:8080/ --client-id=a --client-secret=b --cookie-secret=0123456789abcdef \
                      --email-domain=* --provider=oidc --oidc-issuer-url=https://login.example.com";

#[test]
fn converts_common_oauth2_proxy_settings() {
    let variables = [
        ("OAUTH2_PROXY_UPSTREAMS", "http://127.0.0.1:8080/"),
        ("OAUTH2_PROXY_PROVIDER", "keycloak-oidc"),
        ("OAUTH2_PROXY_OIDC_ISSUER_URL", "https://login.example.com/realms/a"),
        ("OAUTH2_PROXY_CLIENT_ID", "app"),
        ("OAUTH2_PROXY_CLIENT_SECRET", "secret"),
        ("OAUTH2_PROXY_COOKIE_SECRET", "0123456789abcdef"),
        ("OAUTH2_PROXY_EMAIL_DOMAINS", "example.com,.example.org"),
        ("OAUTH2_PROXY_REDIRECT_URL", ""),
        ("OAUTH2_PROXY_COOKIE_SECURE", "true"),
        ("PATH", "/bin"),
    ];
    let file = "http_address = \"0.0.0.0:4180\"\nreverse_proxy = true\nskip_auth_routes = [\"GET=^/health$\", \"/assets/\"]\n\
                cookie_refresh = \"1h\"\ncookie_expire = \"12h\"\nprovider = \"google\"\nskip_provider_button = true\n";
    let listener = build_listener(
        "--cookie-expire=24h --set-xauthrequest --cookie-samesite lax --pass-access-token",
        &variables,
        Some(file),
    )
    .unwrap();
    assert_eq!((&listener["address"], &listener["port"]), (&json!("0.0.0.0"), &json!(4180)));
    assert_eq!(listener["trustedProxies"].as_array().unwrap().len(), 7);
    let authentication = &listener["authentication"];
    let oidc = &authentication["oidc"];
    assert_eq!(oidc["issuer"], "https://login.example.com/realms/a");
    assert_eq!((&oidc["sessionLifetime"], &oidc["refresh"]), (&json!("24h"), &json!("1h")));
    assert_eq!(oidc["forwardAccessToken"], true);
    let proxy = proxy_settings(&listener);
    assert_eq!(proxy["allowedEmails"], json!({"domains": ["example.com", ".example.org"]}));
    assert_eq!(
        proxy["skipRoutes"],
        json!([{"method": "GET", "pattern": "^/health$"}, {"pattern": "/assets/"}])
    );
}

#[test]
fn routes_multiple_upstreams_by_path() {
    let listener =
        build_listener(&format!("{REQUIRED_FLAGS} --upstream=https://api.example.com/v1/"), &[], None)
            .unwrap();
    let routes = listener["routes"].as_array().unwrap();
    let paths: Vec<_> = routes.iter().map(|route| route["matches"][0]["path"]["value"].clone()).collect();
    assert_eq!(paths, [Value::Null, json!("/v1/")]);
    assert!(listener["sites"][1]["tls"].is_object() && proxy_settings(&listener)["allowedEmails"].is_null());
}

#[test]
fn static_upstream_has_status_but_no_site() {
    let status = |upstream: &str| {
        let listener =
            build_listener(&REQUIRED_FLAGS.replace("http://127.0.0.1:8080/", upstream), &[], None)?;
        Ok((listener["sites"].clone(), listener["authentication"]["oidc"]["oauth2Proxy"]["status"].clone()))
    };
    assert_eq!(status("static://202"), Ok((Value::Null, json!(202))));
    assert_eq!(status("file:///dev/null"), Ok((Value::Null, json!(404))));
    assert_eq!(status("static://202,http://127.0.0.1:8080/").map(|(_, status)| status), Ok(Value::Null));
    assert!(status("static://99").is_err_and(|error: String| error.contains("static://202")));
}

#[test]
fn flags_reach_configuration() {
    const OIDC: &str = "/authentication/oidc";
    const PROXY: &str = "/authentication/oidc/oauth2Proxy";
    for (flags, parent, field, expected) in [
        (
            "--whitelist-domain=.example.com,a.test",
            OIDC,
            "redirectHosts",
            json!(["*.example.com", "example.com", "a.test"]),
        ),
        ("--allowed-group=staff", OIDC, "scopes", json!(["openid", "email", "profile", "groups"])),
        ("--allowed-group=staff --scope=openid", OIDC, "scopes", json!(["openid"])),
        (
            "--prompt=login --approval-prompt=auto",
            OIDC,
            "authorizationParameters",
            json!([{"name": "prompt", "value": "login"}]),
        ),
        ("--cookie-expire=720h", OIDC, "sessionLifetime", json!("720h")),
        ("--cookie-expire=0", PROXY, "cookies/transient", json!(true)),
        ("--cookie-samesite=strict", PROXY, "cookies/loginSameSite", json!("Strict")),
        ("--cookie-domain=.a.test,b.test:80", PROXY, "cookies/domains", json!(["a.test"])),
        (
            "--skip-auth-route=get!=^/a",
            PROXY,
            "skipRoutes",
            json!([{"method": "GET", "pattern": "^/a", "negate": true}]),
        ),
        ("--skip-auth-route=^/a=b", PROXY, "skipRoutes", json!([{"pattern": "^/a=b"}])),
        ("--pass-host-header=false", "/sites/0", "host", json!("127.0.0.1:8080")),
        ("--upstream-timeout=1h", "/timeouts", "idle", json!("1h")),
        ("--http-address=:1 -http-address :2", "", "port", json!(2)),
        ("--http-address=unix:///run/a.sock", "", "address", json!("unix:/run/a.sock")),
    ] {
        let listener = build_listener(&format!("{REQUIRED_FLAGS} {flags}"), &[], None).unwrap();
        assert_eq!(listener.pointer(&format!("{parent}/{field}")), Some(&expected), "{flags}");
    }
}

#[test]
fn accepts_helm_chart_settings() {
    let variables = [
        ("OAUTH2_PROXY_CLIENT_ID", "a"),
        ("OAUTH2_PROXY_CLIENT_SECRET", "b"),
        ("OAUTH2_PROXY_COOKIE_SECRET", "0123456789abcdef"),
        ("OAUTH2_PROXY_SERVICE_HOST", "10.96.0.7"),
        ("OAUTH2_PROXY_SERVICE_PORT_METRICS", "44180"),
        ("OAUTH2_PROXY_PORT", "tcp://10.96.0.7:80"),
        ("OAUTH2_PROXY_USERS_PORT_80_TCP_ADDR", "10.96.0.8"),
    ];
    let flags = "--http-address=0.0.0.0:4180 --https-address=0.0.0.0:4443 --metrics-address=0.0.0.0:44180";
    let file = "email_domains = [ \"*\" ]\nupstreams = [ \"file:///dev/null\" ]";
    let arguments = parse(flags, &variables, Some(file)).unwrap();
    assert!(build_config(&arguments, &SecretPaths::default(), None).is_ok());
    assert_eq!(admin_address(&arguments).unwrap().to_string(), "0.0.0.0:44180");
    assert_eq!(collect_warnings(&arguments), Vec::<String>::new());
}

#[test]
fn ignored_setting_warns_once() {
    let flags = format!("{REQUIRED_FLAGS} --flush-interval 1s --encode-state --redis-password=hunter2");
    let variables = [("OAUTH2_PROXY_FLUSH_INTERVAL", "2s"), ("OAUTH2_PROXY_VERSION", "7")];
    let file = "flush_interval = \"3s\"\nsession_store_type = \"cookie\"\ntls_cipher_suites = [\"a\", \"b\"]";
    let warnings = collect_warnings(&parse(&flags, &variables, Some(file)).unwrap());
    let names: Vec<_> = warnings.iter().filter_map(|warning| warning.split([' ', ':']).nth(1)).collect();
    let expected = "--encode-state --flush-interval --tls-cipher-suite OAUTH2_PROXY_VERSION --redis-password";
    assert_eq!(names.join(" "), expected);
    assert!(!warnings.concat().contains("hunter2"));
}

#[test]
fn google_switches_accept_separate_value() {
    for (value, expected) in [("true", true), ("false", false), ("", true)] {
        let flags = format!(
            "--google-use-organization-id {value} --google-use-application-default-credentials {value} {REQUIRED_FLAGS}"
        );
        let arguments = parse(&flags, &[], None).unwrap();
        assert_eq!(arguments.google_use_organization_id, expected, "{value}");
        assert_eq!(arguments.google_use_application_default_credentials, expected, "{value}");
    }
}

#[test]
fn no_flag_is_classified_twice() {
    let command = TestCli::command();
    let supported = command.get_arguments().filter_map(|arg| arg.get_long());
    let mut names: Vec<_> = supported.chain(UnsupportedFlag::all().map(|flag| flag.name)).collect();
    names.sort_unstable();
    assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
}

#[test]
fn redirect_url_defaults_to_callback_path() {
    for (flag, expected) in [
        ("https://app.example.com", "https://app.example.com/oauth2/callback"),
        ("https://app.example.com:8443/back", "https://app.example.com:8443/back"),
        ("https://app/login/app", "https://app/login/app"),
    ] {
        let listener = build_listener(&format!("{REQUIRED_FLAGS} --redirect-url={flag}"), &[], None).unwrap();
        assert_eq!(listener["authentication"]["oidc"]["redirectUrl"], expected);
    }
}

#[test]
fn redirect_hosts_accept_ports() {
    let flags = "--whitelist-domain=.Example.com:8443,localhost:*";
    let listener = build_listener(&format!("{REQUIRED_FLAGS} {flags}"), &[], None).unwrap();
    let hosts = &listener["authentication"]["oidc"]["redirectHosts"];
    assert_eq!(*hosts, json!(["*.example.com:8443", "example.com:8443", "localhost:*"]));
}

#[test]
fn accepts_custom_cookie_names() {
    for (flag, name) in [
        ("", Value::Null),
        ("--cookie-name=_oauth2_proxy", Value::Null),
        ("--cookie-name=__Host-_oauth2_proxy", Value::Null),
        ("--cookie-name=__Secure-grafana", json!("grafana")),
        ("--cookie-name=_wiki.session", json!("_wiki.session")),
    ] {
        let listener = build_listener(&format!("{REQUIRED_FLAGS} {flag}"), &[], None).unwrap();
        assert_eq!(listener["authentication"]["oidc"]["oauth2Proxy"]["cookieName"], name, "{flag}");
    }
}

#[test]
fn rejects_unsupported_or_invalid_settings() {
    for (flags, variables, file, expected) in [
        ("", vec![("OAUTH2_PROXY_ALLOWED_GROUP", "admin")], None, "OAUTH2_PROXY_ALLOWED_GROUP"),
        ("", vec![], Some("github_orgs = \"a\""), "no setting github_orgs"),
        ("", vec![], Some("a = "), "invalid TOML"),
        ("", vec![], Some("oidc_public_key_files = [\"a\"]"), "use --oidc-jwks-url"),
        ("--signature-key=sha1:a", vec![], None, "use --pass-authorization-header"),
        ("--skip-auth-strip-headers=false", vec![], None, "could claim an identity"),
        ("--skip-oidc-discovery", vec![], None, "--login-url: required"),
        ("--provider=google --google-group=a", vec![], None, "--google-admin-email"),
        (
            "--provider=google --google-use-application-default-credentials",
            vec![],
            None,
            "--google-admin-email",
        ),
        (
            "--provider=google --google-use-application-default-credentials --google-service-account-json=a",
            vec![],
            None,
            "set only one",
        ),
        ("--auth-request-response-mode=form_post", vec![], None, "use query"),
        ("--github-org=a", vec![], None, "--github-org: restricts access only with --provider=github"),
        ("--allowed-role=a", vec![], None, "only with --provider=keycloak-oidc"),
        ("--redis-connection-url=redis://a", vec![], None, "--session-store-type: required"),
        ("--session-store-type=Redis", vec![], None, "--session-store-type"),
        ("--redis-use-cluster=maybe", vec![], None, "--redis-use-cluster"),
        ("", vec![("OAUTH2_PROXY_SESSION_STORE", "redis")], None, "OAUTH2_PROXY_SESSION_STORE"),
        ("", vec![], Some("session_store_type = [\"redis\", \"a\"]"), "supports only one value"),
        ("--cookie-name=a;b", vec![], None, "--cookie-name"),
        ("--http-address=a", vec![], None, "--http-address"),
        ("--upstream=file://a/b", vec![], None, "--upstream"),
        ("--reverse-proxy --trusted-proxy-ip=a", vec![], None, "--trusted-proxy-ip"),
    ] {
        let error = build_listener(&format!("{REQUIRED_FLAGS} {flags}"), &variables, file).unwrap_err();
        assert!(error.contains(expected), "{flags}: {error}");
    }
    let without_domain = REQUIRED_FLAGS.replace("--email-domain=*", "");
    assert!(build_listener(&without_domain, &[], None).unwrap_err().contains("--email-domain"));
}

#[test]
fn keeps_commas_within_list_items() {
    let expected = json!(["Sales, EMEA", "CN=Admins,OU=Berlin"]);
    let list = r#""Sales, EMEA",CN=Admins,OU=Berlin"#;
    let array = r#"allowed_groups = ["Sales, EMEA", "CN=Admins,OU=Berlin"]"#;
    let string = format!("allowed_groups = '{list}'");
    for listener in [
        build_listener(REQUIRED_FLAGS, &[], Some(array)),
        build_listener(REQUIRED_FLAGS, &[], Some(&string)),
        build_listener(REQUIRED_FLAGS, &[("OAUTH2_PROXY_ALLOWED_GROUPS", list)], None),
    ] {
        assert_eq!(proxy_settings(&listener.unwrap())["allowedGroups"], expected);
    }
    let flags = format!(r#"{REQUIRED_FLAGS} --allowed-group "a,b",c --allowed-group=d,"e,f""#);
    let listener = build_listener(&flags, &[], None).unwrap();
    assert_eq!(proxy_settings(&listener)["allowedGroups"], json!(["a,b", "c", "d", "e,f"]));
}

#[test]
fn empty_route_makes_nothing_public() {
    for (flag, file, rules) in [
        ("", Some("skip_auth_routes = []"), 0),
        ("--skip-auth-route=", None, 0),
        ("--skip-auth-route=^/health$,", None, 1),
    ] {
        let listener = build_listener(&format!("{REQUIRED_FLAGS} {flag}"), &[], file).unwrap();
        assert_eq!(proxy_settings(&listener)["skipRoutes"].as_array().map_or(0, Vec::len), rules, "{flag}");
    }
}

#[test]
fn empty_array_leaves_setting_unset() {
    let file = "allowed_groups = []\nwhitelist_domains = []\ncookie_domains = []";
    assert_eq!(build_listener(REQUIRED_FLAGS, &[], Some(file)), build_listener(REQUIRED_FLAGS, &[], None));
}

#[test]
fn rejects_malformed_lists() {
    let error = build_listener(&format!("{REQUIRED_FLAGS} --allowed-group=\"a,b"), &[], None).unwrap_err();
    assert!(error.starts_with("--allowed-group: a quoted item"), "{error}");
    let error = build_listener(REQUIRED_FLAGS, &[], Some(r#"cookie_name = ["a", "b"]"#)).unwrap_err();
    assert!(error.contains("cookie_name supports only one value"), "{error}");
}
