//! Runs the command-line tools of databases. Unlike the actions of a resource agent, several may run
//! at a time.

use std::{
    collections::BTreeMap,
    fs::File,
    hash::{BuildHasher as _, RandomState},
    io::{self, Read as _, Seek as _},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use baton_host::{
    process::{Account, ExitReason, Launch, Process, launch},
    secrets,
    tasks::spawn_blocking,
};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    process::Signal,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
};

use super::{
    Outcome, Server,
    session::{QueryError, is_denial},
};
use crate::command_runner::{account_environment, summarize};

pub const OUTPUT_BYTES_MAX: u64 = 4 << 20;

/// A command line with its user and environment.
#[derive(Clone)]
pub struct Tool {
    user: String,
    argv: Vec<String>,
    environment: Vec<(String, String)>,
    /// The values that must not appear in an error.
    secrets: Vec<String>,
}

impl Tool {
    pub fn new(user: &str, argv: &[&str]) -> Self {
        let tool = Self { user: user.to_owned(), argv: Vec::new(), environment: Vec::new(), secrets: Vec::new() };
        tool.args(argv).env("LC_ALL", "C")
    }

    /// Returns a shell script with positional parameters.
    pub fn script(user: &str, script: &str, arguments: &[&str]) -> Self {
        Self::new(user, &["/bin/sh", "-ec", script, "sh"]).args(arguments)
    }

    pub fn args(mut self, arguments: &[impl AsRef<str>]) -> Self {
        self.argv.extend(arguments.iter().map(|word| word.as_ref().to_owned()));
        self
    }

    /// Sets a variable, unless the value is empty.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.environment.push((name.to_owned(), value.to_owned()));
        }
        self
    }

    pub fn password(mut self, variable: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.secrets.push(value.to_owned());
        }
        self.env(variable, value)
    }

    /// Returns the output of a tool that succeeds.
    pub async fn run(self) -> Outcome<String> {
        Ok(self.run_client().await?)
    }

    /// The same, with an error that shows whether a server has denied the tool's login.
    pub async fn run_client(self) -> Result<String, QueryError> {
        let finished = async {
            let mut output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
            let has_succeeded = self.clone().spawn(output.try_clone()?).await?.succeeds().await;
            let mut bytes = Vec::new();
            output.rewind()?;
            output.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes)?;
            io::Result::Ok((has_succeeded, bytes))
        };
        match finished
            .await
            .map_err(|error| QueryError::Disconnected(format!("cannot run {}: {error}", self.program())))?
        {
            (true, bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            (false, bytes) => Err(self.failure(&bytes)),
        }
    }

    /// Runs a tool that writes data files, as the database's user. It never overlaps with another one.
    pub async fn run_exclusively(self, server: &Server) -> Outcome {
        let program = self.program().to_owned();
        let copier = &server.shared.copier;
        match copier.call(self.argv, self.environment).await {
            Ok(result) if result.ended == ExitReason::Code(0) => Ok(()),
            Ok(result) => Err(format!("{program} {} (see {})", result.describe(), copier.output().display())),
            Err(error) => Err(format!("cannot run {program}: {error}")),
        }
    }

    /// Connects the tool's input and output to a socket. Errors go to `log`, or else to the socket too.
    pub async fn stream(self, log: Option<PathBuf>) -> io::Result<Stream> {
        let mut shell = match &log {
            Some(log) => {
                Self::script(&self.user, r#"umask 077; exec "$@" <&1 2>"$LOG""#, &[]).env("LOG", &log.to_string_lossy())
            }
            None => Self::script(&self.user, r#"exec "$@" <&1"#, &[]),
        };
        shell.environment.extend(self.environment.clone());
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let process = shell.args(&self.argv).spawn(OwnedFd::from(theirs).into()).await?;
        Ok(Stream { socket: BufReader::new(UnixStream::from_std(ours)?), process, tool: self, log })
    }

    async fn spawn(mut self, output: File) -> io::Result<Running> {
        spawn_blocking(move || {
            let account = Account::find(&self.user, None)?;
            self.environment.extend(account_environment(&account));
            let process = launch(Launch {
                argv: &self.argv,
                environment: &self.environment,
                directory: Path::new("/"),
                account: if account.uid == 0 { None } else { Some(&account) },
                session: false,
                cgroups: &[],
                output,
            })?;
            Ok(Running(Some(process)))
        })
        .await?
    }

    fn program(&self) -> &str {
        self.argv.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
    }

    fn failure(&self, output: &[u8]) -> QueryError {
        let text = String::from_utf8_lossy(output);
        // Redis marks the configuration line that it rejects, which may have a password.
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with(">>>")).collect();
        // A denial never quotes a password, and the redaction would hide the words that follow "password".
        if let Some(denial) = lines.iter().find(|line| is_denial(line)) {
            return QueryError::Denied(secrets::quote_output(denial.trim()));
        }
        let output = secrets::redact_values(&self.secrets, &summarize(lines.join("\n").as_bytes()));
        QueryError::Disconnected(format!("{} failed, output {}", self.program(), secrets::quote_output(&output)))
    }
}

