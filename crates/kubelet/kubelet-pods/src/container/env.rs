//! Builds a container's environment from Service variables, `envFrom` and `env`. A variable can reference earlier ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, EnvVar, Pod};
use kubelet_common::object_cache::ObjectCache;
use kubelet_runtime::downward_api::{self, DownwardValues};
use kubelet_volumes::volume::Volumes;
use podsync::expand::{check_size, expand};

use super::env_file;

/// Variables in the order in which the container sees them. A later one overrides an earlier one of the same name.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    names: Vec<String>,
    values: BTreeMap<String, Vec<u8>>,
    /// The total size of all values that were set, including overridden ones.
    bytes: usize,
}

impl Environment {
    pub fn set(&mut self, name: &str, value: impl Into<Vec<u8>>) {
        let value = value.into();
        self.bytes += name.len() + value.len();
        if self.values.insert(name.to_owned(), value).is_none() {
            self.names.push(name.to_owned());
        }
    }

    pub fn get_string(&self, name: &str) -> Option<String> {
        self.values.get(name).map(|value| String::from_utf8_lossy(value).into_owned())
    }

    pub fn expand(&self, text: &str) -> String {
        expand(text, |name| self.get_string(name))
    }

    /// Like [`Environment::expand`], but fails on a missing or empty variable, because the result is used as a path.
    pub(crate) fn expand_or_fail(&self, text: &str) -> Result<String, String> {
        let missing = RefCell::new(BTreeSet::new());
        let expanded = expand(text, |name| {
            let value = self.get_string(name).filter(|value| !value.is_empty());
            if value.is_none() {
                missing.borrow_mut().insert(name.to_owned());
            }
            value
        });
        let missing: Vec<String> = missing.into_inner().into_iter().collect();
        if missing.is_empty() { Ok(expanded) } else { Err(format!("missing value for {}", missing.join(", "))) }
    }

    /// Rejects values with a NUL byte. The runtime would too, but its error would expose the value in an event.
    fn reject_nul_bytes(&self) -> Result<(), String> {
        let with_nul = self.values.iter().find(|(_, value)| value.contains(&0));
        with_nul.map_or(Ok(()), |(name, _)| Err(format!("environment variable {name}: its value contains a NUL byte")))
    }

    pub(crate) fn into_pairs(self) -> Vec<(String, Vec<u8>)> {
        let mut values = self.values;
        self.names.into_iter().filter_map(|name| values.remove(&name).map(|value| (name, value))).collect()
    }
}

/// Builds the container's environment. An error is the message of a `CreateContainerConfigError`.
pub(crate) async fn build(
    pod: &Pod,
    container: &Container,
    services: BTreeMap<String, String>,
    objects: &ObjectCache,
    downward: &DownwardValues,
    volumes: &Volumes,
) -> Result<Environment, String> {
    let mut env = Environment::default();
    env_from(pod, container, objects, &mut env).await?;
    // A variable can reference Service variables, although those are appended last.
    let mut known = Environment::default();
    services.iter().for_each(|(name, value)| known.set(name, value.clone()));
    env.values.iter().for_each(|(name, value)| known.set(name, value.clone()));
    for var in container.env.iter().flatten() {
        let value = match var.value_from.as_ref().and_then(|source| source.file_key_ref.as_ref()) {
            Some(file) => env_file::read_key_value(file, volumes).await?,
            None => value_of(pod, container, var, objects, downward, &known).await?,
        };
        if let Some(value) = value {
            known.set(&var.name, value.clone());
            env.set(&var.name, value);
            check_size(env.bytes)?;
        }
    }
    for (name, value) in services {
        if !env.values.contains_key(&name) {
            env.set(&name, value);
        }
    }
    env.reject_nul_bytes().map(|()| env)
}

