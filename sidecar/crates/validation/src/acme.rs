//! Validates ACME settings. The checks cover all listeners at once, because listeners can share certificates
//! and challenges.

use std::{collections::HashMap, net::IpAddr};

use crds::config::{Acme, AcmeChallenge};

use super::{
    Problem,
    field_scope::FieldScope,
    listeners::{AnyListener, ListenerSet},
};

pub(super) fn check_acme(listeners: &ListenerSet<'_>, problems: &mut Vec<Problem>) {
    let has_plaintext_listener = listeners
        .entries
        .iter()
        .any(|(listener, _)| matches!(listener, AnyListener::Http(http) if http.tls.is_none()));
    let mut first_orders = HashMap::new();
    for (listener, view) in &listeners.entries {
        let Some(settings) = listener.acme() else { continue };
        let mut scope = FieldScope::new(format!("{}.tls.acme", view.field_path()), problems);
        if settings.challenge == AcmeChallenge::Http01 && !has_plaintext_listener {
            let message = "the HTTP-01 challenge needs an HTTP listener without tls, because the CA connects to port 80";
            let remedy = "add one with address 0.0.0.0 and port 80, or set challenge: TlsAlpn01";
            scope.field("challenge").report(message, remedy);
        }
        check_directory_urls(settings, &mut scope);
        if settings.account_key_file.is_some() && settings.external_account.is_some() {
            let message = "an external account is bound to a key that the sidecar generates";
            scope.field("accountKeyFile").report(message, "remove either accountKeyFile or externalAccount");
        }
        let common = Acme { hosts: Vec::new(), ..settings.clone() };
        for (index, host) in settings.hosts.iter().enumerate() {
            let mut scope = scope.list_item("hosts", index);
            if host.as_str().parse::<IpAddr>().is_ok() {
                let message =
                    format!("{host} is an IP address, but certificates can only be ordered for DNS names");
                scope.report(message, "use a DNS name that resolves to this listener");
            }
            let (first, first_settings) = first_orders
                .entry(settings.certificate_file(host))
                .or_insert_with(|| (scope.path().to_owned(), common.clone()));
            if *first_settings != common {
                let message = format!("{first} orders the same certificate with different settings");
                scope.report(message, "use the same settings in both, except for hosts");
            }
        }
    }
}

fn check_directory_urls(settings: &Acme, scope: &mut FieldScope<'_>) {
    let urls = [("directory", &settings.directory), ("fallbackDirectory", &settings.fallback_directory)];
    for (field, _) in urls.iter().filter(|(_, url)| url.as_ref().is_some_and(|url| !url.is_secure())) {
        scope.field(field).report("the ACME directory must use TLS", "use an https URL");
    }
}
