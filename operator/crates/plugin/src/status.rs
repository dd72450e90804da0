//! `kubectl sidecar status`: lists the state of every sidecar in a namespace or the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    time::Duration,
};

use crds::names;
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Client, api::ListParams};
use operator_diagnosis::{
    diagnosis::Problem,
    listing::describe_scope,
    traffic::{MeshSurvey, SurveyedPod},
};
use operator_injection::sidecar_report::SidecarReport;
use serde::Serialize;

use super::{
    StatusArgs,
    cluster::{
        applied_config::{AppliedConfig, POLICY_DELETED, fetch_applied_config},
        connection::{self, Connection, ConnectionArgs},
        error::ClusterError,
        injected_pods::{InjectedPod, visit_unfinished_pods},
        observation::Observation,
        pod_proxy::MAX_CONCURRENT_QUERIES,
        sidecar_state::SidecarState,
        targets::Target,
    },
    output::{OutputFormat, Printable},
    problems::write_problems,
    traffic::table::Table,
};

/// Unlike the other commands, this one is meant to reach every sidecar of a large cluster.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const COLUMNS: [&str; 6] = ["NAMESPACE", "POD", "POLICY", "VERSION", "GENERATION", "CONFIGURATION"];

/// The sidecars that the command line selects.
enum SidecarFilter<'a> {
    All,
    Policy(String),
    Target(Target<'a>),
}

impl<'a> SidecarFilter<'a> {
    fn parse(text: Option<&'a str>) -> Result<Self, ClusterError> {
        let Some(text) = text else { return Ok(Self::All) };
        let (spelling, name) = text.split_once('/').unwrap_or(("scp", text));
        let spelling = spelling.to_ascii_lowercase();
        Ok(match spelling.split('.').next().unwrap_or_default() {
            "scp" | "sidecarpolicy" | "sidecarpolicies" => Self::Policy(name.to_owned()),
            "cluster" | "clustersidecarpolicy" | "clustersidecarpolicies" => {
                Self::Policy(names::qualify_cluster_policy(name))
            }
            _ => Self::Target(Target::parse(text)?),
        })
    }
}

#[derive(Serialize)]
struct StatusList {
    items: Vec<StatusItem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    #[serde(skip)]
    context_flags: String,
    #[serde(skip)]
    shows_namespace: bool,
}

#[derive(Serialize)]
struct StatusItem {
    #[serde(flatten)]
    pod: InjectedPod,
    #[serde(flatten)]
    state: SidecarState,
    #[serde(rename = "configVersion", skip_serializing_if = "Option::is_none")]
    config_version: Option<u32>,
}

/// Prints the state of the selected sidecars, using the caller's credentials.
pub async fn status(args: &StatusArgs, flags: &ConnectionArgs, out: impl Write) -> Result<(), ClusterError> {
    print_status(args, &connection::connect(flags)?, &flags.context_flags(), out).await
}

