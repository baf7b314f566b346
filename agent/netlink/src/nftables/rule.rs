//! Builds an nftables rule. Its steps run in order, until a comparison fails or a verdict is reached.

use netlink_packet_core_09::DefaultNla;
pub use netlink_packet_netfilter::nftables::MetaKey;
use netlink_packet_netfilter::nftables::{
    self, Bitwise, Cmp, DataAttribute, ExpressionAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta,
    Operator, Register, RuleAttribute, Verdict, VerdictAttribute,
};

/// Values of the `fib` expression, from linux/netfilter/nf_tables.h.
const FIB_RESULT_OIF: u32 = 1;
const FIB_RESULT_ADDRTYPE: u32 = 3;
const FIB_SADDR: u32 = 1;
const FIB_DADDR: u32 = 2;
const FIB_IIF: u32 = 8;
const DYNSET_OP_DELETE: u32 = 2;
const REGISTER_BYTES: u32 = 4;

/// A property of a packet. The fields of a header have an offset and a length in bytes.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    Meta(MetaKey),
    Ethernet(u32, u32),
    Network(u32, u32),
    Transport(u32, u32),
    /// The type of the route to the source, such as `RTN_LOCAL`.
    SourceType,
    DestinationType,
    /// The incoming interface if the route to the destination leads back through it, and otherwise 0.
    RouteBack,
}

/// Bytes that follow a header, such as `Field::Transport`. The offset counts from that header's beginning.
#[derive(Clone, Copy, Debug)]
pub struct Payload {
    pub after: fn(u32, u32) -> Field,
    pub offset: u32,
    pub length: u32,
}

impl From<Payload> for Field {
    fn from(payload: Payload) -> Self {
        (payload.after)(payload.offset, payload.length)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetChange {
    Add,
    Delete,
}

#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Rule(Vec<ListAttribute<ExpressionAttribute>>);

impl Rule {
    /// Begins a rule for the packets in which a field has a value.
    pub fn when(field: Field, value: &[u8]) -> Self {
        Self::default().read(field).equals(value)
    }

    /// Selects the field for the following steps.
    pub fn read(self, field: Field) -> Self {
        self.read_into(Register::Reg1, field)
    }

    pub fn mask(self, mask: &[u8]) -> Self {
        let attributes = vec![
            Bitwise::SourceRegister(Register::Reg1),
            Bitwise::DestinationRegister(Register::Reg1),
            Bitwise::Length(mask.len() as u32),
            Bitwise::Mask(DataAttribute::Value(mask.to_vec())),
            Bitwise::Xor(DataAttribute::Value(vec![0; mask.len()])),
        ];
        self.step("bitwise", Expressions::Bitwise(attributes))
    }

    pub fn equals(self, value: &[u8]) -> Self {
        self.compare(Operator::Equal, value)
    }

    pub fn differs_from(self, value: &[u8]) -> Self {
        self.compare(Operator::NotEqual, value)
    }

    pub fn found_in(self, set: &str) -> Self {
        self.step(
            "lookup",
            Expressions::Lookup(vec![Lookup::Set(set.to_owned()), Lookup::SourceRegister(Register::Reg1)]),
        )
    }

    /// Adds a key to a set, or deletes it. An element that exists keeps its timeout.
    ///
    /// `key` is raw payload, which nft 1.1 lists but refuses to load for a set of times or addresses. The key
    /// therefore overwrites the register of `listed_as`, a field of the right type that the packet must have. nft
    /// lists only that field, so a saved rule loads with every version, but does not do the same.
    pub fn change(self, change: SetChange, set: &str, key: Payload, listed_as: Field) -> Self {
        let operation = match change {
            SetChange::Add => libc::NFT_DYNSET_OP_ADD as u32,
            SetChange::Delete => DYNSET_OP_DELETE,
        };
        let name = DefaultNla::new(1, [set.as_bytes(), &[0]].concat());
        let from_previous_register =
            Payload { offset: key.offset - REGISTER_BYTES, length: key.length + REGISTER_BYTES, ..key };
        self.read_into(Register::Reg32_01, listed_as)
            .read(from_previous_register.into())
            .untyped("dynset", vec![name, number(3, operation), number(4, libc::NFT_REG32_01 as u32)])
    }

    /// Ends this table's treatment of the packet at this hook. Other tables can still drop it.
    pub fn accept(self) -> Self {
        self.verdict(vec![VerdictAttribute::Code(Verdict::Other(libc::NF_ACCEPT as u32))])
    }

    pub fn discard(self) -> Self {
        self.verdict(vec![VerdictAttribute::Code(Verdict::Other(libc::NF_DROP as u32))])
    }

    pub fn jump(self, chain: &str) -> Self {
        self.verdict(vec![VerdictAttribute::Code(Verdict::Jump), VerdictAttribute::Chain(chain.to_owned())])
    }

    pub(super) fn encode(self) -> RuleAttribute {
        RuleAttribute::Expressions(self.0)
    }

    fn read_into(self, register: Register, field: Field) -> Self {
        match field {
            Field::Meta(key) => {
                self.step("meta", Expressions::Meta(vec![Meta::Key(key), Meta::DestinationRegister(register)]))
            }
            Field::Ethernet(offset, length) => self.payload(register, libc::NFT_PAYLOAD_LL_HEADER, offset, length),
            Field::Network(offset, length) => self.payload(register, libc::NFT_PAYLOAD_NETWORK_HEADER, offset, length),
            Field::Transport(offset, length) => {
                self.payload(register, libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, length)
            }
            Field::SourceType => self.fib(register, FIB_RESULT_ADDRTYPE, FIB_SADDR),
            Field::DestinationType => self.fib(register, FIB_RESULT_ADDRTYPE, FIB_DADDR),
            Field::RouteBack => self.fib(register, FIB_RESULT_OIF, FIB_DADDR | FIB_IIF),
        }
    }

    fn payload(self, register: Register, base: i32, offset: u32, length: u32) -> Self {
        let attributes = vec![
            nftables::Payload::DestinationRegister(register),
            nftables::Payload::Base(base.cast_unsigned()),
            nftables::Payload::Offset(offset),
            nftables::Payload::Len(length),
        ];
        self.step("payload", Expressions::Payload(attributes))
    }

    fn fib(self, register: Register, result: u32, flags: u32) -> Self {
        self.untyped("fib", vec![number(1, register.into()), number(2, result), number(3, flags)])
    }

    fn compare(self, operator: Operator, value: &[u8]) -> Self {
        let value = Cmp::Data(DataAttribute::Value(value.to_vec()));
        self.step("cmp", Expressions::Cmp(vec![Cmp::SourceRegister(Register::Reg1), Cmp::Op(operator), value]))
    }

    fn verdict(self, verdict: Vec<VerdictAttribute>) -> Self {
        let verdict = Immediate::Data(DataAttribute::Verdict(verdict));
        self.step("immediate", Expressions::Immediate(vec![Immediate::DestinationRegister(Register::Verdict), verdict]))
    }

    /// Appends an expression for which the library has no type.
    fn untyped(self, name: &str, attributes: Vec<DefaultNla>) -> Self {
        self.step(name, Expressions::Other { expression_type: name.to_owned(), attributes })
    }

    fn step(mut self, name: &str, expression: Expressions) -> Self {
        let attributes = vec![ExpressionAttribute::Name(name.to_owned()), ExpressionAttribute::Data(expression)];
        self.0.push(ListAttribute::Element(attributes));
        self
    }
}

fn number(attribute: u16, value: u32) -> DefaultNla {
    DefaultNla::new(attribute, value.to_be_bytes().to_vec())
}
