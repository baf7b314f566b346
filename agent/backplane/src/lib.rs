//! Communication between voters on their dedicated network: heartbeats and the authenticated RPC
//! channel.

pub mod channel;
pub mod heartbeat;
pub mod responder;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
