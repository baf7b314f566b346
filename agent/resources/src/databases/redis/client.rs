//! A connection to the server's Unix socket. `redis-cli` cannot serve as a session, because its output
//! shows neither where a reply ends nor whether it is an error.

use async_trait::async_trait;
use baton_host::secrets;
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
};

use super::Redis;
use crate::databases::{
    session::{Connection, Login, QueryError},
    tools::OUTPUT_BYTES_MAX,
};

/// An administrative command that also works while the server loads its data.
const PROBE: &str = "INFO replication";

#[derive(Debug)]
struct Client(BufReader<UnixStream>);

/// Quotes an argument of an inline command.
pub fn quote(argument: &[u8]) -> String {
    let escaped: Vec<String> = argument.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    format!("\"{}\"", escaped.concat())
}

#[async_trait]
impl Login for Redis {
    async fn log_in(&self) -> Result<Box<dyn Connection>, QueryError> {
        let socket = self.socket();
        let stream = UnixStream::connect(&socket).await;
        let stream =
            stream.map_err(|error| QueryError::Disconnected(format!("cannot connect to {socket}: {error}")))?;
        let mut client = Client(BufReader::new(stream));
        let denied = match client.execute(PROBE).await.map_err(QueryError::at_login) {
            Ok(_) => return Ok(Box::new(client)),
            Err(denied @ QueryError::Denied(_)) => denied,
            Err(error) => return Err(error),
        };
        for arguments in self.configuration().await.credentials() {
            let quoted: Vec<String> = arguments.iter().map(|argument| quote(argument)).collect();
            if client.execute(&format!("AUTH {}", quoted.join(" "))).await.is_ok()
                && client.execute(PROBE).await.is_ok()
            {
                return Ok(Box::new(client));
            }
        }
        Err(denied)
    }
}

#[async_trait]
impl Connection for Client {
    /// Returns the values of the reply on separate lines.
    async fn execute(&mut self, command: &str) -> Result<String, QueryError> {
        // A server that has no connection left sends its reason, and closes the socket.
        self.0.write_all(format!("{command}\r\n").as_bytes()).await.ok();
        read_reply(&mut self.0).await
    }
}

async fn read_reply(stream: impl AsyncBufRead + Unpin) -> Result<String, QueryError> {
    let mut input = stream.take(OUTPUT_BYTES_MAX);
    let mut values = Vec::new();
    let mut error = None;
    let mut missing: u64 = 1;
    while missing > 0 {
        missing -= 1;
        let mut line = String::new();
        input.read_line(&mut line).await?;
        match line.trim_end().split_at_checked(1) {
            Some(("*", count)) => missing = missing.saturating_add(count.parse().unwrap_or(0)),
            Some(("$", "-1")) => values.push(String::new()),
            Some(("$", length)) => {
                let mut value = Vec::new();
                (&mut input).take(length.parse().unwrap_or(0)).read_to_end(&mut value).await?;
                input.read_exact(&mut [0; 2]).await?;
                values.push(String::from_utf8_lossy(&value).into_owned());
            }
            Some(("+" | ":", value)) => values.push(value.to_owned()),
            Some(("-", text)) => error = Some(format!("Redis responded with {}", secrets::quote_output(text))),
            _ => return Err(QueryError::Disconnected("Redis has closed the connection".to_owned())),
        }
    }
    match error {
        Some(error) => Err(QueryError::Statement(error)),
        None => Ok(values.join("\n")),
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("redis", |bytes| {
    if let Some(Ok(reply)) = futures::FutureExt::now_or_never(read_reply(bytes)) {
        super::parse(&reply).ok();
    }
    super::parse(&baton_parsers::text(bytes)).ok();
});
