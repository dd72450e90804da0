//! `revalidateAfter`: a write ends the grants that it may affect, and no others.

use serde_json::json;
use tempfile::TempDir;

use super::support::{CacheFixture, format_request};

/// One object in both addressing styles, through a second host name, and by version.
const OBJECT: [&str; 4] =
    ["s3/b/dir/a%20b", "b.s3/dir/a%20b", "localhost/b/dir/a+b", "s3/b/dir/a%20b?versionId=1"];
const SAME_BUCKET: [&str; 2] = ["s3/b/dir/a", "b.s3/dir/a"];
const OTHER_BUCKET: [&str; 2] = ["s3/c/input", "c.s3/input"];
const FORM: &str = "Content-Type: multipart/form-data; boundary=x\r\n";

struct Readers {
    cached: CacheFixture,
    urls: Vec<&'static str>,
    _directory: TempDir,
}

impl Readers {
    async fn new() -> Self {
        Self::for_urls([&OBJECT[..], &SAME_BUCKET, &OTHER_BUCKET].concat()).await
    }

    async fn for_urls(urls: Vec<&'static str>) -> Self {
        let (cached, _directory) = CacheFixture::on_disk(json!({"revalidateAfter": "1h"})).await;
        let readers = Self { cached, urls, _directory };
        assert_eq!(readers.read_all().await, readers.urls);
        readers
    }

    /// Sends a write, and returns the URLs whose grants it has ended.
    async fn revoked_by(&self, method: &str, url: &str, headers: &str, body: &str) -> Vec<&'static str> {
        let mut client = self.cached.sidecar.client().await;
        let headers = format!("{headers}Content-Length: {}\r\n", body.len());
        client.send(request(method, url, &headers) + body).await;
        client.receive().await.unwrap();
        self.read_all().await
    }

    /// Sends a GET and a HEAD for each URL, and returns the URLs for which the origin was asked.
    async fn read_all(&self) -> Vec<&'static str> {
        let mut asked = Vec::new();
        let mut client = self.cached.sidecar.client().await;
        for url in &self.urls {
            self.cached.put(url[url.find('/').unwrap()..].split('?').next().unwrap(), "content");
            self.cached.origin.take_statuses();
            client.send(request("GET", url, "")).await;
            assert_eq!(client.receive().await.unwrap().text(), "content");
            client.send(request("HEAD", url, "")).await;
            assert_eq!(client.receive_head().await.status(), 200);
            match self.cached.origin.take_statuses()[..] {
                [] => {}
                [_, _] => asked.push(*url),
                ref statuses => panic!("only one grant for {url} has ended: {statuses:?}"),
            }
        }
        asked
    }
}

fn request(method: &str, url: &str, headers: &str) -> String {
    let (host, target) = url.split_at(url.find('/').unwrap());
    format_request(method, "alice", target, headers).replace("Host: s3", &format!("Host: {host}"))
}

fn deletion(keys: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    let objects: Vec<_> = keys.into_iter().map(|key| format!("<Object><Key>{key}</Key></Object>")).collect();
    format!("<Delete>{}</Delete>", objects.concat())
}

fn form(fields: &[(&str, &str)]) -> String {
    let part = "--x\r\nContent-Disposition: form-data; name=";
    let fields: Vec<_> =
        fields.iter().map(|(name, value)| format!("{part}\"{name}\"\r\n\r\n{value}\r\n")).collect();
    format!("{}{part}\"file\"; filename=\"a b\"\r\n\r\nnew\r\n--x--\r\n", fields.concat())
}

#[tokio::test]
async fn object_write_ends_only_its_grants_in_both_addressing_styles() {
    let readers = Readers::new().await;
    for bucket in ["s3/b", "b.s3"] {
        for (method, target, headers, body) in [
            ("PUT", "dir/a%20b?x-id=PutObject", "", "new"),
            ("PUT", "/dir%2F%61+b", "", "new"),
            ("PUT", "dir/a%20b?AWSAccessKeyId=a&Signature=b&Expires=1", "", "new"),
            ("PUT", "dir/a%20b", "x-amz-copy-source: /c/input\r\n", ""),
            ("PUT", "dir/a%20b?acl", "", ""),
            ("PUT", "dir/a%20b?retention", "", ""),
            ("PUT", "dir/a%20b?legal-hold", "", ""),
            ("DELETE", "dir/a%20b?tagging", "", ""),
            ("DELETE", "dir/a%20b", "", ""),
            ("DELETE", "dir/a%20b?versionId=1", "", ""),
            ("POST", "dir/a%20b?restore", "", ""),
            ("POST", "dir/a%20b?uploadId=1", "", "<CompleteMultipartUpload/>"),
            ("POST", "?delete", "", &deletion(["other", "dir/a&#32;b"])),
            ("POST", "", FORM, &form(&[("key", "dir/${filename}")])),
        ] {
            let url = format!("{bucket}/{target}");
            assert_eq!(readers.revoked_by(method, &url, headers, body).await, OBJECT, "{method} {url}");
        }
    }
}

