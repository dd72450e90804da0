//! SparkApplications on Iceberg and Delta Lake, through `spec.s3` and permanent members.

use anyhow::{Context, Result, ensure};
use e2e::Namespace;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::eventually;

use crate::{
    JOB_TIMEOUT,
    job::wait_for_success,
    members::{
        JAVA_OPTIONS, ORIGIN, SESSION_SECONDS, group_total, replace_members, run_without_sidecar,
        with_members,
    },
    spark_operator::{ROLES, SparkApplication, with_spark_operator},
};

const TABLES: [(&str, &str); 2] = [("iceberg", "lake.shop.sales"), ("delta", "delta.`s3a://lake/delta`")];
const ROWS_PER_COMMIT: u64 = 300_000;
/// No setting names an endpoint, a region or credentials.
const SETTINGS: [(&str, &str); 11] = [
    ("spark.sql.catalog.lake", "org.apache.iceberg.spark.SparkCatalog"),
    ("spark.sql.catalog.lake.type", "hadoop"),
    ("spark.sql.catalog.lake.warehouse", "s3a://lake/iceberg"),
    ("spark.sql.catalog.lake.io-impl", "org.apache.iceberg.aws.s3.S3FileIO"),
    ("spark.sql.catalog.spark_catalog", "org.apache.spark.sql.delta.catalog.DeltaCatalog"),
    ("spark.sql.extensions", "io.delta.sql.DeltaSparkSessionExtension"),
    ("spark.databricks.delta.snapshotPartitions", "1"),
    ("spark.sql.shuffle.partitions", "1"),
    ("spark.ui.enabled", "false"),
    ("spark.kubernetes.driverEnv.AWS_EC2_METADATA_DISABLED", "true"),
    ("spark.executorEnv.AWS_EC2_METADATA_DISABLED", "true"),
];

#[tokio::test]
async fn second_job_reads_iceberg_and_delta_from_members() -> Result<()> {
    with_members("spark-tables", async |ns| {
        with_spark_operator(ns, &["webhook.enable=false"], async || {
            let mut results = Vec::new();
            for (format, table) in TABLES {
                let before = origin_bytes(ns).await?;
                let statements = [writes(format, table), queries(table)].concat();
                let first = run_application(ns, &format!("{format}-1"), &statements).await?;
                let rows = 2 * ROWS_PER_COMMIT;
                let totals = format!("{rows} {}", rows * (rows - 1) / 2);
                ensure!(first.first() == Some(&totals), "{format} lost rows: {first:?}");

                // New pods have only their volumes, and their counters start at zero.
                replace_members(ns).await?;
                let between = origin_bytes(ns).await?;
                let second = run_application(ns, &format!("{format}-2"), &queries(table)).await?;
                ensure!(second == first, "{format} returned {second:?} after {first:?}");
                let cold = between - before;
                let warm = origin_bytes(ns).await? - between;
                let served = group_total(ns, "servedBytes").await? as f64;
                println!("{format}: MinIO sent {cold} and then {warm} bytes, and the members {served}");
                ensure!(served / (served + warm) >= 0.95 && warm / cold <= 0.05, "{format} missed the cache");
                results.extend(second);
            }
            let direct = query_directly(ns).await?;
            ensure!(results == direct, "the jobs returned {results:?} instead of {direct:?}");
            ns.plugin("cache purge s3-cache").await.map(drop)
        })
        .await
    })
    .await
}

fn writes(format: &str, table: &str) -> Vec<String> {
    let rows = |first: u64| {
        let end = first + ROWS_PER_COMMIT;
        format!("SELECT id, id % 5 AS shop, md5(string(id)) AS note FROM range({first}, {end}, 1, 2)")
    };
    vec![
        format!("CREATE TABLE {table} USING {format} AS {}", rows(0)),
        format!("INSERT INTO {table} {}", rows(ROWS_PER_COMMIT)),
        // The cache does not store objects that were written in the last two seconds.
        "(SELECT reflect('java.lang.Thread', 'sleep', 3000L))".to_owned(),
    ]
}

