//! The joining side: connects to the first member using the token, and receives the key and
//! configuration.

use std::{
    io,
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use thiserror::Error;

use super::{
    channel::{ChannelError, SecureStream},
    message::{Hello, RESPONSE_BYTES_MAX, Refusal, Request, Response, Welcome, decode},
    ports::{self, Ends, PortTest},
    token::Token,
};

/// The connection timeout for each address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first member sends a message every second, so a longer silence means that it is gone.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why this machine could not join.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error(
        "cannot connect to the inviting member ({tried}). Check that `baton cluster init` or `baton member add` is \
         still running there and that its firewall allows this port. A token is only valid while that command runs"
    )]
    Unreachable {
        /// Each address and its error.
        tried: String,
    },
    /// A server is listening, but it does not know the token.
    #[error(
        "{address} rejected the token. Copy the token from the current run of `baton cluster init` or \
         `baton member add`. After several failed attempts, wait 10 s before you retry"
    )]
    TokenRejected { address: SocketAddr },
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(
        "lost contact with the first member (see the output of the command that printed the token; if it is still \
         running there, repeat this command to resume)"
    )]
    ConnectionLost(#[from] ChannelError),
}

/// A machine that has been admitted and must still confirm that it has written its files.
pub struct JoinClient {
    stream: SecureStream,
}

impl JoinClient {
    /// Requests to join. `on_waiting` is called whenever the list of members that the first member
    /// is waiting for changes.
    ///
    /// # Errors
    /// Any [`JoinError`].
    pub fn request(
        token: &Token,
        hello: &Hello,
        mut on_waiting: impl FnMut(&[String]),
    ) -> Result<(Self, Welcome), JoinError> {
        let mut stream = connect(token)?;
        stream.send(hello)?;
        let mut reported = Vec::new();
        loop {
            match receive_response(&mut stream)? {
                Response::Wait { missing } if missing == reported => {}
                Response::Wait { missing } => {
                    on_waiting(&missing);
                    reported = missing;
                }
                Response::Welcome(welcome) => return Ok((Self { stream }, welcome)),
                Response::Refused(refusal) => return Err(refusal.into()),
                _ => return Err(unexpected()),
            }
        }
    }

    /// Tests the cluster's ports together with the first member. Returns what is blocked on each link that
    /// both could test.
    pub fn test_ports(&mut self, links: impl IntoIterator<Item = Ends>) -> Result<Vec<Vec<String>>, JoinError> {
        let mut test = PortTest::open(links);
        self.stream.send(&Request::TestPorts { links: test.links() })?;
        let Response::PortsOpen { links } = receive_response(&mut self.stream)? else { return Err(unexpected()) };
        test.restrict_to(&links);
        let own = test.run();
        self.stream.send(&Request::PortsTested { outcomes: own.clone() })?;
        let Response::PortsTested { outcomes } = receive_response(&mut self.stream)? else { return Err(unexpected()) };
        Ok(test
            .links()
            .into_iter()
            .zip(own)
            .zip(outcomes)
            .map(|((ends, own), other)| ports::blocked(ends, own, other))
            .collect())
    }

    /// Confirms that all files are installed.
    ///
    /// # Errors
    /// Fails if the first member does not acknowledge it. Running the command again repeats the
    /// confirmation.
    pub fn confirm(mut self) -> Result<(), JoinError> {
        self.stream.send(&Request::Done {})?;
        match receive_response(&mut self.stream)? {
            Response::Bye => Ok(()),
            _ => Err(unexpected()),
        }
    }
}

fn unexpected() -> JoinError {
    ChannelError::Malformed("an unexpected message".into()).into()
}

fn receive_response(stream: &mut SecureStream) -> Result<Response, ChannelError> {
    decode(&stream.receive(RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT)?).map_err(ChannelError::Malformed)
}

/// Connects to the first address at which the handshake succeeds.
fn connect(token: &Token) -> Result<SecureStream, JoinError> {
    let mut tried: Vec<String> = Vec::new();
    let mut rejected_by = None;
    for address in token.addresses.iter().map(|ip| SocketAddr::new(*ip, token.port)) {
        let failed = |error: io::Error| format!("{address}: {error}");
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
            Err(error) => tried.push(failed(error)),
            Ok(tcp) => match SecureStream::initiate(tcp, &token.psk()) {
                Ok(stream) => return Ok(stream),
                Err(_) => rejected_by = Some(address),
            },
        }
    }
    Err(match rejected_by {
        Some(address) => JoinError::TokenRejected { address },
        None => JoinError::Unreachable { tried: tried.join("; ") },
    })
}
