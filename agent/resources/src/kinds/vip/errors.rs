//! Collects the netlink errors of an operation that spans several interfaces.

use crate::{Operation, ResourceError};
use baton_netlink::{NetlinkError, address::Outcome};

#[derive(Debug, Default)]
pub(super) struct ErrorList {
    pub failures: Vec<NetlinkError>,
}

impl ErrorList {
    pub fn collect(&mut self, result: Result<Outcome, NetlinkError>) {
        match result {
            Ok(outcome) => self.failures.extend(outcome.failures),
            Err(error) => self.failures.push(error),
        }
    }

    pub fn push(&mut self, error: NetlinkError) {
        self.failures.push(error);
    }

    pub fn merge(&mut self, other: Self) {
        self.failures.extend(other.failures);
    }

    pub fn into_result(self, resource: &str, operation: Operation) -> Result<(), ResourceError> {
        if self.failures.is_empty() {
            return Ok(());
        }
        Err(ResourceError::Network { resource: resource.to_owned(), operation, failures: self.failures })
    }
}
