//! Tokens: which clients are let in, and what a backend learns.

use std::fs;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::support::{
    Backend, Client, Sidecar, Site, in_time,
    issuer::{Key, claims, set},
};

/// Clients that are known by tokens of a key set, and by nothing else.
fn authentication(jwks: Value, more: Value) -> Value {
    let mut jwt = json!({"issuer": "https://issuer.test", "audiences": ["app", "other"], "jwks": jwks});
    let mut settings = json!({});
    for (name, value) in more.as_object().unwrap() {
        let into = if name == "allow" { &mut settings } else { &mut jwt };
        into[name] = value.clone();
    }
    settings["jwt"] = jwt;
    json!({"authentication": settings, "accessLog": {}})
}

/// A listener for them.
pub(crate) async fn guarded(jwks: Value, more: Value, backend: &Backend) -> Sidecar {
    let site = Site::new("primary", &[backend.address]);
    let sidecar = Sidecar::with_config(authentication(jwks, more), vec![site]);
    sidecar.ready().await;
    sidecar
}

/// A key set in a file.
pub(crate) fn file(keys: &[Value]) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(file.path(), set(keys)).unwrap();
    file
}

pub(crate) async fn get(client: &mut Client, fields: &str) -> u16 {
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n")).await;
    client.receive().await.unwrap().status()
}

pub(crate) async fn get_with(client: &mut Client, token: &str) -> u16 {
    get(client, &format!("Authorization: Bearer {token}\r\n")).await
}

pub(crate) fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

#[tokio::test]
async fn a_token_lets_in_the_client_that_its_issuer_signed_it_for() {
    let (rsa, ec, ed) = (Key::rs256(), Key::es256(), Key::eddsa());
    let file = file(&[rsa.jwk("r"), ec.jwk("e"), ed.jwk("d")]);
    let backend = Backend::named("a").await;
    let sidecar = guarded(json!({"file": file.path()}), json!({"leeway": "30s"}), &backend).await;
    let mut client = sidecar.client().await;
    for (key, id) in [(&rsa, "r"), (&ec, "e"), (&ed, "d")] {
        let token = key.token(id, &claims(json!({})));
        assert_eq!(get_with(&mut client, &token).await, 200, "{id}");
        assert_eq!(get_with(&mut client, &token).await, 200, "{id} again");
        assert_eq!(get_with(&mut client, &key.token("?", &claims(json!({})))).await, 401, "{id} unknown");
    }
    let sign = |more: Value| ec.token("e", &claims(more));
    for (more, expected) in [
        (json!({"aud": ["x", "other"]}), 200),
        (json!({"exp": now() - 10}), 200),
        (json!({"exp": now() - 100}), 401),
        (json!({"exp": null}), 401),
        (json!({"exp": "tomorrow"}), 401),
        (json!({"nbf": now() + 10}), 200),
        (json!({"nbf": now() + 100}), 401),
        (json!({"iss": "https://issuer.test/"}), 401),
        (json!({"iss": null}), 401),
        (json!({"iss": ["https://issuer.test", 1]}), 401),
        (json!({"aud": "another"}), 401),
        (json!({"aud": null}), 401),
        (json!({"aud": ["app", 1]}), 401),
    ] {
        assert_eq!(get_with(&mut client, &sign(more.clone())).await, expected, "{more}");
    }
}