pub(super) async fn print_status(
    args: &StatusArgs,
    connection: &Connection,
    context_flags: &str,
    mut out: impl Write,
) -> Result<(), ClusterError> {
    let filter = SidecarFilter::parse(args.filter.as_deref())?;
    let namespace = (!args.all_namespaces).then_some(connection.namespace.as_str());
    let (pods, has_pods) = list_pods(connection, namespace, &filter).await?;
    let client = &connection.client;
    let listed = Observation::list(client, namespace, &ListParams::default()).await;
    let mut observation = listed.map_err(|error| ClusterError::api("list pods", error))?;
    // An empty list is a valid result for a script, but an empty table needs an explanation.
    if pods.is_empty() && args.output.format == OutputFormat::Text {
        write_problems(&mut out, &observation.diagnose(), context_flags)?;
        let scope = namespace.map_or_else(|| "the cluster".to_owned(), |name| format!("namespace {name}"));
        return Err(match filter {
            SidecarFilter::All => ClusterError::NoSidecars { scope, policy: None },
            SidecarFilter::Policy(policy) => ClusterError::NoSidecars { scope, policy: Some(policy) },
            SidecarFilter::Target(target) if !has_pods => {
                ClusterError::NoPods { object: target.describe(&connection.namespace) }
            }
            SidecarFilter::Target(target) => ClusterError::NotInjected {
                object: target.describe(&connection.namespace),
                arguments: format!("{target} -n {}{context_flags}", connection.namespace),
            },
        });
    }
    let selected: BTreeSet<_> = pods.iter().map(|pod| (pod.namespace.as_str(), pod.name.as_str())).collect();
    let is_selected = |pod: &SurveyedPod| selected.contains(&(pod.namespace(), pod.name.as_str()));
    observation.query_sidecars(client, is_selected, TIME_LIMIT).await;
    let list = StatusList {
        items: describe_sidecars(client, &observation.survey, &pods).await?,
        problems: match filter {
            SidecarFilter::All => observation.diagnose(),
            _ => observation.diagnose_pods(is_selected),
        },
        context_flags: context_flags.to_owned(),
        shows_namespace: args.all_namespaces,
    };
    Ok(args.output.print(&list, out)?)
}

/// Lists the selected pods in `namespace` or else in all namespaces, sorted by namespace and name. Also
/// returns whether any pod was listed, with or without a sidecar.
async fn list_pods(
    connection: &Connection,
    namespace: Option<&str>,
    filter: &SidecarFilter<'_>,
) -> Result<(Vec<InjectedPod>, bool), ClusterError> {
    let params = match filter {
        SidecarFilter::Target(target) if namespace.is_none() => {
            return Err(ClusterError::NameInAllNamespaces { reference: target.to_string() });
        }
        SidecarFilter::Target(target) => target.pod_list_params(&target.fetch_object(connection).await?),
        SidecarFilter::All | SidecarFilter::Policy(_) => Some(ListParams::default()),
    };
    let Some(params) = params else { return Ok((Vec::new(), false)) };
    let mut pods = Vec::new();
    let mut has_pods = false;
    let collect = |metadata: ObjectMeta| {
        has_pods = true;
        pods.extend(InjectedPod::from_metadata(&metadata));
    };
    let listed = visit_unfinished_pods(&connection.client, namespace, params, collect).await;
    listed
        .map_err(|error| ClusterError::api(format!("list pods in {}", describe_scope(namespace)), error))?;
    if let SidecarFilter::Policy(policy) = filter {
        pods.retain(|pod| names::is_part_of_combined_policy(policy, &pod.policy));
    }
    pods.sort();
    Ok((pods, has_pods))
}

async fn describe_sidecars(
    client: &Client,
    survey: &MeshSurvey,
    pods: &[InjectedPod],
) -> Result<Vec<StatusItem>, ClusterError> {
    let keys: BTreeSet<(&str, &str)> = pods.iter().map(InjectedPod::config_key).collect();
    let configs: BTreeMap<(&str, &str), Option<AppliedConfig>> = stream::iter(keys)
        .map(|key @ (namespace, policy)| async move {
            fetch_applied_config(client, namespace, policy).await.map(|applied| (key, applied))
        })
        .buffer_unordered(MAX_CONCURRENT_QUERIES)
        .try_collect()
        .await
        .map_err(|error| ClusterError::api("read the sidecars' policies", error))?;
    let surveyed: BTreeMap<_, _> =
        survey.pods.iter().map(|pod| ((pod.namespace(), pod.name.as_str()), pod)).collect();
    let pods = pods
        .iter()
        .filter_map(|pod| Some((pod, *surveyed.get(&(pod.namespace.as_str(), pod.name.as_str()))?)));
    let items = stream::iter(pods).map(|(pod, surveyed)| {
        let applied = configs.get(&pod.config_key()).and_then(Option::as_ref).ok_or(POLICY_DELETED);
        async move {
            StatusItem {
                pod: pod.clone(),
                state: SidecarState::fetch(client, survey, surveyed, applied).await,
                config_version: match &surveyed.status {
                    Some(Ok(SidecarReport(status))) => status.config_version,
                    _ => None,
                },
            }
        }
    });
    Ok(items.buffered(MAX_CONCURRENT_QUERIES).collect().await)
}

