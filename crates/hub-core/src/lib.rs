//! The model of hub, without I/O.
