//! Decides whether each container uses the listener: only if the sidecar would connect and authenticate as the
//! container does, and can verify its signatures.

use crds::{
    names::{S3_PORT, aws},
    policy::{S3Spec, SidecarPolicySpec},
    s3_clients::{self, KEY_VARIABLES},
    units::HttpUrl,
};
use serde_json::Value;

use super::container::{Container, split_containers, text};
use crate::inject::pod::{PodView, name};

pub(super) const ENDPOINT_VARIABLE: &str = "AWS_ENDPOINT_URL_S3";
/// The variables that select an endpoint, in order of precedence.
pub const ENDPOINT_VARIABLES: [&str; 3] = [ENDPOINT_VARIABLE, "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
pub const ROLE_ARN_VARIABLE: &str = "AWS_ROLE_ARN";
pub(super) const WEB_TOKEN_VARIABLE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
pub(super) const STATIC_VARIABLES: [&str; 3] = [KEY_VARIABLES[0], KEY_VARIABLES[1], "AWS_SESSION_TOKEN"];
pub(super) const WEB_IDENTITY_VARIABLES: [&str; 4] =
    [ROLE_ARN_VARIABLE, WEB_TOKEN_VARIABLE, "AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"];
pub(super) const AGENT_VARIABLES: [&str; 2] = [aws::URL_ENV_VAR, aws::AUTHORIZATION_ENV_VAR];
/// SDKs prefer this to the full URL.
const RELATIVE_URL_VARIABLE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";

#[derive(Debug, PartialEq)]
pub(super) enum Case {
    Cached(Credentials),
    /// The container is left as it is, for this reason.
    Bypassed(String),
    /// The container names the listener itself, although its calls will fail for this reason.
    Misdirected(String),
}

/// The credentials that a container's SDKs find, in their order of precedence.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Credentials {
    Keys,
    /// A role whose sessions the container gets directly from STS, as with IRSA.
    WebIdentity,
    /// The sessions of the policy's `awsCredentials`.
    Served,
    /// The sessions of another endpoint, such as the agent of EKS Pod Identity.
    Agent,
    /// The key of `injectRegionAndKeys`, unless `envFrom` has one.
    PodKey,
    /// Whatever `envFrom` has.
    Inherited,
    /// None, or those of the code, the image or the node.
    Unknown,
}

pub(super) struct PodPlan<'a> {
    pub(super) s3: &'a S3Spec,
    pub(super) store: HttpUrl,
    pub(super) sidecar: Container<'a>,
    pub(super) applications: Vec<(Container<'a>, Case)>,
    /// The index of the application whose role the sidecar takes.
    pub(super) role_owner: Option<usize>,
}

impl<'a> PodPlan<'a> {
    /// Returns `None` if the policy has no `s3`, or the pod has no sidecar.
    pub(super) fn new(pod: &PodView<'a>, spec: &'a SidecarPolicySpec) -> Option<Self> {
        let s3 = spec.s3.as_ref()?;
        let (sidecar, containers) = split_containers(pod)?;
        let store = s3.store_url().ok()?;
        let mut plan = Self { s3, store, sidecar, applications: Vec::new(), role_owner: None };
        let has_usable_role = |container| match plan.decide(container, Some(container)) {
            Case::Cached(Credentials::WebIdentity | Credentials::Agent) => true,
            case => case == Case::Cached(Credentials::Inherited) && s3.any_session_acts_as_pod,
        };
        let candidates = (0..containers.len()).filter(|index| has_usable_role(&containers[*index]));
        // A container that names the listener itself cannot be made to bypass it.
        let rank = |container| (role(container).is_none(), own_scheme(container).is_none());
        let candidates = candidates.filter(|_| s3.credentials_secret.is_none());
        plan.role_owner = candidates.min_by_key(|index| rank(&containers[*index]));
        let owner = plan.role_owner.map(|index| &containers[index]);
        let cases: Vec<_> = containers.iter().map(|container| plan.decide(container, owner)).collect();
        plan.applications = containers.into_iter().zip(cases).collect();
        Some(plan)
    }

