//! A client that keeps a pool of idle connections to Redis, and uses one of them every second.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::Args;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::print_result;

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_INTERVAL: Duration = Duration::from_secs(1);
/// Large enough to grow a proxy's buffers.
const MESSAGE_BYTES: usize = 100_000;

#[derive(Debug, Args)]
pub struct IdleArgs {
    /// The Redis server, as HOST:PORT.
    address: String,
    /// Number of connections.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    connections: u16,
}

impl IdleArgs {
    /// Repeats forever, and prints `UNIX-TIME idle ok|wrong|failed [DETAIL]` for each call.
    pub(super) async fn run(self) -> Result<()> {
        let mut pool: Vec<Option<TcpStream>> = (0..self.connections).map(|_| None).collect();
        let mut pause = Duration::ZERO;
        loop {
            for (index, slot) in pool.iter_mut().enumerate() {
                let result = timeout(CALL_TIMEOUT, self.echo(slot.take(), index)).await;
                let now = UNIX_EPOCH.elapsed()?.as_secs();
                match result.context("no reply").flatten() {
                    Ok(Some(stream)) => {
                        *slot = Some(stream);
                        print_result(&format!("{now} idle ok"))?;
                    }
                    Ok(None) => print_result(&format!("{now} idle wrong the echo differs from the message"))?,
                    Err(error) => print_result(&format!("{now} idle failed {error:#}"))?,
                }
                sleep(pause).await;
            }
            pause = CALL_INTERVAL;
        }
    }

    /// Returns the connection if the reply is correct.
    async fn echo(&self, stream: Option<TcpStream>, index: usize) -> Result<Option<TcpStream>> {
        let mut stream = match stream {
            Some(stream) => stream,
            None => TcpStream::connect(&self.address).await?,
        };
        let text = format!("{index:10}").repeat(MESSAGE_BYTES / 10);
        let message = format!("${}\r\n{text}\r\n", text.len());
        stream.write_all(format!("*2\r\n$4\r\nECHO\r\n{message}").as_bytes()).await?;
        let mut reply = vec![0; message.len()];
        stream.read_exact(&mut reply).await?;
        Ok((reply == message.as_bytes()).then_some(stream))
    }
}
