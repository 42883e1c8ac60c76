//! [`ReplicaAccess`], through which a connection uses a replica that others may use while it waits.

use std::ops::DerefMut;

use minca_record::version::Version;

use crate::replica::Replica;

/// A borrowed replica. It is not `Send`, so a task cannot keep it while it waits.
pub type BorrowedReplica<'a> = Box<dyn DerefMut<Target = Replica> + 'a>;

/// Lends a [`Replica`] for one step at a time. A replica implements this trait itself.
pub trait ReplicaAccess: Send {
    /// Borrows the replica, and blocks while another thread uses it.
    fn replica(&mut self) -> BorrowedReplica<'_>;

    /// Takes the versions that this device has written since the last call, for the connection to send.
    fn take_unsent(&mut self) -> Vec<Version>;
}

impl ReplicaAccess for Replica {
    fn replica(&mut self) -> BorrowedReplica<'_> {
        Box::new(self)
    }

    /// The replica's owner sends its own writes.
    fn take_unsent(&mut self) -> Vec<Version> {
        Vec::new()
    }
}
