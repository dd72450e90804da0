//! `make bench-spark`: ten Parquet queries against a distant MinIO, with each kind of cache. e2e/bench/README.md
//! describes the method and the variables.

#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::env;

use anyhow::{Context, Result, bail, ensure};
use crds::names::SIDECAR_CONTAINER;
use e2e::{Namespace, with_exclusive_cluster};
use futures::future::try_join_all;
use serde_json::{Value, json};

use crate::{
    job::{PASSWORD, POLICY_EXAMPLE, USER, prepare_namespace, wait_for_success},
    spark_operator::{ROLES, SparkApplication, with_spark_operator},
};

const JAR_URL: &str = "http://minio:9001/queries.jar";
const COUNTERS_URL: &str = "http://minio:9001/counters";
/// MinIO's own port, which bypasses the link.
const NEAR_ENDPOINT: &str = "http://minio:9002";
const TABLE: &str = "s3a://lake/sales";
const LATENCY: &str = "20ms";
const EXECUTORS: u32 = 2;
const QUERY_COUNT: usize = 10;
const GROUP_EXAMPLE: &str = include_str!("../../../deploy/examples/cache-group.yaml");
/// Two applications in a row use the example's permanent members, whose sidecars are killed in between.
const READER_JOBS: [&str; 2] = ["readers-1", "readers-2"];
const MEMBERS: [&str; 2] = ["s3-disks-0", "s3-disks-1"];

#[tokio::test]
async fn queries_agree_with_every_cache() -> Result<()> {
    let names = setting("BENCH_VARIANTS", "direct disk group group-fill readers");
    let names = names.split_whitespace().flat_map(|name| match name {
        "readers" => READER_JOBS.to_vec(),
        name => vec![name],
    });
    let variants: Vec<_> = names.map(|name| Ok((name, variant_cache(name)?))).collect::<Result<_>>()?;
    let bandwidth = setting("BENCH_MB_PER_SECOND", "25");
    with_exclusive_cluster("spark-bench", async |ns| {
        prepare_namespace(ns).await?;
        start_origin(ns, &bandwidth).await?;
        let table_bytes = write_table(ns).await?;
        println!("\n{EXECUTORS} executors; MinIO behind {LATENCY} and {bandwidth} MB/s in total");
        println!("variant     pass  origin MB  ideal MB   GETs  HEADs  seconds");
        Box::pin(with_spark_operator(ns, &[], async || {
            let mut expected = None;
            for (name, cache) in &variants {
                let log = run_queries(ns, name, cache.as_ref()).await?;
                print_passes(name, &log, table_bytes)?;
                let results: Vec<_> = lines_after(&log, "RESULT ").map(str::to_owned).collect();
                ensure!(results.len() == 2 * QUERY_COUNT, "{name} lacks results: {results:?}");
                for pass in results.chunks(QUERY_COUNT) {
                    let expected = expected.get_or_insert_with(|| pass.to_vec());
                    ensure!(pass == expected.as_slice(), "{name} returned {pass:?} instead of {expected:?}");
                }
            }
            Ok(())
        }))
        .await
    })
    .await
}

