//! A lookup server on the node's address.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use crds::mesh::lookup::LOOKUP_PATH;
use serde_json::{Value, json};
use testkit::ca::TestCa;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::watch,
};
use tokio_rustls::TlsAcceptor;

pub(super) const URL: &str = "https://10.0.0.1:8443";

/// Answers by the JSON text of their key.
type Answers = BTreeMap<String, Value>;

pub(super) struct ScriptedOperator {
    answers: watch::Sender<Answers>,
    _runtime: Runtime,
}

impl ScriptedOperator {
    pub(super) fn start(authority: &TestCa) -> Self {
        let pair = authority.issue(&["10.0.0.1"]);
        let mut tls = testkit::tls::server()
            .with_no_client_auth()
            .with_single_cert(pair.chain(), pair.private_key())
            .unwrap();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let (answers, receiver) = watch::channel(Answers::new());
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(TcpListener::bind("10.0.0.1:8443")).unwrap();
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(acceptor.clone(), socket, receiver.clone()));
            }
        });
        let operator = Self { answers, _runtime: runtime };
        let cluster = json!({"networks": ["10.0.0.0/8", "fd00::/8"], "serviceNetworks": ["10.96.0.0/16"]});
        operator.answer(json!("cluster"), json!({"cluster": cluster}));
        operator
    }

    pub(super) fn answer(&self, key: Value, answer: Value) {
        self.answers.send_modify(|answers| drop(answers.insert(key.to_string(), answer)));
    }
}

async fn serve(
    acceptor: TlsAcceptor,
    socket: TcpStream,
    mut answers: watch::Receiver<Answers>,
) -> Option<()> {
    let mut connection = h2::server::handshake(acceptor.accept(socket).await.ok()?).await.ok()?;
    let (mut request, mut respond) =
        connection.accept().await?.ok().filter(|(request, _)| request.uri().path() == LOOKUP_PATH)?;
    tokio::spawn(async move { while let Some(Ok(_)) = connection.accept().await {} });
    let mut response = respond.send_response(http::Response::new(()), false).ok()?;
    let mut received = Vec::new();
    loop {
        tokio::select! {
            chunk = request.body_mut().data() => received.extend(chunk?.ok()?),
            changed = answers.changed() => changed.ok()?,
        }
        for line in received.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice::<Value>) {
            let key = &line["subscribe"];
            let answer = answers.borrow().get(&key.to_string()).cloned().unwrap_or(json!("unknown"));
            response.send_data(Bytes::from(format!("{}\n", json!({"answer": [key, answer]}))), false).ok()?;
        }
    }
}
