//! The echo client. Prints one line per field that a test may check, and a blank line after each response.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::Args;
use http::{
    HeaderMap, Method, Request, Uri, Version,
    header::{CONTENT_TYPE, TE},
    uri::Scheme,
};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::time::timeout;

use crate::workload::grpc;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BODY: usize = 1 << 20;

/// The gRPC method to call. The choice is arbitrary, because the echo server treats all methods alike.
const GRPC_METHOD: &str = "/proto.EchoTestService/Echo";

/// Send requests and print the responses; fails only if there is no response.
#[derive(Debug, Args)]
pub struct CallArgs {
    /// Target URL, such as http://echo/path or grpc://echo:7070.
    url: Uri,
    #[arg(long, default_value = "GET")]
    method: Method,
    /// Request header, as `name:value`.
    #[arg(short = 'H', long = "header")]
    headers: Vec<String>,
    #[arg(long, default_value_t = 1)]
    count: u32,
}

impl CallArgs {
    pub(in crate::workload) async fn run(self) -> anyhow::Result<ExitCode> {
        let is_grpc = self.url.scheme_str() == Some("grpc");
        let mut parts = self.url.clone().into_parts();
        parts.scheme = Some(Scheme::HTTP);
        if is_grpc || parts.path_and_query.is_none() {
            parts.path_and_query = Some((if is_grpc { GRPC_METHOD } else { "/" }).parse()?);
        }
        let url = Uri::from_parts(parts)?;
        let client = Client::builder(TokioExecutor::new()).http2_only(is_grpc).build_http::<Full<Bytes>>();
        for _ in 0..self.count {
            let request = self.build_request(&url, is_grpc)?;
            let exchange = async {
                let response = client.request(request).await.context("no response")?;
                let (head, body) = response.into_parts();
                let body = Limited::new(body, MAX_BODY).collect().await.map_err(anyhow::Error::from_boxed)?;
                anyhow::Ok((head, body))
            };
            let Ok(received) = timeout(REQUEST_TIMEOUT, exchange).await else {
                bail!("no response within {REQUEST_TIMEOUT:?}")
            };
            let (head, body) = received?;
            let trailers = body.trailers().cloned().unwrap_or_default();
            let mut status = head.status.as_u16();
            let mut content = body.to_bytes();
            if is_grpc {
                // A trailers-only response carries the status in its headers.
                let code = [&trailers, &head.headers].into_iter().find_map(|all| all.get("grpc-status"));
                if code.is_none_or(|code| code != "0") {
                    status = 503;
                }
                content = grpc::unframe(&content);
            }
            super::super::print_result(&format_response(status, &head.headers, &content))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn build_request(&self, url: &Uri, is_grpc: bool) -> anyhow::Result<Request<Full<Bytes>>> {
        let mut request = Request::builder().uri(url.clone()).method(self.method.clone());
        for header in &self.headers {
            let (name, value) = header.split_once(':').with_context(|| format!("{header} has no colon"))?;
            request = request.header(name, value.trim_start());
        }
        let mut body = Bytes::new();
        if is_grpc {
            request = request.method(Method::POST).version(Version::HTTP_2);
            request = request.header(CONTENT_TYPE, grpc::MEDIA_TYPE).header(TE, "trailers");
            body = grpc::frame(&[]);
        }
        Ok(request.body(Full::new(body))?)
    }
}

fn format_response(status: u16, headers: &HeaderMap, body: &[u8]) -> String {
    let mut text = format!("StatusCode={status}\n");
    for (name, value) in headers {
        text.push_str(&format!("ResponseHeader={name}:{}\n", String::from_utf8_lossy(value.as_bytes())));
    }
    text.push_str(String::from_utf8_lossy(body).trim_end());
    text.push('\n');
    text
}
