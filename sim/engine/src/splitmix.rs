//! The SplitMix64 generator, for values that must look random but be the same in every run.

/// Returns the `n`th output of the SplitMix64 generator with seed 0. Distinct inputs give distinct
/// outputs.
pub fn nth(n: u64) -> u64 {
    finalize(n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// The finalizer of SplitMix64: a bijection in which every input bit affects every output bit.
#[inline(always)]
pub fn finalize(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_match_the_reference_implementation() {
        assert_eq!(nth(1), 0xe220_a839_7b1d_cdaf);
        assert_eq!(nth(2), 0x6e78_9e6a_a1b9_65f4);
    }
}