fn setting(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// Returns the listener's `cache`, or `None` if the pods do not use the MinIO example's policy.
fn variant_cache(name: &str) -> Result<Option<Value>> {
    let fill = json!({"awsSigv4": {"region": "us-east-1", "credentialsSecret": {"name": "s3"}}});
    Ok(match name {
        _ if name == "direct" || READER_JOBS.contains(&name) => None,
        "disk" => Some(json!({})),
        "group" => Some(json!({"group": {}})),
        "group-fill" => Some(json!({"group": {}, "fill": fill})),
        _ => {
            bail!("unknown variant {name} in BENCH_VARIANTS; use direct, disk, group, group-fill or readers")
        }
    })
}

async fn start_origin(ns: &Namespace, bandwidth: &str) -> Result<()> {
    let load = "image=$(e2e/suites/spark/bench/build) && e2e/cluster/control load-images \"$image\"";
    ns.cluster.shell(load).await?.require_success()?;
    let manifest =
        include_str!("distant-minio.yaml").replace("@LATENCY@", LATENCY).replace("@BANDWIDTH@", bandwidth);
    ns.kubectl(&["apply", "-f", "-"], &manifest).await?.require_success()?;
    ns.wait_for_pod_ready("minio").await.map(drop)
}

/// Writes the table with Spark in local mode, and returns its size in bytes.
async fn write_table(ns: &Namespace) -> Result<f64> {
    let rows = setting("BENCH_ROWS", "3000000");
    let script = format!(
        "java -cp '/opt/spark/wordcount.jar:/opt/spark/jars/*' Texts {NEAR_ENDPOINT} {USER} {PASSWORD} lake 0 0 && \
         AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID={USER} AWS_SECRET_ACCESS_KEY={PASSWORD} \
         spark-submit --master 'local[2]' \
         --conf=spark.hadoop.fs.s3a.{{endpoint={NEAR_ENDPOINT},endpoint.region=us-east-1,path.style.access=true}} \
         --class Queries {JAR_URL} write {TABLE} {rows}"
    );
    let container = json!({"name": "writer", "image": "spark:test", "command": ["bash", "-c", script]});
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    ns.apply(&[json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": spec})])
        .await?;
    wait_for_success(ns, "writer").await?;
    let log = ns.logs("writer", "writer").await?;
    Ok(lines_after(&log, "SIZE ").next().context("the table was not written")?.parse()?)
}

/// Runs both passes in one SparkApplication, and returns the driver's log.
async fn run_queries(ns: &Namespace, name: &str, cache: Option<&Value>) -> Result<String> {
    let mut application = SparkApplication::from_example(ns, name, EXECUTORS)?;
    let spec = &mut application.spec;
    spec["mainClass"] = json!("Queries");
    spec["mainApplicationFile"] = json!(JAR_URL);
    spec["arguments"] = json!(["run", TABLE, COUNTERS_URL]);
    // The first pass must not start before all executors have.
    spec["sparkConf"]["spark.scheduler.maxRegisteredResourcesWaitingTime"] = json!("300s");
    for role in ROLES {
        spec[role]["memory"] = json!("1g");
        if name == "direct" {
            spec[role]["annotations"] = json!({});
        } else if cache.is_none() {
            spec[role]["labels"] = json!({"s3-group": "reader"});
        }
    }
    if let Some(cache) = cache {
        let mut policy: Value = serde_yaml::from_str(POLICY_EXAMPLE)?;
        policy["metadata"]["namespace"] = json!(ns.name);
        let listener = &mut policy["spec"]["http"][0];
        listener["cache"] = cache.clone();
        listener["sites"][0]["backends"][0]["service"]["namespace"] = json!(ns.name);
        ns.apply_policy(&policy).await?;
    } else if name == "direct" {
        spec["hadoopConf"]["fs.s3a.endpoint"] = json!("http://minio:9000");
    } else if name == READER_JOBS[0] {
        start_members(ns).await?;
    } else {
        try_join_all(MEMBERS.map(|member| ns.kill_container(member, SIDECAR_CONTAINER))).await?;
    }
    application.submit().await?;
    // Polling the pod takes less CPU from the job than polling the application with kubectl.
    let driver = format!("{name}-driver");
    wait_for_success(ns, &driver).await?;
    application.wait_for_completion().await?;
    ns.logs(&driver, "spark-kubernetes-driver").await
}

async fn start_members(ns: &Namespace) -> Result<()> {
    ns.kubectl(&["delete", "sidecarpolicy", "--all"], "").await?.require_success()?;
    let example = GROUP_EXAMPLE
        .replace("storage/default", "storage/default, storage/spark")
        .replace("storage/", &format!("{}/", ns.name));
    ns.kubectl(&["apply", "-f", "-"], &example).await?.require_success()?;
    try_join_all(MEMBERS.map(|member| ns.wait_for_pod_ready(member))).await.map(drop)
}

fn print_passes(name: &str, log: &str, table_bytes: f64) -> Result<()> {
    // The queries cover every column, so an ideal cache fetches the table once, in the first pass.
    for (line, (pass, ideal)) in lines_after(log, "PASS ").zip([(1, table_bytes / 1e6), (2, 0.0)]) {
        let numbers: Vec<f64> = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
        let [seconds, bytes, gets, heads] = numbers[..] else { bail!("expected four numbers: {line}") };
        println!("{name:11} {pass:4} {:10.1} {ideal:9.1} {gets:6} {heads:6} {seconds:8.1}", bytes / 1e6);
    }
    Ok(())
}

fn lines_after<'a>(log: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    log.lines().filter_map(move |line| line.strip_prefix(prefix))
}
