//! `quorate-fleet` as an executable of its own, because cargo cannot create links. In the packages,
//! it is a link to `quorate`.

fn main() -> std::process::ExitCode {
    quorate_fleet::main()
}
