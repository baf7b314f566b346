//! Communication between voters on their dedicated network: heartbeats, the authenticated RPC
//! channel, and the tunnel for forwarded packets.

pub mod channel;
mod cipher;
pub mod heartbeat;
pub mod quiet;
pub mod responder;
pub mod signature;
pub mod tunnel;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
