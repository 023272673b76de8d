//! The network address types, represented as their output text (manual, "Network Address Types" and
//! "Network Address Functions and Operators").

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rowlock_model::{DbError, Value};

use super::Type;
use super::input::invalid;

/// An `inet` or `cidr` value.
#[derive(Clone, Copy, Debug)]
struct Network {
    is_v6: bool,
    /// The address, in the high bits.
    bits: u128,
    /// The length of the netmask.
    length: u32,
}

/// Returns the netmask of the given length, in the high bits.
fn mask(length: u32) -> u128 {
    !u128::MAX.checked_shr(length).unwrap_or(0)
}

fn number(digits: &str) -> Option<u32> {
    digits
        .bytes()
        .all(|b| b.is_ascii_digit())
        .then(|| digits.parse().ok())?
}

impl Network {
    /// Parses the input syntax. An IPv4 address may omit the octets that the netmask does not cover.
    fn parse(text: &str, ty: Type) -> Option<Network> {
        let (address, length) = match text.split_once('/') {
            Some((address, length)) => (address, Some(number(length)?)),
            None => (text, None),
        };
        if let Ok(address) = address.parse::<Ipv6Addr>() {
            let bits = address.to_bits();
            let length = length.unwrap_or(128);
            return (length <= 128).then_some(Network {
                is_v6: true,
                bits,
                length,
            });
        }
        let octet = |digits| u8::try_from(number(digits)?).ok();
        let octets: Vec<u8> = address.split('.').map(octet).collect::<Option<_>>()?;
        let mut bytes = [0; 16];
        bytes[..4].get_mut(..octets.len())?.copy_from_slice(&octets);
        let written = 8 * octets.len() as u32;
        let length = match (length, ty) {
            (Some(length), Type::Cidr) => length,
            (Some(length), _) if length / 8 <= written / 8 => length,
            // The default follows the old system of network classes.
            (None, Type::Cidr) => match octets[..] {
                [224] => 4,
                [240..=255, ..] => 32,
                [192..=223, ..] => written.max(24),
                [128..=191, ..] => written.max(16),
                _ => written,
            },
            (None, _) if written == 32 => 32,
            _ => return None,
        };
        (length <= 32).then_some(Network {
            is_v6: false,
            bits: u128::from_be_bytes(bytes),
            length,
        })
    }

    /// Decodes a value of either type.
    fn of(text: &str) -> Network {
        Network::parse(text, Type::Inet).expect("the value is the text of a network address")
    }

    fn width(self) -> u32 {
        if self.is_v6 { 128 } else { 32 }
    }

    /// Returns the value as type `ty`. A `cidr` has no bits to the right of the netmask.
    fn value(mut self, ty: Type) -> Value {
        if ty == Type::Cidr {
            self.bits &= mask(self.length);
        }
        Value::text(if ty == Type::Inet && self.length == self.width() {
            self.host()
        } else {
            self.to_string()
        })
    }

    fn host(self) -> String {
        let ipv4 = |bits: u128| Ipv4Addr::from_bits(bits as u32);
        if !self.is_v6 {
            ipv4(self.bits >> 96).to_string()
        } else if self.bits >> 32 == 0 && self.bits >> 16 != 0 {
            // The server prints an IPv4-compatible address in dotted notation.
            format!("::{}", ipv4(self.bits))
        } else {
            IpAddr::V6(self.bits.into()).to_string()
        }
    }

    /// Compares the families, and then the bits that both netmasks cover.
    fn order_prefixes(self, other: Network) -> Ordering {
        let common = mask(self.length.min(other.length));
        (self.is_v6, self.bits & common).cmp(&(other.is_v6, other.bits & common))
    }

    fn add(self, amount: i128) -> Result<Value, DbError> {
        let shift = 128 - self.width();
        let sum = (self.bits >> shift).checked_add_signed(amount);
        match sum.filter(|sum| sum.leading_zeros() >= shift) {
            Some(sum) => Ok(Network {
                bits: sum << shift,
                ..self
            }
            .value(Type::Inet)),
            None => Err(DbError::postgres("22003", "result is out of range")),
        }
    }
}

/// Formats the address with the length of its netmask.
impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.host(), self.length)
    }
}

