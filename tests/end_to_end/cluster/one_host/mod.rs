//! The cluster as its devices and operator see it.

mod processes;