impl StatusItem {
    fn to_row(&self) -> [String; COLUMNS.len()] {
        let Self { pod, state, config_version } = self;
        let version_suffix = config_version.map(|version| format!("/v{version}")).unwrap_or_default();
        let unknown = || "-".to_owned();
        let mut summary = state.configuration.to_string();
        summary.extend(state.unhealthy_listeners.iter().flatten().map(|listener| format!("; {listener}")));
        summary.extend(state.mesh.iter().map(|mesh| format!("; mesh: {mesh}")));
        summary.extend(state.degraded.iter().map(|problem| format!("; degraded: {problem}")));
        [
            pod.namespace.clone(),
            pod.name.clone(),
            pod.policy.clone(),
            state.version.clone().unwrap_or_else(unknown) + &version_suffix,
            state.generation.map_or_else(unknown, |generation| generation.to_string()),
            summary,
        ]
    }
}

impl Printable for StatusList {
    fn write_text(&self, out: &mut dyn Write) -> io::Result<()> {
        let first_column = usize::from(!self.shows_namespace);
        let rows = self.items.iter().map(|item| item.to_row()[first_column..].to_vec());
        Table { titles: &COLUMNS[first_column..], optional: &[], max_width: None }.write(out, rows)?;
        write_problems(out, &self.problems, &self.context_flags)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use clap::Parser;
    use crds::admin::configuration_hash;
    use hyper::{Request, Response, StatusCode};
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        status: StatusArgs,
    }

    async fn run(arguments: &[&str]) -> Result<String, ClusterError> {
        let args = CommandLine::parse_from(["status"].iter().chain(arguments)).status;
        let mut out = Vec::new();
        print_status(
            &args,
            &Connection { client: mock_client(), namespace: "shop".to_owned() },
            " --context live",
            &mut out,
        )
        .await?;
        Ok(String::from_utf8(out).unwrap())
    }

    /// A mock API server with one policy and four pods, each in a different state.
    fn mock_response(path: &str) -> Option<Value> {
        let new = configuration_hash("new");
        let old = configuration_hash("old");
        let pod = |name: &str| json!({"metadata": {"namespace": "shop", "name": name, "annotations": {"sidecar.io/injected-policy": "data"}}});
        let status = |hash: &String, refused: Value| json!({"version": "0.1.0", "generation": 2, "hash": hash, "refused": refused});
        let path = path.split_once("/namespaces/shop/").map_or(path, |(_, path)| path);
        Some(match path {
            "/api/v1/pods" => {
                let mut elsewhere = pod("a");
                elsewhere["metadata"]["namespace"] = json!("bank");
                let mut here = pod("a");
                here["metadata"]["namespace"] = json!("shop");
                json!({
                    "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {}, "items": [here, elsewhere],
                })
            }
            "pods" => json!({
                "apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadataList", "metadata": {},
                "items": [pod("a"), pod("b"), pod("c"), pod("d"), {"metadata": {"name": "bare"}}],
            }),
            "deployments/idle" | "deployments/bare" => {
                json!({"metadata": {}, "spec": {"selector": {"matchLabels": {"app": path.rsplit('/').next()}}}})
            }
            "sidecarpolicies/data" => json!({"metadata": {"name": "data", "generation": 2}}),
            "configmaps/sidecar-data" => {
                json!({"metadata": {"name": "sidecar-data"}, "data": {"sidecar.v1.yaml": "new", "identity-ca.pem": "old"}})
            }
            "pods/a:15470/proxy/status" => status(&new, json!([])),
            "pods/b:15470/proxy/status" => {
                let problem = json!({"code": "Impaired", "severity": "error", "subject": "the sidecar", "message": "memory is short"});
                json!({
                    "version": "0.1.0", "configVersion": 8, "generation": 2, "hash": old,
                    "remarks": ["memory is short"], "problems": [problem],
                })
            }
            "pods/c:15470/proxy/status" => {
                status(&old, json!([{"hash": new, "problems": ["port 80 is taken"]}]))
            }
            _ => return None,
        })
    }