fn queries(table: &str) -> Vec<String> {
    vec![
        format!("SELECT count(*), sum(id) FROM {table}"),
        format!("SELECT shop, bit_xor(xxhash64(id, note)) FROM {table} GROUP BY shop ORDER BY shop"),
        format!("SELECT note FROM {table} WHERE id = 123456"),
    ]
}

async fn run_application(ns: &Namespace, name: &str, statements: &[String]) -> Result<Vec<String>> {
    // The last two queries run after the sessions of the earlier statements have expired.
    let mut statements = statements.to_vec();
    let pause = format!("(SELECT reflect('java.lang.Thread', 'sleep', {SESSION_SECONDS}000L))");
    statements.insert(statements.len() - 2, pause);
    let mut application = SparkApplication::from_example(ns, name, 1)?;
    let spec = &mut application.spec;
    spec["mainClass"] = json!("Sql");
    spec["arguments"] = json!(statements);
    spec["hadoopConf"] = json!({});
    spec["sparkConf"] = SETTINGS.into_iter().collect();
    for role in ROLES {
        spec[role]["memory"] = json!("1g");
        spec[role]["javaOptions"] = json!(JAVA_OPTIONS);
    }
    application.submit().await?;
    let driver = format!("{name}-driver");
    let pod =
        eventually(JOB_TIMEOUT, "the driver exists", async || Ok(ns.api::<Pod>().get_opt(&driver).await?))
            .await?;
    let env = json!(pod)["spec"]["containers"][0]["env"].to_string();
    ensure!(env.contains("AWS_ENDPOINT_URL_S3"), "the driver would call AWS: {env}");
    wait_for_success(ns, &driver).await?;
    let sessions = ns.logs("minio", "issuer").await?;
    for pod in application.wait_for_completion().await? {
        let pod = pod.name_any();
        let count = sessions.lines().filter(|line| line.ends_with(&pod)).count();
        ensure!(count >= 2, "{pod} did not renew its session: {sessions}");
    }
    Ok(result_rows(&ns.logs(&driver, "spark-kubernetes-driver").await?))
}

async fn query_directly(ns: &Namespace) -> Result<Vec<String>> {
    let direct = [
        ("spark.master", "local[1]"),
        ("spark.hadoop.fs.s3a.endpoint", ORIGIN),
        ("spark.hadoop.fs.s3a.path.style.access", "true"),
        ("spark.sql.catalog.lake.s3.endpoint", ORIGIN),
        ("spark.sql.catalog.lake.s3.path-style-access", "true"),
    ];
    let mut command = vec!["spark-submit".to_owned(), "--class=Sql".to_owned()];
    command.extend(SETTINGS.iter().chain(&direct).map(|(name, value)| format!("--conf={name}={value}")));
    command.push("/opt/spark/wordcount.jar".to_owned());
    command.extend(TABLES.iter().flat_map(|(_, table)| queries(table)));
    Ok(result_rows(&run_without_sidecar(ns, "direct", command).await?))
}

fn result_rows(log: &str) -> Vec<String> {
    log.lines().filter_map(|line| line.strip_prefix("RESULT ")).map(str::to_owned).collect()
}

/// Returns the size of all S3 responses so far by MinIO's own count, which includes listings.
async fn origin_bytes(ns: &Namespace) -> Result<f64> {
    let (status, page) = ns.http_get("minio", 9000, "/minio/metrics/v3/api/requests").await?;
    ensure!(status == 200, "MinIO's metrics returned {status}");
    // MinIO omits a counter that is zero.
    let Some(line) = page.lines().find(|line| line.starts_with("minio_api_requests_traffic_sent_bytes"))
    else {
        return Ok(0.0);
    };
    Ok(line.rsplit(' ').next().context("the counter has no value")?.parse()?)
}