    /// Returns the containers that call the listener.
    pub(super) fn clients(&self) -> impl Iterator<Item = &Container<'a>> {
        let clients = self.applications.iter().filter(|(_, case)| !matches!(case, Case::Bypassed(_)));
        clients.map(|(container, _)| container)
    }

    /// Returns `true` for permanent members, whose calls come from other pods.
    pub(super) fn serves_readers(&self) -> bool {
        self.s3.cache.iter().flat_map(|cache| &cache.group).any(|group| !group.readers.is_empty())
    }

    pub(super) fn tls_host(&self) -> Option<&str> {
        self.store.is_secure().then(|| self.store.host())
    }

    pub(super) fn credentials_of(&self, container: &Container<'_>) -> Credentials {
        let may_inherit = container.may_inherit(KEY_VARIABLES[0]);
        let has_token = container.find(&[WEB_TOKEN_VARIABLE]).is_some()
            || may_inherit && !container.sts_mounts.is_empty();
        let has_pod_key = self.s3.inject_region_and_keys && self.s3.credentials_secret.is_some();
        match container.find(&[RELATIVE_URL_VARIABLE, aws::URL_ENV_VAR]) {
            _ if container.value_of(KEY_VARIABLES[0]).is_some_and(|key| !key.is_empty()) => Credentials::Keys,
            _ if has_token || container.find(&[ROLE_ARN_VARIABLE]).is_some() => Credentials::WebIdentity,
            Some(url) if text(url).ends_with(aws::CREDENTIALS_ENDPOINT_PATH) => Credentials::Served,
            Some(_) => Credentials::Agent,
            None if has_pod_key && container.find(&KEY_VARIABLES).is_none() => Credentials::PodKey,
            None if may_inherit => Credentials::Inherited,
            None => Credentials::Unknown,
        }
    }

    fn decide(&self, container: &Container<'_>, role_owner: Option<&Container<'_>>) -> Case {
        if container.starts_before_sidecar {
            return Case::Bypassed("it starts before the sidecar".to_owned());
        }
        let credentials = self.credentials_of(container);
        let obstacle = self.find_credentials_obstacle(container, credentials, role_owner);
        if own_scheme(container).is_none() {
            let obstacle = self.find_connection_obstacle(container).or(obstacle);
            return obstacle.map_or(Case::Cached(credentials), Case::Bypassed);
        }
        // By naming the listener, a container says that its S3 clients have credentials that work there.
        match (obstacle, credentials) {
            (None, _) | (_, Credentials::Unknown) => Case::Cached(credentials),
            _ if self.s3.credentials_secret.is_some() => Case::Cached(Credentials::Keys),
            (Some(obstacle), _) => Case::Misdirected(obstacle),
        }
    }

    fn find_connection_obstacle(&self, container: &Container<'_>) -> Option<String> {
        if let Some(endpoint) = container.find(&ENDPOINT_VARIABLES) {
            return Some(format!("it sets {}", name(endpoint)));
        }
        if let Some((name, remedy)) =
            s3_clients::find_conflict(self.tls_host(), |name| container.value_of(name))
        {
            return Some(format!("it sets {name}; {remedy}"));
        }
        let lacks_ca = self.store.is_secure() && self.s3.ca_secret.is_none();
        let obstacle = if lacks_ca && container.find(&["AWS_CA_BUNDLE"]).is_some() {
            "it sets AWS_CA_BUNDLE; give the sidecar those certificates in s3.caSecret"
        } else if container.value_of("AWS_ALLOW_HTTP").is_some_and(|value| !s3_clients::is_on(value)) {
            "it turns off AWS_ALLOW_HTTP, which the listener's URL needs"
        } else if container.value_of("AWS_REGION").is_some_and(|region| region.contains("fips")) {
            "its AWS_REGION selects a FIPS endpoint"
        } else if container.mounts_aws_directory() {
            "it mounts .aws; the sidecar cannot read profiles, so use keys or a role"
        } else {
            return None;
        };
        Some(obstacle.to_owned())
    }

    fn find_credentials_obstacle(
        &self,
        container: &Container<'_>,
        credentials: Credentials,
        role_owner: Option<&Container<'_>>,
    ) -> Option<String> {
        use Credentials::*;
        // The kubelet expands a reference from the variables of the same container.
        let mut copied = STATIC_VARIABLES.iter().chain(&WEB_IDENTITY_VARIABLES).chain(&AGENT_VARIABLES);
        if let Some(name) = copied.find(|name| container.value_of(name).is_some_and(has_reference)) {
            return Some(format!("its {name} refers to another variable; use a plain value or valueFrom"));
        }
        let has_secret = self.s3.credentials_secret.is_some();
        let accepts_any_session = self.s3.any_session_acts_as_pod;
        let is_aws = self.s3.endpoint.is_none() || aws::is_s3_host(self.store.host());
        let has_relative_url = container.find(&[RELATIVE_URL_VARIABLE]).is_some();
        let obstacle = match credentials {
            Keys if has_secret && !self.has_keys_of_secret(container) => {
                "its own AWS_ACCESS_KEY_ID is not from s3.credentialsSecret; remove one of them"
            }
            WebIdentity | Agent if has_secret => "it has a role besides s3.credentialsSecret; remove one",
            WebIdentity if !accepts_any_session => {
                "the sidecar cannot verify IRSA's sessions; see s3.anySessionActsAsPod"
            }
            Agent if has_relative_url || container.find(&[aws::AUTHORIZATION_ENV_VAR]).is_none() => {
                "the sidecar cannot relay the sessions of its credentials endpoint"
            }
            Keys | Served | PodKey => return None,
            Inherited if !accepts_any_session => return None,
            WebIdentity | Agent | Inherited => {
                // EKS's webhook, or `awsCredentials`, may have given the sidecar a role already.
                let taken = role(&self.sidecar)
                    .filter(|taken| credentials != WebIdentity || name(taken) == ROLE_ARN_VARIABLE);
                let is_free = !has_secret && taken.is_none_or(|taken| role(container) == Some(taken));
                if is_free && role_owner.is_some_and(|owner| has_same_role(container, owner)) {
                    return None;
                }
                "its role may differ from the sidecar's"
            }
            // Other stores accept a client's own signature, and the client may not know their address.
            Unknown if has_secret && !is_aws && !accepts_any_session => return None,
            Unknown if has_secret => "it sets no keys; see s3.injectRegionAndKeys",
            Unknown => "it has no keys or role, unless a later webhook adds them",
        };
        Some(obstacle.to_owned())
    }

    fn has_keys_of_secret(&self, container: &Container<'_>) -> bool {
        let key = container.find(&KEY_VARIABLES[..1]).map(|key| &key["valueFrom"]["secretKeyRef"]);
        key.zip(self.s3.credentials_secret.as_ref())
            .is_some_and(|(key, secret)| name(key) == secret.name && key["key"] == "accessKey")
    }
}