/// Parses an `inet` or a `cidr`.
///
/// # Errors
/// Returns 22P02 for invalid input, and `unsupported` for the obsolete hexadecimal notation.
pub fn parse(text: &str, ty: Type) -> Result<Value, DbError> {
    match Network::parse(text, ty) {
        Some(network) if ty == Type::Cidr && network.bits & !mask(network.length) != 0 => {
            let error = DbError::postgres("22P02", format!("invalid cidr value: \"{text}\""));
            Err(error.with_detail("Value has bits set to right of mask."))
        }
        Some(network) => Ok(network.value(ty)),
        None if ty == Type::Cidr && text.to_ascii_lowercase().starts_with("0x") => {
            Err(DbError::unsupported("a hexadecimal cidr value", None))
        }
        None => Err(invalid(ty, text)),
    }
}

/// Parses a `macaddr`.
///
/// # Errors
/// Returns 22P02 for invalid input, and `unsupported` for notations that the manual does not list.
pub fn parse_mac(text: &str) -> Result<Value, DbError> {
    let trimmed = text.trim();
    let separator = trimmed.chars().find(|c| ":-.".contains(*c)).unwrap_or(':');
    let groups: Vec<&str> = trimmed.split(separator).collect();
    let all = |width: usize| groups.iter().all(|group| group.len() == width);
    let digits = match (groups.len(), separator) {
        (6, ':' | '-') => groups.iter().map(|group| format!("{group:0>2}")).collect(),
        (3, '.' | '-') if all(4) => groups.concat(),
        (2, ':' | '-') if all(6) => groups.concat(),
        _ => trimmed.to_owned(),
    };
    match hex::decode(digits) {
        Ok(bytes) if bytes.len() == 6 && !groups.contains(&"") => {
            let octets: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            Ok(Value::text(octets.join(":")))
        }
        _ if (11..=13).contains(&trimmed.bytes().filter(u8::is_ascii_hexdigit).count()) => Err(
            DbError::unsupported(format!("the macaddr notation '{text}'"), None),
        ),
        _ => Err(invalid(Type::MacAddr, text)),
    }
}

/// Casts an `inet` or a `cidr` to either type or to a string, which always shows the netmask.
pub fn cast(text: &str, to: Type) -> Value {
    Network::of(text).value(to)
}

/// Orders two values by their network parts, then by their netmasks, and then by their whole addresses.
pub fn order(a: &str, b: &str) -> Ordering {
    let a = Network::of(a);
    let b = Network::of(b);
    a.order_prefixes(b)
        .then((a.length, a.bits).cmp(&(b.length, b.bits)))
}

/// A function or operator whose first argument is an `inet`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkFunction {
    /// `>>`, or `>>=` if `or_equals` is set.
    Contains {
        /// Whether a subnet contains itself.
        or_equals: bool,
    },
    /// `&&`.
    Overlaps,
    /// `inet + bigint`.
    Add,
    /// `inet - bigint`.
    Subtract,
    /// `host`.
    Host,
    /// `family`.
    Family,
    /// `masklen`.
    MaskLength,
    /// `set_masklen` of this type.
    SetMaskLength(Type),
    /// `network`.
    Network,
    /// `netmask`.
    Netmask,
    /// `broadcast`.
    Broadcast,
}

impl NetworkFunction {
    /// Evaluates the function for arguments that are not NULL.
    pub(crate) fn call(self, args: &[&Value]) -> Result<Value, DbError> {
        let network = |at: usize| Network::of(args[at].as_str().unwrap_or_default());
        let integer = || args[1].as_int().unwrap_or_default();
        let a = network(0);
        Ok(match self {
            Self::Contains { or_equals } => {
                let b = network(1);
                Value::Bool(
                    a.order_prefixes(b).is_eq() && a.length < b.length + u32::from(or_equals),
                )
            }
            Self::Overlaps => Value::Bool(a.order_prefixes(network(1)).is_eq()),
            Self::Add => a.add(integer().into())?,
            Self::Subtract => a.add(-i128::from(integer()))?,
            Self::Host => Value::text(a.host()),
            Self::Family => Value::Int(if a.is_v6 { 6 } else { 4 }),
            Self::MaskLength => Value::Int(a.length.into()),
            Self::SetMaskLength(ty) => {
                let length = match integer() {
                    -1 => a.width(),
                    n if (0..=a.width().into()).contains(&n) => n as u32,
                    n => {
                        return Err(DbError::postgres(
                            "22023",
                            format!("invalid mask length: {n}"),
                        ));
                    }
                };
                Network { length, ..a }.value(ty)
            }
            Self::Network => a.value(Type::Cidr),
            Self::Netmask => Network {
                bits: mask(a.length),
                length: a.width(),
                ..a
            }
            .value(Type::Inet),
            Self::Broadcast => Network {
                bits: a.bits | !mask(a.length),
                ..a
            }
            .value(Type::Inet),
        })
    }
}