#[tokio::test]
async fn unrelated_write_ends_no_grant() {
    let readers = Readers::new().await;
    for (method, url) in [
        ("PUT", "s3/output"),
        ("PUT", "s3/output/part-0"),
        ("PUT", "output.s3/part-0"),
        ("PUT", "s3/b/dir/"),
        ("POST", "s3/b/dir/new?uploads"),
        ("PUT", "s3/b/dir/a?partNumber=1&uploadId=1"),
        ("DELETE", "s3/b/dir/a?uploadId=1"),
    ] {
        assert_eq!(readers.revoked_by(method, url, "", "").await, [""; 0], "{method} {url}");
    }
    // Only the host name could be an alias of the bucket that is written.
    assert_eq!(readers.revoked_by("PUT", "s3/output/input", "", "").await, ["c.s3/input"]);
}

#[tokio::test]
async fn deleting_bucket_or_directory_ends_grants_below_it() {
    let readers = Readers::new().await;
    for url in ["s3/b", "s3/b/", "s3/b/dir/", "b.s3/dir"] {
        assert_eq!(
            readers.revoked_by("DELETE", url, "", "").await,
            [&OBJECT[..], &SAME_BUCKET].concat(),
            "{url}"
        );
    }
}

#[tokio::test]
async fn permission_change_or_unknown_write_ends_all_grants() {
    let readers = Readers::new().await;
    for (method, url, headers, body) in [
        ("PUT", "s3/b?policy", "", "{}"),
        ("DELETE", "b.s3/?policy", "", ""),
        ("PUT", "s3/b/?acl", "", ""),
        ("PUT", "b.s3/?acl", "", ""),
        ("PUT", "s3/b?tagging", "", ""),
        ("PUT", "s3/b?publicAccessBlock", "", ""),
        ("DELETE", "b.s3/", "", ""),
        ("POST", "s3/", "", "Action=DeleteAccessKey"),
        ("POST", "s3/api/logout", "", ""),
        ("PUT", "s3/minio/admin/v3/import-iam", "", ""),
        ("PUT", "s3/b/new?renameObject", "", ""),
        ("PUT", "s3/b/new.tar", "X-Amz-Meta-Snowball-Auto-Extract: true\r\n", ""),
        ("PUT", "s3/b/new/../dir/a", "", ""),
        ("PUT", "s3/point-s3alias/dir/a", "", ""),
        ("MOVE", "s3/b/new", "Destination: /b/dir/a\r\n", ""),
        ("POST", "s3/b?delete", "", "<Delete><Key>new</Key></Broken><Key>dir/a</Key></Delete>"),
        ("POST", "s3/b?delete", "Content-Encoding: aws-chunked\r\n", &deletion(["new"])),
        ("POST", "s3/b", FORM, &form(&[])),
        ("POST", "s3/b", FORM, &form(&[("key", "new"), ("x-minio-fanout-list", "{}")])),
    ] {
        assert_eq!(
            readers.revoked_by(method, url, headers, body).await,
            readers.urls,
            "{method} {url} {body}"
        );
    }
}

#[tokio::test]
async fn any_write_ends_grants_for_ambiguous_paths() {
    let readers =
        Readers::for_urls(vec!["s3/b/dir/", "s3/b/x/../dir/index.html", "s3/tenant:b/dir/index.html"]).await;
    assert_eq!(readers.revoked_by("PUT", "s3/b/dir/index.html", "", "").await, readers.urls);
}

#[tokio::test]
async fn too_many_written_objects_end_all_grants_once() {
    let readers = Readers::for_urls(OTHER_BUCKET.to_vec()).await;
    let mut revoked = Vec::new();
    for batch in 0..10 {
        let body = deletion((0..1000).map(|index| format!("{batch}-{index}")));
        revoked.extend(readers.revoked_by("POST", "s3/b?delete", "", &body).await);
    }
    assert_eq!(revoked, OTHER_BUCKET);
}