/// Returns the variable that selects the container's role.
pub(super) fn role<'a>(container: &Container<'a>) -> Option<&'a Value> {
    container.find(&[ROLE_ARN_VARIABLE, aws::URL_ENV_VAR])
}

/// Returns `true` if both containers get the same role, whatever the sources of `envFrom` hold.
fn has_same_role(one: &Container<'_>, other: &Container<'_>) -> bool {
    let sources = |container: &Container<'_>| {
        Vec::from_iter(container.env_from_references(ROLE_ARN_VARIABLE).map(|(_, reference)| reference))
    };
    let mut names = WEB_IDENTITY_VARIABLES.iter().chain(&AGENT_VARIABLES);
    names.all(|name| one.find(&[name]) == other.find(&[name]))
        && (role(one).is_some() || sources(one) == sources(other))
}

pub(super) fn has_reference(value: &str) -> bool {
    value.contains("$(")
}

/// Returns the scheme of the listener's URL, if the container names that itself.
pub(super) fn own_scheme(container: &Container<'_>) -> Option<&'static str> {
    let endpoint = text(container.find(&ENDPOINT_VARIABLES)?).trim_end_matches('/');
    ["http", "https"].into_iter().find(|scheme| endpoint == listener_url(scheme))
}

/// Returns the listener's URL. An IP address makes SDKs put the bucket in the path.
pub(super) fn listener_url(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{S3_PORT}")
}