async fn env_from(
    pod: &Pod,
    container: &Container,
    objects: &ObjectCache,
    env: &mut Environment,
) -> Result<(), String> {
    let namespace = podsync::pod::namespace(pod);
    for source in container.env_from.iter().flatten() {
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let mut set = |key: &str, value: &[u8]| {
            env.set(&format!("{prefix}{key}"), value);
            check_size(env.bytes)
        };
        if let Some(wanted) = &source.config_map_ref {
            let found = objects.config_map(namespace, &wanted.name).await.map_err(|e| e.to_string())?;
            match found {
                Some(map) => map.data.iter().flatten().try_for_each(|(key, value)| set(key, value.as_bytes()))?,
                None if wanted.optional == Some(true) => {}
                None => return Err(format!("configmap {:?} not found", wanted.name)),
            }
        }
        if let Some(wanted) = &source.secret_ref {
            let found = objects.secret(namespace, &wanted.name).await.map_err(|e| e.to_string())?;
            match found {
                Some(secret) => {
                    secret.data.iter().flatten().try_for_each(|(key, value)| set(key, &value.0))?;
                }
                None if wanted.optional == Some(true) => {}
                None => return Err(format!("secret {:?} not found", wanted.name)),
            }
        }
    }
    Ok(())
}

/// Returns a variable's value, or `None` if its source is optional and missing.
async fn value_of(
    pod: &Pod,
    container: &Container,
    var: &EnvVar,
    objects: &ObjectCache,
    downward: &DownwardValues,
    known: &Environment,
) -> Result<Option<Vec<u8>>, String> {
    let Some(source) = &var.value_from else {
        return Ok(Some(known.expand(var.value.as_deref().unwrap_or_default()).into()));
    };
    let namespace = podsync::pod::namespace(pod);
    if let Some(selector) = &source.field_ref {
        return downward_api::field_value(pod, &selector.field_path, downward).map(|value| Some(value.into()));
    }
    if let Some(selector) = &source.resource_field_ref {
        return downward_api::resource_value(pod, &container.name, selector, downward).map(|value| Some(value.into()));
    }
    let missing = |kind: &str, name: &str, key: &str, object_exists: bool| match object_exists {
        true => format!("couldn't find key {key} in {kind} {namespace}/{name}"),
        false => format!("{} {name:?} not found", kind.to_lowercase()),
    };
    if let Some(selector) = &source.config_map_key_ref {
        let (name, key) = (&selector.name, &selector.key);
        let map = objects.config_map(namespace, name).await.map_err(|e| e.to_string())?;
        let value = map.as_ref().and_then(|m| Some(m.data.as_ref()?.get(key)?.clone().into()));
        return required(value, selector.optional, || missing("ConfigMap", name, key, map.is_some()));
    }
    if let Some(selector) = &source.secret_key_ref {
        let (name, key) = (&selector.name, &selector.key);
        let secret = objects.secret(namespace, name).await.map_err(|e| e.to_string())?;
        let value = secret.as_ref().and_then(|s| Some(s.data.as_ref()?.get(key)?.0.clone()));
        return required(value, selector.optional, || missing("Secret", name, key, secret.is_some()));
    }
    Err(format!("environment variable {}: unsupported valueFrom source", var.name))
}

fn required<T>(value: Option<T>, optional: Option<bool>, error: impl Fn() -> String) -> Result<Option<T>, String> {
    if value.is_some() || optional == Some(true) { Ok(value) } else { Err(error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_with_a_nul_byte_is_refused_without_quoting_it() {
        let mut env = Environment::default();
        env.set("KEY", "sesame\0");
        assert_eq!(env.reject_nul_bytes(), Err("environment variable KEY: its value contains a NUL byte".into()));
    }

    #[test]
    fn full_expansion_needs_every_value() {
        let mut env = Environment::default();
        env.set("A", "1");
        env.set("EMPTY", "");
        let check = |text: &str, expected: Result<&str, &str>| {
            assert_eq!(
                env.expand_or_fail(text).as_ref().map(String::as_str).map_err(String::as_str),
                expected,
                "{text}"
            );
        };
        check("x/$(A)", Ok("x/1"));
        check("$$(B)", Ok("$(B)"));
        check("$(EMPTY)", Err("missing value for EMPTY"));
        check("$(P)/$(A)/$(B)/$(P)", Err("missing value for B, P"));
    }
}
