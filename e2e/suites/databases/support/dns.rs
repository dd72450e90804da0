//! CoreDNS with a zone file that tests can change at runtime.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use anyhow::{Context, Result};
use tempfile::TempDir;
use testkit::{Process, prebuilt_tool_path};

use super::{run, wait_for};

/// Name of the TXT record that holds the version of the zone being served.
const VERSION_RECORD: &str = "version.test";

/// A running CoreDNS instance that serves UDP and TCP on one address.
pub(crate) struct HyperResolver {
    pub(crate) address: SocketAddr,
    process: Option<Process>,
    directory: TempDir,
    version: AtomicU32,
}

impl HyperResolver {
    /// Starts CoreDNS with the given records, in zone file syntax with absolute names:
    /// `db.test. 1 IN A 127.0.0.11` or `11.0.0.127.in-addr.arpa. 1 IN PTR db.test.`
    pub(crate) fn start(address: SocketAddr, records: &[&str]) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut server = Self { address, process: None, directory, version: AtomicU32::new(0) };
        server.write_zone(records)?;
        server.spawn()?;
        Ok(server)
    }

    /// Replaces all records and waits until the new ones are served.
    pub(crate) fn set_records(&self, records: &[&str]) -> Result<()> {
        self.write_zone(records)?;
        self.reload()?;
        self.wait_for_current_zone()
    }

    /// Makes the server answer every query with SERVFAIL.
    pub(crate) fn respond_with_servfail(&self) -> Result<()> {
        // CoreDNS returns SERVFAIL when no plugin handles a query.
        self.write_corefile("")?;
        self.reload()?;
        wait_for("CoreDNS returns SERVFAIL", || {
            let answer = self.dig(&[VERSION_RECORD, "TXT", "+comments"])?;
            Ok(answer.contains("status: SERVFAIL").then_some(()))
        })
    }

    /// Stops the server, so that its address refuses connections.
    pub(crate) fn stop(&mut self) {
        self.process = None;
    }

    /// Starts the process with the most recent records.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let program = coredns()?;
        let log = self.directory.path().join("log");
        let process =
            Process::start("KILL", &log, |command| command.arg(program).arg("-conf").arg(self.corefile()))?;
        self.process = Some(process);
        self.wait_for_current_zone().with_context(|| fs::read_to_string(log).unwrap_or_default())
    }

    /// Queries this server with dig and returns the output.
    pub(crate) fn dig(&self, arguments: &[&str]) -> Result<String> {
        dig(self.address, arguments)
    }

    fn wait_for_current_zone(&self) -> Result<()> {
        let version = format!("\"{}\"", self.version.load(Relaxed));
        wait_for("the latest records are served", || {
            Ok((self.dig(&[VERSION_RECORD, "TXT", "+short"])? == version).then_some(()))
        })
    }

    /// Reloads the config. CoreDNS opens the new sockets before closing the old ones, so no query is lost.
    fn reload(&self) -> Result<()> {
        self.process.as_ref().context("CoreDNS is not running")?.signal("USR1")
    }

    fn write_zone(&self, records: &[&str]) -> Result<()> {
        let version = self.version.fetch_add(1, Relaxed) + 1;
        let zone = format!(
            ". 1 IN SOA {VERSION_RECORD}. nobody.test. {version} 60 60 60 1\n. 1 IN NS {VERSION_RECORD}.\n\
             {VERSION_RECORD}. 0 IN TXT {version}\n{}\n",
            records.join("\n")
        );
        let file = self.directory.path().join("zone");
        fs::write(&file, zone)?;
        self.write_corefile(&format!("file {} .", file.display()))
    }

    fn write_corefile(&self, plugin: &str) -> Result<()> {
        let ip = self.address.ip();
        let port = self.address.port();
        let text = format!(".:{port} {{\n  bind {ip}\n  errors\n  {plugin}\n}}\n");
        Ok(fs::write(self.corefile(), text)?)
    }

    fn corefile(&self) -> PathBuf {
        self.directory.path().join("Corefile")
    }
}

/// Returns the path of CoreDNS. The first call downloads it.
fn coredns() -> Result<PathBuf> {
    prebuilt_tool_path("coredns")
}

/// Like [`testkit::reexec_in_netns`], but makes sure that CoreDNS is installed first.
pub(crate) fn reexec_in_netns() -> bool {
    // The namespace has no network access, so download it now.
    coredns().unwrap();
    testkit::reexec_in_netns()
}

/// Adds addresses such as 10.0.0.1/32 to the loopback interface.
pub(crate) fn add_loopback_addresses(addresses: &[&str]) -> Result<()> {
    // `nodad` skips duplicate address detection, so that an IPv6 address is usable immediately.
    addresses.iter().try_for_each(|address| {
        let family = if address.contains(':') { &["nodad"][..] } else { &[] };
        run("ip", &[&["address", "add", address, "dev", "lo"], family].concat()).map(drop)
    })
}

/// Queries `address` with dig and returns the answer section. Tries once, unless `arguments` overrides that.
pub(crate) fn dig(address: SocketAddr, arguments: &[&str]) -> Result<String> {
    let server = format!("@{}", address.ip());
    let port = address.port().to_string();
    let default_args = [&server, "-p", &port, "+tries=1", "+time=2", "+noall", "+answer"];
    run("dig", &[&default_args, arguments].concat())
}
