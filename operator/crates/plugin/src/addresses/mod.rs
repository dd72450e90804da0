//! Finds network addresses in a container's variables, arguments and files.
//!
//! Each setting is split into fields, so that `DB_HOST=db`, `--db-host db` and the `host=db` of a connection
//! string are treated alike. A URL or a `host:port` is an address in any field. A bare name is one only if its
//! key says so, because `POSTGRES_DB=orders` does not call the Service `orders`.

pub(crate) mod environment;

use std::collections::{BTreeMap, BTreeSet};

use crds::{config::Transport, names::is_valid_object_name};
use operator_injection::inject::services::{ServiceInfo, ServicePortInfo};
use regex::regex;

use self::environment::{Environment, Setting, UNKNOWN};

const LOCAL_HOSTS: [&str; 4] = ["", "0.0.0.0", "127.0.0.1", "localhost"];
const LOOPBACK_HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];
const DEFAULT_PORTS: [(&str, u16); 13] = [
    ("http", 80),
    ("ws", 80),
    ("https", 443),
    ("wss", 443),
    ("amqp", 5672),
    ("amqps", 5671),
    ("mariadb", 3306),
    ("mysql", 3306),
    ("mongodb", 27017),
    ("nats", 4222),
    ("postgres", 5432),
    ("postgresql", 5432),
    ("redis", 6379),
];
const OFF_VALUES: [&str; 6] = ["false", "0", "no", "off", "disable", "disabled"];

#[derive(Default)]
pub(crate) struct Address {
    pub(crate) source: String,
    pub(crate) scheme: Option<String>,
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    /// The port in a related field, such as `DB_PORT` for `DB_HOST`.
    pub(crate) related_port: Option<u16>,
    /// Whether this seems to be a forward proxy.
    pub(crate) is_proxy: bool,
    /// Whether the key or the host suggests an S3 endpoint.
    pub(crate) is_s3: bool,
    /// A setting of the same container that may turn TLS on.
    pub(crate) tls_source: Option<String>,
}

#[derive(Default)]
pub(crate) struct Addresses {
    pub(crate) remote: Vec<Address>,
    /// The addresses on loopback that the pod seems to call.
    pub(crate) loopback: Vec<Address>,
    /// The settings that have an address in an unknown form.
    pub(crate) unparsed: BTreeSet<String>,
    /// The ports on which the pod seems to listen, each with the setting that says so.
    pub(crate) local_ports: BTreeMap<u16, String>,
}

/// A lowercase key and value within a setting.
struct Field<'a> {
    source: &'a str,
    key: String,
    value: String,
}

impl Address {
    /// Returns the namespace and name of the Service that the host would refer to in a pod of `namespace`.
    pub(crate) fn service_name(&self, namespace: &str) -> Option<(String, String)> {
        let labels: Vec<&str> = self.host.split('.').collect();
        let (owner, name) = match labels[..] {
            [name] => (namespace, name),
            [name, owner] | [name, owner, "svc", ..] => (owner, name),
            _ => return None,
        };
        (is_valid_object_name(owner) && is_valid_object_name(name))
            .then(|| (owner.to_owned(), name.to_owned()))
    }

    /// Returns the port that the address has or, failing that, the ones that it may mean, with the likeliest first.
    pub(crate) fn likely_ports(&self) -> impl Iterator<Item = u16> {
        let scheme = self.scheme.as_deref().unwrap_or_default();
        let default =
            DEFAULT_PORTS.iter().find(|(name, _)| scheme.split([':', '+']).any(|word| word == *name));
        let implied = self.related_port.into_iter().chain(default.map(|(_, port)| *port));
        self.port.into_iter().chain(implied.filter(|_| self.port.is_none()))
    }

    /// Returns the TCP port of `service` that the address refers to.
    pub(crate) fn find_port<'a>(&self, service: &'a ServiceInfo) -> Option<&'a ServicePortInfo> {
        let tcp_ports = || service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp));
        let likely = self.likely_ports().find_map(|number| tcp_ports().find(|port| port.number == number));
        likely.or_else(|| tcp_ports().next().filter(|_| self.port.is_none() && service.ports.len() == 1))
    }
}

