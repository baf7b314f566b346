//! The token that the operator copies to the other machines. It is short enough to type where
//! pasting is not possible.
//!
//! It contains a version, the port, length-prefixed addresses, the secret and a two-byte checksum.
//! The encoding is Crockford's base 32, which is case-insensitive, avoids similar characters and
//! ignores dashes.

use std::{fmt, net::IpAddr, str::FromStr, sync::LazyLock};

use blake2::{Blake2s256, Digest};
use data_encoding::{Encoding, Specification};
use rand::{TryRng, rngs::SysRng};
use thiserror::Error;

const VERSION: u8 = 1;
/// 128 bits, which resists guessing even with a recorded handshake.
const SECRET_BYTES: usize = 16;
const CHECK_BYTES: usize = 2;
/// The maximum number of backplane links of a voter.
pub const ADDRESSES_MAX: usize = 4;

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = Specification::new();
    specification.symbols.push_str("0123456789abcdefghjkmnpqrstvwxyz");
    specification.translate.from.push_str("ABCDEFGHJKMNPQRSTVWXYZoOiIlL");
    specification.translate.to.push_str("abcdefghjkmnpqrstvwxyz001111");
    specification.check_trailing_bits = false;
    specification.encoding().expect("the specification is constant and valid")
});

/// The reason why a token is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    #[error("the token contains the invalid character {0:?}; copy it again from the command that printed it")]
    Character(char),
    /// The token is too short, too long or mistyped.
    #[error("the token is incomplete or mistyped; copy it again from the command that printed it")]
    Malformed,
    #[error(
        "the token has format {0}, but this binary supports format {VERSION}; install the same version on all \
         members"
    )]
    Version(u8),
}

/// The first member's addresses and the secret of the invitation. Only [`fmt::Display`] reveals the
/// secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// Usually one address per backplane link.
    pub addresses: Vec<IpAddr>,
    /// The TCP port.
    pub port: u16,
    secret: [u8; SECRET_BYTES],
}

impl Token {
    /// Creates a token with a new secret.
    ///
    /// # Errors
    /// Fails if the kernel provides no random bytes.
    pub fn new(addresses: Vec<IpAddr>, port: u16) -> Result<Self, String> {
        let mut secret = [0; SECRET_BYTES];
        SysRng.try_fill_bytes(&mut secret).map_err(|e| format!("cannot get random bytes from the kernel: {e}"))?;
        Ok(Self { addresses, port, secret })
    }