    fn mock_client() -> Client {
        let server = tower::service_fn(async |request: Request<Body>| {
            let query = request.uri().query().unwrap_or_default();
            let body = if query.contains("idle") {
                Some(json!({"metadata": {}, "items": []}))
            } else if query.contains("bare") {
                Some(json!({"metadata": {}, "items": [{"metadata": {"name": "bare"}}]}))
            } else {
                mock_response(request.uri().path())
            };
            let status = if body.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
            let missing = json!({"kind": "Status", "status": "Failure", "reason": "NotFound", "code": 404});
            let body = Body::from(body.unwrap_or(missing).to_string().into_bytes());
            Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
        });
        Client::new(server, "default")
    }

    #[tokio::test]
    async fn lists_status_of_each_sidecar() {
        let expected = "POD  POLICY  VERSION   GENERATION  CONFIGURATION
a    data    0.1.0     2           current
b    data    0.1.0/v8  2           behind; degraded: memory is short
c    data    0.1.0     2           rejected: port 80 is taken
d    data    -         -           unknown: no response
";
        let text = run(&[]).await.unwrap();
        assert!(text.starts_with(expected), "{text}");
        assert!(text.contains("BAD   [shop] The sidecar of b is degraded. Memory is short."), "{text}");
        assert!(text.contains("Run: kubectl logs b -c sidecar --tail 50 -n shop --context live\n"), "{text}");
    }

    #[tokio::test]
    async fn all_namespaces_adds_namespace_column() {
        let expected = "NAMESPACE  POD  POLICY  VERSION  GENERATION  CONFIGURATION
bank       a    data    -        -           unknown: no response
shop       a    data    0.1.0    2           current
";
        assert!(run(&["-A"]).await.unwrap().starts_with(expected));
    }

    #[tokio::test]
    async fn fails_for_policy_without_sidecars() {
        for policy in ["other", "cluster/other"] {
            let error = run(&[policy]).await.unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("namespace shop has no pod with a sidecar from policy {policy}")
            );
        }
    }

    #[tokio::test]
    async fn fails_for_workload_without_pods() {
        let error = run(&["deploy/idle"]).await.unwrap_err();
        assert_eq!(error.to_string(), "Deployment shop/idle has no running pods");
    }

    #[tokio::test]
    async fn suggested_command_keeps_context() {
        let error = run(&["deploy/bare"]).await.unwrap_err().to_string();
        assert!(error.contains("`kubectl sidecar explain deploy/bare -n shop --context live`"), "{error}");
    }

    #[tokio::test]
    async fn accepts_policy_with_resource_type() {
        for policy in ["scp/data", "sidecarpolicy.sidecar.io/data"] {
            assert_eq!(run(&[policy]).await.unwrap(), run(&["data"]).await.unwrap());
        }
    }

    #[tokio::test]
    async fn prints_json_and_yaml() {
        let parsed: Value = serde_json::from_str(&run(&["-o", "json"]).await.unwrap()).unwrap();
        let expected = json!({
            "namespace": "shop", "pod": "c", "policy": "data", "version": "0.1.0", "generation": 2,
            "configuration": {"state": "rejected", "reason": "port 80 is taken"},
            "degraded": null, "unhealthyListeners": null,
        });
        assert_eq!(parsed["items"][2], expected);
        assert_eq!(parsed["items"][1]["configVersion"], 8);
        assert_eq!(serde_yaml::from_str::<Value>(&run(&["-oyaml"]).await.unwrap()).unwrap(), parsed);
        assert_eq!(run(&["other", "-o=json"]).await.unwrap(), "{\n  \"items\": []\n}\n");
    }
}