impl Addresses {
    pub(crate) fn find(environment: &Environment) -> Self {
        let mut addresses = Self::default();
        for settings in &environment.groups {
            let fields: Vec<Field<'_>> = settings.iter().flat_map(split_into_fields).collect();
            // Netcat mostly waits for a port, which an HTTP listener would always open.
            let netcat = regex!(r"\bnc(\.\w+)?( +-\w+( +\d+)?)* +[a-z][\w.-]* +\d");
            let with_netcat = settings.iter().filter(|setting| netcat.is_match(&setting.value));
            addresses.unparsed.extend(with_netcat.map(|setting| setting.source.clone()));
            let mut remote_fields = Vec::new();
            for field in fields.iter().filter(|field| !field.lists_uncalled_hosts()) {
                let count = addresses.remote.len();
                addresses.add_from_field(field, &fields);
                remote_fields.extend((addresses.remote.len() > count).then_some(field));
            }
            for field in fields.iter().filter(|field| field.port_stem().is_some()) {
                if !remote_fields.iter().any(|address| field.is_port_of(address)) {
                    addresses
                        .local_ports
                        .extend(field.value.parse().map(|port| (port, field.source.to_owned())));
                }
            }
        }
        addresses
    }

    fn add_from_field(&mut self, field: &Field<'_>, fields: &[Field<'_>]) {
        let syntax = regex!(
            r"^(?:[^/]*=)?(?:(?<scheme>[a-z][a-z0-9+:-]*)://)?(?<host>[a-z0-9_.$-]*)(?::(?<port>\d+))?(?<rest>$|[/?#:])"
        );
        let mut list_scheme = None;
        for item in field.value.split(',') {
            let Some(parts) = syntax.captures(item) else {
                let is_address = item.contains("://") || field.address_stem().is_some();
                self.unparsed.extend(is_address.then(|| field.source.to_owned()));
                continue;
            };
            // In `mongodb://a,b/orders`, the scheme applies up to the path.
            let scheme = parts.name("scheme").map(|scheme| scheme.as_str()).or(list_scheme);
            list_scheme = scheme.filter(|_| parts["rest"].is_empty());
            let host = &parts["host"];
            let port = parts.name("port").and_then(|port| port.as_str().parse().ok());
            let is_local = LOCAL_HOSTS.contains(&host);
            if is_local {
                self.local_ports.extend(port.map(|port| (port, field.source.to_owned())));
                if !LOOPBACK_HOSTS.contains(&host) || field.is_own_address() {
                    continue;
                }
            }
            let is_address =
                scheme.is_some() || port.is_some() || host.contains(".svc") || field.address_stem().is_some();
            if !is_address || field.value == UNKNOWN || host.parse::<u64>().is_ok() {
                continue;
            }
            let related_port = fields.iter().find(|other| other.is_port_of(field));
            let list = if is_local { &mut self.loopback } else { &mut self.remote };
            list.push(Address {
                source: field.source.to_owned(),
                scheme: scheme.map(str::to_owned),
                host: host.to_owned(),
                port,
                related_port: related_port.and_then(|other| other.value.parse().ok()),
                is_proxy: field.key.contains("proxy"),
                is_s3: !field.key.contains("console")
                    && [&field.key, host]
                        .iter()
                        .any(|text| regex!(r"(^|[^a-z])(s3a?|minio|rgw)([^a-z]|$)").is_match(text)),
                tls_source: field.find_tls_switch(fields).map(|other| other.source.to_owned()),
            });
        }
    }
}

