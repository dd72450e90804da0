//! The faults, by the part that they affect. To add one, write its row here and list it in `mod.rs`.

use crds::{
    diagnosis::{
        Code::*,
        Outcome::{Abandoned, ClientError, Refused, ServerError, Success},
    },
    names::annotations,
};
use serde_json::{Value, json};
use testkit::manifests::{BACKEND_PORT, container, with_injection_enabled, with_pod_annotation};

use super::{
    row::{Counted, Diagnosis, Row},
    shop::{
        CALL_CART, CLIENT, IDLE, RESPOND, S3_SECRET, SIGN_WITH, START_SERVER, STOP_SERVER, WRITE_KEY,
        cache_listener, cart, cart_service, client, legacy, listener, minio, minio_service, policy,
        read_object, service, upload_command, with_own_account,
    },
    steps::Step::{self, *},
};

const CART: &[&str] = &["deploy/cart", "svc/cart"];
const MINIO: &[&str] = &["deploy/minio", "svc/minio"];
const WEB: &[&str] = &["deploy/web"];
const POLICY: &[&str] = &["policy/shop"];
/// A cache or a store belongs to a workload and to its policy.
const WEB_OR_POLICY: &[&str] = &["deploy/web", "policy/shop"];
/// Every pod has the policy's listeners.
const LISTENER: &[&str] = &["deploy/web", "deploy/cart", "svc/cart", "policy/shop"];

// A healthy shop

/// Besides calling `cart`, the client does things that look like failures: it asks S3 for missing objects, cancels
/// streams and gives up long polls.
pub(super) fn healthy_shop_during_rolling_update() -> Row {
    let s3 = format!("curl -s -o /dev/null {SIGN_WITH}:{S3_SECRET} http://minio:9000/data");
    let events = "http://events/cgi-bin/items";
    let script = format!(
        "{CALL_CART}
case $((number % 8)) in
  0) {s3}/ok ;;
  2 | 6) {s3}/missing-$number ;;
  4) curl -sN {events}?stream | head -n 1 >/dev/null ;;
esac
if [ $((number % 32)) = 1 ]; then curl -s -m 20 -o /dev/null {events}?poll; fi"
    );
    Row {
        setup: vec![
            Apply(cart_service()),
            Apply(minio_service()),
            Apply(service("events", "minio", 80, BACKEND_PORT)),
            ApplyPolicy(policy(json!({"http": [checked_listener("/ready"), cache_listener()], "kv": {}}))),
            Deploy(vec![with_injection_enabled(cart(1)), minio()]),
            Deploy(vec![with_injection_enabled(client(&script))]),
            WaitUntilServed,
        ],
        fault: vec![Restart("cart"), WaitUntilServed],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        other_calls: &[
            ("minio", "success"),
            ("minio", "clientError"),
            ("events", "success"),
            ("events", "abandoned"),
        ],
        tap: only_calls_reach_cart(),
        ..Row::default()
    }
}

pub(super) fn backend_takes_four_seconds() -> Row {
    Row {
        setup: shop(json!({}), 1, IDLE),
        fault: vec![Step::script("cart", &format!("sleep 4.1; {RESPOND}")), Step::script(CLIENT, CALL_CART)],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        compares_latency: true,
        ..Row::default()
    }
}

// The application

