//! Validates configured parameters against an agent's metadata.

use super::config::Ocf;
use super::metadata::{MetaData, Parameter};
use baton_config::did_you_mean;

/// The accepted spellings of a boolean (see `ocf_is_true`).
const BOOLEANS: [&str; 12] = ["yes", "true", "1", "on", "ja", "no", "false", "0", "off", "nein", "y", "n"];

/// Returns whether a value means true, but `ocf_is_true` treats it as false.
fn is_misread(value: &str) -> bool {
    let understood = ["yes", "true", "1", "YES", "TRUE", "True", "ja", "on", "ON"];
    let means_true = ["yes", "true", "on", "ja", "y"].iter().any(|literal| value.eq_ignore_ascii_case(literal));
    means_true && !understood.contains(&value)
}

/// Rewrites such values as "true". Most agents treat "Yes" and "On" as false.
pub fn normalize_booleans(spec: &mut Ocf, meta: &MetaData) {
    for parameter in meta.parameters.iter().filter(|p| p.kind == "boolean") {
        if let Some(value) = spec.parameters.get_mut(&parameter.name).filter(|value| is_misread(value)) {
            "true".clone_into(value);
        }
    }
}

/// Returns a message for each unknown, invalid or missing parameter.
pub fn validate(spec: &Ocf, meta: &MetaData) -> Vec<String> {
    let agent = spec.full_name();
    let mut found = Vec::new();
    for (name, value) in &spec.parameters {
        match meta.parameters.iter().find(|p| p.name == *name) {
            Some(parameter) => {
                found.extend(expected_value(parameter, value).map(|expected| {
                    format!("the parameter `{name}` of {agent} is \"{value}\", but must be {expected}")
                }))
            }
            None => {
                let known: Vec<&str> = meta.parameters.iter().map(|p| p.name.as_str()).collect();
                let hint = did_you_mean(name, known.iter().copied());
                let known = known.join(", ");
                found.push(format!("{agent} has no parameter `{name}`{hint}; valid parameters are {known}"));
            }
        }
    }
    for parameter in meta.parameters.iter().filter(|p| p.required && !spec.parameters.contains_key(&p.name)) {
        found.push(format!("{agent} requires the parameter `{}`", parameter.name));
    }
    found
}

/// Describes the expected value, if the given one is invalid.
pub(crate) fn expected_value(parameter: &Parameter, value: &str) -> Option<String> {
    match parameter.kind.as_str() {
        "integer" if value.parse::<i64>().is_err() => Some("an integer".to_owned()),
        "boolean" if !BOOLEANS.contains(&value.to_ascii_lowercase().as_str()) => Some("true or false".to_owned()),
        "select" if !parameter.options.is_empty() && !parameter.options.iter().any(|o| o == value) => {
            Some(format!("one of {}", parameter.options.join(", ")))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::ocf::config::{ExplicitTimes, OcfRole};

    #[test]
    fn unknown_missing_and_invalid_parameters_are_reported() {
        let parameter = |name: &str, required, kind: &str| Parameter {
            obsoletes: None,
            default: None,
            name: name.to_owned(),
            required,
            kind: kind.to_owned(),
            options: if kind == "select" { vec!["a".to_owned(), "b".to_owned()] } else { Vec::new() },
        };
        let meta = MetaData {
            parameters: vec![
                parameter("ip", true, "string"),
                parameter("count", false, "integer"),
                parameter("flag", false, "boolean"),
                parameter("mode", false, "select"),
            ],
            actions: Vec::new(),
        };
        let spec = |given: &[(&str, &str)]| Ocf {
            provider: "p".into(),
            agent: "X".into(),
            ocf_root: "/".into(),
            parameters: given.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect::<BTreeMap<_, _>>(),
            role: OcfRole::Started,
            replicas: false,
            max_lag_ns: None,
            keep_copies: None,
            given: ExplicitTimes::default(),
        };
        assert_eq!(validate(&spec(&[("ip", "x"), ("count", "-3"), ("flag", "Yes"), ("mode", "b")]), &meta), [""; 0]);
        let mut translated = spec(&[("ip", "Yes"), ("flag", "On")]);
        normalize_booleans(&mut translated, &meta);
        assert_eq!(translated, spec(&[("ip", "Yes"), ("flag", "true")]), "text stays as it is");
        for (literal, misread) in
            [("Yes", true), ("y", true), ("on", false), ("True", false), ("No", false), ("0", false)]
        {
            assert_eq!(is_misread(literal), misread, "{literal}");
        }
        let found = validate(&spec(&[("cuont", "3"), ("count", "many"), ("flag", "maybe"), ("mode", "c")]), &meta);
        assert_eq!(
            found,
            [
                "the parameter `count` of ocf:p:X is \"many\", but must be an integer",
                "ocf:p:X has no parameter `cuont` (did you mean \"count\"?); valid parameters are ip, count, flag, \
                 mode",
                "the parameter `flag` of ocf:p:X is \"maybe\", but must be true or false",
                "the parameter `mode` of ocf:p:X is \"c\", but must be one of a, b",
                "ocf:p:X requires the parameter `ip`",
            ]
        );
    }
}
