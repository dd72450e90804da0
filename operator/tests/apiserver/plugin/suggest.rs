//! `kubectl sidecar suggest` finds the Services that a workload calls, and captures only what is safe.

use std::fs;

use anyhow::{Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Workstation;

const PASSWORD: &str = "hunter2";

/// The Services of namespace `shop`, each with its ports and any other fields.
const SERVICES: &str = "
api: {ports: [{name: http, port: 80, targetPort: 8080}]}
cart: {ports: [{name: grpc, port: 7070}]}
db: {ports: [{name: sql, port: 5432}, {name: admin, port: 5433}]}
mysql: {ports: [{port: 3306}]}
plain: {ports: [{port: 8080}]}
secure: {ports: [{name: http, port: 80, targetPort: 8443}]}
declared: {ports: [{name: main, port: 9000, appProtocol: kubernetes.io/h2c}]}
opaque: {ports: [{name: http, port: 9001, appProtocol: https}]}
h2: {ports: [{name: http2, port: 9002}]}
weed: {ports: [{name: http-s3-compat, port: 9000}, {name: http-master, port: 9333}]}
statsd: {ports: [{port: 8125, protocol: UDP}]}
peers: {clusterIP: None, ports: [{name: http, port: 80}]}
alias: {type: ExternalName, externalName: example.com, ports: [{name: http, port: 80}]}
own: {selector: {app: web}, ports: [{name: http, port: 81, targetPort: 3000}]}
";

const OTHER_OBJECTS: &str = "
- {kind: ConfigMap, metadata: {name: urls}, data: {HOST: db, PORT: '5433'}}
- {kind: Secret, metadata: {name: keys}, stringData: {url: 'http://user:hunter2@api/'}}
- {kind: Namespace, metadata: {name: open, annotations: {sidecar.io/export-to: shop}}}
- {apiVersion: v1, kind: Service, metadata: {name: api, namespace: open}, spec: {selector: {a: b}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Service, metadata: {name: api, namespace: shut}, spec: {selector: {a: b}, ports: [{port: 80}]}}
";

/// Variables or a command line, the listeners that they get or that would gain nothing (`none`), and a part of the comments.
const CASES: &[(&str, &str, &str)] = &[
    ("URL=http://api/v1", "http api:80", "from URL; the URL is plaintext HTTP"),
    ("A=HTTP://API.shop B=http://api.shop.svc C=api.shop.svc.corp.internal", "http api:80", "from A, B, C;"),
    ("CART=dns:///cart:7070", "http cart:7070", "the port's name"),
    ("LIST=cart:7070,plain:8080", "http cart:7070, http plain:8080", "the port's number"),
    ("JSON={\"a\":[\"http://api\",\"declared:9000\"]}", "http api:80, http declared:9000", "appProtocol"),
    ("DB_HOST=db DB_PORT=5433", "none db:5433", "nothing says that it is HTTP"),
    ("DB=jdbc:postgresql://db/orders?password=hunter2", "tcp db:5432", "health: {postgres: {}}  # skips"),
    ("DB=postgresql+psycopg2://me:a,hunter2@x@db,mysql:3306/a", "tcp db:5432, tcp mysql:3306", ""),
    ("DB=postgres://hunter2:12/hunter2@db/a", "tcp db:5432", ""),
    ("DB=postgres://db:5433/hunter2@db/a", "tcp db:5432", ""),
    ("DB=postgres://me:a@api/hunter2,cart:7070/@db/a?user=me@api", "tcp db:5432", ""),
    ("DB=redis://:8080/hunter2@plain:8080", "tcp plain:8080", ""),
    ("DB=jdbc:postgresql://db:5433/a?password=hunter2@api", "tcp db:5433", ""),
    ("DB=jdbc:sqlserver://db:5433;password=hunter2@api", "none db:5433", ""),
    ("URLS=http://api:80/a,http://me:a/hunter2@plain:8080", "http api:80, http plain:8080", ""),
    ("URL=http://api/users/me@db", "http api:80", ""),
    ("DB=Server=db,5433;Password=hunter2", "none db:5433", ""),
    ("DB=Host=db;Port=5433;Password=hunter2 PORT=5000", "none db:5433", ""),
    ("DB=root:hunter2@tcp(mysql)/orders", "tcp mysql:3306", ""),
    ("DB=jdbc:oracle:thin:me/hunter2@db:5432:orders", "none db:5432", ""),
    ("A=api URL=http://$(A):80", "http api:80", ""),
    (
        "run --db-host db --db-port=5432 -Dcart.address=cart",
        "http cart:7070, tcp db:5432",
        "command line of app",
    ),
    ("sh -c 'curl \"http://api/\"; exec app'", "http api:80", ""),
    ("mysqladmin ping -h mysql", "tcp mysql:3306", "command line of app"),
    ("curl -H cart: http://api/", "http api:80", ""),
    ("URL=http://api.open/", "http api.open:80", ""),
    // The benefit that each suggested listener names.
    ("URL=http://api/", "http api:80", "# balances each request"),
    ("DB_HOST=mysql", "tcp mysql:3306", "health: {mysql: {}}"),
    ("CACHE=redis://plain:8080", "tcp plain:8080", "health: {redis: {}}"),
    ("CACHE=rediss://plain:8080", "none plain:8080", "only what the Service does"),
    ("S3_ENDPOINT=http://plain:8080", "http plain:8080", "cache: {}"),
    ("STORE_HOST=weed STORE_PORT=9000", "http weed:9000", "cache: {}"),
    ("STORE_HOST=weed STORE_PORT=9333", "http weed:9333", "# balances each request"),
    ("S3_ENDPOINT=https://plain:8080", "none plain:8080", "add `s3`"),
    ("ENDPOINT=https://s3.eu-west-1.amazonaws.com", "", "add `s3`"),
    ("DATA=s3://api/a", "", "add `s3`"),
    ("run --store=dnssrv+_grpc._tcp.peers.shop.svc", "", "headless"),
    ("run --store=dns+cart:7070", "none cart:7070", "looks up the servers itself"),
    ("DB_HOST=%HOST%", "", "DB_HOST has an address in an unknown form"),
    ("until nc -z -w 2 api 80", "", "command line of app has an address in an unknown form"),
    // Doubts about plaintext HTTP.
    ("URL=https://api:80/", "none api:80", "not plaintext HTTP"),
    ("A=http://api B=tls://api:80 C=http://api", "none api:80", ""),
    ("URL=http://secure/", "none secure:80", "usually means TLS"),
    ("ADDR=opaque:9001", "none opaque:9001", "appProtocol"),
    ("ADDR=h2:9002", "none h2:9002", "needs an appProtocol"),
    ("CART_ADDR=cart:7070 CART_USE_TLS=true", "none cart:7070", "CART_USE_TLS may turn TLS on"),
    ("CART_ADDR=cart:7070 CART_USE_TLS=false", "http cart:7070", ""),
    ("CART_ADDR=cart:7070 CART_SECURE=true", "none cart:7070", "CART_SECURE may turn TLS on"),
    ("CART_ADDR=cart:7070 CART_SECURE=false DB_TLS_CA_PATH=/ca", "http cart:7070", ""),
    ("CART_ADDR=cart:7070 COOKIE_SECURE=false TLS_CA_PATH=/ca", "none cart:7070", "TLS_CA_PATH may turn"),
    ("HTTPS_PROXY=http://plain:8080 NO_PROXY=api.shop.svc", "none plain:8080", "forward proxy"),
    // These addresses are left alone.
    ("POSTGRES_DB=db FILE=sqlite:///db BUCKET=s3://api/a AT=12:30", "", "gets no policy"),
    ("URL=http://peers/", "", "headless"),
    ("URL=http://alias/", "", "not only pods"),
    ("URL=http://own:81/", "", "selects these pods"),
    ("URL=http://api.shut/", "", "must first list shop"),
    ("URL=http://api:8080/", "", "none of its TCP ports"),
    ("STATSD_HOST=statsd", "", "none of its TCP ports"),
    ("DB_HOST=db", "", "none of its TCP ports"),
    ("URL=https://hunter2.example.com/", "", "URL names a host that is not a Service in these files"),
    ("URL=http://$(NODE):4317", "", "whose value is unknown"),
    ("URL=http://plain:8080 PORT=8080", "", "declare that containerPort"),
    ("run --listen :8080 --upstream plain:8080", "", "declare that containerPort"),
    // Capture modes.
    ("URL=http://api/", "http api:80", "capture: HostsFile"),
    ("URL=http://api.shop.svc.cluster.local./", "http api:80", "trailing dot.\n  # Redirect"),
    ("A=http://api B=http://own:81", "http api:80", "capture: HostsFile"),
    ("PLAIN_HOST=plain PLAIN_PORT=8080", "http plain:8080", "capture: HostsFile"),
    ("A=http://api B=http://api.open", "http api:80, http api.open:80", "name: api-2"),
];

fn services() -> Result<Vec<Value>> {
    let specs: serde_json::Map<String, Value> = serde_yaml::from_str(SERVICES)?;
    let to_service = |(name, mut spec): (String, Value)| {
        if spec["selector"].is_null() {
            spec["selector"] = json!({"app": name});
        }
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
    };
    Ok(specs.into_iter().map(to_service).collect())
}

fn deployment(name: &str, mut container: Value) -> Value {
    container["name"] = json!("app");
    container["image"] = json!("app");
    let labels = json!({"app": "web", "name": name});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
}

/// Parses `A=1 B=2` as variables, and anything else as a command line.
fn container(settings: &str) -> Value {
    if settings.starts_with(char::is_lowercase) {
        return json!({"command": settings.split(' ').collect::<Vec<_>>()});
    }
    let variables = settings.split(' ').filter_map(|variable| variable.split_once('='));
    json!({"env": variables.map(|(name, value)| json!({"name": name, "value": value})).collect::<Value>()})
}

/// Runs `suggest` on `objects` and the common ones, and checks that `check -f` accepts its output.
fn suggest(workstation: &Workstation, objects: &[Value]) -> Result<String> {
    let items = [&services()?, &serde_yaml::from_str::<Vec<Value>>(OTHER_OBJECTS)?, objects].concat();
    fs::write(workstation.path("app.json"), json!({"kind": "List", "items": items}).to_string())?;
    let without_cluster = [("KUBECONFIG", "/dev/null")];
    let output = workstation.kubectl_with_env("sidecar suggest -n shop -f app.json", &without_cluster)?;
    ensure!(output.succeeded && !output.stdout.contains(PASSWORD), "{output:?}");
    fs::write(workstation.path("policy.yaml"), &output.stdout)?;
    let checked = workstation.kubectl_with_env("sidecar check -n shop -f policy.yaml", &without_cluster)?;
    ensure!(checked.succeeded, "{checked:?}: {}", output.stdout);
    Ok(output.stdout)
}

fn policies(output: &str) -> Result<Vec<Value>> {
    let documents = serde_yaml::Deserializer::from_str(output).map(Value::deserialize);
    let mut policies = documents.collect::<Result<Vec<_>, _>>()?;
    policies.retain(Value::is_object);
    Ok(policies)
}

fn describe_listeners(output: &str) -> Result<String> {
    let mut listeners = Vec::new();
    for policy in policies(output)? {
        for kind in ["http", "tcp"] {
            for listener in policy["spec"][kind].as_array().into_iter().flatten() {
                let service = &listener["service"];
                let names = [&service["name"], &service["namespace"]].map(Value::as_str);
                let host = names.into_iter().flatten().collect::<Vec<_>>().join(".");
                listeners.push(format!("{kind} {host}:{}", service["port"]));
            }
        }
    }
    let useless =
        output.lines().filter_map(|line| line.strip_prefix("# Left alone: Service ")?.split_once(", from "));
    listeners.extend(useless.map(|(service, _)| format!("none {service}")));
    Ok(listeners.join(", "))
}

#[tokio::test]
async fn finds_addresses_and_chooses_listeners() -> Result<()> {
    let workstation = Workstation::new().await?;
    let workloads =
        CASES.iter().enumerate().map(|(index, case)| deployment(&format!("w{index}"), container(case.0)));
    let output = suggest(&workstation, &workloads.collect::<Vec<_>>())?;
    // Each workload's part begins with a document marker or, if it gets no policy, with an empty line.
    let parts: Vec<&str> = output.split("---\n").flat_map(|part| part.split("\n\n")).skip(1).collect();
    ensure!(parts.len() == CASES.len(), "{output}");
    let mut wrong = Vec::new();
    for ((settings, listeners, comment), part) in CASES.iter().zip(parts) {
        if describe_listeners(part)? != *listeners || !part.contains(comment) {
            wrong.push(format!("{settings} should get {listeners:?} and {comment:?}:\n{part}"));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[tokio::test]
async fn asks_for_annotation_only_if_missing() -> Result<()> {
    let workstation = Workstation::new().await?;
    for (value, is_missing) in [("true", false), ("false", true)] {
        let mut web = deployment("web", container("URL=http://api"));
        web["spec"]["template"]["metadata"]["annotations"] = json!({"sidecar.io/inject": value});
        let output = suggest(&workstation, &[web])?;
        assert_eq!(output.contains("sidecar.io/inject"), is_missing, "{output}");
        assert_eq!(output.contains("and then restart"), !is_missing, "{output}");
    }
    Ok(())
}

#[tokio::test]
async fn reads_config_maps_but_no_secrets() -> Result<()> {
    let from = |kind: &str, name: &str, key: &str| json!({kind: {"name": name, "key": key}});
    let container = json!({
        "envFrom": [{"prefix": "DB_", "configMapRef": {"name": "urls"}}, {"secretRef": {"name": "keys"}}],
        "env": [
            {"name": "API_URL", "valueFrom": from("secretKeyRef", "keys", "url")},
            {"name": "LOST", "valueFrom": from("configMapKeyRef", "absent", "a")},
            {"name": "NS", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}},
            {"name": "CART", "value": "grpc://me:$(API_URL)@cart.$(NS):7070"},
        ],
    });
    let output = suggest(&Workstation::new().await?, &[deployment("web", container)])?;
    assert_eq!(describe_listeners(&output)?, "http cart:7070, none db:5433");
    for note in ["no ConfigMap absent in these files", "never read: API_URL, all variables of Secret keys"] {
        ensure!(output.contains(note), "{output}");
    }
    Ok(())
}

#[tokio::test]
async fn reads_mounted_files_and_probes() -> Result<()> {
    let files = json!({
        "a.yaml": "# See http://cart:7070\nstorage:\n  s3:\n    endpoint: minio:9000\n    password: hunter2\n",
        "b.ini": "[database]\nHOST = db\nPORT = 5432\n",
        "c.json": r#"{"url":"http://api/"}"#,
        "d.txt": "a ".repeat(100_000),
    });
    let mut web = deployment("web", json!({}));
    web["spec"]["template"]["spec"]["volumes"] = json!([
        {"name": "a", "projected": {"sources": [{"configMap": {"name": "files"}}]}},
        {"name": "b", "secret": {"secretName": "keys"}},
    ]);
    let workstation = Workstation::new().await?;
    for (scheme, expected) in [
        ("HTTP", "http minio:9000, http api:80, tcp db:5432"),
        ("HTTPS", "http api:80, tcp db:5432, none minio:9000"),
    ] {
        let probe = json!({"httpGet": {"port": "main", "scheme": scheme}});
        let spec = json!({"selector": {"name": "minio"}, "ports": [{"name": "api", "port": 9000}]});
        let output = suggest(
            &workstation,
            &[
                web.clone(),
                deployment(
                    "minio",
                    json!({"ports": [{"name": "main", "containerPort": 9000}], "readinessProbe": probe}),
                ),
                json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "minio"}, "spec": spec}),
                json!({"kind": "ConfigMap", "metadata": {"name": "files"}, "data": files}),
            ],
        )?;
        assert_eq!(describe_listeners(&output)?, expected, "{output}");
        assert_eq!(output.contains("cache: {}"), scheme == "HTTP", "{output}");
        for note in [
            "from b.ini in ConfigMap files",
            "d.txt in ConfigMap files is too large",
            "the files of Secret keys",
        ] {
            ensure!(output.contains(note), "{note}: {output}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn reads_nginx_upstreams_and_only_mounted_keys() -> Result<()> {
    let files = json!({
        "nginx.conf": "upstream core {\n  server api max_fails=3;\n}\nserver {\n  server_tokens off;\n}\n",
        "unused.conf": "url = http://plain:8080",
    });
    let mut web = deployment("web", json!({}));
    web["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "a", "configMap": {"name": "files", "items": [{"key": "nginx.conf", "path": "a"}]}}]);
    let config_map = json!({"kind": "ConfigMap", "metadata": {"name": "files"}, "data": files});
    let output = suggest(&Workstation::new().await?, &[web, config_map])?;
    assert_eq!(describe_listeners(&output)?, "http api:80", "{output}");
    ensure!(!output.contains("Left alone"), "{output}");
    Ok(())
}

#[tokio::test]
async fn unreadable_service_is_an_error() -> Result<()> {
    let service =
        json!({"kind": "Service", "metadata": {"name": "quoted"}, "spec": {"ports": [{"port": "80"}]}});
    let result =
        suggest(&Workstation::new().await?, &[deployment("web", container("URL=http://quoted")), service]);
    ensure!(result.is_err_and(|error| error.to_string().contains("Service quoted: spec.ports[0].port")));
    Ok(())
}

#[tokio::test]
async fn redirects_shared_port_only_where_allowed() -> Result<()> {
    let workstation = Workstation::new().await?;
    let mut caller = container("A=http://plain:8080 B=http://api PORT=8080");
    caller["ports"] = json!([{"containerPort": 8080}]);
    let caller = deployment("web", caller);
    let output = suggest(&workstation, std::slice::from_ref(&caller))?;
    assert_eq!(describe_listeners(&output)?, "http plain:8080, http api:80");
    ensure!(output.contains("capture: Redirect") && output.contains("uses port 8080 too"), "{output}");

    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let namespace = json!({"kind": "Namespace", "metadata": {"name": "shop", "labels": labels}});
    let output = suggest(&workstation, &[caller, namespace])?;
    assert_eq!(describe_listeners(&output)?, "http api:80");
    ensure!(output.contains("capture: HostsFile") && output.contains("rules out Redirect"), "{output}");
    Ok(())
}

#[tokio::test]
async fn respects_other_pods_policies_and_limits() -> Result<()> {
    let mut objects =
        ["web", "twin", "host"].map(|name| deployment(name, container("URL=http://api"))).to_vec();
    objects[1]["spec"]["selector"]["matchLabels"] = json!({"app": "web"});
    objects[2]["spec"]["template"]["spec"]["hostNetwork"] = json!(true);
    objects.push(json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "web"}, "spec": {"kv": {}},
    }));
    let names = (0..17).map(|index| format!("s{index}"));
    let urls: Vec<String> = names.clone().map(|name| format!("http://{name}")).collect();
    objects.push(deployment("many", json!({"args": urls})));
    let spec = json!({"selector": {"a": "b"}, "ports": [{"port": 80}]});
    objects.extend(names.map(
        |name| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}),
    ));
    let output = suggest(&Workstation::new().await?, &objects)?;
    let names: Vec<Value> =
        policies(&output)?.iter().map(|policy| policy["metadata"]["name"].clone()).collect();
    assert_eq!(names, ["web-2", "twin", "many"], "{output}");
    for note in
        ["Policy web already applies", "labels: {sidecar-policy: twin}", "cannot get a sidecar", "at most 16"]
    {
        ensure!(output.contains(note), "{note}: {output}");
    }
    Ok(())
}

