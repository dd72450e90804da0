//! Automatic certificates from a real ACME server, with its fault injection enabled.

use std::{fs, net::SocketAddr, path::Path};

use anyhow::{Result, ensure};
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tempfile::TempDir;
use testkit::{STEP_TIMEOUT, Sidecar, free_port, get, retry_with_timeout};

use crate::{
    browser::Browser,
    pebble::{Pebble, SkewedClockServer},
};

/// Pebble logs this for each order that it accepts.
const ORDER_LOG_LINE: &str = "Added order ";

/// Settings for a sidecar with an ACME TLS listener and a plaintext listener that requires authentication on
/// every path.
struct AcmeFixture<'a> {
    http_port: u16,
    tls_port: u16,
    state_dir: &'a Path,
    acme_settings: String,
}

impl<'a> AcmeFixture<'a> {
    /// Uses the ports on which Pebble validates challenges.
    fn new(pebble: &Pebble, state_dir: &'a TempDir, acme: String) -> Self {
        let Pebble { http_port, tls_port, .. } = *pebble;
        Self { http_port, tls_port, state_dir: state_dir.path(), acme_settings: acme }
    }

    fn start(&self) -> Result<Sidecar> {
        let Self { http_port, tls_port, .. } = self;
        let keys = self.state_dir.join("keys");
        fs::write(&keys, "someone 0123456789abcdef\n")?;
        let sidecar = Sidecar::start(&[]);
        let sites =
            format!("sites: [{{name: only, backends: [{{addresses: [\"{}\"]}}]}}]", sidecar.admin_address);
        sidecar.write_config(&format!(
            "http:
- name: plain
  port: {http_port}
  authentication: {{apiKeys: {{file: {}}}}}
  routes: [{{name: all, filters: [{{type: RequestRedirect, requestRedirect: {{scheme: https}}}}]}}]
  {sites}
- name: web
  port: {tls_port}
  tls: {{acme: {{{}, stateDirectory: {}}}}}
  {sites}
",
            keys.display(),
            self.acme_settings,
            self.state_dir.join("acme").display(),
        ));
        sidecar.wait_ready();
        Ok(sidecar)
    }

    fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.tls_port).into()
    }

    /// Forces immediate renewal of a host's certificate, and returns the new one.
    fn force_renewal(
        &self,
        pebble: &Pebble,
        certificate: &CertificateDer<'_>,
        host: &str,
    ) -> Result<CertificateDer<'static>> {
        pebble.request_renewal(certificate)?;
        let history = self.state_dir.join(format!("acme/certificates/{host}.json"));
        retry_with_timeout(STEP_TIMEOUT, "a renewed certificate", || {
            // The cached renewal info stays valid for hours, and a query in flight can write it again.
            if history.exists() {
                fs::remove_file(&history)?;
            }
            Ok(Some(pebble.served_certificate(self.address(), host)?).filter(|next| next != certificate))
        })
    }
}

#[test]
fn certificates_persist_and_renew_on_request() -> Result<()> {
    let pebble = Pebble::start(&json!({}))?;
    let state_dir = tempfile::tempdir()?;
    let acme =
        format!("hosts: [a.test, b.test], email: me@example.com, {}", pebble.acme_settings("directory"));
    let fixture = AcmeFixture::new(&pebble, &state_dir, acme);
    let sidecar = fixture.start()?;
    let served_cert = |host: &str| pebble.served_certificate(fixture.address(), host);
    let first =
        retry_with_timeout(STEP_TIMEOUT, "a certificate for a.test", || served_cert("a.test").map(Some))?;
    let other =
        retry_with_timeout(STEP_TIMEOUT, "a certificate for b.test", || served_cert("b.test").map(Some))?;
    ensure!(first != other, "each host should have its own certificate");
    let orders = pebble.count_log_lines(ORDER_LOG_LINE);

    drop(sidecar);
    let sidecar = fixture.start()?;
    ensure!(
        served_cert("a.test")? == first,
        "the stored certificate should be served immediately: {}",
        sidecar.log()
    );
    ensure!(
        pebble.count_log_lines(ORDER_LOG_LINE) == orders,
        "the restart caused a new order: {}",
        sidecar.log()
    );
    fixture.force_renewal(&pebble, &first, "a.test")?;
    ensure!(
        pebble.count_log_lines("is a replacement of") > 0,
        "the order does not name the certificate that it replaces: {}",
        sidecar.log()
    );
    ensure!(served_cert("b.test")? == other, "the other host's certificate should be unchanged");
    ensure!(sidecar.metric("sidecar_tls_certificate_expiry_timestamp_seconds{") > 0.0);
    Ok(())
}

