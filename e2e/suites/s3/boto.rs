//! Runs each check in `boto.py` as a test. The checks use boto3 and manually signed requests.

use anyhow::Result;

use crate::origin::OriginFixture;

/// Runs a check with and without a cache. Clients must see the same behavior in both cases.
fn run_check(check: &str) -> Result<()> {
    [OriginFixture::shared(), OriginFixture::shared_cached()]
        .into_iter()
        .try_for_each(|origin| origin.run_check("boto.py", check))
}

#[test]
fn put_get_delete_any_size() -> Result<()> {
    run_check("put_get_head_delete")
}

#[test]
fn range_requests_match_origin() -> Result<()> {
    run_check("ranges")
}

#[test]
fn origin_evaluates_conditional_requests() -> Result<()> {
    run_check("conditions")
}

#[test]
fn concurrent_multipart_upload_and_download() -> Result<()> {
    run_check("multipart")
}

#[test]
fn presigned_urls_verify_unless_modified() -> Result<()> {
    run_check("presigned")
}

#[test]
fn copies_from_unusual_keys() -> Result<()> {
    run_check("copy")
}

#[test]
fn unusual_keys_reach_origin_unchanged() -> Result<()> {
    run_check("odd_keys")
}

#[test]
fn listings_match_origin() -> Result<()> {
    run_check("lists")
}

#[test]
fn preserves_content_encoding() -> Result<()> {
    run_check("encoding_is_kept")
}

#[test]
fn chunk_and_trailer_signatures_verify() -> Result<()> {
    run_check("chunk_signatures")
}

#[test]
fn trailer_checksums_verify() -> Result<()> {
    run_check("checksums")
}