/// Asks on one connection, which is always served by the same thread, until this is the status.
async fn turns(client: &mut Client, token: &str, status: u16) {
    in_time("another status", async {
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(20));
        while get_with(client, token).await != status {
            tick.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_token_that_was_good_a_moment_ago_is_not_when_it_has_expired() {
    let key = Key::es256();
    let file = file(&[key.jwk("e")]);
    let backend = Backend::named("a").await;
    let sidecar = guarded(json!({"file": file.path()}), json!({"leeway": "0s"}), &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({"exp": now() + 2})));
    assert_eq!(get_with(&mut client, &token).await, 200);
    turns(&mut client, &token, 401).await;
}

#[tokio::test]
async fn new_rules_count_for_tokens_that_are_known_already() {
    let key = Key::es256();
    let file = file(&[key.jwk("e")]);
    let backend = Backend::named("a").await;
    let allowing = |name: &str| (json!({"file": file.path()}), json!({"allow": [{"names": [name]}]}));
    let (jwks, more) = allowing("spark");
    let mut sidecar = guarded(jwks, more, &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({})));
    for (name, status) in [("spark", 200), ("ci", 403), ("sp*", 200)] {
        let (jwks, more) = allowing(name);
        sidecar.take(authentication(jwks, more));
        turns(&mut client, &token, status).await;
    }
}

#[tokio::test]
async fn no_forged_token_lets_anyone_in() {
    let (rsa, ec, ed, other) = (Key::rs256(), Key::es256(), Key::eddsa(), Key::es256());
    let file = file(&[rsa.jwk("r"), ec.jwk("e")]);
    let backend = Backend::named("a").await;
    let sidecar =
        guarded(json!({"file": file.path()}), json!({"algorithms": ["RS256", "ES256"]}), &backend).await;
    let mut client = sidecar.client().await;
    let claims = claims(json!({}));
    let good = ec.token("e", &claims);
    let (head, rest) = good.split_once('.').unwrap();
    let (body, signature) = rest.split_once('.').unwrap();
    let none = ec.signed(&json!({"alg": "none", "kid": "e"}), &claims);
    let tokens = [
        ("another's key", other.token("e", &claims)),
        ("another kind of key", ed.token("e", &claims)),
        ("the key of another name", ec.token("r", &claims)),
        ("no signature", format!("{head}.{body}.")),
        ("no algorithm", none.clone()),
        ("no algorithm and no signature", format!("{}.", none.rsplit_once('.').unwrap().0)),
        ("a secret that is public", ec.signed(&json!({"alg": "HS256", "kid": "e"}), &claims)),
        ("an algorithm that the key is not for", ec.signed(&json!({"alg": "RS256", "kid": "r"}), &claims)),
        ("something critical", ec.signed(&json!({"alg": "ES256", "kid": "e", "crit": ["b64"]}), &claims)),
        ("its own key", other.signed(&json!({"alg": "ES256", "jwk": other.jwk("e")}), &claims)),
        ("another body", format!("{head}.{}.{signature}", &head)),
        ("nothing", String::new()),
        ("too much", "a".repeat(20_000)),
    ];
    for (what, token) in &tokens {
        assert_eq!(get_with(&mut client, token).await, 401, "{what}");
    }
    for fields in [
        String::new(),
        format!("Authorization: {good}\r\n"),
        format!("Authorization: Basic {good}\r\n"),
        format!("X-Token: {good}\r\n"),
        format!("Authorization: Bearer {good}\r\nAuthorization: Bearer {good}\r\n"),
    ] {
        assert_eq!(get(&mut client, &fields).await, 401, "{fields}");
    }
    assert_eq!(backend.requests().len(), 0);
    assert_eq!(get_with(&mut client, &good).await, 200);
    let log = sidecar.output.lines(tokens.len() + 6).await.join("\n");
    assert!(!log.contains(head) && !log.contains(signature), "{log}");
}

#[tokio::test]
async fn a_client_without_a_good_token_learns_what_is_wrong() {
    let key = Key::es256();
    let file = file(&[key.jwk("e")]);
    let backend = Backend::named("a").await;
    let allow = json!([{"claims": [{"claim": "scope", "values": ["write"]}]}]);
    let sidecar = guarded(json!({"file": file.path()}), json!({"allow": allow}), &backend).await;
    let mut client = sidecar.client().await;
    let plain = client.get("/").await;
    assert_eq!(plain.status(), 401);
    assert_eq!(plain.header("www-authenticate"), Some("Bearer realm=\"sidecar\""));
    let mut send = async |token: String| {
        client.send(format!("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: bearer {token}\r\n\r\n")).await;
        client.receive().await.unwrap()
    };
    let old = send(key.token("e", &claims(json!({"exp": now() - 999})))).await;
    let expected = "Bearer realm=\"sidecar\", error=\"invalid_token\", error_description=\"it has expired\"";
    assert_eq!((old.status(), old.header("www-authenticate")), (401, Some(expected)));
    let reader = send(key.token("e", &claims(json!({"scope": "read"})))).await;
    let expected = "Bearer realm=\"sidecar\", error=\"insufficient_scope\"";
    assert_eq!((reader.status(), reader.header("www-authenticate")), (403, Some(expected)));
    let writer = send(key.token("e", &claims(json!({"scope": "read write"})))).await;
    assert_eq!(writer.status(), 200);
}

#[tokio::test]
async fn rules_ask_for_names_and_claims() {
    let key = Key::eddsa();
    let file = file(&[key.jwk("d")]);
    let backend = Backend::named("a").await;
    let allow = json!([
        {"names": ["spark", "job-*"], "claims": [{"claim": "realm.roles", "values": ["data", "all-*"]}]},
        {"claims": [{"claim": "admin", "values": ["true"]}, {"claim": "level", "values": ["3"]}]},
    ]);
    let sidecar = guarded(json!({"file": file.path()}), json!({"allow": allow}), &backend).await;
    let mut client = sidecar.client().await;
    for (more, expected) in [
        (json!({"realm": {"roles": ["x", "data"]}}), 200),
        (json!({"realm": {"roles": "all-things"}, "sub": "job-7"}), 200),
        (json!({"realm": {"roles": ["data"]}, "sub": "ci"}), 403),
        (json!({"realm": {"roles": ["database"]}}), 403),
        (json!({}), 403),
        (json!({"sub": "ci", "admin": true, "level": 3}), 200),
        (json!({"sub": "ci", "admin": true}), 403),
        (json!({"sub": "ci", "admin": false, "level": 3}), 403),
    ] {
        let token = key.token("d", &claims(more.clone()));
        for time in ["first", "second"] {
            assert_eq!(get_with(&mut client, &token).await, expected, "{more}, the {time} time");
        }
    }
}

#[tokio::test]
async fn a_backend_gets_claims_only_from_the_sidecar() {
    let key = Key::es256();
    let file = file(&[key.jwk("e")]);
    let backend = Backend::named("a").await;
    let headers = json!([
        {"claim": "sub", "header": "X-User"}, {"claim": "groups", "header": "X-Groups"}, {"claim": "bad", "header": "X-Bad"},
    ]);
    let more = json!({"claimHeaders": headers, "forward": false});
    let sidecar = guarded(json!({"file": file.path()}), more, &backend).await;
    let mut client = sidecar.client().await;
    let token = key.token("e", &claims(json!({"groups": ["a", "b"], "bad": "x\r\nX-User: root"})));
    let forged = "x-user: root\r\nX-GROUPS: admin\r\nX-Bad: y\r\nX-Other: z\r\n";
    for _ in 0..2 {
        assert_eq!(get(&mut client, &format!("{forged}Authorization: Bearer {token}\r\n")).await, 200);
    }
    for request in backend.requests() {
        let escaped = "x-bad: x%0D%0AX-User: root";
        assert_eq!(request.headers, ["host: a", "x-other: z", "x-user: spark", "x-groups: a,b", escaped]);
    }
}

#[tokio::test]
async fn forwards_groups_of_large_token() {
    let key = Key::es256();
    let file = file(&[key.jwk("e")]);
    let backend = Backend::named("a").await;
    let more = json!({"claimHeaders": [{"claim": "groups", "header": "X-Groups"}]});
    let sidecar = guarded(json!({"file": file.path()}), more, &backend).await;
    let groups: Vec<_> = (0..400).map(|number| format!("{number:036}")).collect();
    let token = key.token("e", &claims(json!({ "groups": groups })));
    assert_eq!(get_with(&mut sidecar.client().await, &token).await, 200);
    assert_eq!(backend.requests()[0].header("x-groups"), Some(&*groups.join(",")));
}
