//! The variables that the application's containers get from `envFrom`, as the injector passes them on.

use std::{collections::BTreeMap, env};

use aws_credential_types::Credentials;
use crds::{
    diagnosis::{Code, SidecarProblem},
    s3_clients::{ImportedVariable, KEY_VARIABLES, TLS_HOST_VARIABLE, find_conflict},
};

/// The variables by container. It does not implement `Debug`, because the values include secrets.
#[derive(Default)]
pub struct EnvFrom(BTreeMap<String, ContainerVariables>);

/// Each variable's value, and the index of the source that it is from.
#[derive(Default)]
struct ContainerVariables(BTreeMap<String, (usize, String)>);

impl EnvFrom {
    pub fn from_process() -> Self {
        Self::new(
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())),
        )
    }

    fn new(environment: impl Iterator<Item = (String, String)>) -> Self {
        let mut imported = Self::default();
        for (name, value) in environment {
            let Some(ImportedVariable { container, source, name }) = ImportedVariable::parse(&name) else {
                continue;
            };
            let ContainerVariables(variables) = imported.0.entry(container.to_owned()).or_default();
            if variables.get(name).is_none_or(|(other_source, _)| *other_source < source) {
                variables.insert(name.to_owned(), (source, value));
            }
        }
        imported
    }

    /// Returns the keys of each container that has some.
    pub fn keys(&self) -> impl Iterator<Item = Credentials> {
        self.0.values().filter_map(|variables| {
            let [key, secret] = KEY_VARIABLES.map(|name| variables.get(name));
            let token = variables.get("AWS_SESSION_TOKEN").map(str::to_owned);
            Some(Credentials::new(key?, secret?, token, None, "sidecar"))
        })
    }

    /// Returns a variable of the AWS role. The injector passes on those of one container only.
    pub(super) fn identity_variable(&self, name: &str) -> Option<&str> {
        self.0.values().find_map(|variables| variables.get(name))
    }

    /// Returns a problem for each container that would have bypassed the listener if it had these variables in
    /// its `env`. The problems never show a value, because a proxy's URL may have a password.
    pub fn conflicts(&self) -> Vec<SidecarProblem> {
        let tls_host = env::var(TLS_HOST_VARIABLE).ok();
        let problems = self.0.iter().filter_map(|(container, variables)| {
            let (name, remedy) = find_conflict(tls_host.as_deref(), |name| variables.get(name))?;
            Some(SidecarProblem::new(
                Code::S3ClientConflict,
                format!("{name} of container {container}"),
                format!("container {container} gets {name} from envFrom, so its S3 calls may fail"),
                format!("{remedy}, or move {name} to env to bypass the cache"),
            ))
        });
        problems.collect()
    }
}

impl ContainerVariables {
    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env_from(variables: &[(&str, usize, &str, &str)]) -> EnvFrom {
        EnvFrom::new(variables.iter().map(|&(container, source, name, value)| {
            (ImportedVariable { container, source, name }.to_string(), value.to_owned())
        }))
    }

    #[test]
    fn last_source_takes_precedence() {
        let role = |source, value| ("my-app", source, "AWS_ROLE_ARN", value);
        for (variables, expected) in [
            ([role(2, "a"), role(10, "b")], Some("b")),
            ([role(10, "b"), role(2, "a")], Some("b")),
            ([role(0, "a"), role(1, "")], None),
        ] {
            assert_eq!(env_from(&variables).identity_variable("AWS_ROLE_ARN"), expected);
        }
    }

    #[test]
    fn conflict_names_container_and_variable_but_no_value() {
        let proxy = ("app", 0, "HTTP_PROXY", "http://user:secret@proxy.invalid");
        let profile = ("app", 0, "AWS_PROFILE", "secret");
        for (variables, expected) in [
            (vec![proxy], Some("container app gets HTTP_PROXY")),
            (vec![proxy, ("app", 1, "NO_PROXY", "localhost")], Some("container app gets HTTP_PROXY")),
            (vec![proxy, ("other", 0, "NO_PROXY", "*")], Some("container app gets HTTP_PROXY")),
            (vec![proxy, ("app", 1, "no_proxy", "localhost, 127.0.0.1")], None),
            (vec![proxy, ("app", 1, "HTTP_PROXY", "")], None),
            (vec![profile], Some("container app gets AWS_PROFILE")),
            (vec![("app", 0, "AWS_USE_FIPS_ENDPOINT", "true")], Some("container app gets AWS_USE_FIPS")),
            (vec![("app", 0, "AWS_USE_FIPS_ENDPOINT", "false")], None),
        ] {
            let problems: Vec<_> = env_from(&variables).conflicts().iter().map(ToString::to_string).collect();
            assert_eq!(problems.len(), usize::from(expected.is_some()), "{variables:?}");
            for (problem, expected) in problems.iter().zip(expected) {
                assert!(problem.starts_with(expected) && !problem.contains("secret"), "{problem}");
            }
        }
    }
}
