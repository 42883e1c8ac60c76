//! [`ReplicaAccess`], through which a connection uses a replica that others may use while it waits.

use std::ops::DerefMut;

use crate::replica::Replica;

/// A borrowed replica. It is not `Send`, so a task cannot keep it while it waits.
pub type BorrowedReplica<'a> = Box<dyn DerefMut<Target = Replica> + 'a>;

/// Lends a [`Replica`] for one step at a time. A replica implements this trait itself.
pub trait ReplicaAccess: Send {
    /// Borrows the replica, and blocks while another thread uses it.
    fn replica(&mut self) -> BorrowedReplica<'_>;
}

impl ReplicaAccess for Replica {
    fn replica(&mut self) -> BorrowedReplica<'_> {
        Box::new(self)
    }
}