#[tokio::test]
async fn names_stay_text() -> Result<()> {
    let text = "a\n---\nkind: Pod\r\u{85}\u{2028}\u{1b}\u{ffff}\"' #é";
    let mut workload = deployment("web", json!({"env": [{"name": text, "value": "http://api"}]}));
    workload["metadata"]["name"] = json!(text);
    let output = suggest(&Workstation::new().await?, &[workload])?;
    ensure!(output.is_ascii() && policies(&output)?.len() == 1, "{output}");
    assert_eq!(describe_listeners(&output)?, "http api:80");
    Ok(())
}

#[tokio::test]
async fn reads_cluster_with_few_permissions() -> Result<()> {
    let workstation = Workstation::new().await?;
    let mut caller = container("URL=http://api OTHER=http://api.elsewhere");
    caller["envFrom"] = json!([{"prefix": "DB_", "configMapRef": {"name": "urls"}}]);
    let data = json!({"HOST": "db", "PORT": "5433"});
    let config_map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "urls"}, "data": data});
    workstation.create(&[services()?, vec![deployment("web", caller), config_map]].concat())?;
    for line in [
        "create role reader -n $NS --verb=get,list --resource=deployments,services,configmaps",
        "create rolebinding reader -n $NS --role=reader --user=reader",
    ] {
        ensure!(workstation.kubectl(line)?.succeeded, "{line}");
    }
    let output = testkit::retry("the role takes effect", || {
        workstation
            .kubectl("sidecar suggest deploy/web -n $NS --as reader")
            .ok()
            .filter(|output| output.succeeded)
    });
    assert_eq!(describe_listeners(&output.stdout)?, "http api:80, none db:5433");
    ensure!(
        output.stdout.contains("OTHER names a host that is not a Service that you can read"),
        "{output:?}"
    );
    for (target, error) in [("svc/api", "found no pod template in svc/api"), ("deploy/absent", "not found")] {
        let output = workstation.kubectl(&format!("sidecar suggest {target} -n $NS"))?;
        ensure!(!output.succeeded && output.stderr.contains(error), "{output:?}");
    }
    Ok(())
}
