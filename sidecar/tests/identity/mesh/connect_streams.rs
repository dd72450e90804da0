//! HTTP/2 CONNECT between a client and a server of the `h2` crate.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream, ext::Protocol, server::SendResponse};
use http::{Request, Response};

use super::{client_id::start, *};

static HAS_DATA_AFTER_HALF_CLOSE: AtomicBool = AtomicBool::new(false);

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn run(test: impl Future<Output = ()>) {
    block_on(async { tokio::time::timeout(STEP_TIMEOUT, test).await.unwrap() });
}

fn serve<const IS_EXTENDED: bool>(stream: TcpStream) {
    stream.set_nonblocking(true).unwrap();
    let mut builder = h2::server::Builder::new();
    if IS_EXTENDED {
        builder.enable_connect_protocol();
    }
    block_on(async {
        let handshake = builder.handshake(tokio::net::TcpStream::from_std(stream).unwrap());
        let Ok(mut connection) = handshake.await else { return };
        while let Some(Ok((request, response))) = connection.accept().await {
            tokio::spawn(echo(request, response));
        }
    });
}

/// Describes the request, and then echoes until the client ends the stream or sends `quit`.
async fn echo(request: Request<RecvStream>, mut response: SendResponse<Bytes>) -> Result<(), h2::Error> {
    let protocol = request.extensions().get::<Protocol>().map_or("tcp", Protocol::as_str);
    let id = request.headers()["sidecar-client-id"].to_str().unwrap();
    let mut output = response.send_response(Response::new(()), false)?;
    output.send_data(format!("{} {protocol} {id}", request.uri()).into(), false)?;
    let mut input = request.into_body();
    while let Some(data) = input.data().await.transpose()? {
        match &*data {
            b"quit" => output.send_data(Bytes::new(), true)?,
            b"late" => HAS_DATA_AFTER_HALF_CLOSE.store(true, Ordering::Relaxed),
            _ => output.send_data(data, false)?,
        }
    }
    output.send_data("bye".into(), true)
}

async fn open(
    address: SocketAddr,
    is_extended: bool,
) -> Result<(Response<RecvStream>, SendStream<Bytes>), h2::Error> {
    let (mut client, mut connection) =
        h2::client::handshake(tokio::net::TcpStream::connect(address).await.unwrap()).await?;
    let mut pings = connection.ping_pong().unwrap();
    tokio::spawn(connection);
    // The server's settings precede its reply.
    pings.ping(h2::Ping::opaque()).await?;
    assert!(!is_extended || client.is_extended_connect_protocol_enabled());
    let request = match is_extended {
        true => Request::connect("https://a/chat").extension(Protocol::from("websocket")),
        false => Request::connect("db:5432"),
    };
    let (response, output) =
        client.send_request(request.header("sidecar-client-id", "forged").body(()).unwrap(), false)?;
    Ok((response.await?, output))
}

async fn read_to_end(mut input: RecvStream) -> String {
    let mut text = String::new();
    while let Some(data) = input.data().await {
        text += str::from_utf8(&data.unwrap()).unwrap();
    }
    text
}

#[test]
fn stream_carries_data_in_both_directions() {
    let (address, _sidecars) = start(serve::<true>, &["Detect"], "Detect");
    for (is_extended, target) in [(false, "db:5432 tcp"), (true, "https://a/chat websocket")] {
        run(async {
            let (response, mut output) = open(address, is_extended).await.unwrap();
            assert_eq!(response.status(), 200);
            let mut input = response.into_body();
            assert_eq!(input.data().await.unwrap().unwrap(), format!("{target} {WEB_ID}"));
            output.send_data("ping".into(), false).unwrap();
            assert_eq!(input.data().await.unwrap().unwrap(), "ping");
            output.send_data(Bytes::new(), true).unwrap();
            assert_eq!(read_to_end(input).await, "bye");
        });
    }
}

#[test]
fn client_can_send_after_server_has_finished() {
    let (address, _sidecars) = start(serve::<false>, &["Detect"], "Detect");
    run(async {
        let (response, mut output) = open(address, false).await.unwrap();
        assert_eq!(response.status(), 200);
        output.send_data("quit".into(), false).unwrap();
        read_to_end(response.into_body()).await;
        output.send_data("late".into(), true).unwrap();
        let wait =
            || retry("the data arrives", || HAS_DATA_AFTER_HALF_CLOSE.load(Ordering::Relaxed).then_some(()));
        tokio::task::spawn_blocking(wait).await.unwrap();
    });
}

#[test]
fn client_is_told_to_use_http1_if_server_lacks_extension() {
    let (address, _sidecars) = start(serve::<false>, &["Detect"], "Detect");
    run(async {
        assert_eq!(open(address, true).await.unwrap_err().reason(), Some(Reason::HTTP_1_1_REQUIRED))
    });
}

#[test]
fn declared_port_and_enforced_rules_reject_stream() {
    let (address, _sidecars) = start(serve::<true>, &["Http"], "Detect");
    run(async { assert_eq!(open(address, false).await.unwrap().0.status(), 400) });
    for (mode, expected) in [("Strict", 403), ("Permissive", 200)] {
        let config = requests::allow_requests(mode, &json!([{"path": {"value": "/"}}]));
        let (address, _sidecars) = requests::start(start_server(pod_ip(1), serve::<true>), &config);
        for is_extended in [false, true] {
            run(async { assert_eq!(open(address, is_extended).await.unwrap().0.status(), expected) });
        }
    }
}
