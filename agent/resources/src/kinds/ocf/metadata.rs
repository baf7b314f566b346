//! Parses the `meta-data` of an OCF agent (OCF Resource Agent API 1.1): its parameters, and its
//! advised timeouts and intervals.

use std::{io, time::Duration};

use super::config::Ocf;
use baton_config::duration;
use baton_host::process;

const METADATA_TIMEOUT: Duration = Duration::from_secs(15);

/// The metadata of a resource agent or a fence agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaData {
    pub parameters: Vec<Parameter>,
    pub actions: Vec<Action>,
}

/// A parameter of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    pub name: String,
    /// The deprecated name that this parameter replaces.
    pub obsoletes: Option<String>,
    pub required: bool,
    /// The type, such as "string", "integer" or "boolean".
    pub kind: String,
    /// The allowed values of a "select" parameter.
    pub options: Vec<String>,
    pub default: Option<String>,
}

/// An action of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub name: String,
    /// The role that the entry applies to, normalized to the names of OCF 1.1.
    pub role: Option<String>,
    /// The advised timeout.
    pub timeout: Option<Duration>,
    /// The advised interval.
    pub interval: Option<Duration>,
    /// For fence agents: whether the action must run on the fenced node itself.
    pub on_target: bool,
    /// For fence agents: whether a cluster should run the action when the node starts, to reconnect
    /// it to a fabric.
    pub automatic: bool,
}

/// The reason why metadata is unavailable.
#[derive(Debug, thiserror::Error)]
pub enum MetaDataError {
    #[error("cannot run the agent: {0}")]
    Run(#[from] io::Error),
    /// The action failed.
    #[error("`meta-data` {0}")]
    Refused(String),
    /// The output is not valid metadata.
    #[error("cannot parse the `meta-data` output: {0}")]
    Xml(String),
}

impl MetaData {
    /// Runs the agent's `meta-data` action. Blocks.
    ///
    /// # Errors
    /// The agent is missing (`NotFound`), fails, or prints invalid metadata.
    pub fn query(spec: &Ocf) -> Result<Self, MetaDataError> {
        let path = spec.path();
        std::fs::metadata(&path)?;
        // Use a clean environment, as for the other actions.
        let root = format!("OCF_ROOT={}", spec.ocf_root.display());
        let [program, action] = [&path.display().to_string(), "meta-data"].map(str::to_owned);
        let search = format!("PATH={}", process::PATH);
        let args = ["-i".to_owned(), search, "LC_ALL=C".to_owned(), root, program, action];
        let done = process::run(std::path::Path::new("/usr/bin/env"), &args, METADATA_TIMEOUT)?;
        if !done.success {
            let summary = crate::command_runner::summarize(done.output.as_bytes());
            return Err(MetaDataError::Refused(format!("{}: {summary}", done.status)));
        }
        Self::parse(&done.output)
    }

    /// Parses the XML, ignoring any text around it.
    ///
    /// # Errors
    /// Returns [`MetaDataError::Xml`] if there is no valid `<resource-agent>` element.
    pub fn parse(text: &str) -> Result<Self, MetaDataError> {
        let begin = text.find("<resource-agent").ok_or_else(|| MetaDataError::Xml("no XML found".to_owned()))?;
        let end = text.rfind("</resource-agent>").map_or(text.len(), |at| at + "</resource-agent>".len());
        let body = text.get(begin..end).unwrap_or_default();
        let document = roxmltree::Document::parse(body).map_err(|e| MetaDataError::Xml(e.to_string()))?;
        let named = |tag: &'static str| document.root().descendants().filter(move |n| n.has_tag_name(tag));
        let parameters = named("parameter").filter_map(|node| {
            let content = node.children().find(|n| n.has_tag_name("content"));
            let options = content.iter().flat_map(|c| c.children().filter(|n| n.has_tag_name("option")));
            Some(Parameter {
                name: node.attribute("name")?.to_owned(),
                obsoletes: node.attribute("obsoletes").map(str::to_owned),
                required: node.attribute("required").is_some_and(|r| matches!(r, "1" | "true" | "yes")),
                kind: content.and_then(|c| c.attribute("type")).unwrap_or("string").to_ascii_lowercase(),
                default: content.and_then(|c| c.attribute("default")).map(str::to_owned),
                options: options.filter_map(|o| o.attribute("value").map(str::to_owned)).collect(),
            })
        });
        let actions = named("action").filter_map(|node| {
            let time = |name| node.attribute(name).and_then(duration::parse_pacemaker_ms).map(Duration::from_millis);
            let role = node.attribute("role").map(|role| match role.to_ascii_lowercase().as_str() {
                "master" | "promoted" => "promoted".to_owned(),
                "slave" | "unpromoted" => "unpromoted".to_owned(),
                other => other.to_owned(),
            });
            Some(Action {
                name: node.attribute("name")?.to_owned(),
                role,
                timeout: time("timeout"),
                interval: time("interval"),
                on_target: node.attribute("on_target") == Some("1"),
                automatic: ["automatic", "required"].iter().any(|name| node.attribute(*name) == Some("1")),
            })
        });
        Ok(Self { parameters: parameters.collect(), actions: actions.collect() })
    }

    /// Returns the named action, preferring the entry for the given role.
    pub fn action(&self, name: &str, promoted: bool) -> Option<&Action> {
        let of = |role: Option<&str>| self.actions.iter().find(move |a| a.name == name && a.role.as_deref() == role);
        let role = if promoted { "promoted" } else { "unpromoted" };
        of(Some(role)).or_else(|| of(None)).or_else(|| self.actions.iter().find(|a| a.name == name))
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("ocf", |bytes| drop(MetaData::parse(&baton_parsers::text(bytes))));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_parameters_and_actions_despite_surrounding_text() {
        let text = "a warning\n<?xml version=\"1.0\"?>\n<!DOCTYPE resource-agent SYSTEM \"ra-api-1.dtd\">\n\
            <resource-agent name=\"X\"><parameters>\n\
            <parameter name=\"ip\" required=\"1\"><content type=\"string\" default=\"\"/></parameter>\n\
            <parameter name=\"mode\"><content type=\"select\"><option value=\"a\"/><option value=\"b\"/></content></parameter>\n\
            </parameters><actions><action name=\"start\" timeout=\"2m\"/>\n\
            <action name=\"monitor\" timeout=\"20\" interval=\"10s\" role=\"Master\"/>\n\
            <action name=\"monitor\" timeout=\"500ms\" interval=\"11s\" role=\"Slave\"/></actions></resource-agent>\nmore";
        let meta = MetaData::parse(text).unwrap();
        assert_eq!(meta.parameters[0].name, "ip");
        assert!(meta.parameters[0].required && !meta.parameters[1].required);
        assert_eq!(meta.parameters[1].options, ["a", "b"]);
        assert_eq!(meta.action("start", true).unwrap().timeout, Some(Duration::from_secs(120)));
        assert_eq!(meta.action("monitor", true).unwrap().interval, Some(Duration::from_secs(10)));
        assert_eq!(meta.action("monitor", false).unwrap().timeout, Some(Duration::from_millis(500)));
        assert_eq!(meta.action("promote", true), None);
        assert!(matches!(MetaData::parse("no"), Err(MetaDataError::Xml(_))));
        assert!(matches!(MetaData::parse("<resource-agent><a></resource-agent>"), Err(MetaDataError::Xml(_))));
    }
}
