//! The crate's unit tests. In the crate itself, they would make Cargo compile it a second time.

mod report_files;
