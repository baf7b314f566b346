//! The other machines' side: finds the first machine by the token, and gets key and configuration.

use std::{
    io,
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use thiserror::Error;

use super::{
    channel::{ChannelError, SecureStream},
    message::{ANSWER_BYTES_MAX, Answer, Done, Hello, Refusal, Welcome, decode},
    token::Token,
};

/// How long each address may take to answer.
const CONNECT: Duration = Duration::from_secs(5);
/// The first machine says something each second.
const SILENCE: Duration = Duration::from_secs(30);

/// Why this machine did not join.
#[derive(Debug, Error)]
pub enum JoinError {
    /// Nobody listens there.
    #[error(
        "cannot connect to the first member ({tried}). Check that `baton cluster init` is still running there \
         and is reachable from this machine. A token is only valid for one run of `baton cluster init`"
    )]
    Nobody {
        /// Each address with what went wrong.
        tried: String,
    },
    /// Somebody listens who does not know the token.
    #[error(
        "{address} rejected the token. Copy the token from the current run of `baton cluster init`. After \
         several failed attempts, wait 10 s before you retry"
    )]
    Stranger {
        /// Who was asked.
        address: SocketAddr,
    },
    /// The first machine says no.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The connection did not last.
    #[error(
        "lost contact with the first member (if `baton cluster init` is still running there, repeat this \
         command to resume)"
    )]
    Broken(#[from] ChannelError),
}

/// A machine that was let in and has still to say that its files are written.
pub struct Guest {
    stream: SecureStream,
}

impl Guest {
    /// Asks to join. `waits` is called with the names of the machines that the first one still waits for, whenever they change.
    ///
    /// # Errors
    /// All of [`JoinError`].
    pub fn ask(token: &Token, hello: &Hello, mut waits: impl FnMut(&[String])) -> Result<(Self, Welcome), JoinError> {
        let mut stream = connect(token)?;
        stream.send(hello)?;
        let mut told = Vec::new();
        loop {
            match answer(&mut stream)? {
                Answer::Wait { missing } if missing == told => {}
                Answer::Wait { missing } => {
                    waits(&missing);
                    told = missing;
                }
                Answer::Welcome(welcome) => return Ok((Self { stream }, welcome)),
                Answer::Refused(refusal) => return Err(refusal.into()),
                Answer::Bye => return Err(ChannelError::Malformed("an unexpected final message".into()).into()),
            }
        }
    }

    /// All files are in their places.
    ///
    /// # Errors
    /// When the first machine did not hear it: the same command says it again.
    pub fn done(mut self) -> Result<(), JoinError> {
        self.stream.send(&Done {})?;
        match answer(&mut self.stream)? {
            Answer::Bye => Ok(()),
            _ => Err(ChannelError::Malformed("an unexpected reply to the final message".into()).into()),
        }
    }
}

fn answer(stream: &mut SecureStream) -> Result<Answer, ChannelError> {
    decode(&stream.receive(ANSWER_BYTES_MAX, SILENCE)?).map_err(ChannelError::Malformed)
}

/// The first address that answers as one that knows the token.
fn connect(token: &Token) -> Result<SecureStream, JoinError> {
    let mut tried: Vec<String> = Vec::new();
    let mut stranger = None;
    for address in token.addresses.iter().map(|ip| SocketAddr::new(*ip, token.port)) {
        let failed = |error: io::Error| format!("{address}: {error}");
        match TcpStream::connect_timeout(&address, CONNECT) {
            Err(error) => tried.push(failed(error)),
            Ok(tcp) => match SecureStream::dialled(tcp, &token.psk()) {
                Ok(stream) => return Ok(stream),
                Err(_) => stranger = Some(address),
            },
        }
    }
    Err(match stranger {
        Some(address) => JoinError::Stranger { address },
        None => JoinError::Nobody { tried: tried.join("; ") },
    })
}