#[test]
fn browser_accepts_renewed_certificate() -> Result<()> {
    let pebble = Pebble::start(&json!({}))?;
    let state_dir = tempfile::tempdir()?;
    let fixture = AcmeFixture::new(
        &pebble,
        &state_dir,
        format!("hosts: [a.test], {}", pebble.acme_settings("directory")),
    );
    let sidecar = fixture.start()?;
    let served_cert = || pebble.served_certificate(fixture.address(), "a.test");
    let first = retry_with_timeout(STEP_TIMEOUT, "a certificate", || served_cert().map(Some))?;
    let mut browser =
        Browser::start(&format!("https://a.test:{}/live", fixture.tls_port), &pebble.root_file()?)?;
    ensure!(
        browser.certificate()? == first,
        "the browser received a different certificate: {}",
        sidecar.log()
    );
    let next = fixture.force_renewal(&pebble, &first, "a.test")?;
    browser.reconnect()?;
    ensure!(
        browser.certificate()? == next,
        "the browser did not receive the renewed certificate: {}",
        sidecar.log()
    );
    Ok(())
}

#[test]
fn tls_alpn_01_works_without_port_80() -> Result<()> {
    let pebble = Pebble::start(&json!({"httpPort": 1}))?;
    let state_dir = tempfile::tempdir()?;
    let acme = format!("hosts: [a.test], challenge: TlsAlpn01, {}", pebble.acme_settings("directory"));
    let fixture = AcmeFixture::new(&pebble, &state_dir, acme);
    let sidecar = fixture.start()?;
    let served_cert = || pebble.served_certificate(fixture.address(), "a.test").map(Some);
    retry_with_timeout(STEP_TIMEOUT, "a certificate", served_cert)
        .map_err(|error| error.context(sidecar.log()))?;
    Ok(())
}

#[test]
fn falls_back_to_ca_with_external_account() -> Result<()> {
    let keys = json!({"mine": "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W"});
    let settings = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": keys});
    let pebble = Pebble::start(&settings)?;
    let state_dir = tempfile::tempdir()?;
    let key = state_dir.path().join("key");
    fs::write(&key, keys["mine"].as_str().unwrap_or_default())?;
    let acme = format!(
        "hosts: [a.test], directory: \"https://localhost:{}/\", externalAccount: {{keyId: mine, keyFile: {}}}, {}",
        free_port(),
        key.display(),
        pebble.acme_settings("fallbackDirectory"),
    );
    let fixture = AcmeFixture::new(&pebble, &state_dir, acme);
    let sidecar = fixture.start()?;
    let served_cert = || pebble.served_certificate(fixture.address(), "a.test").map(Some);
    retry_with_timeout(STEP_TIMEOUT, "a certificate", served_cert)
        .map_err(|error| error.context(sidecar.log()))?;
    ensure!(sidecar.log().contains("the primary CA failed to issue a certificate"), "{}", sidecar.log());
    Ok(())
}

