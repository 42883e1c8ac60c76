//! [`Memo`], a cache for one computed value.

use parking_lot::Mutex;

/// The last result of a computation, with the inputs that it was computed for.
#[derive(Debug)]
pub(crate) struct Memo<Inputs, Output>(Mutex<Option<(Inputs, Output)>>);

impl<Inputs, Output> Default for Memo<Inputs, Output> {
    fn default() -> Self {
        Memo(Mutex::new(None))
    }
}

impl<Inputs: PartialEq, Output: Clone> Memo<Inputs, Output> {
    /// Returns the result for `inputs`. Calls `compute` unless the last call had equal inputs.
    pub(crate) fn get(&self, inputs: Inputs, compute: impl FnOnce() -> Output) -> Output {
        if let Some((known, output)) = &*self.0.lock()
            && *known == inputs
        {
            return output.clone();
        }

        let output = compute();
        *self.0.lock() = Some((inputs, output.clone()));
        output
    }
}
