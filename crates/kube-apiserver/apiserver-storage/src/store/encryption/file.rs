//! `EncryptionConfiguration` of `apiserver.config.k8s.io/v1`. No error quotes the file: it holds keys.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::Deserialize;
use zeroize::Zeroizing;

use super::cipher::Cipher;
use super::kms::Kms;
use super::{Provider, Rule};

const KMS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    api_version: String,
    kind: String,
    resources: Vec<Resources>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Resources {
    resources: Vec<String>,
    providers: Vec<ProviderConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ProviderConfig {
    Identity {},
    Aesgcm(Keys),
    Aescbc(Keys),
    Secretbox(Keys),
    Kms(Plugin),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    keys: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Key {
    name: String,
    secret: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Plugin {
    #[serde(default)]
    api_version: String,
    name: String,
    endpoint: String,
    #[serde(default, deserialize_with = "gosyntax::duration::deserialize")]
    timeout: Option<Duration>,
}

/// Reads the rules. `builtin` lists the group and plural of each built-in resource.
pub(super) fn read(path: &Path, builtin: &[(String, String)]) -> anyhow::Result<Vec<Rule>> {
    let text = Zeroizing::new(daemon::text::read(path).with_context(|| format!("cannot read {}", path.display()))?);
    parse(&text, builtin).with_context(|| format!("invalid encryption configuration {}", path.display()))
}

fn decode(text: &str) -> anyhow::Result<File> {
    daemon::config::yaml(text).map_err(|error| anyhow!(without_keys(&daemon::config::yaml_error_message(&error))))
}

/// Parses a configuration, assuming that every resource it names exists.
pub(super) fn parse_without_catalog(text: &str) -> anyhow::Result<Vec<Rule>> {
    let file = decode(text)?;
    let names = file.resources.iter().flat_map(|rule| &rule.resources);
    let split = names.map(|name| name.split_once('.').unwrap_or((name.as_str(), "")));
    parse(text, &Vec::from_iter(split.map(|(plural, group)| (group.to_owned(), plural.to_owned()))))
}

fn parse(text: &str, builtin: &[(String, String)]) -> anyhow::Result<Vec<Rule>> {
    let file = decode(text)?;
    ensure!(
        matches!(
            (&*file.api_version, &*file.kind),
            ("apiserver.config.k8s.io/v1", "EncryptionConfiguration") | ("v1", "EncryptionConfig")
        ),
        "expected apiVersion apiserver.config.k8s.io/v1 and kind EncryptionConfiguration"
    );
    ensure!(!file.resources.is_empty(), "resources: at least one is required");
    let mut rules = Vec::new();
    for (nth, given) in file.resources.into_iter().enumerate() {
        let next = parse_rule(given, builtin).and_then(|next| check_not_shadowed(next, &rules));
        rules.push(next.with_context(|| format!("resources[{nth}]"))?);
    }
    Ok(rules)
}

/// Removes possible keys from an error message, since a typo can make a key part of a field name. The shortest key has
/// 22 base64 characters before its padding.
fn without_keys(message: &str) -> String {
    let is_between = |sign: char| !sign.is_ascii_alphanumeric() && !"+/".contains(sign);
    let words = message.split(is_between).filter(|word| word.len() >= 22);
    words.fold(message.to_owned(), |message, word| message.replace(word, "..."))
}

/// Rejects a rule that an earlier wildcard shadows, because its resources might then stay unencrypted.
fn check_not_shadowed(next: Rule, earlier: &[Rule]) -> anyhow::Result<Rule> {
    for (wide, _) in earlier.iter().flat_map(|rule| &rule.resources).filter(|(_, plural)| plural == "*") {
        if let Some((group, plural)) = next.resources.iter().find(|(group, _)| wide == "*" || wide == group) {
            let dot = if group.is_empty() && plural != "*" { "" } else { "." };
            bail!(r#"resource "{plural}{dot}{group}" is masked by earlier rule "*.{wide}""#);
        }
    }
    Ok(next)
}

fn parse_rule(given: Resources, builtin: &[(String, String)]) -> anyhow::Result<Rule> {
    ensure!(!given.resources.is_empty() && !given.providers.is_empty(), "resources and providers are required");
    let resources = given.resources.iter().map(|name| resource(name, builtin)).collect::<anyhow::Result<_>>()?;
    let mut providers = Vec::new();
    for (nth, provider) in given.providers.into_iter().enumerate() {
        let made = match provider {
            ProviderConfig::Identity {} => Ok(vec![(String::new(), Provider::Identity)]),
            ProviderConfig::Aesgcm(keys) => local_providers("aesgcm", keys, Cipher::gcm),
            ProviderConfig::Aescbc(keys) => local_providers("aescbc", keys, Cipher::cbc),
            ProviderConfig::Secretbox(keys) => local_providers("secretbox", keys, Cipher::secretbox),
            ProviderConfig::Kms(plugin) => kms_provider(&plugin).map(|one| vec![one]),
        };
        providers.extend(made.with_context(|| format!("providers[{nth}]"))?);
    }
    Ok(Rule { resources, providers })
}

/// Parses a resource name. A misspelt one is rejected, because it would silently leave the resource unencrypted.
fn resource(name: &str, builtin: &[(String, String)]) -> anyhow::Result<(String, String)> {
    let (plural, group) = name.split_once('.').unwrap_or((name, ""));
    let named = (group.to_owned(), plural.to_owned());
    let may_be_custom = group.contains('.') && name == name.to_lowercase() && group != "events.k8s.io";
    let is_group = group == "*" || builtin.iter().any(|(known, _)| known == group);
    if name == "*" || !(plural == "*" && is_group || may_be_custom || builtin.contains(&named)) {
        bail!(
            "{name:?} is not a stored resource: use a form such as secrets, deployments.apps, *.apps, *. (the core \
             group) or *.*"
        );
    }
    Ok(named)
}

fn local_providers(
    kind: &str,
    given: Keys,
    make: fn(&[u8]) -> Result<Cipher, String>,
) -> anyhow::Result<Vec<(String, Provider)>> {
    ensure!(!given.keys.is_empty(), "provider {kind} has no keys");
    let one = |Key { name, secret }| {
        let bytes = gosyntax::base64(&Zeroizing::new(secret)).ok().map(Zeroizing::new);
        let cipher = make(&bytes.with_context(|| format!("the secret of key {name} is not base64"))?);
        let cipher = cipher.map_err(|why| anyhow!("{name}: {why}"))?;
        Ok((format!("k8s:enc:{kind}:v1:{name}:"), Provider::Local(Box::new(cipher))))
    };
    given.keys.into_iter().map(one).collect()
}

fn kms_provider(plugin: &Plugin) -> anyhow::Result<(String, Provider)> {
    ensure!(plugin.api_version == "v2", "kms: apiVersion must be v2");
    ensure!(!plugin.name.is_empty() && !plugin.name.contains(':'), "kms: a name without a colon is required");
    let socket = plugin.endpoint.strip_prefix("unix://").context("kms: the endpoint must begin with unix://")?;
    let kms = Kms::new(socket, plugin.timeout.unwrap_or(KMS_TIMEOUT));
    Ok((format!("k8s:enc:kms:v2:{}:", plugin.name), Provider::Kms(kms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_never_quote_keys() {
        let check = |resource: &str, provider: &str, expected: &str| {
            let text = format!(
                "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
                 - resources: ['{resource}']\n  providers: [{provider}]"
            );
            let message =
                parse(&text, &[(String::new(), "secrets".into())]).err().map(|e| format!("{e:#}")).unwrap_or_default();
            assert!(
                message.contains(expected) && message.is_empty() == expected.is_empty() && !message.contains("c2Vj"),
                "{message}"
            );
        };
        check("secrets", "{identity: {}}", "");
        check("*.", "{aescbc: {keys: [{name: a, secret: c2VjcmV0IGlzIHNlY3VyZQ==}]}}", "");
        check("secret", "{identity: {}}", "not a stored resource");
        check(
            "secrets",
            "{secretbox: {keys: [{name: a, secret: c2Vj}]}}",
            "resources[0]: providers[0]: a: the key must be 32",
        );
        check("secrets", "{aesgcm: {keys: [{name: a, sekret: c2Vj}]}}", "sekret");
        check("secrets", "{aesgcm: {keys: [{name: a, secret:c2VjcmV0IGlzIHNlY3VyZQ==}]}}", "secret:...");
        check("secrets", "{kms: {name: a, endpoint: 'unix:///x'}}", "must be v2");
    }

    #[test]
    fn a_rule_that_would_never_count_is_refused() {
        let fault = |names: &[&str]| {
            let rules = names.iter().map(|name| format!("{{resources: ['{name}'], providers: [{{identity: {{}}}}]}}"));
            let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration";
            let text = format!("{head}\nresources: [{}]", Vec::from_iter(rules).join(", "));
            parse(&text, &[(String::new(), "secrets".into())]).err().map(|e| format!("{e:#}")).unwrap_or_default()
        };
        assert_eq!(fault(&["*.example.com", "secrets", "secrets", "*.", "*.*"]), "");
        assert_eq!(fault(&["*.", "secrets"]), r#"resources[1]: resource "secrets" is masked by earlier rule "*.""#);
        assert!(fault(&["*.*", "*."]).contains("is masked"));
        assert!(fault(&["*.core"]).contains("not a stored resource"));
        assert!(fault(&[]).contains("at least one"));
    }
}
