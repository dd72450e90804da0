//! A cache in front of MinIO. Clients get the same responses as without it, and each user's permissions still
//! apply.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use testkit::{Minio, get, retry};

use crate::origin::{OriginFixture, data_dir, s3_client};

const CACHE_HITS_SERIES: &str = "sidecar_http_cache_requests_total{listener=\"test\",result=\"Hit\"}";
const CACHE_FILL_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn shared_cache_enforces_user_permissions() -> Result<()> {
    OriginFixture::shared_cached().run_check("cached.py", "each_user_gets_what_he_may")
}

#[test]
fn direct_writes_are_visible_immediately() -> Result<()> {
    OriginFixture::shared_cached().run_check("cached.py", "what_was_written_elsewhere_is_seen_at_once")
}

#[test]
fn pyarrow_range_reads_hit_cache() -> Result<()> {
    // Use a dedicated instance, so that other tests do not affect the hit count.
    let origin = OriginFixture::start_cached("tables")?;
    origin.run_check("cached.py", "tables_are_read_in_pieces")?;
    let hits = origin.sidecar.metric(CACHE_HITS_SERIES);
    // One of the hits is for the whole file.
    ensure!(hits >= 3.0, "only {hits} cache hits");
    Ok(())
}

#[test]
fn range_reads_are_cached_across_pods() -> Result<()> {
    let origin = OriginFixture::start_cached("pods")?;
    origin.run_check("cached.py", "downloads_in_parts_are_stored")?;
    origin.run_check("cached.py", "columns_of_many_files_are_stored")?;
    let other = origin.with_fresh_sidecar();
    other.run_check("cached.py", "downloads_in_parts_come_from_the_store")?;
    other.run_check("cached.py", "columns_of_many_files_come_from_the_store")
}

#[test]
fn program_downloads_are_cached_across_pods() -> Result<()> {
    let origin = OriginFixture::start_cached("programs")?;
    origin.run_check("cached.py", "downloads_of_programs_are_stored")?;
    origin.with_fresh_sidecar().run_check("cached.py", "downloads_of_programs_come_from_the_store")
}

#[test]
fn disk_cache_enforces_user_permissions() -> Result<()> {
    let origin = OriginFixture::start_cached_on_disk("disk", "")?;
    origin.run_check("cached.py", "each_user_gets_what_he_may")?;
    origin.run_check("cached.py", "what_was_written_elsewhere_is_seen_at_once")
}

#[test]
fn old_minio_leaks_no_object_and_is_reported() -> Result<()> {
    let start_minio = |name: &str| Minio::start_old_release(&data_dir(name));
    for origin in [
        OriginFixture::with_disk(start_minio("old-disk")?, "old-disk", "")?,
        OriginFixture::with_bucket(start_minio("old-bucket")?, "old-bucket")?,
    ] {
        origin.run_check("cached.py", "closed_bucket_is_private_at_once")?;
        // A sidecar that has seen an open bucket does not rely on 304 responses, and so has nothing to warn about.
        let origin = origin.with_fresh_sidecar();
        origin.run_check("cached.py", "faulty_304_is_not_trusted")?;
        retry("the warning in the status", || {
            get(origin.sidecar.admin_address, "/status")
                .filter(|(_, body)| body.contains("without checking access"))
        });
    }
    Ok(())
}

#[test]
fn current_minio_is_trusted() -> Result<()> {
    let origin = OriginFixture::start_cached_on_disk("trusted", "")?;
    origin.run_check("cached.py", "closed_bucket_is_private_at_once")?;
    ensure!(!origin.sidecar.log().contains("unconditional"), "{}", origin.sidecar.log());
    Ok(())
}

#[test]
fn duckdb_second_run_comes_from_disk() -> Result<()> {
    OriginFixture::start_cached_on_disk("duckdb", "")?.run_check("cached.py", "duckdb_saves_origin_bytes")
}

#[test]
fn duckdb_second_run_sends_only_listings() -> Result<()> {
    OriginFixture::start_cached_on_disk("grants", "revalidateAfter: 1h")?
        .run_check("cached.py", "duckdb_sends_only_listings")
}

#[test]
fn pyarrow_never_mixes_versions() -> Result<()> {
    let origin = OriginFixture::start_cached_on_disk("versions", "revalidateAfter: 1h")?;
    origin.run_check("cached.py", "pyarrow_never_mixes_versions")?;
    ensure!(origin.sidecar.log().contains("read the object again"), "{}", origin.sidecar.log());
    Ok(())
}

#[test]
fn four_pods_fetch_cold_object_once() -> Result<()> {
    let origin = OriginFixture::start_cached_on_disk("deployment", "")?;
    let pods = [(); 4].map(|()| origin.start_client_sidecar());
    let urls = pods.each_ref().map(|pod| format!("http://{}", pod.address)).join(",");
    origin.run_check_through(&urls, "cached.py", "pods_share_one_download")
}

#[tokio::test]
async fn sdk_checksums_verify_on_cache_hits() -> Result<()> {
    let origin = tokio::task::spawn_blocking(OriginFixture::shared_cached).await?;
    let s3 = s3_client(&origin.sidecar_url());
    let bucket = "sdk-cached";
    let body = vec![7; 900_000];
    s3.create_bucket().bucket(bucket).send().await?;
    s3.put_object().bucket(bucket).key("key").body(body.clone().into()).send().await?;
    let start = Instant::now();
    let before = origin.sidecar.metric(CACHE_HITS_SERIES);
    while origin.sidecar.metric(CACHE_HITS_SERIES) < before + 3.0 {
        let got = s3.get_object().bucket(bucket).key("key").send().await?;
        ensure!(got.body.collect().await?.to_vec() == body);
        ensure!(start.elapsed() < CACHE_FILL_TIMEOUT, "timed out waiting for cache hits");
    }
    Ok(())
}