#[test]
fn shared_account_key_answers_peer_challenges() -> Result<()> {
    let pebble = Pebble::start(&json!({}))?;
    let state_dir = tempfile::tempdir()?;
    let other = tempfile::tempdir()?;
    let key = state_dir.path().join("key");
    fs::write(&key, rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem())?;
    let acme = |host: &str| {
        let directory = pebble.acme_settings("directory");
        format!("hosts: [{host}], email: {host}@example.com, accountKeyFile: {}, {directory}", key.display())
    };
    let one = AcmeFixture::new(&pebble, &state_dir, acme("a.test"));
    // Pebble does not validate challenges on these ports.
    let other = AcmeFixture {
        http_port: free_port(),
        tls_port: free_port(),
        state_dir: other.path(),
        acme_settings: acme("b.test"),
    };
    let _first = one.start()?;
    let sidecar = other.start()?;
    for (fixture, host) in [(&one, "a.test"), (&other, "b.test")] {
        let served_cert = || pebble.served_certificate(fixture.address(), host).map(Some);
        retry_with_timeout(STEP_TIMEOUT, "a certificate", served_cert)
            .map_err(|error| error.context(sidecar.log()))?;
    }
    Ok(())
}

#[test]
fn failed_order_backoff_survives_restart() -> Result<()> {
    let pebble = Pebble::start(&json!({"domainBlocklist": ["blocked.test"]}))?;
    let state_dir = tempfile::tempdir()?;
    pebble.add_a_record("elsewhere.test", "127.0.0.2")?;
    let acme = format!("hosts: [elsewhere.test, blocked.test], {}", pebble.acme_settings("directory"));
    let fixture = AcmeFixture::new(&pebble, &state_dir, acme);
    let expected = [
        "certificate of elsewhere.test: ",
        "failed to validate the name: ",
        "point the name at this machine, and route port 80",
        "certificate of blocked.test: ",
        "use names that you own",
        "The next attempt is at ",
    ];
    let mut orders = None;
    for _ in 0..2 {
        let sidecar = fixture.start()?;
        let page = || get(sidecar.admin_address, "/ready").map(|(_, page)| page);
        let reported = || Ok(page().filter(|page| expected.iter().all(|text| page.contains(text))));
        retry_with_timeout(STEP_TIMEOUT, "the failure reasons on /ready", reported)
            .map_err(|error| error.context(sidecar.log()))?;
        let order_count = pebble.count_log_lines(ORDER_LOG_LINE);
        ensure!(
            *orders.get_or_insert(order_count) == order_count,
            "the restart caused a new order: {}",
            sidecar.log()
        );
    }
    Ok(())
}

#[test]
fn reports_clock_skew_before_ordering() -> Result<()> {
    let clock = SkewedClockServer::start()?;
    let state_dir = tempfile::tempdir()?;
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&format!(
        "http: [{{name: web, port: {}, sites: [], tls: {{acme: {{hosts: [a.test], challenge: TlsAlpn01, stateDirectory: {}, {}}}}}}}]\n",
        free_port(),
        state_dir.path().display(),
        clock.settings,
    ));
    let page = || get(sidecar.admin_address, "/ready").map(|(_, page)| page);
    let reported = || {
        Ok(page().filter(|page| {
            page.contains("this machine's clock is") && page.contains("hours ahead of that of")
        }))
    };
    retry_with_timeout(STEP_TIMEOUT, "the failure reason on /ready", reported)
        .map_err(|error| error.context(sidecar.log()))?;
    Ok(())
}

#[test]
fn no_order_when_state_directory_unwritable() -> Result<()> {
    let pebble = Pebble::start(&json!({}))?;
    let state_dir = tempfile::tempdir()?;
    // A file at this path prevents the state directory from being created.
    fs::write(state_dir.path().join("acme"), "")?;
    let acme = format!("hosts: [a.test], {}", pebble.acme_settings("directory"));
    let fixture = AcmeFixture::new(&pebble, &state_dir, acme);
    let sidecar = fixture.start()?;
    let page = || get(sidecar.admin_address, "/ready").map(|(_, page)| page);
    let reported = || Ok(page().filter(|page| page.contains("use a different stateDirectory")));
    retry_with_timeout(STEP_TIMEOUT, "the failure reason on /ready", reported)
        .map_err(|error| error.context(sidecar.log()))?;
    ensure!(pebble.count_log_lines("/sign-me-up") == 0, "the sidecar created an account");
    Ok(())
}
