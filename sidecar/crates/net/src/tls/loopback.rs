//! TLS on 127.0.0.1, for clients that behave differently without it. They trust the certificate itself, and load it
//! only once, so it must outlast a restart of the sidecar.

use std::{fs, io::Write, net::Ipv4Addr, path::Path, time::SystemTime};

use crds::config::ListenerTls;
use sidecar_base::{disk, problem::Problem};

use super::{TlsServer, certificate_error, self_signed};

const KEY_FILE: &str = "loopback.key";
const CERTIFICATE_FILE: &str = "sidecar.crt";

/// Loads the key and the certificate, or else creates them. The server also accepts plaintext.
pub(super) fn load_or_create(key_dir: &Path, certificate_dir: &Path) -> Result<TlsServer, Problem> {
    let key_path = key_dir.join(KEY_FILE);
    let certificate_path = certificate_dir.join(CERTIFICATE_FILE);
    let settings = ListenerTls {
        key_file: Some(key_path.display().to_string()),
        certificate_file: Some(certificate_path.display().to_string()),
        ..ListenerTls::default()
    };
    // S3 does not offer HTTP/2 either.
    let load = || TlsServer::load(&settings, &[b"http/1.1"]).map(TlsServer::allowing_plaintext);
    load().or_else(|_| {
        let hosts = vec![Ipv4Addr::LOCALHOST.to_string()];
        let (certificate, key) = self_signed::issue(hosts, SystemTime::now()).map_err(certificate_error)?;
        write(&key_path, 0o600, &key.serialize_pem())?;
        write(&certificate_path, 0o644, &certificate.pem())?;
        load()
    })
}

fn write(path: &Path, mode: u32, pem: &str) -> Result<(), Problem> {
    path.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| disk::replace(path, mode, |file| file.write_all(pem.as_bytes())))
        .map_err(|error| {
            Problem::new(format!("failed to write {}: {error}", path.display()), "use a writable directory")
        })
}