impl Field<'_> {
    /// Returns `true` if this field has the port of `address`. A plain `port` must be in the same setting,
    /// because the variable `PORT` is the application's own.
    fn is_port_of(&self, address: &Self) -> bool {
        self.port_stem().is_some_and(|stem| {
            address.address_stem() == Some(stem) && (!stem.is_empty() || self.source == address.source)
        })
    }

    /// Returns `db` for the key `db_host`, or `None` if the key is not that of an address.
    fn address_stem(&self) -> Option<&str> {
        let ending = regex!(r"[_.-]?(host(_?name)?|addr(esse?)?|server|endpoint|url|uri|broker|node)s?$");
        Some(&self.key[..ending.find(&self.key)?.start()])
    }

    fn port_stem(&self) -> Option<&str> {
        Some(&self.key[..regex!(r"[_.-]?port(_?number)?$").find(&self.key)?.start()])
    }

    fn is_own_address(&self) -> bool {
        self.address_stem() == Some("") && !self.value.contains("://")
            || regex!(r"listen|bind").is_match(&self.key)
    }

    fn lists_uncalled_hosts(&self) -> bool {
        regex!(r"non?[_.-]?proxy|allowed|origins|advertise").is_match(&self.key)
    }

    /// Returns a field that may turn TLS on. An address's own, such as `S3_SECURE` for `S3_HOST`, overrides the others.
    fn find_tls_switch<'a>(&self, fields: &'a [Self]) -> Option<&'a Self> {
        let stem = self.address_stem().filter(|stem| !stem.is_empty());
        let is_own = |other: &&Self| {
            let ending = stem.and_then(|stem| other.key.strip_prefix(stem));
            ending.is_some_and(|ending| regex!(r"^[_.-]?(use[_-]?)?(secure|ssl|tls)$").is_match(ending))
        };
        match fields.iter().find(is_own) {
            Some(own) => (!OFF_VALUES.contains(&own.value.as_str())).then_some(own),
            None => fields.iter().find(|other| other.enables_tls()),
        }
    }

    fn enables_tls(&self) -> bool {
        let is_tls_key = regex!(r"(tls|ssl|https)([^a-z]|$)").is_match(&self.key);
        self.value == "https" || is_tls_key && !OFF_VALUES.contains(&self.value.as_str())
    }
}

fn split_into_fields(setting: &Setting) -> Vec<Field<'_>> {
    let text = normalize_urls(&setting.value.to_lowercase());
    let is_separator = |character: char| character.is_whitespace() || "\"'`;|&[]{}".contains(character);
    let mut words = text.split(is_separator).filter(|word| !word.is_empty()).peekable();
    let mut fields = Vec::new();
    while let Some(word) = words.next() {
        let mut next_value = || words.next_if(|next| !next.starts_with('-')).unwrap_or_default();
        let (key, value) = match word.split_once('=').filter(|(key, _)| !key.contains('/')) {
            Some((key, "")) => (key, next_value()),
            Some(field) => field,
            None if word.starts_with('-') => (word, next_value()),
            None => (setting.name.as_str(), word),
        };
        let key = key.trim_start_matches('-').to_lowercase();
        fields.push(Field { source: &setting.source, key, value: value.to_owned() });
    }
    fields
}

/// Turns the syntaxes of various clients into plain addresses without credentials.
fn normalize_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let text = Vec::from_iter(parts.next().into_iter().chain(parts.map(strip_credentials))).join("://");
    let rewrites = [
        (regex!(r"[^\s=]*@tcp\(([^)]*)\)"), "mysql://$1"),
        (regex!(r"jdbc:oracle:\S*@(//)?"), "oracle://"),
        (regex!(r"server=(?:tcp:)?([\w.-]+),(\d+)"), "server=$1:$2"),
        // A server in an upstream of nginx, and the flag of psql, mysql and redis-cli.
        (regex!(r"\bserver[ \t]+([\w.-]+)( +\w+(=\w+)?)*;"), "server=$1:80;"),
        (regex!(r"\s-h +([a-z][\w.-]*)(\s|$)"), " --host=$1 "),
        // These schemes name gRPC's resolver, not a protocol.
        (regex!(r"\b(dns|passthrough):///"), ""),
        (regex!(r"\bdns(srv|srvnoa)?\+(_[\w-]+\._tcp\.)?"), "dns+srv://"),
        // The host of these URLs is a bucket.
        (regex!(r"\b(s3a?|gs)://\S*"), "https://$1.bucket.invalid"),
    ];
    rewrites
        .into_iter()
        .fold(text, |text, (syntax, replacement)| syntax.replace_all(&text, replacement).into_owned())
}

/// Removes the credentials from what follows a scheme. A password may have any character, so it ends at the last
/// `@` before the parameters, which may have a password of their own.
fn strip_credentials(rest: &str) -> &str {
    let parameters = regex!(r"(^|@)([\w.$-]+(:[\d$]+)?,?)+(/[^\s@]*)?[?;][\w.-]+=").find(rest);
    let head = &rest[..parameters.map_or(rest.len(), |found| found.end())];
    &rest[regex!(r#"^([^\s/:]*:[^\s"]*|[^\s/]*)@"#).find(head).map_or(0, |found| found.end())..]
}
