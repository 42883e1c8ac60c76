//! Sockets outlive their engines: tickets, re-attachment and parking.

mod parking;
mod simulation;
mod tickets;
