//! The signatures of the functions and operators on network addresses.

use Type::{Bool, Cidr, Inet, Int4, Int8, Text};

use super::operator::{Candidate, Implementation, candidate};
use crate::plan::expr::Function;
use crate::plan::types::Type;
use crate::plan::types::network::NetworkFunction as F;

fn pure(args: &[Type], result: Type, function: F) -> Candidate {
    candidate(
        args,
        result,
        Implementation::Pure(Function::Network(function)),
    )
}

fn swapped(args: &[Type], result: Type, function: F) -> Candidate {
    candidate(
        args,
        result,
        Implementation::Swapped(Function::Network(function)),
    )
}

/// Returns the overloads of a function name.
pub(super) fn functions(name: &str) -> Vec<Candidate> {
    let (result, function) = match name {
        "host" => (Text, F::Host),
        "family" => (Int4, F::Family),
        "masklen" => (Int4, F::MaskLength),
        "network" => (Cidr, F::Network),
        "netmask" => (Inet, F::Netmask),
        "broadcast" => (Inet, F::Broadcast),
        "set_masklen" => {
            return [Inet, Cidr]
                .map(|ty| pure(&[ty, Int4], ty, F::SetMaskLength(ty)))
                .into();
        }
        _ => return Vec::new(),
    };
    vec![pure(&[Inet], result, function)]
}

/// Returns the overloads of an operator other than a comparison.
pub(super) fn operator(symbol: &str) -> Vec<Candidate> {
    let contains = F::Contains {
        or_equals: symbol.ends_with('='),
    };
    match symbol {
        ">>" | ">>=" => vec![pure(&[Inet, Inet], Bool, contains)],
        "<<" | "<<=" => vec![swapped(&[Inet, Inet], Bool, contains)],
        "&&" => vec![pure(&[Inet, Inet], Bool, F::Overlaps)],
        "+" => vec![
            pure(&[Inet, Int8], Inet, F::Add),
            swapped(&[Int8, Inet], Inet, F::Add),
        ],
        "-" => vec![
            pure(&[Inet, Int8], Inet, F::Subtract),
            candidate(&[Inet, Inet], Int8, Implementation::Unsupported),
        ],
        _ => Vec::new(),
    }
}
