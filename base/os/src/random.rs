//! Random bytes from the operating system.

/// Unpredictable random bytes.
///
/// # Panics
/// If the system provides none.
pub fn random<const COUNT: usize>() -> [u8; COUNT] {
    let mut bytes = [0; COUNT];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    bytes
}
