//! The `holdfast` binary. It awaits nothing itself, because the code of a future is generated in
//! each crate that awaits it.

/// A write allocates on one thread and frees on another, which is slow in glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    holdfast::main()
}
