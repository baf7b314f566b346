//! Baton's own connection to a server. It stays open, so it still works when the clients have used up
//! all others, or when the password has changed.

use std::{fmt, io, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_host::tasks;
use tokio::{sync::Mutex, time::timeout};

/// A statement that takes longer costs the connection.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How the databases say that they work, but do not admit this login.
const DENIALS: [&str; 13] = [
    "Access denied",
    "Too many connections",
    "max_user_connections",
    "too many clients",
    "too many connections",
    "connection slots",
    "authentication failed",
    "no password supplied",
    "pg_hba.conf",
    "NOAUTH",
    "NOPERM",
    "WRONGPASS",
    "max number of clients",
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// The credentials are wrong, or the server has no connection left. A failover would fix neither.
    #[error("{0}")]
    Denied(String),
    /// The statement has failed, and the connection is still usable.
    #[error("{0}")]
    Statement(String),
    #[error("{0}")]
    Disconnected(String),
}

impl QueryError {
    /// Classifies the error of the first statement on a connection.
    pub(super) fn at_login(self) -> Self {
        let text = self.to_string();
        if is_denial(&text) { Self::Denied(text) } else { self }
    }
}

pub(super) fn is_denial(text: &str) -> bool {
    DENIALS.iter().any(|denial| text.contains(denial))
}

impl From<io::Error> for QueryError {
    fn from(error: io::Error) -> Self {
        Self::Disconnected(error.to_string())
    }
}

impl From<QueryError> for String {
    fn from(error: QueryError) -> Self {
        error.to_string()
    }
}

#[async_trait]
pub(super) trait Connection: fmt::Debug + Send {
    async fn execute(&mut self, statement: &str) -> Result<String, QueryError>;
}

#[async_trait]
pub(super) trait Login: Sync {
    async fn log_in(&self) -> Result<Box<dyn Connection>, QueryError>;
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    /// Reads positions and changes roles. Its queries must take no lock that a waiting commit can hold,
    /// because this session ends that wait.
    pub control: Session,
    pub audit: Session,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    connection: Arc<Mutex<Option<Box<dyn Connection>>>>,
}

impl Session {
    /// Executes a statement, which must be quick and safe to repeat.
    pub async fn execute(&self, login: &dyn Login, statement: &str) -> Result<String, QueryError> {
        loop {
            let mut slot = Arc::clone(&self.connection).lock_owned().await;
            let is_new = slot.is_none();
            let mut connection = match slot.take() {
                Some(connection) => connection,
                None => login.log_in().await?,
            };
            // The task outlives a caller that gives up, because the connection may be irreplaceable.
            let statement = statement.to_owned();
            let exchange = tasks::spawn(async move {
                let result =
                    timeout(STATEMENT_TIMEOUT, connection.execute(&statement)).await.map_err(io::Error::from)?;
                if matches!(result, Ok(_) | Err(QueryError::Statement(_))) {
                    *slot = Some(connection);
                }
                result
            });
            match exchange.await.map_err(io::Error::from)? {
                // The server may have restarted since the previous statement.
                Err(QueryError::Disconnected(_)) if !is_new => {}
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_is_full_or_rejects_the_password_has_not_failed() {
        let is_denied = |text: &str| matches!(QueryError::Disconnected(text.into()).at_login(), QueryError::Denied(_));
        assert!(is_denied("ERROR 1040 (08004): Too many connections"));
        assert!(is_denied("FATAL:  sorry, too many clients already"));
        assert!(is_denied("fe_sendauth: no password supplied"));
        assert!(is_denied("NOAUTH Authentication required."));
        assert!(!is_denied("FATAL:  the database system is shutting down"));
        assert!(!is_denied("ERROR 2002 (HY000): Can't connect to local server through socket"));
    }
}