impl std::fmt::Debug for Tool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.program())
    }
}

/// A tool that is killed if its caller gives up.
#[derive(Debug)]
struct Running(Option<Process>);

impl Running {
    async fn succeeds(&mut self) -> bool {
        let Some(process) = &self.0 else { return false };
        if process.exited().await.is_err() {
            return false;
        }
        self.0.take().and_then(|process| process.exit_status()) == Some(ExitReason::Code(0))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let (Some(process), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            process.signal_group(Signal::KILL).ok();
            runtime.spawn(async move { process.exited().await.map(|()| process.exit_status()) });
        }
    }
}

/// A running tool, with a socket for its input and output.
#[derive(Debug)]
pub struct Stream {
    pub socket: BufReader<UnixStream>,
    process: Running,
    tool: Tool,
    log: Option<PathBuf>,
}

impl Stream {
    /// Sends input to an interactive client, and returns its output up to the line that `is_last` accepts.
    pub async fn converse(&mut self, input: &str, is_last: impl Fn(&str) -> bool) -> Result<String, QueryError> {
        // If the client has exited, its output has the reason.
        self.socket.write_all(input.as_bytes()).await.ok();
        let mut output = Vec::new();
        let mut limited = (&mut self.socket).take(OUTPUT_BYTES_MAX);
        loop {
            let start = output.len();
            if limited.read_until(b'\n', &mut output).await.unwrap_or(0) == 0 {
                return Err(self.tool.failure(&output));
            }
            if is_last(String::from_utf8_lossy(&output[start..]).trim()) {
                return Ok(String::from_utf8_lossy(&output).into_owned());
            }
        }
    }

    /// Ends the input, and waits until the tool has succeeded.
    pub async fn finish(&mut self) -> Outcome {
        // The exit status decides, and the output only explains it.
        self.socket.shutdown().await.ok();
        let mut output = Vec::new();
        (&mut self.socket).take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.ok();
        if self.process.succeeds().await {
            return Ok(());
        }
        if let Some(log) = &self.log {
            output = tokio::fs::read(log).await.unwrap_or_default();
        }
        Err(self.tool.failure(&output).into())
    }
}

/// Returns a number that neither a table name nor an earlier agent can have used.
pub fn unique_number() -> u64 {
    RandomState::new().hash_one(0)
}

pub async fn exists(path: impl AsRef<Path>) -> bool {
    tokio::fs::try_exists(path).await.unwrap_or(false)
}

/// Removes a file, if it exists.
pub async fn remove(file: &Path) -> Outcome {
    match tokio::fs::remove_file(file).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", file.display()))
        }
        _ => Ok(()),
    }
}

/// Output in lines of the form `name: value`.
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    pub fn parse(output: &str) -> Self {
        let pairs = output.lines().filter_map(|line| line.split_once(':'));
        Self(pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect())
    }

    /// Parses output in which the lines alternate between names and values.
    pub fn from_alternating<'a>(mut lines: impl Iterator<Item = &'a str>) -> Self {
        let mut fields = BTreeMap::new();
        while let Some(name) = lines.next() {
            fields.insert(name.to_owned(), lines.next().unwrap_or_default().to_owned());
        }
        Self(fields)
    }

    /// Returns an empty text for a missing field.
    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Outcome<u64> {
        self.text(name).parse().map_err(|_| format!("the server did not report `{name}`"))
    }
}
