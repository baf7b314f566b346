//! Commands for one particular worker. During a reload, two workers share the stats socket, and the response
//! of the wrong one would look like a runtime change. So would a response that was cut short.

use std::{thread::sleep, time::Duration};

use crate::{
    response::Info,
    runtime::{Client, RuntimeError},
};

/// The most that is sent at once, which fits even into half of HAProxy's default buffer (`tune.bufsize`).
pub(crate) const BATCH_BYTES_MAX: usize = 7 << 10;
/// HAProxy sends this line instead of a response while another session reads or changes a TLS file.
const LOCKED: &str = "Operations on certificates are currently locked!";
const LOCKED_ATTEMPTS: usize = 5;
const LOCKED_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug)]
pub struct Worker {
    pub client: Client,
    pub pid: u32,
}

impl Worker {
    /// Returns this worker's complete response.
    pub fn query(&self, command: &str) -> Result<String, RuntimeError> {
        // Baton only reads TLS files, so it can repeat any command that finds them locked.
        for _ in 0..LOCKED_ATTEMPTS {
            let response = self.query_once(command)?;
            if !command.starts_with("show ssl ") || !response.lines().any(|line| line == LOCKED) {
                return Ok(response);
            }
            sleep(LOCKED_INTERVAL);
        }
        Err(RuntimeError::Interrupted)
    }

    fn query_once(&self, command: &str) -> Result<String, RuntimeError> {
        let mut response = self.client.query(&format!("{command};show info"))?;
        let end = response.rfind("\nName: ").ok_or(RuntimeError::Interrupted)?;
        let info = Info::parse(&response[end..]);
        if info.pid != self.pid || info.stopping {
            return Err(RuntimeError::Interrupted);
        }
        response.truncate(end);
        Ok(response)
    }

    pub(crate) fn responds(&self) -> bool {
        self.query("show info").is_ok()
    }

    /// Sends commands over few connections, and returns all responses.
    pub fn query_all(&self, commands: impl IntoIterator<Item = String>) -> Result<String, RuntimeError> {
        let mut responses = String::new();
        for batch in batches(commands, ';') {
            responses.push_str(&self.query(&batch)?);
        }
        Ok(responses)
    }
}

pub(crate) fn batches(texts: impl IntoIterator<Item = String>, separator: char) -> Vec<String> {
    let mut batches: Vec<String> = Vec::new();
    for text in texts {
        match batches.last_mut() {
            Some(batch) if batch.len() + text.len() < BATCH_BYTES_MAX => {
                batch.push(separator);
                batch.push_str(&text);
            }
            _ => batches.push(text),
        }
    }
    batches
}

/// Returns whether a text can be part of a command. Nothing can escape a line break, and the replacement
/// character stands for bytes that are not UTF-8.
pub(crate) fn is_sendable(text: &str) -> bool {
    !text.contains(['\0', '\n', '\r', char::REPLACEMENT_CHARACTER])
}

/// Makes one argument of a [sendable](is_sendable) text. HAProxy splits at blanks and semicolons, and `<<`
/// begins a payload.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, ' ' | '\t' | ';' | '\\' | '<') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