    /// Derives the pre-shared key of the handshake.
    pub fn psk(&self) -> [u8; 32] {
        Blake2s256::new().chain_update(b"baton join psk 1").chain_update(self.secret).finalize().into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, TokenError> {
        let (body, check) = bytes.split_last_chunk::<CHECK_BYTES>().ok_or(TokenError::Malformed)?;
        if checksum(body) != *check {
            return Err(TokenError::Malformed);
        }
        let (body, secret) = body.split_last_chunk::<SECRET_BYTES>().ok_or(TokenError::Malformed)?;
        let [version, high, low, addresses @ ..] = body else { return Err(TokenError::Malformed) };
        if *version != VERSION {
            return Err(TokenError::Version(*version));
        }
        let addresses = parse_addresses(addresses).filter(|a| (1..=ADDRESSES_MAX).contains(&a.len()));
        let addresses = addresses.ok_or(TokenError::Malformed)?;
        Ok(Self { addresses, port: u16::from_be_bytes([*high, *low]), secret: *secret })
    }
}

fn parse_addresses(mut bytes: &[u8]) -> Option<Vec<IpAddr>> {
    let mut found = Vec::new();
    while let Some((length, rest)) = bytes.split_first() {
        let (address, rest) = rest.split_at_checked(usize::from(*length))?;
        found.push(match *length {
            4 => IpAddr::from(<[u8; 4]>::try_from(address).ok()?),
            16 => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
            _ => return None,
        });
        bytes = rest;
    }
    Some(found)
}

fn checksum(body: &[u8]) -> [u8; CHECK_BYTES] {
    let [.., high, low] = crc32c::crc32c(body).to_be_bytes();
    [high, low]
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({:?}, {}, …)", self.addresses, self.port)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![VERSION];
        bytes.extend(self.port.to_be_bytes());
        for address in &self.addresses {
            match address {
                IpAddr::V4(a) => bytes.extend([&[4][..], &a.octets()].concat()),
                IpAddr::V6(a) => bytes.extend([&[16][..], &a.octets()].concat()),
            }
        }
        bytes.extend(self.secret);
        bytes.extend(checksum(&bytes));
        f.write_str(&BASE32.encode(&bytes))
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let symbols: String = text.chars().filter(|c| !c.is_whitespace() && *c != '-').collect();
        // The decoder would report a stray character as a wrong length.
        let is_symbol = |c: &char| c.is_ascii() && BASE32.interpret_byte(*c as u8).is_symbol().is_some();
        if let Some(stray) = symbols.chars().find(|c| !is_symbol(c)) {
            return Err(TokenError::Character(stray));
        }
        let bytes = BASE32.decode(symbols.as_bytes()).map_err(|_wrong_length| TokenError::Malformed)?;
        Self::decode(&bytes)
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("token", |bytes| {
    drop(Token::decode(bytes));
    if let Ok(token) = baton_parsers::text(bytes).parse::<Token>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    fn token(addresses: &[&str]) -> Token {
        Token::new(addresses.iter().map(|a| a.parse().unwrap()).collect(), 7421).unwrap()
    }

    #[test]
    fn token_tolerates_case_dashes_and_similar_characters() {
        for addresses in
            [&["10.0.0.1"][..], &["10.0.0.1", "10.1.0.1"], &["fd00::1"], &["fd00::1", "10.0.0.1", "fd01::1"]]
        {
            let token = token(addresses);
            let text = token.to_string();
            assert_eq!(text.parse(), Ok(token.clone()), "{text}");
            let typed = text.to_uppercase().replace('0', "O").replace('1', "l");
            let groups: Vec<&str> = [&typed[..7], &typed[7..]].into();
            assert_eq!(groups.join("-").parse(), Ok(token));
        }
        assert!(token(&["10.0.0.1"]).to_string().len() <= 42, "short enough to be typed");
    }

    #[test]
    fn tokens_of_released_versions_keep_their_text() {
        let released = [
            (&["10.0.0.1"][..], "04eft10a00002wv9f1t6asbe41h7jx35ecg6ysk7zg"),
            (&["10.0.0.1", "fd00::1"], "04eft10a0000247x000000000000000000000001edmqgx35cnq20rksehjq683fcrzfj"),
        ];
        for (addresses, text) in released {
            let token = Token { secret: *b"sixteen bytes of", ..token(addresses) };
            assert_eq!(token.to_string(), text);
            assert_eq!(text.parse(), Ok(token));
        }
        // The last character differs only in bits that carry no data.
        let typed = " O4EFT-IoA00\u{a0}002wv\r\n9fit6\tasbe4Lh7jx35ecg6ysk7zh\n";
        assert_eq!(typed.parse::<Token>().unwrap().to_string(), released[0].1);
        for stray in ['.', '=', 'é', '\u{130}'] {
            assert_eq!(format!("{}{stray}", released[0].1).parse::<Token>(), Err(TokenError::Character(stray)));
        }
    }

    #[test]
    fn typing_errors_are_detected() {
        let text = token(&["10.0.0.1"]).to_string();
        assert_eq!("".parse::<Token>(), Err(TokenError::Malformed));
        assert_eq!(text[..text.len() - 2].parse::<Token>(), Err(TokenError::Malformed));
        assert_eq!(text.replacen(&text[..1], "u", 1).parse::<Token>(), Err(TokenError::Character('u')));
        let wrong = if text.as_bytes()[20] == b'7' { "8" } else { "7" };
        assert_eq!(format!("{}{wrong}{}", &text[..20], &text[21..]).parse::<Token>(), Err(TokenError::Malformed));
    }

    #[test]
    fn secrets_are_random_and_omitted_from_debug_output() {
        let (a, b) = (token(&["10.0.0.1"]), token(&["10.0.0.1"]));
        assert!(a.secret != b.secret && a.psk() != b.psk());
        assert_eq!(format!("{a:?}"), "Token([10.0.0.1], 7421, …)");
    }
}