pub(super) fn backend_slower_than_timeout() -> Row {
    Row {
        setup: shop(json!({}), 1, CALL_CART),
        fault: vec![
            Step::script("cart", &format!("sleep 4; {RESPOND}")),
            Step::script(CLIENT, &format!("{CALL_CART} -m 2")),
        ],
        client_sees: Some(Abandoned),
        counted: Counted::InService("cart"),
        tap: Some(("deploy/web", json!({"outcome": "Abandoned"}))),
        diagnosis: Some(Diagnosis::warning(&[CallsAbandoned], CART)),
        fix: vec![Step::script("cart", RESPOND), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn backend_returns_500() -> Row {
    Row {
        setup: shop(json!({}), 1, CALL_CART),
        fault: vec![Step::script("cart", "respond '500 Internal Server Error'")],
        client_sees: Some(ServerError),
        counted: Counted::InService("cart"),
        tap: Some(("deploy/web", json!({"outcome": "ServerError", "status": 500}))),
        diagnosis: Some(Diagnosis::warning(&[ServerErrors], CART)),
        fix: vec![Step::script("cart", RESPOND), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn one_of_two_pods_returns_500() -> Row {
    Row {
        setup: shop(json!({}), 2, CALL_CART),
        tap: None,
        diagnosis: Some(Diagnosis {
            blames_last_pod_of: Some("cart"),
            // Outlier detection ejects the pod.
            related: &[BackendsDown],
            ..Diagnosis::warning(&[ServerErrors], CART)
        }),
        ..backend_returns_500()
    }
}

pub(super) fn backend_returns_404() -> Row {
    Row {
        fault: vec![Step::script("cart", "respond '404 Not Found'")],
        client_sees: Some(ClientError),
        tap: None,
        diagnosis: Some(Diagnosis { words: &["status 404"], ..Diagnosis::warning(&[ClientErrors], CART) }),
        ..backend_returns_500()
    }
}

pub(super) fn one_of_three_pods_hangs() -> Row {
    Row {
        setup: shop(json!({}), 3, CALL_CART),
        tap: None,
        diagnosis: Some(Diagnosis {
            blames_last_pod_of: Some("cart"),
            ..Diagnosis::warning(&[CallsAbandoned], CART)
        }),
        ..backend_slower_than_timeout()
    }
}

// The HTTP balancer

pub(super) fn wrong_health_path() -> Row {
    let fields = |path| json!({"http": [checked_listener(path)]});
    Row {
        setup: shop(fields("/ready"), 1, CALL_CART),
        fault: vec![Apply(policy(fields("/healthz")))],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        tap: only_calls_reach_cart(),
        diagnosis: Some(Diagnosis {
            words: &["404"],
            ..Diagnosis::warning(&[HealthCheckRejected], LISTENER)
        }),
        fix: vec![Apply(policy(fields("/ready"))), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn route_without_catch_all() -> Row {
    let fields = || json!({"http": [listener("cart", "cart", 80)]});
    let mut routed = fields();
    routed["http"][0]["routes"] = json!([{"name": "slow", "matches": [{"path": {"value": "/reports"}}]}]);
    Row {
        setup: shop(fields(), 1, CALL_CART),
        fault: vec![Apply(policy(routed))],
        client_sees: Some(ClientError),
        counted: Counted::InProblem,
        diagnosis: Some(Diagnosis { fix_words: &["route"], ..Diagnosis::error(&[NoRoute], LISTENER) }),
        fix: vec![Apply(policy(fields())), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn wrong_service_name() -> Row {
    wrong_reference(listener("cart", "carts", 80), &["carts"])
}

pub(super) fn wrong_service_port() -> Row {
    wrong_reference(listener("cart", "cart", 8765), &["8765"])
}

pub(super) fn idle_listener_with_unknown_name() -> Row {
    let with_host = |service: &str| {
        let backend =
            json!({"dns": {"host": format!("{service}.{{namespace}}.svc.cluster.local."), "port": 80}});
        let sites = json!([{"name": "main", "backends": [backend]}]);
        Apply(policy(json!({"http": [{"name": "inventory", "port": 9000, "sites": sites}]})))
    };
    Row {
        setup: shop(json!({}), 1, IDLE),
        fault: vec![with_host("missing")],
        diagnosis: Some(Diagnosis { words: &["inventory"], ..Diagnosis::error(&[NoBackends], LISTENER) }),
        fix: vec![
            with_host("cart"),
            Step::script(CLIENT, "call http://127.0.0.1:9000/ready"),
            WaitUntilServed,
        ],
        ..Row::default()
    }
}

pub(super) fn dead_http_backend() -> Row {
    Row { client_sees: Some(ServerError), ..dead_backend("http") }
}

pub(super) fn one_of_two_backends_dead() -> Row {
    Row {
        setup: shop(json!({"http": [checked_listener("/ready")]}), 2, CALL_CART),
        fault: vec![Step::exec("cart", STOP_SERVER)],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        diagnosis: Some(Diagnosis::warning(&[BackendsDown], LISTENER)),
        fix: vec![Step::exec("cart", START_SERVER), WaitUntilServed],
        ..Row::default()
    }
}

// The TCP proxy

pub(super) fn dead_tcp_backend() -> Row {
    Row { client_sees: Some(Refused), ..dead_backend("tcp") }
}

pub(super) fn hung_tcp_backend() -> Row {
    Row {
        setup: shop(json!({"tcp": [listener("orders", "cart", 80)]}), 1, CALL_CART),
        tap: None,
        ..backend_slower_than_timeout()
    }
}

// The S3 cache

pub(super) fn wrong_s3_secret() -> Row {
    Row {
        setup: s3_shop(),
        fault: vec![Step::script(CLIENT, &read_object("ok", "wrong"))],
        client_sees: Some(ClientError),
        counted: Counted::InService("minio"),
        tap: Some(("deploy/web", json!({"outcome": "ClientError", "status": 403}))),
        diagnosis: Some(Diagnosis::warning(&[ClientErrors], MINIO)),
        fix: vec![Step::script(CLIENT, &read_object("ok", S3_SECRET)), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn no_store_object() -> Row {
    Row {
        setup: s3_shop(),
        fault: vec![Step::script(CLIENT, &read_object("report", S3_SECRET))],
        client_sees: Some(Success),
        counted: Counted::InService("minio"),
        tap: Some(("deploy/web", json!({"outcome": "Success", "cache": "Miss"}))),
        diagnosis: Some(Diagnosis { words: &["no-store"], ..Diagnosis::warning(&[CacheMisses], &[]) }),
        fix: vec![Step::exec("minio", &upload_command("report")), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn denied_reads_through_cache_group() -> Row {
    Row {
        setup: cache_group_shop(),
        counted: Counted::InProblem,
        other_calls: &[("minio", "clientError")],
        ..wrong_s3_secret()
    }
}

pub(super) fn cache_group_without_members() -> Row {
    Row {
        setup: cache_group_shop(),
        fault: vec![Deploy(vec![cache_members(0)]), Step::script(CLIENT, &read_object("ok", S3_SECRET))],
        client_sees: Some(Success),
        diagnosis: Some(Diagnosis {
            words: &["no members"],
            forbidden_words: &["disk or bucket"],
            // The members' policy selects no pod.
            related: &[PolicyWarning],
            ..Diagnosis::warning(&[CacheMisses], WEB)
        }),
        fix: vec![Deploy(vec![cache_members(1)]), WaitUntilServed],
        ..Row::default()
    }
}

// The key-value store

pub(super) fn full_store() -> Row {
    let with_size = |size: &str| policy(json!({"kv": {"maxSize": size}}));
    let fill = "fill() { head -c $1 /dev/zero | curl -s -X PUT --data-binary @- \"http://127.0.0.1:7070/map?k=$2\"; }
fill 100000 'large[1-40]'
fill 1000 'small[1-100]'";
    Row {
        setup: vec![
            ApplyPolicy(with_size("4Mi")),
            Deploy(vec![with_injection_enabled(client(WRITE_KEY))]),
            WaitUntilServed,
        ],
        fault: vec![Step::exec(CLIENT, fill)],
        client_sees: Some(ServerError),
        counted: Counted::InProblem,
        diagnosis: Some(Diagnosis {
            fix_words: &["kv.maxsize"],
            unhealthy: Some("full"),
            ..Diagnosis::error(&[StoreFull], WEB_OR_POLICY)
        }),
        fix: vec![Apply(with_size("8Mi")), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn store_cut_off_from_peers() -> Row {
    let mut web = with_injection_enabled(client(WRITE_KEY));
    web["spec"]["replicas"] = json!(2);
    Row {
        setup: vec![ApplyPolicy(policy(json!({"kv": {}}))), Deploy(vec![web]), WaitUntilServed],
        fault: vec![Partition],
        client_sees: Some(Success),
        diagnosis: Some(Diagnosis::error(&[StoreIsolated], WEB_OR_POLICY)),
        fix: vec![Heal, WaitUntilServed],
        ..Row::default()
    }
}

// The mesh

pub(super) fn wrong_target_port() -> Row {
    Row {
        setup: shop(json!({}), 1, CALL_CART),
        fault: vec![Apply(service("cart", "cart", 80, 8081))],
        client_sees: Some(ServerError),
        counted: Counted::InService("cart"),
        tap: Some(("deploy/web", json!({"outcome": "ServerError", "status": 503}))),
        diagnosis: Some(Diagnosis {
            words: &["8081", "targetport"],
            ..Diagnosis::error(&[CallsNotDelivered, NoBackends], CART)
        }),
        fix: vec![Apply(cart_service()), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn service_without_endpoints() -> Row {
    Row {
        setup: shop(json!({}), 1, CALL_CART),
        fault: vec![Apply(service("cart", "carts", 80, BACKEND_PORT))],
        client_sees: Some(Refused),
        diagnosis: Some(Diagnosis {
            // A call can reach the sidecar while the endpoints are being removed.
            related: &[CallsNotDelivered, ConnectionsRefused],
            ..Diagnosis::warning(&[NoEndpoints], &["svc/cart"])
        }),
        fix: vec![Apply(cart_service()), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn external_server_down() -> Row {
    Row {
        setup: vec![
            ApplyPolicy(policy(json!({}))),
            Deploy(vec![legacy(), with_injection_enabled(client(IDLE))]),
        ],
        fault: vec![CallPod("legacy")],
        client_sees: Some(Refused),
        counted: Counted::AsRefusal,
        diagnosis: Some(Diagnosis::warning(&[ConnectionsRefused], &[])),
        fix: vec![Step::exec("legacy", START_SERVER), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn denied_caller() -> Row {
    let others = json!({"to": ["cart"], "from": ["./cart"]});
    Row {
        setup: shop(strict(&[]), 1, CALL_CART),
        fault: vec![Apply(policy(strict(std::slice::from_ref(&others))))],
        client_sees: Some(ClientError),
        counted: Counted::AsDenials("cart"),
        tap: Some(("deploy/web", json!({"outcome": "Denied", "status": 403}))),
        diagnosis: Some(Diagnosis {
            fix_words: &["to: [cart]", "from: [", "web]"],
            ..Diagnosis::error(&[CallsDenied], CART)
        }),
        fix: vec![
            Apply(policy(strict(&[others, json!({"to": ["cart"], "from": ["{namespace}/web"]})]))),
            WaitUntilServed,
        ],
        ..Row::default()
    }
}

pub(super) fn rule_with_service_port() -> Row {
    let with_port =
        |port: u16| Apply(policy(strict(&[json!({"to": ["cart"], "from": ["./web"], "ports": [port]})])));
    Row {
        fault: vec![with_port(80)],
        diagnosis: Some(Diagnosis {
            words: &["8080"],
            related: &[CallsDenied],
            ..Diagnosis::warning(&[PolicyWarning], POLICY)
        }),
        // The warning is about the rule, so it counts no calls.
        counted: Counted::Nowhere,
        fix: vec![with_port(BACKEND_PORT), WaitUntilServed],
        ..denied_caller()
    }
}

pub(super) fn rule_with_accounts_and_networks() -> Row {
    let rule = json!({"to": ["cart"], "from": ["./web"]});
    let mut wide = rule.clone();
    wide["networks"] = json!(["10.244.0.0/16"]);
    harmless_mistake(strict(&[rule]), strict(&[wide]), &["networks"])
}

pub(super) fn unmeshed_caller_in_strict_mode() -> Row {
    Row {
        setup: servers(strict(&[]), 1),
        client_sees: Some(Refused),
        counted: Counted::AsDenials("cart"),
        diagnosis: Some(Diagnosis::error(&[PlaintextRejected], CART)),
        ..unmeshed_caller_in_permissive_mode()
    }
}

pub(super) fn unmeshed_caller_in_permissive_mode() -> Row {
    Row {
        setup: servers(json!({}), 1),
        fault: vec![Deploy(vec![client(CALL_CART)])],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        diagnosis: Some(Diagnosis::warning(&[PlaintextCalls], CART)),
        fix: vec![Deploy(vec![with_injection_enabled(client(CALL_CART))]), WaitUntilServed],
        ..Row::default()
    }
}

// Injection

pub(super) fn sidecar_throttled() -> Row {
    let with_limit = |limit: &str| {
        let web =
            with_pod_annotation(with_injection_enabled(client(CALL_CART)), annotations::CPU_REQUEST, "10m");
        Deploy(vec![with_pod_annotation(web, annotations::CPU_LIMIT, limit)])
    };
    let mut setup = servers(json!({}), 1);
    setup.extend([with_limit("1"), WaitUntilServed]);
    let burst = format!(
        "curl -sZ --parallel-immediate -m 1 'http://cart/ready?[1-10]' >/dev/null 2>&1 & {CALL_CART} -m 1"
    );
    Row {
        setup,
        fault: vec![with_limit("20m"), Step::script(CLIENT, &burst)],
        client_sees: Some(Abandoned),
        counted: Counted::InProblem,
        diagnosis: Some(Diagnosis {
            fix_words: &[annotations::CPU_LIMIT],
            ..Diagnosis::error(&[Overloaded], WEB)
        }),
        fix: vec![with_limit("1"), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn missing_secret() -> Row {
    let sites = json!([{"name": "main", "backends": [{"service": {"name": "cart", "port": 80}}]}]);
    let edge = json!({"name": "edge", "port": 8443, "tls": {"certificateSecret": {"name": "edge-tls"}}, "sites": sites});
    let [account, web] = with_own_account(&with_injection_enabled(client(CALL_CART)));
    Row {
        setup: servers(json!({}), 1),
        fault: vec![
            Apply(account),
            Apply(policy(json!({"http": [edge]}))),
            Step::exec("cart", "sleep 3"),
            Apply(web),
        ],
        diagnosis: Some(Diagnosis {
            words: &["edge-tls"],
            forbidden_words: &["networkpolicy"],
            // The running pod lacks the new volume.
            related: &[PodsOutdated, ListenerRejected, PolicyNotReady],
            ..Diagnosis::error(&[PodNotReady], WEB)
        }),
        fix: vec![ApplyPolicy(policy(json!({}))), Restart(CLIENT), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn sidecar_out_of_memory() -> Row {
    let with_limit = |limit: &str| {
        let mut web = with_injection_enabled(client(CALL_CART));
        let containers = &mut web["spec"]["template"]["spec"]["containers"];
        *containers = json!([containers[0], container("load", &["sleep"])]);
        Deploy(vec![with_pod_annotation(web, annotations::MEMORY_LIMIT, limit)])
    };
    let mut setup = servers(json!({}), 1);
    setup.extend([with_limit("24Mi"), WaitUntilServed]);
    let stall = "workload stall cart:80 --connections 1300 --header-size 30000 >/dev/null 2>&1 &";
    Row {
        setup,
        fault: vec![Exec { deployment: CLIENT, container: "load", command: stall.to_owned() }],
        client_sees: Some(Refused),
        diagnosis: Some(Diagnosis {
            fix_words: &[annotations::MEMORY_LIMIT],
            forbidden_words: &["firewall"],
            // The sidecar sheds load between its restarts.
            related: &[Overloaded, CallsRejected, CallsNotDelivered, ConnectionsRefused],
            unhealthy: Some("memory"),
            ..Diagnosis::error(&[OutOfMemory], WEB)
        }),
        fix: vec![with_limit("256Mi"), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn annotation_on_deployment() -> Row {
    let mut web = client(CALL_CART);
    web["metadata"]["annotations"] = json!({annotations::INJECT: "true"});
    Row {
        fault: vec![Deploy(vec![web])],
        diagnosis: Some(Diagnosis {
            words: &["template"],
            related: &[PlaintextCalls],
            ..Diagnosis::error(&[MisplacedOptIn], WEB)
        }),
        ..unmeshed_caller_in_permissive_mode()
    }
}

pub(super) fn annotation_without_policy() -> Row {
    Row {
        fault: vec![Apply(with_injection_enabled(client(WRITE_KEY)))],
        diagnosis: Some(Diagnosis { words: &["policy"], ..Diagnosis::error(&[PodsRejected], WEB) }),
        // The restart ends the ReplicaSet's backoff.
        fix: vec![ApplyPolicy(policy(json!({"kv": {}}))), Restart(CLIENT), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn pods_older_than_policy() -> Row {
    Row {
        setup: vec![
            Apply(cart_service()),
            Deploy(vec![cart(1)]),
            Deploy(vec![client(CALL_CART)]),
            WaitUntilServed,
        ],
        fault: vec![LabelNamespace("sidecar.io/inject=enabled"), Apply(policy(json!({})))],
        client_sees: Some(Success),
        diagnosis: Some(Diagnosis {
            words: &["restart"],
            ..Diagnosis::warning(&[PodsMissed], WEB_OR_POLICY)
        }),
        fix: vec![Restart("cart"), Restart(CLIENT), WaitUntilServed],
        ..Row::default()
    }
}

pub(super) fn restricted_namespace() -> Row {
    Row {
        setup: vec![ApplyPolicy(policy(json!({"kv": {}})))],
        fault: vec![
            LabelNamespace("pod-security.kubernetes.io/enforce=restricted"),
            Apply(with_injection_enabled(client(WRITE_KEY))),
        ],
        diagnosis: Some(Diagnosis {
            words: &["node agent", "hostsfile", "rejects no plaintext"],
            ..Diagnosis::error(&[PodsRejected], WEB)
        }),
        fix: vec![InstallNodeAgent, Restart(CLIENT), WaitUntilServed],
        ..Row::default()
    }
}

// Parts of several rows

/// Running pods keep calling the Service, although the listener no longer refers to it.
fn wrong_reference(wrong: Value, words: &'static [&'static str]) -> Row {
    let fields = json!({"http": [listener("cart", "cart", 80)]});
    Row {
        setup: shop(fields.clone(), 1, CALL_CART),
        fault: vec![Apply(policy(json!({"http": [wrong]})))],
        client_sees: Some(Success),
        diagnosis: Some(Diagnosis {
            words,
            related: &[PodsOutdated],
            ..Diagnosis::error(&[PolicyNotReady], POLICY)
        }),
        fix: vec![Apply(policy(fields)), WaitUntilServed],
        ..Row::default()
    }
}

/// The only backend of a listener dies, but its pod stays ready.
fn dead_backend(protocol: &str) -> Row {
    Row {
        setup: shop(json!({protocol: [listener("orders", "cart", 80)]}), 1, CALL_CART),
        fault: vec![Step::exec("cart", STOP_SERVER)],
        diagnosis: Some(Diagnosis {
            related: &[CallsNotDelivered, ConnectionsRefused],
            unhealthy: Some("orders"),
            ..Diagnosis::error(&[NoBackends], LISTENER)
        }),
        fix: vec![Step::exec("cart", START_SERVER), WaitUntilServed],
        ..Row::default()
    }
}

/// A mistake in the policy admits more callers than intended, so no call fails.
fn harmless_mistake(right: Value, wrong: Value, words: &'static [&'static str]) -> Row {
    Row {
        setup: shop(right.clone(), 1, CALL_CART),
        fault: vec![Apply(policy(wrong))],
        client_sees: Some(Success),
        counted: Counted::InService("cart"),
        diagnosis: Some(Diagnosis { words, ..Diagnosis::warning(&[PolicyWarning], POLICY) }),
        fix: vec![Apply(policy(right)), WaitUntilServed],
        ..Row::default()
    }
}

/// Starts `cart`, and then a client with the given script.
fn shop(policy_fields: Value, cart_replicas: u32, script: &str) -> Vec<Step> {
    let mut steps = servers(policy_fields, cart_replicas);
    steps.push(Deploy(vec![with_injection_enabled(client(script))]));
    steps.extend((script != IDLE).then_some(WaitUntilServed));
    steps
}

fn servers(policy_fields: Value, cart_replicas: u32) -> Vec<Step> {
    let cart = with_injection_enabled(cart(cart_replicas));
    vec![Apply(cart_service()), ApplyPolicy(policy(policy_fields)), Deploy(vec![cart])]
}

/// Starts MinIO, and an idle client with a cache.
fn s3_shop() -> Vec<Step> {
    vec![
        Apply(minio_service()),
        ApplyPolicy(policy(json!({"http": [cache_listener()]}))),
        Deploy(vec![minio()]),
        Deploy(vec![with_injection_enabled(client(IDLE))]),
    ]
}

/// Starts MinIO, one permanent member of a cache group, and an idle client that only reads from the group.
fn cache_group_shop() -> Vec<Step> {
    let policy_for = |app: &str, cache: Value| {
        let mut listener = cache_listener();
        listener["cache"] = cache;
        let mut policy = policy(json!({"podSelector": {"matchLabels": {"app": app}}, "http": [listener]}));
        policy["metadata"]["name"] = json!(app);
        Apply(policy)
    };
    let members = json!({"policy": "legacy", "account": "{namespace}/legacy"});
    vec![
        Apply(minio_service()),
        policy_for(
            "legacy",
            json!({"local": {"capacity": "64Mi"}, "group": {"readers": ["{namespace}/web"]}}),
        ),
        policy_for(
            CLIENT,
            json!({"local": {"capacity": 0}, "timeout": "10s", "group": {"members": members}}),
        ),
        ApplyPolicy(policy(json!({"podSelector": {"matchLabels": {"app": "minio"}}}))),
        Deploy(vec![minio(), cache_members(1)]),
        Deploy(vec![with_injection_enabled(client(IDLE))]),
    ]
}

fn cache_members(replicas: u32) -> Value {
    let mut members = with_injection_enabled(legacy());
    members["spec"]["replicas"] = json!(replicas);
    members
}

fn strict(allow: &[Value]) -> Value {
    let mut fields = json!({"mesh": {"mode": "Strict"}});
    if !allow.is_empty() {
        fields["mesh"]["allow"] = json!(allow);
    }
    fields
}

fn checked_listener(health_path: &str) -> Value {
    let mut listener = listener("cart", "cart", 80);
    listener["health"]["path"] = json!(health_path);
    listener
}

/// Requires that health checks stay out of the server's `tap`.
fn only_calls_reach_cart() -> Option<(&'static str, Value)> {
    Some(("deploy/cart", json!({"path": "/cgi-bin/items", "outcome": "Success"})))
}
