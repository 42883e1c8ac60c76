//! End-to-end encrypted, versioned folder sync through a Minca host.

pub mod fs;
pub mod space;
pub mod worktree;
